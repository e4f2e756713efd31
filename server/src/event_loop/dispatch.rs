//! The checks that precede every command: unknown commands, authentication, permissions, subscriber
//! mode, MULTI, CLIENT PAUSE and CLIENT REPLY.

use std::sync::Arc;

use ringfort_acl::User;
use ringfort_commands::table::{self, Command, Flags, Handler, NodeCommand, SessionCommand, Spec};
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;

use crate::connection::id::ConnectionId;
use crate::connection::peer_handler::PendingReplies;
use crate::connection::session::{ReplyMode, Session};
use crate::connection::state::{Connection, LastCommand, Wait};
use crate::features::holds;
use crate::role::errors::{abort_exec, answer_error, lookup_error, reject};
use crate::role::operations::Role;
use crate::role::service::Flow;
use crate::{access, http};

/// Returns whether a RESP2 client may send this command while it has subscriptions.
fn is_for_subscribers(spec: &Spec) -> bool {
    use NodeCommand::*;
    match spec.handler {
        Handler::Session(which) => {
            matches!(which, SessionCommand::Ping | SessionCommand::Quit | SessionCommand::Reset)
        }
        Handler::Node(which) => matches!(
            which,
            Subscribe | Psubscribe | Ssubscribe | Unsubscribe | Punsubscribe | Sunsubscribe
        ),
        Handler::Keys(_) | Handler::Script(_) | Handler::Container => false,
    }
}

/// Checks and runs one command, and returns how the connection's input continues. Always inlined,
/// because a call costs a GET 25 more instructions.
#[inline(always)]
pub(crate) fn dispatch<R: Role>(
    role: &mut R,
    index: ConnectionId,
    connection: &mut Connection<R>,
    command: &Command,
    prepared: &R::Prepared,
) -> Flow {
    let spec = command.spec;
    connection.note_command(LastCommand::Known(spec));
    let server = role.server();
    let session = connection.session();
    let is_forbidden =
        |user: &Arc<User>| server.check_permissions(user, command, session.database).is_err();
    if !session.is_plain()
        || !server.holds().paused().is_empty()
        || role.may_refuse(spec, session)
        || session.restricted_user().is_some_and(is_forbidden)
    {
        let asked = connection.session().caller.asking;
        let flow = dispatch_checked(role, index, connection, command, prepared);
        // ASKING applies to one command or one transaction.
        connection.session_mut().caller.asking &= !asked
            || matches!(flow, Flow::Wait(_))
            || connection.session_mut().in_transaction()
            || matches!(spec.handler, Handler::Session(SessionCommand::Asking));
        if connection.session().has_opted() && !matches!(flow, Flow::Wait(_)) {
            end_caching_exception(connection.session_mut(), spec.name);
        }
        return flow;
    }
    note_writes(connection, spec);
    role.route(index, connection, command, prepared)
}

/// Clears the session's CLIENT CACHING flag after `command`, because it applies to one command or
/// one transaction. Keeps it inside MULTI and after a CLIENT subcommand.
fn end_caching_exception(session: &mut Session, command: &str) {
    if !session.in_transaction() && !command.starts_with("client|") {
        session.set_opted(false);
    }
}

/// Tells the connection whether the command that has passed all checks writes.
#[inline]
fn note_writes<R: Role>(connection: &mut Connection<R>, spec: &Spec) {
    connection.note_writes(spec.may_write(), spec.flags.contains(Flags::WRITE));
}

/// The slow path of [`dispatch`]: checks authentication, ACL permissions, subscriber mode, the
/// role's restrictions and pauses. Then queues the command in MULTI or runs it, honouring CLIENT
/// REPLY.
#[cold]
fn dispatch_checked<R: Role>(
    role: &mut R,
    index: ConnectionId,
    connection: &mut Connection<R>,
    command: &Command,
    prepared: &R::Prepared,
) -> Flow {
    use SessionCommand::*;
    let spec = command.spec;
    if role.server().connections().has_deferred_pushes() {
        // Pushes caused by the previous command go between the two replies.
        role.server_mut().connections_mut().deliver_deferred_pushes(index, connection);
    }
    connection.write_invalidations();
    if !connection.session().authenticated && !spec.flags.contains(Flags::NO_AUTH) {
        return reject(role, connection, spec, Error::NO_AUTH);
    }
    if let Some(flow) = access::refuse(role, connection, command) {
        return flow;
    }
    let session = connection.session();
    if session.monitor && matches!(spec.handler, Handler::Keys(_)) {
        let error = Error::new("ERR Replica can't interact with the keyspace");
        return reject(role, connection, spec, error);
    }
    if session.is_subscriber_only() && !is_for_subscribers(spec) {
        let text = format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
             allowed in this context",
            spec.name
        );
        return reject(role, connection, spec, Error::text(text));
    }
    holds::end_due(role);
    if let Some(flow) = role.refuse(connection, command) {
        return flow;
    }
    let controls_transaction =
        matches!(spec.handler, Handler::Session(Exec | Discard | Multi | Watch | Quit | Reset));
    if connection.session().in_transaction() && !controls_transaction {
        return role.queue(connection, command);
    }
    if !role.server().holds().paused().is_empty() && holds::delays(role, command, connection) {
        return holds::wait(role, index);
    }
    if connection.is_subscriber()
        && let Some(flow) = role.catch_up_subscriber(index, connection, command)
    {
        return flow;
    }
    note_writes(connection, spec);
    if connection.session().reply_mode == ReplyMode::On {
        return role.route_checked(index, connection, command, prepared);
    }
    // The client does not want this reply, so it is written and then truncated. A reply that
    // arrives later, from another worker or a task, is dropped on arrival. Get the buffer before
    // counting the pending replies, because getting it may add one.
    let written = connection.reply_buffer().len();
    let pending = connection.pending_replies().count();
    if connection.session().reply_mode == ReplyMode::Skip {
        connection.session_mut().reply_mode = ReplyMode::Skipping;
    }
    let flow = role.route_checked(index, connection, command, prepared);
    if connection.pending_replies().count() == pending
        && connection.session().reply_mode != ReplyMode::On
    {
        connection.reply_buffer().truncate(written);
    }
    let is_done = matches!(flow, Flow::Next | Flow::Taken(Wait::Remote));
    if is_done && connection.session().reply_mode == ReplyMode::Skipping {
        connection.session_mut().reply_mode = ReplyMode::On;
    }
    flow
}

/// Rejects a client's command with its [`lookup_error`], which also fails an open transaction. A
/// command that looks like HTTP closes the connection.
#[cold]
pub(crate) fn answer_unknown<R: Role>(
    role: &mut R,
    connection: &mut Connection<R>,
    args: &Args,
) -> Flow {
    let error = lookup_error::<R>(args);
    if args.is(0, "post") || args.is(0, "host:") {
        http::note_cross_protocol_request();
        return Flow::Close;
    }
    connection.write_invalidations();
    end_caching_exception(connection.session_mut(), "");
    // This applies to unauthenticated clients too: whether a command exists is not secret.
    connection.session_mut().fail_transaction();
    let Some(spec) = table::lookup::find(R::AUDIENCE, args) else {
        return answer_error(role, connection, error);
    };
    role.server_mut().command_stats_mut().rejected(spec);
    if spec.is_exec() {
        return abort_exec(role, connection, &error);
    }
    answer_error(role, connection, error)
}
