//! Commands that `rename-command` has given other names. They take the way of unknown ones, so that the others pay nothing.

use ringfort_core::command_table::{Command, Meant, Renames, lookup};
use ringfort_core::resp::args::Args;
use ringfort_core::resp::{Batch, Limits, Parser};

use crate::connection::Connection;
use crate::dispatch::{Flow, answer_error, answer_unknown, dispatch};
use crate::outgoing::encoded;
use crate::role::Role;

/// Makes those of a batch unknown whose names in the table do not count.
pub(crate) fn hide<R: Role>(renames: &Renames, prepared: &mut [R::Prepared]) {
    let hidden =
        prepared.iter_mut().filter(|it| R::spec_of(it).is_some_and(|spec| renames.hides(spec)));
    hidden.for_each(|it| *it = R::Prepared::default());
}

/// Runs or answers a command that the role has not found.
#[cold]
pub(crate) fn dispatch_unknown<R: Role>(
    role: &mut R,
    index: u32,
    connection: &mut Connection<R>,
    args: &Args,
) -> Flow {
    match role.server().settings.meant_by(args) {
        Meant::Other(meant) => dispatch_as(role, index, connection, &meant.args()),
        Meant::Nothing if !connection.purpose.is_link() => {
            connection.session.fail_transaction();
            answer_error(role, connection, lookup::unknown_command(args))
        }
        Meant::Nothing | Meant::Itself => answer_unknown(role, index, connection, args),
    }
}

/// As if the connection had sent `args`.
fn dispatch_as<R: Role>(
    role: &mut R,
    index: u32,
    connection: &mut Connection<R>,
    args: &Args,
) -> Flow {
    let (frame, mut batch, mut prepared) = (encoded(args.iter()), Batch::default(), Vec::new());
    let limits = Limits { bulk_bytes_max: usize::MAX, authenticated: true };
    Parser::default().parse(&frame, &limits, 1, &mut batch).1.expect("it was parsed before");
    role.prepare(&connection.session, &batch, &frame, &mut prepared);
    let (args, prepared) = (batch.args(0, &frame), &prepared[0]);
    if connection.purpose.is_link()
        && let Some(flow) = role.link_refuses(index, connection, &args, prepared)
    {
        return flow;
    }
    match R::spec_of(prepared) {
        Some(spec) => dispatch(role, index, connection, &Command { spec, args }, prepared),
        None => answer_unknown(role, index, connection, &args),
    }
}
