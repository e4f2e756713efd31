//! WAIT, `min-replicas-to-write`, and the effect of CLIENT PAUSE on replication.

use std::time::{Duration, Instant};

use crate::common::ports::free_port;
use crate::common::replication::{
    PAIRS, Server, Stopped, assert_same_data, config_set, follow, follow_port, info_number_with,
    offset, replica_of, syncs, wait_for_link, write_bytes,
};
use crate::common::{Client, Node, Reply, eventually};

#[test]
fn wait_counts_the_replicas_that_have_the_writes_of_this_connection() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let mut client = primary.connect();
        client.run("SET a b");
        assert_eq!(client.run("WAIT 0 0"), Reply::Integer(0));
        let start = Instant::now();
        assert_eq!(client.run("WAIT 1 150"), Reply::Integer(0));
        assert!(start.elapsed() >= Duration::from_millis(140), "{:?}", start.elapsed());

        let _one = replica_of(&primary, replica);
        client.run("SET a c");
        assert_eq!(client.run("WAIT 1 0"), Reply::Integer(1));
        assert_eq!(client.run("WAIT 2 100"), Reply::Integer(1));
        let _two = replica_of(&primary, replica);
        client.run("SET a d");
        assert_eq!(client.run("WAIT 2 0"), Reply::Integer(2));
        // A connection that has written nothing has nothing to wait for.
        assert!(primary.connect().run("WAIT 1 0").integer() >= 1);
    }
}

/// Regression: a WAIT timeout that overflows must be rejected instead of blocking forever.
#[test]
fn overflowing_wait_timeout_is_rejected() {
    let node = Node::ringfort(2);
    let refused = node.connect().run("WAIT 2 9223372036854775807");
    assert_eq!(refused.error(), "ERR timeout is out of range");
}

#[test]
fn wait_rejects_only_timeouts_that_overflow() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    let error = client.run("WAIT 0 9223372036854775807");
    assert_eq!(error.error(), "ERR timeout is out of range");
    assert_eq!(client.run("WAIT 0 9000000000000000000"), Reply::Integer(0));
}

#[test]
fn wait_is_quick_when_the_replicas_are() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let _replica = replica_of(&primary, replica);
        let mut client = primary.connect();
        let start = Instant::now();
        for number in 0..50 {
            client.call(&["SET", "a", &number.to_string()]);
            assert_eq!(client.run("WAIT 1 5000"), Reply::Integer(1));
        }
        // If the replica only acknowledged once per second, this would take 50 seconds.
        assert!(start.elapsed() < Duration::from_secs(10), "{:?}", start.elapsed());
    }
}

#[test]
fn wait_does_not_count_a_replica_that_is_behind() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        let mut client = primary.connect();
        let stopped = Stopped::stop(&replica);
        client.run("SET a b");
        assert_eq!(client.run("WAIT 1 100"), Reply::Integer(0));
        client.send_command(&["WAIT", "1", "0"]);
        eventually("it waits", || (primary.info("blocked_clients") == "1").then_some(()));
        drop(stopped);
        assert_eq!(client.read(), Reply::Integer(1));
    }
}

/// Regression: WAIT must cover the writes of the connection's scripts.
#[test]
fn wait_counts_what_a_script_has_written() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        let _stopped = Stopped::stop(&replica);
        let mut client = primary.connect();
        client.call(&["EVAL", "return redis.call('SET', KEYS[1], 'b')", "1", "a"]);
        assert_eq!(client.run("WAIT 1 100"), Reply::Integer(0));
    }
}

#[test]
fn client_unblock_ends_wait() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        let _stopped = Stopped::stop(&replica);
        let mut client = primary.connect();
        let id = client.run("CLIENT ID").integer().to_string();
        client.run("SET a b");
        let mut other = primary.connect();
        for (how, expected) in [("TIMEOUT", ":0"), ("ERROR", "-UNBLOCKED")] {
            client.send_command(&["WAIT", "1", "0"]);
            eventually("it waits", || (primary.info("blocked_clients") == "1").then_some(()));
            assert_eq!(other.call(&["CLIENT", "UNBLOCK", &id, how]), Reply::Integer(1));
            let reply = client.read().to_string();
            assert!(reply.starts_with(expected), "{reply}");
        }
        // WAIT does not block inside a transaction.
        let replies = client.pipeline(&[
            vec!["MULTI"],
            vec!["SET", "a", "c"],
            vec!["WAIT", "1", "0"],
            vec!["EXEC"],
        ]);
        assert_eq!(replies[3], Reply::Array(vec![Reply::ok(), Reply::Integer(0)]));
    }
}

/// Regression: WAIT must not extend the replication stream during a write pause, because operators
/// compare offsets to switch primaries. It relies on the replicas' acknowledgements every second
/// instead.
#[test]
fn offset_does_not_advance_while_writes_are_paused() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let _replica = replica_of(&primary, replica);
        let mut client = primary.connect();
        client.run("SET a b");
        assert_eq!(client.run("WAIT 1 0"), Reply::Integer(1));
        assert_eq!(primary.connect().run("CLIENT PAUSE 100000 WRITE"), Reply::ok());
        let held = offset(&primary);
        assert_eq!(client.run("WAIT 1 0"), Reply::Integer(1));
        assert_eq!(client.run("WAIT 2 100"), Reply::Integer(1));
        assert_eq!(offset(&primary), held);
        client.send_command(&["WAIT", "2", "0"]);
        let _second = replica_of(&primary, replica);
        assert_eq!(primary.connect().run("CLIENT UNPAUSE"), Reply::ok());
        assert_eq!(client.read(), Reply::Integer(2));
    }
}

/// Regression: a client blocked in WAIT must be unblocked when its node becomes a replica.
#[test]
fn wait_is_unblocked_when_the_node_becomes_a_replica() {
    for server in [Server::Redis, Server::Ours(2)] {
        let node = server.node();
        let mut client = node.connect();
        client.run("SET a b");
        client.send_command(&["WAIT", "1", "0"]);
        eventually("it waits", || (node.info("blocked_clients") == "1").then_some(()));
        follow_port(&node, free_port());
        assert_eq!(
            client.read().error(),
            "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"
        );
        assert_eq!(client.read_to_close(), b"");
    }
}

/// Regression: a client that disconnects during WAIT must be removed without waiting for an
/// acknowledgement.
#[test]
fn client_that_disconnects_during_wait_is_removed() {
    for server in [Server::Redis, Server::Ours(2)] {
        let node = server.node();
        let mut other = node.connect();
        let clients = info_number_with(&mut other, "connected_clients");
        let waiting: Vec<_> = (0..4)
            .map(|_| {
                let mut client = node.connect();
                client.run("SET a b");
                client.send_command(&["WAIT", "1", "0"]);
                client
            })
            .collect();
        eventually("they wait", || {
            (info_number_with(&mut other, "blocked_clients") == 4).then_some(())
        });
        drop(waiting);
        eventually("the clients are disconnected", || {
            let left = info_number_with(&mut other, "connected_clients");
            (left == clients && info_number_with(&mut other, "blocked_clients") == 0).then_some(())
        });
    }
}

#[test]
fn wait_errors_match_redis() {
    let (ours, theirs) = (Server::Ours(2).node(), Server::Redis.node());
    let check = |line: &str| {
        let (got, expected) = (ours.connect().run(line), theirs.connect().run(line));
        assert_eq!(got, expected, "{line}");
        assert!(expected.is_error(), "{line}: {expected}");
    };
    for line in ["WAIT", "WAIT 1", "WAIT x 0", "WAIT 1 x", "WAIT 1 -1", "WAIT 1 2 3", "WAIT 1.5 0"]
    {
        check(line);
    }
    let primary = Server::Redis.node();
    follow(&ours, &primary);
    follow(&theirs, &primary);
    wait_for_link(&ours);
    wait_for_link(&theirs);
    check("WAIT 0 0");
    check("WAIT 1 10");
}

fn refuses_writes(node: &Node) -> bool {
    let reply = node.connect().run("SET a b");
    if reply == Reply::ok() {
        return false;
    }
    assert_eq!(reply.error(), "NOREPLICAS Not enough good replicas to write.");
    true
}

#[test]
fn a_primary_with_too_few_replicas_refuses_writes() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let mut client = primary.connect();
        client.run("SET a b");
        config_set(&primary, "min-replicas-max-lag", "2");
        config_set(&primary, "min-replicas-to-write", "1");
        assert!(refuses_writes(&primary));
        assert_eq!(client.run("GET a"), Reply::bulk("b"));
        assert_eq!(primary.info("min_slaves_good_slaves"), "0");
        assert_eq!(client.run("MULTI"), Reply::ok());
        assert!(client.run("INCR n").error().starts_with("NOREPLICAS"));
        assert!(client.run("EXEC").error().starts_with("EXECABORT"));

        let replica = replica_of(&primary, replica);
        eventually("writes are accepted", || (!refuses_writes(&primary)).then_some(()));
        assert_eq!(primary.info("min_slaves_good_slaves"), "1");
        let stopped = Stopped::stop(&replica);
        eventually("writes are refused", || refuses_writes(&primary).then_some(()));
        drop(stopped);
        eventually("writes are accepted", || (!refuses_writes(&primary)).then_some(()));
        config_set(&primary, "min-replicas-to-write", "2");
        assert!(refuses_writes(&primary));
        config_set(&primary, "min-replicas-to-write", "0");
        assert!(!refuses_writes(&primary));
        assert_same_data(&[&primary, &replica]);
    }
}

/// Regression: the count does not wait for the next timer. With one worker, no command can run
/// between a replica's change of state and the count.
#[test]
fn good_replicas_are_counted_as_soon_as_one_arrives_or_leaves() {
    let primary = Server::Ours(1).node();
    config_set(&primary, "min-replicas-to-write", "1");
    let mut client = primary.connect();
    let replica = Server::Ours(1).node();
    follow(&replica, &primary);
    for partial_syncs in ["0", "1"] {
        assert!(is_replica_counted_when(&mut client, |info| info.contains("state=online")));
        assert_eq!(primary.info("sync_partial_ok"), partial_syncs);
        // A replica asks for a partial sync only after it has loaded the full one.
        assert_eq!(client.run("SET key value"), Reply::ok());
        assert_same_data(&[&primary, &replica]);
        // The replica cannot reconnect until the next round.
        config_set(&replica, "masterauth", "wrong");
        config_set(&replica, "masteruser", "nobody");
        assert_eq!(client.run("CLIENT KILL TYPE replica"), Reply::Integer(1));
        assert!(!is_replica_counted_when(&mut client, |info| !info.contains("state=online")));
        config_set(&replica, "masteruser", "");
        config_set(&replica, "masterauth", "");
    }
}

/// Whether the first INFO reply that meets `condition` reports a good replica.
fn is_replica_counted_when(client: &mut Client, condition: fn(&str) -> bool) -> bool {
    eventually("the replica's state changes", || {
        let info = client.run("INFO replication").text();
        condition(&info).then(|| info.contains("min_slaves_good_slaves:1"))
    })
}

#[test]
fn a_pause_of_writes_stops_the_stream_and_nothing_else() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        let mut client = primary.connect();
        client.run("SET a b");
        client.run("SET soon gone PX 100");
        assert_same_data(&[&primary, &replica]);
        assert_eq!(client.run("CLIENT PAUSE 60000 WRITE"), Reply::ok());
        let at = offset(&primary);
        let mut writing = primary.connect();
        writing.send_command(&["SET", "a", "c"]);
        eventually("the write is paused", || {
            (primary.info("blocked_clients") == "1").then_some(())
        });
        assert_eq!(client.run("GET a"), Reply::bulk("b"));
        // A key that expires during the pause is hidden, but its deletion is not propagated until
        // the pause ends.
        eventually("a key expires", || (client.run("GET soon") == Reply::NullBulk).then_some(()));
        assert_eq!(offset(&primary), at);
        // Replicas can still connect.
        let another = replica_of(&primary, Server::Redis);
        assert_eq!(client.run("CLIENT UNPAUSE"), Reply::ok());
        assert_eq!(writing.read(), Reply::ok());
        assert_same_data(&[&primary, &replica, &another]);
        assert!(offset(&primary) > at);
        assert_eq!(replica.connect().run("GET a"), Reply::bulk("c"));
    }
}

/// Pausing a replica's clients may also pause its replication stream, as it does in Redis.
/// Afterwards everything is applied over the same link.
#[test]
fn a_replica_whose_clients_are_paused_catches_up_afterwards() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        assert_eq!(replica.connect().run("CLIENT PAUSE 300 ALL"), Reply::ok());
        write_bytes(&primary, 1_000_000);
        assert_same_data(&[&primary, &replica]);
        assert_eq!((syncs(&primary).full, syncs(&primary).partial), (1, 0));
    }
}
