//! Node states that reject commands: writes on a replica, most commands during a load, and so on.
//! Each is a bit, so the common case costs one comparison with zero.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use ringfort_commands::table::{Flags, Spec};
use ringfort_server::session::Session;

/// Bit flags for the node states in which some commands are rejected, such as loading or read-only.
pub mod restriction {
    /// The dataset is being loaded.
    pub const LOADING: u32 = 1;
    /// The node is a read-only replica and accepts writes only from its primary.
    pub const READ_ONLY: u32 = 2;
    /// The node is a replica that has lost its link to the primary and is configured not to serve
    /// stale data.
    pub const STALE: u32 = 4;
    /// Too few replicas are up to date (`min-replicas-to-write`).
    pub const FEW_REPLICAS: u32 = 8;
    /// The last snapshot could not be saved (`stop-writes-on-bgsave-error`).
    pub const UNSAVED: u32 = 16;

    /// A script has run for so long that other clients get a BUSY error.
    pub const BUSY: u32 = 32;
    /// The AOF cannot be written or synced.
    pub const UNWRITTEN: u32 = 64;
    /// The node is a replica. This bit rejects nothing, but lets the node detect local client
    /// writes.
    pub const REPLICA: u32 = 128;
    /// The node is a replica whose data is not a state that its primary has had.
    pub const INCONSISTENT: u32 = 256;
    /// The node is a synchronous primary that could not commit a write.
    pub const NO_QUORUM: u32 = 512;
    /// The node was told to be a synchronous primary, but may not serve its data yet. It presents
    /// itself as a primary, even while it is a replica internally.
    pub const UNELECTED: u32 = 1024;
    /// The node is a replica in a synchronous shard, so its data must not differ from its log.
    pub const MEMBER: u32 = 2048;
    /// The node answers some sentinels' PING with an error, so that they promote another member.
    pub const LOOKS_FAILED: u32 = 4096;
    /// The node has answered a sentinel with BUSY, and a script is still busy.
    pub const BUSY_FOR_SENTINELS: u32 = 8192;

    /// The mask of the node's restriction flags that affect only write commands.
    pub const OF_WRITES: u32 = READ_ONLY | FEW_REPLICAS | REPLICA | NO_QUORUM | MEMBER;
}

/// The node's current [`restriction`] flags, which all workers share.
#[derive(Debug, Default)]
pub struct Restrictions {
    bits: AtomicU32,
    /// [`restriction::LOOKS_FAILED`] applies to the connections that were opened until this time.
    failed_until_ms: AtomicU64,
}

impl Restrictions {
    #[inline]
    pub fn bits(&self) -> u32 {
        self.bits.load(Relaxed)
    }

    pub fn has(&self, bit: u32) -> bool {
        self.bits() & bit != 0
    }

    /// Returns whether the node tells its clients that it is a replica.
    pub fn shows_replica(&self) -> bool {
        self.bits() & (restriction::REPLICA | restriction::UNELECTED) == restriction::REPLICA
    }

    pub fn set(&self, bit: u32, is_on: bool) {
        if is_on {
            self.bits.fetch_or(bit, Relaxed);
        } else {
            self.bits.fetch_and(!bit, Relaxed);
        }
    }

    /// Makes the node look failed to the sentinels that connect up to `until_ms`, or to none.
    pub fn look_failed(&self, until_ms: Option<u64>) {
        self.failed_until_ms.store(until_ms.unwrap_or(0), Relaxed);
        self.set(restriction::LOOKS_FAILED, until_ms.is_some());
    }

    pub(crate) fn looks_failed_to(&self, session: &Session, connected_ms: u64) -> bool {
        self.has(restriction::LOOKS_FAILED)
            && session.is_sentinel()
            && connected_ms <= self.failed_until_ms.load(Relaxed)
    }

    /// Returns whether the command needs further checks. Reads on a healthy replica do not, unless
    /// the client is to be redirected.
    #[inline]
    pub(crate) fn may_refuse(&self, spec: &Spec, session: &Session) -> bool {
        let bits = self.bits();
        bits != 0
            && (bits & !restriction::OF_WRITES != 0
                || spec.flags.contains(Flags::WRITE)
                || session.follows_redirects)
    }
}
