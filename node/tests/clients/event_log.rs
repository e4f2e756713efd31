//! EVENTLOG, and the same events in the log.

use crate::common::append_only::{kill, run_all};
use crate::common::cluster::{OURS, cluster, id};
use crate::common::proxy::proxy_for_servers;
use crate::common::replication::{promote, replica_of};
use crate::common::sentinel::{Settings, watch};
use crate::common::users::{assert_forbidden, logged_in, set_ann};
use crate::common::{Client, Node, eventually};

/// Returns the texts of the events of `kind`, newest first.
fn events(client: &mut Client, kind: &str) -> Vec<String> {
    let reply = client.run("EVENTLOG");
    let entries = reply.members().iter().map(|entry| entry.members());
    entries.filter(|entry| entry[1].text() == kind).map(|entry| entry[2].text()).collect()
}

#[track_caller]
fn expect(node: &Node, kind: &str, part: &str) {
    let find = || events(&mut node.connect(), kind).into_iter().find(|text| text.contains(part));
    let text = eventually(part, find);
    eventually("the log has the event", || node.log().contains(&text).then_some(()));
}

#[test]
fn administrative_commands_are_events_with_their_client_and_without_secrets() {
    let node = Node::ringfort(4);
    let proxy = proxy_for_servers(&[&node], &[]);
    let sentinel = watch(OURS, node.port(), &Settings::with_quorum(1));
    for (server, kind, line, shown) in [
        (&node, "flush", "FLUSHDB ASYNC", "FLUSHDB ASYNC"),
        (&node, "flush", "EVAL redis.call(ARGV[1]) 0 flushall", "FLUSHALL"),
        (
            &node,
            "config",
            "CONFIG SET hz 9 masterauth secret",
            "CONFIG SET hz 9 masterauth (redacted)",
        ),
        (&node, "acl", "ACL SETUSER ann >secret", "ACL SETUSER ann"),
        (&proxy, "flush", "FLUSHALL", "FLUSHALL"),
        (&sentinel, "acl", "ACL SETUSER ann >secret", "ACL SETUSER ann"),
        (&sentinel, "config", "SENTINEL SET group auth-pass secret", "SENTINEL SET group"),
    ] {
        let mut client = server.connect();
        run_all(&mut client, &["CLIENT SETNAME operator", line]);
        let id = client.run("CLIENT ID").integer();
        let address = client.local_address();
        let text = format!(
            "{shown}, by the client id={id} addr={address} name=operator user=default db=0"
        );
        expect(server, kind, &text);
        assert!(!client.run("EVENTLOG").to_string().contains("secret"));
        assert!(!server.log().contains("secret"));
    }
    let mut client = node.connect();
    assert!(client.run("CONFIG SET hz never").is_error());
    assert_eq!(events(&mut client, "config").len(), 1);
    assert_eq!(client.run("EVENTLOG 2").members().len(), 2);
}

#[test]
fn the_events_need_an_administrative_permission() {
    let node = Node::ringfort(1);
    set_ann(&mut node.connect(), "on >secret +@all -@admin");
    assert_forbidden(logged_in(&node, "ann").run("EVENTLOG"));
}

#[test]
fn a_flood_of_flushes_fills_neither_the_list_nor_the_log() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    client.pipeline(&vec![vec!["FLUSHDB", "ASYNC"]; 500]);
    assert_eq!(events(&mut client, "flush").len(), 50);
    run_all(&mut client, &["CONFIG SET hz 9"]);
    expect(&node, "config", "hz 9");
    assert_eq!(node.log().matches("FLUSHDB").count(), 50);
    expect(&node, "start", "Ringfort is starting");
}

#[test]
fn roles_syncs_holds_and_stalls_are_events() {
    let primary = OURS.node();
    let replica = replica_of(&primary, OURS);
    expect(&primary, "sync", "needs a full sync: its replication ID");
    expect(
        &replica,
        "role",
        &format!("replica of {}, as requested by the client", primary.address()),
    );
    promote(&replica);
    expect(&replica, "role", "now a primary, as requested by the client");

    let mut client = primary.connect();
    run_all(&mut client, &["CLIENT PAUSE 3600000 WRITE"]);
    expect(&primary, "hold", "Started delaying writes, because of CLIENT PAUSE");
    run_all(&mut client, &["CLIENT UNPAUSE", "DEBUG SLEEP 0.4"]);
    expect(&primary, "hold", "Stopped delaying writes");
    expect(&primary, "stall", "Worker 0 was stalled for");
}

#[test]
fn a_cluster_names_a_failed_node_by_its_address() {
    let mut nodes = cluster(&[OURS; 2], &[]);
    let text = format!("Node {} at {} is not responding", id(&nodes[1]), nodes[1].address());
    kill(&mut nodes[1]);
    expect(&nodes[0], "cluster", &text);
}
