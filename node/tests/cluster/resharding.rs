//! Key-by-key slot migration while clients use the slots.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use crate::common::cluster::{
    Application, OURS, address, cluster, id, meet, member, redis_cli_cluster, slots,
    wait_until_primary, wait_until_settled,
};
use crate::common::replication::{Server, wait_for_link};
use crate::common::{Client, Node, Reply, eventually};

#[test]
fn resharding_between_ringfort_and_redis_loses_no_write() {
    let nodes = cluster(&[OURS, OURS, Server::Redis], &[]);
    let mut application = Application::start(&nodes[0], 0);
    let mut owned = slots(&nodes[0]);
    for (from, to) in [(0, 1), (1, 2), (2, 0)] {
        let (from, to) = (id(&nodes[from]), id(&nodes[to]));
        redis_cli_cluster(&[
            "reshard",
            &address(&nodes[0]),
            "--cluster-from",
            &from,
            "--cluster-to",
            &to,
            "--cluster-slots",
            "20",
            "--cluster-yes",
        ]);
        application.wait_for_more();
        let now = slots(&nodes[0]);
        assert_ne!(now, owned);
        owned = now;
    }
    application.assert_confirmed_writes_survive();
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    let check = redis_cli_cluster(&["check", &address(&nodes[0])]);
    assert!(check.contains("[OK] All 16384 slots covered."), "{check}");
    assert!(!check.contains("[WARNING]"), "{check}");
}

/// Starts two cluster nodes of `kind`, and runs a fixed list of commands while a slot migrates key
/// by key. Returns each command with its reply, with ports and node IDs replaced by placeholders.
fn answers(kind: Server) -> Vec<String> {
    let nodes = cluster(&[kind, kind], &[]);
    // `{b}` hashes to slot 3300, which the first node owns.
    let (mut from, mut to) = (nodes[0].connect(), nodes[1].connect());
    let mut answers = Vec::new();
    let names = [
        (id(&nodes[0]), "FROM"),
        (id(&nodes[1]), "TO"),
        (nodes[0].port().to_string(), "from-port"),
        (nodes[1].port().to_string(), "to-port"),
    ];
    let mut say = |client: &mut Client, line: &str| {
        let named = |line: String, (value, name): &(String, &str)| line.replace(name, value);
        let reply = client.run(&names.iter().fold(line.to_owned(), named));
        let unnamed = |reply: String, (value, name): &(String, &str)| reply.replace(value, name);
        answers.push(format!("{line}: {}", names.iter().fold(format!("{reply:?}"), unnamed)));
    };
    let mut both = |lines: &[(bool, &str)]| {
        lines.iter().for_each(|(at_source, line)| {
            say(if *at_source { &mut from } else { &mut to }, line);
        });
    };
    both(&[
        (true, "MSET {b}1 a {b}2 b {b}3 c"),
        (false, "CLUSTER SETSLOT 3300 IMPORTING FROM"),
        (true, "CLUSTER SETSLOT 3300 MIGRATING TO"),
        (true, "CLUSTER COUNTKEYSINSLOT 3300"),
        (true, "MIGRATE 127.0.0.1 to-port \"\" 0 5000 KEYS {b}1 {b}none"),
        (true, "MIGRATE 127.0.0.1 to-port {b}none 0 5000"),
        // One key is on the target; the others are still on the source.
        (true, "GET {b}1"),
        (true, "GET {b}2"),
        (true, "SET {b}new x"),
        (true, "MGET {b}1 {b}2"),
        (true, "MGET {b}1 {b}none"),
        (true, "DEL {b}2 {b}3 {b}1"),
        (true, "EVAL \"return redis.call('GET', KEYS[1])\" 1 {b}2"),
        (true, "EVAL \"return redis.call('GET', KEYS[1])\" 1 {b}1"),
        (true, "EVAL \"return redis.call('GET', '{b}2')\" 0"),
        (true, "EVAL \"return redis.pcall('GET', '{b}1')\" 0"),
        (false, "GET {b}1"),
        (false, "ASKING"),
        (false, "GET {b}1"),
        (false, "GET {b}1"),
        (false, "ASKING"),
        (false, "MGET {b}1 {b}2"),
        (false, "ASKING"),
        (false, "SET {b}new x"),
        (false, "ASKING"),
        (false, "ASKING"),
        (false, "GET {b}new"),
        // ASKING applies to a whole transaction.
        (false, "ASKING"),
        (false, "MULTI"),
        (false, "INCR {b}n"),
        (false, "INCR {b}n"),
        (false, "EXEC"),
        (false, "GET {b}n"),
        // A transaction is accepted or redirected as a whole.
        (true, "MULTI"),
        (true, "DEL {b}3"),
        (true, "SET {b}3 again"),
        (true, "EXEC"),
        (true, "MULTI"),
        (true, "GET {b}1"),
        (true, "CLUSTER SETSLOT 3300 NODE TO"),
        (true, "MIGRATE 127.0.0.1 to-port \"\" 0 5000 KEYS {b}2 {b}3"),
        (true, "DISCARD"),
        (true, "CLUSTER SETSLOT 3300 NODE TO"),
        (true, "MIGRATE 127.0.0.1 to-port \"\" 0 5000 KEYS {b}2 {b}3"),
        (true, "CLUSTER COUNTKEYSINSLOT 3300"),
        (false, "CLUSTER SETSLOT 3300 NODE TO"),
        (true, "CLUSTER SETSLOT 3300 NODE TO"),
        (true, "GET {b}3"),
        (false, "MGET {b}1 {b}2 {b}3"),
        (true, "MIGRATE 127.0.0.1 to-port {b}1 0 5000"),
    ]);
    answers
}

#[test]
fn replies_for_a_migrating_slot_match_redis() {
    let theirs = answers(Server::Redis);
    assert!(theirs.iter().any(|answer| answer.contains("ASK 3300")), "{theirs:#?}");
    // Regression: with several workers, a transaction or script that reads a migrated key must not
    // crash the node.
    for workers in [1, 2] {
        assert_eq!(answers(Server::Ours(workers)), theirs);
    }
}

#[test]
fn blocked_client_is_redirected_after_the_migration() {
    let nodes: Vec<Node> = cluster(&[OURS, OURS], &[]);
    let mut waiters = [nodes[0].connect(), nodes[0].connect()];
    waiters[0].send_command(&["BLPOP", "{b}list", "{b}other", "0"]);
    waiters[1].send_command(&["BLPOP", "{b}third", "0"]);
    eventually("they wait", || (nodes[0].info("blocked_clients") == "2").then_some(()));
    let (mut from, mut to) = (nodes[0].connect(), nodes[1].connect());
    let (from_id, to_id) = (id(&nodes[0]), id(&nodes[1]));
    assert_eq!(to.run(&format!("CLUSTER SETSLOT 3300 IMPORTING {from_id}")), Reply::ok());
    from.run("MULTI");
    // The element is pushed before the slot starts migrating, so the blocked client is served.
    from.run("RPUSH {b}list element");
    from.run(&format!("CLUSTER SETSLOT 3300 MIGRATING {to_id}"));
    from.run("EXEC");
    assert_eq!(waiters[0].read().texts(), ["{b}list", "element"]);
    for client in [&mut to, &mut from] {
        assert_eq!(client.run(&format!("CLUSTER SETSLOT 3300 NODE {to_id}")), Reply::ok());
    }
    let moved = format!("MOVED 3300 {}", address(&nodes[1]));
    assert_eq!(waiters[1].read().error(), moved);
}

/// Reads MIGRATE's output from `socket` until it contains `text`.
fn read_until(socket: &mut TcpStream, text: &str) {
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains(text) {
        let mut bytes = [0; 1024];
        let length = socket.read(&mut bytes).expect("read from MIGRATE");
        assert!(length > 0, "connection closed after {}", received.escape_ascii());
        received.extend_from_slice(&bytes[..length]);
    }
}

/// Regression: a write to a key whose copy is in transit must not be lost. It waits for MIGRATE,
/// and is then redirected to the target.
#[test]
fn write_to_a_key_in_transit_waits_for_migrate() {
    let nodes = cluster(&[OURS, OURS], &[]);
    let mut client = nodes[0].connect();
    client.run("SET {b}key old");
    client.run(&format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(&nodes[1])));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let mut mover = nodes[0].connect();
    mover.send_command(&["MIGRATE", "127.0.0.1", &port, "{b}key", "0", "10000"]);
    let (mut target, _) = listener.accept().unwrap();
    target.set_read_timeout(Some(crate::common::client::TIMEOUT)).unwrap();
    // This target checks a payload before the options, and so issues no ticket.
    read_until(&mut target, "RESERVE");
    target.write_all(b"-ERR DUMP payload version or checksum are wrong\r\n").unwrap();
    read_until(&mut target, "RESTORE-ASKING");

    let waits = nodes[0].info("claim_waits");
    client.send_command(&["DEL", "{b}key"]);
    eventually("DEL waits for the lock", || (nodes[0].info("claim_waits") != waits).then_some(()));
    target.write_all(b"+OK\r\n").unwrap();

    assert_eq!(mover.read(), Reply::ok());
    let sent_on = format!("ASK 3300 {}", address(&nodes[1]));
    assert_eq!(client.read().error(), sent_on);
    assert_eq!(client.run("SET {b}key new").error(), sent_on);
}

/// Regression: after CLUSTER SETSLOT NODE gives away an empty slot, no worker may still write a key
/// to it.
#[test]
fn reassigned_slot_accepts_no_more_keys() {
    let nodes = cluster(&[OURS, OURS], &[]);
    let (mine, other) = (id(&nodes[0]), id(&nodes[1]));
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut writer = nodes[0].connect();
            while !is_over.load(Relaxed) {
                writer.run("SET {b}key value");
                writer.run("DEL {b}key");
            }
        });
        let mut client = nodes[0].connect();
        let mut stranded = 0;
        for _ in 0..200 {
            // The command is rejected while the slot has a key.
            while client.run(&format!("CLUSTER SETSLOT 3300 NODE {other}")).is_error() {}
            stranded += client.run("CLUSTER COUNTKEYSINSLOT 3300").number();
            client.run(&format!("CLUSTER SETSLOT 3300 NODE {mine}"));
        }
        is_over.store(true, Relaxed);
        assert_eq!(stranded, 0);
    });
}

/// Regression: a replica promoted during a migration must know that the slot is migrating, and
/// reply ASK for keys that have already moved.
#[test]
fn replica_promoted_during_a_migration_knows_the_open_slots() {
    let nodes = cluster(&[OURS, OURS], &[(OURS, 0), (OURS, 1)]);
    let [from, to, heir, other_heir] = &nodes[..] else { panic!("four") };
    let (mut source, mut target) = (from.connect(), to.connect());
    // `{b}` hashes to slot 3300, which the first node owns.
    assert_eq!(source.run("SET {b}left 1"), Reply::ok());
    assert_eq!(target.run(&format!("CLUSTER SETSLOT 3300 IMPORTING {}", id(from))), Reply::ok());
    assert_eq!(source.run(&format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(to))), Reply::ok());
    let migrate = format!("MIGRATE 127.0.0.1 {} {{b}}left 0 5000", to.port());
    assert_eq!(source.run(&migrate), Reply::ok());
    assert_eq!(source.run("WAIT 1 10000"), Reply::Integer(1));
    assert_eq!(heir.connect().run("CLUSTER FAILOVER"), Reply::ok());
    wait_until_primary(heir);
    let reply = heir.connect().run("GET {b}left").to_string();
    assert!(reply.contains(&format!("ASK 3300 127.0.0.1:{}", to.port())), "{reply}");

    // If the target fails over too, ASK must name its successor.
    assert_eq!(other_heir.connect().run("CLUSTER FAILOVER"), Reply::ok());
    let sent_on = format!("ASK 3300 {}", address(other_heir));
    eventually("ASK names the target's successor", || {
        (heir.connect().run("GET {b}left").error() == sent_on).then_some(())
    });
    // A replica that joins later must also learn about the migrating slot.
    let late = member(OURS).node();
    meet(&late, heir);
    eventually("the new node knows the primary", || {
        let follow = ["CLUSTER", "REPLICATE", &id(heir)];
        (late.connect().call(&follow) == Reply::ok()).then_some(())
    });
    eventually("the new replica knows the migrating slot", || {
        let known = late.connect().run("CLUSTER NODES").text();
        known.contains(&format!("[3300->-{}]", id(other_heir))).then_some(())
    });
}

fn keys_in_slot_of_b(node: &Node) -> i64 {
    node.connect().run("CLUSTER COUNTKEYSINSLOT 3300").integer()
}

/// Stores 100 keys in the slot of `{b}`, and migrates `moved` of them.
fn interrupt_reshard(source: &Node, target: &Node, moved: usize) {
    let keys: Vec<_> = (0..100).map(|number| format!("{{b}}{number}")).collect();
    let migrate = format!("MIGRATE 127.0.0.1 {} \"\" 0 60000 KEYS", target.port());
    for (node, line) in [
        (source, format!("MSET {} v", keys.join(" v "))),
        (target, format!("CLUSTER SETSLOT 3300 IMPORTING {}", id(source))),
        (source, format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(target))),
        (source, format!("{migrate} {}", keys[..moved].join(" "))),
    ] {
        assert_eq!(node.connect().run(&line), Reply::ok(), "{line}");
    }
}

/// Makes `target` claim the slot of `{b}`, and waits until `source` has heard of that.
fn claim_slot_of_b(source: &Node, target: &Node) {
    eventually("the source redirects to the new owner", || {
        target.connect().run(&format!("CLUSTER SETSLOT 3300 NODE {}", id(target)));
        target.connect().run("CLUSTER BUMPEPOCH");
        source.connect().run("GET {b}99").to_string().contains("MOVED").then_some(())
    });
}

/// Regression: `redis-cli --cluster fix` completes an interrupted reshard with all keys, whichever
/// node has more of them, and also if the source has already heard of a new owner.
#[test]
fn fixing_an_interrupted_reshard_loses_no_key() {
    for (moved, is_claimed) in [(60, false), (60, true), (40, true)] {
        let nodes = cluster(&[Server::Ours(4), OURS, OURS], &[]);
        let (source, target) = (&nodes[0], &nodes[1]);
        interrupt_reshard(source, target, moved);
        if is_claimed {
            claim_slot_of_b(source, target);
            wait_until_settled(&nodes.iter().collect::<Vec<_>>());
        }
        redis_cli_cluster(&["fix", &address(&nodes[2]), "--cluster-yes"]);
        let expected = if moved > 50 { [0, 100] } else { [100, 0] };
        assert_eq!([source, target].map(keys_in_slot_of_b), expected, "{moved} {is_claimed}");
    }
}

#[test]
fn a_lost_slot_stays_open_until_its_keys_have_moved_even_after_a_failover() {
    let nodes = cluster(&[OURS, OURS, OURS], &[(Server::Ours(4), 0)]);
    let (source, target, replica) = (&nodes[0], &nodes[1], &nodes[3]);
    let is_open = |node: &Node| node.connect().run("CLUSTER NODES").text().contains("[3300->-");
    wait_for_link(replica);
    interrupt_reshard(source, target, 99);
    claim_slot_of_b(source, target);
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    assert_eq!(replica.connect().run("CLUSTER FAILOVER"), Reply::ok());
    wait_until_primary(replica);
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    assert!(is_open(replica));
    let migrate = format!("MIGRATE 127.0.0.1 {} {{b}}99 0 60000", target.port());
    assert_eq!(replica.connect().run(&migrate), Reply::ok());
    eventually("the slot closes", || (!is_open(replica) && !is_open(source)).then_some(()));
    assert_eq!(keys_in_slot_of_b(target), 100);
}

#[test]
fn the_deletion_of_a_lost_slot_is_logged_with_its_count() {
    let mut nodes = cluster(&[OURS, OURS], &[]);
    assert_eq!(nodes[0].connect().run("MSET {b}1 v {b}2 v"), Reply::ok());
    claim_slot_of_b(&nodes[0], &nodes[1]);
    assert!(nodes[0].wait_for_log("Deleted 2 keys of the slots 3300-3300"));
}
