//! Expired keys disappear immediately for readers and soon from memory. `maxmemory` is enforced by
//! rejecting writes or by evicting according to the policy.

use crate::common::node::info_field;
use crate::common::{Client, Node, Random, Reply, Start, eventually, transcript};

const MEGABYTE: i64 = 1 << 20;

#[test]
fn expired_keys_are_gone_for_every_command() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut client = node.connect();
        assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 0"), Reply::ok());
        let script = [
            ("GET gone", "$-1"),
            ("TTL gone", ":-2"),
            ("PTTL gone", ":-2"),
            ("EXPIRETIME gone", ":-2"),
            ("PEXPIRETIME gone", ":-2"),
            ("EXISTS gone gone", ":0"),
            ("TYPE gone", "+none"),
            ("STRLEN gone", ":0"),
            ("DEL gone", ":0"),
            ("UNLINK gone", ":0"),
            ("TOUCH gone", ":0"),
            ("PERSIST gone", ":0"),
            ("EXPIRE gone 100", ":0"),
            ("INCR gone", ":1"),
            ("APPEND gone x", ":1"),
            ("SETNX gone x", ":1"),
            ("MSETNX gone x", ":1"),
            ("SET gone x XX", "$-1"),
            ("SET gone x NX", "+OK"),
            ("SET gone x GET", "$-1"),
            ("SET gone x KEEPTTL", "+OK"),
            ("GETSET gone x", "$-1"),
            ("GETDEL gone", "$-1"),
            ("GETEX gone PERSIST", "$-1"),
            ("GETRANGE gone 0 -1", "\"\""),
            ("SETRANGE gone 1 x", ":2"),
            ("GETBIT gone 1", ":0"),
            ("SETBIT gone 1 1", ":0"),
            ("BITCOUNT gone", ":0"),
            ("BITFIELD gone GET u8 0", "[:0]"),
            ("BITOP NOT other gone", ":0"),
            ("RENAME gone other", "-ERR no such key"),
            ("RENAMENX gone other", "-ERR no such key"),
            ("COPY gone other", ":0"),
            ("MOVE gone 1", ":0"),
            ("MGET gone gone", "[$-1, $-1]"),
            ("OBJECT ENCODING gone", "$-1"),
            ("LCS gone gone LEN", ":0"),
            ("KEYS *", "[]"),
            ("RANDOMKEY", "$-1"),
        ];
        for (command, expected) in script {
            assert_eq!(client.run("SET gone value PXAT 1"), Reply::ok());
            assert_eq!(
                client.run(command).to_string(),
                expected,
                "{command} with {workers} workers"
            );
            client.run("FLUSHALL");
        }
        client.run("SET gone value PXAT 1");
        client.run("RENAMENX other gone");
        transcript(
            &mut client,
            r#"
            > SET gone value PXAT 1
            +OK
            > SET there value
            +OK
            > RENAMENX there gone
            :1
            > GET gone
            "value"
            > SET gone value PXAT 1
            +OK
            > MULTI
            +OK
            > GET gone
            +QUEUED
            > SET gone new
            +QUEUED
            > GET gone
            +QUEUED
            > EXEC
            [$-1, +OK, "new"]
            > TTL gone
            :-1
            "#,
        );
        // SCAN also skips an expired key that has not been deleted yet.
        client.run("SET gone value PXAT 1");
        assert_eq!(scan_all(&mut client), Vec::<String>::new());
    }
}

fn scan_all(client: &mut Client) -> Vec<String> {
    let mut found = Vec::new();
    let mut cursor = "0".to_owned();
    loop {
        let reply = client.call(&["SCAN", &cursor, "COUNT", "1000"]);
        found.extend(reply.members()[1].texts());
        cursor = reply.members()[0].text();
        if cursor == "0" {
            return found;
        }
    }
}

fn check_active_expiry(workers: usize) {
    const COUNT: usize = 20_000;
    let node = Node::ringfort(workers);
    let mut client = node.connect();
    let mut random = Random::new(1);
    let set = |key: String, ttl_ms: i64| {
        vec!["SET".to_owned(), key, "value".to_owned(), "PX".to_owned(), ttl_ms.to_string()]
    };
    let mut commands: Vec<_> =
        (0..COUNT).map(|number| set(format!("short:{number}"), random.between(1, 300))).collect();
    commands.extend((0..1000).map(|number| set(format!("long:{number}"), 1_000_000)));
    commands.extend(
        (0..1000)
            .map(|number| vec!["SET".to_owned(), format!("ever:{number}"), "value".to_owned()]),
    );
    assert!(client.pipeline(&commands).iter().all(|reply| *reply == Reply::ok()));
    // The keys are never accessed, so only active expiry can delete them.
    eventually("expired keys are removed", || {
        (client.run("DBSIZE") == Reply::Integer(2000)).then_some(())
    });
    assert_eq!(info_field(&mut client, "expired_keys"), COUNT.to_string());
    let keyspace = info_field(&mut client, "db0");
    assert!(keyspace.starts_with("keys=2000,expires=1000,avg_ttl="), "{keyspace}");
    assert_eq!(scan_all(&mut client).len(), 2000);
}

#[test]
fn active_expiry_deletes_keys_with_one_worker() {
    check_active_expiry(1);
}

#[test]
fn active_expiry_deletes_keys_with_four_workers() {
    check_active_expiry(4);
}

#[test]
fn active_expiry_can_be_switched_off() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 0"), Reply::ok());
    assert_eq!(client.run("MSET a 1 b 2 c 3"), Reply::ok());
    for key in ["a", "b", "c"] {
        assert_eq!(client.run(&format!("PEXPIRE {key} 20")), Reply::Integer(1));
    }
    eventually("a is expired", || (client.run("EXISTS a") == Reply::Integer(0)).then_some(()));
    // The read deleted `a`; the other expired keys remain.
    assert_eq!(client.run("DBSIZE"), Reply::Integer(2));
    assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 1"), Reply::ok());
    eventually("the others are removed", || {
        (client.run("DBSIZE") == Reply::Integer(0)).then_some(())
    });
}

#[test]
fn a_watched_key_that_expires_fails_the_transaction() {
    let node = Node::ringfort(4);
    let (mut client, mut other) = (node.connect(), node.connect());
    client.run("SET watched value PX 100");
    client.run("SET result untouched");
    assert_eq!(client.run("WATCH watched"), Reply::ok());
    eventually("the key is expired", || {
        (other.run("EXISTS watched") == Reply::Integer(0)).then_some(())
    });
    client.run("MULTI");
    client.run("SET result changed");
    assert_eq!(client.run("EXEC"), Reply::NullArray);
    assert_eq!(client.run("GET result"), Reply::bulk("untouched"));
    // A key that had already expired at WATCH does not abort the transaction.
    client.run("DEBUG SET-ACTIVE-EXPIRE 0");
    client.run("SET watched value PXAT 1");
    client.run("WATCH watched");
    client.run("MULTI");
    client.run("SET result changed");
    assert_eq!(client.run("EXEC"), Reply::Array(vec![Reply::ok()]));
}

/// Sets `maxmemory` to the current usage plus `extra` bytes, and returns the limit.
fn limit_memory(client: &mut Client, extra: i64) -> i64 {
    let limit = counted_memory(client) + extra;
    assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", &limit.to_string()]), Reply::ok());
    limit
}

fn counted_memory(client: &mut Client) -> i64 {
    info_field(client, "mem_counted_for_evict").parse().unwrap()
}

fn evicted_keys(client: &mut Client) -> i64 {
    info_field(client, "evicted_keys").parse().unwrap()
}

/// Sets the key `prefix:N` to a 1 KB value for each N in `numbers`, with the SET `options`. Returns
/// the number of successful writes. Any reply other than OK or OOM fails the test.
fn fill(
    client: &mut Client,
    prefix: &str,
    numbers: std::ops::Range<usize>,
    options: &[&str],
) -> usize {
    let value = "v".repeat(1000);
    let mut worked = 0;
    for start in numbers.clone().step_by(50) {
        let commands: Vec<Vec<String>> = (start..numbers.end.min(start + 50))
            .map(|number| {
                let mut words = vec!["SET".to_owned(), format!("{prefix}:{number}"), value.clone()];
                words.extend(options.iter().map(|option| option.to_string()));
                words
            })
            .collect();
        for reply in client.pipeline(&commands) {
            match reply {
                Reply::Error(text) => assert_eq!(text, OUT_OF_MEMORY),
                reply => {
                    assert_eq!(reply, Reply::ok());
                    worked += 1;
                }
            }
        }
    }
    worked
}

const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

fn existing(client: &mut Client, prefix: &str, numbers: std::ops::Range<usize>) -> usize {
    let keys = numbers.map(|number| format!("{prefix}:{number}"));
    let command: Vec<String> = ["EXISTS".to_owned()].into_iter().chain(keys).collect();
    client.call(&command).integer() as usize
}

#[test]
fn without_eviction_writes_are_refused() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut client = node.connect();
        let limit = limit_memory(&mut client, 4 * MEGABYTE);
        let worked = fill(&mut client, "key", 0..10_000, &[]);
        assert!(
            (1500..4200).contains(&worked),
            "{worked} values of 1 KB fit in 4 MiB with {workers} workers"
        );
        assert!(counted_memory(&mut client) < limit + MEGABYTE / 2);
        assert_eq!(evicted_keys(&mut client), 0);
        // Set the limit well below current usage, so that even small writes fail.
        assert_eq!(client.run("CONFIG SET maxmemory 100kb"), Reply::ok());
        for command in [
            "SET a b",
            "APPEND key:1 x",
            "INCR n",
            "MSET a b c d",
            "SETRANGE a 10 x",
            "BITOP OR a key:1",
        ] {
            assert_eq!(client.run(command).error(), OUT_OF_MEMORY, "{command}");
        }
        // Commands that allocate no memory still work.
        assert_eq!(client.run("STRLEN key:1"), Reply::Integer(1000));
        assert_eq!(client.run("EXPIRE key:1 1000"), Reply::Integer(1));
        assert_eq!(client.run("RENAME key:1 key:first"), Reply::ok());
        // So do transactions of such commands.
        for line in ["MULTI", "DEL key:first", "PING"] {
            assert!(!client.run(line).is_error(), "{line}");
        }
        let replies = vec![Reply::Integer(1), Reply::Simple("PONG".into())];
        assert_eq!(client.run("EXEC"), Reply::Array(replies));
        transcript(
            &mut client,
            "
            > MULTI
            +OK
            > GET nothing
            +QUEUED
            > SET a b
            -OOM command not allowed when used memory > 'maxmemory'.
            > EXEC
            -EXECABORT Transaction discarded because of previous errors.
            ",
        );
        assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", &limit.to_string()]), Reply::ok());
        let deleted = (0..worked / 2).map(|number| format!("key:{number}"));
        let command: Vec<String> = ["DEL".to_owned()].into_iter().chain(deleted).collect();
        assert!(client.call(&command).integer() > 0);
        eventually("writes are accepted again", || {
            (client.run("SET a b") == Reply::ok()).then_some(())
        });
        assert_eq!(client.run("CONFIG SET maxmemory 0"), Reply::ok());
        assert_eq!(fill(&mut client, "more", 0..6000, &[]), 6000);
    }
}

/// Regression: the temporary memory of a finished script must not cause evictions.
#[test]
fn temporary_script_memory_evicts_no_keys() {
    for workers in [1, 4] {
        let node = Start::ringfort(workers).option("--maxmemory-policy", "allkeys-lru").node();
        let mut client = node.connect();
        assert_eq!(fill(&mut client, "key", 0..500, &[]), 500);
        limit_memory(&mut client, 4 * MEGABYTE);
        let script = "return #string.rep('x', 2 ^ 24)";
        assert_eq!(client.call(&["EVAL", script, "0"]), Reply::Integer(16 * MEGABYTE));
        assert_eq!(fill(&mut client, "more", 0..500, &[]), 500);
        assert_eq!(evicted_keys(&mut client), 0);
    }
}

fn check_policy(policy: &str) {
    for workers in [1, 4] {
        let node = Start::ringfort(workers).option("--maxmemory-policy", policy).node();
        let mut client = node.connect();
        let limit = limit_memory(&mut client, 4 * MEGABYTE);
        assert_eq!(fill(&mut client, "ever", 0..500, &[]), 500);
        for start in (0..10_000).step_by(1000) {
            assert_eq!(
                fill(&mut client, "volatile", start..start + 1000, &["EX", "10000"]),
                1000,
                "{policy}"
            );
            let used = counted_memory(&mut client);
            assert!(
                used < limit + MEGABYTE / 2,
                "{policy}, {workers} workers: {used} used of {limit}"
            );
        }
        // Remove the limit while counting, so that counting evicts nothing.
        assert_eq!(client.run("CONFIG SET maxmemory 0"), Reply::ok());
        let evicted = evicted_keys(&mut client) as usize;
        let (ever, volatile) =
            (existing(&mut client, "ever", 0..500), existing(&mut client, "volatile", 0..10_000));
        assert_eq!(ever + volatile, 10_500 - evicted);
        assert_eq!(client.run("DBSIZE").integer() as usize, ever + volatile);
        assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", &limit.to_string()]), Reply::ok());
        assert!((1000..4200).contains(&(ever + volatile)), "{policy}: {ever} + {volatile} left");
        if policy.starts_with("volatile") {
            assert_eq!(ever, 500, "{policy} evicted a key without time to live");
            // Once all keys with a TTL are gone, nothing can be evicted.
            let worked = fill(&mut client, "more", 0..6000, &[]);
            assert!((1000..4200).contains(&worked), "{policy}: {worked}");
            assert_eq!(existing(&mut client, "volatile", 0..10_000), 0, "{policy}");
            client.run("CONFIG SET maxmemory 100kb");
            assert_eq!(client.run("SET a b").error(), OUT_OF_MEMORY);
            assert_eq!(existing(&mut client, "ever", 0..500), 500);
        } else {
            assert_eq!(fill(&mut client, "more", 0..6000, &[]), 6000, "{policy}");
        }
        let used = counted_memory(&mut client);
        assert!(used < limit + MEGABYTE / 2, "{policy}, {workers} workers: {used} used of {limit}");
    }
}

macro_rules! policies {
    ($($name:ident: $policy:literal;)*) => {
        mod policy_enforces_the_limit_and_evicts_only_eligible_keys {
            $(#[test] fn $name() { super::check_policy($policy); })*
        }
    };
}

policies! {
    allkeys_lru: "allkeys-lru";
    allkeys_lfu: "allkeys-lfu";
    allkeys_random: "allkeys-random";
    volatile_lru: "volatile-lru";
    volatile_lfu: "volatile-lfu";
    volatile_random: "volatile-random";
    volatile_ttl: "volatile-ttl";
}

#[test]
fn maxmemory_applies_to_the_node_not_per_worker() {
    let node = Start::ringfort(4).option("--maxmemory-policy", "volatile-lru").node();
    let mut client = node.connect();
    limit_memory(&mut client, 8 * MEGABYTE);
    // A single slot may use more than a quarter of the limit.
    assert_eq!(fill(&mut client, "{one}", 0..4000, &["EX", "10000"]), 4000);
    assert_eq!(evicted_keys(&mut client), 0);
    // Writes to another slot evict from the first, as long as it has evictable keys.
    let worked = fill(&mut client, "{other}", 0..9000, &[]);
    assert!((3500..8300).contains(&worked), "{worked}");
    assert_eq!(existing(&mut client, "{one}", 0..4000), 0);
    assert_eq!(evicted_keys(&mut client), 4000);
    client.run("CONFIG SET maxmemory 100kb");
    assert_eq!(client.run("SET {third} x").error(), OUT_OF_MEMORY);
}

#[test]
fn volatile_ttl_evicts_the_nearest_first() {
    for workers in [1, 4] {
        let node = Start::ringfort(workers).option("--maxmemory-policy", "volatile-ttl").node();
        let mut client = node.connect();
        let mut random = Random::new(3);
        let ttls: Vec<usize> = (0..3000).map(|_| 1000 + random.below(1_000_000)).collect();
        for (number, ttl) in ttls.iter().enumerate() {
            fill(&mut client, "key", number..number + 1, &["EX", &ttl.to_string()]);
        }
        limit_memory(&mut client, 0);
        assert_eq!(fill(&mut client, "ever", 0..1200, &[]), 1200);
        let mut by_ttl: Vec<usize> = (0..3000).collect();
        by_ttl.sort_by_key(|number| ttls[*number]);
        let mut left = |numbers: &[usize]| {
            numbers
                .iter()
                .filter(|number| existing(&mut client, "key", **number..**number + 1) == 1)
                .count()
        };
        let (nearest, farthest) = (left(&by_ttl[..750]), left(&by_ttl[2250..]));
        // Sampling is inexact, but ignoring the TTL would leave about 450 keys in each group.
        assert!(nearest < 150, "{nearest} of the nearest 750 are left with {workers} workers");
        assert!(farthest > 700, "{farthest} of the farthest 750 are left with {workers} workers");
    }
}

#[test]
fn lru_keeps_recently_used_keys() {
    for workers in [1, 4] {
        let node = Start::ringfort(workers).option("--maxmemory-policy", "allkeys-lru").node();
        let mut client = node.connect();
        assert_eq!(fill(&mut client, "key", 0..3000, &[]), 3000);
        eventually("the keys have been idle for some seconds", || {
            (client.run("OBJECT IDLETIME key:2999").integer() >= 3).then_some(())
        });
        let keys: Vec<String> = (0..600).map(|number| format!("key:{number}")).collect();
        for name in ["MGET", "TOUCH"] {
            client.call(&[&[name.to_owned()], keys.as_slice()].concat());
        }
        limit_memory(&mut client, 0);
        assert_eq!(fill(&mut client, "new", 0..1000, &[]), 1000);
        let (used, idle) =
            (existing(&mut client, "key", 0..600), existing(&mut client, "key", 600..3000));
        assert!(evicted_keys(&mut client) > 500);
        assert!(used > 560, "{used} of 600 recently used keys are left with {workers} workers");
        assert!(idle < 2000, "{idle} of 2400 idle keys are left with {workers} workers");
    }
}

#[test]
fn lfu_keeps_frequently_used_keys() {
    for workers in [1, 4] {
        let node = Start::ringfort(workers).option("--maxmemory-policy", "allkeys-lfu").node();
        let mut client = node.connect();
        assert_eq!(fill(&mut client, "key", 0..3000, &[]), 3000);
        let often: Vec<String> = (0..300).map(|number| format!("key:{number}")).collect();
        let touch = [&["TOUCH".to_owned()], often.as_slice()].concat();
        let replies = client.pipeline(&vec![touch; 150]);
        assert!(replies.iter().all(|reply| *reply == Reply::Integer(300)));
        limit_memory(&mut client, 0);
        assert_eq!(fill(&mut client, "new", 0..1500, &[]), 1500);
        assert!(evicted_keys(&mut client) > 1000);
        let left = existing(&mut client, "key", 0..300);
        assert!(left > 285, "{left} of 300 frequently used keys are left with {workers} workers");
    }
}

#[test]
fn object_reports_idle_time_and_frequency() {
    let node = Node::ringfort(2);
    let mut client = node.connect();
    client.run("SET a value");
    assert_eq!(
        client.run("OBJECT FREQ a").error(),
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching \
         between policies at runtime LRU and LFU data will take some time to adjust."
    );
    eventually("a has been idle for a second", || {
        (client.run("OBJECT IDLETIME a").integer() >= 1).then_some(())
    });
    // Inspecting a key's metadata does not count as an access; reading its value does.
    client.run("OBJECT ENCODING a");
    client.run("TTL a");
    client.run("TYPE a");
    assert!(client.run("OBJECT IDLETIME a").integer() >= 1);
    client.run("GET a");
    assert_eq!(client.run("OBJECT IDLETIME a"), Reply::Integer(0));
    assert_eq!(client.run("OBJECT IDLETIME none"), Reply::NullBulk);

    assert_eq!(client.run("CONFIG SET maxmemory-policy allkeys-lfu"), Reply::ok());
    assert_eq!(
        client.run("OBJECT IDLETIME a").error(),
        "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between \
         policies at runtime LRU and LFU data will take some time to adjust."
    );
    client.run("SET b value");
    let fresh = client.run("OBJECT FREQ b").integer();
    assert_eq!(fresh, 5);
    let replies = client.pipeline(&vec![vec!["GET", "b"]; 400]);
    assert!(replies.iter().all(|reply| *reply == Reply::bulk("value")));
    let often = client.run("OBJECT FREQ b").integer();
    // The counter is logarithmic and random: 400 reads give about 10 or more.
    assert!((7..=40).contains(&often), "{often}");
    assert_eq!(client.run("OBJECT FREQ none"), Reply::NullBulk);
}

#[test]
fn evictions_send_keyspace_notifications() {
    let node = Start::ringfort(2)
        .option("--maxmemory-policy", "allkeys-random")
        .option("--notify-keyspace-events", "Ee")
        .node();
    let mut client = node.connect();
    let mut subscriber = node.connect();
    subscriber.run("PSUBSCRIBE __keyevent@0__:evicted");
    limit_memory(&mut client, MEGABYTE);
    fill(&mut client, "key", 0..2000, &[]);
    let evicted = evicted_keys(&mut client);
    assert!(evicted > 500, "{evicted}");
    for _ in 0..evicted {
        let parts = subscriber.read().texts();
        assert!(parts[2] == "__keyevent@0__:evicted" && parts[3].starts_with("key:"), "{parts:?}");
    }
}

/// Regression: writes must not get OOM while evictable keys exist, even if another worker frees and
/// reuses memory between two checks, or a keyspace-wide command holds all locks.
#[test]
fn no_oom_while_other_workers_write_evict_and_count_keys() {
    let node = Start::ringfort(4).option("--maxmemory-policy", "allkeys-lru").node();
    let mut admin = node.connect();
    assert_eq!(admin.run("DEBUG POPULATE 5000 old 1000"), Reply::ok());
    limit_memory(&mut admin, 0);
    std::thread::scope(|scope| {
        for writer in 0..4 {
            let mut client = node.connect();
            scope.spawn(move || {
                let set =
                    |number| vec!["SET".to_owned(), format!("{writer}:{number}"), "x".repeat(1000)];
                for batch in 0..300 {
                    let sets: Vec<_> = (batch * 8..).take(8).map(set).collect();
                    assert_eq!(client.pipeline(&sets), vec![Reply::ok(); 8]);
                    assert!(client.run("DBSIZE").integer() < 6000);
                }
            });
        }
    });
}

#[test]
fn import_mode_suspends_expiry_and_eviction() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let (mut tool, mut client) = (node.connect(), node.connect());
        assert_eq!(
            tool.run("CLIENT IMPORT-SOURCE ON").to_string(),
            "-ERR Server is not in import mode"
        );
        assert_eq!(client.run("CONFIG SET import-mode yes"), Reply::ok());
        for line in
            ["CLIENT IMPORT-SOURCE ON", "SET old 1 PXAT 1", "SET kept 1", "SET gone 1 PXAT 1"]
        {
            assert_eq!(tool.run(line), Reply::ok(), "{line}");
        }
        assert_eq!(client.run("EXISTS old gone"), Reply::Integer(0));
        assert_eq!(tool.run("INCR old"), Reply::Integer(2));
        assert_eq!(tool.run("PERSIST old"), Reply::Integer(1));
        assert_eq!(client.run("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1"), Reply::ok());
        assert!(tool.run("SET more 1").to_string().starts_with("-OOM"));
        assert_eq!(client.run("DBSIZE"), Reply::Integer(3));

        assert_eq!(client.run("CONFIG SET import-mode no maxmemory 0"), Reply::ok());
        assert_eq!(tool.run("EXISTS old kept gone"), Reply::Integer(2));
    }
}

/// Regression: KEYS and SCAN must show expired keys to an import source, as other commands do.
#[test]
fn import_source_lists_expired_keys() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let (mut tool, mut client) = (node.connect(), node.connect());
        for line in ["CONFIG SET import-mode yes", "CLIENT IMPORT-SOURCE ON", "SET old 1 PXAT 1"] {
            assert_eq!(tool.run(line), Reply::ok(), "{line}");
        }
        assert_eq!(tool.run("KEYS *").texts(), ["old"]);
        assert_eq!(tool.run("SCAN 0 COUNT 1000").members()[1].texts(), ["old"]);
        assert_eq!(tool.run("RANDOMKEY"), Reply::bulk("old"));
        assert!(client.run("KEYS *").texts().is_empty());
        assert!(client.run("SCAN 0 COUNT 1000").members()[1].texts().is_empty());
    }
}

/// Returns a node with 12 workers and a limit of 8 MB, and two clients for each worker.
fn limited_node(policy: &str) -> (Node, Vec<Client>) {
    let start = Start::ringfort(12).option("--connection-balancing", "no");
    let node = start.option("--maxmemory", "8mb").option("--maxmemory-policy", policy).node();
    let clients = (0..24).map(|_| node.connect()).collect();
    (node, clients)
}

/// Each worker writes within an allowance, which must end when another one fills the node.
#[test]
fn all_workers_refuse_writes_once_one_has_exceeded_the_limit() {
    let (_node, mut clients) = limited_node("noeviction");
    for filler in 0..4 {
        clients.iter_mut().for_each(|client| assert_eq!(client.run("SET small v"), Reply::ok()));
        // Only a script that has written may add more than fits.
        let script =
            "redis.call('DEL', KEYS[1]) return redis.call('SETRANGE', KEYS[1], 9000000, 'v')";
        assert!(!clients[filler].call(&["EVAL", script, "1", "large"]).is_error());
        for client in &mut clients {
            assert!(client.run("SET small v").to_string().contains("OOM"));
        }
        clients[filler].run("DEL large");
    }
}

/// In a full cache a worker evicts what it adds, which must end when another one makes room.
#[test]
fn no_worker_evicts_once_one_has_made_room() {
    let (node, mut clients) = limited_node("volatile-lru");
    let (mut next, value) = (0.., "x".repeat(500));
    let mut write = |client: &mut Client, count: usize| {
        let set = |number: u64| ["SETEX", &number.to_string(), "999", &value].map(String::from);
        let commands: Vec<_> = next.by_ref().take(count).map(|it| set(it).to_vec()).collect();
        assert!(client.pipeline(&commands).iter().all(|reply| *reply == Reply::ok()));
    };
    for making_room in ["DEL large", "FLUSHALL"] {
        clients[0].run("SETRANGE large 4000000 v");
        clients.iter_mut().for_each(|client| write(client, 500));
        clients.iter_mut().for_each(|client| write(client, 1));
        assert_ne!(node.info("evicted_keys"), "0");
        clients[0].run(making_room);
        assert_eq!(clients[0].run("CONFIG RESETSTAT"), Reply::ok());
        clients.iter_mut().for_each(|client| write(client, 10));
        assert_eq!(node.info("evicted_keys"), "0", "{making_room}");
    }
}

#[test]
fn set_with_a_time_in_the_past_stores_a_key_that_counts_until_it_is_removed() {
    let node = Node::ringfort(2);
    transcript(
        &mut node.connect(),
        r#"
        > DEBUG SET-ACTIVE-EXPIRE 0
        +OK
        > SET key value PXAT 1
        +OK
        > DBSIZE
        :1
        > GET key
        $-1
        > DBSIZE
        :0
        "#,
    );
}

#[test]
fn reads_that_may_store_a_result_trigger_eviction_unlike_their_read_only_forms() {
    for (read_only, writing) in [
        ("SORT_RO list", "SORT list"),
        ("BITFIELD_RO bits GET u8 0", "BITFIELD bits GET u8 0"),
        ("GEORADIUS_RO places 0 0 1 km", "GEORADIUS places 0 0 1 km"),
    ] {
        let node = Start::ringfort(1).option("--maxmemory-policy", "volatile-lru").node();
        let mut client = node.connect();
        assert_eq!(fill(&mut client, "key", 0..6000, &["EX", "100000"]), 6000);
        let limit = limit_memory(&mut client, 100_000);
        // An incomplete command raises the memory above the limit without a write.
        let mut stalled = node.connect();
        stalled.send(b"*2\r\n$4\r\nECHO\r\n$300000\r\n");
        stalled.send(&vec![b'x'; 250_000]);
        eventually("the limit is exceeded", || (counted_memory(&mut client) > limit).then_some(()));
        assert!(!client.run(read_only).is_error(), "{read_only}");
        assert_eq!(evicted_keys(&mut client), 0, "{read_only}");
        assert!(!client.run(writing).is_error(), "{writing}");
        eventually(writing, || (evicted_keys(&mut client) > 0).then_some(()));
    }
}

/// Regression: the script failed only after the commands before it had run.
#[test]
fn a_transaction_with_a_script_that_needs_memory_is_refused_as_a_whole() {
    const SCRIPT: &str = "#!lua\nreturn redis.call('set', KEYS[1], 'v')";
    const LIBRARY: &str = "#!lua name=one\nredis.register_function('f', function() return 1 end)";
    let node = Node::ringfort(4);
    let mut client = node.connect();
    let mut admin = node.connect();
    assert_eq!(client.run("SET kept value"), Reply::ok());
    assert_eq!(client.call(&["FUNCTION", "LOAD", LIBRARY]), Reply::bulk("one"));
    for script in [["EVAL", SCRIPT, "1", "new"], ["FCALL", "f", "1", "new"]] {
        for (limit, reply) in [("1", "OOM"), ("0", "QUEUED")] {
            assert_eq!(admin.call(&["CONFIG", "SET", "maxmemory", limit]), Reply::ok());
            assert_eq!(client.run("MULTI"), Reply::ok());
            assert!(!client.run("DEL kept").is_error());
            assert!(client.call(&script).to_string().contains(reply), "{script:?}");
            assert_eq!(admin.run("CONFIG SET maxmemory 1"), Reply::ok());
            assert!(client.run("EXEC").error().starts_with("EXECABORT"));
            assert_eq!(client.run("GET kept"), Reply::bulk("value"));
        }
    }
    for flag in ["allow-oom", "no-writes"] {
        assert_eq!(client.run("MULTI"), Reply::ok());
        assert!(!client.call(&["EVAL", &format!("#!lua flags={flag}\nreturn 1"), "0"]).is_error());
        assert_eq!(client.run("EXEC"), Reply::Array(vec![Reply::Integer(1)]));
    }
}
