//! Redis and Valkey replicas follow a synchronous primary, but do not count towards its quorum.

use super::shard::{
    assert_error, assert_silent, field, following, held, pair, wait_for_members, wait_for_status,
    write_keys,
};
use crate::common::append_only::{kill, run_all};
use crate::common::newer_peers::NewerPeer;
use crate::common::replication::{Server, Stopped, assert_same_data, wait_for_link};
use crate::common::{Reply, Start, eventually};

fn check_asynchronous_replica(start: Start) {
    let [mut primary, mut replica] = pair();
    write_keys(&primary, "before");
    let foreign = following(start, primary.port());
    wait_for_link(&foreign);
    assert!(primary.wait_for_log("does not count towards min-sync-replicas"));
    let wait_for_value = |value: &str| {
        eventually("the asynchronous replica has the write", || {
            (foreign.connect().run("GET key") == Reply::bulk(value)).then_some(())
        })
    };

    let frozen = Stopped::stop(&replica);
    let mut writer = held(&primary, "SET key first");
    wait_for_value("first");
    assert_silent(&mut writer);
    drop(frozen);
    assert_eq!(writer.read(), Reply::ok());
    assert_eq!(field(&primary, "quorum_members"), "2");

    kill(&mut replica);
    wait_for_status(&primary, "no-quorum");
    assert_error(&primary.connect().run("SET key refused"), "NOREPLICAS");
    let failover = primary.connect().run(&format!("FAILOVER TO 127.0.0.1 {}", foreign.port()));
    assert!(failover.is_error(), "{failover}");

    // The returning member causes records in the stream, which the other replica must accept.
    replica.start_again();
    wait_for_members(&[&primary, &replica]);
    run_all(&mut primary.connect(), &["SET key second"]);
    wait_for_value("second");
    assert_same_data(&[&primary, &replica, &foreign]);
    assert_eq!(foreign.info("unexpected_error_replies"), "0", "{}", foreign.log());
}

#[test]
fn a_redis_replica_follows_asynchronously() {
    check_asynchronous_replica(Server::Redis.start());
}

#[test]
fn a_newer_redis_replica_follows_asynchronously() {
    NewerPeer::Redis.start().into_iter().for_each(check_asynchronous_replica);
}

#[test]
fn a_valkey_replica_follows_asynchronously() {
    NewerPeer::Valkey.start().into_iter().for_each(check_asynchronous_replica);
}
