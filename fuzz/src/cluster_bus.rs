//! Cluster bus messages and nodes.conf. Decoding must not depend on how the input is split, and
//! whatever decodes must survive encoding.

use ringfort_cluster::message::{Body, Extension, NodeFlags};
use ringfort_cluster::nodes_conf;
use ringfort_cluster::wire::{self, Frames, Received};

use crate::{fixtures, split};

pub fn run(input: &[u8]) {
    check_messages(input);
    // Few mutations keep the announced length right, so also try the input with a corrected one.
    if let [b'R', b'C', b'm', b'b', _, _, _, _, rest @ ..] = input {
        check_messages(&[b"RCmb", &(input.len() as u32).to_be_bytes(), rest].concat());
    }
    for tls_bus in [false, true] {
        if let Ok(Some(state)) = nodes_conf::parse(input, tls_bus) {
            let written = nodes_conf::write(&state);
            let again = nodes_conf::parse(written.as_bytes(), tls_bus).expect(&written).unwrap();
            assert_eq!(nodes_conf::write(&again), written);
        }
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = fixtures::read("cluster/src/wire/fixtures", ".bin");
    seeds.extend(fixtures::read("cluster/src/nodes_conf/fixtures", ".conf"));
    seeds.extend(fixtures::read("cluster/src/view/fixtures", ".conf"));
    seeds
}

fn check_messages(input: &[u8]) {
    let decoded = decode(&[input]);
    assert_eq!(decoded, decode(&split::chunks(input)));
    for received in decoded.0 {
        let Received::Message(mut message) = received else { continue };
        // The encoder sets this flag in every message that has extensions.
        message.header.reads_extensions = true;
        let mut peer = NodeFlags::EXTENSIONS;
        if let Body::Ping(gossip) | Body::Pong(gossip) | Body::Meet(gossip) = &mut message.body {
            // The encoder drops unknown extensions, and writes Valkey's only to a peer with this
            // flag.
            gossip.extensions.retain(|it| !matches!(it, Extension::Unknown { .. }));
            peer.set(NodeFlags::LIGHT_PUBLISH, true);
        }
        let encoded = wire::encode(&message, peer).unwrap();
        assert_eq!(decode(&[&encoded]), (vec![Received::Message(message)], None));
    }
}

fn decode(chunks: &[&[u8]]) -> (Vec<Received>, Option<wire::Error>) {
    let (mut frames, mut messages) = (Frames::new(1 << 20), Vec::new());
    for chunk in chunks {
        frames.push(chunk);
        loop {
            match frames.take() {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(error) => return (messages, Some(error)),
            }
        }
        std::hint::black_box(frames.sender());
    }
    (messages, None)
}
