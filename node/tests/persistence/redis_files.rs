//! Migration from Redis: Ringfort starts from the files that Debian's redis-server leaves behind in
//! each role, after Redis has rewritten its configuration.

use crate::common::cluster::{OURS, id, join, member, slots, wait_until_settled};
use crate::common::replication::{Server, follow, wait_for_link};
use crate::common::sentinel::{GROUP, Settings, ask, group, wait_until_met, watch};
use crate::common::{Node, Reply, Start};

fn redis() -> Start {
    Start::redis().configuration("save 3600 1\n").keeping_configuration()
}

/// Stops Redis, which saves its data, and starts Ringfort in the same directory.
fn take_over(mut redis: Node) -> Node {
    redis.signal(15);
    redis.wait();
    Start::ringfort(2).configuration("").keeping_configuration().in_directory_of(&redis).node()
}

fn can_log_in(node: &Node, password: &str) -> bool {
    assert!(node.connect().run("GET key").is_error());
    node.connect().call(&["AUTH", password]) == Reply::ok()
}

/// Regression: Ringfort must start from a configuration to which Redis's CONFIG REWRITE has added a
/// `user default` line. The password must still work, and a new one must survive a rewrite and a
/// restart.
#[test]
fn password_survives_migration_and_a_new_one_survives_restart() {
    for set in
        [&["CONFIG", "SET", "requirepass", "old"][..], &["ACL", "SETUSER", "default", ">old"]]
    {
        let redis = redis().node();
        let mut client = redis.connect();
        client.run("SET key value");
        assert_eq!(client.call(set), Reply::ok());
        assert_eq!(client.run("CONFIG REWRITE"), Reply::ok());

        let mut node = take_over(redis);
        assert!(can_log_in(&node, "old") && !can_log_in(&node, "new"));
        let mut client = node.connect();
        client.run("AUTH old");
        assert_eq!(client.run("GET key"), Reply::bulk("value"));
        assert_eq!(client.run("CONFIG REWRITE"), Reply::ok());
        node.signal(15);
        node.wait();
        node.start_again();
        assert!(can_log_in(&node, "old"));
        let mut client = node.connect();
        client.run("AUTH old");
        assert_eq!(client.run("CONFIG SET requirepass new"), Reply::ok());
        assert_eq!(client.run("CONFIG REWRITE"), Reply::ok());
        node.signal(15);
        node.wait();
        node.start_again();
        assert!(can_log_in(&node, "new") && !can_log_in(&node, "old"));
    }
}

#[test]
fn migrated_replica_keeps_its_primary() {
    let primary = redis().node();
    primary.connect().run("SET key value");
    let replica = redis().node();
    follow(&replica, &primary);
    wait_for_link(&replica);
    assert_eq!(replica.connect().run("CONFIG REWRITE"), Reply::ok());

    let replica = take_over(replica);
    wait_for_link(&replica);
    assert_eq!(replica.info("master_port"), primary.port().to_string());
    assert_eq!(replica.connect().run("GET key"), Reply::bulk("value"));
}

#[test]
fn migrated_cluster_nodes_keep_their_ids_and_slots() {
    let member = || member(Server::Redis).configuration("").keeping_configuration().node();
    let mut nodes: Vec<Node> = (0..4).map(|_| member()).collect();
    join(&nodes, &[0]);
    let owned = slots(&nodes[0]);
    for number in [3, 1] {
        let mut redis = nodes.remove(number);
        let name = id(&redis);
        assert_eq!(redis.connect().run("CONFIG REWRITE"), Reply::ok());
        redis.signal(15);
        redis.wait();
        let start = Start::ringfort(2).configuration("").keeping_configuration();
        nodes.insert(number, start.in_directory_of(&redis).node_on(redis.port()));
        assert_eq!(id(&nodes[number]), name);
        wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    }
    assert_eq!(slots(&nodes[0]), owned);
}

#[test]
fn migrated_sentinel_keeps_its_id_replicas_and_peers() {
    let [primary, _one, _other] = group(OURS);
    let settings = Settings::with_quorum(2);
    let mut sentinels = [0; 2].map(|_| watch(Server::Redis, primary.port(), &settings));
    wait_until_met(&sentinels.iter().collect::<Vec<_>>(), 2);
    let name = sentinels[0].connect().run("SENTINEL MYID");
    assert_eq!(sentinels[0].connect().run("SENTINEL FLUSHCONFIG"), Reply::ok());
    sentinels[0].signal(15);
    sentinels[0].wait();

    let start = Start::ringfort(1).configuration("").keeping_configuration();
    let start = start.in_directory_of(&sentinels[0]).words(&["--sentinel"]);
    sentinels[0] = start.node_after_log_line(&format!("+monitor master {GROUP}"));
    assert_eq!(sentinels[0].connect().run("SENTINEL MYID"), name);
    // The sentinel knows these from its file, before it has received any message.
    assert_eq!(ask(&sentinels[0], "REPLICAS").members().len(), 2);
    assert_eq!(ask(&sentinels[0], "SENTINELS").members().len(), 1);
    wait_until_met(&sentinels.iter().collect::<Vec<_>>(), 2);
    // Ringfort now rewrites the file, and must restart from that version too.
    assert_eq!(sentinels[0].connect().run("SENTINEL FLUSHCONFIG"), Reply::ok());
    sentinels[0].signal(15);
    sentinels[0].wait();
    sentinels[0].start_again();
    assert_eq!(sentinels[0].connect().run("SENTINEL MYID"), name);
}
