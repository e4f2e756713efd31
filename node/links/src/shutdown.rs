//! Ends the link to the primary before a shutdown stores the data, so that the files have every
//! write that has arrived.

use ringfort_server::Handle;
use ringfort_server::tasks::AsyncMutexGuard;

use crate::role::close_link;
use crate::synchronous::driver::{reopen_link, step_locked};
use crate::{Context, LinksShared};

/// Keeps the primary and elections from changing the log and its ID while the data is stored. The
/// caller pauses the writes of clients.
pub struct ClosedLink<'a> {
    /// A candidate that won its election meanwhile would append to its log, so role changes wait.
    _role_changes: AsyncMutexGuard<'a>,
    had_link: bool,
}

impl<'a> ClosedLink<'a> {
    /// Blocks role changes, and closes the link once it has applied the commands that have arrived.
    pub async fn begin(cx: &Handle<impl Context>, shared: &'a LinksShared) -> ClosedLink<'a> {
        let role_changes = shared.role_changes.lock().await;
        let had_link = shared.follower().is_following();
        // Holding the link is not enough, because a handshake can change the replication ID.
        close_link(cx).await;
        ClosedLink { _role_changes: role_changes, had_link }
    }

    /// Lets the node continue after a failed shutdown.
    pub async fn reopen(self, cx: &Handle<impl Context>) {
        if self.had_link {
            reopen_link(cx).await;
        }
    }

    /// Records that a synchronous member's stored data is exactly its log, so that it can vote
    /// after its restart. The process must exit next.
    pub async fn seal(self, cx: &Handle<impl Context>) {
        cx.borrow().history().log.seal();
        step_locked(cx, |machine, facts| machine.handle_shutdown(facts)).await;
    }
}
