//! A replica discards its data for a snapshot that it has verified, so that snapshot must load.

use crate::common::fake_primary::{FakePrimary, MockPsyncReply, counted, snapshot};
use crate::common::replication::{Server, follow_port, wait_for_link};
use crate::common::{Node, Reply, eventually};

/// The length of an RDB's magic string and version, and of that with its SELECT.
const HEADER_BYTES: usize = 9;
const SELECTED_BYTES: usize = 11;

/// Returns a primary that sends `rdb`, and its replica, which had the key `old`.
fn replica_with_data(rdb: Vec<u8>) -> (FakePrimary, Node) {
    let primary = FakePrimary::start(move |_, _| MockPsyncReply::KeepOpen(counted(&rdb)));
    let replica = Server::Ours(2).node();
    assert_eq!(replica.connect().run("SET old data"), Reply::ok());
    follow_port(&replica, primary.port);
    (primary, replica)
}

fn push_length(rdb: &mut Vec<u8>, length: usize) {
    const LENGTH_32: u8 = 0x80;
    rdb.push(LENGTH_32);
    rdb.extend((length as u32).to_be_bytes());
}

fn push_string(rdb: &mut Vec<u8>, text: &str) {
    push_length(rdb, text.len());
    rdb.extend(text.bytes());
}

/// Regression: a duplicate that verification has missed does not leave the replica empty, and is
/// logged.
#[test]
fn a_late_duplicate_in_a_large_collection_is_merged() {
    const ELEMENTS: usize = 3000;
    let score = 1f64.to_le_bytes();
    let types: [(u8, &str, &[u8]); 3] =
        [(2, "set", b""), (4, "hash", b"\x01v"), (5, "zset", &score)];
    let mut entries = Vec::new();
    for (type_byte, key, after_element) in types {
        entries.push(type_byte);
        push_string(&mut entries, key);
        push_length(&mut entries, ELEMENTS + 1);
        for number in (0..ELEMENTS).chain([0]) {
            push_string(&mut entries, &format!("{number:x>1000}"));
            entries.extend_from_slice(after_element);
        }
    }
    let mut rdb = snapshot();
    rdb.splice(SELECTED_BYTES..SELECTED_BYTES, entries);
    let (_primary, mut replica) = replica_with_data(rdb);
    wait_for_link(&replica);
    assert!(replica.wait_for_log("The loaded data has 3 duplicate elements"));
    for line in ["SCARD set", "HLEN hash", "ZCARD zset"] {
        assert_eq!(replica.connect().run(line), Reply::Integer(ELEMENTS as i64), "{line}");
    }
}

/// Regression: two functions with one name fail the sync before the old data is discarded.
#[test]
fn conflicting_functions_leave_the_old_data() {
    const FUNCTION_OPCODE: u8 = 245;
    let mut libraries = Vec::new();
    for name in ["one", "other"] {
        libraries.push(FUNCTION_OPCODE);
        let source = format!("#!lua name={name}\nredis.register_function('f', function() end)");
        push_string(&mut libraries, &source);
    }
    let mut rdb = snapshot();
    rdb.splice(HEADER_BYTES..HEADER_BYTES, libraries);
    let (_primary, replica) = replica_with_data(rdb);
    eventually("the replica reports the conflict", || {
        replica.info("primary_link_last_fault").contains("already exists").then_some(())
    });
    assert_eq!(replica.connect().run("GET old"), Reply::bulk("data"));
}
