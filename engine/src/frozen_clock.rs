//! The time inside a transaction or script, which does not advance.
//!
//! A suspended script that cannot restart may still read any key that was alive when it began, while
//! other clients already see that key as expired. Their reads must then hide the key without deleting
//! it. Their writes still delete it, because replicas would otherwise apply them to its old value.

use ringfort_commands::table::{Flags, Handler, Spec};
use ringfort_net::clock::wall_clock_us;
use ringfort_resp::Reply;
use ringfort_server::commands::write_time;
use ringfort_server::holds::Actions;

use crate::node::Node;
use crate::worker::Worker;

/// A script that waits for TIME to advance would never end, and cannot be killed once it has written.
/// So the clock runs again for one that has asked this often.
const FROZEN_READINGS_MAX: u8 = 100;

/// The time that TIME returns in one transaction or script: that of its first call.
#[derive(Default)]
pub(crate) struct FrozenTime {
    wall_us: Option<i64>,
    readings: u8,
}

impl FrozenTime {
    /// Writes the reply to TIME.
    pub fn reply(&mut self, reply: &mut Reply) {
        if self.readings < FROZEN_READINGS_MAX {
            self.readings += 1;
        } else {
            self.wall_us = None;
        }
        write_time(reply, *self.wall_us.get_or_insert_with(wall_clock_us));
    }
}

/// Returns whether a command only reads its keys. PFCOUNT counts as a read: it is propagated only if
/// it has stored its estimate in its single key, which has then not expired.
#[inline(always)]
pub(crate) fn only_reads(spec: &Spec) -> bool {
    matches!(spec.handler, Handler::Keys(_)) && !spec.flags.contains(Flags::WRITE)
}

impl<N: Node> Worker<N> {
    /// Runs `work`. If it `only_reads`, it deletes no expired key that a script may still need.
    #[inline(always)]
    pub fn sparing_expired<T>(&mut self, only_reads: bool, work: impl FnOnce(&mut Self) -> T) -> T {
        let spares = only_reads && self.shared().restrictions.forbid(Actions::EXPIRY);
        if spares {
            self.keyspace_mut().settings.spares_expired = true;
        }
        let result = work(self);
        if spares {
            self.keyspace_mut().settings.spares_expired = false;
        }
        result
    }
}
