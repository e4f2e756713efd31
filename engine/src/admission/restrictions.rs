//! The states of the whole node in which commands are refused: writes on a replica, most commands
//! during a load, and so on. Each is a bit, so the common case costs one comparison with zero.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::{Flags, Spec};
use ringfort_server::holds::{Actions, Cause, Causes};
use ringfort_server::session::Session;

#[derive(Debug, Default)]
pub struct Restrictions {
    causes: AtomicU64,
    /// [`Cause::LooksFailed`] applies to the connections that were opened until this time.
    failed_until_ms: AtomicU64,
}

impl Restrictions {
    #[inline]
    pub fn causes(&self) -> Causes {
        Causes(self.causes.load(Relaxed))
    }

    /// Only for the code that sets `cause`. All other code asks what is [forbidden](Self::forbid), or
    /// for the node's role.
    pub fn is_set(&self, cause: Cause) -> bool {
        self.causes().has(cause)
    }

    #[inline]
    pub fn is_replica(&self) -> bool {
        self.is_set(Cause::Replica)
    }

    #[inline]
    pub fn forbid(&self, actions: Actions) -> bool {
        self.causes().forbid(actions)
    }

    /// Returns whether the node tells its clients that it is a replica.
    pub fn shows_replica(&self) -> bool {
        let causes = self.causes();
        causes.has(Cause::Replica) && !causes.forbid(Actions::SHOW_REPLICA)
    }

    pub fn set(&self, cause: Cause, is_active: bool) {
        let Causes(bit) = Causes::of(cause);
        match is_active {
            true => self.causes.fetch_or(bit, Relaxed),
            false => self.causes.fetch_and(!bit, Relaxed),
        };
    }

    /// Makes the node look failed to the sentinels that connect up to `until_ms`, or to none.
    pub fn look_failed(&self, until_ms: Option<u64>) {
        self.failed_until_ms.store(until_ms.unwrap_or(0), Relaxed);
        self.set(Cause::LooksFailed, until_ms.is_some());
    }

    pub(crate) fn looks_failed_to(&self, session: &Session, connected_ms: u64) -> bool {
        self.forbid(Actions::SENTINEL_PING)
            && session.is_sentinel()
            && connected_ms <= self.failed_until_ms.load(Relaxed)
    }

    /// Returns whether the command needs further checks. Reads on a healthy replica do not, unless
    /// the client is to be redirected.
    #[inline]
    pub(crate) fn may_refuse(&self, spec: &Spec, session: &Session) -> bool {
        const OF_WRITES: Actions = Actions::WRITE
            .union(Actions::LOCAL_WRITE)
            .union(Actions::REPLICA_CLIENT_WRITE)
            .union(Actions::COMMIT);
        const OF_READS: Causes = Causes::beyond(OF_WRITES);
        let Causes(bits) = self.causes();
        bits != 0
            && (bits & OF_READS.0 != 0
                || spec.flags.contains(Flags::WRITE)
                || session.follows_redirects)
    }
}
