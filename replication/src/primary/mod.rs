//! The primary's state machines: a [`Feed`] for each replica's connection, and a [`Transfer`] for
//! each interleaved sync.
//!
//! A replica that cannot continue from the backlog gets the first kind of full sync that both ends
//! support:
//!
//! | kind | needs | the log is sent |
//! | --- | --- | --- |
//! | [interleaved](crate::interleaved) | `capa ringfort-interleaved` | with the snapshot |
//! | two connections | `capa rdb-channel-repl` or `dual-channel` | on the first connection |
//! | streamed, with an EOF mark | `capa eof` | after the first acknowledgement |
//! | from a file, with a length | the only kind with `repl-diskless-sync no` | after the file |

mod admission;
mod feed;
mod restart;
mod transfer;

pub use admission::{Admission, PsyncFacts, Requester, readable_versions};
pub use feed::{
    Activity, Feed, FeedAction, PAYLOAD_BYTES_MAX, ReplicaStage, SEND_BYTES_MAX, TimerAction,
};
pub use restart::{Expectation, Restart, RestartStatus};
pub use transfer::{CancelReason, OutputLimit, Transfer};

use crate::handshake::ReplicaCapabilities;

/// How a replica finds the end of the RDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// A length precedes it, so it must be written to a file first.
    Length,
    EndMark,
    Interleaved,
}

/// The connections that a full sync uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncKind {
    /// The RDB travels on the connection that has asked.
    Direct(Framing),
    /// Redis 8's second connection.
    RdbChannel,
    /// Valkey's second connection.
    DualChannel,
}

/// The primary's settings for full syncs.
#[derive(Clone, Copy, Debug)]
pub struct SyncSettings {
    pub is_diskless: bool,
    pub delay_ms: u64,
    /// The number of waiting replicas that ends the delay, or 0 for none.
    pub replicas_max: usize,
    pub allows_interleaved: bool,
    pub allows_rdb_channel: bool,
    pub allows_dual_channel: bool,
}

impl SyncSettings {
    /// Chooses the full sync of a replica. `is_negotiable` is false for SYNC, and for a connection
    /// that wants only the RDB or is already one of two.
    pub fn choose(&self, offers: ReplicaCapabilities, is_negotiable: bool) -> SyncKind {
        let may_choose = self.is_diskless && offers.eof && is_negotiable;
        if may_choose && offers.interleaved && self.allows_interleaved {
            SyncKind::Direct(Framing::Interleaved)
        } else if may_choose && offers.rdb_channel_repl && self.allows_rdb_channel {
            SyncKind::RdbChannel
        } else if may_choose && offers.dual_channel && self.allows_dual_channel {
            SyncKind::DualChannel
        } else {
            SyncKind::Direct(if offers.eof { Framing::EndMark } else { Framing::Length })
        }
    }

    /// Returns whether the snapshot for this many waiting `replicas` should start. The first of
    /// them has waited for `waited_ms`.
    pub fn is_due(&self, replicas: usize, waited_ms: u64) -> bool {
        !self.is_diskless
            || waited_ms >= self.delay_ms
            || (1..=replicas).contains(&self.replicas_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: SyncSettings = SyncSettings {
        is_diskless: true,
        delay_ms: 5000,
        replicas_max: 0,
        allows_interleaved: true,
        allows_rdb_channel: true,
        allows_dual_channel: true,
    };

    #[test]
    fn the_best_common_kind_is_chosen() {
        let plain = ReplicaCapabilities { eof: true, ..ReplicaCapabilities::default() };
        let valkey = ReplicaCapabilities { dual_channel: true, ..plain };
        let ours = ReplicaCapabilities { interleaved: true, rdb_channel_repl: true, ..valkey };
        let without_interleaved = SyncSettings { allows_interleaved: false, ..ALL };
        assert_eq!(ALL.choose(ours, true), SyncKind::Direct(Framing::Interleaved));
        assert_eq!(without_interleaved.choose(ours, true), SyncKind::RdbChannel);
        assert_eq!(ALL.choose(valkey, true), SyncKind::DualChannel);
        assert_eq!(ALL.choose(ours, false), SyncKind::Direct(Framing::EndMark));
        assert_eq!(ALL.choose(Default::default(), true), SyncKind::Direct(Framing::Length));
    }

    #[test]
    fn only_a_diskless_sync_waits_for_more_replicas() {
        assert!(!ALL.is_due(9, 4999) && ALL.is_due(1, 5000));
        let limited = SyncSettings { replicas_max: 2, ..ALL };
        assert!(!limited.is_due(1, 0) && limited.is_due(2, 0));
        assert!(SyncSettings { is_diskless: false, ..ALL }.is_due(1, 0));
    }
}
