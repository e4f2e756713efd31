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

#[derive(Default)]
pub struct GroupCommit {
    /// The running total of replies that have been held back for the AOF. It never decreases.
    kept: AtomicU64,
    /// The value of the running total of held replies (`kept`) at which the AOF's fsync thread is
    /// woken to start a group commit. 0 while it is not waiting.
    wanted: AtomicU64,
    thread: OnceLock<Thread>,
    past: Mutex<LastSync>,
}

/// Measurements of the last AOF fsync, used to predict how many replies the next group commit
/// covers.
#[derive(Default)]
struct LastSync {
    /// The total count of waiting replies (`kept`) when the last AOF group commit began to write.
    begun_at: u64,
    /// The number of replies that waited for the last AOF fsync or began to wait during it.
    expected: u64,
    took_us: u64,
    /// How many consecutive AOF group commits waited in vain for the expected clients to write. The
    /// next `rests` commits do not wait for them.
    misses: u32,
    rests: u32,
}

/// The bounds on how long an AOF fsync is delayed for more clients to write, in microseconds. It
/// waits as long as the last fsync took, but long enough for many clients to return and short
/// enough not to be noticed.
const WAIT_US: RangeInclusive<u64> = 500..=2000;

impl GroupCommit {
    /// Counts one more reply that waits for an AOF fsync, and wakes the fsync thread if the group
    /// commit's batch is complete.
    #[inline]
    pub fn note_kept(&self) {
        let kept = self.kept.fetch_add(1, SeqCst) + 1;
        if kept == self.wanted.load(SeqCst)
            && let Some(thread) = self.thread.get()
        {
            thread.unpark();
        }
    }

    /// Blocks the AOF's fsync thread until the expected number of replies wait for the group
    /// commit, or the wait times out.
    pub fn gather(&self) {
        let mut past = lock(&self.past);
        if past.rests > 0 {
            past.rests -= 1;
        } else if past.expected > 1 {
            let wanted = past.begun_at + past.expected - past.expected / 8;
            match self.wait_for(wanted, past.took_us.clamp(*WAIT_US.start(), *WAIT_US.end())) {
                true => past.misses = 0,
                false => {
                    past.misses = (past.misses + 1).min(6);
                    past.rests = (1 << past.misses) - 1;
                }
            }
        }
        let kept = self.kept.load(SeqCst);
        past.expected = kept - past.begun_at;
        past.begun_at = kept;
    }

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
            if self.kept.load(SeqCst) >= wanted {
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
        past.expected += self.kept.load(SeqCst) - past.begun_at;
    }
}
