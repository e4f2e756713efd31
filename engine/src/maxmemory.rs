//! Enforces `maxmemory` by evicting keys or rejecting writes. [`super::ledger`] defines which
//! memory counts, [`super::allowance`] when it is added up, and
//! [`ringfort_core::maintenance::eviction`] selects the keys. With a [tier](crate::tier), both are
//! a last resort.
//!
//! A read must not evict keys, although it raises some accounts, such as the clients' buffers. So
//! eviction counts those accounts at their value of the last write. Its only rule is then to evict
//! while the sum exceeds the limit.

use std::sync::atomic::Ordering::{Acquire, Release};

use ringfort_commands::table::{Command, Flags, Spec};
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::keyspace::view::MaxmemoryPolicy;
use ringfort_core::maintenance::eviction::{self, Victims};
use ringfort_net::clock::monotonic_us;
use ringfort_resp::error::Error;
use ringfort_script::FunctionFlags;
use ringfort_store::thread_dataset_bytes;

use crate::ledger::Ledger;
use crate::node::Node;
use crate::worker::Worker;

/// The maximum number of keys evicted between two checks of the memory use and the clock.
const EVICTIONS_PER_STEP: usize = 64;

/// The maximum number of eviction batches that one write may run to keep the excess over
/// `maxmemory` from growing. They take some tens of milliseconds.
const CATCH_UP_STEPS_MAX: usize = 1024;

/// Stalled clients may keep this fraction of `maxmemory` on top of it, until the next write.
const STALLED_FRACTION: u64 = 8;

impl<N: Node> Worker<N> {
    /// Evicts keys if the node is over `maxmemory` and the command may allocate (DENYOOM). Fails
    /// with OOM if the node is over the limit and nothing can be evicted.
    #[inline]
    pub fn check_memory(&mut self, spec: &Spec) -> Result<(), Error> {
        if self.settings().maxmemory == 0 || !spec.flags.contains(Flags::DENYOOM) {
            return Ok(());
        }
        // Evict for this command's allocations at the end of the iteration, even if only reads
        // follow.
        self.cron_mut().request_eviction();
        self.make_room()
    }

    /// Whether a node that is out of memory refuses to start `command`. A script that declares no
    /// flags starts, and only its first write fails.
    pub(crate) fn needs_memory(&self, command: &Command) -> bool {
        command.spec.flags.contains(Flags::DENYOOM)
            || self.declared_flags(command).is_some_and(FunctionFlags::needs_memory)
    }

    /// Evicts keys or stalled clients if the node is over `maxmemory`. Runs periodically.
    pub(crate) fn evict_if_over_memory(&mut self) {
        if self.is_memory_limited() {
            let ledger = self.read_ledger();
            self.disconnect_stalled_clients(&ledger);
            self.evict_in_background(ledger);
            self.report_memory();
        }
    }

    /// Evicts keys for the writes of this event loop iteration.
    pub(crate) fn evict_after_writes(&mut self) {
        if self.is_memory_limited() {
            if !self.spend_allowance() {
                let ledger = self.read_ledger_for_write();
                self.evict_in_background(ledger);
            }
            self.report_memory();
        }
    }

    /// Starts to evict for loaded data, or for a changed limit or policy. Call it on one worker,
    /// once all have the data or the new configuration.
    pub fn enforce_maxmemory(&mut self) {
        self.measure_slow_accounts();
        self.evict_after_writes();
    }

    fn is_memory_limited(&self) -> bool {
        self.settings().maxmemory > 0 && !N::is_data_partial(self)
    }

    fn report_memory(&mut self) {
        if let Some(ledger) = self.cron_mut().unreported_memory.take() {
            N::on_memory_accounted(self, ledger);
        }
    }

    fn evict_in_background(&mut self, ledger: Ledger) {
        let has_room = self.excess_bytes(&ledger) == 0;
        if has_room {
            self.cron_mut().unevicted_bytes = None;
        }
        if has_room || !self.may_evict_early() {
            return self.renew_allowance(ledger.counted_bytes(), false);
        }
        // If several workers evicted here, each would evict for the same excess. So only one does,
        // and it continues until the node is under its limit.
        self.cron_mut().allowance.end();
        if !self.shared().is_evicting.swap(true, Acquire) {
            self.evict(ledger, u64::MAX);
            self.shared().is_evicting.store(false, Release);
        }
    }

    /// Disconnects stalled clients if a cache is far over its limit. They would otherwise keep their
    /// memory on top of it for as long as nothing is written.
    fn disconnect_stalled_clients(&mut self, ledger: &Ledger) {
        let maxmemory = self.settings().maxmemory;
        if !self.may_evict_early() || self.leaves_memory_to_primary() {
            return;
        }
        let excess_of_readers =
            ledger.counted_bytes().saturating_sub(maxmemory) - self.excess_bytes(ledger);
        let bytes =
            excess_of_readers.min(ledger.clients).saturating_sub(maxmemory / STALLED_FRACTION);
        // The other workers close their clients for the same excess.
        let own_bytes = bytes.div_ceil(self.server().workers() as u64);
        ringfort_server::evict_stalled_clients(self, own_bytes as usize);
    }

    /// Tells the other workers of a large change in this one's keys. Runs before replies are sent.
    #[inline]
    pub(crate) fn renew_outdated_allowance(&mut self) {
        if self.settings().maxmemory > 0
            && self.server().workers() > 1
            && self.cron().allowance.is_outdated(&self.shared().fill, thread_dataset_bytes())
        {
            let ledger = self.read_ledger();
            if self.excess_bytes(&ledger) > 0 {
                self.cron_mut().request_eviction();
            }
            self.renew_allowance(ledger.counted_bytes(), false);
        }
    }

    /// Returns the node's balances, and keeps them for [`Node::on_memory_accounted`].
    pub(crate) fn read_ledger(&mut self) -> Ledger {
        let ledger = self.ledger();
        self.note_ledger(ledger);
        ledger
    }

    pub(crate) fn note_ledger(&mut self, ledger: Ledger) {
        let reader_bytes = self.reader_bytes(&ledger);
        let cron = self.cron_mut();
        cron.unreported_memory = Some(ledger);
        // Writes may take the room that readers have freed, and readers must not then reclaim it.
        cron.reader_bytes_at_write = cron.reader_bytes_at_write.min(reader_bytes);
    }

    /// Like [`Self::read_ledger`], but eviction then counts all accounts in full.
    fn read_ledger_for_write(&mut self) -> Ledger {
        self.cron_mut().reader_bytes_at_write = u64::MAX;
        self.read_ledger()
    }

    /// Returns the balance of the accounts that reads can raise.
    fn reader_bytes(&self, ledger: &Ledger) -> u64 {
        // With a tier, reads also bring values into memory.
        ledger.bytes_of_readers() + if self.tier().is_some() { ledger.keys } else { 0 }
    }

    /// Returns the bytes to evict, given the latest result of [`Self::read_ledger`].
    fn excess_bytes(&self, ledger: &Ledger) -> u64 {
        let read_bytes = self.reader_bytes(ledger) - self.cron().reader_bytes_at_write;
        (ledger.counted_bytes() - read_bytes).saturating_sub(self.settings().maxmemory)
    }

    fn renew_allowance(&mut self, counted_bytes: u64, has_evicted: bool) {
        let workers = self.server().workers();
        if workers == 1 {
            return;
        }
        let limit_bytes = isize::try_from(self.settings().maxmemory).unwrap_or(isize::MAX);
        let room_bytes = limit_bytes - counted_bytes as isize;
        let own = thread_dataset_bytes();
        let client_bytes = self.server().connections().total_charge().own_bytes;
        let (allowance, fill) = self.allowance_and_fill();
        allowance.renew(fill, own, workers, room_bytes, has_evicted);
        allowance.note_clients(client_bytes);
    }

    /// Returns whether this worker's allowance covers a write, after evicting what it demands.
    #[inline]
    fn spend_allowance(&mut self) -> bool {
        let client_bytes = self.server().connections().total_charge().own_bytes;
        if self.server().workers() == 1 || !self.cron().allowance.covers_clients(client_bytes) {
            return false;
        }
        let own = thread_dataset_bytes();
        let (allowance, fill) = self.allowance_and_fill();
        allowance.spend(fill, own).is_some_and(|bytes| bytes == 0 || self.evict_own(bytes))
    }

    /// Evicts `bytes` that this worker has added to a full cache. Returns whether it could.
    fn evict_own(&mut self, bytes: usize) -> bool {
        let key_bytes = thread_dataset_bytes();
        let has_evicted = self.may_evict_early()
            && !self.is_eviction_held()
            && self.evict_step(Victims::Any, bytes).is_some();
        self.note_room_made(key_bytes - thread_dataset_bytes());
        has_evicted
    }

    /// Whether to evict although no sum has shown that a command needs the room.
    pub(crate) fn may_evict_early(&self) -> bool {
        self.keyspace().settings.maxmemory_policy != MaxmemoryPolicy::NoEviction
            && !self.pubsub().are_events_backlogged()
            && !self.does_tier_prevent_eviction()
    }

    /// Returns whether this is a replica that ignores `maxmemory` and leaves eviction to its
    /// primary.
    pub(crate) fn leaves_memory_to_primary(&self) -> bool {
        self.keyspace().settings.is_replica && self.settings().replica_ignores_maxmemory
    }

    pub fn is_over_memory(&self) -> bool {
        self.counted_memory_bytes() > self.settings().maxmemory
    }

    /// Evicts keys to get under `maxmemory` before a command of `caller`, or fails with OOM; see
    /// [`Worker::make_room`]. Writes from this node's primary are never refused, but a replica with
    /// its own limit evicts for them.
    pub(crate) fn make_room_for(&mut self, caller: Caller) -> Result<(), Error> {
        if self.settings().maxmemory == 0 {
            return Ok(());
        }
        if !caller.is_primary {
            return self.make_room();
        }
        if N::may_evict_as_replica(self) {
            self.cron_mut().request_eviction();
            let _ = self.make_room();
        }
        Ok(())
    }

    /// Like [`Worker::make_room_for`], for a command that needs memory but may only read. No key is
    /// evicted unless it `may_write`. It fails in the same cases.
    #[inline]
    pub(crate) fn make_room_if(
        &mut self,
        caller: Caller,
        may_write: impl FnOnce(&Self) -> bool,
    ) -> Result<(), Error> {
        if self.settings().maxmemory == 0 {
            return Ok(());
        }
        let policy = self.keyspace().settings.maxmemory_policy;
        if caller.is_primary || policy == MaxmemoryPolicy::NoEviction {
            return self.make_room_for(caller);
        }
        if self.spend_allowance() {
            return Ok(());
        }
        // One sum decides. A second could include new input of other workers, and evict for a read.
        let counted_bytes = self.counted_memory_bytes();
        if counted_bytes <= self.settings().maxmemory {
            self.renew_allowance(counted_bytes, false);
            return Ok(());
        }
        if !may_write(self) && self.has_victims() {
            return Ok(());
        }
        self.make_room_for(caller)
    }

    /// Evicts keys to get under `maxmemory`. Fails with OOM if the node is over the limit and
    /// nothing can be evicted.
    ///
    /// Call this before locking stripes. Under a guard, eviction could remove the command's own
    /// keys, and would keep every stripe that it samples locked.
    pub fn make_room(&mut self) -> Result<(), Error> {
        debug_assert!(!self.is_inside(), "eviction in the middle of a transaction");
        if self.leaves_memory_to_primary() || self.spend_allowance() {
            return Ok(());
        }
        let ledger = self.read_ledger_for_write();
        let counted_bytes = ledger.counted_bytes();
        let has_room = counted_bytes <= self.settings().maxmemory;
        if !has_room && self.does_tier_prevent_eviction() {
            // This write proceeds, and the next ones wait for the tier.
            self.demote_if_due();
            self.renew_allowance(counted_bytes, false);
            return self.check_tier_disk();
        }
        if has_room || self.keyspace().settings.maxmemory_policy == MaxmemoryPolicy::NoEviction {
            self.renew_allowance(counted_bytes, false);
            return if has_room { Ok(()) } else { Err(Error::OUT_OF_MEMORY) };
        }
        // One large write leaves its excess to the background. A series of them, such as scripts
        // that each add thousands of keys, must not outrun eviction.
        let excess_max = self.cron().unevicted_bytes.unwrap_or(u64::MAX);
        if self.evict(ledger, excess_max) { Ok(()) } else { Err(Error::OUT_OF_MEMORY) }
    }

    /// Evicts keys for one time slice, and longer while the node is more than `excess_max` bytes
    /// over `maxmemory`. Returns whether a write may proceed: the node is under its limit, or keys
    /// were evicted, or can be once their stripes are unlocked or writes resume. The periodic check
    /// then continues.
    fn evict(&mut self, mut ledger: Ledger, excess_max: u64) -> bool {
        // While writes are held, they wait or are refused for the real cause. An OOM error would
        // hide that cause, and would also fail read-only transactions.
        if self.is_eviction_held() {
            self.renew_allowance(ledger.counted_bytes(), false);
            return !self.is_eviction_forbidden();
        }
        let started_us = monotonic_us();
        let slice_us = self.settings().eviction_slice_us;
        let key_bytes = thread_dataset_bytes();
        let mut steps = 0;
        let may_write = loop {
            let excess = self.excess_bytes(&ledger);
            if excess == 0 || steps > 0 && self.does_tier_prevent_eviction() {
                self.cron_mut().unevicted_bytes = None;
                break true;
            }
            let is_behind = excess > excess_max && steps < CATCH_UP_STEPS_MAX;
            if steps > 0 && !is_behind && monotonic_us() - started_us > slice_us {
                let lowest = self.cron().unevicted_bytes.unwrap_or(u64::MAX).min(excess);
                self.cron_mut().unevicted_bytes = Some(lowest);
                self.cron_mut().request_eviction();
                break true;
            }
            // Aim for half the excess, because a key may free more than its entry, such as its
            // part of an index.
            let has_evicted = self.evict_step(Victims::Any, excess.div_ceil(2) as usize).is_some();
            // Sum once per step, because other workers allocate and free meanwhile.
            ledger = self.read_ledger();
            if !has_evicted {
                break steps > 0 || self.excess_bytes(&ledger) == 0 || self.has_victims();
            }
            steps += 1;
        };
        if self.excess_bytes(&ledger) == 0 {
            self.note_room_made(key_bytes - thread_dataset_bytes());
        }
        self.renew_allowance(ledger.counted_bytes(), steps > 0);
        self.server_mut().clock_mut().refresh_wall_clock();
        self.server_mut().note_latency("eviction-cycle", monotonic_us() - started_us);
        may_write
    }

    pub(crate) fn has_victims(&self) -> bool {
        eviction::has_victims(self.keyspace())
    }

    pub(crate) fn is_eviction_held(&self) -> bool {
        self.is_eviction_forbidden() || self.keyspace().settings.writes_held
    }

    pub(crate) fn is_eviction_forbidden(&self) -> bool {
        match self.keyspace().settings.is_replica {
            true => !N::may_evict_as_replica(self),
            false => self.keyspace().settings.import_mode,
        }
    }

    /// Evicts a bounded number of keys, until `bytes` are free. Returns the bytes, if it evicted
    /// any.
    pub(crate) fn evict_step(&mut self, victims: Victims, bytes: usize) -> Option<usize> {
        let now = self.server().now().wall_ms;
        let mut worker = self.guard();
        let done = eviction::evict(worker.keyspace_mut(), now, EVICTIONS_PER_STEP, bytes, victims);
        if done.is_some() && worker.keyspace().settings.is_replica {
            N::on_replica_eviction(&worker);
        }
        drop(worker);
        self.publish_key_events();
        done.map(|evicted| evicted.bytes)
    }
}
