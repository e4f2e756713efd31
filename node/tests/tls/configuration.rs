//! TLS certificates and ports: invalid settings are rejected with a reason, and valid ones can
//! change at runtime.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use crate::common::ports::free_port;
use crate::common::replication::{config_set, number};
use crate::common::tls::*;
use crate::common::{Client, Node, Reply, Start, eventually};

const NOT_UPDATED: &str = "Unable to update TLS configuration";

fn shows(node: &Node, directory: &CertificateDirectory, name: &str) -> bool {
    let serial = directory.openssl(&format!("x509 -noout -serial -in {name}.crt"));
    // Capture only standard output, because a line of standard error could land inside the
    // certificate.
    let seen = Command::new("openssl")
        .args(["s_client", "-connect", &node.address().to_string()])
        .output();
    let seen = String::from_utf8(seen.unwrap().stdout).unwrap();
    seen.contains(&directory.text(&format!("{name}.crt")))
        && serial == format!("serial={}\n", node.info("tls_server_cert_serial"))
}

#[test]
fn invalid_settings_fail_startup_and_config_set_with_a_reason() {
    let directory = CertificateDirectory::create();
    directory.write("cut.crt", &directory.text("node.crt")[..300]);
    directory.openssl("pkey -in node.key -aes256 -passout pass:secret -out locked.key");
    directory.openssl("genrsa -out short.key 1024");
    let start = Start::ringfort(1).with_tls(&directory);
    let mut node = start.clone().node();
    let settings = node.connect().run("CONFIG GET tls-*");
    for (name, value, reason) in [
        ("tls-cert-file", "", "needs tls-cert-file"),
        ("tls-cert-file", &directory.path("none.crt"), "none.crt: No such file"),
        ("tls-cert-file", &directory.path("cut.crt"), "damaged or truncated"),
        ("tls-cert-file", &directory.path("node.key"), "has no certificate"),
        ("tls-cert-file", "/dev/zero", "not a regular file"),
        ("tls-key-file", &directory.path("node.crt"), "has no private key"),
        ("tls-key-file", &directory.path("client.key"), "does not match the certificate"),
        ("tls-key-file", &directory.path("locked.key"), "no pass phrase"),
        ("tls-key-file", &directory.path("short.key"), "RSA with 2048"),
        ("tls-ca-cert-file", "", "need tls-ca-cert-file or tls-ca-cert-dir"),
        ("tls-ca-cert-dir", &directory.path("nowhere"), "nowhere: No such file"),
        ("tls-protocols", "TLSv1.1", "before TLSv1.2"),
        ("tls-ciphers", "RC4", "none of the supported ECDHE"),
        ("tls-ciphersuites", "TLS_NONE", "none of the supported TLS_"),
    ] {
        let (status, log) = start.clone().option(&format!("--{name}"), value).refused();
        assert!(status.code() == Some(1) && log.contains(reason), "{name} {value}: {log}");
        assert!(node.connect().call(&["CONFIG", "SET", name, value]).error().contains(NOT_UPDATED));
        assert!(node.wait_for_log(reason));
    }
    assert_eq!(node.connect().run("CONFIG GET tls-*"), settings);
    config_set(&node, "tls-key-file-pass", "secret");
    config_set(&node, "tls-key-file", &directory.path("locked.key"));
    assert!(answers(node.connect()));
}

#[test]
fn config_set_reloads_certificates_and_keeps_connections() {
    let directory = CertificateDirectory::create();
    let node =
        Start::ringfort(2).with_tls(&directory).option("--tls-auto-reload-interval", "0").node();
    let mut client = node.connect();
    client.run("PING");
    directory.issue("node", USUAL);
    assert!(!shows(&node, &directory, "node"));
    config_set(&node, "tls-cert-file", &directory.path("node.crt"));
    assert!(shows(&node, &directory, "node") && answers(client));
    assert!(number(&node, "tls_server_cert_expires_in_seconds") > 0);
}

#[test]
fn every_role_reloads_certificates_once_they_match_their_key() {
    let directory = CertificateDirectory::create();
    let sentinel = Start::ringfort(1).configuration("").words(&["--sentinel"]);
    let data = Start::ringfort(2).with_tls(&directory).node();
    let proxy = Start::proxy(&[format!("server {}", data.address())]);
    let mut nodes = [data, sentinel.with_tls(&directory).node(), proxy.with_tls(&directory).node()];
    directory.write("old.crt", &directory.text("node.crt"));
    directory.issue("new", USUAL);
    directory.write("node.crt", &directory.text("new.crt"));
    for node in &mut nodes {
        assert!(
            node.wait_for_log("former TLS certificates stay in use")
                && shows(node, &directory, "old")
        );
    }
    // Replace the file by renaming a symlink, as Kubernetes does.
    symlink("new.key", directory.path("link")).unwrap();
    fs::rename(directory.path("link"), directory.path("node.key")).unwrap();
    for node in &mut nodes {
        assert!(node.wait_for_log("Reloaded the TLS files") && shows(node, &directory, "new"));
    }
}

#[test]
fn ca_directory_changes_take_effect_at_runtime() {
    let directory = CertificateDirectory::create();
    directory.issue("other", AUTHORITY);
    directory.issue("guest", CertificateSpec { issuer: Some("other"), ..USUAL });
    fs::create_dir(directory.path("trusted")).unwrap();
    directory.write("trusted/ca.crt", &directory.text("ca.crt"));
    let only_directory =
        ["--tls-ca-cert-file", "", "--tls-ca-cert-dir", &directory.path("trusted")];
    let start = Start::ringfort(1).with_tls(&directory).words(&only_directory);
    assert!(start.clone().refused().1.contains("openssl rehash"));
    directory.openssl("rehash trusted");
    directory.write("trusted/other.crt", &directory.text("other.crt"));
    let node = start.node();
    let is_let_in = || answers(connect_as(&node, &directory, "guest"));
    assert!(answers(node.connect()) && !is_let_in());
    directory.openssl("rehash trusted");
    eventually("the new CA is trusted", || is_let_in().then_some(()));
    fs::remove_file(directory.path("trusted/other.crt")).unwrap();
    eventually("the removed CA is no longer trusted", || (!is_let_in()).then_some(()));
}

#[test]
fn tls_can_be_enabled_and_ports_swapped_at_runtime() {
    let directory = CertificateDirectory::create();
    let node = showing(Start::ringfort(2), &directory, "node").node();
    let (mut admin, context) = (node.connect(), directory.context("client"));
    let (first, second) = (node.port(), free_port());
    // Returns whether `port` serves plain text and whether it serves TLS.
    let serves = |port: u16| {
        let connect = || Client::try_connect((node.ip(), port).into());
        (connect().is_ok_and(answers), connect().is_ok_and(|it| answers(it.with_tls(&context))))
    };
    assert!(
        admin.run(&format!("CONFIG SET tls-port {first}")).error().contains("Unable to listen")
    );
    assert_eq!(node.info("tls_server_cert_serial"), "none");
    let (plain, tls, closed) = ((true, false), (false, true), (false, false));
    for (change, expected) in [
        (format!("tls-port {second}"), [plain, tls]),
        ("bind 127.0.0.1".to_owned(), [plain, tls]),
        (format!("port {second} tls-port {first}"), [tls, plain]),
        ("port 0".to_owned(), [tls, closed]),
        ("tls-port 0".to_owned(), [closed, closed]),
        (format!("port {first}"), [plain, closed]),
    ] {
        assert_eq!(admin.run(&format!("CONFIG SET {change}")), Reply::ok());
        assert_eq!([first, second].map(serves), expected, "{change}");
    }
}
