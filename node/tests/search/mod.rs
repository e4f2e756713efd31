//! Indexes and queries in running nodes. The query language has its tests in the `search` crate.

mod availability;
mod copies;
mod libraries;
mod memory;
mod node;
mod shards;

use std::collections::BTreeSet;

use crate::common::{Client, Reply};

const INDEX: &str = "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT g TAG n NUMERIC \
                     v VECTOR HNSW 6 TYPE FLOAT32 DIM 32 DISTANCE_METRIC L2";

#[track_caller]
fn run(client: &mut Client, line: &str) -> Reply {
    let reply = client.run(line);
    assert!(!reply.is_error(), "{line:.80}: {reply}");
    reply
}

fn vector(number: usize) -> Vec<u8> {
    let element = |at: usize| ((number + 1) as f32 * (at + 1) as f32).sin();
    (0..32).flat_map(|at| element(at).to_le_bytes()).collect()
}

/// Returns the command that writes a document.
fn document(number: usize) -> Vec<Vec<u8>> {
    let line = format!("HSET d:{number} n {number} g g{} t word{number},common v", number % 3);
    line.split(' ').map(Vec::from).chain([vector(number)]).collect()
}

fn write(client: &mut Client, numbers: impl IntoIterator<Item = usize>) {
    let commands: Vec<_> = numbers.into_iter().map(document).collect();
    for commands in commands.chunks(500) {
        client.pipeline(commands).iter().for_each(|reply| assert!(!reply.is_error(), "{reply}"));
    }
}

#[track_caller]
fn count(client: &mut Client, query: &str) -> i64 {
    run(client, &format!("FT.SEARCH i \"{query}\" LIMIT 0 0 TIMEOUT 0")).members()[0].integer()
}

/// Returns the keys of all matches. Asserts that none is repeated, and that the total is theirs.
#[track_caller]
fn found(client: &mut Client, query: &str) -> BTreeSet<String> {
    let reply = run(client, &format!("FT.SEARCH i \"{query}\" NOCONTENT LIMIT 0 99999 TIMEOUT 0"));
    let (total, listed) = reply.members().split_first().unwrap();
    let keys: BTreeSet<_> = listed.iter().map(Reply::text).collect();
    assert_eq!([total.integer() as usize, listed.len()], [keys.len(); 2]);
    keys
}

fn assert_equals_keys(client: &mut Client) {
    count(client, "*");
    // Eviction could come between two commands.
    ["MULTI", "FT.SEARCH i common NOCONTENT LIMIT 0 99999", "KEYS d:*"]
        .iter()
        .for_each(|line| _ = run(client, line));
    let reply = run(client, "EXEC");
    let [found, keys] = reply.members() else { panic!("{reply}") };
    let sorted = |all: &[Reply]| BTreeSet::from_iter(all.iter().map(Reply::text));
    assert!(
        sorted(&found.members()[1..]) == sorted(keys.members()),
        "the index differs from the keys"
    );
}

fn assert_is_own_nearest(client: &mut Client, number: usize) {
    let words =
        "FT.SEARCH;i;*=>[KNN 1 @v $q EF_RUNTIME 200];NOCONTENT;DIALECT;2;TIMEOUT;0;PARAMS;2;q";
    let command: Vec<_> = words.split(';').map(Vec::from).chain([vector(number)]).collect();
    assert_eq!(client.call(&command).to_string(), format!("[:1, \"d:{number}\"]"));
}
