//! Tests each kind of certificate in complete handshakes, as client and server, with TLS 1.2 and
//! 1.3.

use rustls::crypto::aws_lc_rs;

use super::*;
use crate::testing::{
    AUTHORITY, CertificateDirectory, CertificateSpec, EXPIRED, USUAL, perform_handshake, present,
};
use crate::{ClientAuth, PeerKind, TlsContext, TlsOptions, files};

const ACCEPTED: &str = "accepted";
const UNKNOWN: &str = "not issued by a trusted CA";
const WITHOUT_EXTENSIONS: CertificateSpec = CertificateSpec { extensions: "", ..USUAL };

/// Performs handshakes between `peer` and a node that trusts the certificates named `ca` and
/// `also_trusted`. Returns "accepted" or the error text, first with `peer` as the client and then
/// as the server. Asserts that TLS 1.2 and 1.3 agree.
fn verdicts(
    directory: &CertificateDirectory,
    peer: &TlsContext,
    also_trusted: &str,
) -> [String; 2] {
    directory.write(
        "trusted",
        &(directory.text("ca.crt") + &directory.text(&format!("{also_trusted}.crt"))),
    );
    let [old, new] = ["TLSv1.2", "TLSv1.3"].map(|version| {
        let authorities_file = Some(directory.path("trusted").into());
        let protocols = version.to_owned();
        let judge = TlsOptions { authorities_file, protocols, ..directory.options("node") };
        let judge = TlsContext::load(judge).unwrap();
        [(peer, &judge), (&judge, peer)].map(|(client, server)| {
            let outcome = perform_handshake(client, server, PeerKind::Clients);
            outcome.map_or_else(|fault| fault.to_string(), |_| ACCEPTED.to_owned())
        })
    });
    assert_eq!(old, new);
    new
}

#[track_caller]
fn check(
    directory: &CertificateDirectory,
    wish: CertificateSpec,
    also_trusted: &str,
    expected: &str,
) {
    directory.issue("peer", wish);
    let verdicts = verdicts(directory, &directory.context("peer"), also_trusted);
    assert!(verdicts.iter().all(|verdict| verdict.contains(expected)), "{verdicts:?}");
}

#[test]
fn v1_and_v3_certificates_need_a_trusted_issuer_and_valid_dates() {
    let directory = CertificateDirectory::create();
    directory.issue("other", CertificateSpec { key: "rsa:2048", ..AUTHORITY });
    directory.issue("namesake", CertificateSpec { common_name: Some("ca"), ..AUTHORITY });
    directory.issue("former", CertificateSpec { years: EXPIRED.years, ..AUTHORITY });
    for wish in [USUAL, WITHOUT_EXTENSIONS] {
        check(&directory, wish, "ca", ACCEPTED);
        check(&directory, CertificateSpec { years: EXPIRED.years, ..wish }, "ca", "expired");
        check(&directory, CertificateSpec { years: (2110, 2120), ..wish }, "ca", "not valid yet");
        check(&directory, CertificateSpec { issuer: Some("other"), ..wish }, "other", ACCEPTED);
        check(&directory, CertificateSpec { issuer: Some("other"), ..wish }, "ca", UNKNOWN);
        check(&directory, CertificateSpec { issuer: Some("namesake"), ..wish }, "ca", UNKNOWN);
        check(&directory, CertificateSpec { issuer: Some("former"), ..wish }, "former", "expired");
        // The issuer is trusted, but is not a CA.
        check(&directory, CertificateSpec { issuer: Some("client"), ..wish }, "client", UNKNOWN);
    }
}

#[test]
fn all_usual_kinds_of_keys_work() {
    let directory = CertificateDirectory::create();
    for key in [
        "rsa:2048",
        "ed25519",
        "ec -pkeyopt ec_paramgen_curve:P-384",
        "ec -pkeyopt ec_paramgen_curve:P-521",
    ] {
        check(&directory, CertificateSpec { key, ..USUAL }, "ca", ACCEPTED);
    }
}

#[test]
fn self_signed_certificate_is_accepted_only_if_trusted() {
    let directory = CertificateDirectory::create();
    for wish in
        [AUTHORITY, USUAL, WITHOUT_EXTENSIONS].map(|spec| CertificateSpec { issuer: None, ..spec })
    {
        check(&directory, wish, "peer", ACCEPTED);
        check(&directory, CertificateSpec { years: EXPIRED.years, ..wish }, "peer", "expired");
        check(&directory, CertificateSpec { common_name: Some("ca"), ..wish }, "ca", UNKNOWN);
    }
}

/// Regression: a self-signed certificate without basic constraints is not treated as an old root
/// CA. Otherwise a directly trusted client could issue certificates for other users.
#[test]
fn self_signed_issuer_must_be_marked_as_a_ca() {
    let directory = CertificateDirectory::create();
    for (extensions, expected) in [
        (USUAL.extensions, UNKNOWN),
        ("keyUsage = digitalSignature", UNKNOWN),
        ("keyUsage = keyCertSign", ACCEPTED),
    ] {
        directory.issue("own", CertificateSpec { issuer: None, extensions, ..USUAL });
        for wish in [USUAL, WITHOUT_EXTENSIONS] {
            check(&directory, CertificateSpec { issuer: Some("own"), ..wish }, "own", expected);
        }
    }
}

#[test]
fn intermediates_must_be_cas() {
    let directory = CertificateDirectory::create();
    directory.issue("between", CertificateSpec { issuer: Some("ca"), ..AUTHORITY });
    for (issuer, is_accepted) in [("between", true), ("client", false)] {
        check(&directory, CertificateSpec { issuer: Some(issuer), ..USUAL }, "ca", UNKNOWN);
        directory.write(
            "peer.crt",
            &(directory.text("peer.crt") + &directory.text(&format!("{issuer}.crt"))),
        );
        let verdicts = verdicts(&directory, &directory.context("peer"), "ca");
        assert_eq!(verdicts.map(|verdict| verdict == ACCEPTED), [is_accepted; 2]);
    }
}

#[test]
fn extended_key_usage_restricts_the_side() {
    let directory = CertificateDirectory::create();
    for (side, usage) in ["clientAuth", "serverAuth"].into_iter().enumerate() {
        directory.issue(
            "peer",
            CertificateSpec { extensions: &format!("extendedKeyUsage = {usage}"), ..USUAL },
        );
        let verdicts = verdicts(&directory, &directory.context("peer"), "ca");
        assert!(
            verdicts[side] == ACCEPTED && verdicts[1 - side].contains("key usage"),
            "{verdicts:?}"
        );
    }
}

#[test]
fn certificate_without_its_private_key_is_rejected() {
    let directory = CertificateDirectory::create();
    for borrowed in ["node.crt", "ca.crt"] {
        let der =
            files::certificates_in_file(directory.path(borrowed).as_ref()).unwrap().remove(0).der;
        let mut peer = directory.context("client");
        present(&mut peer, &[der.to_vec()], &directory.text("client.key"));
        let verdicts = verdicts(&directory, &peer, "ca");
        assert!(verdicts.iter().all(|verdict| verdict.contains("handshake signature")));
    }
}

#[test]
fn nodes_need_certificates_even_if_clients_do_not() {
    let directory = CertificateDirectory::create();
    directory.issue("stranger", CertificateSpec { issuer: None, ..USUAL });
    let node = TlsOptions { client_auth: ClientAuth::NotAsked, ..directory.options("node") };
    let node = TlsContext::load(node).unwrap();
    let stranger = directory.context("stranger");
    assert!(perform_handshake(&stranger, &node, PeerKind::Clients).unwrap()[1].peer.is_none());
    assert!(perform_handshake(&stranger, &node, PeerKind::Nodes).is_err());
}

#[test]
fn a_changed_or_truncated_certificate_is_rejected_without_a_panic() {
    let directory = CertificateDirectory::create();
    let extensions = "basicConstraints = critical, CA:true, pathlen:1\n\
        keyUsage = digitalSignature\nextendedKeyUsage = clientAuth\nnsCertType = client\n\
        subjectAltName = DNS:a.test, URI:a://b/c, IP:10.0.0.1, otherName:1.2.3;UTF8:a\n\
        nameConstraints = permitted;DNS:a.test, excluded;IP:10.0.0.0/255.0.0.0\n\
        authorityKeyIdentifier = keyid, issuer:always\ncrlDistributionPoints = URI:http://a.test";
    directory.issue("peer", CertificateSpec { extensions, ..USUAL });
    let read = |file| files::certificates_in_file(directory.path(file).as_ref()).unwrap();
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    let trust = Trust::new(Store::new(read("ca.crt")), algorithms);
    let accepts = |der: &[u8]| trust.check(&der.into(), &[], Purpose::Client, UnixTime::now());
    let original = read("peer.crt").remove(0).der;
    assert_eq!(accepts(&original), Ok(()));
    for at in 0..original.len() {
        assert!(accepts(&original[..at]).is_err());
        for bits in [0x01, 0x20, 0x80, 0xff] {
            let mut changed = original.to_vec();
            changed[at] ^= bits;
            assert!(accepts(&changed).is_err(), "byte {at} ^ {bits:#x}");
        }
    }
}
