//! A worker of the data role: its view of the key space and its pending work. Client handling is in
//! its [`Server`], and replication, persistence and cluster state in its [`Node`].
//!
//! The state belongs to one thread. The event loop borrows it for an iteration, and tasks borrow it
//! between awaits, never across one.

use std::sync::Arc;

use ringfort_commands::cost;
use ringfort_core::keyspace::view::Keyspace;

use ringfort_server::{Server, tasks};
use ringfort_store::{Hasher, LockSet, OwnedStripes};

use crate::allowance::{Allowance, SharedFill};
use crate::background::QueuedWork;
use crate::cron::CronState;
use crate::defrag::DefragSchedule;
use crate::locks::StripeWaits;
use crate::node::Node;
use crate::pubsub::PubSub;
use crate::scripts::Scripts;
use crate::settings::Settings;
use crate::shared::EngineShared;
use crate::tier::{TierCounters, WorkerTier};
use crate::unit::Units;

/// A handle to the worker that a task runs on.
pub type WorkerHandle<N> = tasks::Handle<Worker<N>>;

pub type Connection<N> = ringfort_server::Connection<Worker<N>>;

/// One worker's counters for INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkerStats {
    /// The number of commands that had to wait for a stripe lock.
    pub lock_waits: u64,
    /// The number of transactions and scripts that held their locks as a task.
    pub transactions: u64,
    /// The number of commands that ran on a thread of their own.
    pub long_commands: u64,
}

/// The state of one thread that serves clients.
pub struct Worker<N: Node> {
    server: Server<Worker<N>>,
    node: N,
    shared: Arc<EngineShared>,
    settings: Settings,
    stats: WorkerStats,
    keyspace: Keyspace,
    is_inside: bool,
    /// Whether commands have appended to the replication log in this event loop iteration.
    has_appended: bool,
    stripe_waits: StripeWaits,
    units: Units,
    queued_work: QueuedWork,
    pubsub: PubSub,
    cron: CronState,
    defrag: DefragSchedule,
    scripts: Scripts,
    tier: Option<Box<WorkerTier>>,
}

impl<N: Node> Worker<N> {
    pub fn new(
        server: Server<Self>,
        shared: Arc<EngineShared>,
        settings: Settings,
        node: N,
    ) -> Self {
        let id = server.id();
        let workers = server.workers();
        set_cost_limit(server.settings().long_command_ns);
        let hasher = Hasher::new(shared.hash_seeds);
        let seed = shared.hash_seeds[0] ^ (id as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut keyspace = match workers {
            1 => Keyspace::new(hasher, settings.databases, seed),
            _ => Keyspace::of_worker(
                hasher,
                &shared.databases,
                OwnedStripes::of_worker(id, workers),
                seed,
            ),
        };
        let waker = server.mailbox().waker().clone();
        keyspace.lock_set().waiter().set_interrupt(move || waker.wake());
        keyspace.settings = settings.keyspace.clone();
        keyspace.settings.is_replica = shared.restrictions.is_replica();
        keyspace.tracking.set_limit(settings.tracked_keys_max);
        let pubsub = PubSub::new(Arc::clone(&shared.subscriptions), server.workers());
        let tier = shared.tier.clone().map(|tier| Box::new(WorkerTier::new(tier, &server)));
        Worker {
            server,
            node,
            shared,
            settings,
            stats: WorkerStats::default(),
            keyspace,
            is_inside: false,
            has_appended: false,
            stripe_waits: StripeWaits::default(),
            units: Units::default(),
            queued_work: QueuedWork::default(),
            pubsub,
            cron: CronState::default(),
            defrag: DefragSchedule::default(),
            scripts: Scripts::default(),
            tier,
        }
    }

    /// Applies a changed configuration. [`Worker::enforce_maxmemory`] then evicts for it.
    pub fn apply_settings(&mut self, of_server: ringfort_server::Settings, settings: Settings) {
        set_cost_limit(of_server.long_command_ns);
        self.server.configure(of_server);
        // Keys must not be evicted for the entries that a shorter command log has just dropped.
        self.publish_balances();
        self.settings = settings;
        let old = std::mem::replace(&mut self.keyspace.settings, self.settings.keyspace.clone());
        // These settings come from DEBUG, the role and CLIENT PAUSE, not from the configuration.
        self.keyspace.settings.active_expire = old.active_expire;
        self.keyspace.settings.is_replica = old.is_replica;
        self.keyspace.settings.dialect = old.dialect;
        self.keyspace.settings.is_dialect_of_file = old.is_dialect_of_file;
        self.keyspace.settings.doubts = old.doubts;
        self.keyspace.settings.filter_defaults = old.filter_defaults;
        self.keyspace.settings.has_replica_without_field_ttls = old.has_replica_without_field_ttls;
        self.keyspace.settings.writes_held = old.writes_held;
        self.keyspace.tracking.set_limit(self.settings.tracked_keys_max);
        self.cron.unevicted_bytes = None;
        self.cron.allowance.end();
        self.shared.fill.note_freed();
    }

    #[inline]
    pub(crate) fn allowance_and_fill(&mut self) -> (&mut Allowance, &SharedFill) {
        (&mut self.cron.allowance, &self.shared.fill)
    }

    /// Performs CONFIG RESETSTAT on this worker.
    pub fn reset_statistics(&mut self) {
        if let Some(tier) = &self.tier {
            tier.reads().count(|counters| *counters = TierCounters::default());
        }
        self.server.reset_statistics();
        self.stats = WorkerStats::default();
        self.stripe_waits.reset_statistics();
        self.keyspace.stats = ringfort_core::keyspace::view::KeyspaceStats {
            dirty: self.keyspace.stats.dirty,
            ..Default::default()
        };
    }

    /// Returns the bytes allocated by the node, including the replication log. Only this worker's
    /// part is exactly current.
    pub fn memory_bytes(&self) -> u64 {
        self.server.memory_bytes() + self.shared.log.memory_bytes()
    }

    /// Returns whether the running code is part of an unfinished atomic unit, such as a transaction
    /// or script.
    #[inline]
    pub fn is_inside(&self) -> bool {
        self.is_inside
    }

    /// Runs `work` as part of an atomic unit: it serves no blocked clients, logs no writes and
    /// publishes no events.
    #[inline]
    pub(crate) fn as_part_of_unit<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let was_inside = std::mem::replace(&mut self.is_inside, true);
        let result = work(self);
        self.is_inside = was_inside;
        result
    }

    pub(crate) fn note_appended(&mut self) {
        self.has_appended = true;
    }

    /// Returns whether commands have appended to the replication log since the last call.
    #[inline]
    pub(crate) fn take_appended(&mut self) -> bool {
        std::mem::take(&mut self.has_appended)
    }
}

/// A worker stays [limited](cost::is_limited), so that a handler can ask for a limit on its growth.
fn set_cost_limit(long_command_ns: usize) {
    cost::set_limit_ns(long_command_ns.min(usize::MAX - 1));
}

/// The parts of a worker.
impl<N: Node> Worker<N> {
    #[inline]
    pub fn server(&self) -> &Server<Self> {
        &self.server
    }

    #[inline]
    pub fn server_mut(&mut self) -> &mut Server<Self> {
        &mut self.server
    }

    #[inline]
    pub fn node(&self) -> &N {
        &self.node
    }

    #[inline]
    pub fn node_mut(&mut self) -> &mut N {
        &mut self.node
    }

    #[inline]
    pub fn shared(&self) -> &Arc<EngineShared> {
        &self.shared
    }

    #[inline]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    #[inline]
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    #[inline]
    pub fn keyspace_mut(&mut self) -> &mut Keyspace {
        &mut self.keyspace
    }

    #[inline]
    pub fn stats(&self) -> &WorkerStats {
        &self.stats
    }

    #[inline]
    pub(crate) fn stats_mut(&mut self) -> &mut WorkerStats {
        &mut self.stats
    }

    #[inline]
    pub fn pubsub(&self) -> &PubSub {
        &self.pubsub
    }

    #[inline]
    pub fn pubsub_mut(&mut self) -> &mut PubSub {
        &mut self.pubsub
    }

    #[inline]
    pub fn scripts(&self) -> &Scripts {
        &self.scripts
    }

    #[inline]
    pub fn scripts_mut(&mut self) -> &mut Scripts {
        &mut self.scripts
    }

    #[inline]
    pub fn defrag(&self) -> &DefragSchedule {
        &self.defrag
    }

    #[inline]
    pub(crate) fn defrag_mut(&mut self) -> &mut DefragSchedule {
        &mut self.defrag
    }

    #[inline]
    pub(crate) fn cron(&self) -> &CronState {
        &self.cron
    }

    #[inline]
    pub(crate) fn cron_mut(&mut self) -> &mut CronState {
        &mut self.cron
    }

    #[inline]
    pub(crate) fn stripe_waits(&self) -> &StripeWaits {
        &self.stripe_waits
    }

    #[inline]
    pub(crate) fn stripe_waits_mut(&mut self) -> &mut StripeWaits {
        &mut self.stripe_waits
    }

    #[inline]
    pub(crate) fn queued_work_mut(&mut self) -> &mut QueuedWork {
        &mut self.queued_work
    }

    #[inline]
    pub fn tier(&self) -> Option<&WorkerTier> {
        self.tier.as_deref()
    }

    pub(crate) fn tier_mut(&mut self) -> Option<&mut WorkerTier> {
        self.tier.as_deref_mut()
    }

    pub(crate) fn units(&self) -> &Units {
        &self.units
    }

    pub(crate) fn units_mut(&mut self) -> &mut Units {
        &mut self.units
    }

    /// Returns the parts that the node's code needs at the same time.
    #[inline]
    pub fn parts(&mut self) -> (&mut N, &mut Server<Self>, &mut Keyspace) {
        (&mut self.node, &mut self.server, &mut self.keyspace)
    }

    pub(crate) fn pubsub_and_server(&mut self) -> (&mut PubSub, &mut Server<Self>) {
        (&mut self.pubsub, &mut self.server)
    }

    pub(crate) fn stripe_waits_and_server(&mut self) -> (&StripeWaits, &mut Server<Self>) {
        (&self.stripe_waits, &mut self.server)
    }

    pub(crate) fn stripe_waits_and_locks(&mut self) -> (&mut StripeWaits, &LockSet) {
        (&mut self.stripe_waits, self.keyspace.lock_set())
    }
}
