//! Handles the commands that need more than their counters: records them in the command logs and
//! the latency monitor, and reports their cost to a role that measures every command.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::{Command, Flags};
use ringfort_net::clock::wall_clock_us;

use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::service::{Service, ServiceEvent};
use crate::stats::command_log::{CommandCost, CommandLogEntry, CommandLogKind, EntryId};

/// Records a command for which [`Server::is_notable`] holds. `client` is its client's ID.
#[cold]
pub(crate) fn note_command<R: Role>(
    role: &mut R,
    command: &Command,
    client: u64,
    ns: u64,
    reply_bytes: usize,
) {
    let cost = CommandCost::new(ns, &command.args, reply_bytes);
    if role.server().is_slow(ns) {
        note_slow_command(role, command, client, ns);
    }
    log(role, CommandLogKind::LargeRequest, command, client, cost.request_bytes);
    log(role, CommandLogKind::LargeReply, command, client, cost.reply_bytes);
    if role.server().measures_commands() {
        role.handle(ServiceEvent::CommandMeasured { command, cost: &cost });
    }
}

/// Records a command that took `ns` nanoseconds, from the client with ID `client`, in the slow log
/// and the latency monitor, in each if it reaches that threshold.
#[cold]
pub fn note_slow_command<R: Role>(role: &mut R, command: &Command, client: u64, ns: u64) {
    let server = role.server_mut();
    let event = if command.spec.flags.contains(Flags::FAST) { "fast-command" } else { "command" };
    let latency_ms = server.settings().latency_ms;
    if latency_ms > 0 && ns / 1_000_000 >= latency_ms {
        server.latency_mut().note(event, wall_clock_us() / 1_000_000, ns / 1_000_000);
    }
    log(role, CommandLogKind::Slow, command, client, ns);
}

/// Adds a command to one log, if `amount` (nanoseconds or bytes) reaches that log's threshold.
fn log<R: Role>(role: &mut R, kind: CommandLogKind, command: &Command, client: u64, amount: u64) {
    let server = role.server_mut();
    let limits = server.settings().command_log(kind);
    if amount < limits.threshold
        || limits.entries_max == 0
        || command.spec.flags.contains(Flags::SKIP_SLOWLOG)
    {
        return;
    }
    let value = if kind == CommandLogKind::Slow { amount / 1000 } else { amount };
    let args = server.settings().logged_arguments.trim(command.shown_args());
    let entry = server.add_log_entry(kind, value, args, client);
    if server.connections().client_index(client).is_some() {
        server.command_logs_mut().name_later(entry, client);
        return;
    }
    let own = server.id();
    let workers = server.workers();
    for home in (0..workers).filter(|home| *home != own) {
        ask_name(role, home, client, entry);
    }
}

/// Asks worker `home` for the address and name of the client of a log entry. The request is sent
/// before the command's reply, so the client is still connected.
fn ask_name<R: Role>(role: &mut R, home: usize, client: u64, entry: EntryId) {
    let asker = role.server().id();
    role.post(home, move |home| {
        let Some(known) = home.server_mut().name_of(client) else {
            return;
        };
        home.post(asker, move |role| {
            role.server_mut().command_logs_mut().name_entry(entry, known);
        });
    });
}

impl<R: Service> Server<R> {
    /// Adds an entry to a command log, still without its client's address and name.
    pub(crate) fn add_log_entry(
        &mut self,
        kind: CommandLogKind,
        value: u64,
        args: Vec<Vec<u8>>,
        client: u64,
    ) -> EntryId {
        let id = self.shared().next_log_entry[kind as usize].fetch_add(1, Relaxed);
        let entry = CommandLogEntry {
            id,
            at_us: wall_clock_us(),
            value,
            args,
            client,
            peer: String::new(),
            name: String::new(),
        };
        let entries_max = self.settings().command_log(kind).entries_max;
        self.command_logs_mut().add(kind, entry, entries_max);
        (kind, id)
    }
}

impl<R: Role> Server<R> {
    /// Fills in the address and name in the command log entries of this worker's clients. Called
    /// before a connection closes and at the end of an iteration.
    #[inline]
    pub(crate) fn name_log_entries(&mut self) {
        if !self.command_logs().has_unnamed() {
            return;
        }
        for (entry, client) in self.command_logs_mut().take_unnamed() {
            if let Some(known) = self.name_of(client) {
                self.command_logs_mut().name_entry(entry, known);
            }
        }
    }

    /// Appends `note` to the arguments in the slow log of a command that has just been counted with
    /// a duration of at least `ns`.
    pub fn annotate_slow_command(&mut self, ns: u64, note: &str) {
        if ns >= self.settings().command_log(CommandLogKind::Slow).threshold {
            self.command_logs_mut().annotate_newest(CommandLogKind::Slow, note);
        }
    }

    pub(crate) fn name_of(&mut self, client: u64) -> Option<(String, String)> {
        let connection = self.connections_mut().client(client)?;
        Some((connection.peer().to_owned(), connection.session().name.to_string()))
    }

    /// Records that `event` took `took_us` microseconds in the latency monitor, if that reaches
    /// `latency-monitor-threshold`.
    pub fn note_latency(&mut self, event: &'static str, took_us: u64) {
        let ms = took_us / 1000;
        if self.settings().latency_ms > 0 && ms >= self.settings().latency_ms {
            let now_s = self.now().wall_ms / 1000;
            self.latency_mut().note(event, now_s, ms);
        }
    }
}
