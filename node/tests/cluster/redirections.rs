//! Cluster redirections, and reads from replicas.

use std::net::{Ipv6Addr, SocketAddr, TcpListener};

use crate::common::cluster::{OURS, cluster, cluster_field, id, join, member};
use crate::common::replication::config_set;
use crate::common::skip::skip;
use crate::common::{Client, Node, Reply, eventually};

/// Starts two primaries and a replica of the first. The first primary owns `bar` and the second
/// owns `foo`.
fn small_cluster() -> Vec<Node> {
    cluster(&[OURS; 2], &[(OURS, 0)])
}

fn moved(slot: u16, node: &Node) -> String {
    format!("MOVED {slot} {}", node.address())
}

#[test]
fn keys_are_served_by_their_owner_and_by_replicas_after_readonly() {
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
    eventually("the write reaches the replica", || {
        (replica.run("GET bar") == Reply::bulk("2")).then_some(())
    });
    assert_eq!(replica.run("SET bar 3").error(), moved(5061, &nodes[0]));
    assert_eq!(replica.run("GET foo").error(), moved(12182, &nodes[1]));
    assert_eq!(replica.run("READWRITE"), Reply::ok());
    assert_eq!(replica.run("GET bar").error(), moved(5061, &nodes[0]));
}

/// Regression: the `cluster-announce-client-*` and `availability-zone` directives must affect
/// replies to clients.
#[test]
fn redirections_use_the_announced_client_address() {
    let nodes = small_cluster();
    let mut client = nodes[0].connect();
    config_set(&nodes[1], "cluster-announce-client-ipv4", "10.9.8.7");
    config_set(&nodes[1], "cluster-announce-client-port", "4444");
    config_set(&nodes[1], "availability-zone", "rack-1");
    eventually("MOVED names the announced address", || {
        (client.run("GET foo").error() == "MOVED 12182 10.9.8.7:4444").then_some(())
    });
    for command in ["CLUSTER SLOTS", "CLUSTER SHARDS"] {
        let told = client.run(command).to_string();
        assert!(told.contains("availability-zone") && told.contains("rack-1"), "{told}");
    }
    config_set(&nodes[0], "cluster-preferred-endpoint-type", "unknown-endpoint");
    eventually("MOVED has an empty host", || {
        (client.run("GET foo").error() == "MOVED 12182 :4444").then_some(())
    });
    for (name, value) in [("cluster-announce-client-ipv4", "10.9"), ("availability-zone", "a,b")] {
        assert!(client.call(&["CONFIG", "SET", name, value]).is_error(), "{name} {value}");
    }
}

/// Regression: a client gets the announced address of the IP version that it is connected with.
#[test]
fn ipv6_clients_get_the_announced_ipv6_address() {
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        skip("this machine has no IPv6 loopback");
        return;
    }
    let nodes = [member(OURS).words(&["--bind", "127.0.0.1", "-::1"]).node(), member(OURS).node()];
    join(&nodes, &[]);
    let mut client = Client::connect(SocketAddr::from((Ipv6Addr::LOCALHOST, nodes[0].port())));
    config_set(&nodes[1], "cluster-announce-client-ipv6", "2001:db8::7");
    let expected = format!("MOVED 12182 2001:db8::7:{}", nodes[1].port());
    eventually("MOVED names the announced address", || {
        (client.run("GET foo").error() == expected).then_some(())
    });
    client.run("RESET");
    assert_eq!(client.run("SSUBSCRIBE foo").error(), expected);
    assert!(client.run("CLUSTER SLOTS").to_string().contains("2001:db8::7"));
    assert_eq!(nodes[0].connect().run("GET foo").error(), moved(12182, &nodes[1]));
    assert!(client.run("CONFIG SET cluster-announce-client-ipv6 10.9.8.7").is_error());
}

/// Regression: the single-slot rule also covers shard channels and the keys that a script declares.
#[test]
fn transactions_and_scripts_are_limited_to_one_slot() {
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

/// Regression: after a failover, transactions and scripts that write must get MOVED, not READONLY.
#[test]
fn writing_transactions_and_scripts_are_redirected_after_failover() {
    let nodes = small_cluster();
    let mut client = nodes[0].connect();
    client.run("MULTI");
    assert_eq!(client.run("SET bar 1"), Reply::Simple("QUEUED".into()));
    assert_eq!(nodes[2].connect().run("CLUSTER FAILOVER"), Reply::ok());
    eventually("the old primary is a replica", || (nodes[0].info("role") == "slave").then_some(()));
    assert_eq!(client.run("EXEC").error(), moved(5061, &nodes[2]));
    client.run("READONLY");
    let writes = client.run("EVAL \"#!lua\\nreturn redis.call('DEL', KEYS[1])\" 1 bar");
    assert_eq!(writes.error(), moved(5061, &nodes[2]));
}

#[test]
fn blocked_client_is_redirected_when_its_slot_moves() {
    let nodes = small_cluster();
    let mut waiting = nodes[0].connect();
    waiting.send_command(&["BLPOP", "bar", "0"]);
    let mut subscribed = nodes[0].connect();
    subscribed.run("SSUBSCRIBE bar");
    eventually("the client is blocked", || (nodes[0].info("blocked_clients") == "1").then_some(()));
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
    // A message is not sent to a node whose link is still connecting.
    for (from, to) in [(2, 0), (2, 1), (0, 2)] {
        let [mut sender, mut receiver] = [from, to].map(|at| nodes[at].connect());
        eventually("the link is up", || {
            sender.run("PUBLISH probe x");
            (cluster_field(&mut receiver, "cluster_stats_pubsub_bytes_received") != "0")
                .then_some(())
        });
    }
    let mut everywhere: Vec<Client> = nodes.iter().map(Node::connect).collect();
    for client in &mut everywhere {
        client.run("SUBSCRIBE news");
    }
    nodes[2].connect().run("PUBLISH news all");
    for client in &mut everywhere {
        assert_eq!(client.read().texts(), ["message", "news", "all"]);
    }
    // A shard channel is served by its slot's owner and that node's replicas.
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

/// Regression: CLUSTER INFO counts the bytes of received Pub/Sub messages, as it does for sent
/// ones.
#[test]
fn published_bytes_are_counted_at_both_ends() {
    let nodes = cluster(&[OURS; 2], &[]);
    let (mut sender, mut receiver) = (nodes[0].connect(), nodes[1].connect());
    eventually("a message is sent", || {
        sender.run("PUBLISH news hello");
        (cluster_field(&mut sender, "cluster_stats_pubsub_bytes_sent") != "0").then_some(())
    });
    eventually("its bytes are counted", || {
        let sent = cluster_field(&mut sender, "cluster_stats_pubsub_bytes_sent");
        (cluster_field(&mut receiver, "cluster_stats_pubsub_bytes_received") == sent).then_some(())
    });
}

/// Regression: a Pub/Sub message that does not fit in a link's queue is counted and logged.
#[test]
fn a_message_that_a_link_drops_is_counted_and_logged() {
    let mut nodes = cluster(&[OURS; 2], &[]);
    let mut sender = nodes[0].connect();
    let message = "x".repeat(64 << 20);
    eventually("a message is dropped", || {
        assert_eq!(sender.call(&["PUBLISH", "news", &message]), Reply::Integer(0));
        let dropped = cluster_field(&mut sender, "total_cluster_links_buffer_limit_exceeded");
        (dropped != "0").then_some(())
    });
    assert!(nodes[0].wait_for_log("Dropping Pub/Sub messages of the cluster bus"));
}
