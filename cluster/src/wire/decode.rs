//! Decodes a single message that [`super::Frames`] has extracted from the stream.

use super::bytes::{FieldError, Reader};
use super::extension;
use super::layout::{
    AUTH_NACK_BYTES, ELECTED, EXTENSIONS_BYTES_MAX, FORCE_ACK, GOSSIP_BYTES, HEADER_BYTES,
    ID_BYTES, KEEPS_LOST_KEYS, LIGHT_HEADER_BYTES, MOVE_BYTES, OUTVOTES, PAUSED, PUBLISH_BYTES,
    READS_EXTENSIONS, RESERVED_BYTES, RETURNING, RINGFORT, SIGNATURE, UNCONFIRMED, UPDATE_BYTES,
    VERSION, kind,
};
use super::{Error, Received};
use crate::id::NodeId;
use crate::message::{Body, Gossip, GossipNode, Header, Message, NodeFlags, Ports};
use crate::slots::SlotSet;

/// The first [`LIGHT_HEADER_BYTES`] bytes of a cluster bus message, which all types share.
#[derive(Clone, Copy, Debug)]
pub struct MessagePrefix {
    /// The length of the whole cluster bus message, in bytes.
    pub length: usize,
    /// The cluster bus message type, including the [`kind::LIGHT`] bit that marks a short header.
    pub kind: u16,
    count: u16,
    port: u16,
    version: u16,
}

impl MessagePrefix {
    /// Parses the 16-byte prefix of a cluster bus message, with its length and type. Returns
    /// `Ok(None)` if more bytes are needed, and fails if the signature is wrong.
    pub fn read(bytes: &[u8]) -> Result<Option<MessagePrefix>, Error> {
        let seen = bytes.len().min(SIGNATURE.len());
        if bytes[..seen] != SIGNATURE[..seen] {
            return Err(Error::Signature);
        }
        let Some(bytes) = bytes.first_chunk::<LIGHT_HEADER_BYTES>() else { return Ok(None) };
        let word = |at: usize| u16::from_be_bytes([bytes[at], bytes[at + 1]]);
        Ok(Some(MessagePrefix {
            length: usize::from(word(4)) << 16 | usize::from(word(6)),
            version: word(8),
            port: word(10),
            kind: word(12),
            count: word(14),
        }))
    }

    /// Returns the minimum and maximum length of a cluster bus message of this type, or `None` if
    /// its type or version is unsupported.
    fn bounds(&self) -> Option<(usize, usize)> {
        let exactly = |body: usize| Some((HEADER_BYTES + body, HEADER_BYTES + body));
        if self.version != VERSION {
            return None;
        }
        match self.kind {
            kind::PING | kind::PONG | kind::MEET => {
                let bytes = HEADER_BYTES + usize::from(self.count) * GOSSIP_BYTES;
                Some((bytes, bytes + EXTENSIONS_BYTES_MAX))
            }
            kind::FAIL => exactly(ID_BYTES),
            kind::GRANT_SLOTS | kind::END_MOVE => exactly(MOVE_BYTES),
            kind::PUBLISH | kind::PUBLISH_SHARD => Some((HEADER_BYTES + PUBLISH_BYTES, usize::MAX)),
            kind::AUTH_REQUEST | kind::AUTH_ACK | kind::MANUAL_FAILOVER_START => exactly(0),
            kind::UPDATE => exactly(UPDATE_BYTES),
            kind::AUTH_NACK => exactly(AUTH_NACK_BYTES),
            kind if is_light_publish(kind) => {
                Some((LIGHT_HEADER_BYTES + PUBLISH_BYTES, usize::MAX))
            }
            _ => None,
        }
    }

    /// Checks the length that a cluster bus message announces, and fails if it does not fit the
    /// type or exceeds `bytes_max`. Returns `Ok(false)` if the message is unsupported and should be
    /// skipped.
    pub fn check(&self, bytes_max: usize) -> Result<bool, Error> {
        let wrong = Error::Length { kind: self.kind, announced: self.length };
        let Some((least, most)) = self.bounds() else {
            return if self.length < LIGHT_HEADER_BYTES { Err(wrong) } else { Ok(false) };
        };
        if !(least..=most).contains(&self.length) {
            return Err(wrong);
        }
        if self.length > bytes_max {
            return Err(Error::TooLong { announced: self.length, bytes_max });
        }
        Ok(true)
    }
}

fn is_light_publish(kind: u16) -> bool {
    kind == kind::PUBLISH | kind::LIGHT || kind == kind::PUBLISH_SHARD | kind::LIGHT
}

/// Decodes a cluster bus message. `input` holds the bytes from after `start` to the end of the
/// message.
pub fn decode(start: MessagePrefix, input: Reader) -> Result<Received, Error> {
    read(start, input).map_err(|fault| match fault {
        FieldError::Length => Error::Length { kind: start.kind, announced: start.length },
        FieldError::Name => Error::Name { kind: start.kind },
    })
}

fn read(start: MessagePrefix, mut input: Reader) -> Result<Received, FieldError> {
    if start.kind & kind::LIGHT != 0 {
        return publish(start.kind & !kind::LIGHT, &mut input).map(Received::Light);
    }
    let (header, extensions) = header(start, &mut input)?;
    let gossip = |input: &mut Reader| gossip(input, start.count, extensions, header.flags);
    let body = match start.kind {
        kind::PING => Body::Ping(gossip(&mut input)?),
        kind::PONG => Body::Pong(gossip(&mut input)?),
        kind::MEET => Body::Meet(gossip(&mut input)?),
        kind::FAIL => Body::Fail(input.id()?),
        kind::UPDATE => Body::Update {
            config_epoch: input.u64()?,
            id: input.id()?,
            slots: SlotSet::from_bytes(input.array()?),
        },
        kind::GRANT_SLOTS => Body::GrantSlots { name: input.id()?, epoch: input.u64()? },
        kind::END_MOVE => Body::EndMove { name: input.id()?, epoch: input.u64()? },
        kind::AUTH_REQUEST => Body::AuthRequest,
        kind::AUTH_ACK => Body::AuthAck,
        kind::MANUAL_FAILOVER_START => Body::ManualFailoverStart,
        kind::AUTH_NACK => {
            let epoch = input.u64()?;
            let [reason, ..] = *input.array::<8>()?;
            Body::AuthNack { epoch, reason }
        }
        _ => publish(start.kind, &mut input)?,
    };
    input.end()?;
    Ok(Received::Message(Box::new(Message { header, body })))
}

/// Reads the part of a cluster bus message's full header that follows `start`. Also returns the
/// number of extensions.
fn header(start: MessagePrefix, input: &mut Reader) -> Result<(Header, u16), FieldError> {
    let current_epoch = input.u64()?;
    let config_epoch = input.u64()?;
    let offset = input.u64()?;
    let sender = input.id()?;
    let slots = SlotSet::from_bytes(input.array()?);
    let primary = NodeId::parse(input.array::<ID_BYTES>()?);
    let ip = input.ip()?;
    let extensions = input.u16()?;
    input.bytes(RESERVED_BYTES)?;
    let ports = Ports { client: start.port, client_tls: input.u16()?, bus: input.u16()? };
    let flags = NodeFlags::from_bits_retain(input.u16()?);
    let [state, flags_0, _, flags_2] = *input.array()?;
    let header = Header {
        sender,
        current_epoch,
        config_epoch,
        offset,
        slots,
        primary,
        ip,
        ports,
        flags,
        is_ok: state == 0,
        is_paused: flags_0 & PAUSED != 0,
        force_ack: flags_0 & FORCE_ACK != 0,
        reads_extensions: flags_0 & READS_EXTENSIONS != 0,
        is_ringfort: flags_2 & RINGFORT != 0,
        is_returning: flags_2 & (RINGFORT | RETURNING) == RINGFORT | RETURNING,
        is_unconfirmed: flags_2 & (RINGFORT | UNCONFIRMED) == RINGFORT | UNCONFIRMED,
        outvotes: flags_2 & (RINGFORT | OUTVOTES) == RINGFORT | OUTVOTES,
        is_elected: flags_2 & (RINGFORT | ELECTED) == RINGFORT | ELECTED,
        keeps_lost_keys: flags_2 & (RINGFORT | KEEPS_LOST_KEYS) == RINGFORT | KEEPS_LOST_KEYS,
    };
    // Ignore the count from a sender without extension support, because the field may hold
    // anything.
    let extensions = if header.reads_extensions { extensions } else { 0 };
    Ok((header, extensions))
}

fn gossip(
    input: &mut Reader,
    nodes: u16,
    extensions: u16,
    sender: NodeFlags,
) -> Result<Gossip, FieldError> {
    // Check that the bytes are present before allocating for the announced count.
    let mut parts = Reader(input.bytes(usize::from(nodes) * GOSSIP_BYTES)?);
    let nodes = (0..nodes).map(|_| gossip_node(&mut parts)).collect::<Result<_, _>>()?;
    let extensions = (0..extensions).map(|_| extension::read(input, sender));
    Ok(Gossip { nodes, extensions: extensions.collect::<Result<_, _>>()? })
}

fn gossip_node(input: &mut Reader) -> Result<GossipNode, FieldError> {
    let id = input.id()?;
    let ping_sent_s = input.u32()?;
    let pong_received_s = input.u32()?;
    let ip = input.ip()?;
    let client = input.u16()?;
    let bus = input.u16()?;
    let flags = NodeFlags::from_bits_retain(input.u16()?);
    let ports = Ports { client, client_tls: input.u16()?, bus };
    input.u16()?;
    Ok(GossipNode { id, ping_sent_s, pong_received_s, ip, ports, flags })
}

fn publish(kind: u16, input: &mut Reader) -> Result<Body, FieldError> {
    let channel_bytes = input.u32()? as usize;
    let message_bytes = input.u32()? as usize;
    let channel = input.bytes(channel_bytes)?;
    let message = input.bytes(message_bytes)?;
    input.end()?;
    let channel = channel.to_vec();
    let message = message.to_vec();
    Ok(match kind {
        kind::PUBLISH_SHARD => Body::PublishShard { channel, message },
        _ => Body::Publish { channel, message },
    })
}
