//! A primary that returns with less data than a replica is replaced by it, and a node of another
//! group is left alone.

use std::fs;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use crate::common::append_only::{aof_directory, files, kill, run_all, wait_for_info};
use crate::common::replication::{
    Server, Stopped, config_set, follow, number, replica_of, wait_for_link, wait_until_caught_up,
};
use crate::common::sentinel::{
    GROUP, Settings, ask, primary_port, wait_for_switch, wait_until_follows, wait_until_met,
    wait_until_writable, watch,
};
use crate::common::{Client, Node, Reply, Start, eventually};

const OURS: Server = Server::Ours(4);

/// Longer than any test, so that no ordinary failover can happen.
const NEVER_DOWN_MS: u64 = 600_000;

struct Group {
    primary: Node,
    replicas: Vec<Node>,
    sentinels: Vec<Node>,
}

impl Group {
    /// Starts a group with the key `old`. The nodes have configuration files, and save nothing.
    fn start(primary: Start, replicas: &[Server], sentinel: Server, down_after_ms: u64) -> Group {
        let with_file =
            |start: Start| start.configuration("save \"\"\n").keeping_configuration().node();
        let primary = with_file(primary);
        let replicas: Vec<Node> = replicas.iter().map(|kind| with_file(kind.start())).collect();
        for replica in &replicas {
            follow(replica, &primary);
            wait_for_link(replica);
        }
        let settings = Settings { down_after_ms, ..Settings::with_quorum(2) };
        let sentinels = Vec::from([0; 2].map(|_| watch(sentinel, primary.port(), &settings)));
        let group = Group { primary, replicas, sentinels };
        wait_until_met(&group.sentinels(), group.replicas.len());
        for node in group.replicas.iter().chain([&group.primary]).filter(|node| !node.is_redis()) {
            eventually("the node stores that it is monitored", || {
                (fs::read(marker(node)).ok()?.len() > 40).then_some(())
            });
        }
        group.write("SET old value");
        group
    }

    fn sentinels(&self) -> Vec<&Node> {
        self.sentinels.iter().collect()
    }

    fn stop_sentinels(&mut self) {
        for sentinel in &mut self.sentinels {
            assert_eq!(sentinel.connect().run("SENTINEL FLUSHCONFIG"), Reply::ok());
            kill(sentinel);
        }
    }

    fn write(&self, line: &str) {
        run_all(&mut self.primary.connect(), &[line]);
        self.replicas.iter().for_each(|replica| wait_until_caught_up(&self.primary, replica));
    }

    /// Waits until a replica has taken over, and the old primary follows it. Returns that replica.
    fn successor(&self) -> &Node {
        let port = wait_for_switch(&self.sentinels(), self.primary.port());
        wait_until_follows(&self.primary, port);
        self.replicas.iter().find(|replica| replica.port() == port).expect("a replica")
    }

    /// Restarts the primary after `change` has altered its files. A client tries to write at once,
    /// and again until the failover. Asserts that the group keeps `old` and every acknowledged write.
    fn check_restart(&mut self, change: impl FnOnce(&Node)) {
        kill(&mut self.primary);
        change(&self.primary);
        let address = self.primary.address();
        let is_over = AtomicBool::new(false);
        let write = || {
            let mut acknowledged = 0;
            eventually("the failover ends", || {
                let reply = Client::try_connect(address)
                    .and_then(|mut client| client.try_call(&["INCR", "new"]));
                acknowledged += i64::from(matches!(reply, Ok(Reply::Integer(_))));
                is_over.load(Relaxed).then_some(acknowledged)
            })
        };
        let acknowledged = thread::scope(|scope| {
            let writer = scope.spawn(write);
            self.primary.start_again();
            self.successor();
            is_over.store(true, Relaxed);
            writer.join().unwrap()
        });
        assert_eq!(acknowledged, 0);
        assert_has_old(&self.primary);
    }
}

fn marker(node: &Node) -> std::path::PathBuf {
    node.directory().join(format!("sentinel-{}.replid", node.port()))
}

/// Retries, because sentinels disconnect the clients of a node that they reconfigure.
#[track_caller]
fn assert_has_old(node: &Node) {
    let reply =
        eventually("the node answers", || node.try_connect().ok()?.try_call(&["GET", "old"]).ok());
    assert_eq!(reply, Reply::bulk("value"));
}

/// Regression: the replicas must not sync from a primary that has restarted without its data.
#[test]
fn a_primary_that_saves_nothing_is_replaced_after_a_quick_restart() {
    Group::start(OURS.start(), &[OURS; 2], OURS, NEVER_DOWN_MS).check_restart(|_| {});
}

/// Regression: such sentinels never found the replicas, which had no link to the primary.
#[test]
fn sentinels_without_their_state_replace_a_restarted_primary() {
    let mut group = Group::start(OURS.start(), &[OURS; 2], OURS, NEVER_DOWN_MS);
    group.sentinels.clear();
    kill(&mut group.primary);
    group.primary.start_again();
    wait_for_info(&group.primary, "restart_status", "outranked");
    let settings = Settings::with_quorum(2);
    group.sentinels.extend([0; 2].map(|_| watch(OURS, group.primary.port(), &settings)));
    assert_has_old(group.successor());
}

/// Regression: without a replica, its offset did not count the new writes.
#[test]
fn a_primary_that_has_taken_more_writes_than_it_lacks_stays() {
    let mut group = Group::start(OURS.start(), &[OURS], OURS, NEVER_DOWN_MS);
    let stopped = Stopped::stop(&group.replicas[0]);
    kill(&mut group.primary);
    group.primary.start_again();
    wait_for_info(&group.primary, "restart_status", "ok");
    assert_eq!(group.primary.connect().call(&["SET", "new", &"x".repeat(1 << 20)]), Reply::ok());
    for sentinel in &group.sentinels {
        eventually("the sentinel has seen the write", || {
            let cache = ask(sentinel, "INFO-CACHE");
            let of_primary = cache.members()[1].members()[0].members()[1].text();
            (of_primary.contains("db0:keys=1") && of_primary.contains("restart_status"))
                .then_some(())
        });
    }
    drop(stopped);
    wait_for_link(&group.replicas[0]);
    eventually("the replica has the new key", || {
        (group.replicas[0].connect().run("STRLEN new") == Reply::Integer(1 << 20)).then_some(())
    });
    assert_eq!(group.primary.info("role"), "master");
}

/// Whether its first writes wait depends on how soon a sentinel reconnects. The simulation has that.
#[test]
fn a_primary_that_has_lost_its_directory_is_replaced() {
    let mut group = Group::start(OURS.start(), &[OURS], OURS, NEVER_DOWN_MS);
    kill(&mut group.primary);
    fs::remove_file(marker(&group.primary)).unwrap();
    group.primary.start_again();
    assert_has_old(group.successor());
}

#[test]
fn a_primary_with_an_old_aof_is_replaced() {
    let mut group =
        Group::start(OURS.start().option("--appendonly", "yes"), &[OURS], OURS, NEVER_DOWN_MS);
    group.write("SET old outdated");
    let read = |path| (fs::read(&path).unwrap(), path);
    let copies: Vec<_> = files(&aof_directory(&group.primary)).into_iter().map(read).collect();
    group.write("SET old value");
    group.check_restart(|_| {
        copies.iter().for_each(|(content, path)| fs::write(path, content).unwrap())
    });
}

#[test]
fn a_primary_whose_aof_has_more_than_its_replica_stays_the_primary() {
    let mut group =
        Group::start(OURS.start().option("--appendonly", "yes"), &[OURS], OURS, NEVER_DOWN_MS);
    // A wrong password keeps the replica from reconnecting.
    config_set(&group.replicas[0], "masterauth", "wrong");
    run_all(&mut group.primary.connect(), &["CLIENT KILL TYPE replica", "SET new value"]);
    kill(&mut group.primary);
    config_set(&group.replicas[0], "masterauth", "");
    group.primary.start_again();
    wait_for_link(&group.replicas[0]);
    wait_until_writable(&group.primary);
    assert_eq!(group.replicas[0].connect().run("GET new"), Reply::bulk("value"));
    assert!(group.sentinels.iter().all(|sentinel| primary_port(sentinel) == group.primary.port()));
}

/// Regression: hellos advance the replica's offset, although it has no more data.
#[test]
fn an_idle_primary_with_an_aof_stays_the_primary() {
    let mut group =
        Group::start(OURS.start().option("--appendonly", "yes"), &[OURS], OURS, NEVER_DOWN_MS);
    let offset = || number(&group.replicas[0], "master_repl_offset");
    let written = offset();
    eventually("a hello arrives", || (offset() > written).then_some(()));
    let stopped: Vec<_> = group.sentinels.iter().map(Stopped::stop).collect();
    config_set(&group.primary, "repl-ping-replica-period", "3600");
    eventually("the AOF has the offset", || {
        let line = format!("#REPLOFFSET:{}\r\n", number(&group.primary, "master_repl_offset"));
        let has_line = |path| fs::read(path).unwrap().ends_with(line.as_bytes());
        files(&aof_directory(&group.primary)).into_iter().any(has_line).then_some(())
    });
    kill(&mut group.primary);
    drop(stopped);
    group.primary.start_again();
    wait_until_writable(&group.primary);
    assert_eq!(group.primary.info("restart_status"), "ok");
}

/// Regression: sentinels that start after the primary have not seen its restart.
#[test]
fn a_primary_that_restarts_while_its_sentinels_are_down_is_replaced() {
    for keeps_marker in [true, false] {
        let mut group = Group::start(OURS.start(), &[OURS], OURS, NEVER_DOWN_MS);
        group.stop_sentinels();
        kill(&mut group.primary);
        if !keeps_marker {
            fs::remove_file(marker(&group.primary)).unwrap();
        }
        group.primary.start_again();
        if keeps_marker {
            wait_for_info(&group.primary, "restart_status", "outranked");
        } else {
            assert!(group.replicas[0].wait_for_log("its full sync is refused"));
        }
        group.sentinels.iter_mut().for_each(Node::start_again);
        assert_has_old(group.successor());
    }
}

/// Regression: after a vote, a sentinel starts no failover for twice the `failover-timeout`.
#[test]
fn an_earlier_failover_attempt_does_not_outlast_the_protection() {
    let mut group = Group::start(OURS.start(), &[OURS], OURS, NEVER_DOWN_MS);
    let port = group.primary.port();
    let vote = format!("SENTINEL is-master-down-by-addr 127.0.0.1 {port} 1 {}", "a".repeat(40));
    for sentinel in &group.sentinels {
        let patience = format!("SENTINEL SET {GROUP} failover-timeout {NEVER_DOWN_MS}");
        run_all(&mut sentinel.connect(), &[&patience, &vote]);
    }
    group.check_restart(|_| {});
}

/// Regression: the sentinels repeated their REPLICAOF without a pause during the whole load.
#[test]
fn a_former_primary_is_converted_after_its_load() {
    let start = OURS.start().option("--key-load-delay", "1000");
    let mut group = Group::start(start, &[OURS], OURS, 4000);
    run_all(&mut group.primary.connect(), &["DEBUG POPULATE 2000", "SAVE"]);
    kill(&mut group.primary);
    wait_for_switch(&group.sentinels(), group.primary.port());
    group.primary.start_again();
    group.successor();
    for sentinel in &group.sentinels {
        let log = sentinel.log();
        assert!(log.matches("+convert-to-slave").count() < 10, "{log}");
    }
}

/// Regression: restarted sentinels have forgotten the replication IDs from before two failovers.
#[test]
fn a_former_primary_with_a_forgotten_history_is_not_a_stranger() {
    let mut group = Group::start(OURS.start().option("--appendonly", "yes"), &[OURS], OURS, 4000);
    kill(&mut group.primary);
    wait_for_switch(&group.sentinels(), group.primary.port());
    group.stop_sentinels();
    // Each further promotion replaces one of the two IDs.
    let detour = format!("REPLICAOF 127.0.0.1 {}", group.primary.port());
    run_all(&mut group.replicas[0].connect(), &[&detour, "REPLICAOF NO ONE"]);
    group.sentinels.iter_mut().for_each(Node::start_again);
    group.primary.start_again();
    group.successor();
}

#[test]
fn ringfort_nodes_make_redis_sentinels_replace_the_primary() {
    let mut group =
        Group::start(OURS.start(), &[OURS, Server::Redis], Server::Redis, NEVER_DOWN_MS);
    // Two candidates can split the vote, and would retry only after the primary has given up.
    let be_candidate = format!("SENTINEL SET {GROUP} down-after-milliseconds 4000 quorum 1");
    run_all(&mut group.sentinels[0].connect(), &[&be_candidate]);
    group.check_restart(|_| {});
}

#[test]
fn ringfort_sentinels_replace_a_redis_primary() {
    for replica in [OURS, Server::Redis] {
        // With the default delay, a Redis replica waits five seconds for its full sync.
        let mut group = Group::start(Start::redis(), &[replica], OURS, NEVER_DOWN_MS);
        kill(&mut group.primary);
        group.primary.start_again();
        let port = wait_for_switch(&group.sentinels(), group.primary.port());
        assert_eq!(port, group.replicas[0].port());
        assert_has_old(&group.replicas[0]);
    }
}

#[test]
fn an_operator_can_keep_the_restarted_primary() {
    let mut group = Group::start(OURS.start(), &[OURS], OURS, NEVER_DOWN_MS);
    config_set(&group.replicas[0], "replica-priority", "0");
    kill(&mut group.primary);
    let paused = Stopped::stop(&group.sentinels[0]);
    group.primary.start_again();
    wait_for_info(&group.primary, "restart_status", "outranked");
    let mut client = group.primary.connect();
    for line in ["SET new value", "GET old", "PING"] {
        assert!(
            client.run(line).error().starts_with("READONLY This primary has restarted"),
            "{line}"
        );
    }
    run_all(&mut client, &["REPLICAOF NO ONE", "SET new value"]);
    drop(paused);
}

/// Regression: a primary that has become a replica, but restarts with its former role, must accept
/// no writes before the sentinels have corrected it.
#[test]
fn a_former_primary_whose_file_is_outdated_accepts_no_writes() {
    let mut group = Group::start(OURS.start(), &[OURS], OURS, NEVER_DOWN_MS);
    eventually("the failover starts", || {
        (!ask(&group.sentinels[0], "FAILOVER").is_error()).then_some(())
    });
    group.successor();
    group.check_restart(|node| {
        fs::write(node.directory().join("redis.conf"), "save \"\"\n").unwrap()
    });
}

/// Regression: a primary that has been made a replica of its own replica must be replaced, even
/// with a short `down-after-milliseconds`.
#[test]
fn a_primary_that_follows_its_own_replica_is_replaced() {
    let group = Group::start(OURS.start(), &[OURS], OURS, 1000);
    for sentinel in &group.sentinels {
        run_all(&mut sentinel.connect(), &["SENTINEL DEBUG info-period 5000"]);
    }
    follow(&group.primary, &group.replicas[0]);
    wait_until_writable(group.successor());
}

/// Regression: the sentinels must not overwrite another group's primary that has got the address of
/// a dead replica, nor announce themselves there.
#[test]
fn a_stranger_at_the_address_of_a_replica_is_reported_and_left_alone() {
    for kind in [OURS, Server::Redis] {
        let mut group = Group::start(OURS.start(), &[OURS], OURS, NEVER_DOWN_MS);
        for sentinel in &group.sentinels {
            run_all(
                &mut sentinel.connect(),
                &["SENTINEL DEBUG publish-period 100 info-period 100"],
            );
        }
        let stranger = kind.node();
        let _its_replica = replica_of(&stranger, kind);
        run_all(&mut stranger.connect(), &["SET foreign value"]);
        let mut client = stranger.connect();
        kill(&mut group.replicas[0]);
        let take_port = format!("CONFIG SET port {}", group.replicas[0].port());
        eventually("the port is free", || (client.run(&take_port) == Reply::ok()).then_some(()));
        for sentinel in &mut group.sentinels {
            assert!(sentinel.wait_for_log("+stranger slave"));
            eventually("the node is flagged", || {
                ask(sentinel, "REPLICAS")
                    .to_string()
                    .contains("s_down,slave,stranger")
                    .then_some(())
            });
        }
        // An unexpected primary is converted after four hello periods, or eight hellos of both.
        let mut hellos = group.primary.connect();
        run_all(&mut hellos, &["SUBSCRIBE __sentinel__:hello"]);
        (0..30).for_each(|_| drop(hellos.read()));
        assert_eq!(client.run("GET foreign"), Reply::bulk("value"));
        let statistics = client.run("INFO commandstats").text();
        assert!(!statistics.contains("cmdstat_publish") && !statistics.contains("cmdstat_slaveof"));
    }
}

/// Redis does not store its replication ID in an AOF, so this node shows no history.
#[test]
fn a_redis_primary_that_returns_from_its_aof_is_not_a_stranger() {
    let mut group =
        Group::start(Server::Redis.start().option("--appendonly", "yes"), &[OURS], OURS, 4000);
    kill(&mut group.primary);
    wait_for_switch(&group.sentinels(), group.primary.port());
    group.primary.start_again();
    assert_eq!(number(group.successor(), "connected_slaves"), 1);
}
