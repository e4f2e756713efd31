//! Records slow commands in the slow log and the latency monitor.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::command_table::{Command, Flags};

use crate::role::operations::Role;
use crate::role::server::Server;
use crate::state::settings::Settings;
use crate::stats::slow::SlowEntry;

/// Records a command that took `ns` nanoseconds, from the client with ID `client`, in the slow log
/// and the latency monitor, in each if it reaches that threshold.
#[cold]
pub fn note_slow_command<R: Role>(role: &mut R, command: &Command, client: u64, ns: u64) {
    let spec = command.spec;
    let us = ringfort_net::clock::wall_clock_us();
    let server = role.server_mut();
    let event = if spec.flags.contains(Flags::FAST) { "fast-command" } else { "command" };
    let &Settings { latency_ms, slow_ns, slowlog_max, .. } = server.settings();
    if latency_ms > 0 && ns / 1_000_000 >= latency_ms {
        server.latency_mut().note(event, us / 1_000_000, ns / 1_000_000);
    }
    if ns < slow_ns || spec.flags.contains(Flags::SKIP_SLOWLOG) || slowlog_max == 0 {
        return;
    }
    let id = server.shared().next_slow_entry.fetch_add(1, Relaxed);
    server.slow_log_mut().add(SlowEntry::new(id, us, ns / 1000, command, client), slowlog_max);
    if server.connections().client_index(client).is_some() {
        server.slow_log_mut().name_later(id, client);
        return;
    }
    let (own, workers) = (server.id(), server.workers());
    for home in (0..workers).filter(|home| *home != own) {
        ask_name(role, home, client, id);
    }
}

/// Asks worker `home` for the address and name of the client of slow log entry `id`. The request is
/// sent before the command's reply, so the client is still connected.
fn ask_name<R: Role>(role: &mut R, home: usize, client: u64, id: u64) {
    let asker = role.server().id();
    role.post(home, move |home| {
        let Some(known) = home.server_mut().name_of(client) else {
            return;
        };
        home.post(asker, move |role| {
            role.server_mut().slow_log_mut().name_entry(id, known);
        });
    });
}

impl<R: Role> Server<R> {
    /// Fills in the address and name in the slow log entries of this worker's clients. Called
    /// before a connection closes and at the end of an iteration.
    #[inline]
    pub(crate) fn name_slow_entries(&mut self) {
        if !self.slow_log().has_unnamed() {
            return;
        }
        for (id, client) in self.slow_log_mut().take_unnamed() {
            if let Some(known) = self.name_of(client) {
                self.slow_log_mut().name_entry(id, known);
            }
        }
    }

    fn name_of(&mut self, client: u64) -> Option<(String, String)> {
        let connection = self.connections_mut().client(client)?;
        Some((connection.peer().to_owned(), connection.session().name.clone()))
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
