//! Slots move from node to node, key by key, while clients use them.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use crate::common::cluster::{
    Application, OURS, address, cluster, id, meet, member, redis_cli_cluster, slots,
    wait_until_primary, wait_until_settled,
};
use crate::common::replication::Server;
use crate::common::{Client, Node, Reply, eventually};

#[test]
fn slots_go_to_another_node_and_on_to_redis_and_back_while_an_application_writes() {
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
    application.finds_all_that_was_confirmed();
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    let check = redis_cli_cluster(&["check", &address(&nodes[0])]);
    assert!(check.contains("[OK] All 16384 slots covered."), "{check}");
    assert!(!check.contains("[WARNING]"), "{check}");
}

/// What the nodes of a cluster answer about a slot on its way, with names in place of their ports and ids.
fn answers(kind: Server) -> Vec<String> {
    let nodes = cluster(&[kind, kind], &[]);
    // `{b}` lies in slot 3300, which is the first node's.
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
        // One key is there, the others still here.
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
        // ASKING holds for a whole transaction.
        (false, "ASKING"),
        (false, "MULTI"),
        (false, "INCR {b}n"),
        (false, "INCR {b}n"),
        (false, "EXEC"),
        (false, "GET {b}n"),
        // A transaction is let in as a whole.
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
fn a_slot_on_its_way_is_answered_for_as_by_redis() {
    let theirs = answers(Server::Redis);
    assert!(theirs.iter().any(|answer| answer.contains("ASK 3300")), "{theirs:#?}");
    // With several shards the node ended when a transaction or a script looked at such a key.
    for shards in [1, 2] {
        assert_eq!(answers(Server::Ours(shards)), theirs);
    }
}

#[test]
fn who_waits_for_a_key_follows_the_slot_when_it_has_left() {
    let nodes: Vec<Node> = cluster(&[OURS, OURS], &[]);
    let mut waiters = [nodes[0].connect(), nodes[0].connect()];
    waiters[0].send_command(&["BLPOP", "{b}list", "{b}other", "0"]);
    waiters[1].send_command(&["BLPOP", "{b}third", "0"]);
    eventually("they wait", || (nodes[0].info("blocked_clients") == "2").then_some(()));
    let (mut from, mut to) = (nodes[0].connect(), nodes[1].connect());
    let (from_id, to_id) = (id(&nodes[0]), id(&nodes[1]));
    assert_eq!(to.run(&format!("CLUSTER SETSLOT 3300 IMPORTING {from_id}")), Reply::ok());
    from.run("MULTI");
    // Its slot opens when the element is there already: who waits for it is served.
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

/// Reads what MIGRATE sends until this has come.
fn read_until(socket: &mut TcpStream, text: &str) {
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains(text) {
        let mut bytes = [0; 1024];
        let length = socket.read(&mut bytes).expect("MIGRATE says more");
        assert!(length > 0, "closed behind {}", received.escape_ascii());
        received.extend_from_slice(&bytes[..length]);
    }
}

/// Regression: a write to a key whose copy is in transit must not be lost. It waits for MIGRATE,
/// and is then redirected to the target.
#[test]
fn nobody_is_sent_after_a_key_while_its_copy_is_on_its_way() {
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

/// The slot was empty when the operator's order came; what was written before every core knew of the new owner stayed behind.
#[test]
fn a_slot_that_is_given_away_gets_no_key_any_more() {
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
            // Refused while there is a key.
            while client.run(&format!("CLUSTER SETSLOT 3300 NODE {other}")).is_error() {}
            stranded += client.run("CLUSTER COUNTKEYSINSLOT 3300").number();
            client.run(&format!("CLUSTER SETSLOT 3300 NODE {mine}"));
        }
        is_over.store(true, Relaxed);
        assert_eq!(stranded, 0);
    });
}

/// It did not know that keys had left, and told clients that there were none.
#[test]
fn a_replica_that_takes_over_in_the_middle_knows_which_slots_are_open() {
    let nodes = cluster(&[OURS, OURS], &[(OURS, 0), (OURS, 1)]);
    let [from, to, heir, other_heir] = &nodes[..] else { panic!("four") };
    let (mut source, mut target) = (from.connect(), to.connect());
    // `{b}` lies in slot 3300, which is the first node's.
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

    // The other end is replaced too, and clients were sent to who had been there.
    assert_eq!(other_heir.connect().run("CLUSTER FAILOVER"), Reply::ok());
    let sent_on = format!("ASK 3300 {}", address(other_heir));
    eventually("clients are sent to the target's successor", || {
        (heir.connect().run("GET {b}left").error() == sent_on).then_some(())
    });
    // One that comes later had not heard of any open slot.
    let late = member(OURS).node();
    meet(&late, heir);
    eventually("it knows whom to follow", || {
        let follow = ["CLUSTER", "REPLICATE", &id(heir)];
        (late.connect().call(&follow) == Reply::ok()).then_some(())
    });
    eventually("it knows which slots are open", || {
        let known = late.connect().run("CLUSTER NODES").text();
        known.contains(&format!("[3300->-{}]", id(other_heir))).then_some(())
    });
}
