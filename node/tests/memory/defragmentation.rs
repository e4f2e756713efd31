//! Defragmentation compacts every type and every kind of index, and changes nothing else.

use super::types::{HASH, JSON, TYPES, ValueType};
use crate::common::append_only::run_all;
use crate::common::replication::{config_set, number};
use crate::common::{Client, Node, Reply, Start, eventually};

const KEYS: usize = 4000;

fn start(workers: usize) -> Node {
    let node = Start::ringfort(workers).option("--activedefrag", "no").node();
    let line = "CONFIG SET active-defrag-ignore-bytes 1 active-defrag-cycle-min 25";
    run_all(&mut node.connect(), &[line]);
    node
}

fn keys() -> Vec<String> {
    (0..KEYS).map(|number| format!("key:{number}")).collect()
}

/// Deletes four of five keys, so that few pages become empty.
fn thin_out(client: &mut Client) {
    let doomed = keys().into_iter().enumerate().filter(|(number, _)| number % 5 != 0);
    client.pipeline(&Vec::from_iter(doomed.map(|(_, key)| vec!["DEL".to_owned(), key])));
}

fn wasted_bytes(node: &Node) -> i64 {
    run_all(&mut node.connect(), &["MEMORY PURGE"]);
    number(node, "allocator_frag_bytes")
}

#[track_caller]
fn assert_compacts(node: &Node, name: &str) {
    let digest = node.connect().run("DEBUG DIGEST");
    let before = wasted_bytes(node);
    assert!(before > 3 << 20, "{name}: only {before} bytes are wasted");
    config_set(node, "activedefrag", "yes");
    eventually(name, || (wasted_bytes(node) < before / 2).then_some(()));
    assert_eq!(node.connect().run("DEBUG DIGEST"), digest, "{name}");
}

#[test]
fn every_type_is_compacted() {
    for (value_type, workers) in TYPES.iter().zip([1, 4].into_iter().cycle()) {
        let node = start(workers);
        let mut client = node.connect();
        // A t-digest's size depends only on its number of elements, and a series has one label.
        let len = match value_type.category {
            "tdigest" => 110,
            "timeseries" => 1,
            _ => 2,
        };
        value_type.fill(&mut client, &keys(), len, 1800 / len);
        thin_out(&mut client);
        assert_compacts(&node, value_type.add);
    }
}

/// Regression: neither an index nor the values that it shared were moved.
#[test]
fn every_kind_of_index_is_compacted() {
    const VECTOR: &str = "6 TYPE UINT8 DIM 900 DISTANCE_METRIC L2";
    const WORDS: ValueType = ValueType { add: "HSET KEY NUMBER QUOTED", ..HASH };
    let indexes = [
        (WORDS, "SCHEMA 0 TEXT SORTABLE 1 TAG".to_owned()),
        (HASH, format!("SCHEMA 0 VECTOR FLAT {VECTOR}")),
        (HASH, format!("SCHEMA 0 VECTOR HNSW {VECTOR}")),
        (JSON, "ON JSON SCHEMA $[0] AS first TEXT".to_owned()),
    ];
    for ((value_type, schema), workers) in indexes.iter().zip([1, 4].into_iter().cycle()) {
        let node = start(workers);
        let mut client = node.connect();
        run_all(&mut client, &[&format!("FT.CREATE index {schema}")]);
        value_type.fill(&mut client, &keys(), 2, 900);
        assert_eq!(
            client.run("FT.SEARCH index * LIMIT 0 0").members(),
            [Reply::Integer(KEYS as i64)]
        );
        run_all(&mut client, &[&format!("FT.CREATE empty SKIPINITIALSCAN {schema}")]);
        thin_out(&mut client);
        let found = client.run("FT.SEARCH index * LIMIT 0 1000");
        assert_compacts(&node, schema);
        assert!(client.run("FT.SEARCH index * LIMIT 0 1000") == found, "{schema}");
        assert_eq!(client.run("FT.SEARCH empty *").members(), [Reply::Integer(0)]);
    }
}
