//! Periodic heap maintenance: returns a worker's free memory to the other workers and to the
//! kernel.

use ringfort_heap as heap;
use ringfort_net::Trim;
use ringfort_net::clock::monotonic_us;

use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::service::ServiceEvent;
use crate::role::tasks::{Handle, on_all_workers, sleep_ms};

/// Free heap pages return to the kernel when they have been unused for a whole period of this
/// length.
const PERIOD_MS: u64 = 500;

#[derive(Debug, Default)]
pub(crate) struct HeapMaintenance {
    due_ms: u64,
}

impl<R: Role> Server<R> {
    /// The memory of the receive buffers and spare buffers that this worker's connections share.
    pub fn shared_buffer_bytes(&self) -> usize {
        self.sockets().receive_buffer_bytes() + self.buffers().spare_bytes()
    }

    /// The memory of this worker's clients that counts against `maxmemory`.
    #[inline]
    pub fn counted_client_bytes(&self) -> usize {
        self.connections().total_charge().own_bytes + self.shared_buffer_bytes()
    }

    /// The memory of this worker's command logs and latency samples.
    #[inline]
    pub fn command_log_bytes(&self) -> usize {
        self.command_logs().memory_bytes() + self.latency().memory_bytes()
    }
}

impl HeapMaintenance {
    /// Flushes this worker's allocation cache and returns idle pages to the kernel. Called
    /// periodically.
    pub(crate) fn run<R: Role>(&mut self, server: &mut Server<R>) {
        heap::flush_cache();
        let now_ms = server.now().mono_ms();
        if now_ms < self.due_ms {
            return;
        }
        self.due_ms = now_ms + PERIOD_MS;
        heap::collect_general();
        if server.id() == 0 {
            heap::schedule_idle_pages();
            if heap::purge_step() {
                let worker = server.handle();
                server.spawn(async move { purge_scheduled(&worker).await });
            }
        }
    }
}

/// Frees the worker's spare and scratch buffers, including the role's, and the receive buffers that
/// `trim` does not keep.
pub(crate) fn trim_buffers<R: Role>(role: &mut R, trim: Trim) {
    let server = role.server_mut();
    server.sockets_mut().trim_receive_buffers(trim);
    server.buffers_mut().clear();
    // These grow to the largest command that the worker has parsed.
    drop(server.take_scratch());
    role.handle(ServiceEvent::TrimBuffers);
}

/// MEMORY PURGE: frees spare buffers and returns all free pages to the kernel.
pub async fn purge<R: Role>(worker: &Handle<R>) {
    on_all_workers(worker, |role| trim_buffers(role, Trim::ToMinimum)).await;
    // The driver frees receive buffers in its next iteration.
    sleep_ms(worker, 1).await;
    on_all_workers(worker, |_| {
        heap::flush_cache();
        heap::collect_general();
    })
    .await;
    heap::schedule_all_pages();
    purge_scheduled(worker).await;
}

async fn purge_scheduled<R: Role>(worker: &Handle<R>) {
    const SLICE_US: u64 = 250;
    while !purge_for(SLICE_US) {
        sleep_ms(worker, 1).await;
    }
}

/// Returns scheduled pages to the kernel for about `slice_us`. Returns whether none is left.
pub fn purge_for(slice_us: u64) -> bool {
    let until_us = monotonic_us() + slice_us;
    while heap::purge_step() {
        if monotonic_us() > until_us {
            return false;
        }
    }
    true
}
