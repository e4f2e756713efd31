//! The role-independent state of one worker: its sockets, its connections, their output and its
//! tasks.
//!
//! It is a field of the worker's role, and owned by its thread. Operations that also need the role,
//! such as running a command or closing a connection, are methods of [`Role`](crate::Role).

use std::cell::RefCell;
use std::fmt::Display;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::Spec;
use ringfort_net::{Mailbox, Sockets, Stream, Ticks};
use ringfort_resp::Batch;
use ringfort_tls::{PeerKind, TlsError};

use crate::connection::id::ConnectionId;
use crate::connection::state::{Connection, Wait};
use crate::connection::table::Connections;
use crate::role::moves::PendingMove;
use crate::role::service::Service;
use crate::state::collisions::Collisions;
use crate::state::handshakes::Handshakes;
use crate::state::holds::Holds;
use crate::state::monitors::Monitors;
use crate::state::settings::Settings;
use crate::state::shared::ServerShared;
use crate::state::stalled::StalledClients;
use crate::state::targets::Targets;
use crate::state::time_budget::TimeBudget;
use crate::stats::command_log::{CommandLogKind, CommandLogs};
use crate::stats::command_stats::CommandStats;
use crate::stats::counters::{Meter, ServerStats};
use crate::stats::latency::LatencyMonitor;
use crate::stats::waits::{OpenWait, WaitHistograms};
use crate::support::activity::Activity;
use crate::support::buffer_pool::BufferPool;
use crate::support::calls::Calls;
use crate::support::clock::{Clock, Now};
use crate::support::executor::{Task, Tasks};
use crate::support::message::Message;
use crate::support::warning_limiter::WarningLimiter;

/// A condition that a task waits for; see [`crate::conditions`].
pub(crate) type Condition<R> = Rc<dyn Fn(&mut R) -> bool>;

/// The part of a worker that every role has: sockets, connections, tasks and statistics.
pub struct Server<R: Service> {
    id: usize,
    workers: usize,
    shared: Arc<ServerShared>,
    settings: Settings,
    /// [`Settings::slow_ns_min`], cached because every command of a script is compared with it.
    slow_ns_min: u64,
    /// [`Settings::large_bytes_min`], or 0 while the role measures commands. Sharing this
    /// comparison makes measuring free while it is off.
    notable_bytes_min: u64,
    measures_commands: bool,
    clock: Clock,
    sockets: Sockets,
    mailbox: Mailbox<Message>,
    connections: Connections<R>,
    stalled: StalledClients,
    buffers: BufferPool,
    targets: Targets,
    handshakes: Handshakes,
    tls_warnings: WarningLimiter,
    calls: Calls,
    /// The conditions that tasks wait for, each with the number of the call that it finishes.
    conditions: Vec<(u64, Condition<R>)>,
    /// The async tasks that were spawned on this worker but not polled yet.
    new_tasks: Vec<Task>,
    /// New tasks that are polled before the next connection's commands.
    urgent_tasks: Vec<Task>,
    handle: Weak<RefCell<R>>,
    holds: Holds,
    monitors: Monitors,
    command_stats: CommandStats,
    command_logs: CommandLogs,
    latency: LatencyMonitor,
    waits: WaitHistograms,
    /// By connection index. It grows only for connections that have had to wait.
    open_waits: Vec<Option<OpenWait>>,
    stats: ServerStats,
    meter: Meter,
    time_budget: TimeBudget,
    activity: Activity,
    /// The connections over their soft output limit. They are rechecked periodically, because the
    /// limit's time may run out while they are otherwise idle.
    over_soft_limit: Vec<ConnectionId>,
    /// The IDs of clients whose reply was truncated at the output limit, and that are to be closed.
    truncated_clients: Vec<u64>,
    /// The worker that gets the next connection if several have equally few.
    next_worker: usize,
    pending_moves: Vec<PendingMove>,
    collisions: Collisions,
    /// DEBUG SHUFFLE-CLIENTS: every client keeps moving to the next worker.
    shuffles_clients: bool,
    is_maintenance_paused: bool,
    is_stopped: bool,
    scratch: Option<Scratch<R::Prepared>>,
}

/// The space for parsing and preparing commands, reused across iterations. It is boxed, because
/// every request takes it and puts it back.
type Scratch<Prepared> = Box<(Batch, Vec<Prepared>)>;

impl<R: Service> Server<R> {
    /// Creates one worker's role-independent state. `workers` is the number of workers that serve
    /// clients; further threads, such as the cluster's control thread, may follow them.
    pub fn new(
        workers: usize,
        shared: Arc<ServerShared>,
        settings: Settings,
        sockets: Sockets,
        mailbox: Mailbox<Message>,
    ) -> Self {
        let mut connections = Connections::default();
        connections.set_charging(settings.maxmemory_bytes > 0);
        Server {
            id: mailbox.worker(),
            workers,
            slow_ns_min: settings.slow_ns_min(),
            notable_bytes_min: settings.large_bytes_min(),
            measures_commands: false,
            settings,
            clock: Clock::default(),
            sockets,
            connections,
            stalled: StalledClients::default(),
            buffers: BufferPool::default(),
            targets: Targets::default(),
            handshakes: Handshakes::default(),
            tls_warnings: WarningLimiter::default(),
            calls: Calls::default(),
            conditions: Vec::new(),
            new_tasks: Vec::new(),
            urgent_tasks: Vec::new(),
            handle: Weak::new(),
            holds: Holds::default(),
            monitors: Monitors::new(Arc::clone(&shared), mailbox.worker()),
            command_stats: CommandStats::default(),
            command_logs: CommandLogs::default(),
            latency: LatencyMonitor::default(),
            waits: WaitHistograms::default(),
            open_waits: Vec::new(),
            stats: ServerStats::default(),
            meter: Meter::default(),
            time_budget: TimeBudget::new(),
            activity: Activity::default(),
            over_soft_limit: Vec::new(),
            truncated_clients: Vec::new(),
            next_worker: 0,
            pending_moves: Vec::new(),
            collisions: Collisions::default(),
            shuffles_clients: false,
            is_maintenance_paused: false,
            is_stopped: false,
            scratch: None,
            shared,
            mailbox,
        }
    }

    /// Replaces this worker's settings. Turning `import-mode` off also ends CLIENT IMPORT-SOURCE
    /// for its clients.
    pub fn configure(&mut self, settings: Settings) {
        self.command_stats.track_latency = settings.latency_tracking;
        if self.settings.import_mode && !settings.import_mode {
            self.connections
                .iter_mut()
                .for_each(|connection| connection.session_mut().caller.is_import_source = false);
        }
        self.connections.set_charging(settings.maxmemory_bytes > 0);
        for kind in CommandLogKind::ALL {
            self.command_logs.shrink(kind, settings.command_log(kind).entries_max);
        }
        self.slow_ns_min = settings.slow_ns_min();
        self.settings = settings;
        self.measure_commands(self.measures_commands);
    }
}

/// The parts of a server.
impl<R: Service> Server<R> {
    /// Returns this worker's index.
    #[inline]
    pub fn id(&self) -> usize {
        self.id
    }

    /// Returns the number of workers that serve clients. They have the lowest indexes.
    #[inline]
    pub fn workers(&self) -> usize {
        self.workers
    }

    #[inline]
    pub fn shared(&self) -> &Arc<ServerShared> {
        &self.shared
    }

    #[inline]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    #[inline]
    pub fn now(&self) -> Now {
        self.clock.now()
    }

    #[inline]
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    #[inline]
    pub fn clock_mut(&mut self) -> &mut Clock {
        &mut self.clock
    }

    #[inline]
    pub fn sockets(&self) -> &Sockets {
        &self.sockets
    }

    #[inline]
    pub fn sockets_mut(&mut self) -> &mut Sockets {
        &mut self.sockets
    }

    #[inline]
    pub fn mailbox(&self) -> &Mailbox<Message> {
        &self.mailbox
    }

    #[inline]
    pub fn mailbox_mut(&mut self) -> &mut Mailbox<Message> {
        &mut self.mailbox
    }

    #[inline]
    pub fn connections(&self) -> &Connections<R> {
        &self.connections
    }

    #[inline]
    pub fn connections_mut(&mut self) -> &mut Connections<R> {
        &mut self.connections
    }

    #[inline]
    pub fn calls(&self) -> &Calls {
        &self.calls
    }

    #[inline]
    pub fn calls_mut(&mut self) -> &mut Calls {
        &mut self.calls
    }

    #[inline]
    pub fn holds(&self) -> &Holds {
        &self.holds
    }

    #[inline]
    pub(crate) fn holds_mut(&mut self) -> &mut Holds {
        &mut self.holds
    }

    #[inline]
    pub fn command_stats(&self) -> &CommandStats {
        &self.command_stats
    }

    #[inline]
    pub fn command_stats_mut(&mut self) -> &mut CommandStats {
        &mut self.command_stats
    }

    #[inline]
    pub fn stats(&self) -> &ServerStats {
        &self.stats
    }

    #[inline]
    pub(crate) fn stats_mut(&mut self) -> &mut ServerStats {
        &mut self.stats
    }

    #[inline]
    pub fn meter(&self) -> &Meter {
        &self.meter
    }

    #[inline]
    pub(crate) fn command_logs(&self) -> &CommandLogs {
        &self.command_logs
    }

    #[inline]
    pub(crate) fn command_logs_mut(&mut self) -> &mut CommandLogs {
        &mut self.command_logs
    }

    #[inline]
    pub(crate) fn latency(&self) -> &LatencyMonitor {
        &self.latency
    }

    #[inline]
    pub(crate) fn latency_mut(&mut self) -> &mut LatencyMonitor {
        &mut self.latency
    }

    pub(crate) fn waits(&self) -> &WaitHistograms {
        &self.waits
    }

    #[inline]
    pub(crate) fn waits_mut(&mut self) -> &mut WaitHistograms {
        &mut self.waits
    }

    #[inline]
    pub(crate) fn open_waits_mut(&mut self) -> &mut Vec<Option<OpenWait>> {
        &mut self.open_waits
    }

    #[inline]
    pub(crate) fn monitors(&self) -> &Monitors {
        &self.monitors
    }

    #[inline]
    pub(crate) fn monitors_mut(&mut self) -> &mut Monitors {
        &mut self.monitors
    }

    #[inline]
    pub(crate) fn buffers(&self) -> &BufferPool {
        &self.buffers
    }

    #[inline]
    pub(crate) fn buffers_mut(&mut self) -> &mut BufferPool {
        &mut self.buffers
    }

    #[inline]
    pub(crate) fn targets_mut(&mut self) -> &mut Targets {
        &mut self.targets
    }

    #[inline]
    pub(crate) fn conditions_mut(&mut self) -> &mut Vec<(u64, Condition<R>)> {
        &mut self.conditions
    }

    #[inline]
    pub(crate) fn over_soft_limit_mut(&mut self) -> &mut Vec<ConnectionId> {
        &mut self.over_soft_limit
    }

    #[inline]
    pub(crate) fn truncated_clients_mut(&mut self) -> &mut Vec<u64> {
        &mut self.truncated_clients
    }

    #[inline]
    pub(crate) fn pending_moves_mut(&mut self) -> &mut Vec<PendingMove> {
        &mut self.pending_moves
    }

    /// Records that a client waits for `stripe`, in which another worker is running a command.
    pub fn note_collision(&mut self, client: ConnectionId, stripe: usize) {
        self.collisions.note(client, stripe);
    }

    pub(crate) fn collisions(&self) -> &Collisions {
        &self.collisions
    }

    pub(crate) fn collisions_mut(&mut self) -> &mut Collisions {
        &mut self.collisions
    }

    pub(crate) fn targets_and_connections(&mut self) -> (&mut Targets, &mut Connections<R>) {
        (&mut self.targets, &mut self.connections)
    }
}

/// The event loop and its tasks.
impl<R: Service> Server<R> {
    /// Returns a handle to the worker's role, for use by a task.
    pub fn handle(&self) -> Rc<RefCell<R>> {
        self.handle.upgrade().expect("the event loop keeps the worker alive")
    }

    pub(crate) fn set_handle(&mut self, handle: &Rc<RefCell<R>>) {
        self.handle = Rc::downgrade(handle);
    }

    /// Starts a task. It is first polled before the current iteration ends.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        self.new_tasks.push(Box::pin(task));
    }

    /// Has the task that was spawned last polled before the next connection's commands.
    pub fn make_last_task_urgent(&mut self) {
        self.urgent_tasks.extend(self.new_tasks.pop());
    }

    #[inline]
    pub fn has_urgent_task(&self) -> bool {
        !self.urgent_tasks.is_empty()
    }

    pub(crate) fn take_urgent_tasks(&mut self) -> Vec<Task> {
        std::mem::take(&mut self.urgent_tasks)
    }

    #[inline]
    pub(crate) fn has_new_tasks(&self) -> bool {
        !self.new_tasks.is_empty() || self.has_urgent_task()
    }

    #[inline]
    pub(crate) fn take_new_tasks(&mut self) -> Vec<Task> {
        std::mem::take(&mut self.new_tasks)
    }

    /// Updates the worker's cached times, and the time window for counting active connections.
    /// Called at the start of an event loop iteration.
    pub fn tick(&mut self) {
        let now = Ticks::now();
        self.time_budget.start_interval(now, self.clock.tick(now));
        self.activity.tick(self.now().mono_us);
    }

    /// Completes the one-shot waits (calls) whose deadline has passed, waking their tasks.
    pub(crate) fn finish_due_calls(&mut self) {
        let now_us = self.now().mono_us;
        self.calls.finish_due(now_us);
        self.targets.calls_mut().finish_due(now_us);
    }

    /// Returns the earliest deadline of a call, or `until_us` if that is earlier.
    pub(crate) fn next_deadline_us(&mut self, until_us: u64) -> u64 {
        let times = [self.calls.next_limit_us(), self.targets.calls_mut().next_limit_us()];
        times.into_iter().flatten().fold(until_us, u64::min)
    }

    #[inline]
    pub(crate) fn note_idle(&mut self) {
        self.activity.note_idle();
    }

    /// Returns whether spinning before a sleep pays off. It does not while a TLS handshake thread
    /// may be waiting for this CPU.
    #[inline]
    pub(crate) fn should_spin(&self) -> bool {
        self.activity.is_low() && !self.handshakes.are_under_way()
    }

    /// Sleeps until an event arrives or until `until_us` on the monotonic clock; see
    /// [`Service::sleep`]. Does not sleep if `is_woken` returns true. That is checked after the
    /// worker has announced that it will sleep, so that no wake-up is lost.
    pub fn sleep(
        &mut self,
        until_us: u64,
        tasks: &Tasks,
        is_woken: impl FnOnce() -> bool,
    ) -> io::Result<()> {
        let mailbox = &self.mailbox;
        self.sockets.wait(until_us, || mailbox.has_work() || tasks.are_woken() || is_woken())
    }

    /// Ends the event loop after this iteration.
    pub fn stop(&mut self) {
        self.is_stopped = true;
    }

    #[inline]
    pub fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// Suspends or resumes periodic maintenance, for DEBUG PAUSE-CRON.
    pub fn pause_maintenance(&mut self, is_paused: bool) {
        self.is_maintenance_paused = is_paused;
    }

    #[inline]
    pub(crate) fn is_maintenance_paused(&self) -> bool {
        self.is_maintenance_paused
    }

    /// Sets whether all clients keep moving to the next worker, for DEBUG SHUFFLE-CLIENTS.
    pub fn shuffle_clients(&mut self, is_on: bool) {
        self.shuffles_clients = is_on;
    }

    pub(crate) fn shuffles_clients(&self) -> bool {
        self.shuffles_clients
    }
}

/// Running a connection's commands.
impl<R: Service> Server<R> {
    /// Counts `bytes` that `connection` has received.
    #[inline]
    pub(crate) fn note_received(&mut self, connection: &mut Connection<R>, bytes: usize) {
        let now_ms = self.clock.now().mono_ms();
        connection.note_received(bytes, now_ms, &mut self.activity, &mut self.sockets);
        self.stats.input_bytes += bytes as u64;
    }

    #[inline]
    pub(crate) fn note_sent(&mut self, bytes: usize) {
        self.stats.output_bytes += bytes as u64;
        self.activity.note_sent(bytes);
    }

    /// Takes the scratch space for a batch of commands. Return it with [`Server::put_scratch`].
    #[inline]
    pub(crate) fn take_scratch(&mut self) -> Scratch<R::Prepared> {
        self.scratch.take().unwrap_or_default()
    }

    #[inline]
    pub(crate) fn put_scratch(&mut self, scratch: Scratch<R::Prepared>) {
        self.scratch = Some(scratch);
    }

    /// Whether connection `index`, whose command has just run, must wait for the next iteration.
    #[inline]
    pub(crate) fn is_out_of_time(&mut self, index: ConnectionId) -> bool {
        self.time_budget.is_used_up(index, self.clock.timed_since())
    }

    pub(crate) fn restart_time_budget_interval(&mut self) {
        self.time_budget.restart_interval();
    }

    #[inline]
    pub(crate) fn renew_time_budgets(&mut self) {
        self.time_budget.renew(&mut self.connections);
    }

    /// Returns whether a connection has too much unsent output to run another command.
    #[inline]
    pub(crate) fn must_pause_for_output(
        &mut self,
        connection: &Connection<R>,
        input_bytes: usize,
    ) -> bool {
        self.stalled.must_pause(connection, input_bytes, &self.settings)
    }

    /// Lets a client that has stopped reading continue with a larger limit on unsent output, if it
    /// may. Returns whether its wait has ended.
    #[inline]
    pub(crate) fn favor_if_stalled(&mut self, connection: &mut Connection<R>) -> bool {
        connection.wait() == Wait::Output
            && self.stalled.favor(
                connection,
                &self.settings,
                &mut self.sockets,
                self.clock.now().mono_ms(),
            )
    }

    /// Runs [`Server::favor_if_stalled`] for a client that sends nothing. Called periodically.
    pub(crate) fn watch_stalled_clients(&mut self) {
        let Some(index) = self.stalled.review(&mut self.connections, &self.settings) else {
            return;
        };
        let Some(mut connection) = self.connections.take(index) else { return };
        if self.favor_if_stalled(&mut connection) {
            self.connections.resume(index);
        }
        self.connections.put(index, connection);
    }
}

/// New connections.
impl<R: Service> Server<R> {
    /// Returns the worker with the fewest connections. Ties are broken round-robin, so that
    /// short-lived connections are spread too.
    pub(crate) fn least_loaded_worker(&mut self) -> usize {
        let load = |worker: &usize| self.shared.workers[*worker].connections.load(Relaxed);
        let candidates = (0..self.workers).map(|step| (self.next_worker + step) % self.workers);
        let worker = candidates.min_by_key(load).expect("there is a worker");
        self.next_worker = (worker + 1) % self.workers;
        worker
    }

    /// Starts a TLS handshake. Returns its number for [`Server::end_handshake`], and its result.
    pub(crate) fn begin_handshake(
        &mut self,
        socket: OwnedFd,
        callers: PeerKind,
    ) -> Result<(u64, impl Future<Output = Result<Stream, TlsError>> + use<R>), TlsError> {
        self.handshakes.begin(
            &self.shared,
            self.workers,
            socket,
            callers,
            self.clock.now().mono_ms(),
        )
    }

    pub(crate) fn end_handshake(&mut self, number: u64) {
        self.handshakes.forget(&self.shared, number);
    }

    /// Aborts the TLS handshakes that are too old or too many. Called periodically and after every
    /// accept.
    pub(crate) fn limit_handshakes(&mut self) {
        let now_ms = self.now().mono_ms();
        self.stats.connections_rejected +=
            self.handshakes.limit(&self.shared, &self.settings, now_ms);
    }

    #[cold]
    pub fn log_tls_failure(&mut self, peer: &str, reason: &dyn Display) {
        let line = format!("TLS with {peer} failed: {reason}");
        if self.tls_warnings.should_warn(&reason.to_string(), self.clock.now().mono_ms()) {
            crate::warning!("{line}");
        } else {
            crate::verbose!("{line}");
        }
    }
}

/// Statistics.
impl<R: Service> Server<R> {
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

    /// Whether a command may belong in a command log or the latency monitor, or must be reported to
    /// the role. `bytes` is at least the size of its request and of its reply.
    #[inline]
    pub(crate) fn is_notable(&self, ns: u64, bytes: usize) -> bool {
        self.is_slow(ns) || bytes as u64 >= self.notable_bytes_min
    }

    /// Sets whether the role gets [`CommandMeasured`](crate::ServiceEvent::CommandMeasured) after
    /// every command.
    pub fn measure_commands(&mut self, is_on: bool) {
        self.measures_commands = is_on;
        self.notable_bytes_min = if is_on { 0 } else { self.settings.large_bytes_min() };
    }

    pub fn measures_commands(&self) -> bool {
        self.measures_commands
    }

    /// Updates the recent rates, given the thread's total CPU time. Called periodically.
    pub(crate) fn sample_rates(&mut self, cpu_us: u64) {
        self.meter.sample(self.clock.now().mono_us, cpu_us, &mut self.stats);
    }

    /// Resets this worker's client, network, command and error statistics, for CONFIG RESETSTAT.
    pub fn reset_statistics(&mut self) {
        self.stats = ServerStats::default();
        self.waits = WaitHistograms::default();
        self.command_stats = CommandStats::default();
        self.command_stats.track_latency = self.settings.latency_tracking;
    }

    /// Returns the bytes allocated by the process. The other workers' parts are as of their last
    /// iteration.
    pub fn memory_bytes(&self) -> u64 {
        self.publish_memory();
        self.shared.memory_bytes()
    }

    /// Publishes this worker's allocated bytes to the other workers.
    pub fn publish_memory(&self) {
        let bytes = ringfort_heap::thread_bytes() as i64;
        self.shared.workers[self.id].memory_bytes.store(bytes, Relaxed);
    }
}
