//! Starts and stops Ringfort and Debian's redis-server. Each server gets its own temporary
//! directory and a free loopback port, and is killed by PID when the test drops it.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use ringfort_tls::TlsContext;
use ringfort_tls::testing::CertificateDirectory;

use super::client::Client;
use super::ports::free_port;
use super::tls::showing;

/// Time limit for startup, shutdown or an awaited condition. It is generous because builds may
/// share the CPUs.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// The text that a server logs at the end of its startup.
pub const READY: &str = "Ready to accept connections";

/// Returns the path of the server binary under test: `RINGFORT_BIN` if that environment variable is
/// set, and otherwise the `ringfort` that Cargo built.
pub fn ringfort_binary() -> PathBuf {
    std::env::var_os("RINGFORT_BIN").map_or_else(built_binary, PathBuf::from)
}

/// Returns the `ringfort` that Cargo built with the profile of these tests. A package cannot depend
/// on another's binary, so the Makefile builds it first.
pub fn built_binary() -> PathBuf {
    let tests = std::env::current_exe().unwrap();
    let binary = tests.ancestors().nth(2).expect("the directory above `deps`").join("ringfort");
    assert!(binary.exists(), "{binary:?} is not built: run the tests with `make unit`");
    binary
}

/// Returns the `io-backend` that the environment variable `RINGFORT_IO_BACKEND` selects for the
/// servers under test, or `None` to use the default.
pub fn io_backend() -> Option<String> {
    std::env::var("RINGFORT_IO_BACKEND").ok()
}

/// Polls `check` until it returns `Some`. Panics with `what` after the deadline.
pub fn eventually<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(start.elapsed() < DEADLINE, "timed out waiting until: {what}");
        // A check costs the node about a millisecond, so a long wait polls less often.
        let interval_ms = (start.elapsed().as_millis() as u64 / 20).clamp(5, 25);
        thread::sleep(Duration::from_millis(interval_ms));
    }
}

/// A directory that is removed on drop.
pub struct TemporaryDirectory(PathBuf);

impl TemporaryDirectory {
    pub fn new() -> TemporaryDirectory {
        TemporaryDirectory::under(&std::env::temp_dir())
    }

    fn under(parent: &Path) -> TemporaryDirectory {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("ringfort-test-{}-{number}", std::process::id()));
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).expect("create a temporary directory");
        TemporaryDirectory(path)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ServerProgram {
    Ringfort,
    Redis,
}

/// A builder for a server process. Begin with `Start::ringfort(workers)` or `Start::redis()`, add
/// options, then call `node()`.
#[derive(Clone)]
pub struct Start {
    kind: ServerProgram,
    binary: PathBuf,
    /// A wrapper command, with its arguments, that executes the server.
    through: Vec<String>,
    /// Whether to start `ringfort proxy` instead of a data node.
    is_proxy: bool,
    configuration: Option<String>,
    /// Whether a restart keeps the configuration file as the server rewrote it.
    keeps_configuration: bool,
    options: Vec<String>,
    directory: Option<Arc<TemporaryDirectory>>,
    ip: Ipv4Addr,
    /// The test client's TLS context, if the server listens with TLS.
    tls: Option<Arc<TlsContext>>,
}

impl Start {
    pub fn ringfort(workers: usize) -> Start {
        Start::of(ServerProgram::Ringfort, ringfort_binary())
            .option("--shards", &workers.to_string())
    }

    /// Configures a proxy with one `--backend` option for each of `lines`, such as
    /// `server HOST:PORT`.
    pub fn proxy(lines: &[String]) -> Start {
        let mut start = Start::of(ServerProgram::Ringfort, ringfort_binary());
        start.is_proxy = true;
        let lines =
            lines.iter().flat_map(|line| std::iter::once("--backend").chain(line.split(' ')));
        start.options.extend(lines.map(str::to_owned));
        start
    }

    /// Returns a builder for Debian's redis-server, which tests use as a reference or as a peer.
    pub fn redis() -> Start {
        Start::peer("redis-server".into())
    }

    /// Returns a builder for the Redis or Valkey server `binary`.
    pub fn peer(binary: PathBuf) -> Start {
        Start::of(ServerProgram::Redis, binary)
    }

    fn of(kind: ServerProgram, binary: PathBuf) -> Start {
        let ip = Ipv4Addr::LOCALHOST;
        Start {
            kind,
            binary,
            through: Vec::new(),
            is_proxy: false,
            configuration: None,
            keeps_configuration: false,
            options: Vec::new(),
            directory: None,
            ip,
            tls: None,
        }
    }

    /// Replaces the program, such as by another release.
    pub fn with_binary(mut self, binary: PathBuf) -> Start {
        self.binary = binary;
        self
    }

    /// Adds the command-line option `name` with one `value` to the server's arguments.
    pub fn option(self, name: &str, value: &str) -> Start {
        self.words(&[name, value])
    }

    /// Appends command-line arguments verbatim.
    pub fn words(mut self, words: &[&str]) -> Start {
        self.options.extend(words.iter().map(|word| word.to_string()));
        self
    }

    /// Makes the server start through the wrapper `command`, which must `exec` its remaining
    /// arguments.
    pub fn through(mut self, command: &[&str]) -> Start {
        self.through.extend(command.iter().map(|word| word.to_string()));
        self
    }

    /// Sets the text of the server's configuration file, which is written at startup and passed as
    /// the first argument.
    pub fn configuration(mut self, text: &str) -> Start {
        self.configuration = Some(text.to_owned());
        self
    }

    pub fn keeping_configuration(mut self) -> Start {
        self.keeps_configuration = true;
        self
    }

    /// Makes the server listen only on the loopback address `ip`, and use it as the source of its
    /// outgoing connections.
    pub fn on_ip(mut self, ip: Ipv4Addr) -> Start {
        self.ip = ip;
        self.option("--bind", &ip.to_string()).option("--bind-source-addr", &ip.to_string())
    }

    /// Enables TLS for clients, replication and the cluster bus. The plain-text port is disabled
    /// unless a later option sets it.
    pub fn with_tls(mut self, directory: &CertificateDirectory) -> Start {
        self.tls = Some(Arc::new(directory.context("client")));
        showing(self, directory, "node").words(&[
            "--port",
            "0",
            "--tls-replication",
            "yes",
            "--tls-cluster",
            "yes",
        ])
    }

    /// Stores the server's files in `/dev/shm` if it exists. Use this in tests that depend on
    /// timeouts, because concurrent builds can stall a disk for seconds.
    pub fn in_memory(mut self) -> Start {
        let memory = Path::new("/dev/shm");
        if memory.is_dir() {
            self.directory = Some(Arc::new(TemporaryDirectory::under(memory)));
        }
        self
    }

    /// Stores the server's files in the build directory. `/tmp` may be a tmpfs, whose files count
    /// against a memory limit and cannot be reclaimed.
    pub fn on_disk(mut self) -> Start {
        let parent = Path::new(env!("CARGO_TARGET_TMPDIR"));
        self.directory = Some(Arc::new(TemporaryDirectory::under(parent)));
        self
    }

    /// Uses another node's directory, including the files that it left there.
    pub fn in_directory_of(mut self, node: &Node) -> Start {
        self.directory = Some(Arc::clone(&node.directory));
        self
    }

    /// Creates a file in the server's directory before startup.
    pub fn with_file(mut self, name: &str, contents: &[u8]) -> Start {
        fs::write(self.own_directory().path().join(name), contents).expect("write a file");
        self
    }

    /// Starts the server and waits until it accepts connections.
    pub fn node(self) -> Node {
        self.node_after_log_line(READY)
    }

    /// Starts the server on `port`, which must be free.
    pub fn node_on(mut self, port: u16) -> Node {
        let directory = self.own_directory();
        let mut process = Process::spawn(self.command(directory.path(), port));
        let ready = process.wait_for_log(READY);
        assert!(ready, "{} did not start:\n{}", self.binary.display(), process.log());
        Node { start: self, process, port, directory, may_end: false }
    }

    /// Starts the server and waits until its log contains `awaited`.
    pub fn node_after_log_line(mut self, awaited: &str) -> Node {
        let directory = self.own_directory();
        let mut attempt = 0;
        loop {
            attempt += 1;
            let port = free_port();
            let mut process = Process::spawn(self.command(directory.path(), port));
            if process.wait_for_log(awaited) {
                return Node { start: self, process, port, directory, may_end: false };
            }
            let log = process.log();
            assert!(
                port_was_taken(&log) && attempt < 20,
                "{} did not start:\n{log}",
                self.binary.display()
            );
        }
    }

    /// Starts a server that may fail to start, then stops it. Returns `Ok` if it became ready or
    /// else its exit status, and its log.
    pub fn tried(mut self) -> (Result<(), ExitStatus>, String) {
        let directory = self.own_directory();
        for _ in 0..20 {
            let mut process = Process::spawn(self.command(directory.path(), free_port()));
            let ready = process.wait_for_log(READY);
            let log = process.log();
            if ready || !port_was_taken(&log) {
                return (if ready { Ok(()) } else { Err(process.wait()) }, log);
            }
        }
        panic!("no free port");
    }

    /// Starts a server that must fail to start. Returns its exit status and its log.
    pub fn refused(self) -> (ExitStatus, String) {
        let binary = self.binary.clone();
        match self.tried() {
            (Err(status), log) => (status, log),
            (Ok(()), log) => panic!("expected {} to fail at startup:\n{log}", binary.display()),
        }
    }

    fn own_directory(&mut self) -> Arc<TemporaryDirectory> {
        Arc::clone(self.directory.get_or_insert_with(|| Arc::new(TemporaryDirectory::new())))
    }

    fn command(&self, directory: &Path, port: u16) -> Command {
        let mut command = match self.through.split_first() {
            Some((program, options)) => {
                let mut command = Command::new(program);
                command.args(options).arg(&self.binary);
                command
            }
            None => Command::new(&self.binary),
        };
        // In Redis, the locale determines how scripts compare strings.
        command.env("LC_ALL", "C");
        if self.is_proxy {
            command.arg("proxy");
        }
        if let Some(text) = &self.configuration {
            let file = directory.join("redis.conf");
            if !(self.keeps_configuration && file.exists()) {
                fs::write(&file, text).expect("write a configuration file");
            }
            command.arg(&file);
        }
        command.arg(if self.tls.is_some() { "--tls-port" } else { "--port" });
        command.arg(port.to_string()).arg("--dir").arg(directory);
        if self.configuration.is_none() {
            command.args(["--save", ""]);
        }
        if let Some(backend) = io_backend().filter(|_| self.kind == ServerProgram::Ringfort) {
            command.args(["--io-backend", &backend]);
        }
        if has_eager_tier() && self.kind == ServerProgram::Ringfort && !self.is_proxy {
            command.args(["--tier-dir", env!("CARGO_TARGET_TMPDIR"), "--tier-size", "4gb"]);
            command.args(["--tier-min-value-size", "0", "--tier-max-value-size", "16kb"]);
            command.args(["--tier-eager", "yes"]);
        }
        command.args(["--enable-debug-command", "yes"]).args(&self.options);
        command
    }
}

/// Whether every data node gets a tier that takes each value at once.
pub fn has_eager_tier() -> bool {
    std::env::var_os("RINGFORT_EAGER_TIER").is_some()
}

fn port_was_taken(log: &str) -> bool {
    log.contains("ddress already in use") || log.contains("Failed listening on port")
}

/// A child process whose standard output and error are collected.
pub struct Process {
    child: Child,
    log: Arc<(Mutex<Log>, Condvar)>,
}

#[derive(Default)]
struct Log {
    text: String,
    streams_open: usize,
}

impl Process {
    pub fn spawn(mut command: Command) -> Process {
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let log =
            Arc::new((Mutex::new(Log { text: String::new(), streams_open: 2 }), Condvar::new()));
        collect(child.stdout.take().unwrap(), Arc::clone(&log));
        collect(child.stderr.take().unwrap(), Arc::clone(&log));
        Process { child, log }
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Waits until the child process's output contains `text`, and returns true. Returns false if
    /// the process exits first, and panics after the tests' deadline.
    pub fn wait_for_log(&mut self, text: &str) -> bool {
        let (log, changed) = &*self.log;
        let start = Instant::now();
        let mut log = log.lock().unwrap();
        loop {
            if log.text.contains(text) {
                return true;
            }
            if log.streams_open == 0 {
                return false;
            }
            let left = DEADLINE.checked_sub(start.elapsed());
            let left =
                left.unwrap_or_else(|| panic!("\"{text}\" is not in the log:\n{}", log.text));
            log = changed.wait_timeout(log, left).unwrap().0;
        }
    }

    pub fn log(&self) -> String {
        self.log.0.lock().unwrap().text.clone()
    }

    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("wait for a process").is_none()
    }

    pub fn signal(&self, signal: i32) {
        let kill = format!("kill -{signal} {}", self.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().expect("run sh").success());
        if signal == libc::SIGSTOP {
            wait_until_stopped(self.id());
        }
    }

    /// Waits for the process to exit and for its output to be collected.
    pub fn wait(&mut self) -> ExitStatus {
        let status =
            eventually("the process exits", || self.child.try_wait().expect("wait for a process"));
        let (log, changed) = &*self.log;
        let log = log.lock().unwrap();
        drop(changed.wait_timeout_while(log, DEADLINE, |log| log.streams_open > 0));
        status
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until SIGSTOP has taken effect. One thread receives the signal and stops the others, which
/// may answer a few more requests on a busy machine.
pub(super) fn wait_until_stopped(pid: u32) {
    eventually("all threads stop", || has_stopped(pid).then_some(()));
}

fn has_stopped(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("list a process's threads");
    threads.flatten().all(|thread| {
        // A thread that has exited in the meantime counts as stopped.
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_none_or(|(_, state)| state.starts_with(['T', 'Z']))
    })
}

fn collect(stream: impl std::io::Read + Send + 'static, log: Arc<(Mutex<Log>, Condvar)>) {
    thread::spawn(move || {
        let mut reader = BufReader::new(stream);
        let mut line = Vec::new();
        loop {
            line.clear();
            let count = reader.read_until(b'\n', &mut line).unwrap_or(0);
            let (log, changed) = &*log;
            let mut log = log.lock().unwrap();
            log.text.push_str(&String::from_utf8_lossy(&line));
            log.streams_open -= usize::from(count == 0);
            changed.notify_all();
            if count == 0 {
                return;
            }
        }
    });
}

/// A running server, killed on drop. The test fails if the server exited unexpectedly.
pub struct Node {
    start: Start,
    process: Process,
    port: u16,
    directory: Arc<TemporaryDirectory>,
    may_end: bool,
}

impl Node {
    pub fn ringfort(workers: usize) -> Node {
        Start::ringfort(workers).node()
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn address(&self) -> SocketAddr {
        (self.ip(), self.port).into()
    }

    pub fn ip(&self) -> Ipv4Addr {
        self.start.ip
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Returns true if this server is a Redis or Valkey peer.
    pub fn is_redis(&self) -> bool {
        self.start.kind == ServerProgram::Redis
    }

    pub fn connect(&self) -> Client {
        self.try_connect().unwrap_or_else(|error| panic!("connect {}: {error}", self.address()))
    }

    pub fn try_connect(&self) -> std::io::Result<Client> {
        self.connector()()
    }

    /// Returns a function that connects to this server and can be moved to another thread.
    pub fn connector(&self) -> impl Fn() -> std::io::Result<Client> + Send + use<> {
        let (address, tls) = (self.address(), self.start.tls.clone());
        move || match &tls {
            Some(context) => Client::try_connect(address).map(|client| client.with_tls(context)),
            None => Client::try_connect(address),
        }
    }

    /// Opens a connection and switches it to RESP3.
    pub fn connect_resp3(&self) -> Client {
        let mut client = self.connect();
        assert!(!client.run("HELLO 3").is_error());
        client
    }

    /// Returns one INFO field, using a new connection.
    pub fn info(&self, field: &str) -> String {
        info_field(&mut self.connect(), field)
    }

    pub fn log(&self) -> String {
        self.process.log()
    }

    pub fn wait_for_log(&mut self, text: &str) -> bool {
        self.process.wait_for_log(text)
    }

    pub fn is_running(&mut self) -> bool {
        self.process.is_running()
    }

    pub fn signal(&mut self, signal: i32) {
        self.may_end = true;
        self.process.signal(signal);
    }

    /// Waits for the server process to exit, and marks the exit as expected so that it does not
    /// fail the test.
    pub fn wait(&mut self) -> ExitStatus {
        self.may_end = true;
        self.process.wait()
    }

    /// Restarts the stopped server with the same options, port and directory. Retries while the
    /// port is in use.
    pub fn start_again(&mut self) {
        self.restart_until_log_line(READY);
    }

    /// Spawns the server again. Returns true once it logs `awaited`, or false if it exits first.
    fn try_restart(&mut self, awaited: &str) -> bool {
        self.process = Process::spawn(self.start.command(self.directory.path(), self.port));
        self.process.wait_for_log(awaited)
    }

    fn restart_until_log_line(&mut self, awaited: &str) {
        eventually("the server starts again", || {
            let ready = self.try_restart(awaited);
            let log = self.process.log();
            assert!(ready || port_was_taken(&log), "the server did not start again:\n{log}");
            ready.then_some(())
        });
        self.may_end = false;
    }

    /// Restarts the stopped server as the binary under test, which must then log `awaited`.
    pub fn restart_upgraded(&mut self, awaited: &str) {
        self.start.binary = ringfort_binary();
        self.restart_until_log_line(awaited);
    }

    /// Restarts the stopped server on another loopback address.
    pub fn restart_on_ip(&mut self, ip: Ipv4Addr) {
        self.start = self.start.clone().on_ip(ip);
        self.start_again();
    }

    /// Restarts the stopped server with the same options, port and directory, and waits until it is
    /// ready. Panics instead of retrying if the port is still in use.
    pub fn restart_without_retry(&mut self) {
        let ready = self.try_restart(READY);
        assert!(ready, "the server did not start again:\n{}", self.process.log());
        self.may_end = false;
    }

    /// Resident memory of the process in bytes.
    pub fn resident_bytes(&self) -> u64 {
        self.status_bytes("VmRSS")
    }

    /// Returns the memory field `field`, such as `VmRSS`, from the server's `/proc/PID/status`, in
    /// bytes.
    pub fn status_bytes(&self, field: &str) -> u64 {
        let path = format!("/proc/{}/status", self.pid());
        let status = fs::read_to_string(path).expect("read status");
        let value = field_in(&status, field);
        value.unwrap().trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
    }

    pub fn redis_cli(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new("redis-cli");
        command.arg("-p").arg(self.port.to_string()).args(arguments).stdin(Stdio::null());
        command.output().expect("run redis-cli")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let ended = !self.may_end && !self.process.is_running();
        let log = self.process.log();
        let broken = ended || log.contains("panicked at");
        if thread::panicking() {
            let tail: Vec<&str> = log.lines().rev().take(20).collect();
            let tail: Vec<&str> = tail.into_iter().rev().collect();
            eprintln!("last lines of the log of port {}:\n{}", self.port, tail.join("\n"));
        } else {
            assert!(!broken, "the server exited or panicked:\n{log}");
        }
    }
}

/// Returns the value in the line `field:value` of `text`.
pub fn field_in<'a>(text: &'a str, field: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))
}

/// Returns one INFO field. Panics if it is missing.
pub fn info_field(client: &mut Client, field: &str) -> String {
    let info = client.run("INFO everything").text();
    let value = field_in(&info, field);
    value.unwrap_or_else(|| panic!("INFO has no field {field}:\n{info}")).to_owned()
}
