//! The client handle of a command that runs as a task: a copy of the session state that it needs,
//! and access to its connection.

use std::rc::Rc;
use std::sync::Arc;

use futures_util::FutureExt;
use ringfort_acl::User;
use ringfort_core::keyspace::keys::Caller;
use ringfort_resp::error::Error;
use ringfort_resp::{Protocol, Reply};

use super::long_reply::{LongReply, is_long};
use crate::connection::id::ConnectionId;
use crate::connection::state::{Connection, Wait};
use crate::role::operations::Role;
use crate::role::service::Flow;
use crate::role::tasks::Handle;

/// A handle to the client whose command runs as an async task: a copy of its session state, and
/// access to its connection.
pub struct Client<R: Role> {
    /// The worker that owns the connection.
    pub worker: Handle<R>,
    pub index: ConnectionId,
    pub generation: u32,
    /// The client ID.
    pub id: u64,
    pub database: usize,
    pub protocol: Protocol,
    pub caller: Caller,
    /// The user whose permissions apply to the task, even after a disconnect. `None` if no ACL
    /// applies.
    pub user: Option<Arc<User>>,
    /// The time that the client's command runs with, in milliseconds since the Unix epoch. It is
    /// one value for the whole command or transaction.
    pub now: i64,
    /// Whether the client's command runs inside a transaction or script.
    pub inside: bool,
}

impl<R: Role> Clone for Client<R> {
    fn clone(&self) -> Self {
        Client { worker: Rc::clone(&self.worker), user: self.user.clone(), ..*self }
    }
}

impl<R: Role> Client<R> {
    /// Returns the client's user, or `None` if it is unrestricted.
    pub fn restricted_user(&self) -> Option<&Arc<User>> {
        self.user.as_ref().filter(|user| user.is_restricted())
    }

    /// Reloads the client's user, to pick up AUTH and ACL changes.
    pub fn renew_user(&mut self) {
        let of_session = self.with_connection(|_, connection| connection.session().user().cloned());
        let worker = self.worker.borrow();
        self.user = of_session.unwrap_or_else(|| {
            self.user.as_ref().map(|user| worker.server().settings().current_user(user))
        });
    }

    /// Encodes a reply in this client's protocol version.
    pub fn reply(&self, write: impl FnOnce(&mut Reply)) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(&mut Reply::new(&mut bytes, self.protocol));
        bytes
    }

    /// Returns a sender for a reply in parts. It must not be used inside a transaction or script.
    pub fn long_reply(&self) -> LongReply<R> {
        LongReply {
            worker: Rc::clone(&self.worker),
            index: self.index,
            generation: self.generation,
        }
    }

    /// Encodes an error reply, and counts it in the error statistics.
    pub fn error(&self, error: Error) -> Vec<u8> {
        self.worker.borrow_mut().server_mut().command_stats_mut().error(error.0.as_bytes());
        self.reply(|reply| reply.error(&error))
    }

    /// Runs `work` on the client's connection. Returns `None` if it has been closed.
    pub fn with_connection<T>(
        &self,
        work: impl FnOnce(&mut R, &mut Connection<R>) -> T,
    ) -> Option<T> {
        let mut worker = self.worker.borrow_mut();
        worker.server_mut().connection_of(self.index, self.generation)?;
        let mut connection = worker.server_mut().take_connection(self.index)?;
        let result = work(&mut worker, &mut connection);
        worker.server_mut().put_connection(self.index, connection);
        Some(result)
    }

    /// Closes the connection if the client has shut down its sending side, as Redis does, so its
    /// later commands never run. Call this before a wait that may never end.
    pub fn close_if_ended(&self) {
        if self.with_connection(|_, connection| connection.has_ended()) == Some(true) {
            self.worker.borrow_mut().close_connection(self.index);
        }
    }
}

/// Starts a task that replies to the connection's current command. Further input is processed after
/// the reply.
pub fn start_task<R: Role, F, T>(
    role: &mut R,
    index: ConnectionId,
    connection: &mut Connection<R>,
    task: F,
) -> Flow
where
    F: FnOnce(Client<R>) -> T,
    T: Future<Output = Vec<u8>> + 'static,
{
    let server = role.server_mut();

    let worker = server.handle();
    let generation = server.generation(index);
    let future = task(Client {
        worker: Rc::clone(&worker),
        index,
        generation,
        id: connection.id(),
        database: connection.session().database,
        protocol: connection.session().protocol,
        caller: connection.session().caller,
        user: connection.session().user().cloned(),
        now: server.now().wall_ms,
        inside: false,
    });
    // An async block would hold the future twice: as a capture, and while it awaits it.
    server.spawn(future.map(move |reply| {
        let role = &mut *worker.borrow_mut();
        match is_long(role, &reply) {
            true => finish_in_parts(role, index, generation, reply),
            false => finish(role, index, generation, &reply),
        }
    }));
    Flow::Taken(Wait::Task)
}

/// Delivers a task's reply to its waiting connection, and resumes that connection's input.
fn finish<R: Role>(role: &mut R, index: ConnectionId, generation: u32, reply: &[u8]) {
    let server = role.server_mut();
    let Some(connection) = server.connection_of(index, generation) else {
        return;
    };
    debug_assert_eq!(connection.wait(), Wait::Task);
    connection.write_invalidations();
    connection.end_task();
    if connection.take_wants_reply() {
        connection.reply_buffer().extend_from_slice(reply);
    }
    connection.release_pushes();
    connection.write_invalidations();
    server.connections_mut().resume(index);
}

#[cold]
fn finish_in_parts<R: Role>(role: &mut R, index: ConnectionId, generation: u32, reply: Vec<u8>) {
    let worker = role.server().handle();
    role.server_mut().spawn(async move {
        let rest = LongReply { worker: Rc::clone(&worker), index, generation }.end(reply).await;
        finish(&mut *worker.borrow_mut(), index, generation, &rest);
    });
}
