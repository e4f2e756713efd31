//! The rules that depend on who sends a connection's commands: a client, or another node.

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;

use crate::connection::id::ConnectionId;
use crate::connection::state::Connection;
use crate::event_loop::dispatch::answer_unknown;
use crate::role::operations::Role;
use crate::role::service::Flow;

/// The sender of the commands that [`crate::input`] runs. Each source gets its own copy of that
/// loop, so a client's command pays nothing for the others.
pub trait CommandSource<R: Role> {
    /// Whether the source is exempt from the limits on arguments, output and time, and may use
    /// commands under the names that `rename-command` hides.
    const IS_TRUSTED: bool;

    /// Whether the connection's commands must wait before they run.
    #[inline]
    fn is_held(_role: &R, _connection: &Connection<R>) -> bool {
        false
    }

    /// Handles a command instead of the server. Returns `None` to have it run normally.
    #[inline]
    fn intercept(
        _role: &mut R,
        _index: ConnectionId,
        _connection: &mut Connection<R>,
        _args: &Args,
        _prepared: &R::Prepared,
    ) -> Option<Flow> {
        None
    }

    /// Called after a trusted command has run or started. It ends `end` bytes into the current
    /// input.
    #[inline]
    fn on_command(_role: &mut R, _connection: &mut Connection<R>, _end: usize) {}

    /// Called with the input whose commands have run or started.
    #[inline]
    fn on_consumed(_role: &mut R, _connection: &mut Connection<R>, _bytes: &[u8]) {}

    /// Handles a command that is unknown or has the wrong number of arguments.
    fn on_unknown(role: &mut R, connection: &mut Connection<R>, args: &Args) -> Flow;

    /// Handles invalid RESP. Returns whether the rest of the input counts as consumed.
    fn on_protocol_error(role: &mut R, connection: &mut Connection<R>, text: String) -> bool;
}

/// The source for all connections except links.
pub(crate) struct FromClient;

impl<R: Role> CommandSource<R> for FromClient {
    const IS_TRUSTED: bool = false;

    fn on_unknown(role: &mut R, connection: &mut Connection<R>, args: &Args) -> Flow {
        answer_unknown(role, connection, args)
    }

    fn on_protocol_error(_: &mut R, connection: &mut Connection<R>, text: String) -> bool {
        connection.reply().error(&Error::text(text));
        connection.close_after_reply();
        true
    }
}
