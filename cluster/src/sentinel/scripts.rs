//! Schedules `notification-script` and `client-reconfig-script`. Scripts wait in a queue, and a few
//! run at a time. A script is retried if its exit status asks for it, and is killed if it takes too
//! long.
//!
//! Source: the rules in Redis 7.2's `sentinel.conf`.

use std::collections::VecDeque;

use super::action::{Action, Level};
use super::own::{Periods, SentinelOutput};

const WAITING_MAX: usize = 256;
const RUNNING_MAX: usize = 16;
const TRIES_MAX: u32 = 10;
/// The exit status with which a sentinel's notification or reconfiguration script asks to be
/// retried.
const TRY_AGAIN: i32 = 1;

/// How the process of a sentinel notification or reconfiguration script ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptExit {
    Exited(i32),
    Killed(i32),
    /// The sentinel could not start the script's process.
    NotStarted,
}

/// A queued or running script.
#[derive(Clone, Debug)]
pub struct Script {
    number: u64,
    pub command: Vec<Vec<u8>>,
    /// The process ID of a sentinel's notification or reconfiguration script, or 0 until it is
    /// known.
    pub pid: u32,
    pub is_running: bool,
    /// When a sentinel script started or, if it is queued, the earliest time at which it may start.
    pub since_ms: u64,
    pub tries: u32,
}

#[derive(Debug, Default)]
pub(super) struct Scripts(VecDeque<Script>);

impl Scripts {
    /// Queues a script. If the queue is full, the oldest one that is not running is dropped.
    pub fn add(&mut self, command: Vec<Vec<u8>>, out: &mut SentinelOutput) {
        let number = out.number();
        let since_ms = out.now_ms;
        self.0.push_back(Script { number, command, pid: 0, is_running: false, since_ms, tries: 0 });
        if self.0.len() > WAITING_MAX
            && let Some(oldest) = self.0.iter().position(|script| !script.is_running)
        {
            self.0.remove(oldest);
        }
        out.wake_at(out.now_ms);
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Script> {
        self.0.iter()
    }

    pub fn running(&self) -> usize {
        self.0.iter().filter(|script| script.is_running).count()
    }

    /// Starts the scripts that are due, and kills those that have run for too long.
    pub fn tick(&mut self, out: &mut SentinelOutput, periods: &Periods) {
        let mut running = self.running();
        for script in &mut self.0 {
            if script.is_running {
                if script.pid > 0 && out.now_ms > script.since_ms + periods.script_max_runtime {
                    let mut text = script.command[0].clone();
                    text.extend(format!(" {}", script.pid).bytes());
                    out.event(Level::Warning, "-script-timeout", text);
                    out.push(Action::KillScript { pid: script.pid });
                }
            } else if running < RUNNING_MAX && script.since_ms <= out.now_ms {
                script.is_running = true;
                script.since_ms = out.now_ms;
                script.tries += 1;
                running += 1;
                out.push(Action::RunScript { job: script.number, command: script.command.clone() });
            }
        }
    }

    pub fn started(&mut self, out: &mut SentinelOutput, job: u64, pid: u32) {
        if let Some(script) = self.0.iter_mut().find(|script| script.number == job) {
            script.pid = pid;
            out.event(Level::Debug, "+script-child", pid.to_string());
        }
    }

    pub fn ended(
        &mut self,
        out: &mut SentinelOutput,
        periods: &Periods,
        job: u64,
        ending: ScriptExit,
    ) {
        let Some(at) = self.0.iter().position(|script| script.number == job) else { return };
        let (status, signal) = match ending {
            ScriptExit::Exited(status) => (status, 0),
            ScriptExit::Killed(signal) => (0, signal),
            // Redis reports this case as signal 99.
            ScriptExit::NotStarted => (0, 99),
        };
        let script = &mut self.0[at];
        out.event(Level::Debug, "-script-child", format!("{} {status} {signal}", script.pid));
        let wants_more = signal > 0 || status == TRY_AGAIN;
        if wants_more && script.tries < TRIES_MAX {
            script.is_running = false;
            script.pid = 0;
            script.since_ms = out.now_ms + (periods.script_retry_delay << (script.tries - 1));
            return;
        }
        let script = self.0.remove(at).expect("just found");
        if signal > 0 || status != 0 {
            let mut text = script.command[0].clone();
            text.extend(format!(" {signal} {status}").bytes());
            out.event(Level::Warning, "-script-error", text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started(out: &mut SentinelOutput) -> Vec<u64> {
        let actions = std::mem::take(&mut out.actions).into_iter();
        let jobs = actions.filter_map(|action| match action {
            Action::RunScript { job, .. } => Some(job),
            _ => None,
        });
        jobs.collect()
    }

    #[test]
    fn script_is_retried_with_exponential_backoff() {
        let mut scripts = Scripts::default();
        let mut out = SentinelOutput::default();
        let periods = Periods::default();
        scripts.add(vec![b"a".to_vec()], &mut out);
        let mut starts = Vec::new();
        while scripts.iter().len() > 0 {
            scripts.tick(&mut out, &periods);
            for job in started(&mut out) {
                starts.push(out.now_ms / 1000);
                scripts.ended(&mut out, &periods, job, ScriptExit::Exited(1));
            }
            out.now_ms += 1000;
        }
        assert_eq!(starts[..4], [0, 30, 90, 210]);
        assert_eq!(starts.len(), 10);
    }

    #[test]
    fn concurrency_is_limited_and_the_oldest_queued_scripts_are_dropped() {
        let mut scripts = Scripts::default();
        let mut out = SentinelOutput::default();
        let periods = Periods::default();
        for _ in 0..300 {
            scripts.add(vec![b"a".to_vec()], &mut out);
        }
        assert_eq!(scripts.iter().len(), 256);
        scripts.tick(&mut out, &periods);
        let jobs = started(&mut out);
        assert_eq!((jobs.len(), jobs[0]), (16, 300 - 256 + 1));
        scripts.tick(&mut out, &periods);
        assert!(started(&mut out).is_empty());
        scripts.ended(&mut out, &periods, jobs[0], ScriptExit::Exited(0));
        scripts.tick(&mut out, &periods);
        assert_eq!(started(&mut out).len(), 1);
    }

    #[test]
    fn script_is_killed_after_its_timeout() {
        let mut scripts = Scripts::default();
        let mut out = SentinelOutput::default();
        let periods = Periods::default();
        scripts.add(vec![b"a".to_vec()], &mut out);
        scripts.tick(&mut out, &periods);
        let job = started(&mut out)[0];
        scripts.started(&mut out, job, 77);
        out.now_ms = 60_001;
        scripts.tick(&mut out, &periods);
        assert_eq!(out.actions.back(), Some(&Action::KillScript { pid: 77 }));
    }
}
