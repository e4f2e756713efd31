//! Log lines for the main events. Some have Redis's wording because tools match them, and tests of
//! only such lines run against both servers.

use std::os::unix::process::ExitStatusExt;

use crate::common::cluster::{OURS, cluster, id, member, wait_until_primary};
use crate::common::replication::{Server, follow, promote, replica_of, wait_for_link};
use crate::common::{Node, Reply, eventually};

const SERVERS: [Server; 2] = [Server::Redis, Server::Ours(2)];

/// Waits until the node's log contains each of `lines`.
fn says(node: &mut Node, lines: &[&str]) {
    for line in lines {
        assert!(node.wait_for_log(line), "no \"{line}\" in:\n{}", node.log());
    }
}

/// Returns the role letter (`M` for primary, `S` for replica) that follows the PID in the first log
/// line containing `text`.
fn letter(node: &Node, text: &str) -> Option<char> {
    let log = node.log();
    let line = log.lines().find(|line| line.contains(text))?;
    line.strip_prefix(&format!("{}:", node.pid()))?.chars().next()
}

#[test]
fn replication_logs_the_lines_that_tools_match() {
    for server in SERVERS {
        let (mut primary, mut replica) = (server.node(), server.node());
        follow(&replica, &primary);
        wait_for_link(&replica);
        let lines = [
            "MASTER <-> REPLICA sync: Loading DB in memory",
            "MASTER <-> REPLICA sync: Finished with success",
        ];
        says(&mut replica, &lines);
        assert_eq!(letter(&replica, "Finished with success"), Some('S'));

        promote(&replica);
        follow(&primary, &replica);
        wait_for_link(&primary);
        says(&mut primary, &["Successful partial resynchronization with master."]);
    }
}

#[test]
fn primary_and_replica_log_link_state_changes() {
    let server = Server::Ours(2);
    let (mut primary, mut replica) = (server.node(), server.node());
    follow(&replica, &primary);
    wait_for_link(&replica);
    let (at, peer) =
        (format!("127.0.0.1:{}", primary.port()), format!("127.0.0.1:{}", replica.port()));
    says(
        &mut replica,
        &[
            &format!("now a replica of {at}, as requested by the client 'id="),
            "Becoming a replica. This node keeps its replication ID",
            &format!("Connecting to the primary at {at}"),
            "Starting the replication handshake",
            "Asking the primary for a partial resync from ",
            "The primary starts a full sync at ",
            "Full sync: receiving a snapshot of unknown size, to disk",
            "Full sync: discarding the previous data",
        ],
    );
    says(
        &mut primary,
        &[
            &format!("Replica {peer} requests a sync"),
            &format!("Replica {peer} needs a full sync: its replication ID '"),
            "Created the backlog, with replication ID ",
            "Starting a snapshot for a full sync, to the replicas' sockets",
            &format!("Sent the snapshot to replica {peer}"),
            &format!("Replica {peer} is online"),
        ],
    );
    assert_eq!(letter(&primary, "Starting a snapshot for a full sync"), Some('M'));

    promote(&replica);
    let promoted = ["The previous ID ", "now a primary, as requested by the client"];
    says(&mut replica, &promoted);
    assert_eq!(letter(&replica, promoted[1]), Some('M'));
    follow(&primary, &replica);
    wait_for_link(&primary);
    says(&mut primary, &[&format!("The link to replica {peer} has closed")]);
    says(&mut primary, &["The primary continues the replication stream"]);
    says(&mut replica, &[&format!("Replica {at} gets a partial resync: ")]);
}

#[test]
fn disk_based_full_sync_logs_its_length() {
    let server = Server::Ours(2);
    let mut primary = server.start().option("--repl-diskless-sync", "no").node();
    let mut replica = replica_of(&primary, server);
    says(&mut primary, &["Starting a snapshot for a full sync, to disk"]);
    says(&mut replica, &["Full sync: receiving a snapshot of "]);
    let log = replica.log();
    assert!(log.contains(" bytes, to disk") && !log.contains("unknown size"), "{log}");
}

#[test]
fn save_and_load_are_logged() {
    let mut node = Server::Ours(2).node();
    node.connect().run("SET a b");
    node.connect().run("BGSAVE");
    says(&mut node, &["Background save started", "Snapshot saved", "Background save finished"]);
    node.start_again();
    let loaded =
        ["The RDB was written by version ", " seconds old", "Done loading RDB, keys loaded: 1"];
    says(&mut node, &loaded);
    says(&mut node, &["Loaded the RDB file in "]);
}

/// Changes of the cluster state are logged. The redis-rs test harness waits for the first such
/// line.
#[test]
fn cluster_state_changes_are_logged() {
    for server in SERVERS {
        let mut node = member(server).node();
        let mut client = node.connect();
        assert_eq!(client.run("CLUSTER ADDSLOTSRANGE 0 16383"), Reply::ok());
        says(&mut node, &["Cluster state changed: ok"]);
        assert_eq!(client.run("CLUSTER DELSLOTS 1"), Reply::ok());
        says(&mut node, &["Cluster state changed: fail"]);
    }
}

#[test]
fn failover_is_logged() {
    let mut nodes = cluster(&[OURS, Server::Redis, OURS], &[(OURS, 0)]);
    let replica = id(&nodes[3]);
    let failed = id(&nodes[0]);
    nodes[0].signal(9);
    wait_until_primary(&nodes[3]);
    let lines = [
        "Start of election delayed for ",
        "Requesting votes for epoch ",
        "This node has won the election",
    ];
    says(&mut nodes[3], &lines);
    let granted = format!("Voting for {replica}");
    eventually("the voter logs its vote", || nodes[2].log().contains(&granted).then_some(()));
    let log = nodes[2].log();
    let marked = log.contains(&format!("A majority agrees that node {failed}"));
    assert!(marked || log.contains(&format!("reports that {failed}")), "{log}");
}

#[test]
fn crash_logs_a_bug_report() {
    for server in SERVERS {
        let mut node = server.node();
        node.connect().send_command(&["DEBUG", "SEGFAULT"]);
        assert_eq!(node.wait().signal(), Some(11), "{}", node.log());
        let log = node.log();
        assert!(log.contains("BUG REPORT START") && log.contains("crashed by signal: 11"), "{log}");
    }
    let node = Server::Ours(1).start().option("--enable-debug-command", "no").node();
    assert!(node.connect().run("DEBUG SEGFAULT").is_error());
}
