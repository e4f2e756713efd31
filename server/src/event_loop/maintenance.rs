//! A worker's periodic maintenance for its clients: idle timeouts, limits, the end of pauses, and
//! load statistics.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_net::Trim;

use crate::connection::id::ConnectionId;
use crate::connection::peer_handler::PendingReplies;
use crate::event_loop::balancing::Balancing;
use crate::event_loop::recorder::Recorder;
use crate::features::memory::{HeapMaintenance, trim_buffers};
use crate::features::{eviction, holds, outgoing, tracking};
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::service::ServiceEvent;
use crate::support::process;

#[derive(Debug, Default)]
pub(crate) struct Maintenance {
    /// When maintenance is next due, in monotonic microseconds.
    due_us: u64,
    /// The connection index at which the scan for idle clients continues.
    next_client: u32,
    /// When unneeded buffers are freed next, in microseconds of the monotonic clock.
    trim_due_us: u64,
    heaps: HeapMaintenance,
    balancing: Balancing,
    recorder: Recorder,
}

impl Maintenance {
    pub(crate) fn due_us(&self) -> u64 {
        self.due_us
    }

    /// Tells the role if the worker was frozen, for example in a stopped process, which shows as
    /// maintenance overdue by more than 100 ms. Called before an iteration runs its input.
    pub(crate) fn note_freeze<R: Role>(&self, role: &mut R) {
        const NOTABLE_US: u64 = 100_000;
        // The process may have been stopped during the poll, which the iteration's cached time
        // would not show, so read the clock again. Timeouts need the cached time, so it is left
        // alone, and the next iteration reports such a freeze again.
        let now_us = ringfort_net::clock::monotonic_us();
        if now_us > self.due_us + NOTABLE_US && self.due_us > 0 {
            role.server_mut().clock_mut().refresh_wall_clock();
            role.handle(ServiceEvent::Frozen { ms: (now_us - self.due_us) / 1000 });
        }
    }

    /// Runs the worker's periodic maintenance if it is due: load statistics, the end of pauses, the
    /// role's periodic work, timeouts, client limits and freeing memory. Called in every event loop
    /// iteration.
    pub(crate) fn run_if_due<R: Role>(&mut self, role: &mut R) {
        const PERIOD_US_MAX: u64 = 100_000;
        let server = role.server_mut();
        if server.now().mono_us < self.due_us {
            return;
        }
        let period_us = (1_000_000 / server.settings().hz.max(1)).min(PERIOD_US_MAX);
        let late_us = if self.due_us == 0 { 0 } else { server.now().mono_us - self.due_us };
        self.due_us = server.now().mono_us + period_us;
        measure(server);
        self.recorder.run(role, late_us / 1000);
        self.balancing.run(role);
        holds::close_departed(role);
        holds::end_due(role);
        if role.server().is_maintenance_paused() {
            return;
        }
        role.handle(ServiceEvent::PeriodicWork);
        self.close_idle_clients(role);
        tracking::sweep(role);
        outgoing::close_unused(role);
        role.server_mut().limit_handshakes();
        role.server_mut().watch_soft_limits();
        role.server_mut().watch_stalled_clients();
        self.size_buffers(role);
        eviction::evict_clients(role);
        self.heaps.run(role.server_mut());
    }

    /// Applies the memory limit on the worker's receive buffers and spare output buffers, and
    /// periodically frees those that the load no longer needs.
    fn size_buffers<R: Role>(&mut self, role: &mut R) {
        /// The interval at which a worker frees unneeded network buffers. Growing again takes only
        /// a few event loop iterations, so it can be short.
        const TRIM_PERIOD_US: u64 = 2_000_000;
        let server = role.server_mut();
        let limit_bytes =
            server.settings().buffer_limit_bytes(server.workers()).unwrap_or(usize::MAX);
        server.sockets_mut().limit_receive_buffers(limit_bytes);
        server.buffers_mut().set_limit(limit_bytes);
        if server.now().mono_us < self.trim_due_us {
            return;
        }
        self.trim_due_us = server.now().mono_us + TRIM_PERIOD_US;
        trim_buffers(role, Trim::ToRecentDemand);
    }

    /// Closes clients that have been idle for longer than `timeout`, checking a bounded number per
    /// call.
    fn close_idle_clients<R: Role>(&mut self, role: &mut R) {
        const CHECKED_PER_CALL: u32 = 1000;
        let entries = role.server().connections().capacity();
        let timeout_ms = role.server().settings().timeout_ms;
        if timeout_ms == 0 || entries == 0 {
            return;
        }
        for _ in 0..CHECKED_PER_CALL.min(entries) {
            let server = role.server_mut();
            let index = ConnectionId(self.next_client % entries);
            self.next_client = index.0 + 1;
            if idle_ms(server, index) > timeout_ms {
                role.close_connection(index);
            }
        }
    }
}

/// Samples the worker's rates. The first call also records its memory at startup.
fn measure<R: Role>(server: &mut Server<R>) {
    let counters = &server.shared().workers[server.id()];
    if counters.startup_bytes.load(Relaxed) == 0 {
        let bytes = ringfort_heap::thread_bytes() as i64;
        counters.startup_bytes.store(bytes, Relaxed);
        counters.fixed_bytes.store(bytes - server.counted_client_bytes() as i64, Relaxed);
    }
    server.sample_rates(process::cpu_times(libc::RUSAGE_THREAD).total_us());
}

/// How long client `index` has neither sent nor received anything. Zero for a connection that
/// `timeout` does not apply to, such as a subscriber or a client that waits for the server.
fn idle_ms<R: Role>(server: &mut Server<R>, index: ConnectionId) -> u64 {
    let Some(connection) = server.connection(index) else { return 0 };
    let listens = connection.is_subscriber()
        || connection.session().monitor
        || !connection.kind().is_client();
    let waits = !connection.waits_only_for_client() || connection.pending_replies().count() > 0;
    let slot = connection.slot();
    let is_sending = connection.is_sending();
    let waits_for_disk = is_sending && !server.sockets().is_sending(slot);
    if listens || waits || waits_for_disk {
        return 0;
    }
    let progress = is_sending.then(|| server.sockets().send_progress(slot));
    let now_ms = server.now().mono_ms();
    let Some(connection) = server.connection(index) else { return 0 };
    if let Some(progress) = progress {
        connection.note_send_progress(progress, now_ms);
    }
    now_ms.saturating_sub(connection.active_ms())
}
