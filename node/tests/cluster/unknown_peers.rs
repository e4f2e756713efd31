//! Any peer can connect to the cluster bus, but it must not be able to consume much CPU or memory
//! until it is a cluster member.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use crate::common::cluster::{OURS, cluster_field, member};
use crate::common::node::DEADLINE;
use crate::common::{Node, eventually};

const HEADER_BYTES: usize = 2256;
const MEET: u16 = 2;
const PUBLISH: u16 = 4;

/// Builds a cluster bus message from an unknown node that announces port 1. The header declares the
/// message type `kind`, `count` gossip entries and a total of `length` bytes, whatever `body`
/// holds.
fn message(kind: u16, count: u16, length: usize, body: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; HEADER_BYTES];
    bytes[..4].copy_from_slice(b"RCmb");
    bytes[4..8].copy_from_slice(&(length as u32).to_be_bytes());
    for (at, word) in [(8, 1), (10, 1), (12, kind), (14, count), (2248, 1), (2250, 2)] {
        bytes[at..at + 2].copy_from_slice(&word.to_be_bytes());
    }
    bytes[40..80].fill(b'a');
    bytes.extend_from_slice(body);
    bytes
}

/// Builds gossip entries for `count` nonexistent nodes, each on a different port.
fn invented(count: u16) -> Vec<u8> {
    let entry = |number: u16| {
        let mut bytes = format!("{number:040x}").into_bytes();
        bytes.resize(104, 0);
        bytes[48..57].copy_from_slice(b"127.0.0.1");
        bytes[94..96].copy_from_slice(&number.to_be_bytes());
        bytes[96..98].copy_from_slice(&number.to_be_bytes());
        // The primary flag.
        bytes[99] = 2;
        bytes
    };
    (1..=count).flat_map(entry).collect()
}

fn connect(node: &Node) -> TcpStream {
    let port = node.connect().run("CONFIG GET cluster-port").field("cluster-port").text();
    let stream = TcpStream::connect((node.ip(), port.parse().expect("a port"))).expect("connect");
    stream.set_read_timeout(Some(DEADLINE)).expect("a socket");
    stream
}

/// Reads until the node closes the connection. Returns false on a timeout or another error.
fn is_closed(stream: &mut TcpStream) -> bool {
    match stream.read(&mut [0; 4096]) {
        Ok(count) => count == 0 || is_closed(stream),
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    }
}

#[test]
fn gossip_from_an_unknown_peer_adds_no_nodes() {
    let node = member(OURS).node();
    let mut stream = connect(&node);
    let gossip = invented(1000);
    let meet = message(MEET, 1000, HEADER_BYTES + gossip.len(), &gossip);
    stream.write_all(&meet).expect("send it");
    // The reply shows that the node has processed the message.
    stream.read_exact(&mut [0; HEADER_BYTES]).expect("an answer");
    // The node knows itself, and possibly the sender, which it is trying to reach.
    let known = cluster_field(&mut node.connect(), "cluster_known_nodes");
    assert!(["1", "2"].contains(&known.as_str()), "{known}");
}

#[test]
fn unknown_peer_cannot_exhaust_memory() {
    let mut node = member(OURS).node();
    let mut stream = connect(&node);
    let publish = message(PUBLISH, 0, 400 << 20, &[0; 8]);
    stream.write_all(&publish).expect("send it");
    let part = vec![0; 64 << 10];
    let sent = (0..400 << 4).take_while(|_| stream.write_all(&part).is_ok()).count();
    assert!(sent < 320, "the node accepted {sent} chunks of 64 KiB");
    assert!(is_closed(&mut stream));
    assert!(node.wait_for_log("an unknown node sent too much data"));
}

#[test]
fn unknown_peers_cannot_exhaust_connections() {
    let mut node = member(OURS).node();
    let mut first = connect(&node);
    let _others: Vec<TcpStream> = (0..250).map(|_| connect(&node)).collect();
    assert!(is_closed(&mut first));
    assert!(node.wait_for_log("cluster bus connections are from unknown nodes"));
    eventually("most stay", || {
        let clients: usize = node.info("connected_clients").parse().expect("a number");
        (clients <= 202).then_some(())
    });
}
