//! Heartbeat extensions: typed records that follow the gossip.
//!
//! Types 0 to 3 mean the same in Redis and Valkey, but higher types do not: type 4 is a client
//! address in Valkey and a secret in Redis 8. (Valkey mistakes Redis's secret for an address, and
//! sends its clients there.) So types 4 to 8 are read with Valkey's meaning only from nodes whose
//! flags identify them as Valkey, and are sent only to such nodes.

use std::net::IpAddr;

use super::bytes::{FieldError, Reader, Writer, text};
use super::layout::{EXTENSION_ALIGNMENT, EXTENSION_HEADER_BYTES, extension_kind as kind};
use crate::announce::{is_host_name, is_name};
use crate::message::{Extension, NodeFlags, ShardPorts};

/// Whether a node with these flags uses Valkey's meaning of heartbeat extension types 4 to 8. Redis
/// does not set the `LIGHT_PUBLISH` flag for itself.
fn is_valkey(peer: NodeFlags) -> bool {
    peer.contains(NodeFlags::LIGHT_PUBLISH)
}

/// Whether a cluster peer with these flags will interpret the heartbeat extension correctly, so
/// that it may be sent.
pub fn is_for(peer: NodeFlags, extension: &Extension) -> bool {
    peer.contains(NodeFlags::EXTENSIONS)
        && match extension {
            Extension::HostName(_)
            | Extension::HumanName(_)
            | Extension::Forgotten { .. }
            | Extension::ShardId(_)
            | Extension::ShardPorts(_) => true,
            Extension::ClientIp(_)
            | Extension::ClientPort(_)
            | Extension::ClientTlsPort(_)
            | Extension::AvailabilityZone(_) => is_valkey(peer),
            Extension::Unknown { .. } => false,
        }
}

/// Appends an extension with its header and padding.
pub fn write(out: &mut Writer, extension: &Extension) {
    let start = out.0.len();
    out.u32(0);
    out.u16(match extension {
        Extension::HostName(_) => kind::HOST_NAME,
        Extension::HumanName(_) => kind::HUMAN_NAME,
        Extension::Forgotten { .. } => kind::FORGOTTEN,
        Extension::ShardId(_) => kind::SHARD_ID,
        Extension::ClientIp(IpAddr::V4(_)) => kind::CLIENT_IPV4,
        Extension::ClientIp(IpAddr::V6(_)) => kind::CLIENT_IPV6,
        Extension::ClientPort(_) => kind::CLIENT_PORT,
        Extension::ClientTlsPort(_) => kind::CLIENT_TLS_PORT,
        Extension::AvailabilityZone(_) => kind::AVAILABILITY_ZONE,
        Extension::ShardPorts(_) => kind::SHARD_PORTS,
        Extension::Unknown { kind, .. } => *kind,
    });
    out.u16(0);
    match extension {
        Extension::HostName(text)
        | Extension::HumanName(text)
        | Extension::AvailabilityZone(text) => write_text(out, text),
        Extension::Forgotten { id, ttl_s } => {
            out.id(Some(*id));
            out.u64(*ttl_s);
        }
        Extension::ShardId(id) => out.id(Some(*id)),
        Extension::ClientIp(ip) => write_text(out, &ip.to_string()),
        Extension::ClientPort(port) | Extension::ClientTlsPort(port) => out.u16(*port),
        Extension::ShardPorts(ports) => {
            out.u16(ports.first());
            out.u16(ports.workers());
        }
        Extension::Unknown { body, .. } => out.bytes(body),
    }
    out.align(start, EXTENSION_ALIGNMENT);
    let length = (out.0.len() - start) as u32;
    out.0[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

fn write_text(out: &mut Writer, text: &str) {
    out.bytes(text.as_bytes());
    out.zeroes(1);
}

/// Reads one extension from a node with the flags `sender`. Only a wrong length is an error: an
/// invalid body yields [`Extension::Unknown`].
pub fn read(input: &mut Reader, sender: NodeFlags) -> Result<Extension, FieldError> {
    let length = input.u32()? as usize;
    let kind = input.u16()?;
    input.u16()?;
    if !length.is_multiple_of(EXTENSION_ALIGNMENT) || length < EXTENSION_HEADER_BYTES {
        return Err(FieldError::Length);
    }
    let body = input.bytes(length - EXTENSION_HEADER_BYTES)?;
    Ok(meaning(kind, body, sender)
        .unwrap_or_else(|| Extension::Unknown { kind, body: body.to_vec() }))
}

/// Decodes the body of a cluster heartbeat extension of type `number`. Returns `None` if the type
/// is unknown, the body is invalid, or the type is Valkey's and the `sender` flags are not.
fn meaning(number: u16, body: &[u8], sender: NodeFlags) -> Option<Extension> {
    let mut input = Reader(body);
    let name = || text(body).filter(|text| is_name(text)).map(str::to_owned);
    Some(match number {
        kind::HOST_NAME => {
            Extension::HostName(text(body).filter(|text| is_host_name(text))?.to_owned())
        }
        kind::HUMAN_NAME => Extension::HumanName(name()?),
        kind::FORGOTTEN => Extension::Forgotten { id: input.id().ok()?, ttl_s: input.u64().ok()? },
        kind::SHARD_ID => Extension::ShardId(input.id().ok()?),
        kind::SHARD_PORTS => {
            Extension::ShardPorts(ShardPorts::new(input.u16().ok()?, input.u16().ok()?)?)
        }
        _ if !is_valkey(sender) => return None,
        kind::CLIENT_IPV4 => Extension::ClientIp(IpAddr::V4(text(body)?.parse().ok()?)),
        kind::CLIENT_IPV6 => Extension::ClientIp(IpAddr::V6(text(body)?.parse().ok()?)),
        kind::CLIENT_PORT => Extension::ClientPort(input.u16().ok()?),
        kind::CLIENT_TLS_PORT => Extension::ClientTlsPort(input.u16().ok()?),
        kind::AVAILABILITY_ZONE => Extension::AvailabilityZone(name()?),
        _ => return None,
    })
}
