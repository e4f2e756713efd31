//! MONITOR: streams every command, as one line, to the monitoring clients.
//!
//! The worker that runs a command writes its line to a shared queue while it holds the locks. So a
//! monitor sees the commands of each client, and those on each key, in order. The lines of one
//! event loop iteration are sent together. A transaction's lines follow all earlier lines of all
//! workers and precede all later ones ([`feed_alone`]).

use std::io::Write;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::{Command, Flags, Handler};
use ringfort_resp::request::quote_into;

use crate::connection::state::Connection;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::tasks::Handle;
use crate::support::mutex::lock;

impl<R: Role> Server<R> {
    /// Sends a command that is about to run to the MONITOR clients.
    #[inline]
    pub fn feed_monitors(&mut self, connection: &Connection<R>, command: &Command) {
        if self.has_monitors() {
            self.monitor_command(connection, command);
        }
    }

    /// Whether any worker has a client in MONITOR mode.
    #[inline]
    pub fn has_monitors(&self) -> bool {
        self.shared().monitors.load(Relaxed) > 0
    }

    /// Returns the MONITOR line of a command called by a script, or `None` if there are no
    /// monitors.
    #[inline]
    pub fn monitor_line_of_script(&self, database: usize, command: &Command) -> Option<Vec<u8>> {
        self.has_monitors().then(|| {
            let mut line = Vec::new();
            write_line(&mut line, database, "lua", command);
            line
        })
    }

    #[cold]
    fn monitor_command(&mut self, connection: &Connection<R>, command: &Command) {
        let label = label(connection);
        let mut line = Vec::new();
        write_line(&mut line, connection.session().database, &label, command);
        self.tell_monitors(&line);
    }

    /// Returns the client's label in MONITOR lines, or `None` if there are no monitors.
    #[inline]
    pub fn monitor_label(&self, connection: &Connection<R>) -> Option<Box<str>> {
        self.has_monitors().then(|| label(connection))
    }

    /// Queues formatted MONITOR lines for every worker that has MONITOR clients.
    pub fn tell_monitors(&mut self, lines: &[u8]) {
        let maxmemory_bytes = self.settings().maxmemory_bytes;
        self.monitors_mut().queue(lines, maxmemory_bytes);
    }
}

/// Notifies the workers with monitors of their queued lines. Runs at the end of an event loop
/// iteration.
#[cold]
pub(crate) fn send_lines<R: Role>(role: &mut R) {
    let id = role.server().id();
    let workers = role.server().workers();
    for to in 0..workers {
        let server = role.server_mut();
        if server.monitors_mut().take_overflow(to) && to != id {
            *lock(&server.shared().monitor_lines[to]) = Vec::new();
            server.monitors_mut().take_notification(to);
            role.post(to, close_monitors);
        } else if to == id || server.mailbox().overflow_len(to) == 0 {
            send_lines_to(role, to);
        }
    }
}

fn send_lines_to<R: Role>(role: &mut R, to: usize) {
    if role.server_mut().monitors_mut().take_notification(to) {
        role.post(to, deliver_lines);
    }
}

fn deliver_lines<R: Role>(role: &mut R) {
    let server = role.server_mut();
    let lines = std::mem::take(&mut *lock(&server.shared().monitor_lines[server.id()]));
    if !lines.is_empty() {
        for index in server.monitors().connections() {
            server.connections_mut().deliver(index, &lines);
        }
    }
}

fn close_monitors<R: Role>(role: &mut R) {
    let server = role.server();
    crate::warning!("Closing the MONITOR clients of worker {}: it cannot keep up.", server.id());
    for index in server.monitors().connections() {
        role.close_connection(index);
    }
}

/// Puts a connection into MONITOR mode.
pub(crate) fn begin<R: Role>(role: &mut R, connection: &mut Connection<R>) {
    // Deliver the pending lines first, because they belong to commands before this MONITOR.
    deliver_lines(role);
    connection.session_mut().monitor = true;
    role.server_mut().monitors_mut().add(connection.index());
}

/// Sends `lines` to the MONITOR clients, ordered after all earlier lines of the workers in
/// `workers` and before their later ones, as a transaction needs. Those workers must run no
/// commands meanwhile.
pub async fn feed_alone<R: Role>(
    worker: &Handle<R>,
    workers: impl Iterator<Item = usize>,
    lines: &[u8],
) {
    settle(worker, workers).await;
    let here = {
        let mut worker = worker.borrow_mut();
        worker.server_mut().tell_monitors(lines);
        worker.server().id()
    };
    settle(worker, std::iter::once(here)).await;
}

/// Waits until the lines written so far by the workers in `workers` have reached all monitors.
async fn settle<R: Role>(worker: &Handle<R>, workers: impl Iterator<Item = usize>) {
    let mut arrivals = Vec::new();
    {
        let mut worker = worker.borrow_mut();
        let here = worker.server().id();
        let shared = std::sync::Arc::clone(worker.server().shared());
        let has_monitors = |to: &usize| shared.workers[*to].monitors.load(Relaxed) > 0;
        let monitoring: Vec<usize> = (0..worker.server().workers()).filter(has_monitors).collect();
        for from in workers {
            for &to in &monitoring {
                let (number, answer) = worker.server_mut().calls_mut().expect();
                worker.post(from, move |worker| {
                    send_lines_to(worker, to);
                    worker.post(to, move |worker| {
                        worker.post(here, move |worker| {
                            worker.server_mut().calls_mut().finish(number, ())
                        });
                    });
                });
                arrivals.push(answer);
            }
        }
    }
    crate::role::tasks::join_all(arrivals).await;
}

fn label<R: Role>(connection: &Connection<R>) -> Box<str> {
    if connection.is_unix() {
        let path = connection.peer().strip_suffix(":0").unwrap_or(connection.peer());
        return format!("unix:{path}").into();
    }
    connection.peer().into()
}

/// Appends a command's MONITOR line, unless the command is hidden from monitors:
/// `+<seconds>.<microseconds> [<db> <client>] "<arg>" …`.
pub fn write_line(lines: &mut Vec<u8>, database: usize, label: &str, command: &Command) {
    let spec = command.spec;
    // Scripts are shown despite the flag: the code that runs one reports it before its commands.
    let is_skipped =
        spec.flags.contains(Flags::SKIP_MONITOR) && !matches!(spec.handler, Handler::Script(_));
    if spec.flags.contains(Flags::ADMIN) || is_skipped {
        return;
    }
    let us = ringfort_net::clock::wall_clock_us();
    let seconds = us / 1_000_000;
    let rest = us % 1_000_000;
    write!(lines, "+{seconds}.{rest:06} [{database} {label}]")
        .expect("writing to a Vec cannot fail");
    for arg in command.shown_args() {
        lines.push(b' ');
        quote_into(lines, arg);
    }
    lines.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use ringfort_resp::args::OwnedArgs;

    use super::*;

    #[track_caller]
    fn check(words: &[&[u8]], expected: &str) {
        let owned = OwnedArgs::new(words.iter().copied());
        let command = Command::of(owned.args()).expect("a known command");
        let mut line = Vec::new();
        write_line(&mut line, 3, "127.0.0.1:5000", &command);
        let line = String::from_utf8(line).unwrap();
        let rest = line.split_once(" [3 127.0.0.1:5000] ").map_or("", |(_, rest)| rest);
        assert_eq!(rest, expected);
    }

    #[test]
    fn lines_quote_arguments_as_redis_does() {
        check(&[b"set", b"k", b"v"], "\"set\" \"k\" \"v\"\r\n");
        check(
            &[b"ECHO", b"a\"\\\n\r\t\x07\x08\x00\x7f\xff b~"],
            "\"ECHO\" \"a\\\"\\\\\\n\\r\\t\\a\\b\\x00\\x7f\\xff b~\"\r\n",
        );
    }

    #[test]
    fn secrets_are_not_shown() {
        check(&[b"AUTH", b"secret"], "\"AUTH\" \"(redacted)\"\r\n");
        check(&[b"auth", b"user", b"secret"], "\"auth\" \"(redacted)\" \"(redacted)\"\r\n");
        check(
            &[b"hello", b"3", b"setname", b"n", b"auth", b"user", b"secret"],
            "\"hello\" \"3\" \"setname\" \"n\" \"auth\" \"(redacted)\" \"(redacted)\"\r\n",
        );
    }

    #[test]
    fn admin_commands_are_not_shown() {
        check(&[b"config", b"get", b"requirepass"], "");
        check(&[b"client", b"list"], "");
    }
}
