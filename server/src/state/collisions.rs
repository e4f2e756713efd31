//! Finds the clients that keep waiting for the same stripes as those of other workers, because they
//! share hot keys.

use ringfort_store::number_set::{NUMBERS_MAX, NumberSet};

use crate::connection::id::ConnectionId;

/// The number of waits that are recorded per period. The first ones are a large enough sample.
const WAITS_MAX: usize = 1024;

/// A stripe is contested if it has caused this many waits in one period, and this fraction of all
/// waits. A preempted lock holder causes a burst of waits too, but only one per client, so the
/// clients must also have waited twice on average.
const CONTESTED_WAITS_MIN: usize = 16;
const CONTESTED_FRACTION_MIN: f64 = 0.1;

/// One worker's waits for briefly held locks.
#[derive(Debug, Default)]
pub(crate) struct Collisions {
    /// The waits of the current period, each with its stripe.
    waits: Vec<(ConnectionId, u8)>,
    /// The clients that have waited for a contested stripe in the last period.
    clients: Vec<ConnectionId>,
}

impl Collisions {
    pub(crate) fn note(&mut self, client: ConnectionId, stripe: usize) {
        if self.waits.len() < WAITS_MAX {
            self.waits.push((client, stripe as u8));
        }
    }

    /// Ends a period, and returns its contested stripes.
    pub(crate) fn end_period(&mut self) -> NumberSet {
        let waits = std::mem::take(&mut self.waits);
        let mut by_stripe = [0; NUMBERS_MAX];
        waits.iter().for_each(|(_, stripe)| by_stripe[usize::from(*stripe)] += 1);
        let waits_min =
            CONTESTED_WAITS_MIN.max((waits.len() as f64 * CONTESTED_FRACTION_MIN) as usize);
        let mut contested = NumberSet::default();
        self.clients = Vec::new();
        for stripe in (0..NUMBERS_MAX).filter(|stripe| by_stripe[*stripe] >= waits_min) {
            let mut clients = Vec::new();
            for (client, _) in waits.iter().filter(|(_, own)| usize::from(*own) == stripe) {
                if !clients.contains(client) {
                    clients.push(*client);
                }
            }
            if by_stripe[stripe] >= 2 * clients.len() {
                contested.insert(stripe);
                self.clients.append(&mut clients);
            }
        }
        contested
    }

    pub(crate) fn has_collided(&self, client: ConnectionId) -> bool {
        self.clients.contains(&client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_waits_for_one_stripe_count() {
        let mut collisions = Collisions::default();
        for round in 0..20 {
            collisions.note(ConnectionId(1), 7);
            collisions.note(ConnectionId(2), 100 + round);
            collisions.note(ConnectionId(10 + round as u32), 9);
        }
        assert_eq!(collisions.end_period(), NumberSet::of(7));
        let collided = [1, 2, 10].map(|client| collisions.has_collided(ConnectionId(client)));
        assert_eq!(collided, [true, false, false]);
        assert!(collisions.end_period().is_empty() && !collisions.has_collided(ConnectionId(1)));
    }
}
