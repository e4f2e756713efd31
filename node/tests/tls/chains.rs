//! Compares certificate verification with Debian's redis-server over generated CA hierarchies, for
//! clients and for a primary, in TLS 1.2 and 1.3. Ringfort must never admit a peer that Redis
//! rejects, and rejects more only where `docs/differences.md` says so.

mod comparison;
mod encodings;
mod hierarchy;
mod named;
mod random;

use std::fs;
use std::os::unix::fs::symlink;

use self::comparison::{Comparison, Side};
use self::hierarchy::{Location, ca, leaf, root};
use crate::common::Start;
use crate::common::replication::{follow, wait_for_link};
use crate::common::tls::*;

/// Regression: a `tls-cert-file` with only a leaf is completed from the CA file, so that a peer
/// that has only the root accepts it.
#[test]
fn a_leaf_only_certificate_file_is_completed_from_the_ca_file() {
    let directory = CertificateDirectory::create();
    directory.issue("upper", CertificateSpec { issuer: Some("ca"), ..AUTHORITY });
    directory.issue("lower", CertificateSpec { issuer: Some("upper"), ..AUTHORITY });
    for name in ["server", "outgoing"] {
        directory.issue(name, CertificateSpec { issuer: Some("lower"), ..USUAL });
    }
    directory.write(
        "all.crt",
        &["lower.crt", "ca.crt", "upper.crt"].map(|it| directory.text(it)).concat(),
    );
    let primary =
        Start::redis().with_tls(&directory).option("--repl-diskless-sync-delay", "0").node();
    for start in [Start::redis(), Start::ringfort(1)] {
        let node = showing(start.with_tls(&directory), &directory, "server")
            .option("--tls-ca-cert-file", &directory.path("all.crt"))
            .option("--tls-client-cert-file", &directory.path("outgoing.crt"))
            .option("--tls-client-key-file", &directory.path("outgoing.key"))
            .node();
        let port = node.port().to_string();
        let reply = printed_by("redis-cli", |it| {
            it.args(tool_options(&directory, "client")).args(["-p", &port, "PING"])
        });
        assert_eq!(reply, "PONG\n");
        follow(&node, &primary);
        wait_for_link(&node);
    }
}

/// Regression: only the certificates that OpenSSL's hash lookup would find in the CA directory are
/// trusted.
#[test]
fn the_ca_directory_is_searched_by_the_hash_of_a_subject() {
    let mut both = Comparison::start();
    let named = root().subject("/O=  Two   Words/CN=Root+OU=Unit/L=Zürich");
    let old_key = named.clone().key("ec:old");
    both.install(&[old_key, leaf()]);
    let old_root = both.directory.text("trusted.crt");
    both.install(&[named, leaf()]);
    let certificates = &both.directory;
    let hash = certificates.openssl("x509 -noout -hash -in trusted.crt").trim().to_owned();
    certificates.write("old.crt", &old_root);
    for (number, (ca_file, links, is_accepted)) in [
        ("ca.crt", vec![(format!("{hash}.0"), "trusted")], true),
        ("ca.crt", vec![(format!("{hash}.0"), "old"), (format!("{hash}.1"), "trusted")], true),
        ("ca.crt", vec![(format!("{hash}.1"), "trusted")], false),
        ("ca.crt", vec![("0123abcd.0".to_owned(), "trusted")], false),
        ("old.crt", vec![(format!("{hash}.0"), "trusted")], false),
    ]
    .into_iter()
    .enumerate()
    {
        let directory = certificates.path(&format!("directory-{number}"));
        fs::create_dir(&directory).unwrap();
        for (name, target) in links {
            symlink(certificates.path(&format!("{target}.crt")), format!("{directory}/{name}"))
                .unwrap();
        }
        both.configure("tls-ca-cert-file", &certificates.path(ca_file));
        both.configure("tls-ca-cert-dir", &directory);
        assert_eq!(both.verdicts(Side::Client, "TLSv1.3"), [is_accepted; 2], "case {number}");
    }
}

#[test]
fn a_ca_file_without_a_root_causes_a_warning() {
    const WARNING: &str = "include no root";
    let mut both = Comparison::start();
    let intermediate = ca().location(Location::File);
    let absent_root = root().location(Location::Nowhere);
    both.install(&[
        absent_root.clone(),
        intermediate.clone().trust("-addtrust clientAuth"),
        leaf(),
    ]);
    both.install(&[absent_root, intermediate, leaf()]);
    assert!(both.ours.node.wait_for_log(WARNING));
    assert_eq!(both.ours.node.log().matches(WARNING).count(), 1);
}

/// A client certificate with a short RSA key is rejected. rustls cannot sign with such a key, so
/// OpenSSL is the client.
#[test]
fn a_client_with_a_short_rsa_key_is_rejected() {
    let directory = CertificateDirectory::create();
    directory.issue("short", CertificateSpec { key: "rsa:1024", ..USUAL });
    for (start, reason) in [
        (Start::redis(), "certificate verify failed"),
        (Start::ringfort(1), "\"short\" has a weak or unsupported key"),
    ] {
        let mut node = start.with_tls(&directory).node();
        let options = "-cipher DEFAULT@SECLEVEL=0 -cert short.crt -key short.key";
        assert!(!s_client(&node, &directory, options).contains("+OK"));
        assert!(node.wait_for_log(reason));
    }
}

/// Regression: a replica connects to a Redis primary that has a P-521 key, also with TLS 1.2.
#[test]
fn a_primary_may_have_a_p521_key() {
    let directory = CertificateDirectory::create();
    let key = "ec -pkeyopt ec_paramgen_curve:P-521";
    directory.issue("node", CertificateSpec { key, ..USUAL });
    let primary =
        Start::redis().with_tls(&directory).option("--repl-diskless-sync-delay", "0").node();
    for version in comparison::VERSIONS {
        let replica =
            Start::ringfort(1).with_tls(&directory).option("--tls-protocols", version).node();
        follow(&replica, &primary);
        wait_for_link(&replica);
    }
}
