//! A saturated node with any number of workers, for `make contention` to count what they share.
//!
//! Each worker has a thread, and with that its own allocator cache and epoch counter. The threads
//! take turns, so the counts do not depend on the machine. In its turn, a worker runs one iteration
//! with a pipeline from its one client. A sleeping worker skips its turn.
//!
//! With **conflicts**, a turn instead ends in the middle of the pipeline, while the worker holds its
//! locks. The other workers then find those taken, as they would on their own CPUs.

mod workloads;

use std::cell::RefCell;
use std::hint::black_box;
use std::rc::Rc;
use std::sync::{Arc, mpsc};

use ringfort_data::simulation::{DataShared, create_worker, worker_loop};
use ringfort_net::simulation::{self, Network, PipeId};
use ringfort_net::{Mailbox, mesh};
use ringfort_server::{Message, listeners};

use self::workloads::{SET, WORKLOADS, Workload};
use super::directory::Directory;
use super::node::{create_shared, now_us};
use super::resp::{Frame, Words, encode, words};
use super::{Random, run_ignored_test};

/// The workload and the number of workers of a counted process.
const VARIABLE: &str = "RINGFORT_LOCKSTEP";

const PIPELINE: usize = 16;

/// The suffix of a workload's name that adds conflicts.
const CONFLICTS: &str = "+conflicts";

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

/// A worker's clients and turns, on the worker's thread.
struct Seat {
    network: Network,
    client: PipeId,
    listener: PipeId,
    unread: Vec<u8>,
    turns: mpsc::Receiver<Turn>,
    outcomes: mpsc::Sender<Outcome>,
    /// With conflicts, the number of unlocks after which the worker is interrupted.
    unlocks_left: Option<usize>,
}

/// The input of one turn.
#[derive(Default)]
struct Turn {
    now_us: u64,
    requests: Vec<u8>,
    listener_requests: Vec<u8>,
    is_counted: bool,
    has_conflicts: bool,
}

/// The result of a turn.
struct Outcome {
    now_us: u64,
    replies: Vec<Frame>,
    listener_bytes: usize,
}

/// Runs a worker until its turns end.
fn run_worker(
    shared: Arc<DataShared>,
    mailbox: Mailbox<Message>,
    turns: mpsc::Receiver<Turn>,
    outcomes: mpsc::Sender<Outcome>,
) {
    simulation::begin();
    ringfort_heap::register_worker();
    let network = Network::default();
    let (loaded, _) = mpsc::channel();
    let loaded = (mailbox.worker() == 0).then_some(loaded);
    let sockets = network.add_worker(listeners::PLAIN);
    let worker = create_worker(shared, sockets, mailbox, None, loaded);
    let mut iterate = worker_loop(worker.clone());
    let [client, listener] = [(); 2].map(|()| {
        let (pipe, socket) = network.dial();
        worker.borrow_mut().server_mut().keep_connection(socket.into());
        pipe
    });
    let unread = Vec::new();
    let seat = Seat { network, client, listener, unread, turns, outcomes, unlocks_left: None };
    let seat = Rc::new(RefCell::new(seat));
    let interrupted = Rc::clone(&seat);
    simulation::on_preemption(move || interrupted.borrow_mut().before_unlock());
    while seat.borrow_mut().begin_turn(true) {
        assert!(iterate());
        seat.borrow_mut().end_turn();
    }
    std::mem::forget((iterate, seat));
}

impl Seat {
    /// Waits for a turn in which the worker is awake. Returns false if there are no more.
    fn begin_turn(&mut self, may_sleep: bool) -> bool {
        while let Ok(turn) = self.turns.recv() {
            simulation::advance_us(turn.now_us.saturating_sub(now_us()));
            self.network.write(self.client, &turn.requests);
            self.network.write(self.listener, &turn.listener_requests);
            if may_sleep && self.network.asleep_until_us(0) > now_us() {
                self.end_turn();
                continue;
            }
            if turn.has_conflicts && !turn.requests.is_empty() {
                self.unlocks_left = Some(PIPELINE / 2);
            }
            let is_counted = turn.is_counted;
            // Another thread has allocated it, so freeing it would count as a transfer.
            drop(turn);
            if is_counted {
                resume_counting();
            }
            return true;
        }
        false
    }

    fn before_unlock(&mut self) {
        let Some(left) = self.unlocks_left else { return };
        self.unlocks_left = left.checked_sub(1);
        if left == 0 {
            self.end_turn();
            self.begin_turn(false);
        }
    }

    fn end_turn(&mut self) {
        pause_counting();
        let listener_bytes = self.network.read(self.listener, usize::MAX, &mut Vec::new());
        self.network.read(self.client, usize::MAX, &mut self.unread);
        let mut input = &self.unread[..];
        let replies = std::iter::from_fn(|| Frame::parse(&mut input)).collect();
        self.unread.drain(..self.unread.len() - input.len());
        // The test may have ended while this worker was interrupted.
        let _ = self.outcomes.send(Outcome { now_us: now_us(), replies, listener_bytes });
    }
}

struct Lockstep {
    seats: Vec<(mpsc::Sender<Turn>, mpsc::Receiver<Outcome>)>,
    /// The number of replies that each worker's client waits for.
    awaited: Vec<usize>,
    run_disk: Box<dyn FnMut(bool)>,
    now_us: u64,
    listener_bytes: usize,
    has_conflicts: bool,
}

impl Lockstep {
    fn start(workers: usize, directives: &str) -> Lockstep {
        let text = format!("{COMMON}{directives}\n");
        let (shared, _, files) = create_shared(workers, &text, &mut Random::new(1));
        let seats = mesh(workers, 1024).unwrap().into_iter().map(|mailbox| {
            let ((turn, turns), (outcome, outcomes)) = (mpsc::channel(), mpsc::channel());
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || run_worker(shared, mailbox, turns, outcome));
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
        Lockstep {
            seats,
            awaited: vec![0; workers],
            run_disk,
            now_us: 0,
            listener_bytes: 0,
            has_conflicts: false,
        }
    }

    /// Gives each worker a turn, and returns the replies. `next` is told whether the worker's client
    /// has all its replies, and returns the number of requests that it has added.
    fn run_round(&mut self, mut next: impl FnMut(bool, &mut Turn) -> usize) -> Vec<Frame> {
        let (mut replies, now_us, mut is_counted) = (Vec::new(), self.now_us, false);
        for (worker, (turns, outcomes)) in self.seats.iter().enumerate() {
            let mut turn = Turn { now_us, has_conflicts: self.has_conflicts, ..Turn::default() };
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
    fn call(&mut self, command: Words) -> Frame {
        let mut command = Some(command);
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
                let Frame::Text(info) = self.call(words(&format!("INFO {section}"))) else {
                    return None;
                };
                String::from_utf8(info.into()).ok()?.split_once(text).map(|it| it.1.to_owned())
            })
            .unwrap_or_else(|| panic!("INFO does not show {text}"))
    }

    fn info_number(&mut self, section: &str, field: &str) -> u64 {
        self.wait_for_info(section, &format!("{field}:")).lines().next().unwrap().parse().unwrap()
    }

    /// Runs `count` requests from `request`, whose commands all succeed.
    fn run(&mut self, count: usize, is_counted: bool, mut request: impl FnMut() -> String) {
        let mut unsent = count;
        while unsent > 0 || self.awaited.iter().any(|replies| *replies > 0) {
            let replies = self.run_round(|is_idle, turn| {
                let batch = if is_idle { unsent.min(PIPELINE) } else { 0 };
                unsent -= batch;
                turn.is_counted = is_counted;
                let requests: Vec<String> = (0..batch).map(|_| request()).collect();
                let commands = requests.iter().flat_map(|request| request.split("; "));
                commands.map(|line| encode(&words(line), &mut turn.requests)).count()
            });
            assert_eq!(replies.iter().find(|it| matches!(it, Frame::Error(_) | Frame::Null)), None);
        }
    }

    /// Loads a script or function library, and returns its name.
    fn load(&mut self, source: &'static str) -> String {
        let mut command =
            words(if source.starts_with("#!") { "FUNCTION LOAD" } else { "SCRIPT LOAD" });
        command.push(source.into());
        let Frame::Text(name) = self.call(command) else { panic!("it was not loaded") };
        String::from_utf8(name.into()).unwrap()
    }
}

const COMMON: &str = "save \"\"
io-spin-us 0
connection-balancing no
repl-diskless-sync-delay 0
";

/// Runs a workload with `1 / divisor` of its keys and requests.
fn run(workload: &Workload, workers: usize, has_conflicts: bool, divisor: usize) {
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
    let digest =
        if workload.script.is_empty() { String::new() } else { node.load(workload.script) };
    let line = |template: &str, key: usize, random: &mut Random| {
        let value = "x".repeat(random.within(bytes_min..=bytes_max));
        let mut line = template.replace('#', &format!("key:{key:012}")).replace('$', &digest);
        if line.contains('%') {
            let pairs = [(); 100].map(|()| format!("key:{:012} @", random.within(0..=keys - 1)));
            line = line.replace('%', &pairs.join(" "));
        }
        line.replace('@', &value)
    };
    let mut next_key = 0..;
    node.run(keys, false, || line(SET.request, next_key.next().unwrap(), &mut random));
    if workload.is_full {
        let bytes = node.info_number("memory", "mem_counted_for_evict");
        assert_eq!(node.call(words(&format!("CONFIG SET maxmemory {bytes}"))), Frame::OK);
    }
    let requests = (workers * PIPELINE * 8).max(workload.requests) / divisor;
    let keys = if workload.is_full { 1 << 30 } else { keys };
    let locks_before = node.info_number("ringfort", "whole_node_locks");
    let mut wake_ups = 0;
    // The first pass warms the caches up.
    for _ in 0..2 {
        node.listener_bytes = 0;
        let sleeps_before = node.info_number("ringfort", "\nsleeps");
        node.has_conflicts = has_conflicts;
        node.run(requests, true, || {
            line(workload.request, random.within(0..=keys - 1), &mut random)
        });
        node.has_conflicts = false;
        print_counts();
        wake_ups = node.info_number("ringfort", "\nsleeps") - sleeps_before;
    }
    assert_eq!(node.listener_bytes > 0, workload.listener.is_some());
    assert_eq!(node.info_number("stats", "evicted_keys") as usize > requests, workload.is_full);
    let node_locks = node.info_number("ringfort", "whole_node_locks") - locks_before;
    assert_eq!(node_locks > 0, workload.name == "whole-node", "{node_locks} whole-node locks");
    eprintln!("wake-ups {wake_ups}\nrequests {requests}");
}

#[test]
#[ignore = "`make contention` and the other test of this module run it"]
fn counted_process() {
    let text = std::env::var(VARIABLE).expect("the parent names a workload");
    let words: Vec<&str> = text.split(' ').collect();
    let name = words[0].trim_end_matches(CONFLICTS);
    let workload = WORKLOADS.iter().find(|it| it.name == name).expect("a workload's name");
    let divisor = words.get(2).map_or(1, |word| word.parse().unwrap());
    run(workload, words[1].parse().unwrap(), name != words[0], divisor);
}

#[test]
fn every_workload_runs_in_lockstep() {
    for Workload { name, .. } in WORKLOADS {
        let value = format!("{name} 5 40");
        run_ignored_test("lockstep::counted_process", VARIABLE, &value, "requests ").unwrap();
    }
}

#[test]
fn conflicts_cause_no_whole_node_locks() {
    for name in ["hot-incr", "mset", "bull", "celery-result", "whole-node"] {
        let value = format!("{name}{CONFLICTS} 5 10");
        run_ignored_test("lockstep::counted_process", VARIABLE, &value, "requests ").unwrap();
    }
}
