//! Starting and stopping servers: a node of ours or Debian's redis-server, each in a directory of its
//! own under the system's temporary directory, on a free port of the loopback, killed by its pid when
//! the test is done with it.

use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use ringfort_tls::Context;
use ringfort_tls::testing::Folder;

use super::client::Client;
use super::tls::showing;

/// How long a start, a stop or an awaited state may take. Generous: builds may share the cores.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// The binary under test.
pub fn ringfort_binary() -> PathBuf {
    std::env::var_os("RINGFORT_BIN")
        .map_or_else(|| env!("CARGO_BIN_EXE_ringfort").into(), PathBuf::from)
}

/// Whether the binary under test is in truth Redis (see the module above).
pub fn testing_redis() -> bool {
    ringfort_binary().file_name() == Some(OsStr::new("redis-server"))
}

/// A port that was free a moment ago, below the range that outgoing connections take theirs from.
/// Another process may take it before the server does; starting retries.
pub fn free_port() -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let start = std::process::id().wrapping_mul(97);
        let port = 12_000 + (start.wrapping_add(step * 7) % 20_000) as u16;
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return port;
        }
    }
}

/// Polls `check` until it gives something, or panics naming `what` after the deadline.
pub fn eventually<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = check() {
            return value;
        }
        assert!(start.elapsed() < DEADLINE, "waited in vain: {what}");
        // Polling, not hoping: the state is asked for again, and the deadline is above.
        thread::sleep(Duration::from_millis(5));
    }
}

/// A directory that is removed with this value.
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
enum Kind {
    Ringfort,
    Redis,
}

/// What to start. `Start::ringfort(shards)` or `Start::redis()`, options, then `node()`.
#[derive(Clone)]
pub struct Start {
    kind: Kind,
    binary: PathBuf,
    /// A program with its options that becomes the server.
    through: Vec<String>,
    /// It stands in front of others.
    is_proxy: bool,
    configuration: Option<String>,
    /// What the server made of its configuration file outlasts a restart.
    keeps_configuration: bool,
    options: Vec<String>,
    directory: Option<Arc<TemporaryDirectory>>,
    ip: Ipv4Addr,
    /// What the test connects with, if the server's port is one for TLS.
    tls: Option<Arc<Context>>,
}

impl Start {
    pub fn ringfort(shards: usize) -> Start {
        let kind = if testing_redis() { Kind::Redis } else { Kind::Ringfort };
        Start::of(kind, ringfort_binary()).option("--shards", &shards.to_string())
    }

    /// A proxy with these lines about the nodes behind it.
    pub fn proxy(lines: &[String]) -> Start {
        let mut start = Start::of(Kind::Ringfort, ringfort_binary());
        start.is_proxy = true;
        let lines =
            lines.iter().flat_map(|line| std::iter::once("--backend").chain(line.split(' ')));
        start.options.extend(lines.map(str::to_owned));
        start
    }

    /// Debian's redis-server, to compare with.
    pub fn redis() -> Start {
        Start::of(Kind::Redis, "redis-server".into())
    }

    fn of(kind: Kind, binary: PathBuf) -> Start {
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

    /// One option with one value. Options that only Ringfort knows are dropped where Redis is started.
    pub fn option(mut self, name: &str, value: &str) -> Start {
        let ours = ["--shards", "--io-spin-us", "--pipeline-order"].contains(&name);
        if !(ours && self.kind == Kind::Redis) {
            self.options.extend([name.to_owned(), value.to_owned()]);
        }
        self
    }

    /// Words of the command line as they are.
    pub fn words(mut self, words: &[&str]) -> Start {
        self.options.extend(words.iter().map(|word| word.to_string()));
        self
    }

    /// Started by this command, which is to run the one that follows it in its own place.
    pub fn through(mut self, command: &[&str]) -> Start {
        self.through.extend(command.iter().map(|word| word.to_string()));
        self
    }

    /// Text of a configuration file, which stands first on the command line.
    pub fn configuration(mut self, text: &str) -> Start {
        self.configuration = Some(text.to_owned());
        self
    }

    pub fn keeping_configuration(mut self) -> Start {
        self.keeps_configuration = true;
        self
    }

    /// On another address of the loopback, and on no other.
    pub fn on_ip(mut self, ip: Ipv4Addr) -> Start {
        self.ip = ip;
        self.option("--bind", &ip.to_string()).option("--bind-source-addr", &ip.to_string())
    }

    /// With TLS on every wire, and no plain port unless a later option gives one.
    pub fn with_tls(mut self, folder: &Folder) -> Start {
        self.tls = Some(Arc::new(folder.context("client")));
        showing(self, folder, "node").words(&[
            "--port",
            "0",
            "--tls-replication",
            "yes",
            "--tls-cluster",
            "yes",
        ])
    }

    /// With its files in memory where the system offers that: for nodes that wait for the disk while others count the
    /// seconds, and builds beside the tests can keep a disk busy for some.
    pub fn in_memory(mut self) -> Start {
        let memory = Path::new("/dev/shm");
        if memory.is_dir() {
            self.directory = Some(Arc::new(TemporaryDirectory::under(memory)));
        }
        self
    }

    /// With its files in the build directory. `/tmp` may be a tmpfs, whose files count against a
    /// memory limit and cannot be reclaimed.
    pub fn on_disk(mut self) -> Start {
        let parent = Path::new(env!("CARGO_TARGET_TMPDIR"));
        self.directory = Some(Arc::new(TemporaryDirectory::under(parent)));
        self
    }

    /// In the directory of another node, with the files that it left there.
    pub fn in_directory_of(mut self, node: &Node) -> Start {
        self.directory = Some(Arc::clone(&node.directory));
        self
    }

    /// With a file that is there before it starts.
    pub fn with_file(mut self, name: &str, contents: &[u8]) -> Start {
        fs::write(self.own_directory().path().join(name), contents).expect("write a file");
        self
    }

    /// Starts the server and waits until it accepts connections.
    pub fn node(self) -> Node {
        self.node_that_says("Ready to accept connections")
    }

    /// Starts the server on a port that must be free.
    pub fn node_on(mut self, port: u16) -> Node {
        let directory = self.own_directory();
        let mut process = Process::spawn(self.command(directory.path(), port));
        let ready = process.wait_for_log("Ready to accept connections");
        assert!(ready, "{} did not start:\n{}", self.binary.display(), process.log());
        Node { start: self, process, port, directory, may_end: false }
    }

    /// Starts the server and waits until this is in its log.
    pub fn node_that_says(mut self, awaited: &str) -> Node {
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

    /// Starts a server that may not run: whether it did, and its log.
    pub fn tried(mut self) -> (Result<(), ExitStatus>, String) {
        let directory = self.own_directory();
        for _ in 0..20 {
            let mut process = Process::spawn(self.command(directory.path(), free_port()));
            let ready = process.wait_for_log("Ready to accept connections");
            let log = process.log();
            if ready || !port_was_taken(&log) {
                return (if ready { Ok(()) } else { Err(process.wait()) }, log);
            }
        }
        panic!("no free port");
    }

    /// Starts a server that will not run: how it ended, and its log.
    pub fn refused(self) -> (ExitStatus, String) {
        let binary = self.binary.clone();
        match self.tried() {
            (Err(status), log) => (status, log),
            (Ok(()), log) => panic!("{} was to end:\n{log}", binary.display()),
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
        // In Redis it says how scripts compare strings.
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
        command.args(["--enable-debug-command", "yes"]).args(&self.options);
        command
    }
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

    /// True once `text` is in the log, false when the process ended without it.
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
    }

    /// Waits until the process has ended by itself.
    pub fn wait(&mut self) -> ExitStatus {
        let status =
            eventually("the process ends", || self.child.try_wait().expect("wait for a process"));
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

/// A running server. Dropping it kills it; a server that ended by itself, unasked, fails the test.
pub struct Node {
    start: Start,
    process: Process,
    port: u16,
    directory: Arc<TemporaryDirectory>,
    may_end: bool,
}

impl Node {
    pub fn ringfort(shards: usize) -> Node {
        Start::ringfort(shards).node()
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

    /// Whether this is Redis itself, be it as a peer or in our place.
    pub fn is_redis(&self) -> bool {
        self.start.kind == Kind::Redis
    }

    pub fn connect(&self) -> Client {
        self.try_connect().unwrap_or_else(|error| panic!("connect {}: {error}", self.address()))
    }

    pub fn try_connect(&self) -> std::io::Result<Client> {
        self.connector()()
    }

    /// For another thread.
    pub fn connector(&self) -> impl Fn() -> std::io::Result<Client> + Send + use<> {
        let (address, tls) = (self.address(), self.start.tls.clone());
        move || match &tls {
            Some(context) => Client::try_connect(address).map(|client| client.with_tls(context)),
            None => Client::try_connect(address),
        }
    }

    /// A connection that speaks RESP3.
    pub fn connect_resp3(&self) -> Client {
        let mut client = self.connect();
        assert!(!client.run("HELLO 3").is_error());
        client
    }

    /// One field of INFO, over a connection of its own.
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

    /// Waits for a stop that the test asked for.
    pub fn wait(&mut self) -> ExitStatus {
        self.may_end = true;
        self.process.wait()
    }

    /// Starts the server again that has ended: same options, port and directory.
    pub fn start_again(&mut self) {
        eventually("the server starts again", || {
            self.process = Process::spawn(self.start.command(self.directory.path(), self.port));
            let ready = self.process.wait_for_log("Ready to accept connections");
            let log = self.process.log();
            assert!(ready || port_was_taken(&log), "the server did not start again:\n{log}");
            ready.then_some(())
        });
        self.may_end = false;
    }

    /// The same on another address of the loopback.
    pub fn start_again_on_ip(&mut self, ip: Ipv4Addr) {
        self.start = self.start.clone().on_ip(ip);
        self.start_again();
    }

    /// The same where the first try must do.
    pub fn start_again_at_once(&mut self) {
        self.process = Process::spawn(self.start.command(self.directory.path(), self.port));
        let ready = self.process.wait_for_log("Ready to accept connections");
        assert!(ready, "the server did not start again:\n{}", self.process.log());
        self.may_end = false;
    }

    /// Resident memory of the process in bytes.
    pub fn resident_bytes(&self) -> u64 {
        self.status_bytes("VmRSS")
    }

    /// A memory field of `/proc/PID/status`, in bytes.
    pub fn status_bytes(&self, field: &str) -> u64 {
        let path = format!("/proc/{}/status", self.pid());
        let status = fs::read_to_string(path).expect("read status");
        let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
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
            if self.is_redis() {
                return;
            }
            let tail: Vec<&str> = log.lines().rev().take(20).collect();
            let tail: Vec<&str> = tail.into_iter().rev().collect();
            eprintln!("last lines of the log of port {}:\n{}", self.port, tail.join("\n"));
        } else {
            assert!(!broken, "the server ended or panicked:\n{log}");
        }
    }
}

/// One field of INFO.
pub fn info_field(client: &mut Client, field: &str) -> String {
    let info = client.run("INFO everything").text();
    let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("INFO has no field {field}:\n{info}")).to_owned()
}
