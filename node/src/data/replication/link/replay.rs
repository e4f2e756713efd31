//! An append-only file that is run as if a primary sent it: in order, with its expired keys still there, and with nobody to answer.
//!
//! It has a connection of its own, over which nothing comes: its bytes are handed to the loop.

use std::os::unix::net::UnixStream;
use std::rc::Rc;

use ringfort_core::clients::session::Session;
use ringfort_server::tasks::next_round;
use ringfort_server::{Purpose, Role, Wait};

use super::{Phase, PrimaryLink};
use crate::data::core::{Connection, Core, CoreHandle};

pub struct Replay {
    core: CoreHandle,
    index: u32,
    generation: u32,
    /// The connection's other end.
    _peer: UnixStream,
}

/// Why a file cannot be run any further.
#[derive(Debug)]
pub struct Refused {
    pub reason: String,
    /// Bytes before the command that was refused, or before its transaction.
    pub run_bytes: u64,
}

/// What a link knows of the file that it runs.
#[derive(Debug, Default)]
pub(super) struct OfFile {
    refused: Option<String>,
}

impl Replay {
    pub fn begin(core: &CoreHandle) -> std::io::Result<Replay> {
        let (socket, peer) = UnixStream::pair()?;
        let mut borrowed = core.borrow_mut();
        let mut session = Session::own();
        session.caller.is_primary = true;
        let mut link = PrimaryLink::new(Phase::Stream, 0, borrowed.server.now.mono_ms());
        link.file = Some(OfFile::default());
        let server = &mut borrowed.server;
        let (index, connection) =
            server.attach_own(socket.into(), session, Purpose::Link(Box::new(link)));
        server.insert_connection(index, connection);
        let generation = server.generation(index);
        Ok(Replay { core: Rc::clone(core), index, generation, _peer: peer })
    }

    /// Runs the next bytes. What is not whole yet waits for more.
    pub async fn run(&mut self, bytes: &[u8]) -> Result<(), Refused> {
        self.core.borrow_mut().feed(self.index, bytes);
        loop {
            next_round().await;
            // What a task has kept waiting runs only after the tasks of a round.
            if self.core.borrow().server.resume.contains(&self.index) {
                continue;
            }
            let is_through = self.with_connection(|core, connection| {
                if connection.wait == Wait::None {
                    core.break_link_after_error(connection);
                }
                let link = connection.purpose.link_mut().expect("it was made one");
                let run_bytes = link.whole_bytes;
                match link.file.as_mut().and_then(|file| file.refused.take()) {
                    Some(reason) => Err(Refused { reason, run_bytes }),
                    None => Ok(connection.wait == Wait::None),
                }
            });
            if is_through? {
                return Ok(());
            }
        }
    }

    fn with_connection<T>(&self, work: impl FnOnce(&mut Core, &mut Connection) -> T) -> T {
        let mut core = self.core.borrow_mut();
        let is_open = core.server.connection_of(self.index, self.generation).is_some();
        let connection = core.server.take_connection(self.index).filter(|_| is_open);
        let mut connection = connection.expect("only its end closes it");
        let result = work(&mut core, &mut connection);
        core.server.put_connection(self.index, connection);
        result
    }

    pub fn end(self) {
        self.core.borrow_mut().close_connection(self.index);
    }
}

impl PrimaryLink {
    /// It is a file that is run.
    pub fn is_file(&self) -> bool {
        self.file.is_some()
    }

    /// So many bytes of the file have been run. They count neither for the log nor for a primary.
    pub(super) fn note_run(&mut self, bytes: usize) {
        self.begun_bytes += bytes as u64;
        self.ack_asked = false;
    }

    /// The file cannot be run past a command.
    pub(super) fn refuse_file(&mut self, reason: &str) -> bool {
        let Some(file) = &mut self.file else { return false };
        file.refused = Some(reason.to_owned());
        self.held = true;
        true
    }
}
