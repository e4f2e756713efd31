//! Atomic slot migration (CLUSTER MIGRATESLOTS) while clients use the slots and nodes fail.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::cluster::{
    Application, OURS, begin_move, cluster, id, is_primary, meet, member, outcome, replicate,
    wait_until_no_migration, wait_until_primary, wait_until_replica_of, wait_until_settled,
};
use crate::common::replication::{
    Server, Stopped, assert_same_data, config_set, syncs, wait_until_caught_up,
};
use crate::common::{Client, Node, Reply, eventually};

fn move_slots(from: &Node, to: &Node, first: u16, last: u16) {
    begin_move(from, to, first, last);
    assert_eq!(outcome(from), ("success".to_owned(), String::new()));
}

fn keys_in_all(nodes: &[&Node]) -> i64 {
    nodes.iter().map(|node| node.connect().run("DBSIZE").integer()).sum()
}

/// A client that follows MOVED redirections and retries on TRYAGAIN.
struct Follower(Client);

impl Follower {
    fn of(node: &Node) -> Follower {
        Follower(node.connect())
    }

    /// Runs `commands` in a transaction, retrying after redirections, and returns their replies.
    fn transaction(&mut self, commands: &[&str]) -> Vec<Reply> {
        loop {
            let begun = self.0.run("MULTI");
            assert_eq!(begun, Reply::ok());
            let queued: Vec<Reply> = commands.iter().map(|command| self.0.run(command)).collect();
            let done = self.0.run("EXEC");
            match queued.iter().chain([&done]).find(|reply| reply.is_error()) {
                None => return done.members().to_vec(),
                Some(refused) => self.follow(refused.error()),
            }
        }
    }

    fn run(&mut self, command: &str) -> Reply {
        loop {
            match self.0.run(command) {
                refused if refused.is_error() => self.follow(refused.error()),
                reply => return reply,
            }
        }
    }

    fn follow(&mut self, refused: &str) {
        if let Some(moved) = refused.strip_prefix("MOVED ") {
            let address = moved.split(' ').nth(1).expect("an address");
            self.0 = Client::connect(address.parse().expect("an address"));
        } else {
            assert!(refused.starts_with("TRYAGAIN"), "{refused}");
        }
    }
}

#[test]
fn slots_migrate_back_and_forth_under_load() {
    let nodes = cluster(&[Server::Ours(2), Server::Ours(3), OURS], &[]);
    let mut application = Application::start(&nodes[0], 0);
    let stops = Arc::new(AtomicBool::new(false));
    // All these keys are in slot 3300.
    let writers: Vec<_> = (0..2)
        .map(|number| {
            let (mut client, stops) = (Follower::of(&nodes[0]), Arc::clone(&stops));
            thread::spawn(move || {
                let mut done = 0;
                while !stops.load(Relaxed) {
                    let replies = client.transaction(&[
                        &format!("INCR {{b}}count:{number}"),
                        &format!("RPUSH {{b}}list:{number} {done}"),
                        &format!("XADD {{b}}stream:{number} * number {done}"),
                    ]);
                    done += 1;
                    assert_eq!(replies[..2], [Reply::Integer(done), Reply::Integer(done)]);
                    client.run(&format!("RPUSH {{b}}queue {number}:{done}"));
                }
                done
            })
        })
        .collect();
    let mut waiter = Follower::of(&nodes[0]);
    let waiter = thread::spawn(move || {
        let mut taken: BTreeMap<String, i64> = BTreeMap::new();
        loop {
            let element = waiter.run("BLPOP {b}queue 0").texts()[1].clone();
            if element == "end" {
                return taken;
            }
            let (writer, number) = element.split_once(':').expect("two parts");
            // Each element arrives once, in order.
            let last = taken.insert(writer.to_owned(), number.parse().unwrap()).unwrap_or(0);
            assert_eq!(number, (last + 1).to_string());
        }
    });
    for round in 0..6 {
        let (from, to) = (&nodes[round % 2], &nodes[1 - round % 2]);
        move_slots(from, to, 0, 5000);
        application.wait_for_more();
    }
    move_slots(&nodes[2], &nodes[1], 12000, 16383);
    move_slots(&nodes[0], &nodes[2], 3300, 3300);
    stops.store(true, Relaxed);
    let done: Vec<i64> = writers.into_iter().map(|writer| writer.join().unwrap()).collect();
    let mut client = Follower::of(&nodes[0]);
    client.run("RPUSH {b}queue end");
    let taken = waiter.join().unwrap();
    for (number, done) in done.into_iter().enumerate() {
        assert!(done > 0);
        assert_eq!(taken[&number.to_string()], done);
        for command in ["GET {b}count", "LLEN {b}list", "XLEN {b}stream"] {
            assert_eq!(client.run(&format!("{command}:{number}")).number(), done, "{command}");
        }
    }
    application.assert_confirmed_writes_survive();
}

/// Regression: EXEC fails if the slot of a watched key has been on another node, even if that node
/// has deleted the key again. Watches in other slots stay valid.
#[test]
fn watch_notices_a_slot_that_leaves_and_returns() {
    let nodes = cluster(&[Server::Ours(2), OURS], &[]);
    // The keys with the tag are in slot 3300, and `bar` is in slot 5061.
    let cases = [("{b}created", true), ("{b}deleted", true), ("bar", false)];
    let watchers = cases.map(|(key, _)| {
        let mut watcher = nodes[0].connect();
        assert_eq!(watcher.call(&["WATCH", key]), Reply::ok());
        watcher
    });
    let mut writer = Follower::of(&nodes[0]);
    move_slots(&nodes[0], &nodes[1], 3300, 3300);
    assert_eq!(writer.run("MSET {b}created theirs {b}deleted theirs"), Reply::ok());
    assert_eq!(writer.run("DEL {b}deleted"), Reply::Integer(1));
    move_slots(&nodes[1], &nodes[0], 3300, 3300);
    let mut reader = nodes[0].connect();
    eventually("the slot returns", || {
        (reader.run("GET {b}created") == Reply::bulk("theirs")).then_some(())
    });

    for (mut watcher, (key, is_aborted)) in watchers.into_iter().zip(cases) {
        // Its worker may install the new slot map later than the reader's.
        eventually("the key is served", || (!watcher.call(&["GET", key]).is_error()).then_some(()));
        assert_eq!(watcher.run("MULTI"), Reply::ok());
        assert_eq!(watcher.call(&["SET", key, "mine"]).text(), "QUEUED");
        assert_eq!(watcher.run("EXEC") == Reply::NullArray, is_aborted, "{key}");
    }
}

/// CLUSTER MIGRATESLOTS rejects invalid requests immediately, with Valkey's errors. Its OK does not
/// guarantee success; GETSLOTMIGRATIONS lists each accepted migration and its state on the source
/// and the target.
#[test]
fn migrations_are_listed_and_validated_like_valkey() {
    let nodes = cluster(&[OURS, OURS, Server::Redis], &[]);
    let [from, to, redis] = [&nodes[0], &nodes[1], &nodes[2]].map(id);
    let mut client = nodes[0].connect();
    for (line, text) in [
        ("SLOTSRANGE 0 x NODE x", "ERR Invalid or out of range slot"),
        ("SLOTSRANGE 0", "ERR No end slot for final slot range"),
        ("SLOTSRANGE 0 1", "ERR syntax error"),
        ("SLOTSRANGE 1 0 NODE x", "ERR Start slot number 1 is greater than end slot number 0."),
        ("SLOTSRANGE 0 3 2 5 NODE x", "ERR Slot range 2-5 overlaps with previous range 0-3."),
        ("SLOTSRANGE 0 6000 NODE x", "ERR Requested slots span multiple shards"),
        ("SLOTSRANGE 6000 6000 NODE x", "ERR Slots are not served by this node."),
        ("SLOTSRANGE NODE x y", "ERR No slot ranges specified"),
        ("SLOTSRANGE 0 0 NODE x", "ERR Invalid node name: x"),
        (
            &format!("SLOTSRANGE 0 0 NODE {}", "0".repeat(40)),
            &format!("ERR Unknown node name: {}", "0".repeat(40)),
        ),
        (&format!("SLOTSRANGE 0 0 NODE {from}"), "ERR Target node can not be this node."),
        (
            &format!("SLOTSRANGE 0 0 NODE {to} SLOTSRANGE 0 1 NODE {to}"),
            "ERR Slot ranges in migrations overlap",
        ),
        (
            &format!("SLOTSRANGE 0 0 NODE {redis}"),
            "ERR The target is not a Ringfort node; move the slots key by key, for example with redis-cli --cluster reshard",
        ),
    ] {
        assert_eq!(client.run(&format!("CLUSTER MIGRATESLOTS {line}")).error(), text, "{line}");
    }
    assert_eq!(client.run("CLUSTER CANCELSLOTMIGRATIONS").error(), "ERR No migrations ongoing");
    assert_eq!(client.run("CLUSTER GETSLOTMIGRATIONS").members().len(), 0);

    let order =
        format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 9 20 20 NODE {to} SLOTSRANGE 30 30 NODE {to}");
    assert_eq!(client.run(&order), Reply::ok());
    let moves = eventually("both migrations have succeeded", || {
        let moves = client.run("CLUSTER GETSLOTMIGRATIONS").members().to_vec();
        moves.iter().all(|each| each.field("state").text() == "success").then_some(moves)
    });
    let ranges: Vec<String> = moves.iter().map(|each| each.field("slot_ranges").text()).collect();
    assert_eq!(ranges, ["30-30", "0-9 20-20"]);
    let theirs = nodes[1].connect().run("CLUSTER GETSLOTMIGRATIONS");
    for (ours, theirs) in moves.iter().zip(theirs.members()) {
        assert_eq!(ours.field("name"), theirs.field("name"));
        assert_eq!(ours.field("operation").text(), "EXPORT");
        assert_eq!(theirs.field("operation").text(), "IMPORT");
        assert_eq!(theirs.field("source_node").text(), from);
        assert_eq!(theirs.field("target_node").text(), to);
    }
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
}

/// Writes `keys` keys, rounded up to a multiple of 1,000, to slot 3300, so that a migration takes a
/// while.
fn fill(node: &Node, keys: usize) {
    let mut client = node.connect();
    for first in (0..keys).step_by(1000) {
        let commands = (first..first + 1000).map(|number| {
            ["SET".to_owned(), format!("{{b}}key:{number}"), format!("value {number}")].to_vec()
        });
        let replies = client.pipeline(&commands.collect::<Vec<_>>());
        assert_eq!(replies.iter().find(|reply| **reply != Reply::ok()), None);
    }
}

#[test]
fn cancelled_or_flushed_migration_leaves_no_trace() {
    let nodes = cluster(&[OURS, OURS], &[]);
    let (from, to) = (&nodes[0], &nodes[1]);
    const KEYS: usize = 60_000;
    fill(from, KEYS);
    to.connect().run("SET foo bar");
    // Occasionally the target learns of a cancellation only after the next migration has started.
    for _ in 0..20 {
        begin_move(from, to, 0, 8000);
        assert_eq!(from.connect().run("CLUSTER CANCELSLOTMIGRATIONS"), Reply::ok());
        assert_eq!(outcome(from).0, "cancelled");
    }
    assert_eq!(keys_in_all(&[from]), KEYS as i64);
    assert_eq!(keys_in_all(&[to]), 1);
    begin_move(from, to, 0, 8000);
    assert_eq!(from.connect().run("FLUSHALL"), Reply::ok());
    let (state, message) = outcome(from);
    // The migration may have finished before FLUSHALL ran.
    if state == "failed" {
        assert_eq!(message, "Data was flushed");
        assert_eq!(keys_in_all(&[from, to]), 1);
    }
    // The aborted migration must not interfere with the next one.
    eventually("the migration has ended on the target too", || {
        (!outcome(to).0.is_empty()).then_some(())
    });
    fill(from, 1000);
    move_slots(from, to, 0, 8000);
    assert_eq!(to.connect().run("DBSIZE"), Reply::Integer(1001));
    eventually("the source has deleted the migrated keys", || {
        (from.connect().run("DBSIZE") == Reply::Integer(0)).then_some(())
    });
}

/// Replicas of a slot migration's target end with all imported keys: through the replication
/// stream, or through a full sync if they join during the migration. A BGSAVE runs meanwhile; its
/// RDB excludes those keys.
#[test]
fn full_sync_and_bgsave_work_during_a_migration() {
    let mut nodes = cluster(&[OURS, OURS, OURS], &[(OURS, 0), (OURS, 1)]);
    const KEYS: usize = 100_000;
    fill(&nodes[0], KEYS);
    nodes.push(member(OURS).node());
    meet(&nodes[5], &nodes[0]);
    let (from, to, late) = (&nodes[0], &nodes[1], &nodes[5]);
    eventually("the new node knows the target", || {
        late.connect().run("CLUSTER NODES").text().contains(&id(to)).then_some(())
    });
    begin_move(from, to, 0, 5000);
    eventually("keys arrive", || {
        let moves = to.connect().run("CLUSTER GETSLOTMIGRATIONS");
        (!moves.members().is_empty()).then_some(())
    });
    replicate(late, to);
    to.connect().run("BGSAVE");
    assert_eq!(to.connect().run("DBSIZE").integer() % KEYS as i64, 0);
    assert_eq!(outcome(from).0, "success");
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    for replica in [&nodes[4], late] {
        wait_until_caught_up(to, replica);
        assert_same_data(&[to, replica]);
        assert_eq!(replica.connect().run("DBSIZE"), Reply::Integer(KEYS as i64));
    }
    eventually("the source's replica has deleted the keys", || {
        (nodes[3].connect().run("DBSIZE") == Reply::Integer(0)).then_some(())
    });
    // The replicas have all of the target's data.
    nodes[1].signal(9);
    nodes[1].wait();
    let new = eventually("a replica takes over", || {
        [4, 5].into_iter().find(|at| is_primary(&nodes[*at]))
    });
    assert_eq!(nodes[new].connect().run("DBSIZE"), Reply::Integer(KEYS as i64));
}

/// Regression: a full sync must preserve hash field TTLs even if only hashes in importing slots
/// have them.
#[test]
fn a_replica_that_syncs_during_a_migration_gets_the_ttls_of_fields() {
    let nodes = cluster(&[OURS, OURS], &[]);
    let (from, to, late) = (&nodes[0], &nodes[1], member(OURS).node());
    from.connect().run("HSETEX {b}hash EX 1000 FIELDS 1 field value");
    from.connect().run("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    begin_move(from, to, 3300, 3300);
    eventually("the hash has arrived", || {
        let keys = to.connect().run("CLUSTER COUNTKEYSINSLOT 3300");
        (keys == Reply::Integer(1)).then_some(())
    });
    meet(&late, to);
    eventually("the new node knows the target", || {
        late.connect().run("CLUSTER NODES").text().contains(&id(to)).then_some(())
    });
    replicate(&late, to);
    wait_until_caught_up(to, &late);
    from.connect().run("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    assert_eq!(outcome(from).0, "success");
    wait_until_settled(&[from, to, &late]);
    wait_until_caught_up(to, &late);
    let mut client = late.connect();
    client.run("READONLY");
    let times = client.run("HTTL {b}hash FIELDS 1 field");
    assert!(times.members()[0].integer() > 0, "{times:?}");
}

/// Takes a snapshot of a node with two imports, and calls `meanwhile` with the two sources and the
/// target while it is stalled in the middle of the first import's value.
fn check_snapshot_of_two_imports(meanwhile: impl FnOnce(&Node, &Node, &Node)) {
    // Each list is larger than the socket buffers.
    const LENGTH: i64 = 16_000;
    let nodes = cluster(&[OURS; 3], &[]);
    let (first, to, second) = (&nodes[0], &nodes[1], &nodes[2]);
    for (node, key) in nodes.iter().zip(["b", "c", "a"]) {
        let mut push = vec!["RPUSH".to_owned(), key.to_owned()];
        push.extend((0..LENGTH).map(|number| format!("{key}{number:01000}")));
        assert_eq!(node.connect().call(&push), Reply::Integer(LENGTH));
    }
    for (from, slot) in [(first, 3300), (second, 15495)] {
        from.connect().run("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
        begin_move(from, to, slot, slot);
        eventually("the list has arrived", || {
            // In this order, because the key exists before all its elements have arrived.
            let keys = to.connect().run(&format!("CLUSTER COUNTKEYSINSLOT {slot}"));
            (keys == Reply::Integer(1)).then_some(())?;
            let moves = to.connect().run("CLUSTER GETSLOTMIGRATIONS");
            let is_copied = |it: &Reply| it.field("state").text() == "waiting-for-paused";
            moves.members().iter().all(is_copied).then_some(())
        });
    }
    let mut channel = to.connect();
    channel.run("REPLCONF capa eof rdb-only 1");
    channel.send_command(&["SYNC"]);
    let mut payload = channel.read_bytes(100_000);
    meanwhile(first, second, to);
    payload.extend(channel.read_to_close());
    let start = payload.windows(5).position(|it| it == b"REDIS").unwrap();
    let loaded = OURS.start().with_file("dump.rdb", &payload[start..payload.len() - 40]).node();
    for key in ["a", "b", "c"] {
        let list = loaded.connect().call(&["LRANGE", key, "0", "-1"]).texts();
        assert_eq!(list.len() as i64, LENGTH, "{key}");
        assert!(list.iter().all(|element| element.starts_with(key)), "{key}");
    }
}

#[test]
fn snapshot_has_the_keys_of_concurrent_imports() {
    check_snapshot_of_two_imports(|_, _, _| {});
}

#[test]
fn snapshot_survives_the_completion_of_an_import() {
    check_snapshot_of_two_imports(|_, second, to| {
        second.connect().run("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
        eventually("the target serves the slot", || {
            (!to.connect().run("LLEN a").is_error()).then_some(())
        });
    });
}

#[test]
fn snapshot_survives_the_cancellation_of_an_import() {
    check_snapshot_of_two_imports(|first, _, to| {
        first.connect().run("CLUSTER CANCELSLOTMIGRATIONS");
        eventually("the target has deleted the list", || {
            (to.connect().run("CLUSTER COUNTKEYSINSLOT 3300") == Reply::Integer(0)).then_some(())
        });
    });
}

/// Regression: a target accepted a slot during its final save, which lacked the imported keys, and
/// the source deleted its own.
#[test]
fn a_target_that_accepts_a_slot_during_its_shutdown_has_stored_the_keys() {
    let mut nodes = cluster(&[OURS, OURS], &[(OURS, 1)]);
    let [source, target, replica] = &nodes[..] else { unreachable!() };
    assert_eq!(source.connect().run("SET {b}moved 1"), Reply::ok());
    // Saving these takes long enough for the migration to complete.
    assert_eq!(target.connect().run("MSET {a}1 1 {a}2 2 {a}3 3"), Reply::ok());
    config_set(target, "rdb-key-save-delay", "1000000");
    // The target waits half a second for this replica before it accepts.
    let _frozen = Stopped::stop(replica);
    let mut operator = target.connect();
    begin_move(source, target, 3300, 3300);
    eventually("the source has sent everything", || {
        let migrations = source.connect().run("CLUSTER GETSLOTMIGRATIONS");
        let state = migrations.members()[0].field("state").text();
        (state.starts_with("failover") || state == "success").then_some(())
    });
    assert_eq!(operator.run("PING").text(), "PONG");
    operator.send_command(&["SHUTDOWN", "SAVE", "NOW"]);
    assert!(nodes[1].wait().success());
    nodes[1].start_again();
    wait_until_no_migration(&nodes[0]);
    wait_until_settled(&[&nodes[0], &nodes[1]]);
    assert_eq!(Follower::of(&nodes[0]).run("GET {b}moved").text(), "1");
}

#[test]
fn imported_keys_are_hidden_until_the_handover() {
    let nodes = cluster(&[OURS, OURS], &[(OURS, 1)]);
    let (from, to, replica) = (&nodes[0], &nodes[1], &nodes[2]);
    const KEYS: i64 = 1000;
    fill(from, KEYS as usize);
    from.connect().run("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    begin_move(from, to, 3300, 3300);
    eventually("all keys have arrived", || {
        let keys = |node: &Node| node.connect().run("CLUSTER COUNTKEYSINSLOT 3300").integer();
        (keys(to) == KEYS && keys(replica) == KEYS).then_some(())
    });
    for node in [to, replica] {
        let mut client = node.connect();
        assert_eq!(client.run("DBSIZE"), Reply::Integer(0));
        assert_eq!(client.run("KEYS *").members(), []);
    }
    assert!(to.connect().run("DEBUG RELOAD").error().ends_with("while slots are being imported"));
    from.connect().run("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    assert_eq!(outcome(from).0, "success");
    eventually("the keys are counted on the new owner", || {
        let sizes = [from, to, replica].map(|node| node.connect().run("DBSIZE").integer());
        (sizes == [0, KEYS, KEYS]).then_some(())
    });
}

/// Regression: RANDOMKEY must find a node's own key among many hidden ones.
#[test]
fn randomkey_finds_the_only_key_that_is_not_hidden() {
    const KEYS: i64 = 1000;
    let nodes = cluster(&[OURS, OURS], &[(OURS, 1)]);
    let (from, to, replica) = (&nodes[0], &nodes[1], &nodes[2]);
    fill(from, KEYS as usize);
    assert_eq!(to.connect().run("SET {a}own 1"), Reply::ok());
    from.connect().run("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    begin_move(from, to, 3300, 3300);
    for node in [to, replica] {
        let mut client = node.connect();
        eventually("all keys have arrived", || {
            (client.run("CLUSTER COUNTKEYSINSLOT 3300").integer() == KEYS).then_some(())
        });
        for _ in 0..5 {
            assert_eq!(client.run("RANDOMKEY"), Reply::bulk("{a}own"));
        }
    }
}

/// Regression: if a script is rolled back and restarted to take more locks, the migration target
/// must apply its writes only once.
#[test]
fn restarted_script_is_applied_once_on_the_target() {
    let nodes = cluster(&[Server::Ours(2), OURS], &[]);
    let (from, to) = (&nodes[0], &nodes[1]);
    fill(from, 1000);
    let mut client = from.connect();
    client.run("SET {b}count 5");
    client.run("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    begin_move(from, to, 3300, 3300);
    eventually("all keys have arrived", || {
        let keys = to.connect().run("CLUSTER COUNTKEYSINSLOT 3300");
        (keys == Reply::Integer(1001)).then_some(())
    });
    // DBSIZE needs all stripes, which forces the restart.
    let script = "redis.call('INCR', KEYS[1]) redis.call('SET', KEYS[2], 1) redis.call('DBSIZE')";
    client.call(&["EVAL", script, "2", "{b}count", "{b}new"]);
    client.run("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    assert_eq!(outcome(from).0, "success");
    let mut client = to.connect();
    assert_eq!(client.run("GET {b}count"), Reply::bulk("6"));
    assert_eq!(client.run("DBSIZE"), Reply::Integer(1002));
}

#[test]
fn a_value_of_two_hundred_megabytes_moves_while_others_are_served() {
    let nodes = cluster(&[OURS, OURS], &[]);
    let (from, to) = (&nodes[0], &nodes[1]);
    const BYTES: usize = 200 << 20;
    let mut client = from.connect();
    assert_eq!(client.run(&format!("SETRANGE {{b}}big {} end", BYTES - 3)).integer(), BYTES as i64);
    client.run("EXPIRE {b}big 10000");
    for number in 0..100 {
        client.run(&format!("SETRANGE {{b}}big {} {number}", number * 2_000_000));
    }
    begin_move(from, to, 3300, 3300);
    client.run("APPEND {b}big more");
    assert_eq!(outcome(from).0, "success");
    let mut client = to.connect();
    assert_eq!(client.run("STRLEN {b}big").integer(), BYTES as i64 + 4);
    assert_eq!(client.run(&format!("GETRANGE {{b}}big {} -1", BYTES - 3)).text(), "endmore");
    for number in 0..100 {
        let from = number * 2_000_000;
        let found = client.run(&format!("GETRANGE {{b}}big {from} {}", from + 1)).text();
        assert!(found.starts_with(&number.to_string()), "{number}: {found}");
    }
    assert!(client.run("TTL {b}big").integer() > 9000);
}

/// Returns how many times the slot migration crash test kills a node. Set `RINGFORT_SEEDS` for a
/// longer run.
fn deaths() -> usize {
    std::env::var("RINGFORT_SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(4)
}

/// Kills the source or the target at a different point of each slot migration, and lets its replica
/// take over. Exactly one primary must then have the slot's keys, with every replicated write.
#[test]
fn slot_has_one_owner_with_all_keys_after_source_or_target_dies() {
    let mut nodes = cluster(&[OURS; 3], &[(OURS, 0), (OURS, 1)]);
    for node in &nodes {
        config_set(node, "cluster-node-timeout", "1500");
        config_set(node, "cluster-allow-replica-migration", "no");
    }
    const KEYS: usize = 5000;
    fill(&nodes[0], KEYS);
    // For each shard, the node indexes of its current primary and its replica.
    let mut groups = [(0, 3), (1, 4)];
    let (mut giver, mut counted) = (0, 0);
    for death in 0..deaths() {
        let (from, to) = (groups[giver].0, groups[1 - giver].0);
        // Replication is asynchronous, and the source may die before the first WAIT.
        wait_until_caught_up(&nodes[from], &nodes[groups[giver].1]);
        begin_move(&nodes[from], &nodes[to], 3300, 3300);
        let dies = death / 2 % 2;
        // The delay ranges from before the first key is sent to after the last.
        let dies_at = Instant::now() + Duration::from_micros(death as u64 * 7919 % 30_000);
        let mut client = nodes[from].connect();
        while Instant::now() < dies_at {
            // Only writes that a replica has acknowledged must survive.
            match client.run("INCR {b}count") {
                Reply::Integer(count) if client.run("WAIT 1 100") == Reply::Integer(1) => {
                    counted = count
                }
                Reply::Integer(_) => {}
                refused => client = follower(client, refused.error()),
            }
        }
        let (old, new) = groups[dies];
        nodes[old].signal(9);
        nodes[old].wait();
        wait_until_primary(&nodes[new]);
        nodes[old].start_again();
        wait_until_replica_of(&nodes[old], &nodes[new]);
        groups[dies] = (new, old);
        wait_until_settled(&nodes.iter().collect::<Vec<_>>());
        let primaries = [groups[0].0, groups[1].0].map(|at| &nodes[at]);
        // The surviving node may still have to end its side of the migration.
        primaries.into_iter().for_each(wait_until_no_migration);
        let sizes = eventually("one side has deleted its copy of the keys", || {
            let sizes = primaries.map(|node| node.connect().run("DBSIZE").integer());
            sizes.contains(&0).then_some(sizes)
        });
        giver = sizes.iter().position(|size| *size > 0).expect("one primary has the keys");
        let expected = KEYS as i64 + i64::from(counted > 0);
        assert!((expected..=KEYS as i64 + 1).contains(&sizes[giver]), "{sizes:?}");
        let count = primaries[giver].connect().run("GET {b}count");
        assert!(
            counted == 0 || count.number() >= counted,
            "counter is {count:?}, but {counted} was confirmed"
        );
    }
}

/// Follows the error text `refused`: returns a new client for the node that a MOVED error names, or
/// `client` itself after TRYAGAIN. Panics on any other error.
fn follower(client: Client, refused: &str) -> Client {
    let mut follower = Follower(client);
    follower.follow(refused);
    follower.0
}

/// Makes `claimant` take `slot` from its current `owner` with CLUSTER SETSLOT, without migrating
/// its keys. The other nodes then accept the claim.
fn claim(claimant: &Node, owner: &Node, slot: u16) {
    let mut client = claimant.connect();
    for order in [format!("IMPORTING {}", id(owner)), format!("NODE {}", id(claimant))] {
        assert_eq!(client.run(&format!("CLUSTER SETSLOT {slot} {order}")), Reply::ok());
    }
}

/// Regression: deleting the keys of lost slots must not delay other cluster updates. Meanwhile the
/// node must accept writes, answer CLUSTER commands, and stop serving further slots that it loses.
#[test]
fn cluster_updates_continue_while_keys_of_lost_slots_are_deleted() {
    let nodes = cluster(&[Server::Ours(2), OURS], &[]);
    let (from, to) = (&nodes[0], &nodes[1]);
    config_set(from, "busy-reply-threshold", "0");
    config_set(from, "read-conflict-timeout", "600000");
    const KEYS: usize = 5000;
    fill(from, KEYS);
    // No key can be deleted from the stripe that the script has locked.
    let mut script = from.connect();
    let forever = "redis.call('GET', '{b}undeclared')
        redis.log(redis.LOG_WARNING, 'it has begun') while true do end";
    script.send_command(&["EVAL_RO", forever, "1", "{b}key:0"]);
    eventually("the script runs", || from.log().contains("it has begun").then_some(()));
    claim(to, from, 3300);
    let mut client = from.connect();
    eventually("the source reports that it lost the slot", || {
        client.run("CLUSTER NODES").text().contains(" 0-3299 ").then_some(())
    });
    // This key belongs to the other worker.
    assert_eq!(client.run("SET {aa} x"), Reply::ok());
    let slot = client.run("CLUSTER KEYSLOT aa").integer() as u16;
    claim(to, from, slot);
    eventually("the source stops serving the second slot", || {
        client.run("GET {aa}").is_error().then_some(())
    });

    // The slot is imported again while its old keys still exist. New writes to it must not be
    // deleted with them.
    let mut returning = from.connect();
    returning.send_command(&["CLUSTER", "SETSLOT", "3300", "IMPORTING", &id(to)]);
    assert_eq!(client.run("SCRIPT KILL"), Reply::ok());
    assert!(script.read().is_error());
    assert_eq!(returning.read(), Reply::ok());
    assert_eq!(client.run("ASKING"), Reply::ok());
    assert_eq!(client.run("SET {b}new value"), Reply::ok());
    assert_eq!(client.run("CLUSTER GETKEYSINSLOT 3300 10").texts(), ["{b}new"]);
}

/// Regression: a slot migration's write pause must not time out while the handover of the slot
/// waits for nodes.conf to be written. Writes acknowledged in that window would be deleted with the
/// slot.
#[test]
fn no_write_is_acknowledged_while_a_slot_grant_is_pending() {
    let mut nodes = cluster(&[OURS, OURS], &[]);
    let (from, to) = (&nodes[0], &nodes[1]);
    nodes.iter().for_each(|node| config_set(node, "cluster-node-timeout", "30000"));
    let mut client = from.connect();
    client.run("DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
    begin_move(from, to, 3300, 3300);
    eventually("writes are paused", || {
        let moves = client.run("CLUSTER GETSLOTMIGRATIONS");
        (moves.members()[0].field("state").text() == "failover-paused").then_some(())
    });
    // Nothing reads from this FIFO, so writing nodes.conf blocks forever.
    let next_state = from.directory().join(format!("nodes.conf.tmp-{}", from.pid()));
    assert!(Command::new("mkfifo").arg(next_state).status().unwrap().success());
    client.run("DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
    client.send_command(&["INCR", "{b}count"]);
    assert_eq!(client.read_within(Duration::from_secs(7)), None);
    nodes[0].signal(9);
    nodes[0].wait();
}

/// Regression: two migrations in opposite directions must not block each other through their write
/// pauses.
#[test]
fn migrations_in_opposite_directions_run_concurrently() {
    let nodes = cluster(&[OURS, OURS], &[]);
    fill(&nodes[0], 1000);
    nodes[1].connect().run("SET {a}key value");
    let mut client = nodes[0].connect();
    client.run("DEBUG SLOTMIGRATION PREVENT-FAILOVER 1");
    begin_move(&nodes[0], &nodes[1], 3300, 3300);
    eventually("writes are paused", || {
        let moves = client.run("CLUSTER GETSLOTMIGRATIONS");
        (moves.members()[0].field("state").text() == "failover-paused").then_some(())
    });
    begin_move(&nodes[1], &nodes[0], 15495, 15495);
    eventually("the second migration succeeds", || {
        let moves = nodes[1].connect().run("CLUSTER GETSLOTMIGRATIONS");
        (moves.members()[0].field("state").text() == "success").then_some(())
    });
    client.run("DEBUG SLOTMIGRATION PREVENT-FAILOVER 0");
    wait_until_no_migration(&nodes[0]);
    eventually("the nodes have swapped their keys", || {
        let keys = |node: &Node| node.connect().run("DBSIZE");
        (keys(&nodes[0]) == Reply::Integer(1) && keys(&nodes[1]) == Reply::Integer(1000))
            .then_some(())
    });
}

/// Regression: a target that becomes a replica during a migration must not append its cleanup to
/// the replication log, or its offset would be ahead of its primary's.
#[test]
fn demoted_target_does_not_write_to_the_replication_log() {
    let nodes = cluster(&[OURS, OURS], &[(OURS, 1)]);
    let (from, to, replica) = (&nodes[0], &nodes[1], &nodes[2]);
    fill(from, 1000);
    from.connect().run("DEBUG SLOTMIGRATION PREVENT-PAUSE 1");
    begin_move(from, to, 3300, 3300);
    eventually("all keys have arrived", || {
        let keys = replica.connect().run("CLUSTER COUNTKEYSINSLOT 3300");
        (keys == Reply::Integer(1000)).then_some(())
    });
    assert_eq!(replica.connect().run("CLUSTER FAILOVER"), Reply::ok());
    wait_until_primary(replica);
    wait_until_replica_of(to, replica);
    assert_eq!(outcome(from).0, "failed");
    eventually("the imported keys are deleted", || {
        let keys = |node: &Node| node.connect().run("CLUSTER COUNTKEYSINSLOT 3300").integer();
        (keys(to) == 0 && keys(replica) == 0).then_some(())
    });
    assert_same_data(&[replica, to]);
    assert_eq!(syncs(replica).full, 0);
}

#[test]
fn a_replica_does_not_list_the_imports_of_its_primary() {
    let nodes = cluster(&[OURS, OURS], &[(OURS, 1)]);
    let (from, to, replica) = (&nodes[0], &nodes[1], &nodes[2]);
    fill(from, 1000);
    assert_eq!(from.connect().run("DEBUG SLOTMIGRATION PREVENT-PAUSE 1"), Reply::ok());
    begin_move(from, to, 3300, 3300);
    let mut client = replica.connect();
    eventually("the keys reach the replica", || {
        (client.run("CLUSTER COUNTKEYSINSLOT 3300").integer() == 1000).then_some(())
    });
    assert_eq!(to.connect().run("CLUSTER GETSLOTMIGRATIONS").members().len(), 1);
    assert_eq!(client.run("CLUSTER GETSLOTMIGRATIONS").members(), []);
}

#[test]
fn a_second_migration_waits_until_the_first_has_sent_its_snapshot() {
    let nodes = cluster(&[OURS, OURS], &[]);
    let mut client = nodes[0].connect();
    config_set(&nodes[0], "cluster-node-timeout", "600000");
    let to = id(&nodes[1]);
    let mut states = || -> Vec<String> {
        let moves = client.run("CLUSTER GETSLOTMIGRATIONS");
        moves.members().iter().map(|each| each.field("state").text()).collect()
    };
    let stopped = Stopped::stop(&nodes[1]);
    let order = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 0 NODE {to} SLOTSRANGE 1 1 NODE {to}");
    assert_eq!(nodes[0].connect().run(&order), Reply::ok());
    assert_eq!(states(), ["waiting-to-snapshot", "snapshotting"]);
    drop(stopped);
    eventually("both migrations succeed", || (states() == ["success"; 2]).then_some(()));
}
