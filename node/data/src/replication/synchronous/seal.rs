//! Records at shutdown that a member's stored data is exactly its log, so that it can vote after
//! its restart.

use ringfort_server::tasks::AsyncMutexGuard;

use crate::replication::role::close_link;
use crate::replication::synchronous::driver::{reopen_link, step_locked};
use crate::shared::Shared;
use crate::worker::WorkerHandle;

/// Keeps the log and its ID unchanged while the data is stored. The caller must have paused writes.
pub struct PendingSeal<'a> {
    /// A candidate that won its election meanwhile would append to its log.
    _role_changes: AsyncMutexGuard<'a>,
    had_link: bool,
}

impl<'a> PendingSeal<'a> {
    pub async fn begin(worker: &WorkerHandle, shared: &'a Shared) -> PendingSeal<'a> {
        let _role_changes = shared.replication.role_changes.lock().await;
        let had_link = shared.replication.follower().is_following();
        // Holding the link is not enough, because a handshake can change the replication ID.
        close_link(worker).await;
        PendingSeal { _role_changes, had_link }
    }

    /// Lets the node continue after a failed shutdown.
    pub async fn cancel(self, worker: &WorkerHandle) {
        if self.had_link {
            reopen_link(worker).await;
        }
    }

    pub async fn store(self, worker: &WorkerHandle) {
        step_locked(worker, |machine, facts| machine.handle_shutdown(facts)).await;
    }
}
