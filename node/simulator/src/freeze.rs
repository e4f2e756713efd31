//! A primary whose process is stopped while its driver collects input.

use ringfort_net::simulation::{self, PipeId};

use super::directory::Directory;
use super::node::{Node, now_us};
use super::{PASSED, Random, run_ignored_test};

const FREEZE_US: u64 = 1_000_000;

/// Set only in the child process.
const VARIABLE: &str = "RINGFORT_FREEZE";

/// Runs the node until `client` gets output, and returns that.
fn next_output(node: &Node, client: PipeId) -> Vec<u8> {
    let mut output = Vec::new();
    while node.network.read(client, usize::MAX, &mut output) == 0 {
        assert!(now_us() < 60_000_000, "the node does not answer");
        node.step(false);
    }
    output
}

#[test]
#[ignore = "the other test of this module runs it"]
fn child_process() {
    std::env::var(VARIABLE).expect("the parent sets it");
    let _directory = Directory::enter();
    simulation::begin();
    let node = Node::start_and_load(1, "save ''\nrepl-diskless-sync-delay 0", Random::new(1));
    let replica = node.network.connect();
    node.network.write(replica, b"PSYNC ? -1\r\n");
    next_output(&node, replica);
    let writer = node.network.connect();
    node.network.write(writer, b"SET key old\r\n");
    assert_eq!(next_output(&node, writer), b"+OK\r\n");
    let before = node.log_end();

    node.network.write(writer, b"SET key new\r\n");
    node.network.stall_next_poll(0, FREEZE_US);
    node.run_worker(0);
    assert_eq!(node.log_end(), before, "the write ran before the other input of the freeze");
    assert_eq!(next_output(&node, writer), b"+OK\r\n");
    assert!(node.log_end() > before);
    eprintln!("{PASSED}");
}

/// Regression: a worker notices a freeze before it runs the input that arrived during it.
#[test]
fn a_freeze_during_a_poll_delays_the_writes_that_it_collects() {
    run_ignored_test("freeze::child_process", VARIABLE, "1", PASSED).unwrap();
}
