//! Several hosts, the links between their nodes, and a trace that includes their log lines.

use std::cell::Cell;
use std::io::{PipeReader, PipeWriter, Read};
use std::os::fd::AsRawFd;
use std::rc::Rc;

use super::Random;
use super::host::Host;
use super::link::Link;
use super::node::{Node, now_us};

thread_local! {
    /// Whether the trace includes the nodes' logs, which takes a system call in each step.
    pub static TRACES_LOGS: Cell<bool> = const { Cell::new(false) };
}

pub fn trace(host: usize, text: std::fmt::Arguments) {
    // In one piece, because each would be a system call.
    let line = format!("{:9} host {host}: {text}\n", now_us());
    eprint!("{line}");
}

/// Calls `step` until `us` microseconds have passed.
pub fn run_for(us: u64, mut step: impl FnMut()) {
    let until_us = now_us() + us;
    while now_us() < until_us {
        step();
    }
}

pub struct Fleet {
    pub hosts: Vec<Host>,
    pub links: Vec<Link>,
    /// How many more new links may break soon, which is mostly during a full sync.
    pub fragile_links: usize,
    /// The pipe that is the log file of all nodes, unless their lines are discarded.
    log: Option<(PipeReader, PipeWriter)>,
}

impl Fleet {
    pub fn new(hosts: Vec<Host>, fragile_links: usize) -> Fleet {
        let log = TRACES_LOGS.get().then(|| std::io::pipe().unwrap());
        let path = match &log {
            Some((_, writer)) => format!("/proc/self/fd/{}", writer.as_raw_fd()),
            None => "/dev/null".to_owned(),
        };
        ringfort_server::log::set_file(Some(path.into()));
        Fleet { hosts, links: Vec::new(), fragile_links, log }
    }

    pub fn node(&self, host: usize) -> Option<Rc<Node>> {
        self.hosts[host].node.clone()
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Rc<Node>> {
        self.hosts.iter().flat_map(|host| &host.node)
    }

    /// Starts the node on `host`, unless it is running.
    pub fn start(&mut self, host: usize) {
        if self.hosts[host].node.is_none() {
            trace(host, format_args!("starts"));
            self.hosts[host].start();
            self.trace_log(host);
        }
    }

    pub fn stop(&mut self, host: usize, loses_power: bool) {
        trace(host, format_args!("stops (loses power: {loses_power})"));
        self.hosts[host].stop(loses_power);
        self.links.iter_mut().for_each(|link| link.kill(host, loses_power));
    }

    /// Runs one step of `host`, and completes the connections that its node opens.
    pub fn step_host(&mut self, host: usize, random: &mut Random) {
        let Some(dials) = self.hosts[host].step() else { return };
        for dial in dials {
            let mut link = Link::new(&self.hosts, host, dial, random.fork());
            if self.fragile_links > 0 && random.percent(50) {
                self.fragile_links -= 1;
                link.bytes_left = random.within(0..=150_000);
            }
            self.links.push(link);
        }
        self.trace_log(host);
    }

    /// Traces the new log lines, which `host` has written.
    fn trace_log(&mut self, host: usize) {
        let Some((reader, _)) = &mut self.log else { return };
        let mut lines = vec![0; rustix::io::ioctl_fionread(&*reader).unwrap() as usize];
        reader.read_exact(&mut lines).unwrap();
        for line in String::from_utf8_lossy(&lines).lines() {
            trace(host, format_args!("{}", line.splitn(6, ' ').last().unwrap_or_default()));
        }
    }
}
