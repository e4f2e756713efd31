//! Authentication and permissions of HTTP clients. A client sees only what the commands that its
//! user may run would reveal.

use ringfort_acl::DEFAULT_NAME;
use ringfort_commands::table::Command;
use ringfort_commands::table::lookup::{resolve, resolve_for};
use ringfort_resp::args::OwnedArgs;
use ringfort_web::request::{Credentials, Resource};
use ringfort_web::response::{Refusal, Status};

use crate::connection::state::Connection;
use crate::role::client::Client;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::service::Observer;
use crate::state::settings::Enabled;
use crate::stats::acl_log::CallSite;

/// An HTTP client whose request is being answered.
pub(super) struct HttpClient<R: Role> {
    pub client: Client<R>,
    pub(super) resource: Resource,
}

impl<R: Role> Observer<R> for HttpClient<R> {
    fn client(&self) -> &Client<R> {
        &self.client
    }

    fn may_run(&self, command: &str) -> bool {
        let check = |role: &mut R, connection: &mut Connection<R>| {
            with_command(role.server_mut(), command, |server, command| {
                let user = connection.session().restricted_user();
                user.is_none_or(|user| server.check_permissions(user, command, 0).is_ok())
            })
        };
        self.client.with_connection(check) == Some(true)
    }

    fn is_page(&self) -> bool {
        self.resource == Resource::State
    }
}

impl<R: Role> HttpClient<R> {
    /// Fails with 403 unless the HTTP client's user may still access the requested resource. Call
    /// this after a wait, during which its permissions may have changed.
    pub(super) fn check_again(&self) -> Result<(), Refusal> {
        let command = command_behind(self.resource);
        if self.may_run(command) { Ok(()) } else { Err(lacks(Status::Forbidden, command)) }
    }
}

/// Authenticates an HTTP client and checks its access to `resource`. Without credentials it keeps
/// its connection's user: the default user, or the one named in its certificate.
pub(super) fn log_in<R: Role>(
    server: &mut Server<R>,
    connection: &mut Connection<R>,
    credentials: Option<&Credentials>,
    resource: Resource,
) -> Result<(), Refusal> {
    let settings = server.settings();
    if settings.http.enabled == Enabled::IfOpen && !settings.users.default_user().is_open() {
        let text = "HTTP is off because a password is set. Set 'http-enabled yes' to let users log in here.";
        return Err(Refusal::new(Status::Forbidden, text));
    }
    if let Some(Credentials { user, password }) = credentials {
        let name = if user.is_empty() { DEFAULT_NAME } else { user };
        let user = server.authenticate(connection, b"HTTP", name, password);
        connection.session_mut().authenticated = user.is_some();
        if let Some(user) = user {
            connection.session_mut().set_user(user);
        }
    }
    if !connection.session().authenticated {
        return Err(Refusal::new(Status::Unauthorized, "Log in with a user name and password."));
    }
    let command = command_behind(resource);
    let enforce = |server: &mut Server<R>, command: &Command| {
        server.enforce_permissions(connection, command, CallSite::TopLevel).is_ok()
    };
    if with_command(server, command, enforce) {
        return Ok(());
    }
    // A 401 response makes browsers prompt for credentials.
    let status = if credentials.is_none() { Status::Unauthorized } else { Status::Forbidden };
    Err(lacks(status, command))
}

fn command_behind(resource: Resource) -> &'static str {
    match resource {
        Resource::Page | Resource::State | Resource::Metrics | Resource::Ready => "INFO",
        // No command takes a profile. MONITOR is the closest: it also reveals what all clients do,
        // and slows them down.
        Resource::Profile { .. } => "MONITOR",
    }
}

fn lacks(status: Status, command: &str) -> Refusal {
    Refusal::new(status, format!("This requires permission to run {command}."))
}

/// Parses `command` and returns the result of `check` for it. Returns false if it is unknown or
/// hidden by `rename-command`.
fn with_command<R: Role>(
    server: &mut Server<R>,
    command: &str,
    check: impl FnOnce(&mut Server<R>, &Command) -> bool,
) -> bool {
    let words = OwnedArgs::new(command.split(' ').map(str::as_bytes));
    let args = words.args();
    resolve_for(R::AUDIENCE, &args).or_else(|_| resolve(&args)).is_ok_and(|spec| {
        let is_hidden =
            server.settings().renames.as_ref().is_some_and(|renames| renames.hides(spec));
        !is_hidden && check(server, &Command { spec, args })
    })
}
