//! The SCAN guarantee: a full iteration returns every key that exists for its whole duration, even
//! if the calls use different connections and the tables are resized.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::common::cluster::member;
use crate::common::proxy::proxy_for_servers;
use crate::common::replication::Server;
use crate::common::{Client, Node, Random, Reply, eventually};

/// Runs a full SCAN iteration with `options` after the cursor, rotating through `connections`.
/// Returns all keys found, including duplicates.
fn scan(connections: &mut [Client], options: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    let mut cursor = "0".to_owned();
    for call in 0.. {
        assert!(call < 2_000_000, "the iteration does not terminate");
        let words = [&["SCAN", cursor.as_str()], options].concat();
        let place = call % connections.len();
        let reply = connections[place].call(&words);
        let parts = reply.members();
        found.extend(parts[1].texts());
        cursor = parts[0].text();
        if cursor == "0" {
            break;
        }
    }
    found
}

fn set_all(client: &mut Client, keys: &[String]) {
    for chunk in keys.chunks(1000) {
        let words = chunk.iter().flat_map(|key| [key.clone(), "value".to_owned()]);
        let words: Vec<String> = ["MSET".to_owned()].into_iter().chain(words).collect();
        assert_eq!(client.call(&words), Reply::ok());
    }
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}:{number}")).collect()
}

fn check_quiet(workers: usize) {
    let node = Node::ringfort(workers);
    let mut connections: Vec<Client> = (0..5).map(|_| node.connect()).collect();
    assert_eq!(scan(&mut connections, &[]), Vec::<String>::new());
    let mut expected = names("key", 3000);
    expected.extend(names("{tag}", 2000));
    expected.extend(names("other", 10));
    set_all(&mut connections[0], &expected);
    expected.sort();
    for options in
        [&["COUNT", "1"][..], &["COUNT", "3"], &[], &["COUNT", "500"], &["COUNT", "1000000"]]
    {
        let mut found = scan(&mut connections, options);
        found.sort();
        // Without concurrent writes there are no duplicates either.
        assert!(found == expected, "{options:?}: {} of {} keys", found.len(), expected.len());
    }
    let mut tagged = scan(&mut connections, &["MATCH", "{tag}*", "COUNT", "100"]);
    tagged.sort();
    let mut expected = names("{tag}", 2000);
    expected.sort();
    assert!(tagged == expected, "found {} of the tagged keys", tagged.len());
    assert_eq!(scan(&mut connections, &["MATCH", "other:[12]", "TYPE", "string"]).len(), 2);
    assert_eq!(scan(&mut connections, &["TYPE", "string"]).len(), 5010);
    assert_eq!(scan(&mut connections, &["TYPE", "hash"]).len(), 0);
    // SCAN covers only the selected database.
    for client in &mut connections {
        client.run("SELECT 5");
    }
    assert_eq!(scan(&mut connections, &[]), Vec::<String>::new());
    connections[0].run("SET only x");
    assert_eq!(scan(&mut connections, &[]), ["only"]);
}

#[test]
fn scan_without_writes_returns_each_key_once_with_one_worker() {
    check_quiet(1);
}

#[test]
fn scan_without_writes_returns_each_key_once_with_two_workers() {
    check_quiet(2);
}

#[test]
fn scan_without_writes_returns_each_key_once_with_four_workers() {
    check_quiet(4);
}

/// Asserts that SCAN on a node with `workers` workers misses no permanent key while other clients
/// repeatedly grow the tables to many times their size and shrink them again.
fn check_growth(workers: usize) {
    let node = Node::ringfort(workers);
    let mut stable = names("stable", 500);
    // Many keys in one slot, whose table is resized on its own.
    stable.extend(names("{slot}stable", 500));
    set_all(&mut node.connect(), &stable);
    let stable: HashSet<String> = stable.into_iter().collect();
    let scanning = AtomicBool::new(true);
    thread::scope(|scope| {
        let (node, stable, scanning) = (&node, &stable, &scanning);
        for churner in 0..2 {
            scope.spawn(move || {
                let mut client = node.connect();
                let mut random = Random::new(churner);
                while scanning.load(Ordering::Relaxed) {
                    let prefix = if random.one_in(2) { "{slot}" } else { "" };
                    let count = 500 + random.below(8000);
                    let keys = names(&format!("{prefix}churn{churner}"), count);
                    set_all(&mut client, &keys);
                    for chunk in keys.chunks(1000) {
                        let words: Vec<String> =
                            ["DEL".to_owned()].into_iter().chain(chunk.iter().cloned()).collect();
                        assert_eq!(client.call(&words), Reply::Integer(chunk.len() as i64));
                    }
                }
            });
        }
        let scanners: Vec<_> = (0..2)
            .map(|scanner| {
                scope.spawn(move || {
                    let mut connections: Vec<Client> = (0..3).map(|_| node.connect()).collect();
                    for round in 0..6 {
                        let options: &[&str] = match (scanner + round) % 3 {
                            0 => &["COUNT", "20"],
                            1 => &["MATCH", "*stable*", "COUNT", "50"],
                            _ => &["TYPE", "string", "COUNT", "200"],
                        };
                        let found: HashSet<String> =
                            scan(&mut connections, options).into_iter().collect();
                        let missed: Vec<_> = stable.difference(&found).take(5).collect();
                        assert!(missed.is_empty(), "{options:?}, round {round} missed {missed:?}");
                        let strange = found
                            .iter()
                            .find(|key| !stable.contains(*key) && !key.contains("churn"));
                        assert_eq!(strange, None);
                    }
                })
            })
            .collect();
        let results: Vec<_> = scanners.into_iter().map(|scanner| scanner.join()).collect();
        scanning.store(false, Ordering::Relaxed);
        for result in results {
            if let Err(panic) = result {
                std::panic::resume_unwind(panic);
            }
        }
    });
}

#[test]
fn stable_keys_are_never_missed_with_one_worker() {
    check_growth(1);
}

#[test]
fn stable_keys_are_never_missed_with_two_workers() {
    check_growth(2);
}

#[test]
fn stable_keys_are_never_missed_with_four_workers() {
    check_growth(4);
}

/// A SCAN cursor stays valid if the hash table that it points into grows or shrinks about a
/// hundredfold between two calls.
#[test]
fn a_cursor_survives_growth_and_shrinking_between_two_calls() {
    for workers in [1, 4] {
        for prefix in ["", "{slot}"] {
            let node = Node::ringfort(workers);
            let mut client = node.connect();
            let stable = names(&format!("{prefix}stable"), 300);
            let extra = names(&format!("{prefix}extra"), 20_000);
            set_all(&mut client, &stable);
            for grow in [true, false] {
                let mut found = HashSet::new();
                let mut cursor = "0".to_owned();
                for call in 0.. {
                    let reply = client.call(&["SCAN", &cursor, "COUNT", "50"]);
                    found.extend(reply.members()[1].texts());
                    cursor = reply.members()[0].text();
                    if cursor == "0" {
                        break;
                    }
                    if call == 2 && grow {
                        set_all(&mut client, &extra);
                    } else if call == 2 {
                        for chunk in extra.chunks(1000) {
                            let words: Vec<String> = ["DEL".to_owned()]
                                .into_iter()
                                .chain(chunk.iter().cloned())
                                .collect();
                            client.call(&words);
                        }
                    }
                }
                let missed: Vec<_> =
                    stable.iter().filter(|key| !found.contains(*key)).take(5).collect();
                assert!(
                    missed.is_empty(),
                    "{workers} workers, \"{prefix}\", grow {grow}: missed {missed:?}"
                );
            }
        }
    }
}

/// Runs a full iteration of the SCAN-family `command`, given as its arguments before the cursor.
/// Asserts that it returns `expected` distinct items and that every cursor fits in 46 bits. Larger
/// cursors lose precision in clients: node-redis 4 stores them as JavaScript numbers (53 bits), and
/// Lua scripts format only 46 bits exactly.
fn check_cursors(client: &mut Client, command: &[&str], expected: usize) {
    check_cursors_of(46, client, command, expected);
}

/// A proxy's cursors also have a checksum. Scripts never get them, because they run on a backend.
fn check_cursors_of(bits: u32, client: &mut Client, command: &[&str], expected: usize) {
    let mut found = HashSet::new();
    let (mut cursor, mut calls) = ("0".to_owned(), 0);
    loop {
        let words = [command, &[&cursor, "COUNT", "100"]].concat();
        let reply = client.call(&words);
        found.extend(reply.members()[1].texts());
        cursor = reply.members()[0].text();
        if cursor == "0" {
            break;
        }
        assert!(cursor.parse::<u64>().unwrap() < 1 << bits, "{command:?}: {cursor}");
        calls += 1;
    }
    assert_eq!(found.len(), expected, "{command:?}");
    assert!(calls > expected / 300, "{command:?} was answered in {calls} calls");
}

/// Creates many keys in one slot and many across slots. Returns the number of keys.
fn set_many(client: &mut Client) -> usize {
    let keys = [names("{slot}", 20_000), names("key", 10_000)].concat();
    set_all(client, &keys);
    keys.len()
}

#[test]
fn cursors_fit_in_46_bits_with_many_workers_and_keys() {
    let node = Node::ringfort(8);
    let mut client = node.connect();
    let keys = set_many(&mut client);
    check_cursors(&mut client, &["SCAN"], keys);
    for number in 0..50 {
        let members = (number * 1000..(number + 1) * 1000).map(|member| member.to_string());
        let words = |name: &str, each: &dyn Fn(String) -> Vec<String>| {
            let head = name.split(' ').map(str::to_owned);
            head.chain(members.clone().flat_map(each)).collect::<Vec<_>>()
        };
        let replies = client.pipeline(&[
            words("HSET hash", &|member| vec![format!("f{member}"), format!("v{member}")]),
            words("SADD set", &|member| vec![format!("m{member}")]),
            words("ZADD sorted", &|member| vec![member.clone(), format!("m{member}")]),
        ]);
        assert_eq!(replies, vec![Reply::Integer(1000); 3]);
    }
    check_cursors(&mut client, &["HSCAN", "hash"], 100_000);
    check_cursors(&mut client, &["SSCAN", "set"], 50_000);
    check_cursors(&mut client, &["ZSCAN", "sorted"], 100_000);
}

#[test]
fn cursors_fit_in_46_bits_in_cluster_mode() {
    let node = member(Server::Ours(2)).node();
    let mut client = node.connect();
    assert_eq!(client.run("CLUSTER ADDSLOTSRANGE 0 16383"), Reply::ok());
    eventually("the node accepts writes", || {
        (client.run("SET {slot}:0 value") == Reply::ok()).then_some(())
    });
    let keys = names("{slot}", 20_000);
    set_all(&mut client, &keys);
    check_cursors(&mut client, &["SCAN"], keys.len());
}

#[test]
fn cursors_fit_in_53_bits_through_a_proxy() {
    let nodes: Vec<Node> = (0..7).map(|number| Node::ringfort(1 + number % 2)).collect();
    let proxy = proxy_for_servers(&nodes.iter().collect::<Vec<_>>(), &["ring {}"]);
    let mut client = proxy.connect();
    let keys = set_many(&mut client);
    check_cursors_of(53, &mut client, &["SCAN"], keys);
}

#[test]
fn any_number_is_a_cursor() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    set_all(&mut client, &names("key", 1000));
    let mut random = Random::new(11);
    for _ in 0..500 {
        let bits = random.below(64);
        let cursor = (random.next() >> bits).to_string();
        let reply = client.call(&["SCAN", &cursor]);
        assert_eq!(reply.members().len(), 2, "{cursor}: {reply}");
        assert!(reply.members()[0].text().parse::<u64>().is_ok(), "{cursor}: {reply}");
        assert!(reply.members()[1].texts().iter().all(|key| key.starts_with("key:")));
    }
    assert_eq!(client.run("SCAN 18446744073709551615").members().len(), 2);
    assert_eq!(client.run("SCAN 18446744073709551616").error(), "ERR invalid cursor");
}

#[test]
fn randomkey_is_roughly_uniform() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut client = node.connect();
        // One slot has many keys and the others have one each. Every key must be equally likely.
        let mut keys = names("{slot}many", 50);
        keys.extend(names("single", 50));
        set_all(&mut client, &keys);
        let replies = client.pipeline(&vec![vec!["RANDOMKEY"]; 4000]);
        let seen: Vec<String> = replies.iter().map(Reply::text).collect();
        let distinct: HashSet<&String> = seen.iter().collect();
        assert!(distinct.iter().all(|key| keys.contains(key)));
        assert!(
            distinct.len() > 90,
            "{} of 100 keys were drawn with {workers} workers",
            distinct.len()
        );
        let many = seen.iter().filter(|key| key.starts_with("{slot}")).count();
        assert!(
            (1000..3000).contains(&many),
            "{many} of 4000 keys came from the large slot with {workers} workers"
        );
    }
}
