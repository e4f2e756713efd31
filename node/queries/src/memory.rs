//! Counts the memory of the running queries, and refuses it beyond a limit.

use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use ringfort_core::account::{Account, Reservation};
use ringfort_core::command::growth::UNRESERVED_BYTES_MAX;
use ringfort_resp::error::Error;
use ringfort_server::lock;

pub const NO_ROOM: Error =
    Error::new("OOM the query needs more memory than 'maxmemory' leaves for it");

/// The memory of one query, which is the sum of its [`Charge`]s.
pub struct QueryMemory {
    all_bytes_max: AtomicIsize,
    /// `None` once the query has been refused: it is about to free its memory, and other queries must
    /// not fail because of it meanwhile.
    reservation: Mutex<Option<Reservation>>,
}

/// A part of a query's memory, which counts until this is dropped.
pub struct Charge {
    memory: Arc<QueryMemory>,
    bytes: AtomicIsize,
}

impl QueryMemory {
    /// Has no limit at first.
    pub fn new(account: &Account) -> Arc<QueryMemory> {
        Arc::new(QueryMemory {
            all_bytes_max: AtomicIsize::new(isize::MAX),
            reservation: Mutex::new(Some(account.charge(0))),
        })
    }

    /// Changes the limit, which follows the node's free memory.
    pub fn set_limit(&self, all_bytes_max: isize) {
        self.all_bytes_max.store(all_bytes_max, Relaxed);
    }

    fn add(&self, growth: isize) -> Result<(), Error> {
        let mut own = lock(&self.reservation);
        let reservation = own.as_mut().ok_or(NO_ROOM)?;
        let all_bytes = reservation.add(growth);
        // A small query does not fail because of the others.
        if growth > 0
            && reservation.bytes() > UNRESERVED_BYTES_MAX as isize
            && all_bytes > self.all_bytes_max.load(Relaxed)
        {
            *own = None;
            return Err(NO_ROOM);
        }
        Ok(())
    }
}

impl Charge {
    pub fn new(memory: &Arc<QueryMemory>) -> Charge {
        Charge { memory: Arc::clone(memory), bytes: AtomicIsize::new(0) }
    }

    /// Counts `bytes` in place of the earlier number. If that is too much, it fails, and so do all
    /// later calls for the query.
    pub fn set(&self, bytes: isize) -> Result<(), Error> {
        self.memory.add(bytes - self.bytes.swap(bytes, Relaxed))
    }

    /// Counts nothing any more.
    pub fn clear(&self) {
        // A query that has been refused counts nothing already.
        let _ = self.set(0);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: isize = 1 << 20;

    /// Regression: two queries that fit one at a time both failed.
    #[test]
    fn a_refused_query_leaves_its_memory_to_the_others_at_once() {
        let account = Account::default();
        let [first, second] = [(); 2].map(|()| QueryMemory::new(&account));
        first.set_limit(10 * MIB);
        second.set_limit(10 * MIB);
        let rows = Charge::new(&first);
        let merged = Charge::new(&first);
        let other = Charge::new(&second);
        assert_eq!(rows.set(4 * MIB), Ok(()));
        assert_eq!(other.set(5 * MIB), Ok(()));
        assert_eq!(merged.set(2 * MIB), Err(NO_ROOM));
        assert_eq!(other.set(10 * MIB), Ok(()));
        assert_eq!(rows.set(MIB), Err(NO_ROOM), "a refusal is final");
        drop((rows, merged, other));
        assert_eq!(account.bytes(), 0);
    }
}
