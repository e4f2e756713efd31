//! A node under a container's memory limit: a full cache stays full, correct and within the limit
//! while it writes snapshots, serves replicas and runs scripts.

use std::thread;

use crate::common::append_only::{run_all, wait_for_info, wait_for_rewrite};
use crate::common::cache_client::CacheClient;
use crate::common::cgroup::MemoryLimit;
use crate::common::replication::{
    Server, assert_same_data, config_set, digest, follow, number, syncs, wait_until_caught_up,
};
use crate::common::{Node, Start, eventually};

const MB: u64 = 1 << 20;
const MAXMEMORY: u64 = 48 * MB;
/// The extra memory that the test allows for the writes during one snapshot: copies of the values
/// that they change (7 MB), and the replication log (3 MB).
const BUFFER_BYTES: u64 = 10 * MB;
/// The most anonymous memory that the node may use: the size that the manual says to plan for with
/// this `maxmemory`.
const ANONYMOUS_BYTES_MAX: u64 = MAXMEMORY * 11 / 10 + 16 * MB + BUFFER_BYTES;
/// The memory limit of the test's cgroup. It exceeds the node's anonymous memory, because the
/// cgroup is also charged for kernel memory and for the page cache of the node's files.
const CONTAINER_BYTES: u64 = ANONYMOUS_BYTES_MAX / MB * MB + 16 * MB;

#[test]
#[ignore = "needs root: make test-shipping"]
fn a_full_cache_on_one_worker_survives_snapshots_replicas_and_scripts() {
    check_full_cache(1);
}

#[test]
#[ignore = "needs root: make test-shipping"]
fn a_full_cache_on_four_workers_survives_snapshots_replicas_and_scripts() {
    check_full_cache(4);
}

#[test]
#[ignore = "needs root: make test-shipping"]
fn info_shows_the_container_limit_and_maxmemory_percent_uses_it() {
    for bytes in [200 * MB, 320 * MB] {
        let limit = MemoryLimit::new(bytes);
        let node = limit.apply_to(Start::ringfort(1).option("--maxmemory", "75%")).node();
        assert_eq!(number(&node, "container_memory_limit") as u64, bytes);
        assert_eq!(number(&node, "maxmemory") as u64, bytes / 4 * 3);
        config_set(&node, "maxmemory", "50%");
        assert_eq!(number(&node, "maxmemory") as u64, bytes / 2);
    }
}

/// Regression: a percentage follows the limit of a container that is resized.
#[test]
#[ignore = "needs root: make test-shipping"]
fn maxmemory_percent_follows_a_resized_container() {
    let limit = MemoryLimit::new(320 * MB);
    let node = limit.apply_to(Start::ringfort(4).option("--maxmemory", "75%")).node();
    for bytes in [200 * MB, 400 * MB] {
        limit.resize(bytes);
        eventually("maxmemory follows the limit", || {
            (number(&node, "maxmemory") as u64 == bytes / 4 * 3).then_some(())
        });
        assert_eq!(number(&node, "container_memory_limit") as u64, bytes);
    }
}

/// Regression: loading a collection must not hold its whole serialized form in memory as well.
#[test]
#[ignore = "needs root: make test-shipping"]
fn a_node_with_one_big_hash_restarts_in_one_and_a_half_times_its_size() {
    let start = |workers| Start::ringfort(workers).option("--rdbcompression", "no");
    let source = start(1).on_disk().node();
    let empty_bytes = number(&source, "used_memory");
    let script = "for field = ARGV[1] * 1000, ARGV[1] * 1000 + 999 do \
                  redis.call('HSET', KEYS[1], field, string.rep('x', 900) .. field) end";
    let mut client = source.connect();
    for part in 0..100 {
        assert!(!client.call(&["EVAL", script, "1", "big", &part.to_string()]).is_error());
    }
    let hash_bytes = (number(&source, "used_memory") - empty_bytes) as u64;
    run_all(&mut client, &["SAVE"]);
    let expected = digest(&source);

    for workers in [1, 4] {
        let limit = MemoryLimit::new(hash_bytes * 3 / 2);
        let mut node = limit.apply_to(start(workers).in_directory_of(&source)).node();
        wait_for_info(&node, "loading", "0");
        limit.assert_respected_by(&mut node);
        assert_eq!(digest(&node), expected);
    }
}

/// Regression: a snapshot must not make a full cache evict its keys or refuse writes. Runs a cache
/// workload on a node with `workers` workers in a memory-limited cgroup, during AOF rewrites,
/// BGSAVE and full syncs. Also asserts that it stays within the limit and that its replicas match.
fn check_full_cache(workers: usize) {
    let limit = MemoryLimit::new(CONTAINER_BYTES);
    let start = Server::Ours(workers)
        .start()
        .on_disk()
        .option("--maxmemory", &MAXMEMORY.to_string())
        .option("--maxmemory-policy", "allkeys-lru")
        .option("--repl-backlog-size", "1mb")
        .option("--appendonly", "yes")
        .option("--auto-aof-rewrite-percentage", "0")
        // Compression would take most of a debug build's time.
        .option("--rdbcompression", "no");
    let mut node = limit.apply_to(start).node();
    let replicas = [Server::Ours(workers).node(), Server::Ours(2).node()];
    let mut cache = FullCache::fill(&node);
    let mut admin = node.connect();

    cache.run_during_snapshot("an AOF rewrite", "aof_rewrite_in_progress", || {
        run_all(&mut admin, &["BGREWRITEAOF"]);
    });
    assert_eq!(wait_for_rewrite(&mut admin), "ok");

    cache.run_during_snapshot("a full sync", "rdb_bgsave_in_progress", || {
        follow(&replicas[0], &node);
    });
    wait_until_caught_up(&node, &replicas[0]);

    // The node takes one snapshot at a time, so the rewrite and the second replica have to wait.
    cache.run_during_snapshot("all at once", "rdb_bgsave_in_progress", || {
        run_all(&mut admin, &["BGSAVE", "BGREWRITEAOF"]);
        follow(&replicas[1], &node);
    });
    assert_eq!(wait_for_rewrite(&mut admin), "ok");
    wait_until_caught_up(&node, &replicas[1]);
    wait_for_info(&node, "rdb_bgsave_in_progress", "0");
    assert_eq!(node.info("rdb_last_bgsave_status"), "ok");

    for _ in 0..12 {
        cache.run_round("with live replicas");
        replicas.iter().for_each(|replica| wait_until_caught_up(&node, replica));
    }
    for client in &cache.clients {
        assert!(client.hits > 100 && client.misses > 100, "{} {}", client.hits, client.misses);
    }
    assert_same_data(&[&node, &replicas[0], &replicas[1]]);
    assert_eq!(syncs(&node).full, 2, "a replica had to sync again");
    limit.assert_respected_by(&mut node);
}

struct FullCache<'a> {
    node: &'a Node,
    /// The clients that generate the cache workload: four, so that each worker gets at least one.
    clients: Vec<CacheClient>,
    keys_when_full: i64,
}

impl<'a> FullCache<'a> {
    fn fill(node: &'a Node) -> FullCache<'a> {
        let clients = (1..=4).map(|seed| CacheClient::new(node, seed)).collect();
        let mut cache = FullCache { node, clients, keys_when_full: 0 };
        while number(node, "evicted_keys") < 1_000 {
            cache.on_all_clients(|client| client.write_new_keys(250));
        }
        cache.keys_when_full = cache.keys();
        cache.run_round("before any snapshot");
        cache
    }

    /// Runs the cache workload during a snapshot, and asserts that the cache keeps its keys and
    /// stays within its memory bound. Starts the snapshot with `begin` and holds it open for a
    /// fixed number of writes, so that the two always overlap and buffer use does not depend on the
    /// machine's speed. `in_progress` is the INFO field that is 1 while the snapshot runs, and
    /// `phase` labels failure messages.
    fn run_during_snapshot(&mut self, phase: &str, in_progress: &str, begin: impl FnOnce()) {
        config_set(self.node, "rdb-key-save-delay", "100000000");
        begin();
        eventually(phase, || (number(self.node, in_progress) == 1).then_some(()));
        (0..3).for_each(|_| self.run_round(phase));
        assert_eq!(number(self.node, in_progress), 1, "{phase}: the snapshot has ended");
        config_set(self.node, "rdb-key-save-delay", "0");
        self.run_round(phase);
    }

    fn run_round(&mut self, phase: &str) {
        self.on_all_clients(|client| client.run_mixed(200));
        // The count varies by a few percent with the sizes of the values that are cached.
        let (keys, full) = (self.keys(), self.keys_when_full);
        assert!(keys >= full * 9 / 10, "{phase}: {keys} of {full} keys are left");
        // Total RSS would include some 30 MB of a debug build's code.
        let anonymous = self.node.status_bytes("RssAnon");
        assert!(anonymous <= ANONYMOUS_BYTES_MAX, "{phase}: RssAnon is {} MB", anonymous / MB);
    }

    fn on_all_clients(&mut self, work: fn(&mut CacheClient)) {
        thread::scope(|scope| {
            for client in &mut self.clients {
                scope.spawn(move || work(client));
            }
        });
    }

    fn keys(&self) -> i64 {
        self.node.connect().run("DBSIZE").integer()
    }
}
