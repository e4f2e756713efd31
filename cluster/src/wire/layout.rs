//! Constants of the wire format: message types, flags and sizes.

use crate::slots::SET_BYTES;

pub const SIGNATURE: &[u8; 4] = b"RCmb";
pub const VERSION: u16 = 1;

/// The type numbers of cluster bus messages.
pub mod kind {
    pub const PING: u16 = 0;
    pub const PONG: u16 = 1;
    pub const MEET: u16 = 2;
    pub const FAIL: u16 = 3;
    pub const PUBLISH: u16 = 4;
    pub const AUTH_REQUEST: u16 = 5;
    pub const AUTH_ACK: u16 = 6;
    pub const UPDATE: u16 = 7;
    pub const MANUAL_FAILOVER_START: u16 = 8;
    pub const PUBLISH_SHARD: u16 = 10;
    /// The bus message type for a refused failover vote, supported since Valkey 9.2.
    pub const AUTH_NACK: u16 = 11;
    /// The bus message type with which a slot migration's source allows the target to claim the
    /// slots. This type and `END_MOVE` are used only between Ringfort nodes.
    pub const GRANT_SLOTS: u16 = 0x100;
    pub const END_MOVE: u16 = 0x101;

    /// The bit that is set in the type of a cluster bus message that has the short (light) header.
    pub const LIGHT: u16 = 0x8000;
}

/// Type numbers of heartbeat extensions.
pub mod extension_kind {
    pub const HOST_NAME: u16 = 0;
    pub const HUMAN_NAME: u16 = 1;
    pub const FORGOTTEN: u16 = 2;
    pub const SHARD_ID: u16 = 3;
    /// The heartbeat extension type with which Valkey announces a node's IPv4 address for clients.
    /// Redis 8 uses the same number for a secret.
    pub const CLIENT_IPV4: u16 = 4;
    pub const CLIENT_IPV6: u16 = 5;
    pub const CLIENT_PORT: u16 = 6;
    pub const CLIENT_TLS_PORT: u16 = 7;
    pub const AVAILABILITY_ZONE: u16 = 8;
    /// The type of a Ringfort-only heartbeat extension that announces a node's per-worker client
    /// ports.
    pub const SHARD_PORTS: u16 = 0x100;
}

/// The bus message flag by which a primary says that it has paused writes for a manual failover.
/// This and the next two constants are bits of the first flags byte.
pub const PAUSED: u8 = 1 << 0;
pub const FORCE_ACK: u8 = 1 << 1;
pub const READS_EXTENSIONS: u8 = 1 << 2;

/// The bus message flag of a restarted primary that serves nothing until a majority confirms it.
/// This and the next five constants are bits of the third flags byte, which only Ringfort uses.
pub const RETURNING: u8 = 1 << 0;
pub const UNCONFIRMED: u8 = 1 << 1;
pub const OUTVOTES: u8 = 1 << 2;
pub const ELECTED: u8 = 1 << 3;
pub const KEEPS_LOST_KEYS: u8 = 1 << 4;
pub const RINGFORT: u8 = 1 << 7;

pub const ID_BYTES: usize = 40;
/// The size of an address field in a cluster bus message, which holds zero-padded text.
pub const IP_BYTES: usize = 46;
pub const RESERVED_BYTES: usize = 30;

/// The size of a cluster bus message's short (light) header: signature, length, version, port, type
/// and count.
pub const LIGHT_HEADER_BYTES: usize = 4 + 4 + 2 + 2 + 2 + 2;
/// The size of the full header. After the light header come two epochs, offset, sender, slots,
/// primary, address, extension count, reserved bytes, two ports, node flags, state and message
/// flags.
pub const HEADER_BYTES: usize = LIGHT_HEADER_BYTES
    + 3 * 8
    + ID_BYTES
    + SET_BYTES
    + ID_BYTES
    + IP_BYTES
    + 2
    + RESERVED_BYTES
    + 3 * 2
    + 4;
/// The byte offset of the sender's ID in a cluster bus header. It follows the two epochs and the
/// replication offset.
pub const SENDER_AT: usize = LIGHT_HEADER_BYTES + 3 * 8;
/// The size of a gossip entry: ID, two timestamps, address, two ports, flags, TLS port and two
/// unused bytes.
pub const GOSSIP_BYTES: usize = ID_BYTES + 2 * 4 + IP_BYTES + 5 * 2;
/// The size of a cluster heartbeat extension's header: length, type and two unused bytes.
pub const EXTENSION_HEADER_BYTES: usize = 8;
/// The length in bytes of every cluster heartbeat extension is a multiple of this.
pub const EXTENSION_ALIGNMENT: usize = 8;
/// The combined size of the channel length and message length fields in a cluster bus Pub/Sub
/// message.
pub const PUBLISH_BYTES: usize = 2 * 4;
pub const UPDATE_BYTES: usize = 8 + ID_BYTES + SET_BYTES;
/// The size of a slot migration message's body: the migration's name and an epoch.
pub const MOVE_BYTES: usize = ID_BYTES + 8;
/// The size of a vote refusal's body: epoch, reason and seven zero bytes.
pub const AUTH_NACK_BYTES: usize = 16;

const _: () = assert!(HEADER_BYTES == 2256 && LIGHT_HEADER_BYTES == 16);
const _: () = assert!(IP_BYTES == crate::announce::IP_BYTES_MAX + 1);
const _: () = assert!(GOSSIP_BYTES == 104 && UPDATE_BYTES == 2096);

/// The maximum total size of one heartbeat's extensions: enough for 65,535 forgotten nodes.
pub const EXTENSIONS_BYTES_MAX: usize = u16::MAX as usize * (EXTENSION_HEADER_BYTES + ID_BYTES + 8);
