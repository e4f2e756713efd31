//! Who a visitor is, and what it is shown: what the commands would tell that its user may run.

use ringfort_core::acl::DEFAULT_NAME;
use ringfort_core::command_table::Command;
use ringfort_core::command_table::lookup::{resolve, resolve_for};
use ringfort_core::resp::args::OwnedArgs;
use ringfort_web::request::{Credentials, Resource};
use ringfort_web::response::{Refusal, Status};

use super::Enabled;
use crate::access::Context;
use crate::client::Client;
use crate::connection::Connection;
use crate::role::Role;
use crate::server::Server;

/// A connection whose request is being answered.
pub struct Visitor<R: Role> {
    pub client: Client<R>,
    pub(super) resource: Resource,
}

impl<R: Role> Visitor<R> {
    /// Whether its user may run this command now, under this name. `command`: its words, with spaces between.
    pub fn may_run(&self, command: &str) -> bool {
        let check = |role: &mut R, connection: &mut Connection<R>| {
            with_command(role.server_mut(), command, |server, command| {
                let user = connection.session.restricted_user();
                user.is_none_or(|user| server.check_rights(user, command, 0).is_ok())
            })
        };
        self.client.with_connection(check) == Some(true)
    }

    /// Whether it asks for what the page shows, and not for metrics.
    pub fn is_page(&self) -> bool {
        self.resource == Resource::State
    }

    /// After a wait, in which its user may have changed.
    pub(super) fn check_again(&self) -> Result<(), Refusal> {
        let command = command_behind(self.resource);
        if self.may_run(command) { Ok(()) } else { Err(lacks(Status::Forbidden, command)) }
    }
}

/// Without credentials a visitor is who its connection is: the default user, or that of its certificate.
pub(super) fn log_in<R: Role>(
    server: &mut Server<R>,
    connection: &mut Connection<R>,
    credentials: Option<&Credentials>,
    resource: Resource,
) -> Result<(), Refusal> {
    let settings = &server.settings;
    if settings.http.enabled == Enabled::IfOpen && !settings.users.default_user().is_open() {
        let text =
            "HTTP is off because a password is set. With 'http-enabled yes' users can log in here.";
        return Err(Refusal::new(Status::Forbidden, text));
    }
    if let Some(Credentials { user, password }) = credentials {
        let name = if user.is_empty() { DEFAULT_NAME } else { user };
        let user = server.authenticate(connection, b"HTTP", name, password);
        connection.session.authenticated = user.is_some();
        user.into_iter().for_each(|user| connection.session.set_user(user));
    }
    if !connection.session.authenticated {
        return Err(Refusal::new(
            Status::Unauthorized,
            "Log in with the name and the password of a user.",
        ));
    }
    let command = command_behind(resource);
    let enforce = |server: &mut Server<R>, command: &Command| {
        server.enforce_rights(connection, command, Context::TopLevel).is_ok()
    };
    if with_command(server, command, enforce) {
        return Ok(());
    }
    // At a 401 browsers ask for a user.
    Err(lacks(
        if credentials.is_none() { Status::Unauthorized } else { Status::Forbidden },
        command,
    ))
}

fn command_behind(resource: Resource) -> &'static str {
    match resource {
        Resource::Page | Resource::State | Resource::Metrics => "INFO",
        // No command takes one. This one also shows what all clients do, at their cost.
        Resource::Profile { .. } => "MONITOR",
    }
}

fn lacks(status: Status, command: &str) -> Refusal {
    Refusal::new(status, format!("This is for users who may run {command}."))
}

/// `false` also where `rename-command` has taken the name away.
fn with_command<R: Role>(
    server: &mut Server<R>,
    command: &str,
    check: impl FnOnce(&mut Server<R>, &Command) -> bool,
) -> bool {
    let words = OwnedArgs::new(command.split(' ').map(str::as_bytes));
    let args = words.args();
    resolve_for(R::AUDIENCE, &args).or_else(|_| resolve(&args)).is_ok_and(|spec| {
        let is_hidden = server.settings.renames.as_ref().is_some_and(|it| it.hides(spec));
        !is_hidden && check(server, &Command { spec, args })
    })
}
