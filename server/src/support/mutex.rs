//! Locking without poison handling.

use std::sync::{Mutex, MutexGuard};

/// Locks a mutex. A panic ends the process, so no mutex is ever poisoned.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the process")
}
