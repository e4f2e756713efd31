//! Peers that use the wrong port, never finish a handshake, or send garbage are logged and do not
//! affect other clients.

use std::io::Write;
use std::net::SocketAddr;

use crate::common::cluster::{OURS, member};
use crate::common::replication::{follow, link_is_up, number};
use crate::common::tls::*;
use crate::common::{Client, Node, Start, eventually};

const PLAIN_TEXT: &str = "sends plain text where TLS is expected";
const TLS: &str = "speaks TLS at a port that expects plain text";

fn bus_of(node: &Node) -> SocketAddr {
    let port = node.connect().run("CONFIG GET cluster-port").field("cluster-port").number();
    (node.ip(), port as u16).into()
}

#[test]
fn tls_and_plain_text_mismatch_is_logged_once() {
    let directory = CertificateDirectory::create();
    for port_of in [Node::address, bus_of] {
        let (mut with, mut without) =
            (member(OURS).with_tls(&directory).node(), member(OURS).node());
        for _ in 0..20 {
            assert!(!answers(Client::connect(port_of(&with))));
            assert!(!answers(
                Client::connect(port_of(&without)).with_tls(&directory.context("client"))
            ));
            // A health check.
            drop(Client::connect(port_of(&with)));
        }
        assert!(with.wait_for_log(PLAIN_TEXT) && without.wait_for_log(TLS));
        assert_eq!(
            [with.log().matches("TLS with").count(), without.log().matches(TLS).count()],
            [1, 1]
        );
    }
}

#[test]
fn cluster_bus_requires_a_certificate_even_if_clients_do_not() {
    let directory = CertificateDirectory::create();
    directory.issue("stranger", CertificateSpec { issuer: None, ..USUAL });
    let mut node = member(OURS).with_tls(&directory).option("--tls-auth-clients", "no").node();
    assert!(answers(connect_as(&node, &directory, "stranger")));
    let mut on_bus = Client::connect(bus_of(&node)).with_tls(&directory.context("stranger"));
    assert!(on_bus.try_read().unwrap_err().to_string().contains("UnknownCA"));
    assert!(node.wait_for_log("not issued by a trusted CA"));
}

#[test]
fn replica_logs_tls_failures_and_never_falls_back_to_plain_text() {
    let directory = CertificateDirectory::create();
    directory.issue("stranger", CertificateSpec { issuer: None, ..USUAL });
    let start = |name| showing(OURS.start().with_tls(&directory), &directory, name).node();
    let (known, stranger, plain) = (start("node"), start("stranger"), OURS.node());
    let mut replica = OURS
        .start()
        .with_tls(&directory)
        .option("--tls-client-cert-file", &directory.path("stranger.crt"))
        .option("--tls-client-key-file", &directory.path("stranger.key"))
        .node();
    for (primary, reason) in [
        (&known, "does not trust our certificate"),
        (&stranger, "not issued by a trusted CA"),
        (&plain, "before starting the TLS handshake"),
    ] {
        follow(&replica, primary);
        assert!(replica.wait_for_log(reason) && !link_is_up(&replica));
    }
}

/// Opens a connection that has sent only the start of a TLS record.
fn half_open(node: &Node) -> Client {
    let mut client = Client::connect(node.address());
    client.send(&[22, 3, 1, 2, 0, 1]);
    client
}

#[test]
fn trickling_handshake_still_times_out() {
    let directory = CertificateDirectory::create();
    let mut node = Start::ringfort(1).with_tls(&directory).node();
    let mut served = node.connect();
    assert!(!served.run("CONFIG SET tls-handshake-timeout 200").is_error());
    let (mut silent, mut trickles) =
        (Client::connect(node.address()), Client::connect(node.address()));
    trickles.send(&[22, 3, 1, 64, 0]);
    eventually("the connection is closed", || trickles.try_send(&[0]).err());
    assert_eq!(silent.read_to_close(), b"");
    assert!(node.wait_for_log("did not finish the handshake in time") && answers(served));
}

#[test]
fn half_open_handshakes_are_bounded_and_block_no_client() {
    let directory = CertificateDirectory::create();
    let limits = ["--maxclients", "40", "--tls-handshake-timeout", "1000000"];
    let node = Start::ringfort(2).with_tls(&directory).words(&limits).node();
    let mut waiting: Vec<Client> = (0..200).map(|_| half_open(&node)).collect();
    waiting[..160].iter_mut().for_each(|oldest| assert_eq!(oldest.read_to_close(), b""));
    // The INFO connection has displaced one more handshake.
    assert_eq!(number(&node, "rejected_connections"), 161);
}

#[test]
fn invalid_records_close_only_their_own_connection() {
    let directory = CertificateDirectory::create();
    let mut node = Start::ringfort(1).with_tls(&directory).node();
    let [other, mut forged, mut injected] = [0; 3].map(|_| {
        let mut client = node.connect();
        client.run("PING");
        client
    });
    forged.tcp().write_all(&[&[23, 3, 3, 0, 30][..], &[7; 30]].concat()).unwrap();
    assert!(forged.try_read().unwrap_err().to_string().contains("BadRecordMac"));
    injected.tcp().write_all(b"SETNX key value\r\n").unwrap();
    // The fourth and fifth bytes are parsed as a record length.
    assert!(injected.try_read().unwrap_err().to_string().contains("RecordOverflow"));
    // A ClientHello that declares 60,000 bytes, sent in one-byte records.
    let mut endless = Client::connect(node.address());
    let hello =
        [&[22, 3, 1, 0, 4, 1, 0, 234, 96][..], &[22, 3, 1, 0, 1, 0].repeat(20_000)].concat();
    let _ = endless.try_send(&hello);
    assert!(node.wait_for_log("handshake is too long"));
    assert!(answers(other) && node.connect().run("GET key").is_nothing());
}
