//! `maxmemory-clients`: when all clients together use more memory, the largest ones are closed.
//!
//! Each worker measures its own clients during maintenance and publishes their sum and the largest.
//! Only the worker with the node's largest client evicts, so that two workers never close clients
//! for the same excess. When the next client is on another worker, it asks that worker to continue.
//! A client that sends a lot is also checked before its command runs, because afterwards the memory
//! is free again and the limit would have had no effect.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use ringfort_sort::ColdSort;

use crate::connection::id::ConnectionId;
use crate::connection::state::Connection;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::tasks::{Handle, on_all_workers, on_worker};

/// A client with fewer buffered bytes than this is measured for `maxmemory-clients` only during
/// periodic maintenance. Larger ones are checked as they grow.
const LARGE_BYTES: usize = 1 << 16;

/// Starts evicting clients if the node is over `maxmemory-clients`. Other workers may finish the
/// job later.
pub fn evict_clients<R: Role>(role: &mut R) {
    if let Some(worker) = evict_own_clients(role) {
        role.post(worker, evict_clients);
    }
}

/// Evicts clients on all workers, and returns once the rest fit `maxmemory-clients`.
pub async fn enforce_client_limit<R: Role>(worker: &Handle<R>) {
    // The published sums are stale if the limit has just been set, so all workers measure first.
    on_all_workers(worker, |role| drop(measure_and_publish(role.server_mut()))).await;
    let mut next = Some(worker.borrow().server().id());
    while let Some(id) = next {
        next = on_worker(worker, id, evict_own_clients).await;
    }
}

/// Closes this worker's clients while they are the node's largest and the node is over
/// `maxmemory-clients`. Returns the worker that has to continue, if any.
fn evict_own_clients<R: Role>(role: &mut R) -> Option<usize> {
    let server = role.server_mut();
    let limit = server.settings().client_bytes_max;
    let own = server.id();
    let mut clients = measure_and_publish(server);
    if limit == 0 {
        return None;
    }
    let others = || server.shared().workers.iter().enumerate().filter(|(worker, _)| *worker != own);
    // The worker's number breaks ties.
    let largest_elsewhere = others()
        .map(|(worker, counters)| (counters.largest_client_bytes.load(Acquire), worker))
        .max();
    let elsewhere: u64 = others().map(|(_, counters)| counters.clients_bytes.load(Relaxed)).sum();
    let mut own_bytes: usize = clients.iter().map(|(bytes, _)| bytes).sum();
    let is_over = |own_bytes: usize| elsewhere + own_bytes as u64 > limit;
    if !is_over(own_bytes) {
        return None;
    }
    clients.cold_sort_by_key(|client| Reverse(*client));
    let mut candidates = clients.into_iter().peekable();
    while is_over(own_bytes)
        && let Some((bytes, index)) =
            candidates.next_if(|(bytes, _)| Some((*bytes as u64, own)) > largest_elsewhere)
    {
        own_bytes -= bytes;
        evict_client(role, index);
    }
    let largest = candidates.peek().map_or(0, |(bytes, _)| *bytes);
    role.server().publish_client_bytes(own_bytes, largest);
    largest_elsewhere
        .filter(|(bytes, _)| *bytes > 0 && is_over(own_bytes))
        .map(|(_, worker)| worker)
}

/// Measures the memory of this worker's clients and publishes the totals. Returns the size and
/// index of each client that counts toward `maxmemory-clients`.
fn measure_and_publish<R: Role>(server: &mut Server<R>) -> Vec<(usize, ConnectionId)> {
    let mut clients = Vec::new();
    if server.settings().client_bytes_max > 0 {
        // A client over its hard output limit is closed in this iteration anyway. Counting it would
        // cost another client its connection.
        let is_closing = |connection: &Connection<R>| {
            connection.output_memory_bytes() > server.settings().reply_bytes_max(connection)
        };
        let counted = server
            .connections()
            .iter()
            .filter(|(_, connection)| may_be_evicted(connection) && !is_closing(connection));
        clients
            .extend(counted.map(|(_, connection)| (connection.memory_bytes(), connection.index())));
    }
    for &(bytes, index) in &clients {
        if let Some(connection) = server.connection(index) {
            connection.set_measured_bytes(bytes);
        }
    }
    let sizes = || clients.iter().map(|(bytes, _)| *bytes);
    server.publish_client_bytes(sizes().sum(), sizes().max().unwrap_or(0));
    clients
}

/// Closes this worker's stalled clients, the largest first, until they have freed `bytes`.
pub fn evict_stalled_clients<R: Role>(role: &mut R, mut bytes: usize) {
    if bytes == 0 {
        return;
    }
    let now_ms = role.server().now().mono_ms();
    let connections = role.server().connections().iter();
    let mut stalled: Vec<_> = connections
        .filter(|(_, connection)| may_be_evicted(connection))
        .map(|(_, connection)| (connection.stalled_bytes(now_ms), connection.index()))
        .filter(|(stalled_bytes, _)| *stalled_bytes >= LARGE_BYTES)
        .collect();
    stalled.cold_sort_by_key(|client| *client);
    while bytes > 0
        && let Some((stalled_bytes, index)) = stalled.pop()
    {
        bytes = bytes.saturating_sub(stalled_bytes);
        evict_client(role, index);
    }
}

fn evict_client<R: Role>(role: &mut R, index: ConnectionId) {
    let server = role.server_mut();
    if let Some(connection) = server.connection(index) {
        crate::notice!("Evicting client id={} addr={}", connection.id(), connection.peer());
        server.stats_mut().evicted_clients += 1;
    }
    role.close_connection(index);
}

/// Returns whether a client with `bytes` of pending input or invalidations probably puts the node
/// over `maxmemory-clients`, based on the last measurements.
pub fn may_exceed_client_limit<R: Role>(
    server: &Server<R>,
    connection: &Connection<R>,
    bytes: usize,
) -> bool {
    let limit = server.settings().client_bytes_max;
    if limit == 0 || bytes < LARGE_BYTES || !may_be_evicted(connection) {
        return false;
    }
    let measured = server.shared().workers.iter().map(|worker| worker.clients_bytes.load(Relaxed));
    let grown = connection.memory_bytes().saturating_sub(connection.measured_bytes());
    measured.sum::<u64>() + grown as u64 > limit
}

/// Adds the growth of a client with much output to this worker's published client memory, and
/// returns whether the node now seems over `maxmemory-clients`.
///
/// Between two maintenance ticks, many clients that each stay below the limit could otherwise push
/// keys out of a cache.
#[inline]
pub fn count_output<R: Role>(server: &Server<R>, connection: &mut Connection<R>) -> bool {
    let limit = server.settings().client_bytes_max;
    if limit == 0 || connection.waiting_output_bytes() < LARGE_BYTES || !may_be_evicted(connection)
    {
        return false;
    }
    let grown = connection.memory_bytes().saturating_sub(connection.measured_bytes());
    connection.set_measured_bytes(connection.measured_bytes() + grown);
    let workers = &server.shared().workers;
    workers[server.id()].clients_bytes.fetch_add(grown as u64, Relaxed);
    // Publish the client's size too, or another worker would mistake one of its own clients for the
    // largest.
    workers[server.id()]
        .largest_client_bytes
        .fetch_max(connection.measured_bytes() as u64, Release);
    grown > 0
        && workers.iter().map(|worker| worker.clients_bytes.load(Relaxed)).sum::<u64>() > limit
}

impl<R: Role> Server<R> {
    fn publish_client_bytes(&self, all: usize, largest: usize) {
        let counters = &self.shared().workers[self.id()];
        counters.clients_bytes.store(all as u64, Relaxed);
        // A worker that sees the new largest client may start evicting, so it must see the new sum.
        counters.largest_client_bytes.store(largest as u64, Release);
    }
}

/// Returns whether a connection counts toward `maxmemory-clients` and can be evicted. Replicas,
/// links and CLIENT NO-EVICT clients are exempt.
fn may_be_evicted<R: Role>(connection: &Connection<R>) -> bool {
    !connection.session().no_evict && connection.kind().is_client()
}
