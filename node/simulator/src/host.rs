//! One simulated host: a directory, a disk that can fail, and the node that runs there.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;

use ringfort_net::simulation::{self, Devices, Network, PipeId};
use ringfort_persistence::append_only::Appender;
use rustix::process::{Resource, Rlimit, setrlimit};

use crate::Random;
use crate::node::{CONFIGURATION_FILE, Node};

/// The port of host 0. The others follow.
pub const FIRST_PORT: u16 = 7000;

/// The distance from a port to that of its cluster bus.
const BUS_OFFSET: u16 = 10_000;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Disk {
    #[default]
    Healthy,
    /// No background I/O finishes.
    Stalled,
    /// No file grows beyond this size, so a write may stop at any byte.
    Full(u64),
    /// The reads and writes of a tier fail too.
    FailsToSync,
}

/// The hosts whose nodes accept connections.
pub type Listening = Rc<RefCell<BTreeSet<usize>>>;

/// A connection that a node has opened to the node on `host`.
pub struct Dial {
    pub pipe: PipeId,
    pub host: usize,
    pub is_bus: bool,
}

#[derive(Default)]
struct HostDevices {
    listening: Listening,
    network: RefCell<Network>,
    dials: RefCell<Vec<Dial>>,
    jobs: RefCell<Vec<Box<dyn FnOnce()>>>,
    disk: Cell<Disk>,
    /// The synced size of each incremental AOF file, by inode.
    synced_bytes: RefCell<BTreeMap<u64, u64>>,
}

impl Devices for HostDevices {
    fn connect(&self, port: u16) -> io::Result<OwnedFd> {
        let host = usize::from(port % BUS_OFFSET - FIRST_PORT);
        if !self.listening.borrow().contains(&host) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let (pipe, socket) = self.network.borrow().dial();
        self.dials.borrow_mut().push(Dial { pipe, host, is_bus: port > BUS_OFFSET });
        Ok(socket)
    }

    fn defer(&self, job: Box<dyn FnOnce()>) {
        self.jobs.borrow_mut().push(job);
    }

    fn use_scratch_file(&self) -> io::Result<()> {
        match self.disk.get() {
            Disk::FailsToSync => Err(io::Error::from_raw_os_error(libc::EIO)),
            _ => Ok(()),
        }
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        if self.disk.get() == Disk::FailsToSync {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        let metadata = file.metadata()?;
        self.synced_bytes.borrow_mut().insert(metadata.ino(), metadata.len());
        Ok(())
    }
}

pub struct Host {
    number: usize,
    pub directory: PathBuf,
    pub workers: usize,
    /// The directives that never change, and those that the last node had when it stopped.
    fixed: String,
    rewritten: String,
    devices: Rc<HostDevices>,
    /// The chance that a background job runs in a step.
    disk_percent: usize,
    /// The appenders whose threads have not exited.
    appenders: Vec<Arc<Appender>>,
    random: Random,
    pub node: Option<Rc<Node>>,
}

impl Host {
    /// Creates a host with a random configuration. It follows host `primary`, if there is one.
    pub fn new(
        number: usize,
        primary: Option<usize>,
        listening: Listening,
        mut random: Random,
    ) -> Host {
        let directory = std::path::absolute(number.to_string()).unwrap();
        std::fs::create_dir(&directory).unwrap();
        let mut choose = |name: &str, values: &[&str]| format!("{name} {}\n", random.pick(values));
        let chosen = [
            choose("appendfsync", &["always", "everysec", "no"]),
            choose("aof-use-rdb-preamble", &["yes", "yes", "no"]),
            choose("auto-aof-rewrite-min-size", &["64mb", "300kb"]),
            choose("save", &["\"\"", "\"\"", "1 1"]),
            choose("repl-diskless-sync", &["yes", "yes", "yes", "yes", "no"]),
            choose("repl-diskless-load", &["disabled", "swapdb", "on-empty-db"]),
            choose("repl-interleaved-sync", &["yes", "yes", "yes", "no"]),
            choose("repl-rdb-channel", &["yes", "no"]),
            choose("dual-channel-replication-enabled", &["yes", "yes", "no"]),
            choose("repl-backlog-size", &["16kb", "1mb"]),
            choose("repl-throttling-enabled", &["yes", "no"]),
            choose("replica-full-sync-buffer-limit", &["0", "1"]),
            choose("client-output-buffer-limit replica", &["0 0 0", "0 0 0", "512kb 0 0"]),
            choose("rdb-key-save-delay", &["0", "500", "3000"]),
            choose("long-command-threshold", &["0", "1000"]),
            choose("key-load-delay", &["0", "0", "0", "500"]),
        ]
        .concat();
        let rewritten = rewritten_lines(random.percent(50), primary.map(port_of));
        eprintln!("host {number}: {}", format!("{chosen}{rewritten}").replace('\n', "; "));
        Host {
            number,
            workers: random.pick(&[1, 2, 3, 4]),
            fixed: format!(
                "dir {}\nport {}\n{COMMON}{chosen}",
                directory.display(),
                port_of(number)
            ),
            rewritten,
            directory,
            devices: Rc::new(HostDevices { listening, ..HostDevices::default() }),
            disk_percent: random.pick(&[5, 30, 100]),
            appenders: Vec::new(),
            random,
            node: None,
        }
    }

    pub fn synchronous(mut self) -> Host {
        self.fixed += "min-sync-replicas 1\nmin-sync-replicas-timeout 500\n";
        self
    }

    pub fn durable(mut self) -> Host {
        self.fixed += "appendfsync always\n";
        self.rewritten = rewritten_lines(true, None);
        self
    }

    pub fn configure(&mut self, lines: &str) {
        self.fixed += lines;
    }

    pub fn set_disk(&self, disk: Disk) {
        self.devices.disk.set(disk);
    }

    fn enter(&self) {
        std::env::set_current_dir(&self.directory).unwrap();
        simulation::set_devices(self.devices.clone());
    }

    pub fn start(&mut self) {
        self.enter();
        let text = format!("{}{}", self.fixed, self.rewritten);
        let node = Node::start(self.workers, &text, self.random.fork());
        self.devices.network.replace(node.network.clone());
        self.devices.listening.borrow_mut().insert(self.number);
        self.node = Some(node);
    }

    /// Gives the node and its disk a turn. Returns the node's new connections, or `None` if it has
    /// been idle.
    pub fn step(&mut self) -> Option<Vec<Dial>> {
        let (node, disk) = (self.node.clone()?, self.devices.disk.get());
        // That is so in most steps, which then need no system calls.
        if disk == Disk::Healthy
            && node.sleep_us() > 0
            && !node.has_file_jobs()
            && self.devices.jobs.borrow().is_empty()
        {
            simulation::set_devices(self.devices.clone());
            node.on_background_thread(|| self.run_appenders(&node));
            return None;
        }
        self.enter();
        node.preempt_own_workers();
        if let Disk::Full(bytes) = disk {
            setrlimit(Resource::Fsize, Rlimit { current: Some(bytes), maximum: None }).unwrap();
        }
        node.run_workers();
        if disk != Disk::Stalled {
            node.on_background_thread(|| self.run_disk(&node));
        }
        if let Disk::Full(_) = disk {
            setrlimit(Resource::Fsize, Rlimit { current: None, maximum: None }).unwrap();
        }
        Some(self.devices.dials.take())
    }

    fn run_appenders(&mut self, node: &Node) {
        if let Some(current) = node.shared.persistence.aof().appender()
            && !self.appenders.iter().any(|it| Arc::ptr_eq(it, &current))
        {
            self.appenders.push(current);
        }
        let mut has_turn = || self.random.percent(self.disk_percent);
        self.appenders.retain(|appender| !has_turn() || appender.step_threads());
    }

    fn run_disk(&mut self, node: &Node) {
        self.run_appenders(node);
        let mut has_turn = || self.random.percent(self.disk_percent);
        if has_turn() {
            node.run_file_jobs();
        }
        for job in self.devices.jobs.take() {
            if has_turn() { job() } else { self.devices.defer(job) }
        }
    }

    /// Ends the process. The next one starts with its role and its `appendonly`, as if they had been
    /// saved with CONFIG REWRITE.
    pub fn stop(&mut self, loses_power: bool) {
        let node = self.node.take().expect("the node is running");
        let config = node.shared.config.current();
        let primary = config.replication.replicaof.0.as_ref().map(|(_, port)| *port);
        let primary = primary.filter(|_| !config.cluster.cluster_enabled);
        if config.cluster.cluster_enabled {
            // The node's files stay open, so only a copy is free of its lock.
            let [path, copy] = ["nodes.conf", "copy"].map(|name| self.directory.join(name));
            std::fs::copy(&path, &copy).and_then(|_| std::fs::rename(copy, path)).unwrap();
        }
        self.rewritten = rewritten_lines(config.persistence.appendonly, primary);
        self.devices.listening.borrow_mut().remove(&self.number);
        self.set_disk(Disk::Healthy);
        // A killed process runs no destructors.
        std::mem::forget((node, self.devices.jobs.take(), std::mem::take(&mut self.appenders)));
        self.settle_increments(loses_power);
    }

    /// Returns the paths and contents of all files, like a snapshot of the volume.
    pub fn read_files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let directories = [self.directory.clone(), self.directory.join("appendonlydir")];
        let entries = directories.into_iter().flat_map(std::fs::read_dir).flatten();
        let paths = entries.map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
        paths.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
    }

    /// Replaces all files of a stopped node. Its configuration file is on another volume.
    pub fn replace_files(&mut self, files: Vec<(PathBuf, Vec<u8>)>) {
        std::fs::remove_dir_all(&self.directory).unwrap();
        std::fs::create_dir(&self.directory).unwrap();
        std::fs::write(self.directory.join(CONFIGURATION_FILE), "").unwrap();
        for (path, content) in files {
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, content).unwrap();
        }
    }

    /// Makes the next node an empty primary without an AOF.
    pub fn become_new(&mut self) {
        self.replace_files(Vec::new());
        self.rewritten = rewritten_lines(false, None);
    }

    /// Makes the incremental AOF files durable. A power loss first drops a random suffix of the
    /// unsynced bytes, counted across the files.
    fn settle_increments(&mut self, loses_power: bool) {
        let entries = std::fs::read_dir(self.directory.join("appendonlydir")).into_iter().flatten();
        let numbered = entries.map(|entry| entry.unwrap().path()).filter_map(|path| {
            let number = path.to_str()?.strip_suffix(".incr.aof")?.rsplit_once('.')?.1;
            Some((number.parse::<u64>().unwrap(), path))
        });
        let mut may_lose = loses_power;
        for path in numbered.collect::<BTreeMap<_, _>>().values().rev() {
            let file = File::options().write(true).open(path).unwrap();
            let metadata = file.metadata().unwrap();
            let synced = self.devices.synced_bytes.borrow().get(&metadata.ino()).copied();
            let (synced, bytes) = (synced.unwrap_or(0).min(metadata.len()), metadata.len());
            if may_lose {
                let any = self.random.within(synced as usize..=bytes as usize) as u64;
                let kept = self.random.pick(&[synced, any]);
                file.set_len(kept).unwrap();
                may_lose = kept == 0;
            }
            self.devices.sync(&file).unwrap();
        }
    }
}

const COMMON: &str = "databases 3
io-spin-us 0
connection-balancing no
replica-announce-ip host
repl-diskless-sync-delay 0
repl-timeout 3
repl-ping-replica-period 1
repl-backlog-ttl 0
shutdown-timeout 1
hash-max-listpack-entries 3
list-max-listpack-size 4
";

pub fn port_of(host: usize) -> u16 {
    FIRST_PORT + host as u16
}

fn rewritten_lines(has_aof: bool, primary_port: Option<u16>) -> String {
    let role = primary_port.map(|port| format!("replicaof 127.0.0.1 {port}\n")).unwrap_or_default();
    format!("appendonly {}\n{role}", if has_aof { "yes" } else { "no" })
}
