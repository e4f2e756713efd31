//! Per-client state: subscriptions, watched keys and blocked clients.

pub mod observers;
pub mod pubsub;
mod tickets;
pub mod waiters;
pub mod watch;

use std::borrow::Borrow;
use std::hash::Hash;

/// Removes `key`, and shrinks a table that is then mostly empty. Its memory counts only through the
/// clients that have entries in it.
fn remove_and_shrink<K, Q, V>(table: &mut ahash::HashMap<K, V>, key: &Q)
where
    K: Borrow<Q> + Eq + Hash,
    Q: Eq + Hash + ?Sized,
{
    table.remove(key);
    if table.capacity() > 4 * table.len() + 16 {
        table.shrink_to(2 * table.len());
    }
}
