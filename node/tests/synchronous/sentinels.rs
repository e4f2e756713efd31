//! Unmodified sentinels fail over a synchronous shard without losing a write.

use super::shard::{
    assert_keys, crash_ahead_of, member, shard_of, wait_for_members, wait_for_status, write_keys,
};
use crate::common::replication::{Server, assert_same_data};
use crate::common::sentinel::{Settings, ask, wait_for_switch, wait_until_met, watch};
use crate::common::{Node, eventually};

/// Starts a shard and a sentinel, which may promote only the first replica.
fn watched_shard(kind: Server) -> ([Node; 3], Node) {
    let start = |workers| member(workers).configuration("save \"\"\n");
    let nodes = shard_of([start(1), start(4), start(1).option("--replica-priority", "0")]);
    let sentinel = watch(kind, nodes[0].port(), &Settings::with_quorum(1));
    wait_until_met(&[&sentinel], 2);
    (nodes, sentinel)
}

fn check_promotion_of_a_lagging_replica(kind: Server) {
    let ([mut old, new, other], sentinel) = watched_shard(kind);
    crash_ahead_of(&mut old, &new, |old| write_keys(old, "kept"));
    assert_eq!(wait_for_switch(&[&sentinel], old.port()), new.port());
    wait_for_status(&new, "ok");
    assert_keys(&new, "kept");
    old.start_again();
    wait_for_members(&[&new, &old, &other]);
    assert_keys(&old, "kept");
}

#[test]
fn a_ringfort_sentinel_promotes_a_lagging_replica_without_loss() {
    check_promotion_of_a_lagging_replica(Server::Ours(1));
}

#[test]
fn a_redis_sentinel_promotes_a_lagging_replica_without_loss() {
    check_promotion_of_a_lagging_replica(Server::Redis);
}

/// SENTINEL FAILOVER does not tell the old primary, so an asynchronous one keeps accepting writes.
#[test]
fn sentinel_failover_keeps_the_writes_of_the_running_primary() {
    let ([old, new, other], sentinel) = watched_shard(Server::Ours(1));
    let mut client = old.connect();
    let mut acknowledged = client.run("INCR count").integer();
    eventually("a failover starts", || (!ask(&sentinel, "FAILOVER").is_error()).then_some(()));
    eventually("the old primary stops acknowledging writes", || {
        match client.try_call(&["INCR", "count"]) {
            Ok(reply) if !reply.is_error() => acknowledged = reply.integer(),
            _ => return Some(()),
        }
        None
    });
    assert_eq!(wait_for_switch(&[&sentinel], old.port()), new.port());
    wait_for_members(&[&new, &old, &other]);
    drop(sentinel);
    let count = new.connect().run("GET count").number();
    assert!((acknowledged..=acknowledged + 1).contains(&count), "{count} after {acknowledged}");
    assert_same_data(&[&new, &old, &other]);
}
