//! TLS certificates and ports: invalid settings are rejected with a reason, and valid ones can
//! change at runtime.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use crate::common::node::free_port;
use crate::common::replication::{config_set, number};
use crate::common::tls::*;
use crate::common::{Client, Node, Reply, Start, eventually};

const NOT_UPDATED: &str = "Unable to update TLS configuration";

fn shows(node: &Node, folder: &CertificateDirectory, name: &str) -> bool {
    let serial = folder.openssl(&format!("x509 -noout -serial -in {name}.crt"));
    // Capture only standard output, because a line of standard error could land inside the
    // certificate.
    let seen = Command::new("openssl")
        .args(["s_client", "-connect", &node.address().to_string()])
        .output();
    let seen = String::from_utf8(seen.unwrap().stdout).unwrap();
    seen.contains(&folder.text(&format!("{name}.crt")))
        && serial == format!("serial={}\n", node.info("tls_server_cert_serial"))
}

#[test]
fn invalid_settings_fail_startup_and_config_set_with_a_reason() {
    let folder = CertificateDirectory::create();
    folder.write("cut.crt", &folder.text("node.crt")[..300]);
    folder.openssl("pkey -in node.key -aes256 -passout pass:secret -out locked.key");
    folder.openssl("genrsa -out short.key 1024");
    let start = Start::ringfort(1).with_tls(&folder);
    let mut node = start.clone().node();
    let settings = node.connect().run("CONFIG GET tls-*");
    for (name, value, reason) in [
        ("tls-cert-file", "", "needs tls-cert-file"),
        ("tls-cert-file", &folder.path("none.crt"), "none.crt: No such file"),
        ("tls-cert-file", &folder.path("cut.crt"), "damaged or truncated"),
        ("tls-cert-file", &folder.path("node.key"), "has no certificate"),
        ("tls-cert-file", "/dev/zero", "not a regular file"),
        ("tls-key-file", &folder.path("node.crt"), "has no private key"),
        ("tls-key-file", &folder.path("client.key"), "does not match the certificate"),
        ("tls-key-file", &folder.path("locked.key"), "no pass phrase"),
        ("tls-key-file", &folder.path("short.key"), "RSA with 2048"),
        ("tls-ca-cert-file", "", "need tls-ca-cert-file or tls-ca-cert-dir"),
        ("tls-ca-cert-dir", &folder.path("nowhere"), "nowhere: No such file"),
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
    config_set(&node, "tls-key-file", &folder.path("locked.key"));
    assert!(answers(node.connect()));
}

#[test]
fn config_set_reloads_certificates_and_keeps_connections() {
    let folder = CertificateDirectory::create();
    let node =
        Start::ringfort(2).with_tls(&folder).option("--tls-auto-reload-interval", "0").node();
    let mut client = node.connect();
    client.run("PING");
    folder.issue("node", USUAL);
    assert!(!shows(&node, &folder, "node"));
    config_set(&node, "tls-cert-file", &folder.path("node.crt"));
    assert!(shows(&node, &folder, "node") && answers(client));
    assert!(number(&node, "tls_server_cert_expires_in_seconds") > 0);
}

#[test]
fn every_role_reloads_certificates_once_they_match_their_key() {
    let folder = CertificateDirectory::create();
    let sentinel = Start::ringfort(1).configuration("").words(&["--sentinel"]);
    let data = Start::ringfort(2).with_tls(&folder).node();
    let proxy = Start::proxy(&[format!("server {}", data.address())]);
    let mut nodes = [data, sentinel.with_tls(&folder).node(), proxy.with_tls(&folder).node()];
    folder.write("old.crt", &folder.text("node.crt"));
    folder.issue("new", USUAL);
    folder.write("node.crt", &folder.text("new.crt"));
    for node in &mut nodes {
        assert!(
            node.wait_for_log("former TLS certificates stay in use") && shows(node, &folder, "old")
        );
    }
    // Replace the file by renaming a symlink, as Kubernetes does.
    symlink("new.key", folder.path("link")).unwrap();
    fs::rename(folder.path("link"), folder.path("node.key")).unwrap();
    for node in &mut nodes {
        assert!(node.wait_for_log("reloaded successfully") && shows(node, &folder, "new"));
    }
}

#[test]
fn ca_directory_changes_take_effect_at_runtime() {
    let folder = CertificateDirectory::create();
    folder.issue("other", AUTHORITY);
    folder.issue("guest", CertificateSpec { issuer: Some("other"), ..USUAL });
    fs::create_dir(folder.path("trusted")).unwrap();
    folder.write("trusted/ca.crt", &folder.text("ca.crt"));
    let only_folder = ["--tls-ca-cert-file", "", "--tls-ca-cert-dir", &folder.path("trusted")];
    let start = Start::ringfort(1).with_tls(&folder).words(&only_folder);
    assert!(start.clone().refused().1.contains("openssl rehash"));
    folder.openssl("rehash trusted");
    folder.write("trusted/other.crt", &folder.text("other.crt"));
    let node = start.node();
    let is_let_in = || answers(connect_as(&node, &folder, "guest"));
    assert!(answers(node.connect()) && !is_let_in());
    folder.openssl("rehash trusted");
    eventually("the new CA is trusted", || is_let_in().then_some(()));
    fs::remove_file(folder.path("trusted/other.crt")).unwrap();
    eventually("the removed CA is no longer trusted", || (!is_let_in()).then_some(()));
}

#[test]
fn tls_can_be_enabled_and_ports_swapped_at_runtime() {
    let folder = CertificateDirectory::create();
    let node = showing(Start::ringfort(2), &folder, "node").node();
    let (mut admin, context) = (node.connect(), folder.context("client"));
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
