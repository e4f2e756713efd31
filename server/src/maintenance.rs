//! A worker's periodic maintenance for its clients: idle timeouts, limits, the end of pauses, and
//! load statistics.

use ringfort_net::Trim;

use crate::connection::{ConnectionId, Wait};
use crate::eviction;
use crate::memory::HeapMaintenance;
use crate::outgoing;
use crate::pause;
use crate::process;
use crate::role::Role;
use crate::server::Server;
use crate::tracking;
use crate::{PendingReplies, ServiceEvent};

#[derive(Debug, Default)]
pub struct Maintenance {
    /// When maintenance is next due, in monotonic microseconds.
    due_us: u64,
    /// Whether periodic maintenance is suspended by DEBUG PAUSE-CRON.
    pub is_paused: bool,
    /// The connection index at which the scan for idle clients continues.
    next_client: u32,
    /// When unneeded buffers are freed next, in microseconds of the monotonic clock.
    trim_due_us: u64,
    meter: Meter,
    pub(crate) heaps: HeapMaintenance,
    /// The thread's total CPU time when [`ServerStats::busy_us`](crate::ServerStats::busy_us) was
    /// last updated, to compute the next increment. `spin_us` is its total spin time then.
    cpu_us: u64,
    spin_us: u64,
}

/// A worker's per-second rates of commands, network bytes, event loop iterations and busy time.
/// They are sampled every 100 ms and averaged over 16 samples, as in Redis.
#[derive(Debug, Default)]
struct Meter {
    samples: [[f64; METERS]; 16],
    at: usize,
    last: [u64; METERS],
    last_us: u64,
}

/// The number of metered values: commands, input bytes, output bytes, event loop iterations and
/// busy microseconds.
pub const METERS: usize = 5;

impl Meter {
    fn sample(&mut self, now_us: u64, totals: [u64; METERS]) {
        if self.last_us > 0 && now_us > self.last_us {
            let seconds = (now_us - self.last_us) as f64 / 1e6;
            for (meter, (total, last)) in totals.iter().zip(self.last).enumerate() {
                self.samples[self.at][meter] = (total.saturating_sub(last)) as f64 / seconds;
            }
            self.at = (self.at + 1) % self.samples.len();
        }
        self.last = totals;
        self.last_us = now_us;
    }
}

impl Maintenance {
    /// Returns when maintenance is next due, in monotonic microseconds.
    pub fn due_us(&self) -> u64 {
        self.due_us
    }

    /// Returns the recent per-second rates of commands, input bytes, output bytes, event loop
    /// iterations and busy microseconds.
    pub fn rates(&self) -> [f64; METERS] {
        let samples = &self.meter.samples;
        std::array::from_fn(|meter| {
            samples.iter().map(|sample| sample[meter]).sum::<f64>() / samples.len() as f64
        })
    }
}

/// Tells the role if the worker was frozen, for example in a stopped process, which shows as
/// maintenance overdue by more than 100 ms. Called first in every event loop iteration.
pub(crate) fn note_stand_still<R: Role>(role: &mut R) {
    const NOTABLE_US: u64 = 100_000;
    let server = role.server();
    let (now_us, due_us) = (server.now.mono_us, server.maintenance.due_us);
    if now_us > due_us + NOTABLE_US && due_us > 0 {
        role.handle(ServiceEvent::Frozen { ms: (now_us - due_us) / 1000 });
    }
}

/// Runs the worker's periodic maintenance if it is due: load statistics, the end of pauses, the
/// role's periodic work, timeouts, client limits and freeing memory. Called in every event loop
/// iteration.
pub(crate) fn run_if_due<R: Role>(role: &mut R) {
    let server = role.server_mut();
    if server.now.mono_us < server.maintenance.due_us {
        return;
    }
    const PERIOD_US_MAX: u64 = 100_000;
    let period_us = (1_000_000 / server.settings.hz.max(1)).min(PERIOD_US_MAX);
    server.maintenance.due_us = server.now.mono_us + period_us;
    server.measure();
    pause::end_if_due(role);
    if role.server().maintenance.is_paused {
        return;
    }
    role.handle(ServiceEvent::PeriodicWork);
    close_idle_clients(role);
    tracking::sweep(role);
    outgoing::close_unused(role);
    role.server_mut().limit_handshakes();
    role.server_mut().watch_soft_limits();
    role.server_mut().watch_stalled_clients();
    size_buffers(role);
    eviction::evict_clients(role);
    role.server_mut().maintain_heaps();
}

impl<R: Role> Server<R> {
    fn measure(&mut self) {
        use std::sync::atomic::Ordering::Relaxed;
        let startup_bytes = &self.shared.workers[self.id].startup_bytes;
        if startup_bytes.load(Relaxed) == 0 {
            startup_bytes.store(ringfort_heap::thread_bytes() as i64, Relaxed);
        }
        let cpu_us = process::cpu_times(libc::RUSAGE_THREAD).total_us();
        let spin_us = self.stats.spin_us;
        let spun_us = spin_us.saturating_sub(self.maintenance.spin_us);
        self.stats.busy_us +=
            cpu_us.saturating_sub(self.maintenance.cpu_us).saturating_sub(spun_us);
        (self.maintenance.cpu_us, self.maintenance.spin_us) = (cpu_us, spin_us);
        let stats = &self.stats;
        let totals = [
            stats.commands,
            stats.input_bytes,
            stats.output_bytes,
            stats.iterations,
            stats.busy_us,
        ];
        self.maintenance.meter.sample(self.now.mono_us, totals);
    }

    /// How long client `index` has neither sent nor received anything. Zero for a connection that
    /// `timeout` does not apply to, such as a subscriber or a client that waits for the server.
    fn idle_ms(&mut self, index: ConnectionId) -> u64 {
        let Some(connection) = self.connection(index) else { return 0 };
        let session = &connection.session;
        let listens = session.subscriptions + session.shard_subscriptions > 0
            || session.monitor
            || !connection.purpose.is_client();
        let waits = !matches!(connection.wait, Wait::None | Wait::Output)
            || connection.pending_replies.count() > 0;
        let (slot, is_sending) = (connection.slot, connection.is_sending);
        let waits_for_disk = is_sending && !self.sockets.is_sending(slot);
        if listens || waits || waits_for_disk {
            return 0;
        }
        let (progress, now_ms) =
            (is_sending.then(|| self.sockets.send_progress(slot)), self.now.mono_ms());
        let Some(connection) = self.connection(index) else { return 0 };
        if let Some(progress) = progress.filter(|it| *it != connection.send_progress) {
            connection.send_progress = progress;
            connection.active_ms = now_ms;
        }
        now_ms.saturating_sub(connection.active_ms)
    }
}

/// Applies the memory limit on the worker's receive buffers and spare output buffers, and
/// periodically frees those that the load no longer needs.
fn size_buffers<R: Role>(role: &mut R) {
    /// The interval at which a worker frees unneeded network buffers. Growing again takes only a
    /// few event loop iterations, so it can be short.
    const TRIM_PERIOD_US: u64 = 2_000_000;
    let server = role.server_mut();
    let limit_bytes = server.settings.buffer_limit_bytes(server.workers).unwrap_or(usize::MAX);
    server.sockets.limit_receive_buffers(limit_bytes);
    server.buffers.set_limit(limit_bytes);
    if server.now.mono_us < server.maintenance.trim_due_us {
        return;
    }
    server.maintenance.trim_due_us = server.now.mono_us + TRIM_PERIOD_US;
    trim_buffers(role, Trim::ToRecentDemand);
}

/// Frees the worker's spare and scratch buffers, including the role's, and the receive buffers that
/// `trim` does not keep.
pub(crate) fn trim_buffers<R: Role>(role: &mut R, trim: Trim) {
    let server = role.server_mut();
    server.sockets.trim_receive_buffers(trim);
    server.buffers.clear();
    // These grow to the largest command that the worker has parsed.
    server.batch = Default::default();
    server.prepared = Vec::new();
    role.handle(ServiceEvent::TrimBuffers);
}

/// Closes clients that have been idle for longer than `timeout`, checking a bounded number per
/// call.
fn close_idle_clients<R: Role>(role: &mut R) {
    const LOOKED_AT: u32 = 1000;
    let places = role.server().connection_places();
    let timeout_ms = role.server().settings.timeout_ms;
    if timeout_ms == 0 || places == 0 {
        return;
    }
    for _ in 0..LOOKED_AT.min(places) {
        let server = role.server_mut();
        let index = ConnectionId(server.maintenance.next_client % places);
        server.maintenance.next_client = index.0 + 1;
        if server.idle_ms(index) > timeout_ms {
            role.close_connection(index);
        }
    }
}
