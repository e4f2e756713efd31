//! Starts and stops the servers under test. Each gets a free port and a temporary directory.
//! Dropping its handle sends SHUTDOWN, kills the process if that fails, and removes the directory.

use std::collections::VecDeque;
use std::env;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::client::{Client, Reply, info_field};
use crate::error::Failure;
use crate::process::{cpu_ns, parent_pid};

/// How long a benchmark waits for a new server to answer PING. It is long because some servers load
/// a large AOF.
const START_MAX: Duration = Duration::from_secs(120);
const STOP_MAX: Duration = Duration::from_secs(10);

/// The name of a sentinel's configuration file, in its directory.
const SENTINEL_FILE: &str = "sentinel.conf";

/// A server program: its name in reports, and the command that starts it.
#[derive(Clone, Debug, PartialEq)]
pub struct Program {
    pub name: String,
    pub command: Vec<String>,
    /// Whether the server program accepts Ringfort's own options (`--shards`, `--io-spin-us`).
    pub is_ringfort: bool,
}

impl Program {
    /// Returns the benchmark's description of the Ringfort binary at `path`. If its `--version`
    /// output shows that it is another server, Ringfort's own options are not passed to it.
    pub fn ringfort(path: &Path) -> Result<Program, Failure> {
        // Servers run in their own directory, where a relative path would not resolve.
        let path = std::path::absolute(path).map_err(Failure::path("finding", path))?;
        let output = Command::new(&path)
            .arg("--version")
            .stdin(Stdio::null())
            .output()
            .map_err(Failure::path("starting", &path))?;
        let text = String::from_utf8_lossy(&output.stdout).to_lowercase();
        Ok(Program {
            name: "ringfort".to_owned(),
            command: vec![path.display().to_string()],
            is_ringfort: text.contains("ringfort"),
        })
    }

    /// Parses a `--peer` value, `NAME=COMMAND`, into a server program to compare Ringfort with. The
    /// command is split at whitespace.
    pub fn parse_peer(text: &str) -> Result<Program, String> {
        let (name, command) =
            text.split_once('=').ok_or_else(|| format!("'{text}' is not NAME=COMMAND"))?;
        let command: Vec<String> = command.split_whitespace().map(str::to_owned).collect();
        if name.trim().is_empty() || command.is_empty() {
            return Err(format!("'{text}' is not NAME=COMMAND"));
        }
        Ok(Program { name: name.trim().to_owned(), command, is_ringfort: false })
    }
}

/// Returns the servers to compare Ringfort with: the `named` ones, plus valkey-server and
/// redis-server from PATH unless those names are already used.
pub fn find_peers(named: &[Program]) -> Vec<Program> {
    let mut peers = named.to_vec();
    for name in ["valkey-server", "redis-server"] {
        if let Some(path) = find_on_path(name)
            && !peers.iter().any(|peer| peer.name == name)
        {
            peers.push(Program {
                name: name.to_owned(),
                command: vec![path.display().to_string()],
                is_ringfort: false,
            });
        }
    }
    peers
}

pub fn find_on_path(name: &str) -> Option<PathBuf> {
    env::split_paths(&env::var_os("PATH")?)
        .map(|directory| directory.join(name))
        .find(|path| path.is_file())
}

/// A server process that a benchmark has started. Dropping it stops the process and removes its
/// directory.
pub struct Server {
    pub name: String,
    pub port: u16,
    /// The server's process ID. It differs from that of the spawned child process if the server is
    /// started through a wrapper.
    pub pid: u32,
    /// The command line for reports, with `PORT` for the port. It omits the program's path and any
    /// wrapper, which are specific to this machine.
    pub command_line: String,
    pub version: String,
    child: Child,
    directory: PathBuf,
}

impl Server {
    /// Starts `program` pinned to `cpus`, and returns once it answers PING.
    pub fn start(program: &Program, cpus: &[usize], arguments: &[&str]) -> Result<Server, Failure> {
        Server::start_prepared(program, cpus, arguments, |_| Ok(()))
    }

    /// Like [`Server::start`], starts `program` pinned to `cpus` and waits until it answers PING,
    /// but first lets `prepare` put files in the server's directory.
    pub fn start_prepared(
        program: &Program,
        cpus: &[usize],
        arguments: &[&str],
        prepare: impl FnOnce(&Path) -> Result<(), Failure>,
    ) -> Result<Server, Failure> {
        let (port, directory) = allocate_port_and_directory()?;
        prepare(&directory)?;
        Server::launch(program, cpus, port, directory, |port| {
            let mut words = ["--port", port, "--save", ""].map(str::to_owned).to_vec();
            words.extend(arguments.iter().map(|word| (*word).to_owned()));
            words
        })
    }

    /// Starts `program` as a sentinel, with `configuration` and a `port` line as its configuration
    /// file.
    pub fn start_sentinel(
        program: &Program,
        cpus: &[usize],
        configuration: &str,
    ) -> Result<Server, Failure> {
        let (port, directory) = allocate_port_and_directory()?;
        let path = directory.join(SENTINEL_FILE);
        fs::write(&path, format!("port {port}\n{configuration}"))
            .map_err(Failure::path("writing", &path))?;
        Server::launch(program, cpus, port, directory, |_| {
            [SENTINEL_FILE, "--sentinel"].map(str::to_owned).to_vec()
        })
    }

    fn launch(
        program: &Program,
        cpus: &[usize],
        port: u16,
        directory: PathBuf,
        options: impl Fn(&str) -> Vec<String>,
    ) -> Result<Server, Failure> {
        let cpu_list = cpus.iter().map(usize::to_string).collect::<Vec<_>>().join(",");
        let shown = |name: &str| {
            let mut words = ["taskset", "-c", &cpu_list, name].map(str::to_owned).to_vec();
            words.extend(options("PORT"));
            display_command(&words)
        };

        let log_path = directory.join("log");
        let log = fs::File::create(&log_path).map_err(Failure::path("creating", &log_path))?;
        let log_too = log.try_clone().map_err(Failure::path("opening", &log_path))?;
        let child = Command::new("taskset")
            .args(["-c", &cpu_list])
            .args(&program.command)
            .args(options(&port.to_string()))
            .current_dir(&directory)
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(log_too)
            .spawn()
            .map_err(Failure::io(format!("starting {}", program.name)))?;

        let mut server = Server {
            name: program.name.clone(),
            port,
            pid: child.id(),
            command_line: shown(&program.name),
            version: String::new(),
            child,
            directory,
        };
        let info = server.wait_until_ready()?;
        if let Some(pid) = info_field(&info, "process_id").and_then(|text| text.parse().ok())
            && descends_from(pid, server.child.id())
        {
            server.pid = pid;
        }
        if let Some(name) = program_name(&info) {
            server.command_line = shown(name);
        }
        server.version = version_of(&info);
        Ok(server)
    }

    fn wait_until_ready(&mut self) -> Result<String, Failure> {
        let deadline = Instant::now() + START_MAX;
        loop {
            let ready = Client::connect(self.port).ok().and_then(|mut client| {
                let reply = client.command(&[b"PING"]).ok()?;
                (reply == Reply::Simple("PONG".to_owned())).then_some(client)
            });
            if let Some(mut client) = ready {
                return client.info("server");
            }
            let gone = self.child.try_wait().map_err(Failure::io("waiting for a server"))?;
            if gone.is_some() || Instant::now() >= deadline {
                let log = fs::read_to_string(self.directory.join("log")).unwrap_or_default();
                let lines: Vec<&str> = log.lines().rev().take(5).collect();
                let tail: Vec<&str> = lines.into_iter().rev().collect();
                return Err(Failure::server(
                    &self.name,
                    format!("'{}' is not responding: {}", self.command_line, tail.join(" | ")),
                ));
            }
            // A process does not signal readiness, so poll.
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Returns the server's name and version, as benchmark reports show them.
    pub fn label(&self) -> String {
        format!("{} {}", self.name, self.version)
    }

    /// The CPU time that the server has used so far, in nanoseconds.
    pub fn cpu_ns(&self) -> Result<u64, Failure> {
        cpu_ns(self.pid)
    }

    pub fn client(&self) -> Result<Client, Failure> {
        Client::connect(self.port).map_err(Failure::io(format!("connecting to {}", self.name)))
    }

    /// Kills the server with SIGKILL, to simulate a crash.
    pub fn kill(&self) -> Result<(), Failure> {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| Failure::server(&self.name, "invalid process ID"))?;
        kill_process(pid, Signal::KILL)
            .map_err(|error| Failure::io(format!("killing {}", self.name))(error.into()))
    }

    fn wait_for_exit(&mut self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            if !matches!(self.child.try_wait(), Ok(None)) {
                return true;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        false
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Ok(mut client) = Client::connect(self.port) {
            // A successful SHUTDOWN closes the connection without a reply.
            let _ = client.command(&[b"SHUTDOWN", b"NOSAVE"]);
        }
        if !self.wait_for_exit(STOP_MAX) {
            let _ = self.kill();
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Formats a command line for display, quoting empty arguments and those with whitespace.
pub fn display_command(words: &[String]) -> String {
    let quoted: Vec<String> = words
        .iter()
        .map(|word| {
            if word.is_empty() || word.contains(char::is_whitespace) {
                format!("'{word}'")
            } else {
                word.clone()
            }
        })
        .collect();
    quoted.join(" ")
}

fn version_of(info: &str) -> String {
    ["ringfort_version", "valkey_version", "redis_version"]
        .iter()
        .find_map(|field| info_field(info, field))
        .unwrap_or("unknown")
        .to_owned()
}

/// Returns the file name of INFO's `executable` field.
fn program_name(info: &str) -> Option<&str> {
    info_field(info, "executable")?.rsplit('/').next().filter(|name| !name.is_empty())
}

fn descends_from(mut pid: u32, ancestor: u32) -> bool {
    while pid > 1 {
        if pid == ancestor {
            return true;
        }
        match parent_pid(pid) {
            Some(parent) => pid = parent,
            None => return false,
        }
    }
    false
}

/// Picks a free port and creates an empty directory, so that the server cannot load a stray
/// dump.rdb.
pub fn allocate_port_and_directory() -> Result<(u16, PathBuf), Failure> {
    let port = free_port()?;
    let directory = env::temp_dir().join(format!("ringfort-perf-{}-{port}", std::process::id()));
    fs::create_dir_all(&directory).map_err(Failure::path("creating", &directory))?;
    Ok((port, directory))
}

/// Returns a port that is free, and differs from the last [`RECENT_PORTS`] results. A server may
/// need several ports before it binds any, and the kernel can offer an unbound port twice.
pub fn free_port() -> Result<u16, Failure> {
    static RECENT: Mutex<VecDeque<u16>> = Mutex::new(VecDeque::new());
    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    let mut port = unbound_port()?;
    while recent.contains(&port) {
        port = unbound_port()?;
    }
    recent.push_front(port);
    recent.truncate(RECENT_PORTS);
    Ok(port)
}

/// More ports than any scenario allocates before it starts their servers.
const RECENT_PORTS: usize = 64;

fn unbound_port() -> Result<u16, Failure> {
    let listener =
        TcpListener::bind(("127.0.0.1", 0)).map_err(Failure::io("looking for a free port"))?;
    let address = listener.local_addr().map_err(Failure::io("looking for a free port"))?;
    Ok(address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_a_name_and_a_command() {
        let peer = Program::parse_peer("valkey9=/opt/x/run  valkey9").unwrap();
        assert_eq!(peer.name, "valkey9");
        assert_eq!(peer.command, ["/opt/x/run", "valkey9"]);
        for wrong in ["valkey9", "=x", "a=", "a=  "] {
            assert!(Program::parse_peer(wrong).is_err(), "{wrong}");
        }
    }

    /// Regression: a peer got the same port for its clients and its cluster bus.
    #[test]
    fn a_recent_port_is_not_allocated_again() {
        let ports: Vec<u16> = (0..4000).map(|_| free_port().unwrap()).collect();
        // Other tests of this process may allocate ports in between.
        for window in ports.windows(RECENT_PORTS / 2) {
            assert!(!window[1..].contains(&window[0]), "{window:?}");
        }
    }

    #[test]
    fn empty_arguments_are_quoted() {
        let words = ["a", "--save", "", "b c"].map(str::to_owned);
        assert_eq!(display_command(&words), "a --save '' 'b c'");
    }

    #[test]
    fn a_program_is_named_without_its_path() {
        assert_eq!(program_name("executable:/usr/bin/redis-server\r\n"), Some("redis-server"));
        assert_eq!(program_name("executable:\r\n"), None);
    }

    #[test]
    fn own_version_takes_precedence_over_redis_version() {
        assert_eq!(version_of("redis_version:7.2.4\r\nvalkey_version:9.1.2\r\n"), "9.1.2");
        assert_eq!(version_of("redis_version:7.0.15\r\n"), "7.0.15");
        assert_eq!(version_of(""), "unknown");
    }

    #[test]
    fn own_process_descends_from_its_parent() {
        let own = std::process::id();
        assert!(descends_from(own, own));
        assert!(descends_from(own, parent_pid(own).unwrap()));
        assert!(!descends_from(parent_pid(own).unwrap(), own));
    }
}
