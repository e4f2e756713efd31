//! Commands renamed by `rename-command`. They take the path of unknown commands, so that other
//! commands pay nothing.

use ringfort_commands::table::{Command, RenameOutcome, Renames, lookup};
use ringfort_resp::args::Args;
use ringfort_resp::{Batch, Limits, Parser};

use crate::connection::id::ConnectionId;
use crate::connection::outgoing_peer::encoded;
use crate::connection::state::Connection;
use crate::event_loop::command_source::CommandSource;
use crate::event_loop::dispatch::dispatch;
use crate::role::errors::answer_error;
use crate::role::operations::Role;
use crate::role::service::{Flow, PreparedCommand};

/// Marks the commands in a batch as unknown if their original names have been renamed or disabled.
pub(crate) fn hide<R: Role>(renames: &Renames, prepared: &mut [R::Prepared]) {
    let hidden = prepared
        .iter_mut()
        .filter(|command| command.spec().is_some_and(|spec| renames.hides(spec)));
    hidden.for_each(|command| *command = R::Prepared::default());
}

/// Handles a command that the role did not find: runs it if it is a renamed command, and rejects it
/// otherwise.
#[cold]
pub(crate) fn dispatch_unknown<R: Role, S: CommandSource<R>>(
    role: &mut R,
    index: ConnectionId,
    connection: &mut Connection<R>,
    args: &Args,
) -> Flow {
    match role.server().settings().resolve_rename(args) {
        RenameOutcome::Other(meant) => dispatch_as::<R, S>(role, index, connection, &meant.args()),
        RenameOutcome::Nothing if !S::IS_TRUSTED => {
            connection.session_mut().fail_transaction();
            answer_error(role, connection, lookup::unknown_command(args))
        }
        RenameOutcome::Nothing | RenameOutcome::Itself => S::on_unknown(role, connection, args),
    }
}

/// Looks up, checks and runs `args`, a renamed command under its original name, as if the
/// connection had sent it.
fn dispatch_as<R: Role, S: CommandSource<R>>(
    role: &mut R,
    index: ConnectionId,
    connection: &mut Connection<R>,
    args: &Args,
) -> Flow {
    let frame = encoded(args.iter());
    let mut batch = Batch::default();
    let mut prepared = Vec::new();
    let (_, parsed) = Parser::default().parse(&frame, &Limits::NONE, 1, &mut batch);
    parsed.expect("the arguments were just encoded as valid RESP");
    role.prepare(connection.session(), &batch, &frame, &mut prepared);
    let args = batch.args(0, &frame);
    let prepared = &prepared[0];
    if let Some(flow) = S::intercept(role, index, connection, &args, prepared) {
        return flow;
    }
    match prepared.spec() {
        Some(spec) => dispatch(role, index, connection, &Command { spec, args }, prepared),
        None => S::on_unknown(role, connection, &args),
    }
}
