//! The state about clients that all workers share, mostly as atomics. Everything else is exchanged
//! by message.

use std::fmt::Debug;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, RwLock};

use ringfort_net::{Backend, Drivers, RingError};

use crate::state::balancer::Load;
use crate::state::certificates::Certificates;
use crate::state::transit::{MoveBlock, Transit};
use crate::stats::acl_log::Log;
use crate::stats::command_log::CommandLogKind;
use crate::stats::history::History;
use crate::support::compute::Executor;
use crate::support::mutex::lock;
use crate::support::warning_limiter::WarningLimiter;

/// The counters that one worker publishes and all workers read. Aligned to avoid false sharing.
#[repr(align(128))]
#[derive(Debug, Default)]
pub struct WorkerCounters {
    /// Bytes allocated minus bytes freed by the worker's thread.
    pub memory_bytes: AtomicI64,
    /// The bytes that the worker's thread had allocated just after it started.
    pub startup_bytes: AtomicI64,
    /// The part of `startup_bytes` that is not for clients.
    pub fixed_bytes: AtomicI64,
    /// The number of open connections assigned to the worker.
    pub connections: AtomicUsize,
    /// The number of the worker's clients in MONITOR mode.
    pub monitors: AtomicUsize,
    /// The total memory of the worker's clients. This and the next field are updated only while
    /// `maxmemory-clients` is set.
    pub clients_bytes: AtomicU64,
    pub largest_client_bytes: AtomicU64,
    pub(crate) load: Mutex<Load>,
}

/// The state of HTTP requests that all workers share.
#[derive(Debug, Default)]
pub(crate) struct HttpRequests {
    pub under_way: AtomicUsize,
    /// Lets only one HTTP request at a time collect statistics, or the work of many would add up
    /// within one event loop iteration.
    pub collection_lock: tokio::sync::Mutex<()>,
    /// Rate-limits the log warnings about forbidden HTTP requests.
    pub forbidden: Mutex<WarningLimiter>,
}

/// The counters, limits and resources that all workers of a process use to serve clients.
#[derive(Debug)]
pub struct ServerShared {
    pub workers: Vec<WorkerCounters>,
    pub drivers: Drivers,
    pub executor: Arc<Executor>,
    /// The bytes allocated by non-worker threads before the workers started.
    pub base_memory_bytes: AtomicI64,
    pub next_client: AtomicU64,
    /// The next entry ID of each command log. IDs increase across workers, because collectors fetch
    /// entries above the last ID they saw.
    pub(crate) next_log_entry: [AtomicU64; CommandLogKind::ALL.len()],
    /// The number of clients of the process, for `maxclients`.
    pub clients: AtomicUsize,
    /// The number of connections in a TLS handshake, which do not count as clients yet.
    pub(crate) handshakes: AtomicUsize,
    pub certificates: Certificates,
    pub(crate) transit: Transit,
    /// The number of MONITOR clients on all workers.
    pub monitors: AtomicUsize,
    /// For each worker, the MONITOR lines not yet delivered to its clients.
    pub(crate) monitor_lines: Vec<Mutex<Vec<u8>>>,
    /// The entries of ACL LOG.
    pub refusals: Mutex<Log>,
    pub(crate) requests: HttpRequests,
    pub(crate) history: Mutex<History>,
    /// The workers are stopping, and no new connections are accepted.
    pub shutting_down: AtomicBool,
    /// Each running event loop holds a read lock, so a write lock waits until all have ended.
    pub(crate) running_loops: RwLock<()>,
    /// A resource, such as the reservation of CPUs, that is held until the workers stop serving;
    /// see [`ServerShared::keep_while_serving`].
    kept: Mutex<Option<Box<dyn Debug + Send>>>,
    /// The `run_id` of INFO: forty hexadecimal digits, generated at each startup.
    pub run_id: String,
    /// The startup time, in milliseconds since the Unix epoch.
    pub started_ms: i64,
}

impl ServerShared {
    /// Creates the state about clients that all workers share. `workers` counts all event loop
    /// threads, including those without clients. Fails if `backend` is unavailable.
    pub fn new(workers: usize, backend: Backend, run_id: String) -> Result<Self, RingError> {
        Ok(ServerShared {
            drivers: Drivers::select(backend, workers)?,
            executor: Arc::new(Executor::new(workers)),
            workers: (0..workers).map(|_| WorkerCounters::default()).collect(),
            base_memory_bytes: AtomicI64::new(0),
            next_client: AtomicU64::new(1),
            next_log_entry: Default::default(),
            clients: AtomicUsize::new(0),
            handshakes: AtomicUsize::new(0),
            certificates: Certificates::default(),
            transit: Transit::new(workers),
            monitors: AtomicUsize::new(0),
            monitor_lines: (0..workers).map(|_| Mutex::default()).collect(),
            refusals: Mutex::default(),
            requests: Default::default(),
            history: Mutex::new(History::new(ringfort_net::clock::monotonic_us() / 1000)),
            shutting_down: AtomicBool::new(false),
            running_loops: RwLock::default(),
            kept: Mutex::new(None),
            run_id,
            started_ms: ringfort_net::clock::wall_clock_ms(),
        })
    }

    /// Keeps a resource, such as the reservation of CPUs, until the workers stop serving. It is
    /// dropped before their connections close, because freeing their memory can take seconds and
    /// another process may need it.
    pub fn keep_while_serving(&self, thing: impl Debug + Send + 'static) {
        *lock(&self.kept) = Some(Box::new(thing));
    }

    pub(crate) fn release_kept(&self) {
        *lock(&self.kept) = None;
    }

    /// Keeps all clients on their workers. A worker that has then run
    /// [`Server::admit_arrivals`](crate::Server::admit_arrivals) has a stable set of clients.
    pub fn block_moves(&self) -> MoveBlock {
        self.transit.block()
    }

    /// Counts a new client. Returns false, without counting it, if there are already `maxclients`.
    pub fn admit_client(&self, maxclients: usize) -> bool {
        let before = self.clients.fetch_add(1, Relaxed);
        if before >= maxclients {
            self.clients.fetch_sub(1, Relaxed);
        }
        before < maxclients
    }

    /// Returns the bytes allocated by the process, as of each worker's last iteration.
    pub fn memory_bytes(&self) -> u64 {
        self.sum_of(|worker| &worker.memory_bytes, ringfort_heap::bytes_of_other_threads() as i64)
    }

    /// Returns the bytes that were allocated just after the workers started.
    pub fn startup_bytes(&self) -> u64 {
        self.sum_of(|worker| &worker.startup_bytes, self.base_memory_bytes.load(Relaxed))
    }

    /// Like [`Self::startup_bytes`], without the buffers for clients.
    pub fn fixed_bytes(&self) -> u64 {
        self.sum_of(|worker| &worker.fixed_bytes, self.base_memory_bytes.load(Relaxed))
    }

    fn sum_of(&self, counter: impl Fn(&WorkerCounters) -> &AtomicI64, beside: i64) -> u64 {
        let sum: i64 = self.workers.iter().map(|worker| counter(worker).load(Relaxed)).sum();
        (sum + beside).max(0) as u64
    }
}
