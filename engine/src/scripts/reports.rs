//! A script's reports: log lines, MONITOR lines, statistics, and entries
//! of the slow log and ACL LOG.
//!
//! A script that restarts must be seen to run once. Its reports are held back while it may restart,
//! and dropped if it is rolled back. Holding them for long would hide what a stuck script is doing. A
//! script that restarts later therefore skips as many reports of each kind as its first attempt has
//! published.

use ringfort_commands::table::{Command, OwnedCommand, Spec};
use ringfort_script::LogLevel;
use ringfort_server::access::{self, Sender};
use ringfort_server::note_slow_command;

use super::host::ScriptState;
use crate::node::Node;
use crate::worker::Worker;

/// For how long after its start a script's reports may be held.
pub const HELD_NS_MAX: u64 = 100_000_000;

/// The memory for held reports, beyond which they are published earlier.
const HELD_BYTES_MAX: usize = 1 << 20;

enum Report {
    Log(LogLevel, Box<str>),
    Monitor(Box<[u8]>),
    Ran { spec: &'static Spec, ns: u64, failed: bool },
    Slow { command: Box<OwnedCommand>, ns: u64 },
    Rejected(&'static Spec),
    Error(Box<[u8]>),
    Denied { command: Box<OwnedCommand>, database: usize },
}

impl Report {
    /// Returns the index of this report's kind in [`ReportCounts`].
    fn kind(&self) -> usize {
        match self {
            Report::Log(..) => 0,
            Report::Monitor(_) => 1,
            Report::Ran { .. } => 2,
            Report::Slow { .. } => 3,
            Report::Rejected(_) => 4,
            Report::Error(_) => 5,
            Report::Denied { .. } => 6,
        }
    }
}

/// The amount of each kind of report.
#[derive(Clone, Copy, Default)]
pub struct ReportCounts {
    kinds: [u64; 7],
    keys: KeyCounters,
}

impl ReportCounts {
    pub fn is_empty(&self) -> bool {
        self.kinds.iter().chain(&self.keys.0).all(|count| *count == 0)
    }
}

/// The reports of a running script.
#[derive(Default)]
pub struct Reports {
    held: Vec<Report>,
    held_bytes: usize,
    counters: KeyCounters,
    published: ReportCounts,
    /// What an earlier attempt has published, less what this one has skipped so far.
    skipped: ReportCounts,
}

/// The counters of the key space that a rollback must not leave changed.
#[derive(Clone, Copy, Default)]
pub struct KeyCounters([u64; 3]);

impl Reports {
    fn push(&mut self, report: Report, owned_bytes: usize) {
        /// Growing in small steps would take longer than most commands of a script.
        const FIRST_CAPACITY: usize = 32;
        if self.held.is_empty() {
            self.held.reserve(FIRST_CAPACITY);
        }
        self.held.push(report);
        self.held_bytes += size_of::<Report>() + owned_bytes;
    }

    pub fn published(&self) -> ReportCounts {
        self.published
    }

    /// Skips the reports that an earlier attempt of the script has `published`.
    pub fn skip(&mut self, published: ReportCounts) {
        self.skipped = published;
        self.published = published;
    }

    pub fn is_full(&self) -> bool {
        self.held_bytes > HELD_BYTES_MAX
    }

    pub fn log(&mut self, level: LogLevel, text: &str) {
        self.push(Report::Log(level, text.into()), text.len());
    }

    pub fn monitor(&mut self, line: Vec<u8>) {
        let bytes = line.len();
        self.push(Report::Monitor(line.into()), bytes);
    }

    /// Records a command that has just run on `worker`.
    pub fn ran<N: Node>(&mut self, worker: &mut Worker<N>, command: &Command, failed: bool) {
        let ns = worker.server_mut().clock_mut().end_timing();
        self.push(Report::Ran { spec: command.spec, ns, failed }, 0);
        if worker.server().is_slow(ns) {
            self.push(Report::Slow { command: Box::new((*command).into()), ns }, bytes_of(command));
        }
    }

    pub fn rejected(&mut self, spec: &'static Spec) {
        self.push(Report::Rejected(spec), 0);
    }

    /// Records an error reply.
    pub fn error(&mut self, text: &[u8]) {
        self.push(Report::Error(text.into()), text.len());
    }

    /// Records that the script's user was denied `command` in `database`.
    pub fn denied(&mut self, command: &Command, database: usize) {
        let report = Report::Denied { command: Box::new((*command).into()), database };
        self.push(report, bytes_of(command));
    }
}

/// Deducts as much of `amount` as possible from `skipped`, and returns the rest.
fn unskipped(amount: u64, skipped: &mut u64) -> u64 {
    let taken = amount.min(*skipped);
    *skipped -= taken;
    amount - taken
}

fn bytes_of(command: &Command) -> usize {
    command.args.iter().map(|arg| size_of::<usize>() + arg.len()).sum()
}

impl<N: Node> Worker<N> {
    fn key_counters_mut(&mut self) -> [&mut u64; 3] {
        let stats = &mut self.keyspace_mut().stats;
        [&mut stats.keyspace_hits, &mut stats.keyspace_misses, &mut stats.dirty]
    }

    pub(crate) fn key_counters(&mut self) -> KeyCounters {
        KeyCounters(self.key_counters_mut().map(|counter| *counter))
    }

    /// Moves the increase of the key counters since they were `before` into `reports`.
    pub(crate) fn hold_key_counters(&mut self, before: KeyCounters, reports: &mut Reports) {
        let counters = self.key_counters_mut().into_iter().zip(before.0);
        for ((counter, before), held) in counters.zip(&mut reports.counters.0) {
            *held += std::mem::replace(counter, before) - before;
        }
    }

    /// Publishes the reports that a script has held back. Its stripes must still be locked, which
    /// orders its MONITOR lines.
    pub(crate) fn publish_reports(&mut self, script: &mut ScriptState) {
        let Reports { held, held_bytes, counters, published, skipped } = &mut script.reports;
        *held_bytes = 0;
        for (at, sum) in self.key_counters_mut().into_iter().enumerate() {
            let new = unskipped(std::mem::take(&mut counters.0[at]), &mut skipped.keys.0[at]);
            *sum += new;
            published.keys.0[at] += new;
        }
        let client = script.context.client;
        for report in held.drain(..) {
            if unskipped(1, &mut skipped.kinds[report.kind()]) == 0 {
                continue;
            }
            published.kinds[report.kind()] += 1;
            let server = self.server_mut();
            match report {
                Report::Log(level, text) => super::log(level, &text),
                Report::Monitor(line) => server.tell_monitors(&line),
                Report::Ran { spec, ns, failed } => server.count(spec, ns, failed),
                Report::Slow { command, ns } => note_slow_command(self, &command.get(), client, ns),
                Report::Rejected(spec) => server.command_stats_mut().rejected(spec),
                Report::Error(text) => server.command_stats_mut().error(&text),
                Report::Denied { command, database } => {
                    let Some(user) = &script.user else { continue };
                    let sender = Sender::Client(client);
                    let context = access::CallSite::Script;
                    // The check is repeated for its entry in ACL LOG. The script has had the error.
                    let _ = server.enforce(sender, user, &command.get(), database, context);
                    script.was_denied = true;
                }
            }
        }
    }
}
