//! No core sleeps while it has work, however the machine treats it.
//!
//! Nodes once hung for minutes on crowded machines: a core slept in an executor that went to sleep with runnable tasks if
//! one of its timers ran out while the process had no CPU, and nothing but a signal woke it again. So here the process
//! loses the CPU again and again, for longer than such timers last, while requests come that cross cores; and once more
//! just after it woke.

use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::{Client, Node, Random, Reply};

const CONNECTIONS: usize = 8;

/// How long the process is stopped: longer than any timer of a core.
const OFF: Duration = Duration::from_millis(110);

/// A reply that takes longer after the last stop is lost.
const LOST: Duration = Duration::from_secs(10);

/// Requests of one shard, of several, and of none.
const REQUESTS: [&str; 8] = [
    "GET a",
    "GET b",
    "SET c 1",
    "MSET a 1 b 2 c 3",
    "DBSIZE",
    "CLIENT LIST",
    "PING",
    "PUBLISH c x",
];

fn stop_for(node: &mut Node, time: Duration) {
    node.signal(libc_signal::STOP);
    thread::sleep(time);
    node.signal(libc_signal::CONT);
}

/// Numbers of signals on Linux.
mod libc_signal {
    pub const CONT: i32 = 18;
    pub const STOP: i32 = 19;
}

fn every_connection_answers(shards: usize, seed: u64) {
    const ROUNDS: usize = 15;
    let mut node = Node::ringfort(shards);
    let mut random = Random::new(seed);
    let mut clients: Vec<Client> = (0..CONNECTIONS).map(|_| node.connect()).collect();
    for round in 0..ROUNDS {
        // The cores fall asleep, some more deeply than others.
        thread::sleep(Duration::from_millis(random.below(20) as u64));
        node.signal(libc_signal::STOP);
        for client in &mut clients {
            client.send(format!("{}\r\n", random.pick(&REQUESTS)).as_bytes());
        }
        thread::sleep(OFF);
        node.signal(libc_signal::CONT);
        let gap = Duration::from_micros(random.below(300) as u64);
        let woke = Instant::now();
        while woke.elapsed() < gap {
            std::hint::spin_loop();
        }
        stop_for(&mut node, OFF);
        let stopped_last = Instant::now();
        for (at, client) in clients.iter_mut().enumerate() {
            let left = LOST.saturating_sub(stopped_last.elapsed());
            let reply = client.read_within(left);
            assert!(reply.is_some(), "round {round}, seed {seed}: connection {at} has no reply");
        }
    }
}

#[test]
fn requests_across_two_cores_are_answered_after_the_process_had_no_cpu() {
    every_connection_answers(2, 1);
}

#[test]
fn requests_across_four_cores_are_answered_after_the_process_had_no_cpu() {
    every_connection_answers(4, 2);
}

/// A process that computes on one CPU, or on any, until this value goes.
struct Busy(Child);

impl Busy {
    fn new() -> Busy {
        // It ends by itself if this test is killed.
        let command = ["60", "sh", "-c", "while :; do :; done"];
        Busy(Command::new("timeout").args(command).spawn().expect("a shell"))
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let _ = Command::new("kill").arg(self.0.id().to_string()).status();
        let _ = self.0.wait();
    }
}

#[test]
fn requests_are_answered_beside_busy_processes() {
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    let _busy: Vec<Busy> = (0..cpus).map(|_| Busy::new()).collect();
    every_connection_answers(2, 3);
}

/// What a core does by the clock happens while nothing else wakes it.
#[test]
fn waits_of_an_idle_node_end_on_time() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    client.run("SET key value PX 30");
    assert_eq!(client.run("BLPOP none 0.05"), Reply::NullArray);
    crate::common::eventually("the key expires without being asked for", || {
        (node.info("expired_keys") == "1").then_some(())
    });
}
