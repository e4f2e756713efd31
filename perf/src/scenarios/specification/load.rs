//! Loads a workload's data into a server, and measures that server under memtier_benchmark.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::arguments::{Arguments, REQUESTS, TEST_TIME};
use super::suite::Data;
use crate::client::{Client, Reply, ask, info_field};
use crate::compare::Setup;
use crate::error::Failure;
use crate::scenarios::ranked::Contender;
use crate::server::Server;
use crate::tools::{RUN_MAX, Tool, run_bounded};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub struct LoadedServer {
    server: Server,
    client: Client,
    /// `None` once a load has changed it.
    data: Option<Data>,
    /// The INFO commands so far, which are not part of a load.
    polls: u64,
}

/// A server's counters at one time.
struct Counters {
    cpu_ns: u64,
    commands: u64,
    errors: u64,
    changes: u64,
    clients: u64,
}

/// memtier_benchmark is killed, because its own time limit is in whole seconds.
struct RunningLoad(Child);

impl RunningLoad {
    fn stop(mut self) -> Result<(), Failure> {
        match self.0.try_wait().map_err(Failure::io("checking memtier_benchmark"))? {
            Some(status) => {
                Err(Failure::tool(Tool::Memtier.name(), format!("ended with {status}")))
            }
            None => Ok(()),
        }
    }
}

impl Drop for RunningLoad {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl LoadedServer {
    /// Fails with [`Failure::Server`] if the server refuses a directive or command.
    pub fn start(setup: &Setup, contender: &Contender, data: &Data) -> Result<Self, Failure> {
        let server = contender.start(setup, &["--enable-debug-command", "yes"])?;
        let client = server.client()?;
        let mut loaded = LoadedServer { server, client, data: Some(data.clone()), polls: 0 };
        for (name, value) in &data.directives {
            loaded.run(&["CONFIG", "SET", name, value])?;
        }
        if let Some(preload) = &data.preload {
            run_bounded(&loaded.memtier(preload), &[setup.load_cpu], RUN_MAX)?;
        }
        for command in &data.commands {
            loaded.run(&command.iter().map(String::as_str).collect::<Vec<_>>())?;
        }
        Ok(loaded)
    }

    pub fn has(&self, data: &Data) -> bool {
        self.data.as_ref() == Some(data)
    }

    /// Returns the microseconds per command. Fails with [`Failure::Server`] after error replies.
    pub fn measure(&mut self, setup: &Setup, load: &Arguments) -> Result<f64, Failure> {
        let before = self.wait_for("the preload's end", |now| now.clients == 1)?;
        let memtier = self.start_load(setup, load)?;
        let first = self.wait_for("the first command", |now| now.commands > before.commands)?;
        let started = Instant::now();
        std::thread::sleep(setup.window());
        memtier.stop()?;
        let elapsed = started.elapsed();
        // The server runs the last commands of a connection before it closes that.
        let after = self.wait_for("the load's end", |now| now.clients == 1)?;
        if after.changes != before.changes {
            self.data = None;
        }
        if after.errors > before.errors {
            let errors = self.client.info("errorstats")?;
            self.data = None;
            return Err(Failure::server(&self.server.name, errors));
        }
        let (ns, commands) = match load.connections() {
            1 => (elapsed.as_nanos() as u64, after.commands - first.commands),
            _ => (after.cpu_ns - before.cpu_ns, after.commands - before.commands),
        };
        Ok(ns as f64 / 1e3 / commands.max(1) as f64)
    }

    fn start_load(&self, setup: &Setup, load: &Arguments) -> Result<RunningLoad, Failure> {
        let mut load = load.clone();
        load.remove(REQUESTS);
        load.set(TEST_TIME, setup.seconds as u64 + RUN_MAX.as_secs());
        let child = Command::new("taskset")
            .args(["-c", &setup.load_cpu.to_string()])
            .args(self.memtier(&load))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        child.map(RunningLoad).map_err(Failure::io("starting memtier_benchmark"))
    }

    fn memtier(&self, arguments: &Arguments) -> Vec<String> {
        let port = self.server.port.to_string();
        let start = [Tool::Memtier.name(), "-s", "127.0.0.1", "-p", &port].map(str::to_owned);
        [&start, arguments.words()].concat()
    }

    fn run(&mut self, words: &[&str]) -> Result<(), Failure> {
        match ask(&mut self.client, words)? {
            Reply::Error(error) => Err(Failure::server(&self.server.name, error)),
            _ => Ok(()),
        }
    }

    fn wait_for(
        &mut self,
        what: &str,
        has_happened: impl Fn(&Counters) -> bool,
    ) -> Result<Counters, Failure> {
        let deadline = Instant::now() + RUN_MAX;
        while Instant::now() < deadline {
            let counters = self.counters()?;
            if has_happened(&counters) {
                return Ok(counters);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(Failure::Setup(format!("timed out waiting for {what}")))
    }

    fn counters(&mut self) -> Result<Counters, Failure> {
        let info = self.client.info("default")?;
        // An INFO is counted after its reply.
        let earlier_polls = self.polls;
        self.polls += 1;
        let number = |field| {
            let value = info_field(&info, field).and_then(|text| text.parse::<u64>().ok());
            value.ok_or_else(|| Failure::Setup(format!("INFO has no {field}")))
        };
        Ok(Counters {
            cpu_ns: self.server.cpu_ns()?,
            commands: number("total_commands_processed")? - earlier_polls,
            errors: number("total_error_replies")?,
            changes: number("rdb_changes_since_last_save")?,
            clients: number("connected_clients")?,
        })
    }
}
