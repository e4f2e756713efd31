//! Memory that the dataset no longer needs is returned to the operating system automatically.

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

/// Regression: memory freed by FLUSHALL and DEL must be returned to the OS without MEMORY PURGE,
/// even if nothing else is freed afterwards.
#[test]
fn memory_is_returned_to_the_os_after_flushall_and_del() {
    for workers in [1, 2] {
        let node = Node::ringfort(workers);
        let mut client = node.connect();
        let before = node.resident_bytes();
        let is_back = || (node.resident_bytes() < before + DATA_BYTES * 3 / 10).then_some(());
        fill(&mut client);
        assert!(node.resident_bytes() > before + DATA_BYTES * 9 / 10);
        assert_eq!(client.run("FLUSHALL"), Reply::ok());
        eventually("memory is released after FLUSHALL", is_back);
        fill(&mut client);
        for first in (0..KEYS * 95 / 100).step_by(1000) {
            let keys = (first..first + 1000).map(|number| format!("key:{number}"));
            let command: Vec<String> = ["DEL".to_owned()].into_iter().chain(keys).collect();
            assert_eq!(client.call(&command), Reply::Integer(1000));
        }
        eventually("memory is released after DEL", is_back);
    }
}
