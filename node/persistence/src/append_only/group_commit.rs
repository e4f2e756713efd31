//! Group commit: batches the replies that wait for one fsync.
//!
//! A sync takes as long for one reply as for a hundred. Clients that were answered together send
//! their next writes at about the same time. If the next sync started with the first of them, the
//! others would wait for two syncs. So a sync waits briefly for most of the clients that are
//! waiting or were just answered. If they do not arrive, it backs off from waiting.

use std::ops::RangeInclusive;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Mutex, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use ringfort_net::clock::monotonic_us;
use ringfort_server::lock;

/// Decides how long the writer thread waits for more replies before an fsync.
#[derive(Default)]
pub struct GroupCommit {
    /// The running total of replies that have been held back for the AOF. It never decreases.
    held: AtomicU64,
    /// The value of `held` at which the writer thread is woken to start a group commit, or 0 while
    /// it is not waiting.
    wanted: AtomicU64,
    thread: OnceLock<Thread>,
    past: Mutex<LastSync>,
}

/// Measurements of the last AOF fsync, used to predict how many replies the next group commit
/// covers.
#[derive(Default)]
struct LastSync {
    /// The value of `held` when the last group commit began to write.
    begun_at: u64,
    /// The number of replies that waited for the last AOF fsync or began to wait during it.
    expected: u64,
    took_us: u64,
    /// How many consecutive group commits waited in vain for the expected clients to write.
    misses: u32,
    /// How many of the next group commits do not wait, because of those misses.
    waits_to_skip: u32,
}

/// The bounds on how long an AOF fsync is delayed for more clients to write, in microseconds. It
/// waits as long as the last fsync took, but long enough for many clients to return and short
/// enough not to be noticed.
const WAIT_US: RangeInclusive<u64> = 500..=2000;

/// A few slow clients would delay all others, so a group commit does not wait for one in this many
/// of the expected replies.
const STRAGGLERS_DIVISOR: u64 = 8;

/// The backoff doubles with each miss up to this many, after which one commit in 64 waits.
const MISSES_MAX: u32 = 6;

impl GroupCommit {
    /// Counts one more reply that waits for an AOF fsync, and wakes the writer thread if the group
    /// commit's batch is complete.
    #[inline]
    pub fn note_held(&self) {
        let held = self.held.fetch_add(1, SeqCst) + 1;
        if held == self.wanted.load(SeqCst)
            && let Some(thread) = self.thread.get()
        {
            thread.unpark();
        }
    }

    /// Blocks the writer thread until the expected number of replies wait for the group commit, or
    /// the wait times out.
    pub fn gather(&self) {
        let mut past = lock(&self.past);
        if past.waits_to_skip > 0 {
            past.waits_to_skip -= 1;
        } else if past.expected > 1 {
            let wanted = past.begun_at + past.expected - past.expected / STRAGGLERS_DIVISOR;
            let wait_us = past.took_us.clamp(*WAIT_US.start(), *WAIT_US.end());
            if self.wait_for(wanted, wait_us) {
                past.misses = 0;
            } else {
                past.misses = (past.misses + 1).min(MISSES_MAX);
                past.waits_to_skip = (1 << past.misses) - 1;
            }
        }
        let held = self.held.load(SeqCst);
        past.expected = held - past.begun_at;
        past.begun_at = held;
    }

    /// Waits up to `us` microseconds for `held` to reach `wanted`, and returns whether it has.
    fn wait_for(&self, wanted: u64, us: u64) -> bool {
        // No other worker runs meanwhile in a simulation.
        #[cfg(feature = "simulation")]
        if ringfort_net::simulation::now_us().is_some() {
            return false;
        }
        self.thread.get_or_init(thread::current);
        self.wanted.store(wanted, SeqCst);
        let until_us = monotonic_us() + us;
        let has_come = loop {
            if self.held.load(SeqCst) >= wanted {
                break true;
            }
            let now_us = monotonic_us();
            if now_us >= until_us {
                break false;
            }
            thread::park_timeout(Duration::from_micros(until_us - now_us));
        };
        self.wanted.store(0, Relaxed);
        has_come
    }

    /// Records that the AOF group commit begun by [`GroupCommit::gather`] took `us` microseconds to
    /// write and fsync. Replies that began to wait meanwhile are added to the number expected for
    /// the next one.
    pub fn note_took(&self, us: u64) {
        let mut past = lock(&self.past);
        past.took_us = us;
        past.expected += self.held.load(SeqCst) - past.begun_at;
    }
}
