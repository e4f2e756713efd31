//! Messages that Redis 7.0.15, Redis 8.0.6 and Valkey 9.1.2 sent each other on loopback.

use super::*;

const REDIS7_FAIL: &[u8] = include_bytes!("../fixtures/redis7_fail.bin");
const REDIS7_PING: &[u8] = include_bytes!("../fixtures/redis7_ping.bin");
const REDIS8_PING: &[u8] = include_bytes!("../fixtures/redis8_ping.bin");
const REDIS8_UPDATE: &[u8] = include_bytes!("../fixtures/redis8_update.bin");
const VALKEY9_AUTH_REQUEST: &[u8] = include_bytes!("../fixtures/valkey9_auth_request.bin");
const VALKEY9_MEET: &[u8] = include_bytes!("../fixtures/valkey9_meet.bin");
const VALKEY9_PING: &[u8] = include_bytes!("../fixtures/valkey9_ping.bin");
const VALKEY9_PUBLISH: &[u8] = include_bytes!("../fixtures/valkey9_publish.bin");

fn one(bytes: &[u8]) -> Message {
    match receive(bytes, bytes.len()).as_deref() {
        Ok([Received::Message(message)]) => (**message).clone(),
        other => panic!("{other:?}"),
    }
}

fn id(text: &str) -> NodeId {
    NodeId::parse(text.as_bytes()).unwrap()
}

fn gossip(message: &Message) -> &Gossip {
    match &message.body {
        Body::Ping(gossip) | Body::Meet(gossip) => gossip,
        other => panic!("{other:?}"),
    }
}

#[test]
fn captured_messages_round_trip() {
    for bytes in
        [REDIS7_FAIL, REDIS7_PING, REDIS8_UPDATE, VALKEY9_AUTH_REQUEST, VALKEY9_MEET, VALKEY9_PING]
    {
        assert!(encode(&one(bytes), VALKEY).as_deref() == Some(bytes));
    }
}

#[test]
fn valkey_heartbeat_is_decoded() {
    let message = one(VALKEY9_PING);
    let header = &message.header;
    assert_eq!(header.sender, id("9685ee48a7a20197727168513ed4ea2e469c4de6"));
    assert_eq!((header.current_epoch, header.config_epoch, header.offset), (2, 2, 0));
    assert_eq!(format!("{:?}", header.slots), "[8000..=16383]");
    assert_eq!((header.primary, header.ip), (None, None));
    assert_eq!(header.ports, Ports { client: 21_112, client_tls: 0, bus: 41_112 });
    assert!(header.flags.contains(VALKEY.union(NodeFlags::PRIMARY).union(NodeFlags::MYSELF)));
    assert!(header.is_ok && header.reads_extensions && !header.is_paused && !header.is_ringfort);
    let valkey = NodeFlags::PRIMARY.union(VALKEY).union(NodeFlags::LIGHT_MODULE);
    assert_eq!(
        gossip(&message).nodes,
        [GossipNode {
            id: id("f14115eb5d594e5bd48c68677aa487e8ef1033bd"),
            ping_sent_s: 0,
            pong_received_s: 0x6b24_2dc0,
            ip: Some([127, 0, 0, 1].into()),
            ports: Ports { client: 21_111, client_tls: 0, bus: 41_111 },
            flags: valkey,
        }]
    );
    assert_eq!(
        gossip(&message).extensions,
        [
            Extension::HostName("two.example".into()),
            Extension::HumanName("second".into()),
            Extension::ClientIp([127, 0, 0, 9].into()),
            Extension::ClientIp("::1".parse().unwrap()),
            Extension::ShardId(id("a6072c6b961dbf3b66825ccdfeb6d1f2c995d4d2")),
        ]
    );
}

/// Redis 8 sends a secret under the type number that Valkey uses for client addresses. It must not
/// be mistaken for an address, as Valkey does.
#[test]
fn redis_8_secret_is_not_read_as_an_address() {
    let message = one(REDIS8_PING);
    let [Extension::HostName(_), Extension::HumanName(_), shard, secret] =
        &gossip(&message).extensions[..]
    else {
        panic!("{message:?}");
    };
    assert_eq!(*shard, Extension::ShardId(id("5ff6910a6102037e8f7dcba66b80a6618f9b7c94")));
    assert!(matches!(secret, Extension::Unknown { kind: 4, body } if body.len() == 40));
    let written = encode(&message, VALKEY).unwrap();
    assert_eq!(gossip(&one(&written)).extensions.len(), 3);
}

#[test]
fn redis_is_not_sent_valkey_only_extensions() {
    let mut message = one(VALKEY9_PING);
    let redis = one(REDIS8_PING).header;
    assert!(redis.reads_extensions && !redis.flags.contains(NodeFlags::EXTENSIONS));
    let written = encode(&message, redis.flags.union(NodeFlags::EXTENSIONS)).unwrap();
    let Body::Ping(gossip) = &mut message.body else { unreachable!() };
    gossip.extensions.retain(|extension| !matches!(extension, Extension::ClientIp(_)));
    assert_eq!(one(&written), message);
}

#[test]
fn failures_updates_and_requests_for_votes_are_read() {
    let Body::Fail(failed) = one(REDIS7_FAIL).body else { panic!() };
    assert_eq!(failed, id("82c8f9cf478d93c72b4ec6dc3032c9470624eeb3"));

    let Body::Update { config_epoch: 3, id: owner, slots } = one(REDIS8_UPDATE).body else {
        panic!()
    };
    assert_eq!(owner, id("b5f0f45481d185d20e5860ffe8507cf240e76696"));
    assert_eq!(format!("{slots:?}"), "[0..=7999]");

    let request = one(VALKEY9_AUTH_REQUEST);
    assert_eq!((request.body, request.header.current_epoch), (Body::AuthRequest, 3));
    assert_eq!(request.header.primary, Some(id("f14115eb5d594e5bd48c68677aa487e8ef1033bd")));
    assert!(request.header.force_ack);
}

#[test]
fn valkey_publishes_with_the_light_header() {
    let body = Body::Publish { channel: b"news".into(), message: b"hello".into() };
    assert_eq!(receive(VALKEY9_PUBLISH, 1), Ok(vec![Received::Light(body.clone())]));
    let header = one(VALKEY9_MEET).header;
    assert_eq!(encode(&Message { header, body }, VALKEY).as_deref(), Some(VALKEY9_PUBLISH));
}

#[test]
fn link_tracks_its_peers_capabilities() {
    let mut frames = Frames::new(BYTES_MAX);
    let mut hear = |bytes: &[u8]| {
        frames.push(bytes);
        frames.take().unwrap().unwrap();
        frames.announced()
    };
    assert_eq!(hear(REDIS7_FAIL), NodeFlags::default());
    assert_eq!(hear(REDIS8_PING), NodeFlags::EXTENSIONS);
    assert_eq!(hear(REDIS7_FAIL), NodeFlags::EXTENSIONS);
    assert_eq!(hear(VALKEY9_MEET), VALKEY);
    assert_eq!(hear(VALKEY9_PUBLISH), VALKEY);
}
