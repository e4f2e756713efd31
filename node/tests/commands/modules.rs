//! JSON documents and filters in a running node, with everything that handles keys of any type.

use std::path::Path;

use crate::common::append_only::{assert_survives_a_kill, wait_for_info};
use crate::common::cluster::{begin_move, cluster, outcome};
use crate::common::proxy::proxy_for_servers;
use crate::common::replication::{
    Server, assert_same_data, config_set, digest, follow, number, replica_of, syncs, wait_for_link,
    wait_until_caught_up,
};
use crate::common::suites::{copy_of, run_in};
use crate::common::{Client, Node, Reply, eventually, transcript};

fn rows(count: usize) -> String {
    let rows: Vec<_> =
        (0..count).map(|id| format!(r#"{{"id":{id},"hits":0,"price":0.5}}"#)).collect();
    format!(r#"{{"rows":[{}]}}"#, rows.join(","))
}

fn run(client: &mut Client, line: &str) -> Reply {
    let reply = client.call(&line.split(' ').collect::<Vec<_>>());
    assert!(!reply.is_error(), "{line:.80}: {reply}");
    reply
}

/// Creates a small and a large value of each type, in the slot of `{t}`.
fn fill(client: &mut Client) {
    for (name, size) in [("small", 10), ("large", 20_000)] {
        for line in [
            format!("JSON.SET {{t}}json:{name} $ {}", rows(size)),
            format!("BF.RESERVE {{t}}bf:{name} 0.001 {}", 10 * size),
            format!("CF.RESERVE {{t}}cf:{name} {}", 10 * size),
            format!("CMS.INITBYDIM {{t}}cms:{name} {size} 4"),
            format!("TOPK.RESERVE {{t}}topk:{name} 3 {size} 4 0.9"),
            format!("TDIGEST.CREATE {{t}}tdigest:{name} COMPRESSION {}", size.min(500)),
        ] {
            run(client, &line);
        }
    }
    change(client, 0);
}

fn change(client: &mut Client, round: usize) {
    for name in ["small", "large"] {
        for line in [
            format!("JSON.NUMINCRBY {{t}}json:{name} $.rows[{}].hits 1", round % 10),
            format!(r#"JSON.ARRINSERT {{t}}json:{name} $.rows 5 {{"hits":{round}}}"#),
            format!("BF.ADD {{t}}bf:{name} {round}"),
            format!("CF.INSERT {{t}}cf:{name} ITEMS {round}"),
            format!("CMS.INCRBY {{t}}cms:{name} {round} 2"),
            format!("TOPK.ADD {{t}}topk:{name} {round} {}", round % 3),
            format!("TDIGEST.ADD {{t}}tdigest:{name} {round}"),
        ] {
            run(client, &line);
        }
    }
}

#[test]
fn values_that_change_during_snapshots_reach_a_replica_and_survive_a_restart() {
    for threshold in ["0", "-1"] {
        let start = Server::Ours(4).start().option("--appendonly", "yes");
        let mut primary = start.option("--long-command-threshold", threshold).node();
        let mut client = primary.connect();
        fill(&mut client);
        eventually("a rewrite starts", || (!client.run("BGREWRITEAOF").is_error()).then_some(()));
        let replica = std::thread::scope(|scope| {
            scope.spawn(|| (1..150).for_each(|round| change(&mut client, round)));
            replica_of(&primary, Server::Ours(2))
        });
        run(&mut client, "JSON.DEL {t}json:large $.rows[?(@.id>9000)]");
        wait_until_caught_up(&primary, &replica);
        assert_same_data(&[&primary, &replica]);
        let before = digest(&primary);
        primary.signal(libc::SIGKILL);
        primary.wait();
        primary.start_again();
        assert_eq!(digest(&primary), before);
    }
}

#[test]
fn a_script_that_is_run_again_with_more_keys_changes_each_value_once() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    fill(&mut client);
    let script = "redis.call('JSON.NUMINCRBY', KEYS[1], '$.rows[-1].hits', 1)
        redis.call('CMS.INCRBY', KEYS[2], 'x', 1)
        for i = 1, 20 do redis.call('SET', 'undeclared' .. i, 1) end
        return {redis.call('JSON.GET', KEYS[1], '$.rows[-1].hits'), redis.call('CMS.QUERY', KEYS[2], 'x')[1]}";
    let reply = client.call(&["EVAL", script, "2", "{t}json:large", "{t}cms:large"]);
    assert_eq!(
        (reply.members()[0].text(), &reply.members()[1]),
        ("[1]".into(), &Reply::Integer(1))
    );
}

#[test]
fn documents_count_towards_maxmemory_and_are_freed() {
    let node = Node::ringfort(4);
    let mut client = node.connect();
    let empty = number(&node, "mem_counted_for_evict");
    config_set(&node, "maxmemory-policy", "allkeys-lru");
    config_set(&node, "maxmemory", &(empty + (8 << 20)).to_string());
    let document = rows(4000);
    for key in 0..200 {
        run(&mut client, &format!("JSON.SET {key} $ {document}"));
    }
    assert!(number(&node, "evicted_keys") > 80);
    assert_eq!(run(&mut client, "JSON.GET 199").text(), document);
    let Reply::Integer(bytes) = run(&mut client, "MEMORY USAGE 199") else { panic!("no size") };
    assert!((document.len() / 2..document.len()).contains(&(bytes as usize)), "{bytes}");
    run(&mut client, "FLUSHALL");
    eventually("the memory is freed", || {
        (number(&node, "mem_counted_for_evict") < empty + (3 << 20)).then_some(())
    });
}

#[test]
fn values_that_are_evicted_during_snapshots_leave_a_replica_and_the_aof_equal() {
    let mut primary = Server::Ours(4).start().option("--appendonly", "yes").node();
    let mut client = primary.connect();
    let document = rows(2000);
    // The transaction keeps a key from being evicted between its two writes.
    let write = |client: &mut Client, round: usize| {
        for line in [
            "MULTI".to_owned(),
            format!("JSON.SET json:{round} $ {document}"),
            format!("JSON.NUMINCRBY json:{round} $.rows[:3].price {round}"),
            format!("BF.INSERT bf:{round} CAPACITY 30000 ITEMS {round}"),
            format!("BF.ADD bf:{} {round}", round / 2),
            format!("CF.INSERT cf:{} CAPACITY 30000 ITEMS {round}", round / 3),
            format!("JSON.MERGE json:{} $ {{\"seen\":{round}}}", round / 2),
        ] {
            run(client, &line);
        }
        let replies = run(client, "EXEC");
        assert!(!replies.members().iter().any(Reply::is_error), "{replies}");
    };
    config_set(&primary, "maxmemory-policy", "allkeys-random");
    config_set(
        &primary,
        "maxmemory",
        &(number(&primary, "mem_counted_for_evict") + (12 << 20)).to_string(),
    );
    let mut rounds = 0..;
    while number(&primary, "evicted_keys") == 0 {
        write(&mut client, rounds.next().unwrap());
    }
    let replica = Server::Ours(2).node();
    config_set(&primary, "rdb-key-save-delay", "1000000");
    follow(&replica, &primary);
    wait_for_info(&primary, "rdb_bgsave_in_progress", "1");
    let evicted = number(&primary, "evicted_keys");
    rounds.by_ref().take(60).for_each(|round| write(&mut client, round));
    assert!(number(&primary, "evicted_keys") > evicted + 30);
    assert_eq!(number(&primary, "rdb_bgsave_in_progress"), 1);
    config_set(&primary, "rdb-key-save-delay", "0");
    wait_for_link(&replica);
    rounds.take(10).for_each(|round| write(&mut client, round));
    config_set(&primary, "maxmemory", "0");
    wait_until_caught_up(&primary, &replica);
    assert_same_data(&[&primary, &replica]);
    assert_eq!((syncs(&primary).full, number(&replica, "unexpected_error_replies")), (1, 0));
    assert_survives_a_kill(&mut primary);
}

#[test]
fn values_move_with_their_slot() {
    let nodes = cluster(&[Server::Ours(1), Server::Ours(4)], &[]);
    let (source, target) = (&nodes[1], &nodes[0]);
    fill(&mut source.connect());
    let before = digest(source);
    begin_move(source, target, 15891, 15891);
    assert_eq!(outcome(source).0, "success");
    assert_eq!(digest(target), before);
    change(&mut target.connect(), 1);
}

#[test]
fn a_proxy_splits_json_mget() {
    let nodes = [Node::ringfort(1), Node::ringfort(1)];
    let proxy = proxy_for_servers(&[&nodes[0], &nodes[1]], &[]);
    let mut client = proxy.connect();
    let keys: Vec<_> = (0..40).map(|it| it.to_string()).collect();
    keys.iter().for_each(|key| drop(run(&mut client, &format!("JSON.SET {key} $ [{key}]"))));
    assert!(nodes.iter().all(|it| it.connect().run("DBSIZE") != Reply::Integer(0)));
    assert_eq!(run(&mut client, &format!("JSON.MGET {} [0]", keys.join(" "))).texts(), keys);
}

/// Redis 8.8.0 with its modules wrote the file.
#[test]
fn an_rdb_file_of_redis_is_loaded() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("released/modules/redis14.rdb");
    let node = Server::Ours(2).start().with_file("dump.rdb", &std::fs::read(path).unwrap()).node();
    let mut client = node.connect();
    for _ in 0..2 {
        let document =
            r#"{"name":"é\n","sizes":[1,-300],"weights":[0.5,0.1],"big":18446744073709551615}"#;
        assert_eq!(run(&mut client, "JSON.GET json").text(), document);
        for (line, count) in [("BF.EXISTS bf a", 1), ("BF.EXISTS bf z", 0), ("CF.COUNT cf a", 2)] {
            assert_eq!(run(&mut client, line), Reply::Integer(count), "{line}");
        }
        assert_eq!(run(&mut client, "CMS.QUERY cms a").members(), [Reply::Integer(7)]);
        assert_eq!(run(&mut client, "TOPK.LIST topk").texts(), ["a", "b"]);
        assert_eq!(run(&mut client, "TDIGEST.MAX tdigest").text(), "9");
        assert_eq!(
            run(&mut client, "SCAN 0 COUNT 99999 TYPE ReJSON-RL").members()[1].texts(),
            ["json"]
        );
        run(&mut client, "DEBUG RELOAD");
    }
}

#[test]
fn clients_can_discover_the_modules() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    assert!(client.run("INFO modules").text().contains("module:name=ReJSON,ver=80800,"));
    let commands = client.run("COMMAND LIST FILTERBY MODULE bf").texts();
    assert!(commands.contains(&"topk.add".into()) && !commands.contains(&"json.get".into()));
    assert_eq!(
        client.run("COMMAND DOCS json.get").field("json.get").field("module").text(),
        "ReJSON"
    );
    assert!(client.run("ACL CAT json").texts().contains(&"json.get".into()));
}

fn check_with_redis_py(protocol: u8) {
    let node = Node::ringfort(4);
    let url = format!("redis://{}/0", node.address());
    let line = format!(
        "/usr/bin/python3 -m pytest tests/test_json.py tests/test_bloom.py -q -rsfE --tb=short \
         -o filterwarnings= --protocol={protocol} --redis-url={url} --redis-mod-url={url}"
    );
    let printed = run_in(&copy_of("redis-py"), &line);
    println!("{printed}");
    // Four skipped tests need a server that reports version 8.8, and three a later version of
    // a module.
    assert!(printed.contains("90 passed, 7 skipped"), "{printed}");
}

#[test]
fn tests_of_redis_py_pass_in_resp2() {
    check_with_redis_py(2);
}

#[test]
fn tests_of_redis_py_pass_in_resp3() {
    check_with_redis_py(3);
}

#[test]
fn json_set_refuses_the_bson_format() {
    let node = Node::ringfort(1);
    transcript(
        &mut node.connect(),
        r#"
        > JSON.SET document $ 1 FORMAT BSON
        -ERR FORMAT BSON is not supported
        > EXISTS document
        :0
        "#,
    );
}

#[test]
fn a_json_path_is_limited_to_1_mib() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    run(&mut client, "JSON.SET document $ {}");
    let longest = format!("$.{}", "a".repeat((1 << 20) - "$.".len()));
    assert_eq!(client.call(&["JSON.GET", "document", &longest]), Reply::bulk("[]"));
    let refusal = client.call(&["JSON.GET", "document", &format!("{longest}a")]);
    assert!(refusal.error().contains("a path of at most 1 MiB"), "{:.200}", refusal.error());
}

#[test]
fn top_k_counts_stop_at_the_largest_32_bit_number() {
    const INCREMENT_MAX: u32 = 100_000;
    let node = Node::ringfort(1);
    let mut client = node.connect();
    run(&mut client, "TOPK.RESERVE top 1 1 1 0.9");
    let pairs = format!(" item {INCREMENT_MAX}").repeat(u32::MAX.div_ceil(INCREMENT_MAX) as usize);
    run(&mut client, &format!("TOPK.INCRBY top{pairs}"));
    assert_eq!(
        run(&mut client, "TOPK.COUNT top item").members(),
        [Reply::Integer(u32::MAX.into())]
    );
}

/// Redis propagates only the header.
#[test]
fn cf_loadchunk_propagates_all_chunks() {
    let primary = Server::Ours(1).node();
    let replica = replica_of(&primary, Server::Ours(1));
    let mut client = primary.connect();
    run(&mut client, "CF.ADD original item");
    let mut cursor = 0;
    loop {
        let chunk = client.run(&format!("CF.SCANDUMP original {cursor}"));
        cursor = chunk.members()[0].integer();
        if cursor == 0 {
            break;
        }
        let Reply::Bulk(bytes) = &chunk.members()[1] else { panic!("{chunk}") };
        let position = cursor.to_string();
        let load: [&[u8]; 4] = [b"CF.LOADCHUNK", b"copy", position.as_bytes(), bytes];
        assert_eq!(client.call(&load), Reply::ok());
    }
    wait_until_caught_up(&primary, &replica);
    assert_eq!(replica.connect().run("CF.EXISTS copy item").integer(), 1);
}
