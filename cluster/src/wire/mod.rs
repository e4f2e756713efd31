//! The binary encoding of the cluster bus: between bytes and [`Message`], for a stream of messages.
//!
//! A message starts with its own length. The decoder believes it only if it is the sum of the message's parts. It allocates
//! memory for bytes that have arrived, never for bytes that were announced.
//!
//! Absent: sockets, and who may send what. The state machine decides that.
//!
//! Source: Valkey 9.1 `src/cluster_legacy.h` (`clusterMsg`, `clusterMsgLight`, `clusterMsgPingExt`), and bytes captured from
//! Redis 7.0, Redis 8.0 and Valkey 9.1 (`fixtures/`). All numbers are big endian. The bus is assumed to run without TLS: with
//! TLS the two client ports change places ([`Message::swap_ports_for_tls`]).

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

/// What a peer has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    Message(Box<Message>),
    /// PUBLISH or PUBLISHSHARD with the light header, which does not say who sent it: the link's peer did.
    Light(Body),
}

/// What was wrong with a peer's bytes. What follows them cannot be trusted, so its link is to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// This is not the cluster bus.
    Signature,
    /// The message is longer than this node takes.
    TooLong { announced: usize, bytes_max: usize },
    /// The announced length is not what a message of this type and its parts add up to.
    Length { kind: u16, announced: usize },
    /// A node is named by something that is no node's name.
    Name { kind: u16 },
}

impl std::fmt::Display for Error {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Error::Signature => out.write_str("not a message of the cluster bus"),
            Error::TooLong { announced, bytes_max } => {
                write!(out, "a message of {announced} bytes, and at most {bytes_max} are taken")
            }
            Error::Length { kind, announced } => {
                write!(
                    out,
                    "a message of type {kind} cannot be {announced} bytes long with these parts"
                )
            }
            Error::Name { kind } => write!(out, "a message of type {kind} names a node wrongly"),
        }
    }
}

impl std::error::Error for Error {}
