//! Keeps the cursors of a process, and frees them outside its workers.

use std::sync::atomic::{AtomicU64, Ordering};

use ringfort_core::account::Account;
use ringfort_net::clock::wall_clock_ms;
use ringfort_search::cursors::Cursors;
use ringfort_search::schema::Definition;
use ringfort_server::Role;
use ringfort_server::tasks::blocking;

/// The state that the workers of a process share.
pub struct Queries {
    pub cursors: Cursors,
    next_cursor: AtomicU64,
    pub(crate) running: Account,
}

impl Default for Queries {
    fn default() -> Queries {
        // A cursor's number is unlikely to be one from before a restart, and is exact as a double.
        let next_cursor = AtomicU64::new((wall_clock_ms() as u64) << 10 | 1);
        Queries { cursors: Cursors::default(), next_cursor, running: Account::default() }
    }
}

impl Queries {
    /// Returns the memory of the queries that are running on other threads.
    #[inline]
    pub fn running_bytes(&self) -> u64 {
        self.running.bytes() as u64
    }

    pub(crate) fn new_cursor_id(&self) -> u64 {
        self.next_cursor.fetch_add(1, Ordering::Relaxed)
    }

    /// Frees the cursors that have been idle for too long, or whose index is not `is_defined`.
    pub fn drop_obsolete_cursors<R: Role>(
        &self,
        role: &mut R,
        is_defined: impl Fn(&Definition) -> bool,
    ) {
        let obsolete = self.cursors.take_obsolete(role.server().now().mono_ms(), is_defined);
        if !obsolete.is_empty() {
            Queries::free(role, obsolete);
        }
    }

    /// Drops `cursors` on another thread, because each may be the last to have a snapshot.
    pub fn free<R: Role>(role: &mut R, cursors: impl Send + 'static) {
        let worker = role.server().handle();
        role.server_mut().spawn(async move { _ = blocking(&worker, move || drop(cursors)).await });
    }
}
