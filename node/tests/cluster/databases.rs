//! Multiple databases in cluster mode, as in Valkey 9. A slot migrates with its keys in all
//! databases.

use crate::common::cluster::{OURS, id, join, member, wait_until_settled};
use crate::common::replication::{Server, assert_same_data, wait_until_caught_up};
use crate::common::{Client, Node, Reply, eventually};

/// Starts a cluster with four databases. Returns two primaries, then one replica of each. `{b}`
/// hashes to slot 3300, which the first node owns.
fn nodes_with_databases() -> Vec<Node> {
    let kinds = [Server::Ours(2), Server::Ours(3), OURS, OURS];
    let start = |kind: Server| member(kind).option("--cluster-databases", "4").node();
    let nodes: Vec<Node> = kinds.into_iter().map(start).collect();
    join(&nodes, &[0, 1]);
    nodes
}

fn in_database(node: &Node, database: usize) -> Client {
    let mut client = node.connect();
    assert_eq!(client.run(&format!("SELECT {database}")), Reply::ok());
    client
}

/// Returns the value of `{b}key` in each of the first `count` databases.
fn values(node: &Node, count: usize) -> Vec<String> {
    (0..count).map(|database| in_database(node, database).run("GET {b}key").text()).collect()
}

#[test]
fn move_and_copy_work_across_databases_within_a_slot() {
    let nodes = nodes_with_databases();
    let mut client = in_database(&nodes[0], 2);
    for (line, expected) in [
        ("SET {b}key value", Reply::ok()),
        ("COPY {b}key {b}copy DB 1", Reply::Integer(1)),
        ("MOVE {b}copy 3", Reply::Integer(0)),
        ("MOVE {b}key 3", Reply::Integer(1)),
        ("DBSIZE", Reply::Integer(0)),
        ("CLUSTER COUNTKEYSINSLOT 3300", Reply::Integer(0)),
        ("SELECT 1", Reply::ok()),
        ("CLUSTER COUNTKEYSINSLOT 3300", Reply::Integer(1)),
    ] {
        assert_eq!(client.run(line), expected, "{line}");
    }
    assert_eq!(client.run("CLUSTER GETKEYSINSLOT 3300 9").texts(), ["{b}copy"]);
    let stats = client.run("CLUSTER SLOT-STATS SLOTSRANGE 3300 3300");
    assert_eq!(stats.members()[0].members()[1].field("key-count"), Reply::Integer(2));
    assert_eq!(client.run("SWAPDB 1 2").error(), "ERR SWAPDB is not allowed in cluster mode");
    assert_eq!(client.run("SELECT 4").error(), "ERR DB index is out of range");
    let refused = client.run(&format!("CLUSTER SETSLOT 3300 NODE {}", id(&nodes[1])));
    assert!(refused.error().contains("while I still hold keys"), "{refused:?}");
    wait_until_caught_up(&nodes[0], &nodes[2]);
    assert_same_data(&[&nodes[0], &nodes[2]]);
}

#[test]
fn atomic_slot_migration_covers_all_databases() {
    let nodes = nodes_with_databases();
    let [from, to, _, copy] = &nodes[..] else { panic!("four") };
    let long = "x".repeat(100_000);
    for database in 0..4 {
        let mut client = in_database(from, database);
        for number in 0..300 {
            client.run(&format!("SET {{b}}{number} {database}:{number}"));
        }
        client.run(&format!("SET {{b}}key {database}"));
        client.run(&format!("RPUSH {{b}}list {long} {database}"));
    }
    let mut client = from.connect();
    client.run("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    // valkey-cli sends the third argument with its terminating NUL byte.
    let order = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE\0", "3300", "3300", "NODE", &id(to)]
        .map(str::to_owned);
    assert_eq!(client.call(&order), Reply::ok());
    let state = |wanted: &str| {
        let moves = from.connect().run("CLUSTER GETSLOTMIGRATIONS");
        (moves.members()[0].field("state").text() == wanted).then_some(())
    };
    eventually("the initial copy is complete", || state("waiting-to-pause"));
    // Changes made from now on are streamed to the target.
    for line in ["SET {b}key new", "MOVE {b}1 3", "DEL {b}2", "MOVE {b}2 2"] {
        in_database(from, 1).run(line);
    }
    in_database(from, 3).run("DEL {b}1");
    in_database(from, 1).run("MOVE {b}1 3");
    in_database(from, 2).run("COPY {b}key {b}new DB 0");
    client.run("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    eventually("the slot has moved", || state("success"));
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());

    assert_eq!(values(to, 4), ["0", "new", "2", "3"]);
    assert_eq!(to.connect().run("GET {b}new").text(), "2");
    assert_eq!(in_database(to, 3).run("GET {b}1").text(), "1:1");
    let sizes = |node| (0..4).map(|at| in_database(node, at).run("DBSIZE").integer()).collect();
    let (there, left): (Vec<i64>, Vec<i64>) = (sizes(to), sizes(from));
    assert_eq!((there, left), (vec![303, 300, 302, 302], vec![0; 4]));
    wait_until_caught_up(to, copy);
    assert_same_data(&[to, copy]);
}

/// During a key-by-key migration, done one database after another like
/// `valkey-cli --cluster reshard`, the source replies ASK only in the databases from which the key
/// has already moved.
#[test]
fn migrating_slot_redirects_per_database() {
    let nodes = nodes_with_databases();
    let [from, to, ..] = &nodes[..] else { panic!("four") };
    for database in [0, 1] {
        in_database(from, database).run(&format!("SET {{b}}key {database}"));
    }
    let (from_id, to_id) = (id(from), id(to));
    assert_eq!(to.connect().run(&format!("CLUSTER SETSLOT 3300 IMPORTING {from_id}")), Reply::ok());
    assert_eq!(from.connect().run(&format!("CLUSTER SETSLOT 3300 MIGRATING {to_id}")), Reply::ok());
    let migrate =
        |database| format!("MIGRATE 127.0.0.1 {} \"\" {database} 5000 KEYS {{b}}key", to.port());
    assert_eq!(from.connect().run(&migrate(0)), Reply::ok());

    let ask = format!("ASK 3300 127.0.0.1:{}", to.port());
    assert_eq!(from.connect().run("GET {b}key").error(), ask);
    let mut client = in_database(from, 1);
    assert_eq!(client.run("GET {b}key").text(), "1");
    // The source cannot know whether the destination key already exists on the target.
    assert!(client.run("MOVE {b}key 0").error().starts_with("TRYAGAIN"));
    assert!(client.run("COPY {b}key {b}other DB 0").error().starts_with("TRYAGAIN"));
    // The redirection may come when the command is queued or at EXEC.
    let chosen_inside = |database: usize| {
        let mut client = in_database(from, 1 - database);
        client.run("MULTI");
        client.run(&format!("SELECT {database}"));
        let queued = client.run("GET {b}key");
        if queued.is_error() { queued } else { client.run("EXEC") }
    };
    assert_eq!(chosen_inside(0).error(), ask);
    assert_eq!(chosen_inside(1).members()[1].text(), "1");

    assert_eq!(in_database(from, 1).run(&migrate(1)), Reply::ok());
    for node in [to, from] {
        let given = node.connect().run(&format!("CLUSTER SETSLOT 3300 NODE {to_id}"));
        assert_eq!(given, Reply::ok());
    }
    assert_eq!(values(to, 2), ["0", "1"]);
}
