//! MIGRATE moves keys to another server and never loses one, even with concurrent commands.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use crate::common::newer_peers::NewerPeer;
use crate::common::ports::free_port;
use crate::common::{Client, Node, Reply, Start, eventually};

fn migrate(client: &mut Client, to: &Node, rest: &str) -> Reply {
    client.run(&format!("MIGRATE 127.0.0.1 {} {rest}", to.port()))
}

#[test]
fn keys_migrate_to_redis_and_back() {
    let (ours, redis) = (Node::ringfort(2), Start::redis().option("--requirepass", "pw").node());
    let (mut client, mut other) = (ours.connect(), redis.connect());
    assert_eq!(other.run("AUTH pw"), Reply::ok());
    client.run("SET string text EX 1000");
    client.run("RPUSH list a b c");
    client.run("HSET hash field value");
    client.run("ZADD zset 1 a 2 b");
    client.run("XADD stream 1-1 field value");
    let keys = "string list hash none zset stream";
    let moved = migrate(&mut client, &redis, &format!("\"\" 3 5000 AUTH pw KEYS {keys}"));
    assert_eq!(moved, Reply::ok());
    assert_eq!(client.run("DBSIZE"), Reply::Integer(0));

    other.run("SELECT 3");
    assert_eq!(other.run("DBSIZE"), Reply::Integer(5));
    assert_eq!(other.run("LRANGE list 0 -1").texts(), ["a", "b", "c"]);
    assert!((1..=1000).contains(&other.run("TTL string").integer()));
    assert_eq!(migrate(&mut other, &ours, "\"\" 0 5000 KEYS string list"), Reply::ok());
    assert_eq!(client.run("GET string"), Reply::bulk("text"));
    assert!((1..=1000).contains(&client.run("TTL string").integer()));
}

#[test]
fn failed_migrate_keeps_the_key_and_reports_why() {
    let (ours, other) =
        (Node::ringfort(1), Start::ringfort(1).option("--requirepass", "pw").node());
    let mut client = ours.connect();
    client.run("SET key here");
    let mut there = other.connect();
    there.run("AUTH pw");
    there.run("SET key there");

    let refused = "ERR Target instance replied with error: ";
    for (rest, expected) in [
        ("key 0 5000", format!("{refused}NOAUTH Authentication required.")),
        (
            "key 0 5000 AUTH2 default no",
            format!("{refused}WRONGPASS invalid username-password pair or user is disabled."),
        ),
        ("key 0 5000 AUTH pw", format!("{refused}BUSYKEY Target key name already exists.")),
        ("key 0 x AUTH pw", "ERR value is not an integer or out of range".to_owned()),
        ("key 0 5000 AUTH", "ERR syntax error".to_owned()),
        (
            "key 0 5000 AUTH pw KEYS key",
            "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string"
                .to_owned(),
        ),
    ] {
        assert_eq!(migrate(&mut client, &other, rest).error(), expected, "{rest}");
        assert_eq!(client.run("GET key"), Reply::bulk("here"));
    }
    let nobody = client.run(&format!("MIGRATE 127.0.0.1 {} key 0 5000", free_port()));
    assert!(nobody.error().starts_with("IOERR error or timeout connecting"), "{nobody:?}");
    assert_eq!(client.run("GET key"), Reply::bulk("here"));
    assert_eq!(migrate(&mut client, &other, "none 0 5000 AUTH pw"), Reply::Simple("NOKEY".into()));

    assert_eq!(migrate(&mut client, &other, "key 0 5000 COPY REPLACE AUTH pw"), Reply::ok());
    assert_eq!(client.run("GET key"), Reply::bulk("here"));
    assert_eq!(there.run("GET key"), Reply::bulk("here"));
}

/// While MIGRATE moves counters that other clients keep incrementing, every acknowledged increment
/// ends up on the source or on the target.
#[test]
fn concurrent_writes_are_not_lost() {
    const KEYS: usize = 20;
    let (ours, other) = (Node::ringfort(2), Node::ringfort(1));
    let done = AtomicBool::new(false);
    let counted: i64 = thread::scope(|scope| {
        let writers: Vec<_> = (0..2)
            .map(|_| {
                scope.spawn(|| {
                    let mut client = ours.connect();
                    let round: Vec<Vec<String>> =
                        (0..KEYS).map(|key| vec!["INCR".to_owned(), format!("key{key}")]).collect();
                    let mut counted = 0;
                    while !done.load(Relaxed) {
                        let replies = client.pipeline(&round);
                        assert!(replies.iter().all(|reply| reply.integer() > 0));
                        counted += KEYS as i64;
                    }
                    counted
                })
            })
            .collect();
        let mut client = ours.connect();
        for key in 0..KEYS {
            eventually("the key exists", || {
                (client.run(&format!("EXISTS key{key}")) == Reply::Integer(1)).then_some(())
            });
            let moved = migrate(&mut client, &other, &format!("key{key} 0 10000"));
            assert_eq!(moved, Reply::ok());
        }
        done.store(true, Relaxed);
        writers.into_iter().map(|writer| writer.join().expect("a writer")).sum()
    });
    let sum = |node: &Node| -> i64 {
        let mut client = node.connect();
        let value = |key| client.run(&format!("GET key{key}"));
        let values = (0..KEYS).map(value).filter(|value| *value != Reply::NullBulk);
        values.map(|value| value.number()).sum()
    };
    assert_eq!(sum(&ours) + sum(&other), counted);
}

#[test]
fn migrate_in_a_transaction_sees_earlier_writes() {
    let (ours, other) = (Node::ringfort(2), Node::ringfort(1));
    let mut client = ours.connect();
    client.run("MULTI");
    client.run("SET key value");
    migrate(&mut client, &other, "key 0 5000");
    client.run("GET key");
    assert_eq!(client.run("EXEC"), Reply::Array(vec![Reply::ok(), Reply::ok(), Reply::NullBulk]));
    assert_eq!(other.connect().run("GET key"), Reply::bulk("value"));
}

/// Pauses writes on `target`, sends `MIGRATE key ... REPLACE` to `source`, and waits until its
/// RESTORE is blocked at the target. Returns the connection that awaits MIGRATE's reply.
fn start_stalled_migrate(source: &Node, target: &Node) -> Client {
    assert_eq!(target.connect().run("CLIENT PAUSE 100000 WRITE"), Reply::ok());
    let mut client = source.connect();
    send(&mut client, &format!("MIGRATE 127.0.0.1 {} key 0 60000 REPLACE", target.port()));
    eventually("RESTORE waits", || (target.info("blocked_clients") == "1").then_some(()));
    client
}

fn send(client: &mut Client, line: &str) {
    client.send_command(&line.split(' ').collect::<Vec<_>>());
}

/// Sends each of `lines` as a command on a new connection, and waits until CLIENT LIST shows `name`
/// as its current command. Returns the connection with the replies unread.
fn start_commands(node: &Node, lines: &[&str], name: &str) -> Client {
    let mut client = node.connect();
    let id = client.run("CLIENT ID").integer();
    lines.iter().for_each(|line| send(&mut client, line));
    let mut observer = node.connect();
    eventually(name, || {
        let listed = observer.run(&format!("CLIENT LIST ID {id}")).text();
        listed.contains(&format!("cmd={name}")).then_some(())
    });
    client
}

/// Regression: a command that accesses a key while MIGRATE is moving it must run only after the
/// MIGRATE, and the target keeps the key.
#[test]
fn migrate_is_atomic_for_its_keys() {
    for workers in [1, 4] {
        let (source, target, third) =
            (Node::ringfort(workers), Node::ringfort(1), Node::ringfort(1));
        let again = format!("MIGRATE 127.0.0.1 {} key 0 60000 REPLACE", target.port());
        let elsewhere = format!("MIGRATE 127.0.0.1 {} key 0 60000", third.port());
        let no_key = || Reply::Simple("NOKEY".into());
        for (lines, name, expected) in [
            (&[&*again][..], "migrate", no_key()),
            (&[&elsewhere], "migrate", no_key()),
            (&["MULTI", &again, "EXEC"], "exec", Reply::Array(vec![no_key()])),
            (&["DEL key"], "del", Reply::Integer(0)),
            (&["PEXPIREAT key 1"], "pexpireat", Reply::Integer(0)),
            (&["MOVE key 1"], "move", Reply::Integer(0)),
            (&["FLUSHALL"], "flushall", Reply::ok()),
        ] {
            assert_eq!(target.connect().run("SET key old"), Reply::ok());
            assert_eq!(source.connect().run("SET key value"), Reply::ok());
            let mut first = start_stalled_migrate(&source, &target);
            let mut second = start_commands(&source, lines, name);
            assert_eq!(target.connect().run("CLIENT UNPAUSE"), Reply::ok());
            assert_eq!(first.read(), Reply::ok(), "{lines:?}");
            let replies: Vec<Reply> = lines.iter().map(|_| second.read()).collect();
            assert_eq!(replies.last(), Some(&expected), "{lines:?}");
            assert_eq!(target.connect().run("GET key"), Reply::bulk("value"), "{lines:?}");
            assert_eq!(source.connect().run("GET key"), Reply::NullBulk, "{lines:?}");
        }
    }
}

/// Regression: eviction at the source must not delete the target's copy of a key that MIGRATE is
/// moving. Keys under other stripe locks stay available while MIGRATE waits.
#[test]
fn a_key_in_transit_survives_eviction_at_the_source() {
    for workers in [1, 4] {
        let (source, target) = (Node::ringfort(workers), Node::ringfort(1));
        let mut client = source.connect();
        assert_eq!(client.run("MSET key value other value"), Reply::ok());
        assert_eq!(client.run("CONFIG SET maxmemory-policy allkeys-random"), Reply::ok());
        let mut mover = start_stalled_migrate(&source, &target);
        assert_eq!(client.run("GET other"), Reply::bulk("value"));
        assert_eq!(client.run("CONFIG SET maxmemory 1"), Reply::ok());
        eventually("eviction", || (client.run("EXISTS other") == Reply::Integer(0)).then_some(()));
        assert_eq!(target.connect().run("CLIENT UNPAUSE"), Reply::ok());
        assert_eq!(mover.read(), Reply::ok());
        assert_eq!(target.connect().run("GET key"), Reply::bulk("value"));
    }
}

/// Regression: MIGRATE must not delete a key once CLIENT PAUSE has replied, because a failover
/// relies on the replication offset no longer changing.
#[test]
fn client_pause_waits_for_a_running_migrate() {
    let (source, target) = (Node::ringfort(2), Node::ringfort(1));
    assert_eq!(source.connect().run("SET key value"), Reply::ok());
    let mut mover = start_stalled_migrate(&source, &target);
    let lines = ["CLIENT PAUSE 100000 WRITE", "EXISTS key"];
    let mut pauser = start_commands(&source, &lines, "client|pause");
    assert_eq!(target.connect().run("CLIENT UNPAUSE"), Reply::ok());
    assert_eq!([pauser.read(), pauser.read()], [Reply::ok(), Reply::Integer(0)]);
    assert_eq!(mover.read(), Reply::ok());
}

/// Regression: MIGRATEs that keep overlapping must not starve commands that lock all stripes.
#[test]
fn overlapping_migrates_do_not_starve_keyspace_commands() {
    let (source, target) = (Node::ringfort(4), Node::ringfort(1));
    let (port, done) = (target.port().to_string(), AtomicBool::new(false));
    thread::scope(|scope| {
        for key in (0..8).map(|number| format!("key{number}")) {
            let (mut client, port, done) = (source.connect(), &port, &done);
            assert_eq!(client.call(&["SET", &key, "value"]), Reply::ok());
            scope.spawn(move || {
                let copy =
                    vec!["MIGRATE", "127.0.0.1", port, &key, "0", "60000", "COPY", "REPLACE"];
                while !done.load(Relaxed) {
                    client.pipeline(&vec![copy.clone(); 100]);
                }
            });
        }
        let reader = scope.spawn(|| {
            eventually("all run", || (target.connect().run("DBSIZE").integer() == 8).then_some(()));
            let mut client = source.connect();
            (0..5).for_each(|_| assert_eq!(client.run("DBSIZE"), Reply::Integer(8)));
        });
        let outcome = reader.join();
        done.store(true, Relaxed);
        outcome.expect("DBSIZE was answered");
    });
}

/// Regression: in a script or transaction, MIGRATE's timeout is capped, because all stripes may be
/// locked while it waits for the target.
#[test]
fn timeout_is_capped_in_scripts_and_transactions() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = silent.local_addr().unwrap().port().to_string();
    let node = Node::ringfort(2);
    let mut client = node.connect();
    client.run("SET key value");
    let script = "return redis.pcall('MIGRATE', '127.0.0.1', ARGV[1], KEYS[1], 0, 1000000)";
    let refused = client.call(&["EVAL", script, "1", "key", &port]);
    assert!(refused.error().starts_with("IOERR"), "{refused}");
    client.run("MULTI");
    client.run(&format!("MIGRATE 127.0.0.1 {port} key 0 1000000"));
    let refused = client.run("EXEC");
    assert!(refused.members()[0].error().starts_with("IOERR"), "{refused}");
    assert_eq!(client.run("GET key"), Reply::bulk("value"));
}

/// Regression: a key that is created while MIGRATE is running must not overwrite the target's key
/// of the same name.
#[test]
fn key_created_during_migrate_does_not_overwrite_the_target() {
    let (ours, other) = (Node::ringfort(1), Node::ringfort(1));
    let mut there = other.connect();
    there.run("SET late theirs");
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut client = ours.connect();
            while !done.load(Relaxed) {
                client.run("SET late ours");
                client.run("DEL late");
            }
        });
        let mut client = ours.connect();
        for number in 0..500 {
            client.run(&format!("SET key{number} value"));
            migrate(&mut client, &other, &format!("\"\" 0 10000 KEYS late key{number}"));
        }
        done.store(true, Relaxed);
    });
    assert_eq!(there.run("GET late"), Reply::bulk("theirs"));
}

/// A connection from a MIGRATE to its target, on which the test delivers each command.
struct Intercepted {
    listener: TcpListener,
    source: TcpStream,
    target: Client,
}

impl Intercepted {
    /// Has `mover` start a `MIGRATE key ... REPLACE` that leads to `target`.
    fn start(mover: &mut Client, target: &Node) -> Intercepted {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().unwrap().port();
        send(mover, &format!("MIGRATE 127.0.0.1 {port} key 0 60000 REPLACE"));
        let source = listener.accept().unwrap().0;
        Intercepted { listener, source, target: target.connect() }
    }

    /// Has `mover` send the same MIGRATE again.
    fn repeat(&self, mover: &mut Client) {
        let port = self.listener.local_addr().unwrap().port();
        send(mover, &format!("MIGRATE 127.0.0.1 {port} key 0 60000 REPLACE"));
    }

    /// Closes the connection, and waits until the source has closed its end too.
    fn close(&mut self) {
        self.source.shutdown(Shutdown::Write).unwrap();
        assert_eq!(self.source.read(&mut [0]).unwrap(), 0, "the source has sent a command");
    }

    fn next_command(&mut self) -> Vec<u8> {
        let mut command = Vec::new();
        while !command.ends_with(b"REPLACE\r\n") {
            let mut buffer = [0; 4096];
            let length = self.source.read(&mut buffer).unwrap();
            assert_ne!(length, 0, "the source has closed the connection");
            command.extend_from_slice(&buffer[..length]);
        }
        command
    }

    /// Delivers the next command and its reply.
    fn forward(&mut self) -> Reply {
        let command = self.next_command();
        self.target.send(&command);
        let reply = self.target.read();
        let line = match &reply {
            Reply::Integer(ticket) => format!(":{ticket}\r\n"),
            Reply::Simple(text) => format!("+{text}\r\n"),
            error => format!("-{}\r\n", error.error()),
        };
        self.source.write_all(line.as_bytes()).unwrap();
        reply
    }
}

/// Returns a value that does not compress. If `is_long`, its RESTORE is a long command.
fn value_to_move(is_long: bool) -> String {
    let numbers = if is_long { 0..200_000_u64 } else { 0..1 };
    numbers.map(|it| format!("{:x}", it.wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect()
}

/// Regression: the RESTORE of a failed MIGRATE must not overwrite what a later one has moved, however
/// late it arrives.
#[test]
fn delayed_restore_does_not_overwrite_a_later_attempt() {
    for (workers, is_long) in [(1, false), (4, false), (4, true)] {
        let (source, target) = (Node::ringfort(workers), Node::ringfort(workers));
        let mut mover = source.connect();
        let old = value_to_move(is_long);
        assert_eq!(mover.call(&["SET", "key", &old]), Reply::ok());
        let mut first = Intercepted::start(&mut mover, &target);
        assert!(matches!(first.forward(), Reply::Integer(_)));
        let delayed = first.next_command();
        drop(first.source);
        assert!(mover.read().error().starts_with("IOERR"));

        let length = mover.run("APPEND key more");
        assert_eq!(migrate(&mut mover, &target, "key 0 60000 REPLACE"), Reply::ok());
        first.target.send(&delayed);
        assert!(first.target.read().error().starts_with("STALETICKET"));
        assert_eq!(target.connect().run("STRLEN key"), length);
        assert_eq!(target.info("long_commands") != "0", is_long);
    }
}

#[test]
fn replace_succeeds_although_the_targets_clients_keep_writing_the_key() {
    let (source, target) = (Node::ringfort(1), Node::ringfort(1));
    let mut mover = source.connect();
    assert_eq!(mover.run("SET key moved"), Reply::ok());
    let mut link = Intercepted::start(&mut mover, &target);
    for _ in 0..2 {
        assert!(matches!(link.forward(), Reply::Integer(_)));
        assert_eq!(target.connect().run("SET key theirs"), Reply::ok());
        assert!(link.forward().error().starts_with("STALETICKET"));
    }
    assert_eq!(link.forward(), Reply::ok());
    assert_eq!(mover.read(), Reply::ok());
    assert_eq!(target.connect().run("GET key"), Reply::bulk("moved"));
}

/// Regression: a target without room for a client was taken for one that issues no tickets.
#[test]
fn target_at_maxclients_gets_no_restore_without_a_ticket() {
    let (source, target) = (Node::ringfort(1), Node::ringfort(1));
    let mut mover = source.connect();
    assert_eq!(mover.run("SET key value"), Reply::ok());
    let mut link = Intercepted::start(&mut mover, &target);
    link.next_command();
    link.source.write_all(b"-ERR max number of clients reached\r\n").unwrap();
    link.close();
    assert!(mover.read().error().ends_with("max number of clients reached"));

    link.repeat(&mut mover);
    link.source = link.listener.accept().unwrap().0;
    assert!(matches!(link.forward(), Reply::Integer(_)));
    assert_eq!(link.forward(), Reply::ok());
    assert_eq!(mover.read(), Reply::ok());
}

#[test]
fn tickets_are_requested_again_on_a_new_connection() {
    let (source, target) = (Node::ringfort(1), Node::ringfort(1));
    let mut mover = source.connect();
    assert_eq!(mover.run("SET key first"), Reply::ok());
    let mut link = Intercepted::start(&mut mover, &target);
    link.next_command();
    link.source.write_all(b"-ERR syntax error\r\n").unwrap();
    assert_eq!(link.forward(), Reply::ok());
    assert_eq!(mover.read(), Reply::ok());

    assert_eq!(mover.run("SET key second"), Reply::ok());
    link.repeat(&mut mover);
    assert_eq!(link.forward(), Reply::ok(), "the same connection does not ask again");
    assert_eq!(mover.read(), Reply::ok());

    link.close();
    assert_eq!(mover.run("SET key third"), Reply::ok());
    link.repeat(&mut mover);
    link.source = link.listener.accept().unwrap().0;
    assert!(matches!(link.forward(), Reply::Integer(_)));
    assert_eq!(link.forward(), Reply::ok());
    assert_eq!(mover.read(), Reply::ok());
    assert_eq!(target.connect().run("GET key"), Reply::bulk("third"));
}

/// Regression: a failed MIGRATE must not make the next one fail without trying.
#[test]
fn migrate_connects_again_at_once() {
    let (source, target) = (Node::ringfort(1), Node::ringfort(1));
    let mut mover = source.connect();
    assert_eq!(mover.run("SET key value"), Reply::ok());
    let port = free_port();
    for _ in 0..10 {
        assert!(mover.run(&format!("MIGRATE 127.0.0.1 {port} key 0 5000")).is_error());
    }
    assert_eq!(target.connect().run(&format!("CONFIG SET port {port}")), Reply::ok());
    assert_eq!(mover.run(&format!("MIGRATE 127.0.0.1 {port} key 0 60000")), Reply::ok());
}

/// Regression: as in Redis, a paused write does not run once its client has left. A MIGRATE from
/// Redis has no tickets, and relies on that after a timeout.
#[test]
fn paused_write_is_dropped_with_its_connection() {
    for target in [Start::redis().node(), Node::ringfort(4)] {
        assert_eq!(target.connect().run("CLIENT PAUSE 100000 WRITE"), Reply::ok());
        let mut client = target.connect();
        send(&mut client, "SET key abandoned");
        eventually("SET waits", || (target.info("blocked_clients") == "1").then_some(()));
        drop(client);
        eventually("SET is dropped", || (target.info("blocked_clients") == "0").then_some(()));
        assert_eq!(target.connect().run("CLIENT UNPAUSE"), Reply::ok());
        assert_eq!(target.connect().run("GET key"), Reply::NullBulk);
    }
}

#[test]
fn a_cached_connection_does_not_notice_a_changed_password() {
    let source = Node::ringfort(1);
    let target = Start::ringfort(1).option("--requirepass", "old").node();
    let mut client = source.connect();
    assert_eq!(client.run("MSET first 1 second 2"), Reply::ok());
    let mut admin = target.connect();
    assert_eq!(admin.run("AUTH old"), Reply::ok());
    assert_eq!(migrate(&mut client, &target, "first 0 60000 AUTH old"), Reply::ok());
    assert_eq!(admin.run("CONFIG SET requirepass new"), Reply::ok());
    assert_eq!(migrate(&mut client, &target, "second 0 60000 AUTH old"), Reply::ok());
    assert_eq!(admin.run("EXISTS first second").integer(), 2);
}

#[test]
fn a_stream_with_idempotent_messages_cannot_migrate_to_valkey() {
    let Some(valkey) = NewerPeer::Valkey.start() else { return };
    let (source, target) = (Node::ringfort(1), valkey.node());
    let mut client = source.connect();
    assert!(!client.run("XADD plain * field value").is_error());
    assert!(!client.run("XADD idempotent IDMP producer first * field value").is_error());
    assert_eq!(migrate(&mut client, &target, "plain 0 60000"), Reply::ok());
    let refusal = migrate(&mut client, &target, "idempotent 0 60000");
    assert!(refusal.error().contains("Target instance replied with error"), "{refusal}");
    assert_eq!(client.run("XLEN idempotent").integer(), 1);
}
