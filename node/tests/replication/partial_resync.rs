//! A broken link resumes at its offset if the primary's backlog still covers it and the replication
//! ID matches. This holds after disconnects, and after restarts from a file that stores the
//! replication state.

use std::thread;

use crate::common::ports::free_port;
use crate::common::replication::{
    PAIRS, Server, Stopped, Writer, assert_same_data, config_set, fill, follow, follow_port,
    number, replica_of, syncs, wait_for_link, wait_for_link_down, wait_until_caught_up,
    write_bytes,
};
use crate::common::{Client, Node, Reply, Start, eventually};

fn linked(primary: Start, replica: Start) -> (Node, Node) {
    let (primary, replica) = (primary.node(), replica.node());
    follow(&replica, &primary);
    wait_for_link(&replica);
    (primary, replica)
}

fn wait_for_partial(primary: &Node, count: i64) {
    eventually("the link is resumed", || (syncs(primary).partial >= count).then_some(()));
}

#[test]
fn a_link_cut_at_either_end_is_resumed() {
    for (primary, replica) in PAIRS {
        let (primary, replica) =
            linked(primary.start().option("--repl-backlog-size", "64mb"), replica.start());
        fill(&primary);
        let writer = Writer::start(&primary, 21);
        for cut in 1..=3 {
            writer.wait_for_more(300);
            assert_eq!(primary.connect().run("CLIENT KILL TYPE replica"), Reply::Integer(1));
            wait_for_partial(&primary, 2 * cut - 1);
            wait_for_link(&replica);
            writer.wait_for_more(300);
            assert_eq!(replica.connect().run("CLIENT KILL TYPE master"), Reply::Integer(1));
            wait_for_partial(&primary, 2 * cut);
            wait_for_link(&replica);
        }
        writer.stop();
        assert_same_data(&[&primary, &replica]);
        let syncs = syncs(&primary);
        assert_eq!((syncs.full, syncs.partial), (1, 6));
    }
}

#[test]
fn replica_resumes_within_the_backlog() {
    for (primary, replica) in PAIRS {
        let backlog = ("--repl-backlog-size", "10mb");
        let (primary, replica) =
            linked(primary.start().option(backlog.0, backlog.1), replica.start());
        let stopped = Stopped::stop(&replica);
        primary.connect().run("CLIENT KILL TYPE slave");
        write_bytes(&primary, 4_000_000);
        drop(stopped);
        wait_for_partial(&primary, 1);
        assert_same_data(&[&primary, &replica]);
        assert_eq!(syncs(&primary).full, 1);
    }
}

#[test]
fn replica_beyond_the_backlog_gets_a_full_sync() {
    for (primary, replica) in PAIRS {
        let backlog = ("--repl-backlog-size", "100kb");
        let (primary, replica) =
            linked(primary.start().option(backlog.0, backlog.1), replica.start());
        let refused = syncs(&primary).refused;
        let stopped = Stopped::stop(&replica);
        primary.connect().run("CLIENT KILL TYPE replica");
        write_bytes(&primary, 12_000_000);
        drop(stopped);
        eventually("a second full sync", || (syncs(&primary).full == 2).then_some(()));
        assert_same_data(&[&primary, &replica]);
        assert_eq!(syncs(&primary).partial, 0);
        assert_eq!(syncs(&primary).refused, refused + 1);
    }
}

/// A stalled replica's output limit counts as at least the backlog size, so it is dropped for its
/// silence, and can resume.
#[test]
fn stalled_replica_within_the_backlog_times_out_and_resumes() {
    for (primary, replica) in PAIRS {
        let primary = primary.start().option("--repl-backlog-size", "64mb").words(&[
            "--client-output-buffer-limit",
            "replica",
            "0",
            "1mb",
            "1",
        ]);
        let (mut primary, replica) = linked(primary, replica.start());
        primary.connect().run("SET online now");
        wait_until_caught_up(&primary, &replica);
        let stopped = Stopped::stop(&replica);
        write_bytes(&primary, 30_000_000);
        config_set(&primary, "repl-timeout", "2");
        eventually("the slow replica is disconnected", || {
            primary.connect().run("SET again please");
            (primary.info("connected_slaves") == "0").then_some(())
        });
        config_set(&primary, "repl-timeout", "60");
        drop(stopped);
        wait_for_partial(&primary, 1);
        assert_same_data(&[&primary, &replica]);
        assert_eq!(syncs(&primary).full, 1);
        assert!(primary.is_running());
    }
}

#[test]
fn switching_to_an_unrelated_primary_needs_a_full_sync() {
    for (primary, replica) in PAIRS {
        let (primary, other) = (primary.node(), primary.node());
        let replica = replica.node();
        fill(&other);
        primary.connect().run("SET a b");
        follow(&replica, &primary);
        assert_same_data(&[&primary, &replica]);
        follow(&replica, &other);
        assert_same_data(&[&other, &replica]);
        let syncs = syncs(&other);
        assert_eq!((syncs.full, syncs.partial, syncs.refused), (1, 0, 1));
    }
}

/// Starts a primary and a replica with `--replicaof` on its command line, so that the replica keeps
/// its role after a restart.
fn configured_pair(primary: Server, replica: Server) -> (Node, Node) {
    let primary = primary.node();
    let port = primary.port().to_string();
    let replica = replica.start().words(&["--replicaof", "127.0.0.1", &port]).node();
    wait_for_link(&replica);
    (primary, replica)
}

fn shut_down(node: &mut Node, how: &str) {
    node.connect().send_command(&["SHUTDOWN", how]);
    assert!(node.wait().success());
}

#[test]
fn killed_replica_gets_a_full_sync_after_restart() {
    for (primary, replica) in PAIRS {
        let (primary, mut replica) = configured_pair(primary, replica);
        fill(&primary);
        let writer = Writer::start(&primary, 22);
        replica.signal(9);
        replica.wait();
        writer.wait_for_more(500);
        replica.start_again();
        wait_for_link(&replica);
        writer.wait_for_more(500);
        writer.stop();
        assert_same_data(&[&primary, &replica]);
        assert_eq!(syncs(&primary).full, 2);
    }
}

#[test]
fn a_replica_restarted_from_its_file_resumes() {
    for (primary, replica) in PAIRS {
        let (primary, mut replica) = configured_pair(primary, replica);
        config_set(&primary, "repl-backlog-size", "32mb");
        fill(&primary);
        let writer = Writer::start(&primary, 23);
        writer.wait_for_more(500);
        shut_down(&mut replica, "SAVE");
        writer.wait_for_more(500);
        replica.start_again();
        wait_for_partial(&primary, 1);
        writer.wait_for_more(500);
        writer.stop();
        assert_same_data(&[&primary, &replica]);
        assert_eq!(syncs(&primary).full, 1);
    }
}

#[test]
fn a_primary_restarted_from_its_file_keeps_its_replicas() {
    for (primary, replica) in PAIRS {
        let (mut primary, replica) = linked(primary.start(), replica.start());
        fill(&primary);
        let writer = Writer::start(&primary, 24);
        writer.wait_for_more(500);
        writer.stop();
        let replid = primary.info("master_replid");
        shut_down(&mut primary, "SAVE");
        wait_for_link_down(&replica);
        primary.start_again();
        assert_eq!(primary.info("master_replid2"), replid);
        wait_for_link(&replica);
        let writer = Writer::start(&primary, 25);
        writer.wait_for_more(500);
        writer.stop();
        assert_same_data(&[&primary, &replica]);
        let syncs = syncs(&primary);
        assert_eq!((syncs.full, syncs.partial), (0, 1));
    }
}

/// Regression: WAIT must not extend the replication stream during the final save. Otherwise
/// replicas are ahead of the restarted primary and need a full sync.
#[test]
fn wait_does_not_prevent_resuming_after_a_restart() {
    let (mut primary, replica) = linked(Server::Ours(2).start(), Server::Ours(1).start());
    primary.connect().run("DEBUG POPULATE 1000 key 10");
    config_set(&primary, "rdb-key-save-delay", "500");
    let waiting = primary.connect();
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = waiting;
            while client.try_call(&["WAIT", "2", "1"]).is_ok() {}
        });
        shut_down(&mut primary, "SAVE");
    });
    wait_for_link_down(&replica);
    primary.start_again();
    wait_for_link(&replica);
    assert_eq!((syncs(&primary).full, syncs(&primary).partial), (0, 1));
}

/// Regression: a primary that resumes its replication history from an RDB must load expired keys
/// and propagate their deletion. Otherwise replicas that resume would keep them forever.
#[test]
fn keys_that_expired_during_a_restart_are_deleted_on_replicas() {
    for (primary, replica) in PAIRS {
        let (mut primary, replica) = linked(primary.start(), replica.start());
        let mut client = primary.connect();
        client.run("DEBUG SET-ACTIVE-EXPIRE 0");
        client.run("SET stays v");
        for number in 0..100 {
            client.run(&format!("SET goes:{number} v PX 1"));
        }
        wait_until_caught_up(&primary, &replica);
        shut_down(&mut primary, "SAVE");
        let mut there = replica.connect();
        assert_eq!(there.run("DBSIZE"), Reply::Integer(101));
        primary.start_again();
        wait_for_link(&replica);
        eventually("the replica has deleted the expired keys", || {
            (there.run("DBSIZE") == Reply::Integer(1)).then_some(())
        });
        assert_same_data(&[&primary, &replica]);
        let syncs = syncs(&primary);
        assert_eq!((syncs.full, syncs.partial), (0, 1));
    }
}

#[test]
fn primary_restarted_without_a_file_forces_a_full_sync() {
    for (primary, replica) in PAIRS {
        let (mut primary, replica) = linked(primary.start(), replica.start());
        primary.connect().run("SET a b");
        shut_down(&mut primary, "NOSAVE");
        wait_for_link_down(&replica);
        // The replica's data stays readable in the meantime.
        assert_eq!(replica.connect().run("GET a"), Reply::bulk("b"));
        primary.start_again();
        assert_same_data(&[&primary, &replica]);
        assert_eq!(replica.connect().run("DBSIZE"), Reply::Integer(0));
        assert_eq!(syncs(&primary).full, 1);
    }
}

/// SHUTDOWN waits for lagging replicas, so that no acknowledged write is lost with the primary.
#[test]
fn shutdown_waits_for_replicas() {
    for (primary, replica) in PAIRS {
        let (mut primary, replica) = linked(primary.start(), replica.start());
        let stopped = Stopped::stop(&replica);
        write_bytes(&primary, 8_000_000);
        primary.connect().run("SET the last");
        primary.connect().send_command(&["SHUTDOWN", "NOSAVE"]);
        eventually("the shutdown is in progress", || {
            let info = primary.connect().run("INFO server").text();
            info.contains("shutdown_in_milliseconds:").then_some(())
        });
        assert!(primary.is_running());
        drop(stopped);
        assert!(primary.wait().success());
        eventually("the last write arrives", || {
            (replica.connect().run("GET the") == Reply::bulk("last")).then_some(())
        });
    }
}

/// Regression: a shutdown waited only for replicas that had finished their full sync.
#[test]
fn shutdown_waits_for_a_replica_in_a_full_sync() {
    for replica in [Server::Ours(1), Server::Redis] {
        let mut primary = Server::Ours(4).start().option("--shutdown-timeout", "600").node();
        let replica = replica.node();
        config_set(&primary, "repl-diskless-sync-delay", "0");
        config_set(&primary, "rdb-key-save-delay", "3000");
        let mut client = primary.connect();
        for key in 0..1000 {
            client.run(&format!("SET {key} value"));
        }
        follow(&replica, &primary);
        eventually("the snapshot starts", || {
            (number(&primary, "rdb_bgsave_in_progress") == 1).then_some(())
        });
        client.send_command(&["SHUTDOWN", "NOSAVE"]);
        assert!(primary.wait().success());
        eventually("the replica has all keys", || {
            (replica.connect().run("DBSIZE") == Reply::Integer(1000)).then_some(())
        });
    }
}

/// Regression: a shutdown appended a request for acknowledgements although no replica lagged.
#[test]
fn shutdown_keeps_the_offset_if_no_replica_lags() {
    let start = Server::Ours(4).start().option("--repl-ping-replica-period", "3600");
    let (mut primary, replica) = linked(start, Server::Ours(1).start());
    primary.connect().run("SET the last");
    let end = eventually("the replica acknowledges everything", || {
        let end = number(&primary, "master_repl_offset");
        primary.info("slave0").contains(&format!(",offset={end},")).then_some(end)
    });
    primary.connect().send_command(&["SHUTDOWN", "NOSAVE"]);
    assert!(primary.wait().success());
    wait_for_link_down(&replica);
    assert_eq!(number(&replica, "master_repl_offset"), end);
}

/// Regression: a second SIGINT during a pending shutdown must exit immediately. The node remembers
/// the first signal until the shutdown is aborted or fails.
#[test]
fn second_sigint_exits_without_waiting_for_replicas() {
    for (primary, replica) in PAIRS {
        let (mut primary, replica) = linked(primary.start(), replica.start());
        let stopped = Stopped::stop(&replica);
        write_bytes(&primary, 8_000_000);
        primary.signal(2);
        let line = if primary.is_redis() { "Waiting for replicas" } else { "waits for replicas" };
        assert!(primary.wait_for_log(line));
        primary.signal(2);
        assert_eq!(primary.wait().code(), Some(1), "{}", primary.log());
        drop(stopped);
    }
}

/// Returns the name of each client's last command, from CLIENT LIST.
fn last_commands(client: &mut Client) -> Vec<String> {
    let list = client.run("CLIENT LIST").text();
    let names = list.split(' ').filter_map(|field| field.strip_prefix("cmd="));
    names.map(str::to_owned).collect()
}

/// Regression: only one shutdown is pending at a time, and every client that requested it gets its
/// outcome. A later SHUTDOWN must not undo an ABORT, and CLIENT UNPAUSE must not lift the
/// shutdown's write pause.
#[test]
fn shutdown_abort_replies_to_every_waiting_client() {
    for (primary, replica) in PAIRS {
        let (primary, replica) = linked(primary.start(), replica.start());
        let stopped = Stopped::stop(&replica);
        write_bytes(&primary, 8_000_000);
        let mut asking = [primary.connect(), primary.connect()];
        asking.iter_mut().for_each(|client| client.send_command(&["SHUTDOWN", "NOSAVE"]));
        let mut other = primary.connect();
        let stops =
            |commands: Vec<String>| commands.iter().filter(|name| *name == "shutdown").count();
        eventually("both clients have sent SHUTDOWN", || {
            (stops(last_commands(&mut other)) == 2).then_some(())
        });
        let mut again = primary.connect();
        again.send_command(&["SHUTDOWN", "ABORT"]);
        again.send_command(&["SHUTDOWN", "NOSAVE"]);
        assert_eq!(again.read(), Reply::ok());
        for client in &mut asking {
            assert_eq!(client.read().error(), "ERR Errors trying to SHUTDOWN. Check logs.");
        }
        eventually("the next shutdown is in progress", || {
            other.run("INFO server").text().contains("shutdown_in_milliseconds:").then_some(())
        });
        assert_eq!(other.run("CLIENT UNPAUSE"), Reply::ok());
        let mut writing = primary.connect();
        writing.send_command(&["SET", "held", "back"]);
        eventually("a client writes", || {
            last_commands(&mut other).contains(&"set".to_owned()).then_some(())
        });
        assert_eq!(other.run("EXISTS held"), Reply::Integer(0));
        assert_eq!(other.run("SHUTDOWN ABORT"), Reply::ok());
        assert!(again.read().is_error());
        assert_eq!(writing.read(), Reply::ok());
        assert!(other.run("SHUTDOWN ABORT").error().contains("No shutdown in progress"));
        drop(stopped);
    }
}

#[test]
fn shutdown_can_be_aborted_or_forced_with_now() {
    for (primary, replica) in PAIRS {
        let (mut primary, replica) = linked(primary.start(), replica.start());
        let stopped = Stopped::stop(&replica);
        write_bytes(&primary, 8_000_000);
        let mut asking = primary.connect();
        asking.send_command(&["SHUTDOWN", "NOSAVE"]);
        let mut other = primary.connect();
        eventually("the shutdown is in progress", || {
            (other.run("SHUTDOWN ABORT") == Reply::ok()).then_some(())
        });
        assert!(asking.read().is_error());
        assert_eq!(other.run("SET still here"), Reply::ok());
        assert!(primary.is_running());
        other.send_command(&["SHUTDOWN", "NOSAVE", "NOW"]);
        assert!(primary.wait().success());
        drop(stopped);
    }
}

#[test]
fn log_retained_for_a_slow_replica_serves_other_resyncs() {
    let start = Server::Ours(2).start().option("--repl-backlog-size", "100kb");
    let (primary, replica) = linked(start, Server::Ours(1).start());
    fill(&primary);
    config_set(&primary, "rdb-key-save-delay", "100000000");
    let mut slow = primary.connect();
    slow.send_command(&["PSYNC", "?", "-1"]);
    // Newlines may come before FULLRESYNC.
    while slow.read_bytes(1) != b"+" {}
    wait_until_caught_up(&primary, &replica);
    follow_port(&replica, free_port());
    write_bytes(&primary, 4_000_000);
    follow(&replica, &primary);
    wait_for_partial(&primary, 1);
    assert_same_data(&[&primary, &replica]);
    drop(slow);
    eventually("the backlog shrinks", || {
        (number(&primary, "repl_backlog_histlen") < 200_000).then_some(())
    });
    eventually("the snapshot ends", || {
        (number(&primary, "rdb_bgsave_in_progress") == 0).then_some(())
    });
}

#[test]
fn sub_replicas_stay_connected_while_the_primary_changes() {
    let (primary, replica) = linked(Server::Ours(1).start(), Server::Ours(2).start());
    let last = replica_of(&replica, Server::Ours(1));
    follow_port(&replica, free_port());
    assert_eq!(number(&replica, "connected_slaves"), 1);
    let other = Server::Ours(1).node();
    fill(&other);
    for next in [&primary, &other] {
        follow(&replica, next);
        assert_same_data(&[next, &replica, &last]);
    }
}

/// Regression: a replica that is further behind than its output limit gets a full sync, although the
/// log still has its offset. It would otherwise be disconnected after every request.
#[test]
fn an_offset_beyond_the_output_limit_gets_a_full_sync() {
    let limits =
        ["--repl-backlog-size", "16kb", "--client-output-buffer-limit", "replica 16kb 0 0"];
    let primary = Server::Ours(1).start().words(&limits).option("--appendonly", "yes").node();
    let mut client = primary.connect();
    // The log is trimmed by whole blocks of 64 KiB.
    client.call(&["SET", "k", &"x".repeat(40_000)]);
    assert_eq!(primary.info("repl_backlog_first_byte_offset"), "1");
    let full_syncs = syncs(&primary).full;
    client.send_command(&["PSYNC", &primary.info("master_replid"), "1"]);
    eventually("a full sync starts", || (syncs(&primary).full > full_syncs).then_some(()));
}
