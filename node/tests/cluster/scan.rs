//! CLUSTERSCAN.

use crate::common::append_only::run_all;
use crate::common::cluster::{OURS, cluster, id};
use crate::common::replication::Server;
use crate::common::{Client, Node, Reply, transcript};

/// Sends a command to the first of two nodes, and to the second if it is redirected.
fn routed(clients: &mut [Client; 2], command: &str) -> Reply {
    match clients[0].run(command) {
        Reply::Error(text) if text.starts_with("MOVED") => clients[1].run(command),
        Reply::Error(text) if text.starts_with("ASK") => {
            assert_eq!(clients[1].run("ASKING"), Reply::ok());
            clients[1].run(command)
        }
        reply => reply,
    }
}

/// Returns the keys of a whole scan, sorted.
fn scan(clients: &mut [Client; 2], options: &str) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    loop {
        let reply = routed(clients, &format!("CLUSTERSCAN {cursor} {options}"));
        cursor = reply.members()[0].text();
        keys.extend(reply.members()[1].texts());
        if cursor == "0" {
            keys.sort();
            return keys;
        }
    }
}

#[test]
fn scan_returns_every_key_of_the_cluster_once() {
    let nodes = cluster(&[Server::Ours(4), OURS], &[]);
    let mut clients = [nodes[0].connect(), nodes[1].connect()];
    let mut spread: Vec<String> = (0..200).map(|number| format!("key:{number}")).collect();
    let mut tagged: Vec<String> = (0..100).map(|number| format!("{{foo}}{number}")).collect();
    spread.sort();
    tagged.sort();
    let all = [&spread[..], &tagged].concat();
    for key in &all {
        assert_eq!(routed(&mut clients, &format!("SET {key} 1")), Reply::ok());
    }
    assert_eq!(scan(&mut clients, "COUNT 7"), all);
    assert_eq!(scan(&mut clients, "MATCH key:* TYPE string COUNT 1000"), spread);
    assert_eq!(scan(&mut clients, "MATCH {foo}*"), tagged);
    assert_eq!(scan(&mut clients, "SLOT 12182"), tagged);
    assert!(scan(&mut clients, "TYPE list").is_empty());
    transcript(
        &mut clients[0],
        r#"
        > CLUSTERSCAN 0 MATCH {Qi}*
        ["0-{Qi}-0", []]
        > CLUSTERSCAN 0 MATCH {Qi}* SLOT 0
        ["0", []]
        > CLUSTERSCAN 0-{foo}-0
        -MOVED 12182...
        > CLUSTERSCAN 0-{Qi}-0 SLOT 0
        -ERR Cursor slot mismatch...
        > CLUSTERSCAN 0 TYPE nosuch
        -ERR unknown type name 'nosuch'
        > CLUSTERSCAN 17
        -ERR Invalid cursor
        "#,
    );
    let refused = Node::ringfort(1).connect().run("CLUSTERSCAN 0");
    assert!(refused.error().contains("cluster support disabled"), "{refused}");
}

/// Regression: a scan returns both parts of a slot that migrates key by key, and does not wait for a
/// migration that was abandoned.
#[test]
fn scan_covers_both_ends_of_an_open_slot() {
    let nodes = cluster(&[Server::Ours(4), OURS], &[]);
    let mut clients = [nodes[0].connect(), nodes[1].connect()];
    // `{b}` is in slot 3300.
    let mut keys: Vec<String> = (0..40).map(|number| format!("{{b}}{number}")).collect();
    keys.extend(["{c}later", "{foo}other"].map(String::from));
    keys.sort();
    for key in &keys {
        assert_eq!(routed(&mut clients, &format!("SET {key} 1")), Reply::ok());
    }
    let migrating = format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(&nodes[1]));
    run_all(&mut clients[0], &[&migrating]);
    assert_eq!(scan(&mut clients, "COUNT 1000"), keys);

    let importing = format!("CLUSTER SETSLOT 3300 IMPORTING {}", id(&nodes[0]));
    run_all(&mut clients[1], &[&importing]);
    for key in &keys[..20] {
        run_all(
            &mut clients[0],
            &[&format!("MIGRATE 127.0.0.1 {} {key} 0 60000", nodes[1].port())],
        );
    }
    assert_eq!(scan(&mut clients, "COUNT 1000"), keys);
    assert_eq!(scan(&mut clients, "SLOT 3300 COUNT 3"), keys[..40]);
}

/// Regression: a scan gets the keys that have moved, also if the migration ends before it asks.
#[test]
fn scan_follows_a_slot_whose_migration_ends() {
    let nodes = cluster(&[OURS, OURS], &[]);
    let mut source = nodes[0].connect();
    let mut target = nodes[1].connect();
    let importing = format!("CLUSTER SETSLOT 3300 IMPORTING {}", id(&nodes[0]));
    let migrating = format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(&nodes[1]));
    let migrate = format!("MIGRATE 127.0.0.1 {} {{b}}moved 0 60000", nodes[1].port());
    run_all(&mut target, &[&importing]);
    run_all(&mut source, &["SET {b}moved 1", &migrating, &migrate]);
    let cursor = source.run("CLUSTERSCAN 0-{b}-0 COUNT 1000").members()[0].text();
    let next = format!("CLUSTERSCAN {cursor}");
    let refused = source.run(&next);
    assert!(refused.error().starts_with("ASK 3300"), "{refused}");

    let finish = format!("CLUSTER SETSLOT 3300 NODE {}", id(&nodes[1]));
    run_all(&mut target, &[&finish]);
    run_all(&mut source, &[&finish]);
    assert_eq!(target.run(&next).members()[1].texts(), ["{b}moved"]);
}
