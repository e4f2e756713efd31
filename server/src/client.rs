//! The client of a task: what a command that several cores take part in needs to know of its connection.

use std::rc::Rc;
use std::sync::Arc;

use futures_util::FutureExt;
use ringfort_core::acl::User;
use ringfort_core::error::Error;
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::resp::{Protocol, Reply};

use crate::connection::{Connection, Wait};
use crate::dispatch::Flow;
use crate::eviction;
use crate::role::Role;
use crate::tasks::Handle;

/// A connection whose command runs as a task.
pub struct Client<R: Role> {
    /// The connection's core.
    pub core: Handle<R>,
    pub index: u32,
    pub generation: u32,
    /// CLIENT ID.
    pub id: u64,
    pub database: usize,
    pub protocol: Protocol,
    pub caller: Caller,
    /// Its rights hold for the task also when the connection is gone. `None`: no rules hold.
    pub user: Option<Arc<User>>,
    /// Milliseconds since the Unix epoch, one value for the whole command or transaction.
    pub now: i64,
    /// It runs inside EXEC.
    pub inside: bool,
}

impl<R: Role> Clone for Client<R> {
    fn clone(&self) -> Self {
        Client { core: Rc::clone(&self.core), user: self.user.clone(), ..*self }
    }
}

impl<R: Role> Client<R> {
    /// Evicts clients until the rest fit `maxmemory-clients`. This client may be one of them.
    pub async fn enforce_client_limit(&self) {
        eviction::enforce_client_limit(&self.core).await;
    }

    /// `None`: it may do everything.
    pub fn restricted_user(&self) -> Option<&Arc<User>> {
        self.user.as_ref().filter(|user| user.is_restricted())
    }

    /// Takes up the user that it has by now.
    pub fn renew_user(&mut self) {
        let of_session = self.with_connection(|_, connection| connection.session.user().cloned());
        let core = self.core.borrow();
        self.user = of_session
            .unwrap_or_else(|| self.user.as_ref().map(|user| core.server().current_user(user)));
    }

    /// A reply in this client's protocol.
    pub fn reply(&self, write: impl FnOnce(&mut Reply)) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(&mut Reply::new(&mut bytes, self.protocol));
        bytes
    }

    pub fn error(&self, error: Error) -> Vec<u8> {
        self.core.borrow_mut().server_mut().command_stats.error(error.0.as_bytes());
        self.reply(|reply| reply.error(&error))
    }

    /// Works on the client's connection, if it is still there.
    pub fn with_connection<T>(
        &self,
        work: impl FnOnce(&mut R, &mut Connection<R>) -> T,
    ) -> Option<T> {
        let mut core = self.core.borrow_mut();
        core.server_mut().connection_of(self.index, self.generation)?;
        let mut connection = core.server_mut().take_connection(self.index)?;
        let result = work(&mut core, &mut connection);
        core.server_mut().put_connection(self.index, connection);
        Some(result)
    }

    /// To be called when the client begins to wait for what may never come. One that sends nothing more is closed then, as
    /// by Redis, and nothing of what it sent behind this command runs.
    pub fn close_if_ended(&self) {
        if self.with_connection(|_, connection| connection.ended) == Some(true) {
            self.core.borrow_mut().close_connection(self.index);
        }
    }
}

/// Starts a task that answers the command of a connection; its input goes on after the answer.
pub fn start_task<R: Role, F, T>(
    role: &mut R,
    index: u32,
    connection: &mut Connection<R>,
    task: F,
) -> Flow
where
    F: FnOnce(Client<R>) -> T,
    T: Future<Output = Vec<u8>> + 'static,
{
    let server = role.server_mut();
    // INFO reports this figure, which does not include its own task.
    server.publish_memory();
    let (core, generation) = (server.handle(), server.generation(index));
    let future = task(Client {
        core: Rc::clone(&core),
        index,
        generation,
        id: connection.id,
        database: connection.session.database,
        protocol: connection.session.protocol,
        caller: connection.session.caller,
        user: connection.session.user().cloned(),
        now: server.now.wall_ms,
        inside: false,
    });
    // An async block would hold the future twice: as a capture, and while it awaits it.
    server
        .spawn(future.map(move |reply| finish(&mut *core.borrow_mut(), index, generation, &reply)));
    Flow::Taken(Wait::Task)
}

/// A task's answer for a connection that waits for it.
fn finish<R: Role>(role: &mut R, index: u32, generation: u32, reply: &[u8]) {
    let server = role.server_mut();
    let Some(connection) = server.connection_of(index, generation) else {
        return;
    };
    debug_assert_eq!(connection.wait, Wait::Task);
    connection.write_invalidations();
    connection.wait = Wait::None;
    if connection.take_reply_wish() {
        connection.reply_buffer().extend_from_slice(reply);
    }
    connection.release_pushes();
    connection.write_invalidations();
    server.resume.push(index);
}
