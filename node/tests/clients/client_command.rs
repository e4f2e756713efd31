//! CLIENT and its subcommands, across the connections of all workers.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::client::frame;
use crate::common::{Client, Node, Reply, Start, eventually, transcript};

/// Parses the `name=value` fields of one CLIENT LIST line.
fn fields(line: &str) -> BTreeMap<&str, &str> {
    line.split_whitespace().filter_map(|word| word.split_once('=')).collect()
}

fn list(client: &mut Client, options: &str) -> String {
    client.run(&format!("CLIENT LIST {options}")).text()
}

fn id(client: &mut Client) -> i64 {
    client.run("CLIENT ID").integer()
}

fn is_closed(client: &mut Client) -> bool {
    client.try_call(&["PING"]).is_err()
}

#[test]
fn client_info_has_all_fields() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    client.run("CLIENT SETNAME someone");
    client.run("SELECT 3");
    client.run("WATCH a");
    let info = client.run("CLIENT INFO").text();
    assert!(info.ends_with('\n') && info.lines().count() == 1, "{info}");
    let got = fields(&info);
    let names = "id addr laddr fd name age idle flags db sub psub ssub multi qbuf qbuf-free argv-mem multi-mem rbs \
        rbp obl oll omem tot-mem events cmd user redir resp";
    for name in names.split_whitespace() {
        assert!(got.contains_key(name), "no {name} in {info}");
    }
    assert_eq!(got["id"], client.run("CLIENT ID").integer().to_string());
    assert_eq!(got["addr"], client.local_address().to_string());
    assert_eq!(got["laddr"], node.address().to_string());
    assert_eq!((got["name"], got["db"], got["flags"]), ("someone", "3", "N"));
    assert_eq!(
        (got["multi"], got["cmd"], got["user"], got["resp"]),
        ("-1", "client|info", "default", "2")
    );
    // Since Redis 7.4.
    assert_eq!(got["watch"], "1");
    // Since Redis 7.2.
    assert_eq!(client.run("CLIENT SETINFO LIB-NAME some-lib"), Reply::ok());
    assert_eq!(client.run("CLIENT SETINFO lib-ver 1.2.3"), Reply::ok());
    assert!(client.run("CLIENT SETINFO lib-nosuch x").is_error());
    assert!(client.run("CLIENT SETINFO lib-name \"a b\"").is_error());
    let info = client.run("CLIENT INFO").text();
    assert_eq!(
        (fields(&info)["lib-name"], fields(&info)["lib-ver"]),
        ("some-lib", "1.2.3"),
        "{info}"
    );
    client.run("HELLO 3");
    client.run("SUBSCRIBE a b");
    client.read();
    client.run("PSUBSCRIBE p*");
    let info = list(&mut node.connect(), "TYPE pubsub");
    let got = fields(&info);
    assert_eq!(
        (got["sub"], got["psub"], got["flags"], got["resp"]),
        ("2", "1", "P", "3"),
        "{info}"
    );
}

#[test]
fn client_list_shows_totals_and_takes_the_filters_of_valkey() {
    let node = Node::ringfort(4);
    let [mut client, mut admin] = [(); 2].map(|()| node.connect());
    client.send(b"CLIENT CAPA redirect\r\nCLIENT PAUSE 20\r\nPING\r\n");
    assert_eq!(client.read_bytes(17), b"+OK\r\n+OK\r\n+PONG\r\n");
    let totals = ["tot-net-in", "tot-net-out", "tot-cmds", "capa"];
    eventually("the send has completed", || {
        let line = list(&mut admin, "CAPA r NOT-DB 1");
        (totals.map(|name| fields(&line)[name]) == ["45", "17", "3", "r"]).then_some(())
    });
    assert_eq!(admin.run("CLIENT KILL NOT-CAPA r"), Reply::Integer(0));
    assert_eq!(admin.run("CLIENT KILL IP 127.0.0.1 FLAGS N"), Reply::Integer(1));
    assert!(is_closed(&mut client));
}

#[test]
fn client_list_covers_all_workers() {
    let node = Node::ringfort(4);
    let mut clients: Vec<Client> = (0..12).map(|_| node.connect()).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.run(&format!("CLIENT SETNAME number{number}"));
        client.run(&format!("SET list:{number} x"));
    }
    clients[3].run("MULTI");
    clients[3].run("PING");
    let mut client = node.connect();
    let all = list(&mut client, "");
    assert_eq!(all.lines().count(), 13, "{all}");
    for number in 0..12 {
        let name = format!("number{number}");
        let line = all
            .lines()
            .find(|line| fields(line)["name"] == name)
            .unwrap_or_else(|| panic!("no {name}"));
        let expected = if number == 3 { ("1", "ping", "x") } else { ("-1", "set", "N") };
        assert_eq!(
            (fields(line)["multi"], fields(line)["cmd"], fields(line)["flags"]),
            expected,
            "{line}"
        );
    }
    let mut ids: Vec<i64> = clients[4..7].iter_mut().map(id).collect();
    ids.sort_unstable();
    let some = list(&mut client, &format!("ID {} {} {} 999999", ids[0], ids[1], ids[2]));
    let mut listed: Vec<i64> =
        some.lines().map(|line| fields(line)["id"].parse().unwrap()).collect();
    listed.sort_unstable();
    assert_eq!(listed, ids);
    assert_eq!(list(&mut client, "TYPE normal").lines().count(), 13);
    assert_eq!(list(&mut client, "TYPE pubsub").lines().count(), 0);
    assert_eq!(list(&mut client, "TYPE master").lines().count(), 0);
}

#[test]
fn client_kill_applies_its_filters() {
    let node = Node::ringfort(4);
    let mut admin = node.connect();
    let mut victims: Vec<Client> = (0..8).map(|_| node.connect()).collect();
    let ids: Vec<i64> = victims.iter_mut().map(id).collect();

    assert_eq!(admin.run(&format!("CLIENT KILL ID {}", ids[0])), Reply::Integer(1));
    assert_eq!(admin.run(&format!("CLIENT KILL ID {}", ids[0])), Reply::Integer(0));
    let address = victims[1].local_address().to_string();
    assert_eq!(admin.run(&format!("CLIENT KILL ADDR {address}")), Reply::Integer(1));
    let address = victims[2].local_address().to_string();
    assert_eq!(admin.run(&format!("CLIENT KILL {address}")), Reply::ok());
    assert_eq!(admin.run(&format!("CLIENT KILL {address}")).error(), "ERR No such client");
    victims[3].run("SUBSCRIBE news");
    assert_eq!(admin.run("CLIENT KILL TYPE pubsub"), Reply::Integer(1));
    // All filters must match.
    let id = ids[4];
    assert_eq!(admin.run(&format!("CLIENT KILL ID {id} TYPE pubsub")), Reply::Integer(0));
    assert_eq!(
        admin.run(&format!("CLIENT KILL ID {id} TYPE normal USER default SKIPME yes")),
        Reply::Integer(1)
    );
    for victim in &mut victims[..5] {
        assert!(is_closed(victim));
    }
    for bystander in &mut victims[5..] {
        assert!(!is_closed(bystander));
    }
    // The caller is skipped by default. With `SKIPME no` it is killed too, after it gets the reply.
    let laddr = node.address();
    assert_eq!(admin.run(&format!("CLIENT KILL LADDR {laddr}")), Reply::Integer(3));
    assert!(victims[5..].iter_mut().all(is_closed));
    assert_eq!(admin.run("CLIENT LIST").text().lines().count(), 1);
    assert_eq!(admin.run(&format!("CLIENT KILL LADDR {laddr} SKIPME no")), Reply::Integer(1));
    assert!(is_closed(&mut admin));
}

/// Regression: a worker that ran the command late also closed a client's new connections.
#[test]
fn client_kill_spares_a_client_that_has_reconnected() {
    let node = Node::ringfort(4);
    let mut admins: Vec<Client> = (0..4).map(|_| node.connect()).collect();
    for admin in &mut admins {
        assert_eq!(admin.run("CLIENT SETNAME admin"), Reply::ok());
    }
    // Each admin is on a worker of its own. Every pair of them gets four rounds.
    for round in 0..48 {
        let killer = round % 4;
        let delayed = (killer + 1 + round / 4 % 3) % 4;
        let mut victim = node.connect();
        assert!(!is_closed(&mut victim));
        admins[delayed].send_command(&["EVAL", "return #string.rep('x', 4e6)", "0"]);
        admins[killer].send_command(&["CLIENT", "KILL", "NOT-NAME", "admin"]);
        victim.read_to_close();
        let reconnected: Vec<Client> = (0..8).map(|_| node.connect()).collect();
        assert_eq!(admins[killer].read(), Reply::Integer(1));
        assert_eq!(admins[delayed].read(), Reply::Integer(4_000_000));
        for mut client in reconnected {
            assert_eq!(client.run("QUIT"), Reply::ok());
            client.read_to_close();
        }
    }
}

#[test]
fn replies_can_be_switched_off_and_skipped() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    let calls: &[&[&str]] = &[
        &["CLIENT", "REPLY", "OFF"],
        &["SET", "a", "1"],
        &["INCR", "a"],
        &["NOSUCH"],
        &["PING"],
        &["CLIENT", "REPLY", "ON"],
        &["GET", "a"],
        &["CLIENT", "REPLY", "SKIP"],
        &["INCR", "a"],
        &["GET", "a"],
    ];
    let bytes: Vec<u8> = calls.iter().flat_map(|call| frame(call)).collect();
    client.send(&bytes);
    let expected = b"+OK\r\n$1\r\n2\r\n$1\r\n3\r\n";
    let got = client.read_bytes(expected.len());
    assert!(got == expected, "\"{}\"", got.escape_ascii());
    assert_eq!(client.run("PING"), Reply::Simple("PONG".into()));
}

#[test]
fn client_name_and_no_evict_can_be_set_and_cleared() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    assert_eq!(client.run("CLIENT GETNAME"), Reply::NullBulk);
    assert_eq!(client.run("CLIENT SETNAME someone"), Reply::ok());
    assert_eq!(client.run("CLIENT GETNAME"), Reply::bulk("someone"));
    assert_eq!(client.run("CLIENT SETNAME \"\""), Reply::ok());
    assert_eq!(client.run("CLIENT GETNAME"), Reply::NullBulk);
    assert_eq!(client.run("CLIENT NO-EVICT on"), Reply::ok());
    assert!(client.run("CLIENT INFO").text().contains(" flags=e "));
    assert_eq!(client.run("CLIENT NO-EVICT off"), Reply::ok());
    assert!(client.run("CLIENT INFO").text().contains(" flags=N "));
    assert_eq!(client.run("CLIENT UNBLOCK 1"), Reply::Integer(0));
    assert!(client.run("CLIENT HELP").members().len() > 10);
}

/// Regression: RESET must keep `lib-name` and `lib-ver`, which libraries send only once.
#[test]
fn reset_keeps_the_library_name() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    client.run("CLIENT SETINFO LIB-NAME some-lib");
    client.run("CLIENT SETINFO LIB-VER 1.2.3");
    client.run("CLIENT SETNAME someone");
    client.run("RESET");
    let info = client.run("CLIENT INFO").text();
    let got = fields(&info);
    assert_eq!((got["lib-name"], got["lib-ver"], got["name"]), ("some-lib", "1.2.3", ""));
}

#[test]
fn no_touch_client_does_not_reset_idle_times() {
    let node = Node::ringfort(2);
    let (mut client, mut other) = (node.connect(), node.connect());
    client.run("SET a x");
    assert_eq!(client.run("CLIENT NO-TOUCH on"), Reply::ok());
    assert!(client.run("CLIENT INFO").text().contains(" flags=T "));
    eventually("the key is idle", || {
        (client.run("OBJECT IDLETIME a").integer() >= 1).then_some(())
    });
    client.run("GET a");
    client.run("MGET a b");
    assert!(client.run("OBJECT IDLETIME a").integer() >= 1);
    client.run("TOUCH a");
    assert_eq!(client.run("OBJECT IDLETIME a"), Reply::Integer(0));
    eventually("the key is idle again", || {
        (client.run("OBJECT IDLETIME a").integer() >= 1).then_some(())
    });
    other.run("GET a");
    assert_eq!(client.run("OBJECT IDLETIME a"), Reply::Integer(0));
}

/// Regression: the command of a paused client that has left must not run, even if it is so large that
/// the node has stopped reading from that client.
#[test]
fn large_paused_write_is_dropped_when_its_client_leaves() {
    let value = "x".repeat(100_000);
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut admin = node.connect();
        let mut writer = node.connect();
        assert_eq!(admin.run("CLIENT PAUSE 1000000 WRITE"), Reply::ok());
        writer.send_command(&["SET", "key", &value]);
        let mut has_blocked = |count: &str| {
            (crate::common::node::info_field(&mut admin, "blocked_clients") == count).then_some(())
        };
        eventually("the writer is paused", || has_blocked("1"));
        drop(writer);
        eventually("the writer is closed", || has_blocked("0"));
        assert_eq!(admin.run("CLIENT UNPAUSE"), Reply::ok());
        assert_eq!(admin.run("EXISTS key"), Reply::Integer(0));
    }
}

#[test]
fn write_pause_blocks_writes_but_not_reads() {
    let node = Node::ringfort(4);
    let mut admin = node.connect();
    let keys: Vec<String> = (0..6).map(|number| format!("pause:{number}")).collect();
    for key in &keys {
        admin.call(&["SET", key, "before"]);
    }
    assert_eq!(admin.run("CLIENT PAUSE 1000000 WRITE"), Reply::ok());
    let mut writers: Vec<Client> = keys.iter().map(|_| node.connect()).collect();
    for (number, (writer, key)) in writers.iter_mut().zip(&keys).enumerate() {
        match number {
            0 => writer.send_command(&["MSET", key, "after", "pause:other", "after"]),
            // A transaction with writes is paused, either at its first write or at EXEC.
            1 => {
                for words in
                    [&["MULTI"][..], &["GET", "pause:2"], &["SET", key, "after"], &["EXEC"]]
                {
                    writer.send_command(words);
                }
            }
            _ => writer.send_command(&["SET", key, "after"]),
        }
    }
    let mut publisher = node.connect();
    publisher.send_command(&["PUBLISH", "news", "x"]);
    // PFCOUNT counts as a write, because it may cache the estimate in the key.
    let mut counter = node.connect();
    counter.send_command(&["PFCOUNT", "pause:none"]);
    let blocked = |admin: &mut Client| crate::common::node::info_field(admin, "blocked_clients");
    eventually("all writers wait", || (blocked(&mut admin) == "8").then_some(()));
    for _ in 0..50 {
        for key in &keys {
            assert_eq!(admin.call(&["GET", key]), Reply::bulk("before"));
        }
    }
    // The dataset does not change during the pause, including TTLs.
    assert_eq!(admin.run("EXISTS pause:other"), Reply::Integer(0));
    assert_eq!(admin.run("CLIENT UNPAUSE"), Reply::ok());
    for (number, writer) in writers.iter_mut().enumerate() {
        if number == 1 {
            let replies: Vec<Reply> = (0..4).map(|_| writer.read()).collect();
            assert_eq!(replies[3].members()[1], Reply::ok(), "{replies:?}");
        } else {
            assert_eq!(writer.read(), Reply::ok());
        }
    }
    assert_eq!(publisher.read(), Reply::Integer(0));
    assert_eq!(counter.read(), Reply::Integer(0));
    for key in &keys {
        assert_eq!(admin.call(&["GET", key]), Reply::bulk("after"));
    }
    assert_eq!(blocked(&mut admin), "0");
}

/// Regression: CLIENT PAUSE WRITE must reply only after all in-flight writes have finished.
#[test]
fn no_write_lands_after_client_pause_replies() {
    let node = Start::ringfort(4).option("--pipeline-order", "relaxed").node();
    let keys: Vec<String> = (0..200).map(|number| format!("counter:{number}")).collect();
    let writing = AtomicBool::new(true);
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut client = node.connect();
                let increments: Vec<_> = keys.iter().map(|key| vec!["INCR", key]).collect();
                while writing.load(Ordering::Relaxed) {
                    client.pipeline(&increments);
                }
            });
        }
        let mut admin = node.connect();
        let reads: Vec<_> = keys.iter().map(|key| vec!["GET", key]).collect();
        for _ in 0..50 {
            assert_eq!(admin.run("CLIENT PAUSE 1000000 WRITE"), Reply::ok());
            let paused = admin.pipeline(&reads);
            for _ in 0..4 {
                assert_eq!(admin.pipeline(&reads), paused);
            }
            assert_eq!(admin.run("CLIENT UNPAUSE"), Reply::ok());
        }
        writing.store(false, Ordering::Relaxed);
    });
}

#[test]
fn client_pause_all_ends_at_its_timeout() {
    let node = Node::ringfort(2);
    let mut admin = node.connect();
    let mut others: Vec<Client> = (0..4).map(|_| node.connect()).collect();
    let start = Instant::now();
    assert_eq!(admin.run("CLIENT PAUSE 300"), Reply::ok());
    thread::scope(|scope| {
        for other in &mut others {
            scope.spawn(move || {
                assert_eq!(other.run("PING"), Reply::Simple("PONG".into()));
                assert!(
                    start.elapsed() >= Duration::from_millis(290),
                    "after {:?}",
                    start.elapsed()
                );
            });
        }
    });
    let start = Instant::now();
    assert_eq!(admin.run("CLIENT PAUSE 200 ALL"), Reply::ok());
    assert_eq!(admin.run("GET a"), Reply::NullBulk);
    assert!(start.elapsed() >= Duration::from_millis(190), "after {:?}", start.elapsed());
}

#[test]
fn expired_keys_are_not_deleted_while_writes_are_paused() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    for number in 0..20 {
        client.run(&format!("SET expiring:{number} x PX 60"));
    }
    assert_eq!(client.run("CLIENT PAUSE 1000000 WRITE"), Reply::ok());
    eventually("the keys have expired", || {
        (client.run("EXISTS expiring:19") == Reply::Integer(0)).then_some(())
    });
    // Readers no longer see the keys, but no worker has deleted them.
    let paused_at = crate::common::node::info_field(&mut client, "expired_keys");
    for number in 0..20 {
        assert_eq!(client.run(&format!("GET expiring:{number}")), Reply::NullBulk);
    }
    assert_eq!(crate::common::node::info_field(&mut client, "expired_keys"), paused_at);
    assert_eq!(client.run("DBSIZE").integer() + paused_at.parse::<i64>().unwrap(), 20);
    assert_eq!(client.run("CLIENT UNPAUSE"), Reply::ok());
    eventually("the keys are deleted after the pause", || {
        (client.run("DBSIZE") == Reply::Integer(0)).then_some(())
    });
}

#[test]
fn maxmemory_clients_evicts_the_largest_clients() {
    let node = Node::ringfort(4);
    let mut small: Vec<Client> = (0..8).map(|_| node.connect()).collect();
    let admin = &mut node.connect();
    assert_eq!(admin.run("CONFIG SET maxmemory-clients 8mb"), Reply::ok());
    // The received part of an incomplete command counts as client memory.
    let begin = format!("*2\r\n$4\r\nECHO\r\n$20000000\r\n{}", "x".repeat(10_000_000));
    let mut spared = node.connect();
    assert_eq!(spared.run("CLIENT NO-EVICT ON"), Reply::ok());
    spared.send(begin.as_bytes());
    let mut large = node.connect();
    // The server may close the connection before everything is sent.
    let _ = large.try_send(begin.as_bytes());
    large.read_to_close();
    for client in &mut small {
        assert_eq!(client.run("PING"), Reply::Simple("PONG".into()));
    }
    assert_eq!(crate::common::node::info_field(admin, "evicted_clients"), "1");
    spared.send("x".repeat(10_000_000).as_bytes());
    spared.send(b"\r\n");
    assert!(spared.read() == Reply::Bulk(vec![b'x'; 20_000_000]));
}

/// Opens a connection and sends an incomplete command with `bytes` bytes of its last argument.
/// Returns the connection once CLIENT LIST, sent on `admin`, shows that the server has buffered
/// them.
fn client_holding(node: &Node, admin: &mut Client, bytes: usize) -> Client {
    let mut client = node.connect();
    let id = client.run("CLIENT ID").integer();
    client.send(format!("*2\r\n$4\r\nECHO\r\n${bytes}\r\n{}", "x".repeat(bytes)).as_bytes());
    eventually("qbuf shows the unparsed input", || {
        let line = admin.run(&format!("CLIENT LIST ID {id}")).text();
        line.contains(&format!(" qbuf={bytes} ")).then_some(())
    });
    client
}

/// Regression: CONFIG SET applies a lower `maxmemory-clients` before it replies. It evicts the
/// largest clients and no more than necessary, even if clients of equal size are on different
/// workers.
#[test]
fn a_lower_limit_evicts_just_enough_clients_at_once() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let admin = &mut node.connect();
        let mut holding = |bytes| client_holding(&node, admin, bytes);
        let _medium: Vec<Client> = (0..12).map(|_| holding(1_000_000)).collect();
        let mut large = holding(3_000_000);
        assert_eq!(admin.run("CONFIG SET maxmemory-clients 6500000"), Reply::ok());
        assert_eq!(crate::common::node::info_field(admin, "evicted_clients"), "7");
        large.read_to_close();
    }
}

/// Regression: a client must be evicted as soon as its replies exceed `maxmemory-clients`, not at
/// the next maintenance tick, by which time they may have caused keys to be evicted.
#[test]
fn a_client_is_evicted_as_soon_as_its_replies_exceed_the_limit() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let admin = &mut node.connect();
        assert_eq!(admin.run("SETRANGE big 4000000 x"), Reply::Integer(4_000_001));
        assert_eq!(admin.run("CONFIG SET maxmemory-clients 3mb"), Reply::ok());
        assert_eq!(admin.run("DEBUG PAUSE-CRON 1"), Reply::ok());
        assert!(node.connect().try_call(&["GET", "big"]).is_err());
        assert_eq!(crate::common::node::info_field(admin, "evicted_clients"), "1");
    }
}

/// Regression: a command larger than `maxmemory-clients` must evict its client before it runs.
#[test]
fn command_above_maxmemory_clients_does_not_run() {
    let node = Node::ringfort(2);
    let admin = &mut node.connect();
    assert_eq!(admin.run("CONFIG SET maxmemory-clients 3mb"), Reply::ok());
    let mut client = node.connect();
    assert_eq!(client.call(&["SET", "k", &"x".repeat(2_000_000)]), Reply::ok());
    // The server may close the connection before everything is sent.
    let _ = client.try_send(&frame(&["SET", "k", &"y".repeat(4_000_000)]));
    client.read_to_close();
    assert_eq!(admin.run("STRLEN k"), Reply::Integer(2_000_000));
}

/// Regression: watched keys and subscriptions count toward `maxmemory-clients`.
#[test]
fn watched_keys_and_subscriptions_count_as_client_memory() {
    let node = Node::ringfort(2);
    let admin = &mut node.connect();
    assert_eq!(admin.run("CONFIG SET maxmemory-clients 200kb"), Reply::ok());
    for command in ["WATCH", "SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"] {
        let mut client = node.connect();
        let names = (0..5000).map(|number| format!("{command}:{number}"));
        let words: Vec<String> = std::iter::once(command.to_owned()).chain(names).collect();
        client.send(&frame(&words));
        client.read_to_close();
    }
    assert_eq!(crate::common::node::info_field(admin, "evicted_clients"), "4");
}

/// Regression: a script that is rolled back and restarted to lock an undeclared key must not write
/// after CLIENT PAUSE WRITE has replied.
#[test]
fn restarted_script_waits_while_writes_are_paused() {
    let node = Node::ringfort(2);
    let (mut writer, mut admin) = (node.connect(), node.connect());
    let script = "redis.log(redis.LOG_WARNING, 'it has begun') local began = os.clock() \
                  while os.clock() - began < 0.5 do end redis.call('SET', KEYS[1], 1) \
                  redis.call('SET', ARGV[1], 1) return redis.call('TIME')";
    writer.send_command(&["EVAL", script, "1", "a", "b"]);
    eventually("the script runs", || node.log().contains("it has begun").then_some(()));
    let time = |reply: Reply| {
        let parts: Vec<i64> = reply.members().iter().map(Reply::number).collect();
        parts[0] * 1_000_000 + parts[1]
    };
    assert_eq!(admin.run("CLIENT PAUSE 1000000 WRITE"), Reply::ok());
    let paused = time(admin.run("TIME"));
    // MGET locks both keys, so it runs after any earlier request for these locks.
    admin.run("MGET a b");
    let unpaused = time(admin.run("TIME"));
    assert_eq!(admin.run("CLIENT UNPAUSE"), Reply::ok());
    let written = time(writer.read());
    assert!(written < paused || written > unpaused, "{paused} {written} {unpaused}");
    assert_eq!(admin.run("MGET a b").texts(), ["1", "1"]);
}

/// Output that piles up for a MONITOR client that does not read must appear in the `omem` field of
/// CLIENT LIST, where monitoring tools look for it.
#[test]
fn unsent_output_is_reported_in_omem() {
    let node = Node::ringfort(1);
    let mut monitor = node.connect();
    assert_eq!(monitor.run("MONITOR"), Reply::ok());
    let mut client = node.connect();
    let value = "x".repeat(100_000);
    for _ in 0..300 {
        assert_eq!(client.call(&["SET", "a", &value]), Reply::ok());
    }
    let info = list(&mut client, "TYPE normal");
    let monitors =
        info.lines().find(|line| line.contains("flags=O")).expect("the monitor is listed");
    let of = |name| fields(monitors)[name].parse::<usize>().unwrap();
    assert!(of("omem") > 10_000_000 && of("oll") > 0, "{monitors}");
}

#[test]
fn client_reply_is_queued_in_a_transaction() {
    let node = Node::ringfort(2);
    transcript(
        &mut node.connect(),
        r#"
        > MULTI
        +OK
        > CLIENT REPLY OFF
        +QUEUED
        > DISCARD
        +OK
        > PING
        +PONG
        "#,
    );
}
