//! Encodes messages.

use super::bytes::Writer;
use super::extension;
use super::layout::{
    ELECTED, FORCE_ACK, HEADER_BYTES, KEEPS_LOST_KEYS, OUTVOTES, PAUSED, READS_EXTENSIONS,
    RESERVED_BYTES, RETURNING, RINGFORT, SIGNATURE, UNCONFIRMED, VERSION, kind,
};
use crate::message::{Body, Extension, Gossip, Header, Message, NodeFlags};

/// Encodes a message for a peer that has announced the flags `peer`. Extensions are included only
/// if the peer interprets them correctly, and Pub/Sub messages use the light header if it supports
/// that. Empty flags are safe for a peer that has sent nothing yet. The output depends only on
/// [`NodeFlags::EXTENSIONS`] and [`NodeFlags::LIGHT_PUBLISH`].
///
/// The light header does not name the sender, so use it only on links where the peer knows the
/// sender (`Machine::is_recognised`).
///
/// Gossip beyond 65,535 nodes or extensions is dropped. Returns `None` if a Pub/Sub message is too
/// long for the 32-bit length field.
pub fn encode(message: &Message, peer: NodeFlags) -> Option<Vec<u8>> {
    let Message { header, body } = message;
    let (number, gossip) = match body {
        Body::Ping(gossip) => (kind::PING, Some(gossip)),
        Body::Pong(gossip) => (kind::PONG, Some(gossip)),
        Body::Meet(gossip) => (kind::MEET, Some(gossip)),
        Body::Fail(_) => (kind::FAIL, None),
        Body::Publish { .. } => (kind::PUBLISH, None),
        Body::PublishShard { .. } => (kind::PUBLISH_SHARD, None),
        Body::Update { .. } => (kind::UPDATE, None),
        Body::AuthRequest => (kind::AUTH_REQUEST, None),
        Body::AuthAck => (kind::AUTH_ACK, None),
        Body::AuthNack { .. } => (kind::AUTH_NACK, None),
        Body::ManualFailoverStart => (kind::MANUAL_FAILOVER_START, None),
        Body::GrantSlots { .. } => (kind::GRANT_SLOTS, None),
        Body::EndMove { .. } => (kind::END_MOVE, None),
    };
    let is_light = matches!(body, Body::Publish { .. } | Body::PublishShard { .. })
        && peer.contains(NodeFlags::LIGHT_PUBLISH);
    let nodes = gossip.map_or(&[][..], |gossip| &gossip.nodes[..gossip.nodes.len().min(COUNT_MAX)]);
    let extensions = gossip.map(|gossip| extensions_for(peer, gossip)).unwrap_or_default();

    let mut out = Writer(Vec::with_capacity(if is_light { 64 } else { HEADER_BYTES }));
    out.bytes(SIGNATURE);
    // The length is filled in at the end.
    out.u32(0);
    out.u16(VERSION);
    out.u16(if is_light { 0 } else { header.ports.client });
    out.u16(number | if is_light { kind::LIGHT } else { 0 });
    out.u16(nodes.len() as u16);
    if !is_light {
        write_header(&mut out, header, extensions.len() as u16);
    }
    match body {
        Body::Ping(_) | Body::Pong(_) | Body::Meet(_) => {
            for node in nodes {
                out.id(Some(node.id));
                out.u32(node.ping_sent_s);
                out.u32(node.pong_received_s);
                out.ip(node.ip);
                out.u16(node.ports.client);
                out.u16(node.ports.bus);
                out.u16(node.flags.bits());
                out.u16(node.ports.client_tls);
                out.u16(0);
            }
            extensions.into_iter().for_each(|extension| extension::write(&mut out, extension));
        }
        Body::Fail(id) => out.id(Some(*id)),
        Body::Publish { channel, message } | Body::PublishShard { channel, message } => {
            out.u32(channel.len().try_into().ok()?);
            out.u32(message.len().try_into().ok()?);
            out.bytes(channel);
            out.bytes(message);
        }
        Body::Update { config_epoch, id, slots } => {
            out.u64(*config_epoch);
            out.id(Some(*id));
            out.bytes(slots.as_bytes());
        }
        Body::AuthNack { epoch, reason } => {
            out.u64(*epoch);
            out.bytes(&[*reason, 0, 0, 0, 0, 0, 0, 0]);
        }
        Body::GrantSlots { name, epoch } | Body::EndMove { name, epoch } => {
            out.id(Some(*name));
            out.u64(*epoch);
        }
        Body::AuthRequest | Body::AuthAck | Body::ManualFailoverStart => {}
    }
    let mut bytes = out.0;
    let length = u32::try_from(bytes.len()).ok()?;
    bytes[4..8].copy_from_slice(&length.to_be_bytes());
    Some(bytes)
}

const COUNT_MAX: usize = u16::MAX as usize;

fn extensions_for(peer: NodeFlags, gossip: &Gossip) -> Vec<&Extension> {
    gossip
        .extensions
        .iter()
        .filter(|extension| extension::is_for(peer, extension))
        .take(COUNT_MAX)
        .collect()
}

/// Writes the part of a cluster bus message's full header that follows the 16-byte prefix (the
/// light header). `extensions` is the number of extensions in the message.
fn write_header(out: &mut Writer, header: &Header, extensions: u16) {
    out.u64(header.current_epoch);
    out.u64(header.config_epoch);
    out.u64(header.offset);
    out.id(Some(header.sender));
    out.bytes(header.slots.as_bytes());
    out.id(header.primary);
    out.ip(header.ip);
    out.u16(extensions);
    out.zeroes(RESERVED_BYTES);
    out.u16(header.ports.client_tls);
    out.u16(header.ports.bus);
    out.u16(header.flags.bits());
    let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
    out.bytes(&[
        bit(!header.is_ok, 1),
        bit(header.is_paused, PAUSED)
            | bit(header.force_ack, FORCE_ACK)
            | bit(header.reads_extensions || extensions > 0, READS_EXTENSIONS),
        0,
        bit(header.is_ringfort, RINGFORT)
            | bit(header.is_returning, RETURNING)
            | bit(header.is_unconfirmed, UNCONFIRMED)
            | bit(header.outvotes, OUTVOTES)
            | bit(header.is_elected, ELECTED)
            | bit(header.keeps_lost_keys, KEEPS_LOST_KEYS),
    ]);
}
