//! The time inside a transaction or script, which does not advance.
//!
//! A suspended script that cannot restart may still read any key that was alive when it began, while
//! other clients already see that key as expired. Their reads must then hide the key without deleting
//! it. Their writes still delete it, because replicas would otherwise apply them to its old value.

use ringfort_server::holds::{Actions, Cause};

use crate::key_access::KeyAccess;
use crate::node::Node;
use crate::worker::Worker;

impl<N: Node> Worker<N> {
    /// Runs `work`. If it `only_reads`, it deletes no expired key that a script may still need.
    #[inline(always)]
    pub fn sparing_expired<T>(&mut self, only_reads: bool, work: impl FnOnce(&mut Self) -> T) -> T {
        let spares = only_reads && self.shared().restrictions.has(Cause::FrozenClock);
        if spares {
            self.keyspace_mut().settings.writes_held = true;
        }
        let result = work(self);
        if spares {
            // A private key space never deletes its expired keys.
            let is_held = self.keyspace().is_private || self.holds().forbid(Actions::EXPIRY);
            self.keyspace_mut().settings.writes_held = is_held;
        }
        result
    }
}
