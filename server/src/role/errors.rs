//! Error replies for commands that are rejected, unknown or fail.

use ringfort_commands::table::{self, Spec};
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;

use crate::connection::session::ReplyMode;
use crate::connection::state::Connection;
use crate::role::operations::Role;
use crate::role::service::{Flow, ServiceEvent};

/// Returns the error for a command that the role has not found: it is unknown, belongs to another
/// role, or has the wrong number of arguments.
pub fn lookup_error<R: Role>(args: &Args) -> Error {
    let found = table::resolve_for(R::AUDIENCE, args);
    found.err().unwrap_or_else(|| table::lookup::unknown_command(args))
}

/// Discards the connection's transaction without running it.
pub fn discard_transaction<R: Role>(role: &mut R, connection: &mut Connection<R>) {
    connection.session_mut().transaction = None;
    role.handle(ServiceEvent::TransactionDiscarded(connection));
}

/// Discards the transaction of an EXEC that cannot run, and replies with EXECABORT.
pub fn abort_exec<R: Role>(role: &mut R, connection: &mut Connection<R>, error: &Error) -> Flow {
    discard_transaction(role, connection);
    connection.session_mut().set_opted(false);
    let reason = error.0.strip_prefix("ERR ").unwrap_or(&error.0);
    answer_error(role, connection, Error::exec_abort(reason))
}

/// Replies with `error` instead of running the command, counts it as rejected, and makes an open
/// transaction fail at EXEC; see [`Role::reject`].
pub(crate) fn reject<R: Role>(
    role: &mut R,
    connection: &mut Connection<R>,
    spec: &'static Spec,
    error: Error,
) -> Flow {
    connection.session_mut().fail_transaction();
    role.server_mut().command_stats_mut().rejected(spec);
    answer_error_of(role, connection, spec, error)
}

pub(crate) fn answer_error_of<R: Role>(
    role: &mut R,
    connection: &mut Connection<R>,
    spec: &Spec,
    error: Error,
) -> Flow {
    if connection.session().caller.is_primary {
        role.handle(ServiceEvent::PrimaryCommandFailed { spec, error: &error });
    }
    answer_error(role, connection, error)
}

pub(crate) fn answer_error<R: Role>(
    role: &mut R,
    connection: &mut Connection<R>,
    error: Error,
) -> Flow {
    role.server_mut().command_stats_mut().error(error.0.as_bytes());
    match connection.session().reply_mode {
        ReplyMode::On => connection.reply().error(&error),
        ReplyMode::Off => {}
        // This was the command that CLIENT REPLY SKIP applied to.
        ReplyMode::Skip | ReplyMode::Skipping => {
            connection.session_mut().reply_mode = ReplyMode::On
        }
    }
    Flow::Next
}
