//! The tickets of one stripe, which keep a delayed RESTORE from overwriting a newer value.
//!
//! A MIGRATE that gives up cannot recall its RESTORE, which may still be in the network or waiting
//! at the target. So the source first gets a ticket for the key, and its RESTORE runs only if that
//! is still valid. Any write to the key revokes the ticket, including the RESTORE of a later attempt.
//!
//! Unlike a WATCH, a ticket belongs to no connection, because concurrent MIGRATEs share theirs.

use std::collections::HashMap;

use ringfort_store::DatasetCharge;

/// The time after which an unused ticket is dropped, in milliseconds.
const LIFETIME_MS: i64 = 600_000;

/// The approximate memory of a ticket, apart from its key.
const TICKET_BYTES: usize = 96;

#[derive(Debug)]
struct Ticket {
    number: i64,
    /// Unix milliseconds.
    issued_ms: i64,
    _memory: DatasetCharge,
}

#[derive(Debug, Default)]
pub struct Tickets {
    /// By database index and key.
    by_key: HashMap<(usize, Box<[u8]>), Ticket>,
}

impl Tickets {
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Returns the number of the key's ticket, which is `new_number` if it had none. An existing
    /// ticket stays valid, so that a delayed request for one does not disturb a later attempt.
    pub fn issue(&mut self, database: usize, key: &[u8], new_number: i64, now_ms: i64) -> i64 {
        let memory = DatasetCharge::new((TICKET_BYTES + key.len()) as isize);
        let new = Ticket { number: new_number, issued_ms: now_ms, _memory: memory };
        let ticket = self.by_key.entry((database, key.into())).or_insert(new);
        ticket.issued_ms = now_ms;
        ticket.number
    }

    pub fn is_valid(&self, database: usize, key: &[u8], number: i64) -> bool {
        self.by_key.get(&(database, key.into())).is_some_and(|ticket| ticket.number == number)
    }

    pub fn revoke(&mut self, database: usize, key: &[u8]) {
        self.by_key.remove(&(database, key.into()));
    }

    pub fn revoke_all(&mut self, database: usize) {
        self.by_key.retain(|(of_key, _), _| *of_key != database);
    }

    /// Drops the tickets that nobody has asked for in a long time.
    pub fn expire(&mut self, now_ms: i64) {
        self.by_key.retain(|_, ticket| now_ms - ticket.issued_ms < LIFETIME_MS);
        if self.by_key.is_empty() {
            self.by_key.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_shared_until_it_is_revoked() {
        let mut tickets = Tickets::default();
        assert_eq!(tickets.issue(0, b"key", 1, 0), 1);
        assert_eq!(tickets.issue(0, b"key", 2, 0), 1);
        assert_eq!(tickets.issue(1, b"key", 3, 0), 3);
        tickets.revoke(0, b"key");
        assert_eq!(tickets.issue(0, b"key", 4, 0), 4);
        assert!(!tickets.is_valid(0, b"key", 1));
        tickets.revoke_all(0);
        assert!(!tickets.is_valid(0, b"key", 4));
        assert!(tickets.is_valid(1, b"key", 3));
    }

    #[test]
    fn an_unused_ticket_expires() {
        let mut tickets = Tickets::default();
        tickets.issue(0, b"key", 1, 0);
        tickets.issue(0, b"key", 2, 5);
        tickets.expire(LIFETIME_MS);
        assert!(tickets.is_valid(0, b"key", 1));
        tickets.expire(LIFETIME_MS + 5);
        assert!(tickets.is_empty());
    }
}
