//! A worker's part in balancing connections: it publishes its load, and moves clients when told to.
//! Worker 0 also runs the [`Balancer`].

use ringfort_sort::ColdSort;

use crate::connection::id::ConnectionId;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::state::balancer::{Balancer, Load, Order, PERIOD_US};
use crate::stats::counters::ServerStats;
use crate::support::mutex::lock;

/// The maximum number of clients that one order moves, because moving delays the worker's other
/// clients.
const MOVED_CLIENTS_MAX: usize = 256;
/// The multiplier of Fibonacci hashing, which scatters consecutive client IDs.
const SHUFFLE_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Debug, Default)]
pub(crate) struct Balancing {
    /// The start of the current period in monotonic microseconds, and the counters at that time.
    started_us: u64,
    at_start: ServerStats,
    balancer: Balancer,
}

impl Balancing {
    /// Called in the periodic maintenance, after the worker's CPU time has been sampled.
    pub(crate) fn run<R: Role>(&mut self, role: &mut R) {
        let server = role.server_mut();
        if !R::MOVES_CLIENTS || server.workers() == 1 {
            return;
        }
        let now_us = server.now().mono_us;
        let is_period_over = now_us - self.started_us >= PERIOD_US;
        if is_period_over {
            // A moving client's socket is not read, so a client that needs more input to become
            // idle would wait forever. Cancel the moves that have not finished by now.
            server.cancel_moves();
            let contested = server.collisions_mut().end_period();
            let load = Load::between(
                &self.at_start,
                server.stats(),
                contested,
                now_us - self.started_us,
                now_us,
            );
            *lock(&server.shared().workers[server.id()].load) = load;
            self.started_us = now_us;
            self.at_start = *server.stats();
        }
        if server.shuffles_clients() {
            let from = server.id();
            let fractions = vec![((from + 1) % server.workers(), 1.0)];
            move_clients(server, &Order { from, fractions, only_colliding: false }, 0);
        } else if is_period_over && server.id() == 0 && server.settings().balances_connections {
            let workers = &server.shared().workers[..server.workers()];
            let loads: Vec<Load> = workers.iter().map(|worker| *lock(&worker.load)).collect();
            for order in self.balancer.plan(&loads, now_us) {
                let active_since_ms = (now_us - PERIOD_US) / 1000;
                role.post(order.from, move |role| {
                    move_clients(role.server_mut(), &order, active_since_ms)
                });
            }
        }
    }
}

/// Starts to move the ordered fractions of the clients that have been active since
/// `active_since_ms`.
fn move_clients<R: Role>(server: &mut Server<R>, order: &Order, active_since_ms: u64) {
    let fractions = &order.fractions;
    server.cancel_moves();
    let connections = server.connections().iter();
    let active = connections.filter(|(_, connection)| {
        connection.active_ms() >= active_since_ms && connection.is_movable()
    });
    let eligible = active
        .filter(|(index, _)| !order.only_colliding || server.collisions().has_collided(*index));
    let mut clients: Vec<(ConnectionId, u64)> =
        eligible.map(|(index, connection)| (index, connection.id())).collect();
    // The cost of a client is unknown, so two demanding clients may move together. Choosing in a
    // different pseudo-random order each time separates them eventually.
    let salt = server.now().mono_us;
    clients.cold_sort_by_key(|(_, id)| (id ^ salt).wrapping_mul(SHUFFLE_MULTIPLIER));
    let counts = client_counts(fractions, clients.len());
    let targets = fractions.iter().zip(counts).flat_map(|((to, _), n)| std::iter::repeat_n(*to, n));
    clients.into_iter().zip(targets).for_each(|((index, _), to)| server.begin_move(index, to));
}

/// Converts fractions of `clients` to numbers. The last client moves only if all are to move.
fn client_counts(fractions: &[(usize, f64)], clients: usize) -> Vec<usize> {
    let total: f64 = fractions.iter().map(|(_, fraction)| fraction).sum();
    let moved = (total * clients as f64).round() as usize;
    let moved = moved.min(clients.saturating_sub(usize::from(total < 1.0))).min(MOVED_CLIENTS_MAX);
    let mut fraction_so_far = 0.0;
    let mut count_so_far = 0;
    let count = |(_, fraction): &(usize, f64)| {
        fraction_so_far += fraction;
        let count = (fraction_so_far / total * moved as f64).round() as usize - count_so_far;
        count_so_far += count;
        count
    };
    fractions.iter().map(count).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fractions_become_whole_clients() {
        let quarters = [(1, 0.25), (2, 0.25), (3, 0.25)];
        assert_eq!(client_counts(&quarters, 8), [2, 2, 2]);
        assert_eq!(client_counts(&quarters, 2), [0, 1, 0]);
        assert_eq!(client_counts(&quarters, 1), [0, 0, 0], "moving the only client gains nothing");
        assert_eq!(client_counts(&quarters, 10_000).iter().sum::<usize>(), MOVED_CLIENTS_MAX);
        assert_eq!(client_counts(&[(1, 1.0)], 1), [1]);
        assert_eq!(client_counts(&[(1, 1.0)], 0), [0]);
    }
}
