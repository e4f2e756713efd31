//! Random scripts and functions produce the same replies, errors and data as in Redis.

use crate::common::Start;
use crate::common::differential::compare;
use crate::common::ports::free_port;
use crate::common::replication::follow_port;
use crate::common::script_commands::{computations, functions, scripts};

#[test]
fn scripts_match_redis_with_one_worker() {
    compare("scripts", 1, 2, 900, scripts);
}

#[test]
fn scripts_match_redis_with_four_workers() {
    compare("scripts", 4, 2, 900, scripts);
}

#[test]
fn functions_match_redis_with_one_worker() {
    compare("functions", 1, 2, 700, functions);
}

#[test]
fn functions_match_redis_with_four_workers() {
    compare("functions", 4, 2, 700, functions);
}

#[test]
fn lua_computations_match_redis() {
    compare("computations", 1, 2, 1500, computations);
}

#[test]
fn script_errors_on_a_replica_match_redis() {
    let [ours, theirs] = [Start::ringfort(2), Start::redis()].map(|start| {
        let node = start.node();
        let (mut client, mut other) = (node.connect(), node.connect());
        let library = "#!lua name=\"quoted\"\nredis.register_function('writes', function() end)";
        let mut replies = vec![client.call(&["FUNCTION", "LOAD", library])];
        replies.extend(["MULTI", "FCALL writes 0"].map(|line| client.run(line)));
        follow_port(&node, free_port());
        replies.push(client.run("EXEC"));
        assert!(client.run("EVAL \"return redis.call('SET', 'key', 1)\" 0").is_error());
        other.run("CONFIG SET replica-serve-stale-data no");
        replies.push(client.run("EVAL \"return 1\" 0"));
        (replies, node.info("cmdstat_set"))
    });
    assert_eq!(ours, theirs);
}
