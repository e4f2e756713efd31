//! A simulation of a cache whose clients send far more than it can hold, while one worker, a snapshot
//! or the clients themselves are stalled. The node's total memory must stay within its documented
//! limit, and the node must recover afterwards. The memory is checked between iterations, so the
//! integration tests cover the peaks within one command.

use ringfort_net::simulation::PipeId;

use super::Random;
use super::client::Client;
use super::node::Node;
use super::resp::{Frame, encode, words};
use super::workload::Operation;

const MAXMEMORY: u64 = 24 << 20;
const STEPS: usize = 1000;

const CONFIGURATION: &str = "maxmemory-policy allkeys-lru
client-output-buffer-limit normal 2mb 0 0 pubsub 0 0 0
rdb-key-save-delay 100000000
save ''
io-spin-us 0
connection-balancing no
enable-debug-command yes";

/// A way to make memory pile up. In its commands, `$` stands for 30 KB of text.
#[derive(Debug)]
struct Load {
    setup: &'static [&'static str],
    repeated: &'static [&'static str],
    reads_replies: bool,
    /// The command of the clients that only read.
    observer: &'static str,
}

const fn load(setup: &'static [&str], repeated: &'static [&str]) -> Load {
    Load { setup, repeated, reads_replies: true, observer: "PSUBSCRIBE ?" }
}

// Commands are split at spaces, so the scripts have tabs instead.
const LOADS: [Load; 7] = [
    Load { observer: "MONITOR", ..load(&[], &["EXISTS $"]) },
    load(&["CONFIG SET notify-keyspace-events KEA"], &["SET $ v"]),
    load(&["CONFIG SET notify-keyspace-events KEm"], &["GET $"]),
    load(&[], &["PUBLISH a $", "PUBLISH b $", "PUBLISH c $"]),
    load(&["BGSAVE"], &["SETRANGE a 500000 $", "SETRANGE b 500000 $", "FLUSHDB ASYNC"]),
    load(
        &["EVAL for\ti=1,200\tdo\tredis.call('SADD','s',i..('x'):rep(5000))end 0"],
        &["EVAL for\ti=1,100\tdo\tredis.call('SINTERSTORE','d','s')end 0", "BLPOP none 0"],
    ),
    Load { reads_replies: false, ..load(&[], &["ECHO $"]) },
];

/// Runs and checks one seed on the current thread, in an empty current directory.
pub fn run(seed: u64, mut random: Random) {
    ringfort_server::log::set_level(None);
    let (load, workers) = (&LOADS[seed as usize % LOADS.len()], random.within(2..=4));
    eprintln!("{workers} workers, {load:?}");
    let configuration = format!("maxmemory {MAXMEMORY}\n{CONFIGURATION}");
    let node = Node::start_and_load(workers, &configuration, random.fork());
    let expand = |line: &str| words(&line.replace('$', &"x".repeat(30_000)));
    let mut administrator = Client::connect(&node, 0, random.fork());
    let setup = ["DEBUG POPULATE 5000"].iter().chain(load.setup);
    administrator.plan(setup.map(|line| Operation::Administration(expand(line))));
    // One observer and two loading clients per worker.
    let connect = |count| (0..count).map(|_| node.network.connect()).collect::<Vec<PipeId>>();
    let (observers, clients) = (connect(workers), connect(2 * workers));
    observers
        .iter()
        .for_each(|pipe| node.network.write(*pipe, format!("{}\r\n", load.observer).as_bytes()));
    finish(&node, &mut administrator);

    let mut requests = Vec::new();
    load.repeated.iter().for_each(|line| encode(&expand(line), &mut requests));
    // The last worker delivers keyspace events.
    let frozen = random.pick(&[0, workers - 1, workers - 1]);
    for step in 0..2 * STEPS {
        node.frozen_worker.set((STEPS / 2..3 * STEPS / 2).contains(&step).then_some(frozen));
        for pipe in clients.iter().filter(|pipe| node.network.unread_bytes(**pipe) == 0) {
            node.network.write(*pipe, &requests);
        }
        for pipe in clients.iter().filter(|_| load.reads_replies).chain(&observers) {
            node.network.read(*pipe, usize::MAX, &mut Vec::new());
        }
        node.step(false);
        node.check_total_memory(MAXMEMORY);
    }
    administrator.administer("SET recovered yes");
    finish(&node, &mut administrator);
}

fn finish(node: &Node, client: &mut Client) {
    while !client.is_done() {
        client.step(node);
        node.step(false);
    }
    for record in client.finished.drain(..) {
        assert!(!matches!(record.replies[0], Frame::Error(_)), "{:?}", record.replies);
    }
}
