//! Memory that the data no longer needs goes back to the system by itself.

use crate::common::{Client, Node, Reply, eventually};

const KEYS: usize = 100_000;
const VALUE_BYTES: usize = 800;
const DATA_BYTES: u64 = (KEYS * VALUE_BYTES) as u64;

fn fill(client: &mut Client) {
    let value = "v".repeat(VALUE_BYTES);
    for first in (0..KEYS).step_by(1000) {
        let commands: Vec<_> = (first..first + 1000)
            .map(|number| vec!["SET".to_owned(), format!("key:{number}"), value.clone()])
            .collect();
        assert!(client.pipeline(&commands).iter().all(|reply| *reply == Reply::ok()));
    }
}

/// The node kept what FLUSHALL and DEL had freed until MEMORY PURGE: the allocator gives memory back when more is freed
/// later, and nothing was.
#[test]
fn after_flushall_and_after_del_memory_goes_back_to_the_system() {
    for shards in [1, 2] {
        let node = Node::ringfort(shards);
        let mut client = node.connect();
        let before = node.resident_bytes();
        let is_back = || (node.resident_bytes() < before + DATA_BYTES * 3 / 10).then_some(());
        fill(&mut client);
        assert!(node.resident_bytes() > before + DATA_BYTES * 9 / 10);
        assert_eq!(client.run("FLUSHALL"), Reply::ok());
        eventually("memory goes back after FLUSHALL", is_back);
        fill(&mut client);
        for first in (0..KEYS * 95 / 100).step_by(1000) {
            let keys = (first..first + 1000).map(|number| format!("key:{number}"));
            let command: Vec<String> = ["DEL".to_owned()].into_iter().chain(keys).collect();
            assert_eq!(client.call(&command), Reply::Integer(1000));
        }
        eventually("memory goes back after DEL", is_back);
    }
}
