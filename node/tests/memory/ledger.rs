//! The memory accounts: what they contain, and that nothing else evicts keys.

use std::thread;

use crate::common::append_only::{run_all, wait_for_info};
use crate::common::client::words;
use crate::common::documented_commands::{Known, Values, known_commands};
use crate::common::http::get;
use crate::common::ledger::{account, counted_bytes, leave_room};
use crate::common::replication::{Server, assert_same_data, config_set, number, replica_of};
use crate::common::{Client, Node, Random, Reply, Start, eventually, scaled};

const KB: i64 = 1 << 10;

/// A large value of each type, as a key and the commands that add an element `$` to it.
const LARGE_VALUES: [(&str, &str); 8] = [
    ("string", "APPEND string $"),
    ("list", "RPUSH list $"),
    ("hash", "HSET hash $ $"),
    ("set", "SADD set $"),
    ("zset", "ZADD zset 1 $"),
    ("stream", "XADD stream * field $"),
    ("json", r#"JSON.ARRAPPEND json . ["$"]"#),
    ("bloom", "BF.ADD bloom $"),
];

fn cache(workers: usize) -> Start {
    Start::ringfort(workers).option("--maxmemory-policy", "allkeys-lru")
}

fn write_large_values(client: &mut Client) {
    run_all(client, &["JSON.SET json . []"]);
    for (_, line) in LARGE_VALUES {
        let element = |number: usize| format!("{number:0>100}");
        let add = |number| words(&line.replace('$', &element(number)));
        let replies = client.pipeline(&(0..1000).map(add).collect::<Vec<_>>());
        assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
    }
}

fn read_only_commands(client: &mut Client) -> Vec<Known> {
    let mut known = known_commands(client);
    known.retain(|command| {
        let info = client.call(&["COMMAND", "INFO", &command.name()]);
        info.members()[0].members()[2].texts().iter().any(|flag| flag == "readonly")
    });
    assert!(known.len() > 100, "{} commands only read", known.len());
    known
}

/// Runs each of `commands` on each large value, and returns how many calls have succeeded.
fn read_large_values(client: &mut Client, commands: &[Known], seed: u64) -> usize {
    let random = &mut Random::new(seed);
    let mut succeeded = 0;
    for command in commands {
        for (key, _) in LARGE_VALUES {
            let values = Values { keys: &[key], integers: &["0", "-1", "100000"] };
            succeeded += usize::from(!client.call(&command.generate(random, values)).is_error());
        }
    }
    run_all(client, &["MULTI", "HGETALL hash", "EVAL_RO \"return 1\" 0", "EXEC"]);
    succeeded
}

fn check_that_no_read_evicts(start: Start) {
    let node = start.node();
    let mut client = node.connect();
    let commands = read_only_commands(&mut client);
    run_all(&mut client, &["DEBUG POPULATE 5000 key 100"]);
    write_large_values(&mut client);
    leave_room(&node, -50 * KB);
    // A write ends only when the node is within its limit.
    config_set(&node, "maxmemory-eviction-tenacity", "100");
    run_all(&mut client, &["SET last write"]);
    let keys = client.run("DBSIZE");
    thread::scope(|scope| {
        for seed in 1..=3 {
            let mut client = node.connect();
            let commands = &commands;
            scope.spawn(move || assert!(read_large_values(&mut client, commands, seed) > 100));
        }
    });
    assert_eq!(client.run("DBSIZE"), keys);
}

#[test]
fn no_read_evicts_a_key() {
    for workers in [1, 4] {
        check_that_no_read_evicts(cache(workers).option("--hz", "500"));
    }
}

#[test]
fn no_read_evicts_a_key_from_a_node_with_a_tier() {
    for workers in [1, 4] {
        let start = cache(workers).option("--tier-dir", env!("CARGO_TARGET_TMPDIR"));
        check_that_no_read_evicts(start.option("--tier-size", "256mb"));
    }
}

/// Regression: the working memory of KEYS and SCAN evicted up to a third of a cache.
#[test]
fn writes_between_large_scans_evict_nothing() {
    for workers in [1, 4] {
        let node = cache(workers).node();
        let mut client = node.connect();
        run_all(&mut client, &["DEBUG POPULATE 50000 a-long-prefix-for-the-names-of-the-keys 10"]);
        // The room is for the buffers that connections share.
        leave_room(&node, 256 * KB);
        for line in ["KEYS *", "SCAN 0 COUNT 1000000"].repeat(3) {
            assert!(!client.run(line).is_error());
            run_all(&mut client, &["SET next write"]);
        }
        assert_eq!(number(&node, "evicted_keys"), 0, "with {workers} workers");
    }
}

/// Regression: copies took no memory until a restart or a full sync, which then exceeded the limit.
#[test]
fn copies_that_fit_a_primary_fit_its_replica() {
    let primary = Start::ringfort(4).node();
    let mut client = primary.connect();
    write_large_values(&mut client);
    let set_bytes = client.run("MEMORY USAGE zset SAMPLES 0").integer();
    leave_room(&primary, 5 * set_bytes + set_bytes / 2);
    let mut copy = |number| client.run(&format!("COPY zset copy:{number}"));
    let copies = (0..30).take_while(|number| copy(*number) == Reply::Integer(1)).count();
    assert!((5..=6).contains(&copies), "{copies} copies");
    assert!(copy(30).error().starts_with("OOM "));

    let replica = replica_of(&primary, Server::Ours(1));
    assert_same_data(&[&primary, &replica]);
    let key_bytes = account(&mut client, "keys");
    assert!(account(&mut replica.connect(), "keys") <= key_bytes + key_bytes / 20);
}

/// Runs random commands, and checks that the accounts explain the memory and end empty.
#[test]
fn accounts_are_empty_when_their_owners_are_gone() {
    const OTHER_BYTES_MAX: i64 = 1536 * KB;
    for workers in [1, 4] {
        let node = cache(workers).option("--maxmemory", "1gb").node();
        let mut client = node.connect();
        let known = known_commands(&mut client);
        let random = &mut Random::new(workers as u64);
        let keys = LARGE_VALUES.map(|(key, _)| key);
        write_large_values(&mut client);
        assert!(account(&mut client, "other") < OTHER_BYTES_MAX);
        for _ in 0..scaled(10_000) {
            let values = Values { keys: &keys, integers: &["0", "1", "2"] };
            client.call(&random.pick(&known).generate(random, values));
        }
        let mut client = node.connect();
        run_all(&mut client, &["FLUSHALL SYNC", "FUNCTION FLUSH", "SCRIPT FLUSH"]);
        for name in ["keys", "indexes", "queries"] {
            eventually(name, || (account(&mut client, name) == 0).then_some(()));
        }
        eventually("the rest is small", || {
            (account(&mut client, "other") < OTHER_BYTES_MAX).then_some(())
        });
    }
}

/// Each command adds memory outside the values. The counted memory must follow the allocated memory.
#[test]
fn state_outside_the_values_counts() {
    let lines = [
        "HSETEX hash:$ EX 10000 FIELDS 1 field value",
        "FT.DICTADD words word$",
        "FT.SYNUPDATE index group$ word$",
        "FT.ALIASADD alias$ index",
        "FT.CREATE index$ PREFIX 1 prefix$ SCHEMA title TEXT year NUMERIC",
        "WATCH key$",
        "SUBSCRIBE channel$",
    ];
    for line in lines {
        let node = Start::ringfort(1).option("--slowlog-log-slower-than", "-1").node();
        let mut client = node.connect_resp3();
        run_all(&mut client, &["FT.CREATE index PREFIX 1 none SCHEMA title TEXT"]);
        let counted_before = counted_bytes(&node);
        let other_before = account(&mut client, "other");
        let count = if line.starts_with("FT.CREATE") { 100 } else { 3000 };
        for number in 0..count {
            run_all(&mut client, &[&line.replace('$', &format!("{number:0>50}"))]);
        }
        let counted = counted_bytes(&node) - counted_before;
        let other = account(&mut client, "other") - other_before;
        assert!(other < counted / 3, "{line}: {counted} bytes count, and {other} do not");
    }
}

#[test]
fn a_blocked_command_counts_until_it_ends() {
    let node = Start::ringfort(4).option("--maxmemory", "1gb").node();
    let mut blocked = node.connect();
    let mut client = node.connect();
    let key = "x".repeat(4096 * KB as usize);
    blocked.send_command(&["BLPOP", "list", &key, "0"]);
    wait_for_info(&node, "blocked_clients", "1");
    assert!(account(&mut client, "clients") > 8192 * KB);
    run_all(&mut client, &["RPUSH list element"]);
    assert_eq!(blocked.read().texts(), ["list", "element"]);
    run_all(&mut client, &["MEMORY PURGE"]);
    assert!(account(&mut client, "clients") < 4096 * KB);
}

/// Regression: the keys that a script had added were tolerated up to the size of the clients' memory.
#[test]
fn keys_are_evicted_after_a_script_has_written() {
    let node = cache(1).node();
    let mut queuing = node.connect();
    run_all(&mut queuing, &["MULTI"]);
    assert_eq!(queuing.call(&["ECHO", &"x".repeat(4096 * KB as usize)]).text(), "QUEUED");
    leave_room(&node, 1024 * KB);
    let script = "for i = 1, 300 do redis.call('SET', i, string.rep('x', 10000)) end";
    assert!(!node.connect().call(&["EVAL", script, "0"]).is_error());
    eventually("keys are evicted", || (number(&node, "evicted_keys") > 150).then_some(()));
}

#[test]
fn a_queued_transaction_counts_until_its_client_is_gone() {
    const QUEUED_BYTES: i64 = 4096 * KB;
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut queuing = node.connect();
        config_set(&node, "maxmemory", "1gb");
        let limit = counted_bytes(&node) + QUEUED_BYTES / 2;
        run_all(&mut queuing, &["MULTI"]);
        assert_eq!(queuing.call(&["ECHO", &"x".repeat(QUEUED_BYTES as usize)]).text(), "QUEUED");
        let mut client = node.connect();
        assert!(account(&mut client, "clients") > QUEUED_BYTES);
        config_set(&node, "maxmemory", &limit.to_string());
        assert!(client.run("SET key value").error().starts_with("OOM "));
        drop(queuing);
        eventually("writes are accepted", || {
            (!client.run("SET key value").is_error()).then_some(())
        });
    }
}

#[test]
fn scripts_and_tracked_keys_count_as_caches() {
    let node = Node::ringfort(4);
    let mut client = node.connect_resp3();
    assert_eq!(account(&mut client, "caches"), 0);
    let script = format!("return 1 --{}", "x".repeat(100_000));
    assert!(!client.call(&["SCRIPT", "LOAD", &script]).is_error());
    assert!((100_000..101_000).contains(&account(&mut client, "caches")));
    run_all(&mut client, &["SCRIPT FLUSH", "CLIENT TRACKING ON"]);
    assert_eq!(account(&mut client, "caches"), 0);
    let reads: Vec<_> = (0..10_000).map(|key| vec!["GET".to_owned(), key.to_string()]).collect();
    client.pipeline(&reads);
    assert!((240_000..800_000).contains(&account(&mut client, "caches")));
}

#[test]
fn info_and_the_metrics_show_the_accounts() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    run_all(&mut client, &["DEBUG POPULATE 1000 key 1000"]);
    let key_bytes = account(&mut client, "keys");
    assert_eq!(key_bytes, number(&node, "used_memory_dataset"));
    assert_eq!(node.info("mem_account0"), format!("name=keys,bytes={key_bytes},counted=1"));
    assert!(counted_bytes(&node) > key_bytes);
    let line =
        format!("ringfort_memory_account_bytes{{account=\"keys\",counted=\"1\"}} {key_bytes}\n");
    assert!(get(&node, "/metrics", &[]).body.contains(&line));
}
