//! The role-independent state of one worker: its sockets, its connections, their output and its
//! tasks.
//!
//! It is a field of the worker's role, and owned by its thread. Operations that also need the role,
//! such as running a command or closing a connection, are methods of [`Role`].

use std::rc::Weak;
use std::sync::Arc;
use std::{cell::RefCell, io};

use ringfort_core::command_table::Spec;
use ringfort_core::resp::Batch;
use ringfort_net::{Mailbox, Sockets, Ticks};

use crate::access::Denied;
use crate::activity::Activity;
use crate::buffer_pool::BufferPool;
use crate::calls::Calls;
use crate::command_stats::CommandStats;
use crate::conditions::Conditions;
use crate::connection::{ConnectionId, Wait};
use crate::connections::Connections;
use crate::maintenance::Maintenance;
use crate::message::Message;
use crate::monitor::Monitors;
use crate::outgoing::{Answered, Outgoing};
use crate::output::Output;
use crate::pause::Pause;
use crate::role::Role;
use crate::settings::Settings;
use crate::shared::Shared;
use crate::slow::{LatencyMonitor, SlowLog};
use crate::stalled::StalledClients;
use crate::tasks::{Handle, Task, Tasks};
use crate::time_budget::TimeBudget;
use crate::tls::{Handshakes, WarningLimiter};

/// A worker's cached readings of the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Milliseconds since the Unix epoch. TTLs depend on it, so it is refreshed between commands
    /// ([`Server::refresh_wall_clock`]). A transaction or script keeps its own copy.
    pub wall_ms: i64,
    /// Microseconds of the monotonic clock at the start of the event loop iteration. Timeouts
    /// depend on it: a slow command must not make a peer look silent whose input is still unread.
    pub mono_us: u64,
}

impl Now {
    pub fn mono_ms(&self) -> u64 {
        self.mono_us / 1000
    }
}

/// One worker's counters for INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServerStats {
    pub commands: u64,
    pub connections_received: u64,
    pub connections_rejected: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
    pub iterations: u64,
    /// The number of times the worker went to sleep.
    pub sleeps: u64,
    /// The number of times the worker busy-polled for work before sleeping. `spins_fruitful` counts
    /// the spins that found work, and `spin_us` is the total time of all spins.
    pub spins: u64,
    pub spins_fruitful: u64,
    pub spin_us: u64,
    pub protocol_errors: u64,
    pub output_limit_disconnections: u64,
    pub query_limit_disconnections: u64,
    pub evicted_clients: u64,
    /// The number of ACL denials of each kind, indexed by [`Denied`].
    pub denied: [u64; Denied::FIELDS.len()],
    /// The CPU time of the worker's thread excluding spins, in microseconds. Updated periodically.
    pub busy_us: u64,
}

pub struct Server<R: Role> {
    /// This worker's index.
    pub id: usize,
    /// The number of workers that serve clients. They have the lowest indexes.
    pub workers: usize,
    pub shared: Arc<Shared>,
    pub settings: Settings,
    /// [`Settings::slow_ns_min`], cached because every command is compared with it.
    slow_ns_min: u64,
    pub now: Now,
    /// When the cached wall-clock time, `now.wall_ms`, becomes too old for the next command.
    wall_clock_due: Ticks,
    pub sockets: Sockets,
    pub mailbox: Mailbox<Message>,
    pub(crate) connections: Connections<R>,
    pub(crate) output: Output,
    pub(crate) stalled: StalledClients,
    pub(crate) buffers: BufferPool,
    pub(crate) outgoing: Outgoing,
    pub(crate) handshakes: Handshakes,
    pub(crate) complaints: WarningLimiter,
    /// The indexes of the connections whose wait has ended, and whose buffered commands are to run
    /// next.
    pub resume: Vec<ConnectionId>,
    pub calls: Calls,
    /// The calls that wait for replies on outgoing connections.
    pub(crate) outgoing_calls: Calls<Answered>,
    pub(crate) conditions: Conditions<R>,
    /// The async tasks that were spawned on this worker but not polled yet.
    pub new_tasks: Vec<Task>,
    pub(crate) handle: Weak<RefCell<R>>,
    pub pause: Pause,
    pub monitors: Monitors,
    pub command_stats: CommandStats,
    pub slow: SlowLog,
    pub latency: LatencyMonitor,
    pub stats: ServerStats,
    pub maintenance: Maintenance,
    /// The clock reading from which the current command's duration is measured: when its timing was
    /// started, or when the previous command ended.
    pub timed_until: Ticks,
    pub(crate) time_budget: TimeBudget,
    pub(crate) activity: Activity,
    /// The worker that gets the next connection if several have equally few.
    pub(crate) next_worker: usize,
    /// Set at shutdown to stop the event loop.
    pub stopped: bool,
    // Scratch space for the hot path, reused across iterations.
    pub(crate) batch: Batch,
    pub(crate) prepared: Vec<R::Prepared>,
}

impl<R: Role> Server<R> {
    /// Creates one worker's role-independent state. `workers` is the number of workers that serve
    /// clients; further threads, such as the cluster's control thread, may follow them.
    pub fn new(
        workers: usize,
        shared: Arc<Shared>,
        settings: Settings,
        sockets: Sockets,
        mailbox: Mailbox<Message>,
    ) -> Self {
        Server {
            id: mailbox.worker(),
            workers,
            slow_ns_min: settings.slow_ns_min(),
            settings,
            now: Now::default(),
            wall_clock_due: Ticks::now(),
            sockets,
            connections: Connections::default(),
            output: Output::default(),
            stalled: StalledClients::default(),
            buffers: BufferPool::default(),
            outgoing: Outgoing::default(),
            handshakes: Handshakes::default(),
            complaints: WarningLimiter::default(),
            resume: Vec::new(),
            calls: Calls::default(),
            outgoing_calls: Calls::default(),
            conditions: Conditions::default(),
            new_tasks: Vec::new(),
            handle: Weak::new(),
            pause: Pause::default(),
            monitors: Monitors::new(shared.workers.len()),
            command_stats: CommandStats::new(),
            slow: SlowLog::default(),
            latency: LatencyMonitor::default(),
            stats: ServerStats::default(),
            maintenance: Maintenance::default(),
            timed_until: Ticks::now(),
            time_budget: TimeBudget::new(),
            activity: Activity::default(),
            next_worker: 0,
            stopped: false,
            batch: Batch::default(),
            prepared: Vec::new(),
            shared,
            mailbox,
        }
    }

    /// Replaces this worker's settings. Turning `import-mode` off also ends CLIENT IMPORT-SOURCE
    /// for its clients.
    pub fn configure(&mut self, settings: Settings) {
        self.command_stats.track_latency = settings.latency_tracking;
        if self.settings.import_mode && !settings.import_mode {
            self.connections_mut().for_each(|it| it.session.caller.is_import_source = false);
        }
        self.slow_ns_min = settings.slow_ns_min();
        self.settings = settings;
    }

    /// Resets this worker's client, network, command and error statistics, for CONFIG RESETSTAT.
    pub fn reset_statistics(&mut self) {
        self.stats = ServerStats::default();
        self.command_stats = CommandStats::new();
        self.command_stats.track_latency = self.settings.latency_tracking;
    }

    /// Returns a handle to the worker's role, for use by a task.
    pub fn handle(&self) -> Handle<R> {
        self.handle.upgrade().expect("the event loop keeps the worker alive")
    }

    /// Starts a task. It is first polled before the current iteration ends.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        self.new_tasks.push(Box::pin(task));
    }

    /// Updates the worker's cached wall-clock and monotonic times, and the time window for counting
    /// active connections. Called at the start of an event loop iteration.
    pub fn tick(&mut self) {
        let now = Ticks::now();
        self.read_wall_clock(now);
        self.time_budget.start_interval(now, self.wall_clock_due);
        self.now.mono_us = ringfort_net::clock::monotonic_us();
        self.activity.tick(self.now.mono_us);
    }

    /// Updates the cached wall-clock time, `now.wall_ms`, if it is more than 250 microseconds old.
    /// Call this after work that can take long and can precede a command; timing a command already
    /// does it.
    #[inline]
    pub fn refresh_wall_clock(&mut self) {
        self.refresh_wall_clock_at(Ticks::now());
    }

    #[inline]
    fn refresh_wall_clock_at(&mut self, now: Ticks) {
        if now >= self.wall_clock_due {
            self.read_wall_clock(now);
        }
    }

    #[cold]
    fn read_wall_clock(&mut self, now: Ticks) {
        const AGE_NS_MAX: u32 = 250_000;
        self.now.wall_ms = ringfort_net::clock::wall_clock_ms();
        self.wall_clock_due = now.plus_ns(AGE_NS_MAX);
    }

    /// Stores the current time as the start of the next command's measured duration, and refreshes
    /// the cached wall-clock time if it is stale. It is not needed between consecutive commands.
    #[inline]
    pub fn start_timing(&mut self) {
        self.timed_until = Ticks::now();
        self.refresh_wall_clock_at(self.timed_until);
    }

    /// Returns the duration of the command that has just run, in nanoseconds since `timed_until`.
    /// Advances that to now, so the next command needs no clock reading to start.
    #[inline]
    pub fn end_timing(&mut self) -> u64 {
        let now = Ticks::now();
        let ns = now.since_ns(self.timed_until);
        self.timed_until = now;
        self.refresh_wall_clock_at(now);
        ns
    }

    /// Records a command that took `ns` nanoseconds in the statistics.
    #[inline]
    pub fn count(&mut self, spec: &'static Spec, ns: u64, failed: bool) {
        self.stats.commands += 1;
        self.command_stats.ran(spec, ns, failed);
    }

    /// Whether a command that took `ns` nanoseconds belongs in the slow log or the latency monitor.
    #[inline]
    pub fn is_slow(&self, ns: u64) -> bool {
        ns >= self.slow_ns_min
    }

    /// Whether connection `index`, whose command has just run, must wait for the next iteration.
    #[inline]
    pub(crate) fn is_out_of_time(&mut self, index: ConnectionId) -> bool {
        self.time_budget.is_used_up(index, self.timed_until)
    }

    /// Completes the one-shot waits (calls) whose deadline has passed, waking their tasks.
    pub(crate) fn finish_due_calls(&mut self) {
        self.calls.finish_due(self.now.mono_us);
        self.outgoing_calls.finish_due(self.now.mono_us);
    }

    /// Returns the bytes allocated by the process. Only this worker's share is exactly current.
    pub fn memory_bytes(&self) -> u64 {
        self.publish_memory();
        self.shared.memory_bytes()
    }

    /// Publishes this worker's allocated bytes to the other workers.
    pub fn publish_memory(&self) {
        use std::sync::atomic::Ordering::Relaxed;
        self.shared.workers[self.id]
            .memory_bytes
            .store(ringfort_heap::thread_bytes() as i64, Relaxed);
    }

    /// Sleeps until an event arrives or until `until_us` on the monotonic clock; see
    /// [`Service::sleep`](crate::Service::sleep). Does not sleep if `is_woken` returns true. That is checked after the worker
    /// has announced that it will sleep, so that no wake-up is lost.
    pub fn sleep(
        &mut self,
        until_us: u64,
        tasks: &Tasks,
        is_woken: impl FnOnce() -> bool,
    ) -> io::Result<()> {
        let mailbox = &self.mailbox;
        self.sockets.wait(until_us, || mailbox.has_work() || tasks.are_woken() || is_woken())
    }

    /// Resumes connection `index` if it is still waiting for the reason `wait`.
    pub fn end_wait(&mut self, index: ConnectionId, wait: Wait) {
        if let Some(connection) = self.connection(index)
            && connection.wait == wait
        {
            connection.wait = Wait::None;
            self.resume.push(index);
        }
    }
}
