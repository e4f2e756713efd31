//! Replays an AOF, or the log that was buffered during a full sync, as if a primary had sent it: in
//! order, without expiring keys, and without replies. The buffered log also enters this node's log.
//!
//! The replay has its own connection, whose socket is unused: the bytes are fed directly to the
//! event loop.

use std::os::unix::net::UnixStream;
use std::rc::Rc;

use ringfort_server::session::Session;
use ringfort_server::tasks::next_iteration;
use ringfort_server::{ConnectionId, ConnectionKind, Role, Wait, input};

use crate::persistence::{CommandReplay, ReplayError};
use crate::replication::link::{LinkPhase, PrimaryLink, settle_link};
use crate::worker::{Connection, Worker, WorkerHandle};

pub struct Replay {
    worker: WorkerHandle,
    index: ConnectionId,
    generation: u32,
    /// The unused end of the socket pair behind the connection. It keeps that
    /// connection open.
    _peer: UnixStream,
}

/// The additional state of a link that replays commands.
#[derive(Debug)]
pub(super) struct ReplayState {
    is_file: bool,
    refused: Option<String>,
}

impl Replay {
    /// Starts a replay of the primary's log.
    pub(super) fn of_log(worker: &WorkerHandle) -> std::io::Result<Replay> {
        Replay::open(worker, false)
    }

    pub(super) fn select(&self, database: usize) {
        self.with_connection(|_, connection| connection.session_mut().database = database);
    }

    fn open(worker: &WorkerHandle, is_file: bool) -> std::io::Result<Replay> {
        let (socket, peer) = UnixStream::pair()?;
        let mut borrowed = worker.borrow_mut();
        let mut session = Session::own();
        session.caller.is_primary = true;
        let mut link = PrimaryLink::new(LinkPhase::Stream, borrowed.server().now().mono_ms());
        link.replay = Some(ReplayState { is_file, refused: None });
        let server = borrowed.server_mut();
        let (index, connection) =
            server.attach_own(socket.into(), session, ConnectionKind::Link(Box::new(link)));
        server.insert_connection(index, connection);
        let generation = server.generation(index);
        Ok(Replay { worker: Rc::clone(worker), index, generation, _peer: peer })
    }

    /// Ends a replay of the log. Returns the bytes that were passed to it but are not in this
    /// node's log: an incomplete command or transaction.
    pub(super) fn into_unapplied(self) -> Vec<u8> {
        let bytes = self.with_connection(|_, connection| {
            let link = connection.kind().link().expect("the connection was created as a link");
            [link.cursor.unlogged(), connection.input()].concat()
        });
        self.end();
        bytes
    }

    fn with_connection<T>(&self, work: impl FnOnce(&mut Worker, &mut Connection) -> T) -> T {
        let mut worker = self.worker.borrow_mut();
        let is_open = worker.server_mut().connection_of(self.index, self.generation).is_some();
        let connection = worker.server_mut().take_connection(self.index).filter(|_| is_open);
        let mut connection = connection.expect("only Replay::end closes the connection");
        let result = work(&mut worker, &mut connection);
        worker.server_mut().put_connection(self.index, connection);
        result
    }
}

impl CommandReplay for Replay {
    fn begin(worker: &WorkerHandle) -> std::io::Result<Replay> {
        Replay::open(worker, true)
    }

    async fn run(&mut self, bytes: &[u8]) -> Result<(), ReplayError> {
        input::received(&mut *self.worker.borrow_mut(), self.index, bytes);
        loop {
            next_iteration().await;
            // Input that waited for a task runs only after the tasks of an iteration.
            if self.worker.borrow().server().connections().is_resumed(self.index) {
                continue;
            }
            let is_through = self.with_connection(|worker, connection| {
                if connection.wait() == Wait::None {
                    settle_link(worker, connection);
                }
                let link =
                    connection.kind_mut().link_mut().expect("the connection was created as a link");
                let run_bytes = link.cursor.whole_bytes();
                match link.replay.as_mut().and_then(|replay| replay.refused.take()) {
                    Some(reason) => Err(ReplayError { reason, run_bytes }),
                    None => Ok(connection.wait() == Wait::None),
                }
            });
            if is_through? {
                return Ok(());
            }
        }
    }

    fn end(self) {
        self.worker.borrow_mut().close_connection(self.index);
    }
}

impl PrimaryLink {
    /// Returns whether this link replays an AOF.
    pub fn is_file(&self) -> bool {
        self.replay.as_ref().is_some_and(|replay| replay.is_file)
    }

    /// Returns whether this link replays commands instead of receiving them.
    pub fn is_replay(&self) -> bool {
        self.replay.is_some()
    }

    /// Stops a replay with `reason`. Returns false if this link is not a replay.
    pub(super) fn refuse_replay(&mut self, reason: &str) -> bool {
        let Some(replay) = &mut self.replay else { return false };
        replay.refused = Some(reason.to_owned());
        self.held = true;
        true
    }
}
