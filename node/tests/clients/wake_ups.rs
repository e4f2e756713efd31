//! A worker never sleeps while it has work, however the process is scheduled.
//!
//! A wake-up could be lost if a timer expires while the process is descheduled. These tests
//! repeatedly stop the process for longer than any timer while cross-worker requests arrive, and
//! stop it again just after it resumes.

use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::{Client, Node, Random, Reply};

const CONNECTIONS: usize = 8;

/// How long the test suspends the server process: longer than any worker timer.
const OFF: Duration = Duration::from_millis(110);

/// A reply that takes longer than this after the server was last suspended is considered lost.
const LOST: Duration = Duration::from_secs(10);

/// The commands that the test sends while the server is suspended. They involve one key, several
/// workers, or no keys.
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

/// The Linux signal numbers of SIGCONT and SIGSTOP, with which the tests resume and suspend the
/// server.
mod libc_signal {
    pub const CONT: i32 = 18;
    pub const STOP: i32 = 19;
}

fn every_connection_answers(workers: usize, seed: u64) {
    const ROUNDS: usize = 15;
    let mut node = Node::ringfort(workers);
    let mut random = Random::new(seed);
    let mut clients: Vec<Client> = (0..CONNECTIONS).map(|_| node.connect()).collect();
    for round in 0..ROUNDS {
        // Let the workers go idle for a random time.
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
fn two_workers_reply_after_the_process_is_suspended() {
    every_connection_answers(2, 1);
}

#[test]
fn four_workers_reply_after_the_process_is_suspended() {
    every_connection_answers(4, 2);
}

/// A child process that burns CPU until this value is dropped.
struct Busy(Child);

impl Busy {
    fn new() -> Busy {
        // `timeout` stops the child if this test is killed.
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
fn requests_are_answered_under_cpu_contention() {
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    let _busy: Vec<Busy> = (0..cpus).map(|_| Busy::new()).collect();
    every_connection_answers(2, 3);
}

/// Blocking timeouts and active key expiry fire on an idle node, where nothing else wakes the
/// worker.
#[test]
fn timers_fire_on_an_idle_node() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    client.run("SET key value PX 30");
    assert_eq!(client.run("BLPOP none 0.05"), Reply::NullArray);
    crate::common::eventually("the key expires without being accessed", || {
        (node.info("expired_keys") == "1").then_some(())
    });
}
