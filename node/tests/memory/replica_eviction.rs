//! A replica with `replica-ignore-maxmemory no` evicts by its own policy.

use crate::common::append_only::{assert_survives_a_kill, kill, rewrite, run_all};
use crate::common::replication::{
    Server, assert_same_data, config_set, follow, number, promote, replica_of, syncs,
    wait_for_link, wait_until_caught_up,
};
use crate::common::tracking::{caching, next_invalidation};
use crate::common::{Node, Reply, Start, eventually};

const KEYS: i64 = 3000;
const VALUE_BYTES: i64 = 10_000;

fn evicting(workers: usize, policy: &str) -> Start {
    let start = Server::Ours(workers).start().option("--replica-ignore-maxmemory", "no");
    start.option("--maxmemory-policy", policy).option("--propagation-error-behavior", "panic")
}

fn linked(start: Start, primary: &Node) -> Node {
    let replica = start.node();
    follow(&replica, primary);
    wait_for_link(&replica);
    replica
}

/// Sets the replica's `maxmemory` to its current usage plus a quarter of the data that [`fill`]
/// writes, and returns that limit in bytes.
fn limit(replica: &Node) -> i64 {
    let bytes = number(replica, "mem_counted_for_evict") + KEYS * VALUE_BYTES / 4;
    config_set(replica, "maxmemory", &bytes.to_string());
    bytes
}

/// Writes 30 MB to the primary: 3,000 keys with a TTL, a third of them in transactions.
fn fill(primary: &Node) {
    fill_in_batches(primary, || {});
}

/// Like [`fill`], and calls `after_batch` after every 500 KB.
fn fill_in_batches(primary: &Node, after_batch: impl Fn()) {
    let mut client = primary.connect();
    let value = "v".repeat(VALUE_BYTES as usize);
    for first in (0..KEYS).step_by(50) {
        let keys: Vec<String> = (first..first + 50).map(|number| format!("key:{number}")).collect();
        let mut commands: Vec<_> =
            keys.iter().map(|key| vec!["SETEX", key, "9999", &value]).collect();
        if first % 150 == 0 {
            commands.insert(0, vec!["MULTI"]);
            commands.push(vec!["EXEC"]);
        }
        assert!(!client.pipeline(&commands).iter().any(Reply::is_error));
        after_batch();
    }
}

/// Makes a replica with a volatile policy evict every key that has a TTL, with an idle link: lets
/// it catch up, sets its `maxmemory` to 1, and waits until only `keys_left` keys remain.
fn evict_volatile_keys(primary: &Node, replica: &Node, keys_left: i64) {
    wait_until_caught_up(primary, replica);
    config_set(replica, "maxmemory", "1");
    eventually("the replica evicts", || (keys(replica) == keys_left).then_some(()));
}

fn keys(node: &Node) -> i64 {
    node.connect().run("DBSIZE").integer()
}

/// Regression: a replica that evicts stays within its own `maxmemory` and still applies every write
/// of its primary.
#[test]
fn a_replica_evicts_while_it_applies_the_stream() {
    for workers in [1, 4] {
        let primary = Server::Ours(1).node();
        let replica = linked(evicting(workers, "volatile-lru"), &primary);
        let limit = limit(&replica);
        // A replica that the scheduler has delayed would get megabytes at once, in its buffers.
        fill_in_batches(&primary, || wait_until_caught_up(&primary, &replica));
        run_all(&mut primary.connect(), &["SET last write"]);
        wait_until_caught_up(&primary, &replica);
        assert_eq!(replica.connect().run("GET last"), Reply::bulk("write"));
        eventually("every key is kept or evicted", || {
            (keys(&replica) + number(&replica, "evicted_keys") == KEYS + 1).then_some(())
        });
        assert!(keys(&replica) <= KEYS / 3, "{}", keys(&replica));
        let peak = number(&replica, "used_memory_peak");
        assert!(peak < limit + KEYS * VALUE_BYTES / 4, "a peak of {peak} for a limit of {limit}");
        assert_eq!((syncs(&primary).full, syncs(&primary).partial), (1, 0));
    }
}

#[test]
fn a_sub_replica_gets_the_primarys_stream_without_the_evictions() {
    for workers in [1, 4] {
        let primary = Server::Ours(1).node();
        let replica = linked(evicting(workers, "allkeys-lru"), &primary);
        let sub_replica = replica_of(&replica, Server::Ours(1));
        limit(&replica);
        fill(&primary);
        assert_same_data(&[&primary, &sub_replica]);
        assert!(number(&replica, "evicted_keys") > 0);
    }
}

/// Regression: the replication link must not keep a buffer as large as the largest command, which
/// would displace keys.
#[test]
fn replica_frees_its_input_buffer_after_a_large_write() {
    const BYTES: usize = 32 << 20;
    let primary = Server::Ours(1).node();
    let replica = linked(evicting(1, "allkeys-lru"), &primary);
    let before = number(&replica, "used_memory");
    let mut client = primary.connect();
    assert_eq!(client.call(&["SET", "large", &"v".repeat(BYTES)]), Reply::ok());
    // The backlog drops the large command only when more has followed.
    for _ in 0..3 {
        assert_eq!(client.call(&["SET", "large", &"v".repeat(1 << 20)]), Reply::ok());
    }
    wait_until_caught_up(&primary, &replica);
    eventually("the memory is freed", || {
        (number(&replica, "used_memory") < before + BYTES as i64 / 2).then_some(())
    });
}

#[test]
fn a_replica_that_may_not_evict_keeps_every_write() {
    let primary = Server::Ours(1).node();
    let ignoring = Server::Ours(4).start().option("--maxmemory-policy", "allkeys-lru");
    let replicas = [ignoring, evicting(4, "noeviction")].map(|start| linked(start, &primary));
    replicas.iter().for_each(|replica| config_set(replica, "maxmemory", "1"));
    fill(&primary);
    assert_same_data(&[&primary, &replicas[0], &replicas[1]]);
}

#[test]
fn replica_evictions_notify_trackers_and_subscribers() {
    for workers in [1, 4] {
        let primary = Server::Ours(1).node();
        let replica = linked(evicting(workers, "volatile-lru"), &primary);
        config_set(&replica, "notify-keyspace-events", "Ee");
        run_all(&mut primary.connect(), &["SET key value EX 9999"]);
        wait_until_caught_up(&primary, &replica);
        let (mut tracker, mut subscriber) = (caching(&replica, "", &["key"]), replica.connect());
        subscriber.run("SUBSCRIBE __keyevent@0__:evicted");
        evict_volatile_keys(&primary, &replica, 0);
        assert_eq!(next_invalidation(&mut tracker), "key");
        assert_eq!(subscriber.read().texts()[2], "key");
    }
}

#[test]
fn commands_on_evicted_keys_leave_the_link_up_and_no_stale_keys() {
    for workers in [1, 4] {
        let primary = Server::Ours(1).node();
        let start = evicting(workers, "volatile-lru").option("--appendonly", "yes");
        // A restart has to find the same role and limit.
        let start = start.option("--maxmemory", "10gb").option("--appendfsync", "always");
        let mut replica =
            start.words(&["--replicaof", "127.0.0.1", &primary.port().to_string()]).node();
        wait_for_link(&replica);
        let mut client = primary.connect();
        run_all(&mut client, &["SET source new", "SET destination old", "RPUSH list a b c"]);
        run_all(&mut client, &["XADD stream 1 f v", "XGROUP CREATE stream group 0"]);
        run_all(&mut client, &["EXPIRE source 9999", "EXPIRE list 9999", "EXPIRE stream 9999"]);
        evict_volatile_keys(&primary, &replica, 1);
        assert_eq!(rewrite(&mut replica.connect()), "ok");
        run_all(&mut client, &["RENAME source destination", "LSET list 0 x"]);
        run_all(&mut client, &["MULTI", "RPUSH list d", "LSET list 3 y", "SET kept 1", "EXEC"]);
        run_all(&mut client, &["XREADGROUP GROUP group ann STREAMS stream >", "XSETID stream 9"]);
        run_all(&mut client, &["XCLAIM stream group bob 0 1", "INCR kept"]);
        assert_eq!(client.run("WAITAOF 0 1 0").members()[1], Reply::Integer(1));
        assert_eq!(replica.connect().run("KEYS *").texts(), ["kept"]);
        assert_eq!(replica.connect().run("GET kept"), Reply::bulk("2"));
        assert_eq!(number(&replica, "unexpected_error_replies"), 0);
        assert_eq!((syncs(&primary).full, syncs(&primary).partial), (1, 0));

        // The same commands fail again when they are loaded after a base without their keys.
        drop(primary);
        kill(&mut replica);
        replica.start_again();
        assert_eq!(replica.connect().run("KEYS *").texts(), ["kept"]);
    }
}

#[test]
fn promoted_replica_propagates_its_evictions_to_aof_and_replicas() {
    for workers in [1, 4] {
        let primary = Server::Ours(1).node();
        let start = evicting(workers, "volatile-lru").option("--appendonly", "yes");
        let mut replica = linked(start, &primary);
        let sub_replica = replica_of(&replica, Server::Ours(1));
        run_all(&mut primary.connect(), &["SET counter 100 EX 9999", "SET other 1 EX 9999"]);
        evict_volatile_keys(&primary, &replica, 0);
        config_set(&replica, "maxmemory", "0");
        promote(&replica);
        assert_eq!(replica.connect().run("INCR counter"), Reply::Integer(1));
        assert_same_data(&[&replica, &sub_replica]);
        assert_survives_a_kill(&mut replica);
    }
}

/// Regression: once a replica has evicted keys on its own, the RDB that it saves must store no
/// replication offset, so that a restart does a full sync.
#[test]
fn a_replica_that_has_evicted_does_not_resume_from_its_rdb() {
    let primary = Server::Ours(1).node();
    let replica = linked(evicting(4, "volatile-lru"), &primary);
    let saves_offset = || {
        run_all(&mut replica.connect(), &["SAVE"]);
        let saved = std::fs::read(replica.directory().join("dump.rdb")).unwrap();
        saved.windows(11).any(|bytes| bytes == b"repl-offset")
    };
    assert!(saves_offset());
    run_all(&mut primary.connect(), &["SET evicted 1 EX 9999"]);
    evict_volatile_keys(&primary, &replica, 0);
    assert!(!saves_offset());
}
