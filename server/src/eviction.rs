//! `maxmemory-clients`: when the clients of the node together hold more memory, those that hold most are closed.
//!
//! Each core weighs its own clients with its periodic work and publishes their sum and the largest; the core
//! that has the node's largest client closes it, until the rest fits. A client that sends a lot is looked at in between,
//! before its command runs: afterwards the memory is free again, and nothing would have come of the limit.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;

use crate::connection::Connection;
use crate::role::Role;
use crate::server::Server;

/// A client with less than this waits for the periodic work to be weighed, in bytes.
const LARGE_BYTES: usize = 1 << 16;

/// Weighs this core's clients, and closes what is too much for the node.
pub fn evict_clients<R: Role>(role: &mut R) {
    let server = role.server_mut();
    let limit = server.settings.client_bytes_max;
    if limit == 0 {
        server.publish_client_bytes(0, 0);
        return;
    }
    let mut clients: Vec<(usize, u32)> = Vec::new();
    for connection in server.connections_mut().filter(|connection| may_be_evicted(connection)) {
        connection.weighed_bytes = connection.memory_bytes();
        clients.push((connection.weighed_bytes, connection.index()));
    }
    clients.sort_unstable_by_key(|client| Reverse(*client));
    let mut own_bytes: usize = clients.iter().map(|(bytes, _)| bytes).sum();
    let mut candidates = clients.into_iter().peekable();
    let others = || server.shared.cores.iter().enumerate().filter(|(core, _)| *core != server.id);
    let elsewhere: u64 = others().map(|(_, core)| core.clients_bytes.load(Relaxed)).sum();
    let largest_elsewhere = others().map(|(_, core)| core.largest_client_bytes.load(Relaxed)).max();
    while elsewhere + own_bytes as u64 > limit
        && let Some((bytes, index)) =
            candidates.next_if(|(bytes, _)| *bytes as u64 >= largest_elsewhere.unwrap_or_default())
    {
        own_bytes -= bytes;
        evict_client(role, index);
    }
    let largest = candidates.peek().map_or(0, |(bytes, _)| *bytes);
    role.server().publish_client_bytes(own_bytes, largest);
}

fn evict_client<R: Role>(role: &mut R, index: u32) {
    let server = role.server_mut();
    if let Some(connection) = server.connection(index) {
        crate::notice!("Evicting client id={} addr={}", connection.id, connection.peer);
        server.stats.evicted_clients += 1;
    }
    role.close_connection(index);
}

/// Whether a client with so many bytes of input or of invalidations seems to be too much for the node, going by what all
/// held when they were weighed.
pub fn seems_too_much<R: Role>(
    server: &Server<R>,
    connection: &Connection<R>,
    bytes: usize,
) -> bool {
    let limit = server.settings.client_bytes_max;
    if limit == 0 || bytes < LARGE_BYTES || !may_be_evicted(connection) {
        return false;
    }
    let weighed = server.shared.cores.iter().map(|core| core.clients_bytes.load(Relaxed));
    let grown = connection.memory_bytes().saturating_sub(connection.weighed_bytes);
    weighed.sum::<u64>() + grown as u64 > limit
}

impl<R: Role> Server<R> {
    fn publish_client_bytes(&self, all: usize, largest: usize) {
        let counters = &self.shared.cores[self.id];
        counters.clients_bytes.store(all as u64, Relaxed);
        counters.largest_client_bytes.store(largest as u64, Relaxed);
    }
}

/// Replicas, links and clients that asked for it stay, and are not counted.
fn may_be_evicted<R: Role>(connection: &Connection<R>) -> bool {
    !connection.session.no_evict && connection.purpose.is_client()
}
