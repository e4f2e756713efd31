//! FIFO queues of the clients blocked on the keys of one stripe (BLPOP etc.).
//!
//! The queues hold only IDs. The clients, their commands and their timeouts are kept elsewhere.

use std::collections::{BTreeMap, VecDeque};

use ahash::HashMap;

use super::remove_and_shrink;

/// The ID of a blocked client, unique within the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Waiter(pub u64);

impl Waiter {
    /// Creates the ID of the client with this sequence number. It includes whether a deletion of the
    /// key ends the wait, so that the others need not be looked up when a key is missing.
    pub fn new(number: u64, awaits_deletion: bool) -> Waiter {
        Waiter(number << 1 | u64::from(awaits_deletion))
    }

    pub fn awaits_deletion(self) -> bool {
        self.0 & 1 == 1
    }
}

/// A key that clients are blocked on, with its database index.
pub type WaitedKey = (usize, Box<[u8]>);

/// The queues of blocked clients for one stripe.
#[derive(Debug, Default)]
pub struct Waiters {
    /// The clients blocked on each key, in arrival order. Indexed by database, then by key, so that
    /// a write can look up its key without copying it. No queue is empty.
    queues: BTreeMap<usize, HashMap<Box<[u8]>, VecDeque<Waiter>>>,
}

impl Waiters {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Returns the number of keys that have blocked clients.
    pub fn keys(&self) -> usize {
        self.queues.values().map(HashMap::len).sum()
    }

    /// Appends a client to the queue of clients blocked on `key`. A client that is already queued
    /// keeps its position.
    pub fn add(&mut self, database: usize, key: &[u8], waiter: Waiter) {
        let queue = self.queues.entry(database).or_default().entry(key.into()).or_default();
        if !queue.contains(&waiter) {
            queue.push_back(waiter);
        }
    }

    pub fn remove(&mut self, database: usize, key: &[u8], waiter: Waiter) {
        let Some(keys) = self.queues.get_mut(&database) else { return };
        let Some(queue) = keys.get_mut(key) else { return };
        queue.retain(|other| *other != waiter);
        if queue.is_empty() {
            remove_and_shrink(keys, key);
        }
        if keys.is_empty() {
            self.queues.remove(&database);
        }
    }

    fn queue(&self, database: usize, key: &[u8]) -> Option<&VecDeque<Waiter>> {
        self.queues.get(&database)?.get(key)
    }

    /// Returns the clients blocked on `key`, in arrival order.
    pub fn of_key(&self, database: usize, key: &[u8]) -> Vec<Waiter> {
        self.queue(database, key).map(|queue| queue.iter().copied().collect()).unwrap_or_default()
    }

    /// Returns whether any client is blocked on `key`.
    pub fn has(&self, database: usize, key: &[u8]) -> bool {
        self.queue(database, key).is_some()
    }

    /// Returns the keys in `database` that have blocked clients.
    pub fn keys_of(&self, database: usize) -> Vec<WaitedKey> {
        let keys = self.queues.get(&database).into_iter().flat_map(HashMap::keys);
        keys.map(|key| (database, key.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_of_a_key_keep_their_order() {
        let mut waiters = Waiters::default();
        for waiter in [3, 1, 2, 1] {
            waiters.add(0, b"k", Waiter(waiter));
        }
        assert_eq!(waiters.of_key(0, b"k"), [3, 1, 2].map(Waiter));
        assert!(waiters.of_key(1, b"k").is_empty());
        waiters.remove(0, b"k", Waiter(1));
        assert_eq!(waiters.of_key(0, b"k"), [3, 2].map(Waiter));
        waiters.remove(0, b"k", Waiter(3));
        waiters.remove(0, b"k", Waiter(2));
        waiters.remove(0, b"k", Waiter(2));
        assert!(waiters.is_empty());
    }

    #[test]
    fn only_keys_with_waiters_are_listed() {
        let mut waiters = Waiters::default();
        waiters.add(0, b"a", Waiter(1));
        waiters.add(2, b"b", Waiter(1));
        assert!(waiters.has(0, b"a") && !waiters.has(0, b"b") && !waiters.has(1, b"a"));
        assert_eq!(
            (waiters.keys_of(2), waiters.keys_of(1)),
            (vec![(2, Box::from(&b"b"[..]))], vec![])
        );
    }
}
