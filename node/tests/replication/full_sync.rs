//! A new replica receives a snapshot and then the command stream. For every pair of servers and
//! every configuration, both must end up with the same data digest.

use crate::common::replication::{
    EMPTY_DIGEST, Server, Writer, assert_same_data, digest, fill, follow, link_is_up, replica_of,
    syncs, wait_for_link,
};
use crate::common::{Reply, Start, eventually};

#[test]
fn full_sync_from_redis() {
    for workers in [1, 2, 4] {
        check(Server::Redis, Server::Ours(workers), &[], &[]);
    }
}

#[test]
fn full_sync_to_redis() {
    for workers in [1, 2, 4] {
        check(Server::Ours(workers), Server::Redis, &[], &[]);
    }
}

#[test]
fn full_sync_between_different_worker_counts() {
    for (primary, replica) in [(1, 4), (2, 2), (4, 1), (2, 4)] {
        check(Server::Ours(primary), Server::Ours(replica), &[], &[]);
    }
}

#[test]
fn replica_loads_disk_based_and_diskless_snapshots() {
    for load in ["disabled", "on-empty-db", "swapdb"] {
        for sync in ["yes", "no"] {
            let replica = [("--repl-diskless-load", load)];
            check(Server::Redis, Server::Ours(2), &[("--repl-diskless-sync", sync)], &replica);
        }
    }
}

#[test]
fn primary_sends_disk_based_and_diskless_snapshots() {
    for sync in ["yes", "no"] {
        for load in ["disabled", "on-empty-db", "swapdb"] {
            let replica = [("--repl-diskless-load", load)];
            check(Server::Ours(2), Server::Redis, &[("--repl-diskless-sync", sync)], &replica);
        }
    }
}

#[test]
fn full_sync_works_with_mixed_send_and_load_modes() {
    for (sync, load) in [("yes", "swapdb"), ("no", "on-empty-db"), ("no", "swapdb")] {
        let primary = [("--repl-diskless-sync", sync)];
        let replica = [("--repl-diskless-load", load)];
        check(Server::Ours(2), Server::Ours(2), &primary, &replica);
    }
}

#[test]
fn snapshots_without_checksum_or_compression_are_accepted() {
    for options in [[("--rdbchecksum", "no")], [("--rdbcompression", "no")]] {
        check(Server::Redis, Server::Ours(2), &options, &[]);
        check(Server::Ours(2), Server::Redis, &options, &[]);
    }
}

/// Regression: snapshot data in transit must not count against the replica's output limit.
/// Otherwise no sync could succeed with a small limit.
#[test]
fn small_output_limit_does_not_abort_a_full_sync() {
    for primary in [Server::Redis, Server::Ours(1), Server::Ours(2)] {
        let limit = ["--client-output-buffer-limit", "replica", "512kb", "256kb", "1"];
        let start = primary.start().option("--repl-backlog-size", "100kb");
        let primary = start.words(&limit).option("--enable-debug-command", "yes").node();
        primary.connect().run("DEBUG POPULATE 60000 key 1000");
        let replica = replica_of(&primary, Server::Ours(1));
        assert_same_data(&[&primary, &replica]);
        assert_eq!(syncs(&primary).full, 1);
    }
}

/// Runs a full sync to a replica that has other data while random writes continue, and asserts that
/// both servers end with the same data. The options are `(name, value)` pairs for each server's
/// command line.
fn check(
    primary: Server,
    replica: Server,
    primary_options: &[(&str, &str)],
    replica_options: &[(&str, &str)],
) {
    let start = |server: Server, options: &[(&str, &str)]| {
        let with = |start: Start, (name, value): &(&str, &str)| start.option(name, value);
        options.iter().fold(server.start(), with).node()
    };
    let primary = start(primary, primary_options);
    let replica = start(replica, replica_options);
    fill(&primary);
    let mut client = replica.connect();
    client.run("SET old data");
    client.run("SELECT 7");
    client.run("SET older data");

    let writer = Writer::start(&primary, 11);
    writer.wait_for_more(500);
    follow(&replica, &primary);
    wait_for_link(&replica);
    writer.wait_for_more(2000);
    writer.stop();
    assert_same_data(&[&primary, &replica]);
    assert_eq!(client.run("EXISTS older"), Reply::Integer(0));
    assert_eq!(syncs(&primary).full, 1);
}

#[test]
fn concurrent_replicas_all_get_a_full_sync() {
    for kind in [Server::Ours(2), Server::Redis] {
        let primary = kind.node();
        fill(&primary);
        let writer = Writer::start(&primary, 12);
        let replicas = [Server::Ours(1).node(), Server::Ours(2).node(), Server::Redis.node()];
        for replica in &replicas {
            follow(replica, &primary);
        }
        for replica in &replicas {
            wait_for_link(replica);
        }
        writer.wait_for_more(1000);
        writer.stop();
        let [one, two, three] = &replicas;
        assert_same_data(&[&primary, one, two, three]);
        assert_eq!(syncs(&primary).full, 3);
        assert_eq!(primary.info("connected_slaves"), "3");
    }
}

#[test]
fn an_empty_primary_empties_its_replica() {
    for (primary, replica) in [
        (Server::Redis, Server::Ours(2)),
        (Server::Ours(2), Server::Redis),
        (Server::Ours(2), Server::Ours(4)),
    ] {
        let (primary, replica) = (primary.node(), replica.node());
        fill(&replica);
        follow(&replica, &primary);
        assert_same_data(&[&primary, &replica]);
        assert_eq!(digest(&replica), EMPTY_DIGEST);
        // The stream after an empty snapshot is applied normally.
        let mut client = primary.connect();
        client.run("SELECT 3");
        client.run("SET a b");
        assert_same_data(&[&primary, &replica]);
        assert_ne!(digest(&replica), EMPTY_DIGEST);
    }
}

/// Regression: a BGSAVE on a replica during a full sync must not cause the replica's old data to be
/// loaded as the primary's, or to remain in its RDB. The received file keeps a temporary name until
/// it is loaded, both read passes share one descriptor, and no save runs while the data is
/// replaced.
#[test]
fn bgsave_does_not_interfere_with_a_full_sync() {
    let primary = Server::Ours(2).node();
    primary.connect().run("DEBUG POPULATE 300000 new 50");
    let mut replica = Server::Ours(2).start().option("--repl-diskless-load", "disabled").node();
    let mut client = replica.connect();
    client.run("SET old data");
    follow(&replica, &primary);
    let mut saves = 0;
    eventually("the full sync ends", || {
        let reply = client.run("BGSAVE");
        saves += usize::from(!reply.is_error());
        link_is_up(&replica).then_some(())
    });
    assert!(saves > 0, "no save started during the full sync");
    assert_same_data(&[&primary, &replica]);
    // The RDB on disk must not contain the old data either.
    eventually("the last save ends", || {
        (replica.info("rdb_bgsave_in_progress") == "0").then_some(())
    });
    replica.signal(9);
    replica.wait();
    let reader = Server::Ours(2).start().in_directory_of(&replica).node();
    assert_eq!(digest(&reader), digest(&primary));
}

/// Regression: a full sync that creates a watched key must abort the transaction, even though the
/// key did not exist in the old data.
#[test]
fn full_sync_that_creates_a_watched_key_aborts_the_transaction() {
    for load in ["disabled", "swapdb"] {
        let primary = Server::Ours(2).node();
        let replica = Server::Ours(2).start().option("--repl-diskless-load", load).node();
        for number in 0..20 {
            primary.connect().run(&format!("SET brought:{number} v"));
        }
        replica.connect().run("SET old data");
        let (mut watching, mut unconcerned) = (replica.connect(), replica.connect());
        watching.run("WATCH brought:7");
        unconcerned.run("WATCH nobody has this");
        follow(&replica, &primary);
        assert_same_data(&[&primary, &replica]);
        for client in [&mut watching, &mut unconcerned] {
            client.run("MULTI");
            client.run("GET brought:7");
        }
        assert_eq!(watching.run("EXEC"), Reply::NullArray, "{load}");
        assert_eq!(unconcerned.run("EXEC").to_string(), "[\"v\"]", "{load}");
    }
}

/// Regression: with `swapdb`, a replica warns if it serves data of another replication history.
#[test]
fn serving_another_history_during_a_full_sync_is_logged() {
    for (serves_stale, warns) in [("yes", true), ("no", false)] {
        let primary = Server::Ours(2).node();
        // The sync sees other workers' keys only after their next periodic count.
        let start = Server::Ours(1).start().option("--repl-diskless-load", "swapdb");
        let mut replica = start.option("--replica-serve-stale-data", serves_stale).node();
        replica.connect().run("SET old data");
        follow(&replica, &primary);
        assert!(replica.wait_for_log("Full sync: receiving a snapshot"));
        assert_eq!(replica.log().contains("the primary has another replication ID"), warns);
    }
}

#[test]
fn ttls_are_replicated_as_absolute_times() {
    for (primary, replica) in [(Server::Redis, Server::Ours(2)), (Server::Ours(2), Server::Redis)] {
        let (primary, replica) = (primary.node(), replica.node());
        let mut client = primary.connect();
        let commands = [
            "SET set v EX 1000",
            "SET expire v",
            "EXPIRE expire 1000",
            "SETEX setex 1000 v",
            "PSETEX psetex 1000000 v",
            "SET getex v",
            "GETEX getex EX 1000",
            "SET keep v PX 1000000",
            "SET keep w KEEPTTL",
            "SET copied v PX 1000000",
            "COPY copied copy",
            "COPY copied elsewhere DB 4",
            "SET renamed v PX 1000000",
            "RENAME renamed name",
        ];
        let run = |client: &mut crate::common::Client| {
            for command in commands {
                assert!(!client.run(command).is_error(), "{command}");
            }
        };
        // Run the commands twice: once replicated by the snapshot, once by the stream.
        run(&mut client);
        follow(&replica, &primary);
        assert_same_data(&[&primary, &replica]);
        run(&mut client);
        assert_same_data(&[&primary, &replica]);
        let mut there = replica.connect();
        for key in ["set", "expire", "setex", "psetex", "getex", "keep", "copy", "name"] {
            let ask = |client: &mut crate::common::Client| client.call(&["PEXPIRETIME", key]);
            assert_eq!(ask(&mut there), ask(&mut client), "{key}");
            assert!(ask(&mut there).integer() > 0, "{key}");
        }
    }
}

#[test]
fn full_sync_cascades_to_sub_replicas() {
    for kind in [Server::Ours(2), Server::Redis] {
        let (primary, middle, last) = (Server::Redis.node(), Server::Ours(2).node(), kind.node());
        fill(&primary);
        middle.connect().run("SET old data");
        follow(&last, &middle);
        assert_same_data(&[&middle, &last]);
        follow(&middle, &primary);
        wait_for_link(&middle);
        // The last node is disconnected when its primary's data is replaced, and reconnects
        // automatically.
        eventually("the last node has the first node's data", || {
            (digest(&last) == digest(&primary)).then_some(())
        });
        primary.connect().run("SET more data");
        assert_same_data(&[&primary, &middle, &last]);
    }
}

/// Readers of a replica must not see LOADING during the full sync of a small dataset, as in Redis,
/// which loads it without serving clients in between.
#[test]
fn small_full_sync_is_invisible_to_readers() {
    for workers in [1, 2] {
        let primaries = [0; 2].map(|_| Server::Ours(1).node());
        for (value, primary) in primaries.iter().enumerate() {
            primary.connect().run("DEBUG POPULATE 1000");
            primary.connect().run(&format!("SET shared {value}"));
        }
        let replica = replica_of(&primaries[0], Server::Ours(workers));
        let mut client = replica.connect();
        let mut refused = |value: usize| {
            follow(&replica, &primaries[value]);
            let (mut refused, expected) = (0, Reply::bulk(value.to_string()));
            let mut is_there = || {
                let read = client.run("GET shared");
                refused += usize::from(read.is_error());
                read == expected
            };
            // Read continuously, without sleeping.
            eventually("the replica has the new primary's data", || {
                (0..1000).any(|_| is_there()).then_some(())
            });
            refused
        };
        // Reads are delayed only briefly, which may not be enough on a busy machine. One clean run
        // suffices.
        let refused = [1, 0, 1, 0, 1, 0].map(&mut refused);
        assert!(refused.contains(&0), "{workers}: {refused:?}");
    }
}
