//! Carries out the actions of the sentinel's state machine, in order.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::fmt;
use std::net::{IpAddr, ToSocketAddrs};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};

use ringfort_cluster::sentinel::{Action, Level, Line, NAMES, ScriptExit};
use ringfort_config::{LogLevel, rewrite_sentinel};
use ringfort_core::clients::pubsub::{SubscriptionKind, Version};
use ringfort_process::configure_log;
use ringfort_resp::text::utf8::readable;
use ringfort_server::tasks::{Handle, blocking};
use ringfort_server::{os_error_text, process, subscribe};

use super::Sentinel;

/// The exit status for a crash requested by SENTINEL SIMULATE-FAILURE.
const SIMULATED_CRASH: i32 = 99;

/// Whether a sentinel may carry out this action before its configuration file is saved. True only
/// for network actions: connecting, disconnecting, sending a command and resolving a name.
fn may_precede_save(action: &Action) -> bool {
    matches!(
        action,
        Action::Connect { .. }
            | Action::Disconnect(_)
            | Action::Send { .. }
            | Action::LookUp { .. }
    )
}

/// Logs `text`. The important steps of a failover are warnings, and those are also events.
fn report(level: Level, text: fmt::Arguments<'_>) {
    match level {
        Level::Debug => ringfort_server::debug!("{text}"),
        Level::Verbose => ringfort_server::verbose!("{text}"),
        Level::Notice => ringfort_server::notice!("{text}"),
        Level::Warning => ringfort_server::event!(Sentinel, Warning, "{text}"),
    }
}

pub(super) async fn look_up(sentinel: &Handle<Sentinel>, host: String) {
    let name = host.clone();
    let find = move || -> Vec<IpAddr> {
        (name.as_str(), 0).to_socket_addrs().into_iter().flatten().map(|it| it.ip()).collect()
    };
    let ips = blocking(sentinel, find).await.unwrap_or_default();
    let mut sentinel = sentinel.borrow_mut();
    let now_ms = sentinel.now_ms();
    sentinel.machine.looked_up(now_ms, &host, &ips);
}

async fn run_script(sentinel: &Handle<Sentinel>, job: u64, command: Vec<Vec<u8>>) {
    let command: Vec<OsString> = command.into_iter().map(OsString::from_vec).collect();
    let spawn = move || Command::new(&command[0]).args(&command[1..]).spawn();
    let started = blocking(sentinel, spawn).await.and_then(|started| started);
    let ending = match started {
        Ok(mut child) => {
            {
                let mut sentinel = sentinel.borrow_mut();
                let now_ms = sentinel.now_ms();
                sentinel.machine.script_started(now_ms, job, child.id());
            }
            let ended = blocking(sentinel, move || child.wait()).await.and_then(|ended| ended);
            ended.map_or(ScriptExit::NotStarted, ending_of)
        }
        Err(_) => ScriptExit::NotStarted,
    };
    let mut sentinel = sentinel.borrow_mut();
    let now_ms = sentinel.now_ms();
    sentinel.machine.script_ended(now_ms, job, ending);
}

fn ending_of(status: ExitStatus) -> ScriptExit {
    match status.code() {
        Some(code) => ScriptExit::Exited(code),
        None => ScriptExit::Killed(status.signal().unwrap_or(0)),
    }
}

impl Sentinel {
    /// Moves the sentinel state machine's pending actions into the action queue, each tagged with
    /// the configuration file version that must be saved first.
    pub(super) fn collect(&mut self) {
        while let Some(action) = self.machine.poll_action() {
            match action {
                Action::Persist => self.saving.wanted += 1,
                action => self.actions.push_back((self.saving.wanted, action)),
            }
        }
    }

    /// Carries out the sentinel's queued actions, except those that must wait for its configuration
    /// file to be saved. Starts that save if none is running.
    pub(super) fn carry_out(&mut self) {
        self.collect();
        let mut held = VecDeque::new();
        for (version, action) in std::mem::take(&mut self.actions) {
            if version <= self.saving.ended || may_precede_save(&action) {
                self.do_one(action);
            } else {
                held.push_back((version, action));
            }
        }
        // Carrying out an action may have queued more.
        held.append(&mut self.actions);
        self.actions = held;
        if !self.saving.is_under_way && self.saving.ended < self.saving.wanted {
            self.save();
        }
    }

    fn do_one(&mut self, action: Action) {
        match action {
            Action::Persist => unreachable!("counted when it was collected"),
            Action::Connect { connection, ip, port } => self.connect(connection, ip, port),
            Action::Disconnect(connection) => self.disconnect(connection),
            Action::Send { connection, command } => self.send_on(connection, &command),
            Action::LookUp { host } => {
                let handle = self.server.handle();
                self.server.spawn(async move { look_up(&handle, host).await });
            }
            Action::Event { level, kind, text } => {
                match kind {
                    // It may contain the secret name of a renamed command.
                    "+set" => ringfort_server::warning!("{kind} {}", readable(&text)),
                    _ => report(level, format_args!("{kind} {}", readable(&text))),
                }
                if level != Level::Debug {
                    let (kind, text) = (kind.as_bytes(), text.as_slice());
                    let (server, listeners) = (&mut self.server, &self.subscribers);
                    subscribe::deliver(
                        server,
                        listeners,
                        Version::default(),
                        SubscriptionKind::Channel,
                        kind,
                        text,
                    );
                }
            }
            Action::Log { level, text } => report(level, format_args!("{text}")),
            Action::SetLogLevel(word) => {
                let levels = [
                    LogLevel::Debug,
                    LogLevel::Verbose,
                    LogLevel::Notice,
                    LogLevel::Warning,
                    LogLevel::Nothing,
                ];
                if let Some(level) = levels.into_iter().find(|level| level.word() == word) {
                    self.config.process.loglevel = level;
                    configure_log(&self.config);
                }
            }
            Action::RunScript { job, command } => {
                let handle = self.server.handle();
                self.server.spawn(async move { run_script(&handle, job, command).await });
            }
            Action::KillScript { pid } => process::kill(pid),
            Action::Crash => {
                ringfort_server::warning!("Exiting, as SENTINEL SIMULATE-FAILURE requested");
                std::process::exit(SIMULATED_CRASH);
            }
        }
    }

    /// Starts writing the sentinel's current state to its configuration file. Actions that reveal
    /// that state wait until the write finishes.
    fn save(&mut self) {
        self.saving.is_under_way = true;
        let version = self.saving.wanted;
        let lines: Vec<_> = self.machine.lines().into_iter().map(Line::into_words).collect();
        let config = self.config.clone();
        let changed = Some(self.shared_config.current()).filter(|config| config.number > 0);
        let write = move || {
            rewrite_sentinel(&config, &NAMES, &lines, changed.as_deref().map(|config| &**config))
        };
        let handle = self.server.handle();
        self.server.spawn(async move {
            let written = blocking(&handle, write).await.and_then(|written| written);
            let mut sentinel = handle.borrow_mut();
            match &written {
                Ok(()) => ringfort_server::verbose!(
                    "Saved the sentinel's state in its configuration file"
                ),
                Err(error) => ringfort_server::warning!(
                    "Cannot save the sentinel's state in its configuration file: {}",
                    os_error_text(error)
                ),
            }
            sentinel.saved(version, written.is_err());
        });
    }

    fn saved(&mut self, version: u64, has_failed: bool) {
        self.saving.is_under_way = false;
        self.saving.ended = version;
        if !has_failed {
            self.saving.succeeded = version;
        }
        if version == self.saving.wanted {
            self.machine.saved(self.now_ms());
        }
        self.carry_out();
    }
}
