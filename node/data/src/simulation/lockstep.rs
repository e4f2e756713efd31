//! A saturated node with any number of workers, for `make contention` to count what they share.
//!
//! Each worker has a thread, and with that its own allocator cache and epoch counter. The threads
//! take turns, so the counts do not depend on the machine. In its turn, a worker runs one iteration
//! with a pipeline from its one client. Too little simulated time passes for periodic work.

use std::hint::black_box;
use std::sync::{Arc, mpsc};

use ringfort_net::simulation::{self, Network, PipeId};
use ringfort_net::{Mailbox, mesh};
use ringfort_server::reactor::EventLoop;
use ringfort_server::{Message, listeners};

use super::directory::Directory;
use super::node::{create_shared, now_us};
use super::resp::{Frame, encode, words};
use super::{Random, run_ignored_test};
use crate::shared::Shared;
use crate::start::create_worker;
use crate::worker::Worker;

/// The workload and the number of workers of a counted process.
const VARIABLE: &str = "RINGFORT_LOCKSTEP";

const PIPELINE: usize = 16;

struct Workload {
    name: &'static str,
    directives: &'static str,
    /// `#` stands for a random key, and `@` for a value.
    command: &'static str,
    /// The range of a value's size.
    value_bytes: (usize, usize),
    keys: usize,
    /// The command of one more client on worker 0, which then only reads.
    listener: Option<&'static str>,
    /// Whether `maxmemory` is the memory that the initial keys take. Requests then use other keys.
    is_full: bool,
}

const SET: Workload = Workload {
    name: "set",
    directives: "",
    command: "SET # @",
    value_bytes: (64, 64),
    keys: 100_000,
    listener: None,
    is_full: false,
};

const WORKLOADS: [Workload; 9] = [
    Workload { name: "get", command: "GET #", ..SET },
    SET,
    Workload { name: "set-large", value_bytes: (2100, 6000), keys: 10_000, ..SET },
    Workload { name: "hot-incr", command: "INCR counter", ..SET },
    Workload {
        name: "full-cache",
        directives: "maxmemory-policy allkeys-lru",
        is_full: true,
        ..SET
    },
    Workload { name: "replica", listener: Some("PSYNC ? -1"), ..SET },
    Workload { name: "aof", directives: "appendonly yes\nappendfsync no", ..SET },
    Workload { name: "aof-always", directives: "appendonly yes\nappendfsync always", ..SET },
    Workload {
        name: "events",
        directives: "notify-keyspace-events KEA",
        listener: Some("PSUBSCRIBE __keyspace@0__:key:*00"),
        ..SET
    },
];

// `perf/contention/tool.c` finds these three by name. Their bodies differ, so that they are not
// merged.
#[inline(never)]
fn resume_counting() {
    black_box(1);
}

#[inline(never)]
fn pause_counting() {
    black_box(2);
}

#[inline(never)]
fn print_counts() {
    black_box(3);
}

/// A worker with its client, on the worker's thread.
struct Seat {
    network: Network,
    event_loop: EventLoop<Worker>,
    client: PipeId,
    listener: PipeId,
    unread: Vec<u8>,
}

/// The input of one turn.
#[derive(Default)]
struct Turn {
    now_us: u64,
    requests: Vec<u8>,
    listener_requests: Vec<u8>,
    is_counted: bool,
}

/// The result of a turn.
struct Outcome {
    now_us: u64,
    replies: Vec<Frame>,
    listener_bytes: usize,
}

impl Seat {
    fn new(shared: Arc<Shared>, mailbox: Mailbox<Message>) -> Seat {
        simulation::begin();
        ringfort_heap::register_worker();
        let (network, loaded) = (Network::default(), mpsc::channel().0);
        let loaded = (mailbox.worker() == 0).then_some(loaded);
        let sockets = network.add_worker(listeners::PLAIN);
        let worker = create_worker(shared, sockets, mailbox, None, loaded);
        let event_loop = EventLoop::new(worker.clone()).unwrap();
        let [client, listener] = [(); 2].map(|()| {
            let (pipe, socket) = network.dial();
            worker.borrow_mut().server_mut().keep_connection(socket.into());
            pipe
        });
        Seat { network, event_loop, client, listener, unread: Vec::new() }
    }

    fn take_turn(&mut self, turn: Turn) -> Outcome {
        simulation::advance_us(turn.now_us.saturating_sub(now_us()));
        self.network.write(self.client, &turn.requests);
        self.network.write(self.listener, &turn.listener_requests);
        if turn.is_counted {
            resume_counting();
        }
        assert!(self.event_loop.iterate().unwrap().is_continue());
        pause_counting();
        let listener_bytes = self.network.read(self.listener, usize::MAX, &mut Vec::new());
        self.network.read(self.client, usize::MAX, &mut self.unread);
        let mut input = &self.unread[..];
        let replies = std::iter::from_fn(|| Frame::parse(&mut input)).collect();
        self.unread.drain(..self.unread.len() - input.len());
        Outcome { now_us: now_us(), replies, listener_bytes }
    }
}

struct Lockstep {
    seats: Vec<(mpsc::Sender<Turn>, mpsc::Receiver<Outcome>)>,
    /// The number of replies that each worker's client waits for.
    awaited: Vec<usize>,
    run_disk: Box<dyn FnMut(bool)>,
    now_us: u64,
    listener_bytes: usize,
}

impl Lockstep {
    fn start(workers: usize, directives: &str) -> Lockstep {
        let text = format!("{COMMON}{directives}\n");
        let (shared, _, files) = create_shared(workers, &text, &mut Random::new(1));
        let seats = mesh(workers, 1024).unwrap().into_iter().map(|mailbox| {
            let ((turn, turns), (outcome, outcomes)) = (mpsc::channel(), mpsc::channel());
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || {
                let mut seat = Seat::new(shared, mailbox);
                turns.iter().for_each(|turn| outcome.send(seat.take_turn(turn)).unwrap());
                std::mem::forget(seat);
            });
            (turn, outcomes)
        });
        let (seats, mut files) = (seats.collect(), Box::pin(files));
        // With any other policy, the AOF's threads would be asleep.
        let counts_threads = directives.contains("appendfsync always");
        let run_disk = Box::new(move |is_counted| {
            let _ =
                files.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
            let Some(appender) = shared.persistence.aof().appender() else { return };
            if is_counted && counts_threads {
                resume_counting();
            }
            appender.step_threads();
            pause_counting();
        });
        Lockstep { seats, awaited: vec![0; workers], run_disk, now_us: 0, listener_bytes: 0 }
    }

    /// Gives each worker a turn, and returns the replies. `next` is told whether the worker's client
    /// has all its replies, and returns the number of requests that it has added.
    fn run_round(&mut self, mut next: impl FnMut(bool, &mut Turn) -> usize) -> Vec<Frame> {
        let (mut replies, now_us, mut is_counted) = (Vec::new(), self.now_us, false);
        for (worker, (turns, outcomes)) in self.seats.iter().enumerate() {
            let mut turn = Turn { now_us, ..Turn::default() };
            self.awaited[worker] += next(self.awaited[worker] == 0, &mut turn);
            is_counted = turn.is_counted;
            turns.send(turn).unwrap();
            let outcome = outcomes.recv().unwrap();
            self.awaited[worker] -= outcome.replies.len();
            self.now_us = self.now_us.max(outcome.now_us);
            self.listener_bytes += outcome.listener_bytes;
            replies.extend(outcome.replies);
        }
        (self.run_disk)(is_counted);
        replies
    }

    /// Runs one command on worker 0, and returns its reply.
    fn call(&mut self, line: &str) -> Frame {
        let mut command = Some(words(line));
        loop {
            self.now_us += 1000;
            let replies = self.run_round(|_, turn| {
                command.take().map(|it| encode(&it, &mut turn.requests)).iter().len()
            });
            if let Some(reply) = replies.into_iter().next() {
                return reply;
            }
        }
    }

    fn wait_for_info(&mut self, section: &str, text: &str) -> String {
        (0..1000)
            .find_map(|_| {
                let Frame::Text(info) = self.call(&format!("INFO {section}")) else { return None };
                String::from_utf8(info.into()).ok()?.split_once(text).map(|it| it.1.to_owned())
            })
            .unwrap_or_else(|| panic!("INFO does not show {text}"))
    }

    fn info_number(&mut self, section: &str, field: &str) -> u64 {
        self.wait_for_info(section, &format!("{field}:")).lines().next().unwrap().parse().unwrap()
    }

    /// Runs `count` commands from `line`, which all succeed.
    fn run(&mut self, count: usize, is_counted: bool, mut line: impl FnMut() -> String) {
        let (mut unsent, mut unanswered) = (count, count);
        while unanswered > 0 {
            let replies = self.run_round(|is_idle, turn| {
                let batch = if is_idle { unsent.min(PIPELINE) } else { 0 };
                (0..batch).for_each(|_| encode(&words(&line()), &mut turn.requests));
                (turn.is_counted, unsent) = (is_counted, unsent - batch);
                batch
            });
            assert_eq!(replies.iter().find(|it| matches!(it, Frame::Error(_) | Frame::Null)), None);
            unanswered -= replies.len();
        }
    }
}

const COMMON: &str = "save \"\"
io-spin-us 0
connection-balancing no
repl-diskless-sync-delay 0
";

/// Runs a workload with `1 / divisor` of its keys and requests.
fn run(workload: &Workload, workers: usize, divisor: usize) {
    let _directory = Directory::enter();
    simulation::begin();
    let (mut node, mut random) = (Lockstep::start(workers, workload.directives), Random::new(1));
    node.wait_for_info("persistence", "\nloading:0");
    if let Some(line) = workload.listener {
        let mut command = Some(words(line));
        node.run_round(|_, turn| {
            command.take().inspect(|it| encode(it, &mut turn.listener_requests));
            0
        });
        let (section, text) = match line.starts_with("PSYNC") {
            true => ("replication", "state=online"),
            false => ("stats", "pubsub_patterns:1"),
        };
        node.wait_for_info(section, text);
    }
    let (keys, (bytes_min, bytes_max)) = (workload.keys / divisor, workload.value_bytes);
    let line = |command: &str, key: usize, random: &mut Random| {
        let value = "x".repeat(random.within(bytes_min..=bytes_max));
        command.replace('#', &format!("key:{key:012}")).replace('@', &value)
    };
    let mut next_key = 0..;
    node.run(keys, false, || line(SET.command, next_key.next().unwrap(), &mut random));
    if workload.is_full {
        let bytes = node.info_number("memory", "used_memory");
        assert_eq!(node.call(&format!("CONFIG SET maxmemory {bytes}")), Frame::OK);
    }
    let requests = (workers * PIPELINE * 16).max(20_000) / divisor;
    let keys = if workload.is_full { 1 << 30 } else { keys };
    // The first pass warms the caches up.
    for _ in 0..2 {
        node.listener_bytes = 0;
        node.run(requests, true, || {
            line(workload.command, random.within(0..=keys - 1), &mut random)
        });
        print_counts();
    }
    assert_eq!(node.listener_bytes > 0, workload.listener.is_some());
    assert_eq!(node.info_number("stats", "evicted_keys") as usize > requests, workload.is_full);
    eprintln!("requests {requests}");
}

#[test]
#[ignore = "`make contention` and the other test of this module run it"]
fn counted_process() {
    let text = std::env::var(VARIABLE).expect("the parent names a workload");
    let words: Vec<&str> = text.split(' ').collect();
    let workload = WORKLOADS.iter().find(|it| it.name == words[0]).expect("a workload's name");
    let divisor = words.get(2).map_or(1, |word| word.parse().unwrap());
    run(workload, words[1].parse().unwrap(), divisor);
}

#[test]
fn every_workload_runs_in_lockstep() {
    for Workload { name, .. } in WORKLOADS {
        let value = format!("{name} 5 40");
        run_ignored_test("lockstep::counted_process", VARIABLE, &value, "requests ").unwrap();
    }
}
