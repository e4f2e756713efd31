//! The few facts about clients that all cores share, as atomics. Everything else goes by message.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};

use crate::tls::Certificates;

/// What a core publishes each round. On cache lines of its own: written by one core, read by all.
#[repr(align(128))]
#[derive(Debug, Default)]
pub struct CoreCounters {
    /// Bytes allocated less bytes freed by the core's thread.
    pub memory_bytes: AtomicI64,
    /// `memory_bytes` when the core had just started.
    pub startup_bytes: AtomicI64,
    /// Connections dealt to the core and not closed yet.
    pub connections: AtomicUsize,
    /// Of its clients those in MONITOR.
    pub monitors: AtomicUsize,
    /// Bytes that its clients hold, and the largest of them, while `maxmemory-clients` is set.
    pub clients_bytes: AtomicU64,
    pub largest_client_bytes: AtomicU64,
}

#[derive(Debug)]
pub struct Shared {
    pub cores: Vec<CoreCounters>,
    /// Bytes of threads that are no core, before the cores started.
    pub base_memory_bytes: AtomicI64,
    pub next_client: AtomicU64,
    /// Numbers the entries of SLOWLOG: who collects them asks for those above the last it saw.
    pub next_slow_entry: AtomicU64,
    /// Clients of the process, for `maxclients`.
    pub clients: AtomicUsize,
    /// Connections that are in the handshake of TLS, and no clients yet.
    pub(crate) handshakes: AtomicUsize,
    pub certificates: Certificates,
    /// Clients in MONITOR, on all cores.
    pub monitors: AtomicUsize,
    /// Per core, the lines that its monitors have not been given yet.
    pub(crate) monitor_lines: Vec<Mutex<Vec<u8>>>,
    /// ACL LOG.
    pub refusals: Mutex<crate::access::Log>,
    pub(crate) requests: crate::http::Requests,
    /// No new connections; the cores are going down.
    pub shutting_down: AtomicBool,
    /// See [`Shared::keep_while_serving`].
    kept: Mutex<Option<Box<dyn Debug + Send>>>,
    /// Forty hex digits, new at every start.
    pub run_id: String,
    /// Wall clock milliseconds at start.
    pub started_ms: i64,
}

impl Shared {
    /// `cores`: all of the process.
    pub fn new(cores: usize, run_id: String) -> Self {
        Shared {
            cores: (0..cores).map(|_| CoreCounters::default()).collect(),
            base_memory_bytes: AtomicI64::new(0),
            next_client: AtomicU64::new(1),
            next_slow_entry: AtomicU64::new(0),
            clients: AtomicUsize::new(0),
            handshakes: AtomicUsize::new(0),
            certificates: Certificates::default(),
            monitors: AtomicUsize::new(0),
            monitor_lines: (0..cores).map(|_| Mutex::default()).collect(),
            refusals: Mutex::default(),
            requests: Default::default(),
            shutting_down: AtomicBool::new(false),
            kept: Mutex::new(None),
            run_id,
            started_ms: ringfort_net::clock::wall_clock_ms(),
        }
    }

    /// Keeps what another process may have as soon as the cores serve nobody any more, before their connections close: to
    /// free their memory can take them seconds longer.
    pub fn keep_while_serving(&self, thing: impl Debug + Send + 'static) {
        *lock(&self.kept) = Some(Box::new(thing));
    }

    pub(crate) fn let_go(&self) {
        *lock(&self.kept) = None;
    }

    /// Counts a client in; `false` if there are `maxclients` already.
    pub fn admit_client(&self, maxclients: usize) -> bool {
        let before = self.clients.fetch_add(1, Relaxed);
        if before >= maxclients {
            self.clients.fetch_sub(1, Relaxed);
        }
        before < maxclients
    }

    /// Bytes allocated in the process, as of each core's last round.
    pub fn memory_bytes(&self) -> u64 {
        self.sum_of(|core| &core.memory_bytes, ringfort_heap::bytes_of_other_threads() as i64)
    }

    /// Bytes allocated when the cores had just started.
    pub fn startup_bytes(&self) -> u64 {
        self.sum_of(|core| &core.startup_bytes, self.base_memory_bytes.load(Relaxed))
    }

    fn sum_of(&self, counter: impl Fn(&CoreCounters) -> &AtomicI64, beside: i64) -> u64 {
        let sum: i64 = self.cores.iter().map(|core| counter(core).load(Relaxed)).sum();
        (sum + beside).max(0) as u64
    }
}

/// Locks; the process ends when a thread panics, so none is ever poisoned.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the process")
}
