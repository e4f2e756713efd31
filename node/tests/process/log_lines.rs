//! Log lines that test harnesses and alerts depend on. Redis logs them too, so the tests run
//! against both servers.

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
fn primary_and_replica_log_link_state_changes() {
    for server in SERVERS {
        let (mut primary, mut replica) = (server.node(), server.node());
        follow(&replica, &primary);
        wait_for_link(&replica);
        let (at, peer) =
            (format!("127.0.0.1:{}", primary.port()), format!("127.0.0.1:{}", replica.port()));
        says(
            &mut replica,
            &[
                &format!("REPLICAOF {at} enabled (user request from 'id="),
                "Before turning into a replica, using my own master parameters",
                &format!("Connecting to MASTER {at}"),
                "MASTER <-> REPLICA sync started",
                "Trying a partial resynchronization (request ",
                "Full resync from master: ",
                "MASTER <-> REPLICA sync: receiving streamed RDB from master with EOF to disk",
                "MASTER <-> REPLICA sync: Flushing old data",
                "MASTER <-> REPLICA sync: Loading DB in memory",
                "MASTER <-> REPLICA sync: Finished with success",
            ],
        );
        says(
            &mut primary,
            &[
                &format!("Replica {peer} asks for synchronization"),
                "Partial resynchronization not accepted: Replication ID mismatch (Replica asked for '",
                "Replication backlog created, my new replication IDs are '",
                "Starting BGSAVE for SYNC with target: replicas sockets",
                &format!("Streamed RDB transfer with replica {peer} succeeded (socket)."),
                &format!("Synchronization with replica {peer} succeeded"),
            ],
        );
        assert_eq!(letter(&replica, "Finished with success"), Some('S'));
        assert_eq!(letter(&primary, "Starting BGSAVE for SYNC"), Some('M'));

        promote(&replica);
        let promoted =
            ["Setting secondary replication ID to ", "MASTER MODE enabled (user request"];
        says(&mut replica, &promoted);
        assert_eq!(letter(&replica, promoted[1]), Some('M'));
        follow(&primary, &replica);
        wait_for_link(&primary);
        says(&mut primary, &[&format!("Connection with replica {peer} lost.")]);
        says(
            &mut primary,
            &[
                "Successful partial resynchronization with master.",
                "MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.",
            ],
        );
        says(
            &mut replica,
            &[&format!("Partial resynchronization request from {at} accepted. Sending ")],
        );
    }
}

#[test]
fn disk_based_full_sync_logs_its_length() {
    for server in SERVERS {
        let mut primary = server.start().option("--repl-diskless-sync", "no").node();
        let mut replica = replica_of(&primary, server);
        says(&mut primary, &["Starting BGSAVE for SYNC with target: disk"]);
        says(&mut replica, &["MASTER <-> REPLICA sync: receiving "]);
        let log = replica.log();
        assert!(log.contains(" bytes from master to disk") && !log.contains("with EOF"), "{log}");
    }
}

#[test]
fn save_and_load_are_logged() {
    for server in SERVERS {
        let mut node = server.node();
        node.connect().run("SET a b");
        node.connect().run("BGSAVE");
        let saved = ["Background saving started", "DB saved on disk", "terminated with success"];
        says(&mut node, &saved);
        node.start_again();
        let loaded =
            ["Loading RDB produced by version ", "RDB age ", "Done loading RDB, keys loaded: 1"];
        says(&mut node, &loaded);
        says(&mut node, &["DB loaded from disk: "]);
    }
}

/// Changes of the cluster state are logged. The redis-rs test harness waits for the first such
/// line.
#[test]
fn cluster_state_changes_are_logged() {
    for server in SERVERS {
        let mut node = member(server).node();
        let mut client = node.connect();
        assert_eq!(client.run("CLUSTER ADDSLOTSRANGE 0 16383"), Reply::ok());
        says(&mut node, &["No cluster configuration found, I'm ", "Cluster state changed: ok"]);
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
        "Starting a failover election for epoch ",
        "Failover election won: I'm the new master.",
    ];
    says(&mut nodes[3], &lines);
    for voter in [1, 2] {
        let granted = format!("Failover auth granted to {replica}");
        eventually("the voters log their votes", || {
            nodes[voter].log().contains(&granted).then_some(())
        });
        let log = nodes[voter].log();
        let marked = log.contains(&format!("Marking node {failed}"));
        assert!(marked || log.contains("FAIL message received from "), "{log}");
    }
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
