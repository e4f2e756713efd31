//! The binary encoding of the cluster bus, which converts between a byte stream and [`Message`]s.
//!
//! A message starts with its length. The decoder accepts it only if it equals the sum of the
//! message's parts, and allocates memory only for bytes that have arrived, never for announced
//! ones.
//!
//! This module has no sockets, and leaves it to the state machine to decide which senders are
//! allowed.
//!
//! Source: Valkey 9.1 `src/cluster_legacy.h` (`clusterMsg`, `clusterMsgLight`,
//! `clusterMsgPingExt`), and bytes captured from Redis 7.0, Redis 8.0 and Valkey 9.1 (`fixtures/`).
//! All numbers are big-endian. The bus is assumed to run without TLS; with TLS the two client ports
//! are swapped ([`Message::swap_ports_for_tls`]).

mod bytes;
mod decode;
mod encode;
mod extension;
mod frames;
mod layout;
#[cfg(test)]
mod tests;

pub use encode::encode;
pub use frames::Frames;

use crate::message::{Body, Message};

/// A decoded cluster bus message from a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    Message(Box<Message>),
    /// PUBLISH or PUBLISHSHARD with the light header, which names no sender. The sender is the
    /// link's peer.
    Light(Body),
}

/// A protocol error in a peer's input. The rest of the stream cannot be trusted, so the link must
/// be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The input does not start with the cluster bus signature.
    #[error("not a cluster bus message")]
    Signature,
    /// A cluster bus message announces a length above this node's limit, `bytes_max`.
    #[error("message of {announced} bytes exceeds the limit of {bytes_max}")]
    TooLong { announced: usize, bytes_max: usize },
    /// The length that a cluster bus message announces does not match its type and contents.
    #[error("invalid length {announced} for a message of type {kind} with these contents")]
    Length { kind: u16, announced: usize },
    /// The message contains an invalid node ID.
    #[error("invalid node ID in a message of type {kind}")]
    Name { kind: u16 },
}
