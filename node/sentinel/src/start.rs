//! Starts a sentinel from its configuration, and waits for it to shut down.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;

use ringfort_cluster::sentinel::{Machine, SentinelOptions};
use ringfort_config::{Config, ConfigError, LoadedConfig};
use ringfort_core::clients::pubsub::Subscribers;
use ringfort_core::tracking::Tracking;
use ringfort_process::layout::WorkerLayout;
use ringfort_process::pinning::PinnedCpus;
use ringfort_process::{Signals, fail, random};
use ringfort_resp::log_text;
use ringfort_server::facts::Fact;
use ringfort_server::launch::{Start, launch};
use ringfort_server::listeners::Listeners;
use ringfort_server::{Server, ServerShared, log, os_error_text, reactor};

use super::{ConfigWrites, Sentinel};

/// The total number of file descriptors that a sentinel reserves for its outgoing connections. It
/// needs two per data node and one per other sentinel.
const FILES_FOR_OTHERS: u64 = 4096;

/// Runs the sentinel until it is shut down.
pub fn serve(mut loaded: LoadedConfig) -> ExitCode {
    if let Err(reason) = check_file(&loaded.config) {
        return fail(format_args!("{reason} Exiting..."));
    }
    let seed = u64::from_ne_bytes(random::bytes());
    let now_ms = ringfort_net::clock::monotonic_us() / 1000;
    let machine = match machine(&loaded, seed, now_ms) {
        Ok(machine) => machine,
        Err(error) => {
            eprint!("{error}");
            return ExitCode::FAILURE;
        }
    };
    let reserved = ringfort_process::FILES_RESERVED + FILES_FOR_OTHERS;
    let Ok(mut process) = ringfort_process::begin(&loaded, reserved) else {
        return ExitCode::FAILURE;
    };
    log::set_role(log::Role::Sentinel);
    let Ok(shared) = ringfort_process::server_state(&loaded.config, 1) else {
        return ExitCode::FAILURE;
    };
    let config = &mut loaded.config;
    config.clients.maxclients = process.maxclients;
    // A sentinel is mostly idle and not latency-sensitive, so it does not spin.
    config.threading.io_spin_us = 0;
    let layout =
        WorkerLayout { workers: 1, pinned: PinnedCpus::default(), is_crowded: false, remark: None };
    ringfort_process::announce_running("sentinel", config, &layout);
    let Ok((listeners, listening)) = ringfort_process::open_listeners(config, &shared.certificates)
    else {
        return ExitCode::FAILURE;
    };
    process.write_pid_file(config);
    ringfort_net::Ticks::calibrate();
    ringfort_server::notice!("{} {}", log_text::SENTINEL_ID, machine.id());
    let start =
        start(Arc::clone(&shared), machine, config.clone(), listeners, process.signals.clone());
    let running = match launch("ringfort", &[], &shared, vec![start]) {
        Ok(running) => running,
        Err(error) => return fail(format_args!("{error}")),
    };
    let wake = running.waker();
    process.signals.on_shutdown(move |_| wake());
    process.ready(listening);
    let failures = running.join();
    process.stopping();
    let mut code = ExitCode::SUCCESS;
    for (_, error) in failures {
        code = fail(format_args!("The sentinel stopped: {error}"));
    }
    process.end();
    code
}

/// Checks that the configuration file exists and is writable. A sentinel stores its state there,
/// and without it could vote twice.
pub fn check_file(config: &Config) -> Result<(), String> {
    let Some(file) = &config.file else {
        return Err(
            "A sentinel needs a configuration file, in which it stores its state.".to_owned()
        );
    };
    let opened = std::fs::OpenOptions::new().append(true).open(file);
    opened.map(drop).map_err(|error| {
        let error = os_error_text(&error);
        format!(
            "The sentinel's state cannot be stored, because {} is not writable: {error}.",
            file.display()
        )
    })
}

/// Builds the sentinel's state machine from the configuration, without carrying out any of its
/// actions.
pub fn machine(loaded: &LoadedConfig, seed: u64, now_ms: u64) -> Result<Machine, ConfigError> {
    let config = &loaded.config;
    let password = config.access.requirepass.as_option().unwrap_or_default();
    let options = SentinelOptions {
        port: config.port_or_other(config.tls.tls_replication),
        own_password: password.to_vec(),
        log_level: config.process.loglevel.word().to_owned(),
        ..SentinelOptions::default()
    };
    let lines: Vec<_> = loaded.own_lines.iter().map(|line| line.words.clone()).collect();
    // Script paths are relative to the future working directory.
    let dir = config.persistence.dir.as_path();
    let is_executable = |path: &[u8]| super::commands::is_executable(dir, path);
    Machine::new(&lines, options, seed, now_ms, &is_executable).map_err(|bad| {
        let place = loaded.own_lines[bad.at].place.clone();
        ConfigError::Line { place, reason: bad.reason.into() }
    })
}

fn start(
    shared: Arc<ServerShared>,
    machine: Machine,
    config: Config,
    listeners: Listeners,
    signals: Signals,
) -> Start {
    Box::new(move |mut sockets, mailbox| {
        listeners.accept_in(&mut sockets);
        let server = Server::new(1, shared, config.server_settings(), sockets, mailbox);
        let sentinel = Sentinel {
            server,
            machine,
            shared_config: Arc::new(Fact::new(config.clone())),
            config,
            signals,
            actions: VecDeque::new(),
            saving: ConfigWrites::default(),
            connections: BTreeMap::new(),
            received: Vec::new(),
            tracking: Tracking::new(Arc::default(), 0),
            subscribers: Subscribers::default(),
        };
        reactor::run(&Rc::new(RefCell::new(sentinel)))
    })
}
