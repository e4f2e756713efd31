//! The operations that the server provides to every role.

use ringfort_commands::table::{Command, Spec};
use ringfort_resp::error::Error;

use crate::connection::id::ConnectionId;
use crate::connection::state::Connection;
use crate::role::close::close;
use crate::role::errors::{answer_error_of, reject};
use crate::role::notable_commands::note_command;
use crate::role::scheduler::Scheduler;
use crate::role::service::{Flow, Service};

/// One worker's state and behaviour for its kind of process, such as data node, sentinel or proxy.
/// A type becomes a role by implementing [`Service`].
///
/// One thread owns it: the event loop borrows it for an iteration, and tasks between awaits.
pub trait Role: Service + Scheduler {
    /// Closes a connection immediately and releases its session's state, unless the role defers the
    /// close.
    fn close_connection(&mut self, index: ConnectionId) {
        close(self, index);
    }

    /// Records a command that has just run for the client with ID `client` in the statistics and,
    /// if it was slow or large, in the command logs.
    #[inline(always)]
    fn count_answered(&mut self, command: &Command, client: u64, failed: bool, reply_bytes: usize) {
        let ns = self.server_mut().clock_mut().end_timing();
        self.server_mut().count(command.spec, ns, failed);
        if self.server().is_notable(ns, command.args.frame_bytes_max() + reply_bytes) {
            note_command(self, command, client, ns, reply_bytes);
        }
    }

    /// Like [`Role::count_answered`], for a command whose reply is trivial, is counted elsewhere or
    /// has not arrived yet.
    #[inline(always)]
    fn count_command(&mut self, command: &Command, client: u64, failed: bool) {
        self.count_answered(command, client, failed, 0);
    }

    /// Replies with an error instead of running the command, counts it as rejected, and makes an
    /// open transaction fail at EXEC.
    #[cold]
    fn reject(
        &mut self,
        connection: &mut Connection<Self>,
        spec: &'static Spec,
        error: Error,
    ) -> Flow {
        reject(self, connection, spec, error)
    }

    /// Replies with the error of a command that ran and failed, and counts it as failed.
    #[cold]
    fn fail(&mut self, connection: &mut Connection<Self>, command: &Command, error: Error) -> Flow {
        self.count_command(command, connection.id(), true);
        answer_error_of(self, connection, command.spec, error)
    }
}

impl<S: Service> Role for S {}
