//! The handshake between a replica and its primary, from the established connection to the reply to
//! PSYNC.
//!
//! [`Handshake`] is the replica's state machine. On the primary, the handshake consists of ordinary
//! client commands, so this module only parses REPLCONF ([`parse_replconf`]).

mod release;
mod replconf;
mod replica;

pub use release::PrimaryFacts;
pub use replconf::{
    OLDER_REPLICA, ReplconfOption, ReplconfRequest, ReplicaCapabilities, parse_replconf,
};
pub use replica::{
    Handshake, HandshakeError, HandshakeOutcome, ReplicaHandshakeConfig, SyncRequest,
};
