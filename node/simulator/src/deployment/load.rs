//! Work that keeps a part of a node busy, while its event loops and its heartbeats continue.

use ringfort_server::compute::{ComputePermit, Work};

use super::Run;
use super::cluster::TAGS;
use super::request::Request;
use crate::fleet::{run_for, trace};
use crate::host::Disk;
use crate::resp::Frame;

/// Tabs separate the words of a script, because spaces separate a request's arguments.
const ENDLESS_LOOP: &str = "while\ttrue\tdo\tend";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Load {
    /// An endless script that has declared a counter's key.
    ReadScript,
    /// An endless script that has read a counter's key without declaring it.
    UndeclaredScript,
    /// A transaction that reads a counter's key, and then runs an endless script.
    ReadTransaction,
    /// A transaction whose long read of a counter's key finds no thread.
    LongRead,
    /// A script that writes, and then computes for about a second. Replicas refuse it.
    WriteScript,
    /// No write finds a thread, and every write needs one.
    LongWrite,
    /// The disk, which has all values, completes no read.
    ColdRead,
}

impl Load {
    pub const ALL: [Load; 7] = [
        Load::ReadScript,
        Load::UndeclaredScript,
        Load::ReadTransaction,
        Load::LongRead,
        Load::WriteScript,
        Load::LongWrite,
        Load::ColdRead,
    ];

    /// Whether a change of the node's role must complete although the load never ends.
    pub fn must_yield(self) -> bool {
        matches!(self, Load::ReadScript | Load::UndeclaredScript | Load::ReadTransaction)
    }

    fn requests(self) -> Vec<String> {
        let key = format!("{}0", TAGS[0]);
        let other = format!("{}other", TAGS[0]);
        let endless = format!("EVAL_RO {ENDLESS_LOOP} 1 {key}");
        match self {
            Load::ReadScript => vec![endless],
            Load::UndeclaredScript => {
                vec![format!("EVAL_RO redis.call('LLEN','{key}')\t{ENDLESS_LOOP} 1 {other}")]
            }
            Load::ReadTransaction => {
                vec!["MULTI".to_owned(), format!("LLEN {key}"), endless, "EXEC".to_owned()]
            }
            Load::LongRead => {
                vec!["MULTI".to_owned(), format!("LRANGE {key} 0 -1"), "EXEC".to_owned()]
            }
            Load::WriteScript => {
                vec![format!("EVAL redis.call('INCR',KEYS[1])\tfor\ti=1,1e7\tdo\tend 1 {other}")]
            }
            Load::LongWrite => Vec::new(),
            Load::ColdRead => vec![format!("EVAL_RO return\tredis.call('LLEN','{key}') 1 {other}")],
        }
    }
}

/// A load that is running.
pub struct BusyNode {
    host: usize,
    _request: Request,
    _threads: Vec<ComputePermit>,
}

impl Run {
    /// Configures `host` for `load`. That takes time, which would miss the step that it is meant for.
    pub(super) fn prepare_load(&mut self, host: usize, load: Load) {
        // SCRIPT KILL then ends a script at once.
        self.insist(host, "CONFIG SET busy-reply-threshold 0");
        self.insist(host, "CONFIG SET read-conflict-timeout 300");
        if matches!(load, Load::LongRead | Load::LongWrite) {
            self.insist(host, "CONFIG SET long-command-threshold 0");
        }
    }

    pub(super) fn start_load(&mut self, host: usize, load: Load) -> BusyNode {
        trace(host, format_args!("gets the load {load:?}"));
        let node = self.node(host);
        let mut threads = Vec::new();
        match load {
            Load::LongRead | Load::LongWrite => {
                let executor = &node.shared.server.executor;
                threads.extend(std::iter::from_fn(|| executor.try_permit(Work::Unit)));
            }
            Load::ColdRead => self.fleet.hosts[host].set_disk(Disk::Stalled),
            _ => {}
        }
        let requests = load.requests();
        let lines: Vec<&str> =
            std::iter::once("READONLY").chain(requests.iter().map(String::as_str)).collect();
        BusyNode { host, _request: Request::send(node, &lines), _threads: threads }
    }

    pub(super) fn end_load(&mut self, busy: BusyNode) {
        let host = busy.host;
        trace(host, format_args!("loses its load"));
        drop(busy);
        self.fleet.hosts[host].set_disk(Disk::Healthy);
    }

    /// Kills the scripts on `host`, including one that is about to start again.
    pub(super) fn kill_scripts(&mut self, host: usize) {
        // Its request may not have arrived yet.
        run_for(200_000, || self.step());
        self.retry("the scripts end", |run| {
            let is_idle =
                |reply| matches!(reply, Frame::Error(text) if text.starts_with("NOTBUSY"));
            run.reply_to(host, "SCRIPT KILL").is_none_or(is_idle)
        });
    }
}
