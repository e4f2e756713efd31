//! A full sync between Ringfort nodes completes at the first attempt, whatever clients write and
//! wherever the link breaks. All values are incompressible.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

use ringfort_tls::testing::CertificateDirectory;

use crate::common::append_only::{kill, wait_for_info};
use crate::common::replication::{
    Server, Writer, assert_same_data, config_set, digest, fill, follow, follow_port,
    info_number_with, link_is_up, number, offset, promote, replica_of, syncs, wait_for_link,
};
use crate::common::throttled_relay::ThrottledRelay;
use crate::common::words::{Word, words};
use crate::common::{Client, Node, Random, Reply, Start, eventually};

const MB: u64 = 1_000_000;
const VALUE_BYTES: usize = 4000;
const LOAD_MODES: [&str; 3] = ["disabled", "on-empty-db", "swapdb"];

/// Random values, and random keys among those that fill a number of bytes.
struct Data {
    random: Random,
    noise: Vec<u8>,
    keys: usize,
}

impl Data {
    fn of(bytes: u64) -> Data {
        let mut random = Random::new(1);
        Data { noise: random.bytes(1 << 20), random, keys: bytes as usize / VALUE_BYTES }
    }

    fn value(&mut self) -> Word {
        self.noise[self.random.below(self.noise.len() - VALUE_BYTES)..][..VALUE_BYTES].to_vec()
    }

    fn key(&mut self) -> String {
        format!("key:{}", self.random.below(self.keys))
    }

    /// Runs `prefix key value` for every key.
    fn write_all(&mut self, node: &Node, prefix: &[&str]) {
        let mut client = node.connect();
        for first in (0..self.keys).step_by(100) {
            let keys = (first..self.keys.min(first + 100)).map(|number| format!("key:{number}"));
            let commands: Vec<_> = keys.map(|key| self.command(prefix, key)).collect();
            run_all(&mut client, &commands);
        }
    }

    /// Runs `prefix key value` for random keys, with values of about `bytes` in total.
    fn write_some(&mut self, client: &mut Client, prefix: &[&str], bytes: u64) {
        let keys: Vec<_> = (0..bytes as usize / VALUE_BYTES).map(|_| self.key()).collect();
        let commands: Vec<_> = keys.into_iter().map(|key| self.command(prefix, key)).collect();
        run_all(client, &commands);
    }

    fn command(&mut self, prefix: &[&str], key: String) -> Vec<Word> {
        prefix.iter().map(|word| Word::from(*word)).chain(words![key, self.value()]).collect()
    }
}

fn run_all(client: &mut Client, commands: &[Vec<Word>]) {
    client.pipeline(commands).iter().for_each(|reply| assert!(!reply.is_error(), "{reply}"));
}

fn filled(start: Start, bytes: u64) -> (Node, Data) {
    let (primary, mut data) = (start.node(), Data::of(bytes));
    data.write_all(&primary, &["SET"]);
    (primary, data)
}

/// Returns a replica with one key of its own, whose full sync has stopped after `bytes`.
fn stalled_replica(start: Start, primary: &Node, bytes: u64) -> (Node, ThrottledRelay) {
    let (replica, relay) = (start.node(), ThrottledRelay::to(primary.port(), bytes));
    replica.connect().run("SET old data");
    follow_port(&replica, relay.port());
    relay.wait_until_used_up();
    (replica, relay)
}

/// Breaks the link, and waits until both ends have noticed.
fn suspend(primary: &Node, replica: &Node, relay: &ThrottledRelay) {
    relay.set_refusing(true);
    relay.cut();
    wait_for_info(primary, "full_syncs_suspended", "1");
    wait_for_info(replica, "full_syncs_suspended", "1");
}

fn assert_synced_once(primary: &Node, replica: &Node) {
    assert_same_data(&[primary, replica]);
    assert_eq!(syncs(primary).full, 1);
    wait_for_info(primary, "full_syncs_in_progress", "0");
}

/// The link carries 4 bytes for every 3 that clients write, as a 40 MB/s link does for 30 MB/s. The
/// ratio holds on a machine of any speed.
#[test]
fn overwrites_at_three_quarters_of_the_link_cost_at_most_five_percent_of_memory() {
    let (primary, mut data) = filled(Server::Ours(4).start(), 400 * MB);
    let (replica, relay) = (Server::Ours(2).node(), ThrottledRelay::to(primary.port(), MB));
    let (before, mut client) = (primary.resident_bytes(), primary.connect());
    follow_port(&replica, relay.port());
    let (mut allowed, mut peak) = (MB, 0);
    while replica.info("full_sync_percent") != "100.00" && !link_is_up(&replica) {
        allowed += 2 * MB;
        relay.allow(allowed);
        data.write_some(&mut client, &["SET"], 3 * MB / 2);
        eventually("the link carries its share", || {
            let has_ended =
                || replica.info("full_sync_percent") == "100.00" || link_is_up(&replica);
            (relay.forwarded() + MB >= allowed || has_ended()).then_some(())
        });
        peak = peak.max(primary.resident_bytes());
    }
    relay.allow(u64::MAX);
    assert!(offset(&primary) > 300 << 20, "the log must exceed the default output limit");
    assert!(peak <= before + before / 20, "from {before} to {peak} bytes");
    assert_synced_once(&primary, &replica);
}

/// Regression: the log of APPENDs took most of a slow link, so the replica had to buffer more than
/// the data's size before the snapshot ended.
#[test]
fn the_snapshot_ends_before_the_replica_has_buffered_as_much_log() {
    let (primary, mut data) = filled(Server::Ours(4).start(), 100 * MB);
    let (replica, relay) = stalled_replica(Server::Ours(2).start(), &primary, MB);
    let mut client = primary.connect();
    data.keys = 1000;
    (0..150).for_each(|_| data.write_some(&mut client, &["APPEND"], MB));
    let has_ended = || replica.info("full_sync_percent") == "100.00" || link_is_up(&replica);
    let mut allowed = MB;
    while !has_ended() {
        assert!(allowed < 200 * MB, "the snapshot is at {} %", replica.info("full_sync_percent"));
        allowed += MB / 2;
        relay.allow(allowed);
        eventually("the link carries its share", || {
            (relay.forwarded() >= allowed || has_ended()).then_some(())
        });
    }
    relay.allow(u64::MAX);
    assert_synced_once(&primary, &replica);
}

#[test]
fn a_link_that_drops_at_three_quarters_sends_little_twice() {
    let (primary, _) = filled(Server::Ours(4).start(), 400 * MB);
    let (replica, relay) = stalled_replica(Server::Ours(2).start(), &primary, 300 * MB);
    for node in [&primary, &replica] {
        eventually("the progress is about 75 %", || {
            let percent: f64 = node.info("full_sync_percent").parse().unwrap();
            (72.0..78.0).contains(&percent).then_some(())
        });
    }
    relay.cut();
    relay.allow(u64::MAX);
    assert_synced_once(&primary, &replica);
    let sent = number(&primary, "total_net_repl_output_bytes") as u64;
    assert!((400 * MB..=420 * MB).contains(&sent), "{sent} bytes were sent");
    assert_eq!([&primary, &replica].map(|node| number(node, "full_sync_resumes")), [1, 1]);
}

/// Syncs 40 MB, written with `fill`, over a 20 MB/s link that drops once. Meanwhile a client runs
/// `write` as fast as it can, for up to twice the output limit, and runs `midway` once.
fn check_sync_under_load(load: &str, fill: &[&str], write: &[&str], midway: &[&str]) {
    let limit = ["--client-output-buffer-limit", "replica", "24mb", "0", "0"];
    let start = Server::Ours(4).start().words(&limit).option("--save", "3600 1");
    let (primary, mut data) = (start.node(), Data::of(40 * MB));
    data.write_all(&primary, fill);
    let start = Server::Ours(2).start().option("--repl-diskless-load", load);
    let start = start.option("--replica-full-sync-buffer-limit", "2mb");
    let (replica, relay) = stalled_replica(start, &primary, MB);
    let mut client = primary.connect();
    data.write_some(&mut client, write, 2 * MB);
    relay.cut();
    relay.limit_rate(20 * MB);
    relay.allow(u64::MAX);
    midway.iter().for_each(|line| assert!(!client.run(line).is_error()));
    for _ in 0..100 {
        // The node's throttle acts earlier, but not while the whole machine stalls.
        eventually("the link keeps up", || {
            (info_number_with(&mut client, "replication_log_bytes") < 20 << 20).then_some(())
        });
        data.write_some(&mut client, write, MB / 2);
    }
    assert_synced_once(&primary, &replica);
}

#[test]
fn a_sync_completes_during_overwrites_with_a_file() {
    check_sync_under_load("disabled", &["SET"], &["SET"], &[]);
}

#[test]
fn a_sync_completes_during_overwrites_without_a_file() {
    check_sync_under_load("swapdb", &["SET"], &["SET"], &[]);
}

#[test]
fn a_sync_completes_during_appends() {
    check_sync_under_load("disabled", &["SET"], &["APPEND"], &[]);
}

#[test]
fn a_sync_completes_during_writes_to_one_large_hash() {
    check_sync_under_load("swapdb", &["HSET", "hash"], &["HSET", "hash"], &[]);
}

#[test]
fn a_sync_completes_across_flushall() {
    check_sync_under_load("disabled", &["SET"], &["SET"], &["FLUSHALL ASYNC"]);
}

#[test]
fn a_sync_completes_across_swapdb() {
    check_sync_under_load("swapdb", &["SET"], &["SET"], &["SWAPDB 0 1"]);
}

#[test]
fn a_sync_completes_while_the_primary_evicts() {
    let (primary, mut data) = filled(Server::Ours(4).start(), 60 * MB);
    config_set(&primary, "maxmemory-policy", "allkeys-random");
    config_set(&primary, "maxmemory", &primary.info("mem_counted_for_evict"));
    let (replica, relay) = stalled_replica(Server::Ours(4).start(), &primary, MB);
    data.keys *= 10;
    (0..60).for_each(|_| data.write_some(&mut primary.connect(), &["SET"], MB / 2));
    assert!(number(&primary, "evicted_keys") > 1000);
    assert!(number(&primary, "snapshot_handed_over_bytes") < MB as i64);
    relay.allow(u64::MAX);
    wait_for_link(&replica);
    config_set(&primary, "maxmemory", "0");
    assert_synced_once(&primary, &replica);
}

#[test]
fn a_sync_survives_many_drops_during_random_commands() {
    for (seed, load) in (0..).zip(LOAD_MODES) {
        let (primary, _) = filled(Server::Ours(4).start(), 20 * MB);
        fill(&primary);
        let (writer, mut random) = (Writer::start(&primary, seed), Random::new(seed));
        let start = Server::Ours(3).start().option("--repl-diskless-load", load);
        let (replica, relay) = stalled_replica(start, &primary, 100_000);
        for round in 0..10 {
            writer.wait_for_more(100);
            match round % 2 {
                0 => relay.cut(),
                _ => relay.cut_without_telling_the_server(),
            }
            relay.allow(relay.forwarded() + 1000 + random.below(200_000) as u64);
            relay.wait_until_used_up();
        }
        relay.allow(u64::MAX);
        wait_for_link(&replica);
        writer.stop();
        assert_synced_once(&primary, &replica);
        assert!(number(&primary, "full_sync_resumes") > 0);
    }
}

#[test]
fn a_sync_resumes_over_tls() {
    let directory = CertificateDirectory::create();
    let start = || Server::Ours(2).start().with_tls(&directory);
    let (primary, _) = filled(start(), 20 * MB);
    let (replica, relay) = stalled_replica(start(), &primary, 10 * MB);
    relay.cut();
    relay.allow(u64::MAX);
    assert_synced_once(&primary, &replica);
    assert_eq!(number(&primary, "full_sync_resumes"), 1);
}

/// Regression: a reply of the handshake that arrived in parts hung the replica's worker.
#[test]
fn a_handshake_may_arrive_byte_by_byte() {
    let (primary, _) = filled(Server::Ours(1).start(), MB);
    let (replica, relay) = stalled_replica(Server::Ours(1).start(), &primary, 1);
    for bytes in 2..200 {
        relay.allow(bytes);
        relay.wait_until_used_up();
        assert_eq!(replica.connect().run("PING").text(), "PONG");
    }
    relay.allow(u64::MAX);
    assert_synced_once(&primary, &replica);
}

/// Starts a sync of 60 MB to two replicas that share a snapshot. The first stops after 10 MB.
fn two_replicas(second: Server) -> (Node, Data, [Node; 2], ThrottledRelay) {
    let (primary, data) = filled(Server::Ours(4).start(), 60 * MB);
    config_set(&primary, "repl-diskless-sync-delay", "1000");
    config_set(&primary, "repl-diskless-sync-max-replicas", "2");
    let second = second.node();
    follow(&second, &primary);
    let (first, relay) = stalled_replica(Server::Ours(2).start(), &primary, 10 * MB);
    config_set(&primary, "repl-diskless-sync-delay", "0");
    (primary, data, [first, second], relay)
}

#[test]
fn one_of_the_replicas_of_a_snapshot_resumes() {
    for kind in [Server::Ours(1), Server::Redis] {
        let (primary, mut data, [first, second], relay) = two_replicas(kind);
        data.write_some(&mut primary.connect(), &["SET"], MB);
        relay.cut();
        relay.allow(u64::MAX);
        assert_same_data(&[&primary, &first, &second]);
        assert_eq!((syncs(&primary).full, number(&primary, "snapshot_cuts")), (2, 1));
    }
}

#[test]
fn a_stalled_replica_does_not_stall_the_others() {
    let (primary, _, [first, second], relay) = two_replicas(Server::Ours(1));
    config_set(&primary, "repl-timeout", "1000");
    assert_same_data(&[&primary, &second]);
    relay.allow(u64::MAX);
    assert_same_data(&[&primary, &first]);
}

#[test]
fn a_stalled_replica_does_not_delay_the_next_snapshot_for_long() {
    let (primary, _) = filled(Server::Ours(2).start().option("--repl-timeout", "1000"), 60 * MB);
    let _stalled = stalled_replica(Server::Ours(1).start(), &primary, MB);
    assert_same_data(&[&primary, &replica_of(&primary, Server::Ours(1))]);
}

#[test]
fn a_suspended_sync_yields_to_a_save_and_starts_again() {
    for command in ["SAVE", "BGSAVE", "BGREWRITEAOF"] {
        let (primary, _) = filled(Server::Ours(2).start(), 30 * MB);
        let (replica, relay) = stalled_replica(Server::Ours(1).start(), &primary, MB);
        suspend(&primary, &replica, &relay);
        let reply = primary.connect().run(command).text();
        assert!(reply == "OK" || reply.ends_with("started"), "{command}: {reply}");
        relay.allow(u64::MAX);
        relay.set_refusing(false);
        assert_same_data(&[&primary, &replica]);
        assert_eq!(syncs(&primary).full, 2);
    }
}

#[test]
fn a_sync_resumes_after_its_link_has_gone_silent() {
    let (primary, _) = filled(Server::Ours(2).start(), 30 * MB);
    config_set(&primary, "repl-timeout", "3");
    let (replica, relay) = stalled_replica(Server::Ours(1).start(), &primary, MB);
    wait_for_info(&primary, "full_syncs_suspended", "1");
    config_set(&primary, "repl-timeout", "1000");
    relay.cut();
    relay.allow(u64::MAX);
    assert_synced_once(&primary, &replica);
}

#[test]
fn a_suspended_sync_ends_at_the_timeout_or_the_output_limit() {
    let limit = "client-output-buffer-limit";
    for (name, value) in
        [("repl-timeout", "1"), (limit, "replica 2mb 0 0"), (limit, "replica 0 2mb 1")]
    {
        let (primary, mut data) = filled(Server::Ours(2).start(), 30 * MB);
        config_set(&primary, "repl-timeout", "1000");
        let (replica, relay) = stalled_replica(Server::Ours(1).start(), &primary, MB);
        suspend(&primary, &replica, &relay);
        data.write_some(&mut primary.connect(), &["SET"], 3 * MB);
        config_set(&primary, name, value);
        wait_for_info(&primary, "full_syncs_in_progress", "0");
        wait_for_info(&primary, "rdb_bgsave_in_progress", "0");
    }
}

#[test]
fn a_replica_with_a_suspended_sync_serves_its_old_data_and_can_be_promoted() {
    for load in LOAD_MODES {
        let (primary, _) = filled(Server::Ours(2).start(), 30 * MB);
        let start = Server::Ours(2).start().option("--repl-diskless-load", load);
        let (replica, relay) = stalled_replica(start, &primary, 10 * MB);
        suspend(&primary, &replica, &relay);
        assert_eq!(replica.connect().run("KEYS *").texts(), ["old"]);
        promote(&replica);
        assert_eq!(replica.connect().run("KEYS *").texts(), ["old"]);
        assert_eq!(replica.info("full_syncs_in_progress"), "0");
    }
}

#[test]
fn a_replica_that_leaves_frees_the_snapshot_at_once() {
    let (primary, _) = filled(Server::Ours(2).start().option("--repl-timeout", "1000"), 30 * MB);
    let (replica, _relay) = stalled_replica(Server::Ours(1).start(), &primary, MB);
    promote(&replica);
    wait_for_info(&primary, "rdb_bgsave_in_progress", "0");
    assert_eq!(primary.info("full_syncs_in_progress"), "0");
}

#[test]
fn a_restart_of_either_end_leads_to_a_new_sync() {
    for restarts_primary in [true, false] {
        let (mut primary, _) = filled(Server::Ours(2).start(), 30 * MB);
        config_set(&primary, "repl-timeout", "1000");
        let (mut replica, relay) = stalled_replica(Server::Ours(1).start(), &primary, MB);
        suspend(&primary, &replica, &relay);
        let restarted = if restarts_primary { &mut primary } else { &mut replica };
        kill(restarted);
        restarted.start_again();
        relay.allow(u64::MAX);
        relay.set_refusing(false);
        replica.connect().call(&["REPLICAOF", "127.0.0.1", &relay.port().to_string()]);
        assert_same_data(&[&primary, &replica]);
        assert_eq!(number(&replica, "full_sync_resumes"), 0);
    }
}

#[test]
fn a_damaged_stream_is_reported_and_leaves_the_old_data() {
    // The first byte hits the log, which has priority, and the second the snapshot.
    for (load, damaged) in [("disabled", 12 * MB), ("swapdb", 12 * MB), ("swapdb", 35 * MB)] {
        let (primary, mut data) = filled(Server::Ours(2).start(), 40 * MB);
        let start = Server::Ours(2).start().option("--repl-diskless-load", load);
        let (replica, relay) = stalled_replica(start, &primary, MB);
        data.write_some(&mut primary.connect(), &["SET"], 12 * MB);
        relay.damage_byte(damaged);
        relay.set_refusing(true);
        relay.allow(u64::MAX);
        eventually("the replica reports the damage", || {
            (!replica.info("primary_link_last_fault").is_empty()).then_some(())
        });
        assert_eq!(replica.connect().run("KEYS *").texts(), ["old"]);
        relay.set_refusing(false);
        assert_same_data(&[&primary, &replica]);
    }
}

/// Returns a primary that has overwritten about half of its keys while the sync of the replica was
/// stalled, so that the snapshot omits them.
fn sync_with_omitted_keys(replica: Start) -> (Node, Node, ThrottledRelay) {
    let (primary, mut data) = filled(Server::Ours(4).start(), 40 * MB);
    let (replica, relay) = stalled_replica(replica, &primary, MB);
    (0..30).for_each(|_| data.write_some(&mut primary.connect(), &["SET"], MB));
    (primary, replica, relay)
}

#[test]
fn clients_of_the_replica_never_see_the_omitted_keys_missing() {
    for load in ["disabled", "swapdb"] {
        let start = Server::Ours(4).start().option("--repl-diskless-load", load);
        let (primary, replica, relay) = sync_with_omitted_keys(start);
        let (keys, is_done) = (primary.connect().run("DBSIZE"), AtomicBool::new(false));
        thread::scope(|scope| {
            let mut client = replica.connect();
            let (keys, is_done) = (&keys, &is_done);
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    match client.run("DBSIZE") {
                        Reply::Error(text) => assert!(text.starts_with("LOADING"), "{text}"),
                        size => assert!(size == Reply::Integer(1) || size == *keys, "{size}"),
                    }
                }
            });
            relay.allow(u64::MAX);
            wait_for_link(&replica);
            is_done.store(true, Relaxed);
        });
        assert!(number(&replica, "rdb_last_load_keys_loaded") < keys.integer() * 3 / 4);
        assert_synced_once(&primary, &replica);
    }
}

#[test]
fn a_snapshot_with_omitted_keys_is_never_kept_as_a_file() {
    for appendonly in ["no", "yes"] {
        let start = Server::Ours(2).start().option("--appendonly", appendonly);
        let (primary, mut replica, relay) = sync_with_omitted_keys(start);
        let counter = if appendonly == "yes" { "aof_rewrites" } else { "rdb_saves" };
        let before = number(&replica, counter);
        relay.allow(u64::MAX);
        assert_synced_once(&primary, &replica);
        eventually("the replica stores its data", || {
            let is_stored = number(&replica, counter) > before;
            (is_stored && replica.info("aof_rewrite_in_progress") == "0").then_some(())
        });
        kill(&mut replica);
        replica.start_again();
        assert_eq!(digest(&replica), digest(&primary));
    }
}

#[test]
fn a_flush_that_a_script_keeps_out_of_the_log_omits_no_keys() {
    let (primary, data) = filled(Server::Ours(2).start(), 30 * MB);
    let (replica, relay) = stalled_replica(Server::Ours(1).start(), &primary, MB);
    let script = "redis.set_repl(redis.REPL_NONE) return redis.call('FLUSHDB')";
    assert_eq!(primary.connect().call(&["EVAL", script, "0"]), Reply::ok());
    relay.allow(u64::MAX);
    wait_for_link(&replica);
    assert_eq!(replica.connect().run("DBSIZE").integer(), data.keys as i64);
}

#[test]
fn a_replica_discards_a_snapshot_that_the_log_cannot_complete() {
    let start = Server::Ours(2).start().option("--databases", "2");
    let (primary, replica, relay) = sync_with_omitted_keys(start);
    let mut client = primary.connect();
    ["SELECT 5", "SET a b", "DEL a"].iter().for_each(|line| drop(client.run(line)));
    relay.allow(u64::MAX);
    eventually("the replica reports the log", || {
        replica.info("primary_link_last_fault").contains("SELECT 5").then_some(())
    });
    assert_same_data(&[&primary, &replica]);
    assert_eq!(syncs(&primary).full, 2);
}

#[test]
fn a_replica_that_cannot_write_its_buffer_uses_memory() {
    let (primary, mut data) = filled(Server::Ours(2).start(), 30 * MB);
    let start = Server::Ours(2).start().option("--repl-diskless-load", "swapdb");
    let start = start.option("--replica-full-sync-buffer-limit", "1mb");
    let (replica, relay) = stalled_replica(start, &primary, MB);
    std::fs::remove_dir_all(replica.directory()).unwrap();
    (0..10).for_each(|_| data.write_some(&mut primary.connect(), &["SET"], MB));
    relay.allow(u64::MAX);
    assert_synced_once(&primary, &replica);
    assert!(replica.log().contains("Cannot buffer the replication stream on disk"));
}

#[test]
fn a_link_that_drops_during_the_load_needs_no_second_sync() {
    let start = Server::Ours(2).start().option("--key-load-delay", "1000000");
    let (primary, replica, relay) = sync_with_omitted_keys(start);
    relay.allow(u64::MAX);
    wait_for_info(&replica, "loading", "1");
    relay.cut();
    Data::of(40 * MB).write_some(&mut primary.connect(), &["SET"], 5 * MB);
    wait_for_info(&replica, "full_sync_resumes", "1");
    assert_eq!(primary.connect().run("WAIT 1 10"), Reply::Integer(0));
    config_set(&replica, "key-load-delay", "0");
    assert_synced_once(&primary, &replica);
}

#[test]
fn a_replica_finishes_its_load_without_the_primary() {
    let start = Server::Ours(2).start().option("--key-load-delay", "1000000");
    let (mut primary, replica, relay) = sync_with_omitted_keys(start);
    relay.allow(u64::MAX);
    wait_for_info(&replica, "loading", "1");
    let expected = digest(&primary);
    kill(&mut primary);
    config_set(&replica, "key-load-delay", "0");
    wait_for_info(&replica, "loading", "0");
    promote(&replica);
    assert_eq!(digest(&replica), expected);
}

#[test]
fn a_chained_replica_resumes_from_a_replica() {
    let (primary, mut data) = filled(Server::Ours(2).start(), 30 * MB);
    let middle = replica_of(&primary, Server::Ours(4));
    let (last, relay) = stalled_replica(Server::Ours(2).start(), &middle, MB);
    let mut client = primary.connect();
    data.write_some(&mut client, &["SET"], 2 * MB);
    client.run("SELECT 3");
    relay.cut();
    data.write_some(&mut client, &["SET"], 2 * MB);
    relay.allow(u64::MAX);
    assert_same_data(&[&primary, &middle, &last]);
    assert_eq!(syncs(&middle).full, 1);
}

#[test]
fn either_end_can_decline_the_interleaved_sync() {
    let plain = ["--repl-interleaved-sync", "no", "--repl-rdb-channel", "no"];
    for (primary, replica) in [(&plain[..], &[][..]), (&[], &plain)] {
        let (primary, _) = filled(Server::Ours(2).start().words(primary), 30 * MB);
        let (replica, relay) =
            stalled_replica(Server::Ours(2).start().words(replica), &primary, MB);
        relay.cut();
        relay.allow(u64::MAX);
        assert_same_data(&[&primary, &replica]);
        assert_eq!((syncs(&primary).full, number(&primary, "full_sync_resumes")), (2, 0));
    }
}

/// The link is much slower than the writer. `repl-throttling-enabled` applies after the sync.
#[test]
fn writers_wait_for_a_slow_link_instead_of_losing_the_replica() {
    for is_during_sync in [true, false] {
        let limit = ["--client-output-buffer-limit", "replica", "0", "4mb", "1000"];
        let (primary, mut data) = filled(Server::Ours(2).start().words(&limit), 20 * MB);
        let (replica, relay) = stalled_replica(Server::Ours(1).start(), &primary, MB);
        if !is_during_sync {
            config_set(&primary, "repl-throttling-enabled", "yes");
            relay.allow(u64::MAX);
            wait_for_link(&replica);
        }
        relay.limit_rate(4 * MB);
        relay.allow(u64::MAX);
        let mut client = primary.connect();
        eventually("a write is delayed", || {
            data.write_some(&mut client, &["SET"], MB);
            (number(&primary, "replication_throttled_writes") > 0).then_some(())
        });
        relay.limit_rate(1000 * MB);
        assert_synced_once(&primary, &replica);
    }
}
