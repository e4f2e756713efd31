//! Scripts in a cache that is at its `maxmemory` limit.

use crate::common::replication::{Server, assert_same_data, config_set, number, replica_of};
use crate::common::{Client, Node, Reply};

const WORKERS: [usize; 2] = [1, 4];

/// Sets the node's eviction `policy`, and its `maxmemory` to 3 MB more than it currently uses.
fn limit(node: &Node, policy: &str) {
    config_set(node, "maxmemory-policy", policy);
    config_set(node, "maxmemory", &(number(node, "mem_counted_for_evict") + (3 << 20)).to_string());
}

fn fill_to_limit(node: &Node) -> Client {
    let mut client = node.connect();
    for key in 0..500 {
        client.run(&format!("SETRANGE old:{key} 20000 x"));
    }
    assert!(number(node, "evicted_keys") > 0);
    client
}

fn eval(script: &str, keys: &[String]) -> Vec<String> {
    let head = ["EVAL".to_owned(), script.to_owned(), keys.len().to_string()];
    [&head[..], keys].concat()
}

/// Regression: eviction runs before a script locks its stripes, so the script keeps its locks. This
/// holds for a script that declares keys in all stripes, and for one that exceeds its time slice.
#[test]
fn a_script_keeps_its_locks_in_a_full_cache() {
    const WRITE: &str = "for _, key in ipairs(KEYS) do redis.call('SET', key, key) end return 1";
    const SLOW: &str =
        "local function now() local t = redis.call('TIME') return t[1] * 1e6 + t[2] end
        local from = now() while now() - from < 25000 do end
        return redis.call('SETRANGE', KEYS[1], 50000, 'x') and 1";
    for workers in WORKERS {
        let primary = Server::Ours(workers).node();
        let replica = replica_of(&primary, Server::Ours(2));
        limit(&primary, "allkeys-lru");
        let mut client = fill_to_limit(&primary);
        for round in 0..5 {
            let keys: Vec<String> = (0..2000).map(|key| format!("new:{round}:{key}")).collect();
            // In one batch, so that no background eviction comes between the write and the script.
            for script in [eval(WRITE, &keys), eval(SLOW, &keys[..1])] {
                let grow = ["SETRANGE", &format!("big:{}", script.len()), "200000", "x"];
                let delete = ["DEL", grow[1]].map(str::to_owned).to_vec();
                let replies = client.pipeline(&[delete, grow.map(str::to_owned).to_vec(), script]);
                assert_eq!(replies[2], Reply::Integer(1), "{workers} workers");
            }
        }
        assert_same_data(&[&primary, &replica]);
    }
}

/// Regression: a script inside MULTI must not evict. Keys would disappear in the middle of the
/// transaction, and replicas would get the deletions before the transaction's writes.
#[test]
fn nothing_is_evicted_in_the_middle_of_a_transaction() {
    for workers in WORKERS {
        let primary = Server::Ours(workers).node();
        let replica = replica_of(&primary, Server::Ours(2));
        limit(&primary, "volatile-lru");
        let mut client = primary.connect();
        for line in [
            "MULTI",
            "SET big x EX 1000",
            "SETRANGE big 10000000 x",
            "EVAL \"return redis.call('STRLEN', 'big')\" 0",
        ] {
            assert!(!client.run(line).is_error(), "{line}");
        }
        assert_eq!(client.run("EXEC").members()[2], Reply::Integer(10_000_001));
        assert_eq!(client.run("SET next write"), Reply::ok());
        assert_eq!(client.run("EXISTS big"), Reply::Integer(0), "the key is evicted afterwards");
        assert_same_data(&[&primary, &replica]);
    }
}
