//! Measures the waits of clients' commands, for the histograms and the command log `wait`.
//!
//! A command waits in one of three places: in its connection's input before it starts, in its task,
//! or with its reply. The event loop measures the first, and the role the others.

use futures_lite::future::poll_once;
use ringfort_net::{Ticks, Token};

use crate::connection::id::ConnectionId;
use crate::connection::state::Connection;
use crate::role::client::Client;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::service::Service;
use crate::stats::command_log::CommandLogKind;
use crate::stats::waits::{CAUSE_NAMES, OpenWait, WaitCause};

impl<R: Service> Server<R> {
    /// Counts a wait of `ns` nanoseconds. Returns whether it is long enough for
    /// [`Server::log_wait`].
    #[inline]
    pub fn count_wait(&mut self, cause: WaitCause, ns: u64) -> bool {
        self.waits_mut().note(cause, ns);
        ns >= self.settings().command_log(CommandLogKind::Wait).threshold
    }

    /// Logs a long wait of `command`. `client` is the ID of one of this worker's clients.
    #[cold]
    pub fn log_wait(&mut self, cause: WaitCause, ns: u64, command: &str, client: u64) {
        let args = vec![CAUSE_NAMES[cause as usize].into(), command.into()];
        let entry = self.add_log_entry(CommandLogKind::Wait, ns / 1000, args, client);
        self.command_logs_mut().name_later(entry, client);
    }

    /// Records a wait that has just ended, of the last command of the connection that `token`
    /// identifies.
    #[inline]
    pub fn note_wait(&mut self, cause: WaitCause, since: Ticks, token: Token) {
        let ns = Ticks::now().since_ns(since);
        if self.count_wait(cause, ns)
            && let Some(index) = self.index_of(token)
            && let Some(connection) = self.connection(index)
        {
            let command = connection.last_command();
            let client = connection.id();
            self.log_wait(cause, ns, command, client);
        }
    }

    /// Starts to measure the wait of the connection's next command.
    #[cold]
    pub(crate) fn open_wait(&mut self, connection: &Connection<R>, cause: WaitCause) {
        let wait = OpenWait {
            cause,
            client: connection.id(),
            position: connection.started_commands(),
            command: connection.last_command(),
            since: Ticks::now(),
        };
        let waits = self.open_waits_mut();
        let index = connection.index().0 as usize;
        if waits.len() <= index {
            waits.resize(index + 1, None);
        }
        waits[index] = Some(wait);
    }

    /// Ends the wait of connection `index`, which is about to run its input or to close. Pass the
    /// result to [`Server::settle_wait`] afterwards.
    #[inline]
    pub(crate) fn end_open_wait(&mut self, index: ConnectionId) -> Option<(OpenWait, Ticks)> {
        let wait = self.open_waits_mut().get_mut(index.0 as usize)?.take()?;
        Some((wait, Ticks::now()))
    }

    /// Records a wait, unless its command is waiting for the same cause again.
    #[cold]
    pub(crate) fn settle_wait(&mut self, index: ConnectionId, (wait, ended): (OpenWait, Ticks)) {
        if let Some(next) = &mut self.open_waits_mut()[index.0 as usize]
            && wait.continues_in(next)
        {
            next.since = wait.since;
            return;
        }
        let ns = ended.since_ns(wait.since);
        if self.count_wait(wait.cause, ns) {
            self.log_wait(wait.cause, ns, wait.command, wait.client);
        }
    }
}

impl<R: Role> Client<R> {
    /// Awaits `future`. If that is not ready at once, records a wait of the client's command.
    pub async fn wait_for<T>(&self, cause: WaitCause, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        if let Some(result) = poll_once(&mut future).await {
            return result;
        }
        let since = Ticks::now();
        let result = future.await;
        if !self.caller.is_primary {
            let token = self.index.token(self.generation);
            self.worker.borrow_mut().server_mut().note_wait(cause, since, token);
        }
        result
    }
}
