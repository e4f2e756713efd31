//! What clients of a cluster are told when they ask the wrong node, and what replicas do for them.

use crate::common::cluster::{OURS, cluster, id};
use crate::common::replication::config_set;
use crate::common::{Client, Node, Reply, eventually};

/// Two primaries, and a replica of the first. `foo` is the second one's, `bar` the first one's.
fn small_cluster() -> Vec<Node> {
    cluster(&[OURS; 2], &[(OURS, 0)])
}

fn moved(slot: u16, node: &Node) -> String {
    format!("MOVED {slot} {}", node.address())
}

#[test]
fn a_key_is_served_by_its_owner_and_read_from_a_replica_by_who_wants_that() {
    let nodes = small_cluster();
    let mut clients: Vec<Client> = nodes.iter().map(Node::connect).collect();
    assert_eq!(clients[0].run("SET foo 1").error(), moved(12182, &nodes[1]));
    assert_eq!(clients[1].run("SET foo 1"), Reply::ok());
    assert_eq!(clients[0].run("SET bar 2"), Reply::ok());
    let crossing = "CROSSSLOT Keys in request don't hash to the same slot";
    assert_eq!(clients[0].run("MGET foo bar").error(), crossing);

    let replica = &mut clients[2];
    assert_eq!(replica.run("GET bar").error(), moved(5061, &nodes[0]));
    assert_eq!(replica.run("READONLY"), Reply::ok());
    eventually("the write comes to the replica", || {
        (replica.run("GET bar") == Reply::bulk("2")).then_some(())
    });
    assert_eq!(replica.run("SET bar 3").error(), moved(5061, &nodes[0]));
    assert_eq!(replica.run("GET foo").error(), moved(12182, &nodes[1]));
    assert_eq!(replica.run("READWRITE"), Reply::ok());
    assert_eq!(replica.run("GET bar").error(), moved(5061, &nodes[0]));
}

/// These directives were taken and had no effect.
#[test]
fn clients_are_told_what_a_node_announces_for_them() {
    let nodes = small_cluster();
    let mut client = nodes[0].connect();
    config_set(&nodes[1], "cluster-announce-client-ipv4", "10.9.8.7");
    config_set(&nodes[1], "cluster-announce-client-port", "4444");
    config_set(&nodes[1], "availability-zone", "rack-1");
    eventually("clients are sent there", || {
        (client.run("GET foo").error() == "MOVED 12182 10.9.8.7:4444").then_some(())
    });
    for command in ["CLUSTER SLOTS", "CLUSTER SHARDS"] {
        let told = client.run(command).to_string();
        assert!(told.contains("availability-zone") && told.contains("rack-1"), "{told}");
    }
    config_set(&nodes[0], "cluster-preferred-endpoint-type", "unknown-endpoint");
    eventually("clients are sent to where they have reached this node", || {
        (client.run("GET foo").error() == "MOVED 12182 :4444").then_some(())
    });
    for (name, value) in [("cluster-announce-client-ipv4", "10.9"), ("availability-zone", "a,b")] {
        assert!(client.call(&["CONFIG", "SET", name, value]).is_error(), "{name} {value}");
    }
}

/// The slots of a shard channel, and of the keys that a script declares, did not count.
#[test]
fn transactions_and_scripts_are_held_to_one_slot() {
    let nodes = small_cluster();
    let mut client = nodes[0].connect();
    let mut inside = |commands: [&str; 2]| {
        client.run("MULTI");
        commands.iter().for_each(|command| assert!(!client.run(command).is_error(), "{command}"));
        client.run("EXEC")
    };
    assert!(!inside(["SPUBLISH {bar}1 hello", "GET {bar}2"]).is_error());
    let crossing = "CROSSSLOT Keys in request don't hash to the same slot";
    assert_eq!(inside(["SPUBLISH bar hello", "GET b"]).error(), crossing);
    let script = "EVAL \"#!lua\\nreturn redis.call('GET', 'b')\" 1 bar";
    let refused = client.run(script);
    assert!(refused.error().contains("keys that do not hash to the same slot"), "{refused:?}");
}

/// They were told that a replica takes no writes.
#[test]
fn who_writes_in_a_transaction_or_a_script_is_told_where_the_new_primary_is() {
    let nodes = small_cluster();
    let mut client = nodes[0].connect();
    client.run("MULTI");
    assert_eq!(client.run("SET bar 1"), Reply::Simple("QUEUED".into()));
    assert_eq!(nodes[2].connect().run("CLUSTER FAILOVER"), Reply::ok());
    eventually("it is a replica", || (nodes[0].info("role") == "slave").then_some(()));
    assert_eq!(client.run("EXEC").error(), moved(5061, &nodes[2]));
    client.run("READONLY");
    let writes = client.run("EVAL \"#!lua\\nreturn redis.call('DEL', KEYS[1])\" 1 bar");
    assert_eq!(writes.error(), moved(5061, &nodes[2]));
}

#[test]
fn who_waits_for_a_key_is_told_where_its_slot_has_gone() {
    let nodes = small_cluster();
    let mut waiting = nodes[0].connect();
    waiting.send_command(&["BLPOP", "bar", "0"]);
    let mut subscribed = nodes[0].connect();
    subscribed.run("SSUBSCRIBE bar");
    eventually("the client waits", || (nodes[0].info("blocked_clients") == "1").then_some(()));
    for node in [&nodes[1], &nodes[0]] {
        let give = ["CLUSTER", "SETSLOT", "5061", "NODE", &id(&nodes[1])];
        assert_eq!(node.connect().call(&give), Reply::ok());
    }
    assert_eq!(waiting.read().error(), moved(5061, &nodes[1]));
    assert_eq!(subscribed.read().to_string(), r#"["sunsubscribe", "bar", :0]"#);
}

#[test]
fn messages_reach_subscribers_at_other_nodes() {
    let nodes = small_cluster();
    let mut everywhere: Vec<Client> = nodes.iter().map(Node::connect).collect();
    for client in &mut everywhere {
        client.run("SUBSCRIBE news");
    }
    nodes[2].connect().run("PUBLISH news all");
    for client in &mut everywhere {
        assert_eq!(client.read().texts(), ["message", "news", "all"]);
    }
    // A shard channel is its slot's: the owner's, and its replicas'.
    let mut group = [nodes[0].connect(), nodes[2].connect()];
    for client in &mut group {
        assert_eq!(client.run("SSUBSCRIBE bar").to_string(), r#"["ssubscribe", "bar", :1]"#);
    }
    let mut other = nodes[1].connect();
    assert_eq!(other.run("SSUBSCRIBE bar").error(), moved(5061, &nodes[0]));
    assert_eq!(other.run("SPUBLISH bar x").error(), moved(5061, &nodes[0]));
    assert_eq!(nodes[0].connect().run("SPUBLISH bar group"), Reply::Integer(1));
    for client in &mut group {
        assert_eq!(client.read().texts(), ["smessage", "bar", "group"]);
    }
}
