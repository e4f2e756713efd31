//! A Redis primary whose directives give new filters other parameters than Ringfort's.

use super::redis_stack::{frames, reconnect, redis, send};
use super::valkey_json::link;
use crate::common::Node;
use crate::common::append_only::{appending, assert_survives_a_kill, rewrite, run_all};
use crate::common::fake_primary::{FakePrimary, MockSettings};
use crate::common::replication::{
    Server, assert_same_data, config_set, promote, replica_of, syncs,
};

const FIRST: &[&str] = &["bf-error-rate", "0.001", "bf-initial-size", "400", "cf-bucket-size", "4"];
const SECOND: &[&str] = &["bf-error-rate", "0.01", "bf-initial-size", "7"];

fn configured_primary() -> FakePrimary {
    let primary = redis("8.8.0");
    primary.answer_settings(MockSettings::Report(FIRST));
    primary
}

fn capacity(node: &Node, key: &str) -> i64 {
    node.connect().call(&["BF.INFO", key, "CAPACITY"]).members()[0].integer()
}

fn bucket_size(node: &Node, key: &str) -> i64 {
    node.connect().call(&["CF.INFO", key]).field("Bucket size").integer()
}

/// Regression: a replica, its replicas and its AOF create filters with the primary's values.
#[test]
fn filters_get_the_defaults_of_the_primary() {
    let primary = configured_primary();
    let mut replica = appending("always").node();
    link(&replica, &primary);
    let second = replica_of(&replica, Server::Ours(4));
    config_set(&replica, "maxmemory-samples", "7");
    send(&primary, &replica, &frames(&["MULTI", "BF.ADD first a", "CF.ADD cuckoo a", "EXEC"]));
    assert_eq!(capacity(&replica, "first"), 400);
    assert_eq!(bucket_size(&replica, "cuckoo"), 4);
    assert_eq!(rewrite(&mut replica.connect()), "ok");
    send(&primary, &replica, &frames(&["BF.MADD rewritten a b"]));
    assert_same_data(&[&replica, &second]);

    primary.answer_settings(MockSettings::Report(SECOND));
    reconnect(&primary);
    send(&primary, &replica, &frames(&["BF.INSERT second ITEMS a"]));
    assert_eq!(capacity(&replica, "second"), 7);
    assert_same_data(&[&replica, &second]);
    assert_eq!(syncs(&replica).full, 1);
    assert_eq!(primary.asked().len(), 2);
    assert_survives_a_kill(&mut replica);
}

#[test]
fn the_clients_of_a_promoted_replica_get_the_standard_defaults() {
    let primary = configured_primary();
    let mut node = appending("always").node();
    link(&node, &primary);
    let replica = replica_of(&node, Server::Ours(2));
    promote(&node);
    let creations =
        ["BF.ADD bloom a", "BF.RESERVE reserved 0.1 9", "CF.ADD cuckoo a", "CF.RESERVE empty 64"];
    run_all(&mut node.connect(), &creations);
    assert_same_data(&[&node, &replica]);
    assert_eq!(capacity(&replica, "bloom"), 100);
    assert_eq!(bucket_size(&replica, "cuckoo"), 2);
    assert_survives_a_kill(&mut node);
}

/// Regression: a primary with a higher `cf-max-expansions` does not break the link.
#[test]
fn a_primarys_cuckoo_filter_may_have_more_tables() {
    let primary = configured_primary();
    let replica = Server::Ours(1).node();
    link(&replica, &primary);
    send(&primary, &replica, &frames(&["CF.RESERVE cuckoo 4 BUCKETSIZE 1"]));
    send(&primary, &replica, &frames(&["CF.ADD cuckoo same"; 100]));
    let info = replica.connect().run("CF.INFO cuckoo");
    assert!(info.field("Number of filters").integer() > 32, "{info}");
}

/// Regression: one connection that is lost at CONFIG GET does not hide the primary's values.
#[test]
fn a_replica_asks_for_the_defaults_again_after_a_lost_connection() {
    let primary = redis("8.8.0");
    primary.answer_settings(MockSettings::CloseOnce(FIRST));
    let replica = Server::Ours(1).node();
    link(&replica, &primary);
    send(&primary, &replica, &frames(&["BF.ADD bloom a"]));
    assert_eq!(capacity(&replica, "bloom"), 400);
    assert!(!replica.log().contains("CONFIG GET"));
}
