//! Behaviour of the primary and replica roles: ROLE, INFO, CLIENT LIST, rejected reads and writes,
//! authentication, key expiry, and invalid commands.

use crate::common::node::Process;
use crate::common::ports::free_port;
use crate::common::replication::{
    PAIRS, Server, Stopped, assert_same_data, config_set, follow, follow_port, link_is_up, number,
    offset, replica_of, replication_field, syncs, wait_for_link, wait_for_link_down,
    wait_until_caught_up,
};
use crate::common::{Client, Node, Reply, eventually};

/// Returns the field names of `INFO replication` in order, including the keys inside each replica's
/// line.
fn field_names(node: &Node) -> Vec<String> {
    let info = node.connect().run("INFO replication").text();
    let name = |line: &str| match line.split_once(':') {
        Some((name, value)) if name.starts_with("slave") && value.contains('=') => {
            let inner: Vec<&str> =
                value.split(',').filter_map(|part| Some(part.split_once('=')?.0)).collect();
            format!("{name}:{}", inner.join(","))
        }
        Some((name, _)) => name.to_owned(),
        None => line.to_owned(),
    };
    info.lines().map(name).collect()
}

fn assert_same_fields(ours: &Node, theirs: &Node) {
    let ours = field_names(ours);
    let theirs = field_names(theirs);
    let own_fields = ["restart_status", "restart_repl_offset"].map(String::from);
    assert_eq!(ours.strip_suffix(&own_fields).unwrap_or(&ours), theirs);
}

#[test]
fn info_has_redis_fields_in_redis_order_in_every_role() {
    let (ours, theirs) = (Server::Ours(2).node(), Server::Redis.node());
    assert_same_fields(&ours, &theirs);
    // Compare as primaries with one replica each.
    let behind_ours = replica_of(&ours, Server::Redis);
    let behind_theirs = replica_of(&theirs, Server::Ours(2));
    wait_until_caught_up(&ours, &behind_ours);
    wait_until_caught_up(&theirs, &behind_theirs);
    eventually("both replicas are online", || {
        let online = |node: &Node| node.info("slave0").contains("state=online");
        (online(&ours) && online(&theirs)).then_some(())
    });
    assert_same_fields(&ours, &theirs);
    config_set(&ours, "min-replicas-to-write", "1");
    config_set(&theirs, "min-replicas-to-write", "1");
    assert_same_fields(&ours, &theirs);
    // Compare as replicas.
    assert_same_fields(&behind_theirs, &behind_ours);
    // Compare as replicas whose link is down.
    let nobody = free_port();
    follow_port(&behind_ours, nobody);
    follow_port(&behind_theirs, nobody);
    eventually("both report how long the link has been down", || {
        let down = |node: &Node| link_is_down_with_time(node);
        (down(&behind_ours) && down(&behind_theirs)).then_some(())
    });
    assert_same_fields(&behind_theirs, &behind_ours);
}

fn link_is_down_with_time(node: &Node) -> bool {
    !replication_field(&mut node.connect(), "master_link_down_since_seconds").is_empty()
}

#[test]
fn info_describes_the_link_from_both_sides() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        primary.connect().run("SET a b");
        wait_until_caught_up(&primary, &replica);
        assert_eq!(primary.info("role"), "master");
        assert_eq!(primary.info("connected_slaves"), "1");
        assert_eq!(replica.info("role"), "slave");
        assert_eq!(replica.info("master_host"), "127.0.0.1");
        assert_eq!(replica.info("master_port"), primary.port().to_string());
        assert_eq!(replica.info("master_sync_in_progress"), "0");
        assert_eq!(replica.info("slave_read_only"), "1");
        assert_eq!(replica.info("slave_repl_offset"), replica.info("master_repl_offset"));
        assert_eq!(replica.info("master_replid"), primary.info("master_replid"));
        assert_eq!(replica.info("repl_backlog_active"), "1");
        assert_eq!(primary.info("second_repl_offset"), "-1");
        assert_eq!(primary.info("master_replid2"), "0".repeat(40));
        let expected = format!("ip=127.0.0.1,port={},state=online,", replica.port());
        eventually("the replica's offset is known", || {
            let line = primary.info("slave0");
            assert!(line.starts_with(&expected), "{line}");
            line.contains(&format!(",offset={},", offset(&primary))).then_some(())
        });
    }
}

#[test]
fn role_reports_the_topology() {
    for (primary, replica) in PAIRS {
        let (primary, replica) = (primary.node(), replica.node());
        let role = |node: &Node| node.connect().run("ROLE").to_string();
        assert_eq!(role(&primary), "[\"master\", :0, []]");
        follow(&replica, &primary);
        wait_for_link(&replica);
        primary.connect().run("SET a b");
        wait_until_caught_up(&primary, &replica);
        let at = offset(&primary);
        eventually("the acknowledgement arrives", || {
            let expected =
                format!("[\"master\", :{at}, [[\"127.0.0.1\", \"{}\", \"{at}\"]]]", replica.port());
            (role(&primary) == expected).then_some(())
        });
        let expected =
            format!("[\"slave\", \"127.0.0.1\", :{}, \"connected\", :{at}]", primary.port());
        assert_eq!(role(&replica), expected);
        follow_port(&replica, free_port());
        let answer = replica.connect().run("ROLE");
        let members = answer.members();
        assert_eq!(members[0].text(), "slave");
        assert!(["connect", "connecting"].contains(&members[3].text().as_str()), "{answer}");
    }
}

#[test]
fn replica_announces_the_configured_address() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        config_set(&replica, "replica-announce-ip", "10.1.2.3");
        config_set(&replica, "replica-announce-port", "4321");
        config_set(&replica, "replica-priority", "50");
        assert_eq!(replica.info("slave_priority"), "50");
        assert_eq!(replica.info("replica_announced"), "1");
        config_set(&replica, "replica-announced", "no");
        assert_eq!(replica.info("replica_announced"), "0");
        replica.connect().run("CLIENT KILL TYPE master");
        eventually("the replica is known under its announced address", || {
            let line = replication_field(&mut primary.connect(), "slave0");
            line.starts_with("ip=10.1.2.3,port=4321,state=online").then_some(())
        });
        let role = primary.connect().run("ROLE");
        let replica_line = role.members()[2].members()[0].texts();
        assert_eq!(replica_line[..2], ["10.1.2.3", "4321"]);
    }
}

#[test]
fn links_are_clients_of_their_own_type() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        wait_until_caught_up(&primary, &replica);
        let list = |node: &Node, kind: &str| {
            let text = node.connect().call(&["CLIENT", "LIST", "TYPE", kind]).text();
            text.lines().map(str::to_owned).collect::<Vec<_>>()
        };
        let replicas = list(&primary, "replica");
        assert_eq!(replicas.len(), 1, "{replicas:?}");
        assert!(replicas[0].contains(" flags=S "), "{replicas:?}");
        assert_eq!(list(&primary, "slave").len(), 1);
        assert_eq!(list(&primary, "master").len(), 0);
        let masters = list(&replica, "master");
        assert_eq!(masters.len(), 1, "{masters:?}");
        assert!(masters[0].contains(" flags=M "), "{masters:?}");
        assert!(
            masters[0].contains(&format!(" addr=127.0.0.1:{} ", primary.port())),
            "{masters:?}"
        );
        assert_eq!(list(&replica, "replica").len(), 0);
        // Replication links are not counted in `connected_clients`.
        assert_eq!(primary.info("connected_clients"), "1");

        assert_eq!(primary.connect().run("CLIENT KILL TYPE master"), Reply::Integer(0));
        assert_eq!(replica.connect().run("CLIENT KILL TYPE replica"), Reply::Integer(0));
        assert!(link_is_up(&replica));
        let number = replicas[0].split(' ').next().unwrap().strip_prefix("id=").unwrap();
        assert_eq!(primary.connect().call(&["CLIENT", "KILL", "ID", number]), Reply::Integer(1));
        eventually("the link is resumed", || (syncs(&primary).partial == 1).then_some(()));
        wait_for_link(&replica);
        assert_eq!(primary.connect().run("CLIENT KILL TYPE slave"), Reply::Integer(1));
    }
}

#[test]
fn replica_is_read_only_unless_configured_otherwise() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        primary.connect().run("SET a 1");
        wait_until_caught_up(&primary, &replica);
        let mut client = replica.connect();
        let text = "READONLY You can't write against a read only replica.";
        for line in
            ["SET a b", "INCR a", "DEL a", "FLUSHALL", "MSET a 1 b 2", "EXPIRE a 1", "GETDEL a"]
        {
            assert_eq!(client.run(line), Reply::Error(text.to_owned()), "{line}");
        }
        assert_eq!(client.run("GET a"), Reply::bulk("1"));
        assert_eq!(client.run("MULTI"), Reply::ok());
        assert_eq!(client.run("GET a").to_string(), "+QUEUED");
        assert_eq!(client.run("SET a b"), Reply::Error(text.to_owned()));
        assert!(client.run("EXEC").error().starts_with("EXECABORT"));
        // Reads in a transaction are allowed.
        let replies = client.pipeline(&[vec!["MULTI"], vec!["GET", "a"], vec!["EXEC"]]);
        assert_eq!(replies[2], Reply::Array(vec![Reply::bulk("1")]));

        config_set(&replica, "replica-read-only", "no");
        assert_eq!(replica.info("slave_read_only"), "0");
        let at = offset(&replica);
        assert_eq!(client.run("SET own data"), Reply::ok());
        assert_eq!(client.run("GET own"), Reply::bulk("data"));
        // Local writes on a replica are not replicated.
        assert_eq!(offset(&replica), at);
        assert_eq!(primary.connect().run("EXISTS own"), Reply::Integer(0));
        config_set(&replica, "replica-read-only", "yes");
        assert!(client.run("SET own data").is_error());
        // After promotion, `replica-read-only` no longer applies.
        client.run("REPLICAOF NO ONE");
        assert_eq!(client.run("SET a b"), Reply::ok());
    }
}

/// Regression: a writable replica must expire the keys on which its own clients set a TTL.
#[test]
fn writable_replica_expires_its_own_keys() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        primary.connect().run("SET a 1 EX 1000");
        wait_until_caught_up(&primary, &replica);
        config_set(&replica, "replica-read-only", "no");
        let mut client = replica.connect();
        for key in ["b", "c", "d"] {
            assert_eq!(client.run(&format!("SET {key} own PX 20")), Reply::ok());
        }
        client.run("SET e own EX 1000");
        eventually("locally written keys expire", || {
            (client.run("DBSIZE") == Reply::Integer(2)).then_some(())
        });
        assert_eq!(replica.info("slave_expires_tracked_keys"), "1");
    }
}

#[test]
fn statistics_of_syncs_can_be_reset() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let _replica = replica_of(&primary, replica);
        assert_eq!(primary.info("sync_full"), "1");
        assert_eq!(primary.connect().run("CONFIG RESETSTAT"), Reply::ok());
        assert_eq!(primary.info("sync_full"), "0");
    }
}

#[test]
fn disconnected_replica_can_refuse_to_serve_stale_data() {
    let (ours, theirs) = (Server::Ours(2).node(), Server::Redis.node());
    let nobody = free_port();
    for node in [&ours, &theirs] {
        node.connect().run("SET a b");
        follow_port(node, nobody);
        assert_eq!(node.connect().run("GET a"), Reply::bulk("b"));
        config_set(node, "replica-serve-stale-data", "no");
        let expected =
            "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";
        assert_eq!(node.connect().run("GET a"), Reply::Error(expected.to_owned()));
    }
    for line in [
        "SET a b",
        "EXISTS a",
        "DBSIZE",
        "KEYS *",
        "SCAN 0",
        "FLUSHALL",
        "MULTI",
        "PING",
        "ECHO x",
        "SELECT 1",
        "CONFIG GET maxmemory",
        "REPLCONF listening-port 1",
        "PUBLISH a b",
        "CLIENT NO-EVICT on",
        "COMMAND COUNT",
        "OBJECT ENCODING a",
        "SAVE",
        "WAIT 0 0",
        "WATCH a",
        "UNWATCH",
        "DEBUG JMAP",
    ] {
        let (got, expected) = (ours.connect().run(line), theirs.connect().run(line));
        let down =
            |reply: &Reply| matches!(reply, Reply::Error(text) if text.starts_with("MASTERDOWN"));
        assert_eq!(down(&got), down(&expected), "{line}: {got}, Redis: {expected}");
    }
    for node in [&ours, &theirs] {
        assert!(!node.connect().run("INFO").is_error());
        assert_eq!(node.connect().run("REPLICAOF NO ONE"), Reply::ok());
        assert_eq!(node.connect().run("GET a"), Reply::bulk("b"));
    }
}

/// Regression: with `replica-serve-stale-data no`, EXEC must check every queued command, not only
/// itself.
#[test]
fn a_transaction_begun_before_data_became_stale_is_refused() {
    let nodes = [Server::Ours(2).node(), Server::Redis.node()];
    let nobody = free_port();
    let replies = nodes.each_ref().map(|node| {
        node.connect().run("SET a b");
        follow_port(node, nobody);
        let (mut reading, mut asking) = (node.connect(), node.connect());
        for (client, command) in [(&mut reading, "GET a"), (&mut asking, "INFO")] {
            assert_eq!(client.run("MULTI"), Reply::ok());
            client.run(command);
        }
        config_set(node, "replica-serve-stale-data", "no");
        assert!(!asking.run("EXEC").is_error());
        [reading.run("EXEC"), reading.run("EXEC")]
    });
    assert!(replies[0][0].error().starts_with("EXECABORT "), "{}", replies[0][0]);
    assert_eq!(replies[0], replies[1]);
}

/// Regression: client input limits must not apply to the link to the primary, which would otherwise
/// reconnect and fail on the same command forever.
#[test]
fn client_limits_do_not_apply_to_the_primary_link() {
    let primary = Server::Ours(2).node();
    let limited = Server::Ours(2).start().option("--client-query-buffer-limit", "1mb");
    let replica = limited.option("--proto-max-bulk-len", "1mb").node();
    follow(&replica, &primary);
    wait_for_link(&replica);
    let value = vec![b'v'; 3 << 20];
    assert_eq!(primary.connect().call(&[b"SET", b"large".as_slice(), &value]), Reply::ok());
    assert_same_data(&[&primary, &replica]);
    assert_eq!(syncs(&primary).partial, 0);
}

/// Regression: the log retained for a lagging replica must not count against `maxmemory`.
#[test]
fn slow_replica_does_not_count_against_maxmemory() {
    let primary = Server::Ours(2).node();
    let replica = replica_of(&primary, Server::Ours(1));
    let limit = number(&primary, "mem_counted_for_evict") + (10 << 20);
    config_set(&primary, "maxmemory", &limit.to_string());
    let _stopped = Stopped::stop(&replica);
    let (mut client, value) = (primary.connect(), vec![b'v'; 100_000]);
    for _ in 0..400 {
        assert_eq!(client.call(&[b"SET", b"a".as_slice(), &value]), Reply::ok());
    }
    assert!(number(&primary, "mem_not_counted_for_evict") > 20 << 20);
}

/// Regression: `bind-source-addr` must apply to the replication link.
#[test]
fn replica_connects_from_bind_source_addr() {
    let primary = Server::Ours(2).node();
    let replica = Server::Ours(2).start().option("--bind-source-addr", "127.0.0.2").node();
    follow(&replica, &primary);
    wait_for_link(&replica);
    let line = replication_field(&mut primary.connect(), "slave0");
    assert!(line.starts_with("ip=127.0.0.2,"), "{line}");
    // RESETSTAT also resets the sync counters.
    assert_eq!(syncs(&primary).full, 1);
    assert_eq!(primary.connect().run("CONFIG RESETSTAT"), Reply::ok());
    assert_eq!(syncs(&primary).full, 0);
}

/// Regression: `redis-cli --functions-rdb` must not receive the keys.
#[test]
fn functions_only_rdb_has_no_keys() {
    let node = Server::Ours(2).node();
    node.connect().run("SET a b");
    for (option, has_keys) in [("--functions-rdb", false), ("--rdb", true)] {
        let path = node.directory().join("copy.rdb");
        let output = node.redis_cli(&[option, path.to_str().expect("a plain path")]);
        assert!(output.status.success(), "{output:?}");
        let copy = std::fs::read(&path).expect("read the copy");
        assert!(copy.starts_with(b"REDIS00"));
        assert_eq!(copy.windows(5).any(|bytes| bytes == b"\0\x01a\x01b"), has_keys, "{option}");
    }
    // `redis-cli --replica` requests neither keys nor functions, only the stream.
    let mut command = std::process::Command::new("redis-cli");
    command.args(["-p", &node.port().to_string(), "--replica"]);
    let mut replica = Process::spawn(command);
    eventually("redis-cli is an online replica", || {
        let line = replication_field(&mut node.connect(), "slave0");
        line.contains("state=online").then_some(())
    });
    node.connect().run("SET live stream");
    assert!(replica.wait_for_log("\"live\",\"stream\""), "{}", replica.log());
}

/// Regression: REPLICAOF and FAILOVER must be allowed inside MULTI.
#[test]
fn a_transaction_may_change_the_role() {
    let primary = Server::Ours(2).node();
    let replica = replica_of(&primary, Server::Ours(2));
    let sibling = replica_of(&primary, Server::Ours(2));
    let mut client = replica.connect();
    let port = sibling.port().to_string();
    let mut transaction = |commands: &[&[&str]]| {
        client.run("MULTI");
        for command in commands {
            assert_eq!(client.call(command).text(), "QUEUED");
        }
        client.run("EXEC").members().to_vec()
    };
    let replies = transaction(&[
        &["REPLICAOF", "NO", "ONE"],
        &["EXISTS", "mine"],
        &["CLIENT", "KILL", "TYPE", "pubsub"],
        &["ROLE"],
    ]);
    assert_eq!(replies[..3], [Reply::ok(), Reply::Integer(0), Reply::Integer(0)]);
    assert_eq!(replies[3].members()[0], Reply::bulk("master"));
    let replies = transaction(&[
        &["SET", "last", "1"],
        &["REPLICAOF", "127.0.0.1", &port],
        &["SET", "behind", "1"],
        &["EXISTS", "last"],
    ]);
    // As in Redis, a write after the role change still runs, although other clients can no longer
    // write.
    assert_eq!(replies[..3], [Reply::ok(), Reply::ok(), Reply::ok()]);
    assert_eq!(replica.info("master_port"), port);
}

#[test]
fn replica_authenticates_with_masterauth() {
    for (primary, replica) in PAIRS {
        let primary = primary.start().option("--requirepass", "the password").node();
        let mut replica = replica.node();
        replica.connect().run("SET old data");
        follow(&replica, &primary);
        assert!(replica.wait_for_log("NOAUTH"));
        assert!(!link_is_up(&replica));
        config_set(&replica, "masterauth", "a wrong one");
        assert!(replica.wait_for_log("WRONGPASS"));
        assert!(!link_is_up(&replica));
        assert_eq!(replica.connect().run("GET old"), Reply::bulk("data"));
        config_set(&replica, "masterauth", "the password");
        wait_for_link(&replica);
        assert_eq!(replica.connect().run("EXISTS old"), Reply::Integer(0));
        // Authenticate with a username too.
        config_set(&replica, "masteruser", "nobody");
        replica.connect().run("CLIENT KILL TYPE master");
        wait_for_link_down(&replica);
        config_set(&replica, "masteruser", "default");
        wait_for_link(&replica);
        let mut client = primary.connect();
        assert_eq!(client.run("AUTH \"the password\""), Reply::ok());
        client.run("SET a b");
        eventually("the write arrives", || {
            (replica.connect().run("GET a") == Reply::bulk("b")).then_some(())
        });
    }
}

/// As in Redis, a replica hides expired keys from readers and leaves their deletion to the primary.
#[test]
fn a_replica_hides_expired_keys_and_waits_for_their_deletion() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        let mut writing = primary.connect();
        writing.run("DEBUG SET-ACTIVE-EXPIRE 0");
        writing.run("SET gone v PX 50");
        writing.run("SET here v");
        wait_until_caught_up(&primary, &replica);
        let at = offset(&primary);
        let mut reading = replica.connect();
        eventually("the key expires", || {
            (reading.run("GET gone") == Reply::NullBulk).then_some(())
        });
        for (line, expected) in [
            ("EXISTS gone", ":0"),
            ("TTL gone", ":-2"),
            ("PEXPIRETIME gone", ":-2"),
            ("TYPE gone", "+none"),
            ("STRLEN gone", ":0"),
            ("GETRANGE gone 0 -1", "\"\""),
            ("MGET gone here", "[$-1, \"v\"]"),
            ("KEYS *", "[\"here\"]"),
            ("RANDOMKEY", "\"here\""),
            ("DBSIZE", ":2"),
        ] {
            assert_eq!(reading.run(line).to_string(), expected, "{line}");
        }
        assert_eq!(offset(&primary), at);
        // A read on the primary deletes the key and propagates the deletion.
        assert_eq!(writing.run("GET gone"), Reply::NullBulk);
        assert!(offset(&primary) > at);
        eventually("the deletion arrives", || {
            (reading.run("DBSIZE") == Reply::Integer(1)).then_some(())
        });
        assert_eq!(replica.info("expired_keys"), "0");
        // Active expiry propagates deletions too.
        writing.run("SET gone v PX 1");
        writing.run("DEBUG SET-ACTIVE-EXPIRE 1");
        eventually("active expiry deletes the key", || {
            (primary.connect().run("DBSIZE") == Reply::Integer(1)).then_some(())
        });
        assert_same_data(&[&primary, &replica]);
        // A promoted replica expires keys itself.
        writing.run("SET gone v PX 300");
        wait_until_caught_up(&primary, &replica);
        reading.run("REPLICAOF NO ONE");
        eventually("the promoted replica deletes the key", || {
            (reading.run("DBSIZE") == Reply::Integer(1)).then_some(())
        });
    }
}

/// By default a replica ignores its own `maxmemory` and only applies the primary's evictions.
#[test]
fn a_replica_evicts_only_what_its_primary_does() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        config_set(&replica, "maxmemory", "1mb");
        config_set(&replica, "maxmemory-policy", "allkeys-random");
        let mut client = primary.connect();
        for number in 0..300 {
            client.call(&["SET", &format!("key:{number}"), &"v".repeat(10_000)]);
        }
        assert_same_data(&[&primary, &replica]);
        assert_eq!(replica.connect().run("DBSIZE"), Reply::Integer(300));
        config_set(&primary, "maxmemory-policy", "allkeys-random");
        config_set(&primary, "maxmemory", "1mb");
        eventually("the primary evicts", || {
            client.run("SET again v");
            (primary.info("evicted_keys") != "0").then_some(())
        });
        assert_same_data(&[&primary, &replica]);
        assert_eq!(replica.info("evicted_keys"), "0");
    }
}

#[test]
fn a_replica_publishes_and_notifies_what_its_primary_does() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        config_set(&replica, "notify-keyspace-events", "KEA");
        let mut listening = replica.connect();
        listening.run("SUBSCRIBE news __keyevent@2__:set");
        listening.read();
        let mut client = primary.connect();
        assert_eq!(client.run("PUBLISH news hello").integer(), 0);
        let message = listening.read().to_string();
        assert_eq!(message, "[\"message\", \"news\", \"hello\"]");
        client.run("SELECT 2");
        client.run("SET a b");
        let message = listening.read().to_string();
        assert_eq!(message, "[\"message\", \"__keyevent@2__:set\", \"a\"]");
    }
}

#[test]
fn replication_command_errors_match_redis() {
    let (ours, theirs) = (Server::Ours(2).node(), Server::Redis.node());
    let check = |lines: &[&str]| {
        let (mut our_client, mut their_client) = (ours.connect(), theirs.connect());
        for line in lines {
            let (got, expected) = (our_client.run(line), their_client.run(line));
            assert_eq!(got, expected, "{line}");
        }
    };
    check(&[
        "REPLICAOF",
        "REPLICAOF 127.0.0.1",
        "REPLICAOF 127.0.0.1 x",
        "REPLICAOF 127.0.0.1 -1",
        "REPLICAOF 127.0.0.1 65536",
        "REPLICAOF 127.0.0.1 1 1",
        "SLAVEOF 127.0.0.1 x",
        "SLAVEOF no",
        "SLAVEOF no one",
        "replicaof No oNe",
        "ROLE x",
        "PSYNC",
        "PSYNC ?",
        "PSYNC ? x",
        "SYNC x",
        "REPLCONF listening-port",
        "REPLCONF listening-port x",
        "REPLCONF nosuch x",
        "REPLCONF",
        "REPLCONF capa",
        "REPLCONF listening-port 1 capa",
        "REPLCONF capa eof capa psync2 capa nosuch",
        "REPLCONF ip-address 10.0.0.1",
        "REPLCONF rdb-only 0",
        "REPLCONF rdb-only x",
    ]);
    check(&["MULTI", "PSYNC ? -1", "SYNC", "DISCARD"]);
    let nobody = free_port();
    let line = format!("REPLICAOF 127.0.0.1 {nobody}");
    check(&[&line, &line, "PSYNC ? -1", "SYNC", "REPLICAOF NO ONE", "ROLE"]);
    // Neither command gets a reply, so the next reply is PING's.
    for node in [&ours, &theirs] {
        let mut client = node.connect();
        client.send_command(&["REPLCONF", "ACK", "5"]);
        client.send_command(&["REPLCONF", "GETACK", "*"]);
        assert_eq!(client.run("PING").to_string(), "+PONG");
    }
}

#[test]
fn a_configured_primary_can_be_absent_at_start() {
    for (primary, replica) in PAIRS {
        let port = free_port().to_string();
        let replica = replica.start().words(&["--replicaof", "127.0.0.1", &port]).node();
        assert_eq!(replica.info("role"), "slave");
        assert!(!link_is_up(&replica));
        assert!(replica.connect().run("SET a b").error().starts_with("READONLY"));
        let config = replica.connect().run("CONFIG GET replicaof").texts();
        assert_eq!(config, ["replicaof".to_owned(), format!("127.0.0.1 {port}")]);
        let primary = primary.start().node_on(port.parse().unwrap());
        wait_for_link(&replica);
        primary.connect().run("SET a b");
        wait_until_caught_up(&primary, &replica);
        assert_eq!(replica.connect().run("GET a"), Reply::bulk("b"));
    }
}

/// Regression: a node with `replicaof` in its configuration must be a replica before its workers
/// start, so that it never deletes expired keys itself.
#[test]
fn a_node_that_is_configured_to_follow_is_a_replica_while_it_loads() {
    let mut saver = Server::Ours(2).node();
    let mut client = saver.connect();
    client.run("DEBUG SET-ACTIVE-EXPIRE 0");
    client.run("DEBUG POPULATE 300000 key 10");
    for number in 0..100 {
        client.run(&format!("SET short:{number} v PX 1"));
    }
    client.send_command(&["SHUTDOWN", "SAVE"]);
    assert!(saver.wait().success());
    let port = free_port().to_string();
    let start = Server::Ours(2).start().words(&["--replicaof", "127.0.0.1", &port]);
    let node = start.in_directory_of(&saver).node_after_log_line("Server initialized");
    let mut client =
        eventually("the node accepts connections", || Client::try_connect(node.address()).ok());
    let mut answers = 0;
    eventually("the node has loaded the file", || {
        let info = client.run("INFO").text();
        assert!(info.contains("role:slave\r\n"), "{info}");
        assert!(info.contains(&format!("master_port:{port}\r\n")), "{info}");
        assert!(client.run("SET a b").error().starts_with("READONLY"));
        answers += 1;
        info.contains("\r\nloading:0\r\n").then_some(())
    });
    assert!(answers > 1, "loading finished before the first command");
    // Only the primary may delete the expired keys.
    assert_eq!(client.run("DBSIZE"), Reply::Integer(300_100));
}

#[test]
fn a_primary_that_follows_its_own_replica_does_no_harm() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica_of(&primary, replica);
        primary.connect().run("SET a b");
        wait_until_caught_up(&primary, &replica);
        // The two nodes now form a cycle and wait for each other.
        follow(&primary, &replica);
        wait_for_link_down_or_up(&mut primary.connect());
        assert_eq!(primary.connect().run("REPLICAOF NO ONE"), Reply::ok());
        assert_eq!(primary.connect().run("GET a"), Reply::bulk("b"));
        assert_eq!(primary.connect().run("SET a c"), Reply::ok());
        assert_same_data(&[&primary, &replica]);
    }
}

fn wait_for_link_down_or_up(client: &mut Client) {
    eventually("the node reports a link status", || {
        (!replication_field(client, "master_link_status").is_empty()).then_some(())
    });
}

#[test]
fn a_dead_replica_is_dropped_after_the_timeout() {
    for (primary, replica) in PAIRS {
        let primary = primary
            .start()
            .option("--repl-timeout", "2")
            .option("--repl-ping-replica-period", "1")
            .node();
        let replica = replica_of(&primary, replica);
        wait_until_caught_up(&primary, &replica);
        let stopped = Stopped::stop(&replica);
        eventually("the silent replica is dropped", || {
            (primary.info("connected_slaves") == "0").then_some(())
        });
        drop(stopped);
        eventually("the replica reconnects", || (syncs(&primary).partial == 1).then_some(()));
        assert_same_data(&[&primary, &replica]);
    }
}

#[test]
fn silent_primary_times_out() {
    for (primary, replica) in PAIRS {
        let primary = primary.node();
        let replica = replica.start().option("--repl-timeout", "2").node();
        follow(&replica, &primary);
        wait_for_link(&replica);
        let stopped = Stopped::stop(&primary);
        wait_for_link_down(&replica);
        drop(stopped);
        wait_for_link(&replica);
        primary.connect().run("SET a b");
        assert_same_data(&[&primary, &replica]);
        assert_eq!(syncs(&primary).full, 1);
    }
}

#[test]
fn primary_pings_idle_replicas() {
    for (primary, replica) in PAIRS {
        let primary = primary.start().option("--repl-ping-replica-period", "1").node();
        let replica = replica_of(&primary, replica);
        wait_until_caught_up(&primary, &replica);
        let at = offset(&primary);
        eventually("the offset advances without writes", || (offset(&primary) > at).then_some(()));
        wait_until_caught_up(&primary, &replica);
        assert_eq!(syncs(&primary).full, 1);
    }
}
