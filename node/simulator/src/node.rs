//! The simulated node: its workers, and the scheduler that decides which of them runs.
//!
//! Workers take turns by event loop iteration. In addition, a worker that is about to unlock may be
//! preempted: others then run while it holds its stripes and has not logged its writes.

use std::cell::{Cell, Ref, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::task::{Context, Wake, Waker};

use ringfort_cluster::machine::MigrationStage;
use ringfort_config::{ConfigSource, Loader};
use ringfort_control::{Member, SlotMap};
use ringfort_data::simulation::{
    Control, DataShared, Iterate, Worker, control_loop, create_control, create_worker,
    set_initial_role, worker_loop,
};
use ringfort_engine::KeyAccess;
use ringfort_engine::locks::all_stripes;
use ringfort_links::failover::is_failing_over;
use ringfort_net::files::FileExecutor;
use ringfort_net::simulation::{self, Network, PipeId};
use ringfort_net::{Backend, mesh};
use ringfort_persistence::PersistenceError;
use ringfort_persistence::load::is_data_partial;
use ringfort_replication::identity::Replid;
use ringfort_server::holds::{Actions, Cause};
use ringfort_server::listeners;
use ringfort_store::{Database, swap_thread_dataset_bytes};

use super::model::Model;
use super::{Random, stored};

/// The counters that a worker keeps in thread-local storage.
#[derive(Clone, Copy, Default)]
struct ThreadCounters {
    heap_bytes: isize,
    dataset_bytes: isize,
}

impl ThreadCounters {
    /// Makes these the thread's counters, and returns the previous ones.
    fn install(self) -> ThreadCounters {
        let heap_bytes = ringfort_heap::thread_bytes();
        ringfort_heap::adjust_count(self.heap_bytes - heap_bytes);
        ThreadCounters { heap_bytes, dataset_bytes: swap_thread_dataset_bytes(self.dataset_bytes) }
    }
}

/// Runs `work` as if on the thread that has `counters`.
fn on_thread<T>(counters: &Cell<ThreadCounters>, work: impl FnOnce() -> T) -> T {
    let before = counters.get().install();
    let result = work();
    counters.set(before.install());
    result
}

struct SimulatedThread<R> {
    handle: Rc<RefCell<R>>,
    /// Borrowed while the thread runs or is preempted.
    event_loop: RefCell<Iterate>,
    counters: Cell<ThreadCounters>,
}

impl<R> SimulatedThread<R> {
    fn new(
        start_loop: fn(Rc<RefCell<R>>) -> Iterate,
        create: impl FnOnce() -> Rc<RefCell<R>>,
    ) -> Self {
        let counters = Cell::default();
        let handle = on_thread(&counters, create);
        let event_loop = start_loop(handle.clone()).into();
        SimulatedThread { handle, event_loop, counters }
    }

    /// Runs one iteration, unless the thread is preempted. Returns whether its loop continues.
    fn iterate(&self) -> bool {
        let Ok(mut event_loop) = self.event_loop.try_borrow_mut() else { return true };
        on_thread(&self.counters, &mut *event_loop)
    }
}

/// Whether a future has been woken since it was last polled.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

pub struct Node {
    pub network: Network,
    pub shared: Arc<DataShared>,
    workers: Vec<SimulatedThread<Worker>>,
    /// `None` outside cluster mode.
    control: Option<SimulatedThread<Control>>,
    /// The work of the thread that writes files.
    files: RefCell<Pin<Box<dyn Future<Output = ()>>>>,
    files_woken: Arc<Woken>,
    loaded: mpsc::Receiver<Result<(), PersistenceError>>,
    random: RefCell<Random>,
    preemption_percent: usize,
    /// A worker that gets no turns, as if a long command kept it busy.
    pub frozen_worker: Cell<Option<usize>>,
}

/// The most memory outside the accounts, on an idle node and when any simulated node stops.
const IDLE_UNACCOUNTED_BYTES_MAX: i64 = 2 << 20;
const UNACCOUNTED_BYTES_MAX: i64 = 8 << 20;

impl Drop for Node {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.check_unaccounted(UNACCOUNTED_BYTES_MAX);
        }
    }
}

impl Node {
    /// Starts a node with the configuration `text` on this thread, which must be in a simulation.
    pub fn start(workers: usize, text: &str, mut random: Random) -> Rc<Node> {
        ringfort_heap::register_worker();
        let (shared, member, files) = create_shared(workers, text, &mut random);
        let (map, threads) = (member.as_ref().map(Member::map), shared.server.workers.len());
        let network = Network::default();
        let (loading, loaded) = mpsc::channel();
        let mut loading = Some(loading);
        // Small windows, so that backpressure occurs.
        let mailboxes = mesh(threads, random.pick(&[2, 1024])).unwrap().into_iter();
        let mut threads = mailboxes.map(|mailbox| (network.add_worker(listeners::PLAIN), mailbox));
        let workers = threads.by_ref().take(workers).map(|(sockets, mailbox)| {
            SimulatedThread::new(worker_loop, || {
                create_worker(shared.clone(), sockets, mailbox, map.clone(), loading.take())
            })
        });
        let node = Rc::new(Node {
            workers: workers.collect(),
            control: member.zip(threads.next()).map(|(member, (sockets, mailbox))| {
                SimulatedThread::new(control_loop, || {
                    create_control(&shared, sockets, mailbox, member)
                })
            }),
            network,
            shared,
            files: RefCell::new(Box::pin(files)),
            files_woken: Arc::new(Woken(true.into())),
            loaded,
            preemption_percent: random.pick(&[0, 5, 30]),
            frozen_worker: Cell::default(),
            random: random.into(),
        });
        node.preempt_own_workers();
        node
    }

    /// Like [`Node::start`], and runs until the node has loaded its files.
    pub fn start_and_load(workers: usize, text: &str, random: Random) -> Rc<Node> {
        let node = Node::start(workers, text, random);
        while !node.has_loaded() {
            node.step(true);
            assert!(now_us() < 60_000_000, "the node does not start");
        }
        node
    }

    /// Makes preemption points run the workers of this node, and of no other.
    pub fn preempt_own_workers(self: &Rc<Node>) {
        let weak = Rc::downgrade(self);
        simulation::on_preemption(move || weak.upgrade().expect("the node is running").preempt());
    }

    /// Connects to a random worker directly, as through `cluster-shard-ports`. That worker may then
    /// run a command before worker 0 has finished an iteration.
    pub fn connect_to_any_worker(&self) -> PipeId {
        let worker = &self.workers[self.random.borrow_mut().within(0..=self.workers.len() - 1)];
        let (pipe, socket) = self.network.dial();
        let admit = || worker.handle.borrow_mut().server_mut().keep_connection(socket.into());
        on_thread(&worker.counters, admit);
        pipe
    }

    pub fn connect_to_bus(&self) -> PipeId {
        self.network.connect_to(self.workers.len())
    }

    pub fn slot_map(&self) -> Arc<SlotMap> {
        let worker = self.workers[0].handle.borrow();
        Arc::clone(worker.node().cluster.as_ref().expect("cluster mode is on").map())
    }

    /// Describes the parts of the node's state that a slot migration changes step by step.
    pub fn migration_state(&self) -> String {
        let map = self.slot_map().number;
        let logged = self.shared.replication.synchronous().machine().slots().cloned();
        let mut worker = self.workers[0].handle.borrow_mut();
        let is_paused = worker.holds().forbid(Actions::CHANGE);
        let migrations = &mut worker.node_mut().migrations;
        let has_exports = migrations.has_exports();
        let imports: Vec<bool> = migrations.imported_keys().map(|keys| !keys.is_empty()).collect();
        format!("{map} {logged:?} {is_paused} {has_exports} {imports:?}")
    }

    /// Describes the parts of the node's state that a failover or a migration changes step by step.
    pub fn failover_state(&self) -> String {
        let replid = self.position().0;
        let is_replica = self.shared.history.is_replica();
        let link = self.shared.replication.follower().state();
        let status = self.shared.replication.synchronous().machine().status();
        let is_paused = self.is_paused_for_failover();
        let cluster = self.control.as_ref().map(|_| self.migration_state());
        format!("{replid} {is_replica} {link:?} {status:?} {is_paused} {cluster:?}")
    }

    /// Returns this node's line of CLUSTER NODES, with a space after each field. Unlike the slot map,
    /// it shows changes that are not on disk yet.
    pub fn own_cluster_line(&self) -> String {
        let nodes = self.control().nodes(false);
        format!("{} ", nodes.lines().find(|line| line.contains("myself")).expect("it is listed"))
    }

    pub fn has_granted_slots(&self) -> bool {
        self.control().slot_moves().iter().any(|each| each.stage == MigrationStage::Granted)
    }

    fn control(&self) -> Ref<'_, Control> {
        self.control.as_ref().expect("cluster mode is on").handle.borrow()
    }

    pub fn is_importing(&self) -> bool {
        self.workers[0].handle.borrow_mut().node_mut().migrations.imported_keys().next().is_some()
    }

    pub fn is_paused_for_failover(&self) -> bool {
        self.workers[0].handle.borrow().holds().has(Cause::Failover)
    }

    pub fn is_migrating(&self) -> bool {
        self.control().slot_moves().iter().any(|each| !each.stage.has_ended())
    }

    /// Returns true once, when the node has loaded its files.
    pub fn has_loaded(&self) -> bool {
        self.loaded.try_recv().map(|result| result.expect("the node starts")).is_ok()
    }

    pub fn has_stopped(&self) -> bool {
        self.shared.server.shutting_down.load(Relaxed)
    }

    pub fn is_loading(&self) -> bool {
        is_data_partial(&*self.workers[0].handle.borrow())
    }

    pub fn is_failing_over(&self) -> bool {
        is_failing_over(&*self.workers[0].handle.borrow())
    }

    /// Returns the replication ID and offset.
    pub fn position(&self) -> (Replid, u64) {
        (self.shared.history.identity().replid(), self.log_end())
    }

    fn percent(&self, percent: usize) -> bool {
        self.random.borrow_mut().percent(percent)
    }

    /// Runs one iteration of a worker, unless it is asleep or preempted.
    pub fn run_worker(&self, id: usize) {
        if self.network.asleep_until_us(id) <= now_us()
            && !self.has_stopped()
            && self.frozen_worker.get() != Some(id)
        {
            let continues = match self.workers.get(id) {
                Some(worker) => worker.iterate(),
                None => self.control.iter().all(SimulatedThread::iterate),
            };
            assert!(continues || self.has_stopped());
        }
    }

    fn threads(&self) -> usize {
        self.shared.server.workers.len()
    }

    /// Gives most workers a turn, starting with a random one.
    pub fn run_workers(&self) {
        let count = self.threads();
        let first = self.random.borrow_mut().within(0..=count - 1);
        for id in (first..count).chain(0..first).filter(|_| self.percent(75)) {
            self.run_worker(id);
        }
    }

    fn preempt(&self) {
        // Each preempted worker stays on the stack.
        let depth = self.workers.iter().filter(|it| it.event_loop.try_borrow().is_err()).count();
        if (1..=3).contains(&depth) && self.percent(self.preemption_percent) {
            self.run_workers();
        }
    }

    /// Lets the workers and the disk make some progress, and some time pass. If `may_skip` and all
    /// workers sleep, that is up to 20 ms.
    pub fn step(&self, may_skip: bool) {
        let sleep_us = self.sleep_us();
        let step_us = self.random.borrow_mut().within(0..=400) as u64;
        simulation::advance_us(if may_skip { sleep_us.clamp(step_us, 20_000) } else { step_us });
        self.run_workers();
        if self.percent(30) {
            self.on_background_thread(|| self.run_disk());
        }
    }

    /// Returns the time until the first worker wakes.
    pub fn sleep_us(&self) -> u64 {
        let asleep = (0..self.threads()).map(|id| self.network.asleep_until_us(id));
        asleep.min().unwrap_or(0).saturating_sub(now_us())
    }

    pub fn on_background_thread(&self, work: impl FnOnce()) {
        on_thread(&self.workers[0].counters, work);
    }

    pub fn has_file_jobs(&self) -> bool {
        self.files_woken.0.load(Relaxed)
    }

    pub fn run_file_jobs(&self) {
        self.files_woken.0.store(false, Relaxed);
        let waker = Waker::from(Arc::clone(&self.files_woken));
        let _ = self.files.borrow_mut().as_mut().poll(&mut Context::from_waker(&waker));
    }

    fn run_disk(&self) {
        self.run_file_jobs();
        if let Some(appender) = self.shared.persistence.aof().appender() {
            appender.flush().expect("the AOF can be written");
        }
    }

    pub fn log_end(&self) -> u64 {
        self.shared.history.log.end()
    }

    /// Returns the sum of the shares that the running scans of indexes have finished.
    pub fn scanned_shares(&self) -> f64 {
        let worker = self.workers[0].handle.borrow();
        worker.node().search.indexes.iter().filter_map(|index| index.scanned_share()).sum()
    }

    pub fn dataset_bytes(&self) -> u64 {
        self.workers.iter().map(|it| it.counters.get().dataset_bytes).sum::<isize>() as u64
    }

    /// Asserts that all of the node's memory, counted or not, is within the manual's estimate.
    pub fn check_total_memory(&self, maxmemory: u64) {
        let heap_bytes = self.workers.iter().map(|it| it.counters.get().heap_bytes).sum::<isize>();
        let bytes = heap_bytes.max(0) as u64 + self.shared.history.log.memory_bytes();
        assert!(bytes <= maxmemory + maxmemory / 10 + (16 << 20), "the node takes {bytes} bytes");
    }

    /// Asserts that each worker's running sum of its clients' memory is exact.
    pub fn check_client_account(&self) {
        for worker in &self.workers {
            let worker = worker.handle.borrow();
            if worker.settings().maxmemory > 0 {
                let connections = worker.server().connections();
                let mut sum = ringfort_server::Charge::default();
                connections.iter().for_each(|(_, connection)| sum += connection.charge());
                assert_eq!(connections.total_charge(), sum);
            }
        }
    }

    /// Asserts that an idle node's account of the keys is exact, and that little memory is outside
    /// the accounts.
    pub fn check_accounts(&self) {
        let mut key_bytes = 0;
        for worker in &self.workers {
            let worker = worker.handle.borrow();
            key_bytes +=
                worker.keyspace().databases.iter().map(Database::memory_bytes).sum::<usize>();
        }
        let first = &self.workers[0];
        on_thread(&first.counters, || {
            let worker = first.handle.borrow();
            let ledger = worker.ledger();
            let directory_bytes: usize =
                worker.keyspace().databases.iter().map(Database::directory_bytes).sum();
            assert_eq!(ledger.keys, (key_bytes + directory_bytes) as u64);
            assert_eq!(worker.reserved_bytes(), 0);
        });
        self.check_unaccounted(IDLE_UNACCOUNTED_BYTES_MAX);
    }

    fn check_unaccounted(&self, bytes_max: i64) {
        let first = &self.workers[0];
        on_thread(&first.counters, || {
            let worker = first.handle.borrow();
            let bytes = worker.unaccounted_bytes(&worker.ledger());
            assert!(bytes <= bytes_max, "{bytes} bytes are outside the accounts");
        });
    }

    /// Returns the memory that counts against `maxmemory`.
    pub fn counted_bytes(&self) -> u64 {
        let worker = &self.workers[0];
        on_thread(&worker.counters, || worker.handle.borrow().counted_memory_bytes())
    }

    /// Returns the node's data, or `None` while a task has locked some of it.
    pub fn data(&self) -> Option<Model> {
        let mut worker = self.workers[0].handle.borrow_mut();
        let (worker, mut model) = (worker.lock(&all_stripes())?, Model::default());
        for (number, database) in worker.keyspace().databases.iter().enumerate() {
            for (stripe, _) in database.stripe_lens(false) {
                database.sample_stripe(stripe, 0, usize::MAX, false, |entry| {
                    let loaded = stored::cold_copy(&worker, entry);
                    let entry = loaded.as_ref().map_or(entry, |loaded| loaded.get());
                    stored::add_entry(&mut model, number, entry);
                });
            }
        }
        let indexes = &worker.node().search.indexes;
        stored::add_indexes(&mut model, &indexes.catalog);
        stored::check_indexes(&model, indexes);
        Some(model)
    }
}

pub fn now_us() -> u64 {
    simulation::now_us().expect("the thread is in a simulation")
}

thread_local! {
    /// Whether every node gets [`EAGER_TIER`].
    pub static HAS_TIER: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// A node starts with this configuration file if its directory has one.
pub const CONFIGURATION_FILE: &str = "node.conf";

/// A tier that takes each value at once.
const EAGER_TIER: &str = "
    tier-dir .
    tier-size 1gb
    tier-min-value-size 0
    tier-max-value-size 4kb
    tier-eager yes";

/// Creates a node's shared state from the configuration `text`. Also returns its cluster state, if
/// any, and the work of the thread that writes files.
pub fn create_shared(
    workers: usize,
    text: &str,
    random: &mut Random,
) -> (Arc<DataShared>, Option<Member>, impl Future<Output = ()> + use<>) {
    let mut loader = Loader::new();
    let file = std::path::Path::new(CONFIGURATION_FILE);
    if file.exists() {
        loader.read_main_file(file).unwrap();
    }
    loader.read_source(text.as_bytes(), ConfigSource::StandardInput, 1).unwrap();
    if HAS_TIER.get() {
        loader.read_source(EAGER_TIER.as_bytes(), ConfigSource::StandardInput, 1).unwrap();
    }
    let config = loader.finish().unwrap().config;
    let (id, seeds) = (ringfort_process::random::hex(), [(); 4].map(|()| random.next()));
    let node_id = std::array::from_fn(|at| seeds[at / 8].to_le_bytes()[at % 8]);
    let member = Member::load(&config, workers, node_id).unwrap();
    let threads = workers + member.iter().len();
    let server = ringfort_server::ServerShared::new(threads, Backend::Epoll, id.clone()).unwrap();
    let (executor, files) = FileExecutor::simulated();
    let shared =
        DataShared::new(server.into(), workers, config, seeds, &id, Default::default(), executor);
    let shared = Arc::new(shared.unwrap());
    set_initial_role(&shared);
    (shared, member, files)
}
