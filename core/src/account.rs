//! An account of memory that all threads share, and the reservations that charge it.
//!
//! The caller passes the limit, because most limits follow `maxmemory`.

use std::sync::Arc;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::{Mutex, Notify};

/// Clones are the same account.
#[derive(Clone, Debug, Default)]
pub struct Account(Arc<Balance>);

#[derive(Debug, Default)]
struct Balance {
    bytes: AtomicIsize,
    /// Held by the first request that waits, so that smaller ones cannot starve it.
    queue: Mutex<()>,
    released: Notify,
}

/// Bytes that count in an [`Account`] until this is dropped.
#[derive(Debug)]
pub struct Reservation {
    account: Account,
    bytes: isize,
}

impl Account {
    pub fn bytes(&self) -> usize {
        self.0.bytes.load(Relaxed).max(0) as usize
    }

    /// Reserves `bytes` whatever the balance.
    pub fn charge(&self, bytes: usize) -> Reservation {
        let mut reservation = Reservation { account: self.clone(), bytes: 0 };
        reservation.add(bytes as isize);
        reservation
    }

    /// Like [`Account::reserve`], but returns `None` instead of waiting.
    pub fn try_reserve(&self, bytes: usize, limit_bytes: usize) -> Option<Reservation> {
        let _first = self.0.queue.try_lock().ok()?;
        self.admits(bytes, limit_bytes).then(|| self.charge(bytes))
    }

    /// Waits until `bytes` fit within the limit. More than the limit must wait for an empty account.
    pub async fn reserve(&self, bytes: usize, limit_bytes: usize) -> Reservation {
        let _first = self.0.queue.lock().await;
        while !self.admits(bytes, limit_bytes) {
            self.0.released.notified().await;
        }
        self.charge(bytes)
    }

    fn admits(&self, bytes: usize, limit_bytes: usize) -> bool {
        let reserved_bytes = self.bytes();
        reserved_bytes == 0 || reserved_bytes + bytes <= limit_bytes
    }
}

impl Reservation {
    pub fn bytes(&self) -> isize {
        self.bytes
    }

    /// Changes the reservation by `bytes`, and returns the account's new balance.
    pub fn add(&mut self, bytes: isize) -> isize {
        self.bytes += bytes;
        self.account.0.bytes.fetch_add(bytes, Relaxed) + bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes != 0 {
            self.add(-self.bytes);
            self.account.0.released.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_request_above_the_limit_is_admitted_alone() {
        let account = Account::default();
        let small = account.try_reserve(10, 100).unwrap();
        assert!(account.try_reserve(500, 100).is_none());
        drop(small);
        let large = account.try_reserve(500, 100).unwrap();
        assert!(account.try_reserve(1, 100).is_none());
        drop(large);
        assert_eq!(account.bytes(), 0);
    }

    #[test]
    fn a_waiting_request_is_not_passed_until_it_is_cancelled() {
        let account = Account::default();
        let first = account.try_reserve(60, 100).unwrap();
        let mut waiting = Box::pin(account.reserve(60, 100));
        let mut behind = Box::pin(account.reserve(50, 100));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(behind.as_mut().now_or_never().is_none());
        assert!(account.try_reserve(1, 100).is_none());
        drop(first);
        drop(waiting);
        assert_eq!(behind.now_or_never().unwrap().bytes(), 50);
        assert_eq!(account.bytes(), 0);
    }
}
