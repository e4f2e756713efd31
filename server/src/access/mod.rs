//! ACL enforcement for connections: authentication, rejecting commands, and applying changed
//! permissions.
//!
//! A session refers to this worker's copy of its user ([`Settings::users`](crate::Settings)), so a
//! check takes no lock. `dispatch` checks every client command, and again after each wait. A role
//! that runs commands later or indirectly (in EXEC, in scripts, for blocked clients) calls
//! [`Server::check_permissions`] for each.

mod certificate;
mod refusals;
mod review;

use std::sync::Arc;

pub use refusals::Sender;
pub use review::review;
pub(crate) use review::{may_listen, may_run};
use ringfort_acl::{CheckContext, Denial, DenialReason, User};
use ringfort_commands::table::{Command, Handler, NodeCommand, SessionCommand};
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;

use crate::connection::state::Connection;
use crate::features::tracking;
use crate::role::errors::abort_exec;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::service::Flow;
pub use crate::state::settings::UserField;
pub use crate::stats::acl_log::{CallSite, Log};
use crate::stats::acl_log::{Denied, Refusal};

impl<R: Role> Server<R> {
    /// Checks whether `user` may run `command` in `database`, without logging a denial. Not
    /// inlined, to keep registers free on the path of unrestricted users.
    #[inline(never)]
    pub fn check_permissions(
        &self,
        user: &User,
        command: &Command,
        database: usize,
    ) -> Result<(), Denial> {
        if user.surely_allows(command, database) {
            return Ok(());
        }
        let databases = self.settings().databases;
        user.check(command, CheckContext { database, databases, role: R::AUDIENCE })
    }

    /// Checks a connection's permission to run a command in its current database. A denial is
    /// counted, logged and returned as the error reply.
    pub fn enforce_permissions(
        &mut self,
        connection: &Connection<R>,
        command: &Command,
        context: CallSite,
    ) -> CommandResult {
        let Some(user) = connection.session().restricted_user() else { return Ok(()) };
        let database = connection.session().database;
        self.enforce(Sender::Here(connection), user, command, database, context)
    }

    /// Checks whether `user` may run `command` in `database`. A denial is counted, logged for
    /// `sender` and returned as the error reply.
    pub fn enforce(
        &mut self,
        sender: Sender<R>,
        user: &User,
        command: &Command,
        database: usize,
        context: CallSite,
    ) -> CommandResult {
        let Err(denial) = self.check_permissions(user, command, database) else { return Ok(()) };
        let denied = match denial.reason {
            DenialReason::Database => Denied::Database,
            DenialReason::Command | DenialReason::UncheckedScript => Denied::Command,
            DenialReason::Key => Denied::Key,
            DenialReason::Channel => Denied::Channel,
            // As in Redis, this fails only when the command runs, and is not logged.
            DenialReason::SortPattern if context == CallSite::Queue => return Ok(()),
            DenialReason::SortPattern => return Err(denial.error(user, command)),
        };
        self.note_refusal(
            sender,
            Refusal { denied, context, object: denial.object(command), user: user.name() },
        );
        Err(match context {
            CallSite::TopLevel | CallSite::Queue => denial.error(user, command),
            CallSite::Exec => denial.error_in_exec(user, command),
            CallSite::Script => denial.error_in_script(user, command),
        })
    }

    /// Returns the user with this name and password. A failure is counted and logged in ACL LOG,
    /// whose `object` field is `way`: the command's name, or `HTTP`.
    pub(crate) fn authenticate(
        &mut self,
        connection: &Connection<R>,
        way: &[u8],
        name: &[u8],
        password: &[u8],
    ) -> Option<Arc<User>> {
        let user = self.settings().users.authenticate(name, password).cloned();
        if user.is_none() {
            let context = if connection.last_command() == "exec" {
                CallSite::Exec
            } else {
                CallSite::TopLevel
            };
            let refusal = Refusal { denied: Denied::Login, context, object: way, user: name };
            self.note_refusal(Sender::Here(connection), refusal);
        }
        user
    }
}

/// Returns whether the command can change ACL users.
pub fn changes_users(which: NodeCommand) -> bool {
    matches!(which, NodeCommand::AclSetuser | NodeCommand::AclDeluser | NodeCommand::AclLoad)
}

/// Authenticates a connection, for AUTH and for HELLO's AUTH option.
pub(crate) fn log_in<R: Role>(
    role: &mut R,
    connection: &mut Connection<R>,
    args: &Args,
    name: &[u8],
    password: &[u8],
) -> CommandResult {
    let Some(user) = role.server_mut().authenticate(connection, args.at(0), name, password) else {
        return Err(Error::new("WRONGPASS invalid username-password pair or user is disabled."));
    };
    // A primary's link stays unrestricted, even if its stream contains AUTH.
    if connection.session().user().is_some() {
        connection.session_mut().set_user(user);
    }
    connection.session_mut().authenticated = true;
    tracking::user_changed(role, connection);
    // Close the connection if it has subscriptions or streams that the new user may not have.
    if review::has_forbidden_feed(role, connection) {
        connection.close_after_reply();
    }
    Ok(())
}

/// Replies with an error if the connection's ACL user may not run or queue the command; a denied
/// EXEC aborts the transaction. Returns `None` if it is allowed. A queued SELECT sets the database
/// for the checks of later queued commands.
pub(crate) fn refuse<R: Role>(
    role: &mut R,
    connection: &mut Connection<R>,
    command: &Command,
) -> Option<Flow> {
    let server = role.server_mut();
    let session = connection.session();
    let (database, context) = match &session.transaction {
        Some(transaction) => (transaction.database.unwrap_or(session.database), CallSite::Queue),
        None => (session.database, CallSite::TopLevel),
    };
    let user = session.restricted_user()?;
    let allowed = server.enforce(Sender::Here(connection), user, command, database, context);
    match (allowed, command.spec.handler) {
        (Ok(()), Handler::Session(SessionCommand::Select)) => {
            let named = usize::try_from(number::parse_integer(&command.args[1])?).ok();
            let named = named.filter(|named| *named < server.settings().databases)?;
            connection.session_mut().transaction.as_mut()?.database = Some(named);
            None
        }
        (Ok(()), _) => None,
        (Err(error), Handler::Session(SessionCommand::Exec)) => {
            server.command_stats_mut().rejected(command.spec);
            Some(abort_exec(role, connection, &error))
        }
        (Err(error), _) => Some(role.reject(connection, command.spec, error)),
    }
}
