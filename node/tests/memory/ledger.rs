//! The memory accounts: what they contain, and that nothing else evicts keys.

use crate::common::append_only::{run_all, wait_for_info};
use crate::common::client::words;
use crate::common::documented_commands::{SHORT_TEXTS, Values, known_commands};
use crate::common::http::get;
use crate::common::ledger::{account, counted_bytes, leave_room};
use crate::common::replication::{Server, assert_same_data, config_set, number, replica_of};
use crate::common::{Client, Node, Random, Reply, Start, eventually, scaled};

const KB: i64 = 1 << 10;

const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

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
            let values = Values { keys: &keys, integers: &["0", "1", "2"], texts: SHORT_TEXTS };
            client.call(&random.pick(&known).generate(random, values));
        }
        let mut client = node.connect();
        run_all(&mut client, &["FLUSHALL SYNC", "FUNCTION FLUSH", "SCRIPT FLUSH"]);
        for name in ["keys", "indexes", "commands", "queries"] {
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
        "PSUBSCRIBE pattern$",
    ];
    for line in lines {
        let node = Start::ringfort(4).option("--slowlog-log-slower-than", "-1").node();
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

/// Regression: these logs took a full cache above `maxmemory`.
#[test]
fn command_logs_and_acl_log_count_but_make_no_read_evict() {
    const ENTRIES: usize = 1000;
    const NAME_BYTES: usize = 120;
    let logs = [
        ("slowlog-log-slower-than 0 slowlog-max-len 1000", "GET $", "SLOWLOG RESET"),
        (
            "commandlog-request-larger-than 100 commandlog-large-request-max-len 1000",
            "GET $",
            "COMMANDLOG RESET large-request",
        ),
        ("acllog-max-len 1000", "AUTH $ wrong", "ACL LOG RESET"),
    ];
    for (settings, line, reset) in logs {
        let node = cache(4).option("--slowlog-log-slower-than", "-1").node();
        let mut client = node.connect();
        run_all(&mut client, &["DEBUG POPULATE 10000", &format!("CONFIG SET {settings}")]);
        leave_room(&node, 64 * KB);
        let caches_before = account(&mut client, "caches");
        let other_before = account(&mut client, "other");
        for number in 0..ENTRIES {
            client.run(&line.replace('$', &format!("{number:0>NAME_BYTES$}")));
        }
        let counted = account(&mut client, "caches") - caches_before;
        let other = account(&mut client, "other") - other_before;
        assert!(counted > (ENTRIES * NAME_BYTES) as i64, "{settings}: {counted} bytes count");
        assert!(other < counted / 3, "{settings}: {counted} bytes count, and {other} do not");
        assert_eq!(number(&node, "evicted_keys"), 0, "{settings}");

        eventually("a write evicts", || {
            run_all(&mut client, &["SET next write"]);
            (number(&node, "evicted_keys") > 0).then_some(())
        });
        run_all(&mut client, &["CONFIG SET slowlog-log-slower-than -1", reset]);
        eventually("the log's memory is freed", || {
            (account(&mut client, "caches") < caches_before + 16 * KB).then_some(())
        });
    }
}

/// Regression: a shortened log kept its memory, so all keys were evicted and writes failed.
#[test]
fn shortening_the_slow_log_frees_its_memory_before_keys_are_evicted() {
    for (workers, length) in [(1, "0"), (4, "0"), (4, "10")] {
        let node = cache(workers).node();
        let mut client = node.connect();
        run_all(&mut client, &["DEBUG POPULATE 10000"]);
        leave_room(&node, 512 * KB);
        run_all(&mut client, &["CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 10000"]);
        let caches_before = account(&mut client, "caches");
        for _ in 0..100 {
            client.pipeline(&vec![vec!["GET", "key"]; 100]);
        }
        assert!(account(&mut client, "caches") > caches_before + 1024 * KB);
        config_set(&node, "slowlog-max-len", length);
        run_all(&mut client, &["SET next write"]);
        assert!(account(&mut client, "caches") < caches_before + 64 * KB);
        assert_eq!(number(&node, "evicted_keys"), 0);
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

/// Regression: such clients evicted keys, although nothing was written.
#[test]
fn a_stalled_client_of_a_full_cache_is_disconnected_and_evicts_nothing() {
    for workers in [1, 4] {
        let node = cache(workers).node();
        run_all(&mut node.connect(), &["DEBUG POPULATE 10000 key 1000"]);
        leave_room(&node, 64 * KB);
        let mut short = node.connect();
        short.send(b"*2\r\n$4\r\nECHO\r\n$2\r\nx");
        let mut long = node.connect();
        long.send(b"*2\r\n$4\r\nECHO\r\n$8000000\r\n");
        long.send(&vec![b'x'; 7_000_000]);
        assert_eq!(long.read_to_close(), b"");
        assert_eq!(number(&node, "evicted_clients"), 1);
        assert_eq!(number(&node, "evicted_keys"), 0);
        short.send(b"y\r\n");
        assert_eq!(short.read(), Reply::bulk("xy"));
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

/// Regression: one command took a node to several times its limit.
#[test]
fn a_write_that_does_not_fit_changes_nothing() {
    let items: String = (0..2000).map(|item| format!(" {item}")).collect();
    let pairs: String = (0..2000).map(|item| format!(" {item} 1")).collect();
    let lines = [
        "SETRANGE new 100000000 x".to_owned(),
        "SETRANGE string 100000000 x".to_owned(),
        "SETBIT new 800000000 1".to_owned(),
        "BITFIELD new SET u8 800000000 1".to_owned(),
        "BITOP NOT new string".to_owned(),
        "COPY string new".to_owned(),
        "COPY string new DB 1".to_owned(),
        "SUNIONSTORE new set".to_owned(),
        "ZUNIONSTORE new 1 set".to_owned(),
        "SORT set BY nosort STORE new".to_owned(),
        format!("BF.MADD bloom{items}"),
        format!("BF.INSERT new CAPACITY 100000000 ITEMS{items}"),
        format!("CF.INSERT new CAPACITY 100000000 ITEMS{items}"),
        format!("CMS.INCRBY sketch{pairs}"),
        format!("TOPK.ADD top{items}"),
        format!("JSON.SET json $[*] [\"{}\"]", "x".repeat(100_000)),
        format!("JSON.MSET json $[*] [\"{}\"]", "x".repeat(100_000)),
        format!(
            "JSON.MSET json $[*] [\"{}\"]{}",
            "x".repeat(100_000),
            " json $.no.match 1".repeat(99)
        ),
    ];
    for (workers, threshold) in [(1, "1000"), (4, "1000"), (4, "-1")] {
        let node = Start::ringfort(workers).option("--long-command-threshold", threshold).node();
        let mut client = node.connect();
        let array = format!("JSON.SET json $ [{}0]", "0,".repeat(99));
        run_all(
            &mut client,
            &["SETRANGE string 4000000 x", "BF.RESERVE bloom 0.001 100000000", &array],
        );
        run_all(
            &mut client,
            &["CMS.INITBYDIM sketch 2000000 2", "TOPK.RESERVE top 5 1000000 2 0.9"],
        );
        for member in 0..400 {
            run_all(&mut client, &[&format!("SADD set {member:0>10000}")]);
        }
        leave_room(&node, 2048 * KB);
        let digest = client.run("DEBUG DIGEST");
        for line in &lines {
            assert_eq!(client.run(line).error(), OUT_OF_MEMORY, "{line:.40}");
        }
        let copy = "return redis.call('COPY', 'string', 'new')";
        assert!(client.call(&["EVAL", copy, "0"]).error().starts_with(OUT_OF_MEMORY));
        assert_eq!(client.run("DEBUG DIGEST"), digest);
        assert_eq!(account(&mut client, "commands"), 0);
        let has_written = format!("redis.call('SET', 'first', 1) {copy}");
        for script in [has_written, format!("#!lua flags=allow-oom\n{copy}")] {
            assert_eq!(client.call(&["EVAL", &script, "0"]), Reply::Integer(1));
            assert_eq!(client.run("DEL new"), Reply::Integer(1));
        }
        // These replace a value, fit, or are part of a transaction.
        run_all(
            &mut client,
            &["BITOP NOT string string", "SUNIONSTORE set set", "SETRANGE new 1500000 x"],
        );
        assert_eq!(client.run("DEL new"), Reply::Integer(1));
        run_all(&mut client, &["MULTI", "SET first write", "COPY string new"]);
        assert_eq!(client.run("EXEC").members()[1], Reply::Integer(1));
    }
}

#[test]
fn a_cache_evicts_for_a_large_write_unless_it_can_never_fit() {
    let node = cache(4).option("--maxmemory", "16mb").node();
    let mut client = node.connect();
    run_all(&mut client, &["DEBUG POPULATE 10000 key 1000"]);
    assert_eq!(client.run("SETRANGE new 100000000 x").error(), OUT_OF_MEMORY);
    assert_eq!(number(&node, "evicted_keys"), 0);
    assert_eq!(client.run("SETRANGE new 7999999 x"), Reply::Integer(8_000_000));
    eventually("keys are evicted", || (number(&node, "evicted_keys") > 0).then_some(()));
    let replica = replica_of(&node, Server::Ours(1));
    config_set(&replica, "maxmemory", "3mb");
    config_set(&node, "maxmemory", "0");
    run_all(&mut client, &["SETRANGE other 7999999 x"]);
    assert_same_data(&[&node, &replica]);
}

/// Regression: values that only stalled clients still referred to were in no account.
#[test]
fn an_unsent_value_counts_once_its_key_has_changed() {
    const VALUE_BYTES: i64 = 20_000 * KB;
    let node = Start::ringfort(4).option("--maxmemory", "1gb").node();
    let mut client = node.connect();
    run_all(&mut client, &[&format!("SETRANGE key {VALUE_BYTES} x")]);
    let mut stalled = [node.connect(), node.connect()];
    for reader in &mut stalled {
        reader.send_command(&["GET", "key"]);
        assert_eq!(reader.read_bytes(1), b"$");
    }
    assert!(account(&mut client, "clients") < VALUE_BYTES / 4);
    run_all(&mut client, &["DEL key"]);
    let client_bytes = account(&mut client, "clients");
    assert!(client_bytes.abs_diff(VALUE_BYTES) < VALUE_BYTES as u64 / 4, "{client_bytes} bytes");
    drop(stalled);
    eventually("it is freed", || (account(&mut client, "clients") < VALUE_BYTES / 4).then_some(()));
}

#[test]
fn the_directories_of_databases_count_as_overhead() {
    let node = Start::ringfort(4).option("--databases", "1000").node();
    let mut client = node.connect();
    let before = account(&mut client, "overhead");
    for database in 0..1000 {
        run_all(&mut client, &[&format!("SELECT {database}"), "SET key value", "DEL key"]);
    }
    assert!(account(&mut client, "overhead") > before + 6000 * KB);
    assert!(account(&mut client, "other") < 1536 * KB);
}

/// Regression: the results that long reads kept for stalled clients were in no account.
#[test]
fn a_result_that_waits_for_its_client_counts() {
    let node = Start::ringfort(4).option("--maxmemory", "1gb").node();
    let mut client = node.connect();
    for element in 0..2000 {
        run_all(&mut client, &[&format!("ZADD zset 1 {element:0>10000}")]);
    }
    let mut stalled = node.connect();
    stalled.send_command(&["ZUNION", "1", "zset"]);
    eventually("the result counts", || {
        (account(&mut client, "clients") > 15_000 * KB).then_some(())
    });
    assert_eq!(stalled.read().members().len(), 2000);
    eventually("it is freed", || (account(&mut client, "clients") < 5000 * KB).then_some(()));
}

/// Regression: a worker's allowance covered a write of any size.
#[test]
fn a_large_argument_counts_before_its_write() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    leave_room(&node, 2048 * KB);
    let value = "x".repeat(4096 * KB as usize);
    for _ in 0..20 {
        run_all(&mut client, &["SET small write"]);
        assert_eq!(client.call(&["SET", "large", &value]).error(), OUT_OF_MEMORY);
    }
}

/// Regression: appending a byte doubled a string's memory.
#[test]
fn a_large_string_grows_by_a_small_share() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    run_all(&mut client, &["SETRANGE key 32000000 x", "APPEND key x"]);
    assert!(account(&mut client, "keys") < 34_100_000);
}

/// Regression: a node of 30 MB reached 155 MB before it refused the value.
#[test]
fn a_compressed_payload_is_refused_before_it_expands() {
    let source = Node::ringfort(1);
    let mut client = source.connect();
    client.run("SETRANGE string 60000000 x");
    let element = "x".repeat(1_000_000);
    (0..60).for_each(|_| _ = client.call(&["RPUSH", "list", &element]));
    let target = Start::ringfort(1).option("--maxmemory", "8mb").node();
    for key in ["string", "list"] {
        let Reply::Bulk(payload) = client.call(&["DUMP", key]) else { panic!("{key} is missing") };
        let reply = target.connect().call(&[b"RESTORE", key.as_bytes(), b"0", &payload]);
        assert!(reply.error().starts_with("OOM"), "{reply}");
    }
    let peak_bytes = target.status_bytes("VmHWM").saturating_sub(target.status_bytes("RssFile"));
    assert!(peak_bytes < 30 << 20, "{peak_bytes} bytes");
}

/// Regression: each such command could build a reply of 1 GiB.
#[test]
fn the_white_space_of_a_json_reply_must_fit() {
    let node = Start::ringfort(1).option("--maxmemory", "8mb").node();
    let mut client = node.connect();
    client.call(&["JSON.SET", "json", ".", &format!("[{}1]", "1,".repeat(1000))]);
    let mut get = |bytes| client.call(&["JSON.GET", "json", "INDENT", &" ".repeat(bytes)]);
    assert!(get(100_000).error().starts_with("OOM"));
    assert!(get(2000).text().len() > 2_000_000);
}
