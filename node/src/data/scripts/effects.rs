//! A script's side effects apart from its writes: log lines, MONITOR lines, statistics, and entries
//! of the slow log and ACL LOG.
//!
//! They are held back while the script may still be rolled back, so that a script that restarts is
//! seen to run once.

use ringfort_core::command_table::{Command, OwnedCommand, Spec};
use ringfort_script::LogLevel;
use ringfort_server::access::{self, Sender};
use ringfort_server::slow;

use super::host::ScriptState;
use crate::data::worker::Worker;

/// The memory for held effects, which is enough for about 100,000 commands. A script that exceeds
/// it publishes them early, and repeats those if it restarts.
const HELD_BYTES_MAX: usize = 4 << 20;

enum Effect {
    Log(LogLevel, Box<str>),
    Monitor(Box<[u8]>),
    Ran { spec: &'static Spec, ns: u64, failed: bool },
    Slow { command: Box<OwnedCommand>, ns: u64 },
    Rejected(&'static Spec),
    Error(Box<[u8]>),
    Denied { command: Box<OwnedCommand>, database: usize },
}

/// The effects of a script that have not been published yet.
#[derive(Default)]
pub struct Effects {
    held: Vec<Effect>,
    held_bytes: usize,
    counters: KeyCounters,
}

/// The counters of the key space that a rollback must not leave changed.
#[derive(Clone, Copy, Default)]
pub struct KeyCounters([u64; 3]);

impl Effects {
    fn push(&mut self, effect: Effect, owned_bytes: usize) {
        self.held.push(effect);
        self.held_bytes += size_of::<Effect>() + owned_bytes;
    }

    pub fn is_full(&self) -> bool {
        self.held_bytes > HELD_BYTES_MAX
    }

    pub fn log(&mut self, level: LogLevel, text: &str) {
        self.push(Effect::Log(level, text.into()), text.len());
    }

    pub fn monitor(&mut self, line: Vec<u8>) {
        let bytes = line.len();
        self.push(Effect::Monitor(line.into()), bytes);
    }

    /// Records a command that has just run on `worker`.
    pub fn ran(&mut self, worker: &mut Worker, command: &Command, failed: bool) {
        let ns = worker.server.end_timing();
        self.push(Effect::Ran { spec: command.spec, ns, failed }, 0);
        if worker.server.is_slow(ns) {
            self.push(Effect::Slow { command: Box::new((*command).into()), ns }, bytes_of(command));
        }
    }

    pub fn rejected(&mut self, spec: &'static Spec) {
        self.push(Effect::Rejected(spec), 0);
    }

    /// Records an error reply.
    pub fn error(&mut self, text: &[u8]) {
        self.push(Effect::Error(text.into()), text.len());
    }

    /// Records that the script's user was denied `command` in `database`.
    pub fn denied(&mut self, command: &Command, database: usize) {
        let effect = Effect::Denied { command: Box::new((*command).into()), database };
        self.push(effect, bytes_of(command));
    }
}

fn bytes_of(command: &Command) -> usize {
    command.args.iter().map(|arg| size_of::<usize>() + arg.len()).sum()
}

impl Worker {
    fn key_counters_mut(&mut self) -> [&mut u64; 3] {
        let stats = &mut self.keyspace.stats;
        [&mut stats.keyspace_hits, &mut stats.keyspace_misses, &mut stats.dirty]
    }

    pub fn key_counters(&mut self) -> KeyCounters {
        KeyCounters(self.key_counters_mut().map(|counter| *counter))
    }

    /// Moves the increase of the key counters since they were `before` into `effects`.
    pub fn hold_key_counters(&mut self, before: KeyCounters, effects: &mut Effects) {
        let counters = self.key_counters_mut().into_iter().zip(before.0);
        for ((counter, before), held) in counters.zip(&mut effects.counters.0) {
            *held += std::mem::replace(counter, before) - before;
        }
    }

    /// Publishes the effects that a script has held back. Its stripes must still be locked, which
    /// orders its MONITOR lines.
    pub fn publish_effects(&mut self, script: &mut ScriptState) {
        let Effects { held, counters, .. } = std::mem::take(&mut script.effects);
        self.key_counters_mut().into_iter().zip(counters.0).for_each(|(sum, held)| *sum += held);
        let client = script.context.client;
        for effect in held {
            let server = &mut self.server;
            match effect {
                Effect::Log(level, text) => super::log(level, &text),
                Effect::Monitor(line) => server.tell_monitors(&line),
                Effect::Ran { spec, ns, failed } => server.count(spec, ns, failed),
                Effect::Slow { command, ns } => slow::note(self, &command.get(), client, ns),
                Effect::Rejected(spec) => server.command_stats.rejected(spec),
                Effect::Error(text) => server.command_stats.error(&text),
                Effect::Denied { command, database } => {
                    let Some(user) = &script.user else { continue };
                    let (sender, context) = (Sender::Client(client), access::Context::Script);
                    // The check is repeated for its entry in ACL LOG. The script has had the error.
                    let _ = server.enforce(sender, user, &command.get(), database, context);
                    script.was_denied = true;
                }
            }
        }
    }
}
