//! Indexes and cursors under `maxmemory`.

use super::{assert_is_own_nearest, count, run, write};
use crate::common::append_only::{run_all, wait_for_info};
use crate::common::cluster::cluster;
use crate::common::ledger::{account, counted_bytes, leave_room};
use crate::common::proxy::{proxy_for_cluster, proxy_for_servers};
use crate::common::replication::{Server, Stopped, config_set, number};
use crate::common::{Client, Node, Reply, Start, eventually, field_in};

const TEXT_INDEX: &str = "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT g TAG SORTABLE n NUMERIC";

/// Writes documents of 40 words out of `vocabulary`, which are the same in each run.
fn write_texts(client: &mut Client, numbers: std::ops::Range<u64>, vocabulary: u64) {
    let command = |number: u64| {
        let word = |position: u64| {
            let mixed = (number * 40 + position).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            format!("w{} ", (mixed >> 24) % vocabulary)
        };
        let text = (0..40).map(word).collect();
        let line = format!("HSET d:{number} n {number} g G{} t", number % 50);
        line.split(' ').map(String::from).chain([text]).collect::<Vec<_>>()
    };
    let commands: Vec<_> = numbers.map(command).collect();
    for reply in client.pipeline(&commands) {
        assert!(!reply.is_error(), "{reply}");
    }
}

/// Returns the memory that counts against the limit once the index has caught up and eviction has ended.
fn settled_bytes(node: &Node, client: &mut Client) -> i64 {
    let mut before = 0;
    eventually("the memory use settles", || {
        count(client, "*");
        let used = counted_bytes(node);
        let limit = number(node, "maxmemory");
        let is_steady = std::mem::replace(&mut before, used).abs_diff(used) < 32 << 10;
        (is_steady && (limit == 0 || used < limit + (256 << 10))).then_some(used)
    })
}

fn keys(client: &mut Client) -> i64 {
    run(client, "DBSIZE").integer()
}

#[test]
fn the_reported_size_of_an_index_is_what_it_has_allocated() {
    for vocabulary in [200, 5000, 1 << 30] {
        let node = Node::ringfort(1);
        let mut client = node.connect();
        write_texts(&mut client, 0..5000, vocabulary);
        // The node frees the load's buffers after some seconds.
        let without_buffers = || {
            let info = run(&mut node.connect(), "INFO memory").text();
            let field = |name| field_in(&info, name).unwrap().parse::<f64>().unwrap();
            field("allocator_allocated") - field("mem_clients_normal")
        };
        let before = without_buffers();
        run(&mut client, TEXT_INDEX);
        settled_bytes(&node, &mut client);
        let allocated = without_buffers() - before;
        let reported = number(&node, "search_used_memory_indexes") as f64;
        let ratio = reported / allocated;
        assert!((0.9..1.1).contains(&ratio), "{reported} of {allocated} for {vocabulary} words");
    }
}

/// Regression: eviction must stop at the limit, although the index frees its part later. The model
/// is a node whose memory is proportional to its documents.
#[test]
fn eviction_keeps_about_as_many_documents_as_fit() {
    // Each limit is several times the 1.6 MB that an index's queue can take during the load.
    let cases = [(1, 1 << 30, 5000), (4, 1 << 30, 5000), (4, 2000, 16_000)];
    for (workers, vocabulary, documents) in cases {
        let node = Node::ringfort(workers);
        let mut client = node.connect();
        run(&mut client, TEXT_INDEX);
        config_set(&node, "maxmemory-policy", "allkeys-lru");
        let empty = settled_bytes(&node, &mut client);
        write_texts(&mut client, 0..documents, vocabulary);
        eventually("the load's buffers are freed", || {
            (number(&node, "mem_clients_normal") < 512 << 10).then_some(())
        });
        let limit = empty + (settled_bytes(&node, &mut client) - empty) / 2;
        let check = |client: &mut Client, event: &str| {
            let used = settled_bytes(&node, client);
            let kept = keys(client);
            let context = format!("after {event}, with {workers} workers and {vocabulary} words");
            assert!(used - empty > (limit - empty) * 2 / 3, "{used} of {limit} bytes {context}");
            // A structure that has shrunk has more unused room than one that has grown.
            assert!(kept > documents as i64 / 8, "{kept} keys {context}");
        };
        config_set(&node, "maxmemory", &limit.to_string());
        check(&mut client, "halving the limit");
        write_texts(&mut client, documents..2 * documents, vocabulary);
        check(&mut client, "a pipelined load");
        run(&mut client, "FT.DROPINDEX i");
        eventually("the index is freed", || {
            (counted_bytes(&node) < empty + (limit - empty) / 2).then_some(())
        });
        write_texts(&mut client, 2 * documents..3 * documents, vocabulary);
        run(&mut client, TEXT_INDEX);
        check(&mut client, "FT.CREATE");
    }
}

/// Regression: a node with a tier evicts again if its index frees less than it has estimated.
#[test]
fn a_node_with_a_tier_gets_its_index_below_a_lower_limit() {
    for workers in [1, 4] {
        let start = Start::ringfort(workers).option("--maxmemory-policy", "allkeys-lru");
        let start = start.option("--tier-dir", env!("CARGO_TARGET_TMPDIR"));
        let node = start.option("--tier-size", "256mb").node();
        let mut client = node.connect();
        run(&mut client, TEXT_INDEX);
        write_texts(&mut client, 0..2500, 1 << 30);
        let limit = settled_bytes(&node, &mut client) / 2;
        config_set(&node, "maxmemory", &limit.to_string());
        assert!(settled_bytes(&node, &mut client) > limit / 2);
    }
}

/// Regression: a cursor took all indexes out of `maxmemory`, and closing it emptied the node.
#[test]
fn a_cursor_does_not_suspend_the_limit() {
    let mut node = Node::ringfort(4);
    let mut client = node.connect();
    for line in
        [TEXT_INDEX, "FT.CREATE other PREFIX 1 o: SCHEMA t TEXT", "HSET o:1 t a", "HSET o:2 t b"]
    {
        run(&mut client, line);
    }
    let limit = settled_bytes(&node, &mut client) + (6 << 20);
    config_set(&node, "maxmemory-policy", "allkeys-lru");
    config_set(&node, "maxmemory", &limit.to_string());
    let open = |client: &mut Client, index: &str| {
        run(client, &format!("FT.AGGREGATE {index} * WITHCURSOR COUNT 1")).members()[1].integer()
    };
    let of_small_index = open(&mut client, "other");
    write_texts(&mut client, 0..8000, 5000);
    settled_bytes(&node, &mut client);
    let kept = keys(&mut client);
    assert!((1000..8000).contains(&kept), "{kept} keys");

    let of_cache = open(&mut client, "i");
    write_texts(&mut client, 8000..12_000, 5000);
    assert!(node.wait_for_log("Closed a cursor of the index \"i\""));
    settled_bytes(&node, &mut client);
    assert!(keys(&mut client) > kept / 2, "{} of {kept} keys", keys(&mut client));
    assert!(client.run(&format!("FT.CURSOR READ i {of_cache}")).is_error());
    run(&mut client, &format!("FT.CURSOR READ other {of_small_index}"));
}

/// Regression: a cursor kept a dropped index and its values, so eviction freed nothing.
#[test]
fn dropping_an_index_does_not_empty_a_full_node() {
    let replacement = "FT.CREATE i PREFIX 1 other: SCHEMA t TEXT";
    for (workers, next) in [(1, "PING"), (4, replacement)] {
        let node = Node::ringfort(workers);
        let mut client = node.connect();
        run(&mut client, TEXT_INDEX);
        let limit = settled_bytes(&node, &mut client) + (6 << 20);
        config_set(&node, "maxmemory-policy", "allkeys-lru");
        config_set(&node, "maxmemory", &limit.to_string());
        write_texts(&mut client, 0..8000, 5000);
        settled_bytes(&node, &mut client);
        let kept = keys(&mut client);
        run(&mut client, "FT.AGGREGATE i * WITHCURSOR COUNT 1");
        // The cursor's snapshot is then no longer the index's.
        write_texts(&mut client, 0..1, 5000);
        count(&mut client, "*");
        run_all(&mut client, &["MULTI", "FT.DROPINDEX i", next, "EXEC"]);
        write_texts(&mut client, 8000..10_000, 5000);
        let left = keys(&mut client);
        assert!(left > kept * 3 / 4, "{left} of {kept} keys with {workers} workers");
    }
}

/// Regression: each such cursor kept a whole index, whose memory no longer counted.
#[test]
fn a_cursor_ends_with_its_index_although_another_takes_the_name() {
    for (workers, removal) in [(1, "FLUSHALL"), (4, "FT.DROPINDEX i")] {
        let node = Node::ringfort(workers);
        let mut client = node.connect();
        run(&mut client, TEXT_INDEX);
        write_texts(&mut client, 0..100, 5000);
        let cursor = run(&mut client, "FT.AGGREGATE i * WITHCURSOR COUNT 1").members()[1].integer();
        assert_eq!(number(&node, "search_global_total"), 1);
        run_all(&mut client, &["MULTI", removal, TEXT_INDEX, "EXEC"]);
        wait_for_info(&node, "search_global_total", "0");
        let reply = client.run(&format!("FT.CURSOR READ i {cursor}"));
        assert!(reply.error().starts_with("Cursor not found"), "{reply}");
    }
}

/// Groups by four copies of each text, which take more memory than the documents do.
const LARGE_QUERY: &str = "FT.AGGREGATE i * LOAD 1 @t APPLY format(\"%s%s%s%s\",@t,@t,@t,@t) AS u \
                           GROUPBY 1 @u REDUCE COUNT 0 AS c LIMIT 0 1 TIMEOUT 0";

fn run_large_query(client: &mut Client) -> Reply {
    client.call(&LARGE_QUERY.split_whitespace().collect::<Vec<_>>())
}

/// Fills a node with documents, and makes their size its limit.
fn fill_cache(node: &Node, documents: u64) {
    let mut client = node.connect();
    run(&mut client, "FT.CREATE i PREFIX 1 d: SCHEMA g TAG");
    write_texts(&mut client, 0..documents, 1 << 30);
    fill_to_limit(node, &mut client);
}

/// Sets a limit that the node has reached, apart from room for the connections of a test.
fn fill_to_limit(node: &Node, client: &mut Client) {
    settled_bytes(node, client);
    config_set(node, "maxmemory-policy", "allkeys-lru");
    leave_room(node, 256 << 10);
}

/// Has several clients of `node` call `query` repeatedly.
fn query_concurrently(node: &Node, clients: usize, query: impl Fn(&mut Client) + Sync) {
    std::thread::scope(|scope| {
        for _ in 0..clients {
            let mut client = node.connect();
            let query = &query;
            scope.spawn(move || (0..10).for_each(|_| query(&mut client)));
        }
    });
}

/// Regression: keys were evicted for queries, even for those that then failed.
#[test]
fn queries_evict_nothing_from_a_full_node() {
    let node = Node::ringfort(4);
    fill_cache(&node, 20_000);
    query_concurrently(&node, 4, |client| {
        let reply = run_large_query(client);
        assert!(reply.error().starts_with("OOM the query needs more memory"), "{reply}");
    });
    assert_eq!(number(&node, "search_used_memory_queries"), 0);
    let mut client = node.connect();
    assert_eq!(keys(&mut client), 20_000);

    let proxy = proxy_for_servers(&[&node], &[]);
    assert!(run_large_query(&mut proxy.connect()).error().starts_with("OOM "));
    config_set(&node, "maxmemory", "1gb");
    assert!(!run_large_query(&mut client).is_error());
}

/// Regression: the rows that a coordinator has received must not make it evict keys.
#[test]
fn a_full_node_keeps_its_keys_while_it_coordinates_queries() {
    let nodes = cluster(&[Server::Ours(1), Server::Ours(1)], &[]);
    let proxy = proxy_for_cluster(&nodes, &[]);
    let mut client = proxy.connect();
    run(&mut client, "FT.CREATE i PREFIX 1 d: SCHEMA g TAG");
    write_texts(&mut client, 0..20_000, 1 << 30);
    let coordinator = &nodes[0];
    let mut client = coordinator.connect();
    let before = keys(&mut client);
    fill_to_limit(coordinator, &mut client);
    query_concurrently(coordinator, 12, |client| {
        let reply = client.run("FT.SEARCH i * LIMIT 1000 10 TIMEOUT 0");
        assert!(!reply.is_error() || reply.error().starts_with("OOM "), "{reply}");
    });
    assert_eq!(keys(&mut client), before);
}

/// Regression: a coordinator received all rows before it found that it had no room for them.
#[test]
fn a_coordinator_refuses_rows_before_they_take_its_memory() {
    let nodes = cluster(&[Server::Ours(4), Server::Ours(1)], &[]);
    let coordinator = &nodes[0];
    let mut client = coordinator.connect();
    run(&mut client, "FT.CREATE i PREFIX 1 d: SCHEMA g TAG");
    // The hash tag belongs to the second shard, which gets 64 MB.
    let text = "x".repeat(64 << 10);
    let mut writer = nodes[1].connect();
    for number in 0..1000 {
        run(&mut writer, &format!("HSET d:{{a}}{number} g tag t {text}"));
    }
    assert_eq!(count(&mut client, "*"), 1000);
    let limit = counted_bytes(coordinator) + (8 << 20);
    config_set(coordinator, "maxmemory", &limit.to_string());
    let peak_before = coordinator.status_bytes("VmHWM");
    for query in [
        "FT.SEARCH i * LIMIT 0 1000 TIMEOUT 0",
        "FT.AGGREGATE i * LOAD * WITHCURSOR COUNT 900 TIMEOUT 0",
    ] {
        let reply = client.run(query);
        assert!(reply.is_error() && reply.error().starts_with("OOM "), "{query} succeeds");
        assert_eq!(run(&mut client, "FT.SEARCH i * LIMIT 0 2").members().len(), 5);
    }
    let growth = coordinator.status_bytes("VmHWM") - peak_before;
    assert!(growth < 32 << 20, "the coordinator has grown by {growth} bytes");
    assert_eq!(number(coordinator, "search_used_memory_queries"), 0);
    assert_eq!(number(&nodes[1], "search_global_total"), 0);
}

/// Regression: the replies that a shard has yet to send must count as the memory of its queries.
#[test]
fn a_shard_refuses_rows_while_unsent_ones_fill_its_budget() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    run(&mut client, "FT.CREATE i PREFIX 1 d: SCHEMA g TAG");
    let text = "x".repeat(64 << 10);
    for number in 0..400 {
        run(&mut client, &format!("HSET d:{number} g tag t {text}"));
    }
    let summary = run(&mut client, "_FT.CATALOG SINCE 0 0");
    let [version, digest] = [0, 1].map(|at| summary.members()[at].integer() as u64);
    let query = |rows| format!("_FT.SHARD {version} {digest} 2 0 1-0 FT.SEARCH i * LIMIT 0 {rows}");
    let mut stalled = node.connect();
    stalled.send_command(&query(400).split(' ').collect::<Vec<_>>());
    eventually("the reply waits", || {
        let is_sending = account(&mut client, "clients") > 20 << 20;
        (is_sending && number(&node, "search_used_memory_queries") > 20 << 20).then_some(())
    });
    leave_room(&node, 16 << 20);
    assert!(client.run(&query(40)).error().starts_with("OOM "));
    drop(stalled);
    wait_for_info(&node, "search_used_memory_queries", "0");
    run(&mut client, &query(40));
}

/// Regression: a refused query kept the rows that it had, uncounted, until all shards had answered.
#[test]
fn a_refused_query_does_not_wait_for_the_other_shards() {
    let nodes = cluster(&[Server::Ours(1); 3], &[]);
    let mut client = nodes[0].connect();
    run(&mut client, "FT.CREATE i PREFIX 1 d: SCHEMA g TAG");
    // The hash tag belongs to the last shard.
    let text = "x".repeat(4 << 20);
    run(&mut nodes[2].connect(), &format!("HSET d:{{a}} g tag t {text}"));
    assert_eq!(count(&mut client, "*"), 1);
    let limit = counted_bytes(&nodes[0]) + (1 << 20);
    config_set(&nodes[0], "maxmemory", &limit.to_string());
    let stopped = Stopped::stop(&nodes[1]);
    assert!(client.run("FT.SEARCH i * TIMEOUT 0").error().starts_with("OOM "));
    drop(stopped);
}

/// Regression: FT.CREATE took a node to six times its limit.
#[test]
fn an_index_that_does_not_fit_stops_until_there_is_room() {
    for workers in [1, 4] {
        let node = Node::ringfort(workers);
        let mut client = node.connect();
        write_texts(&mut client, 0..5000, 1 << 30);
        leave_room(&node, 1 << 20);
        let limit = number(&node, "maxmemory");
        run_all(&mut client, &[TEXT_INDEX]);
        let error = client.run("FT.SEARCH i * LIMIT 0 0 TIMEOUT 0").error().to_owned();
        assert!(error.starts_with("OOM the index is incomplete"), "{error}");
        let errors = run(&mut client, "FT.INFO i").field("Index Errors");
        assert_eq!(errors.field("last indexing error").text(), error);
        assert!(node.log().contains("Building the index \"i\" has stopped"));
        assert!(counted_bytes(&node) < limit + (4 << 20));

        config_set(&node, "maxmemory", "0");
        wait_for_info(&node, "search_number_of_active_indexes_indexing", "0");
        assert_eq!(count(&mut client, "*"), 5000);
        assert!(counted_bytes(&node) > limit + (8 << 20), "the index must be too large");
    }
}

/// Regression: the binary copies of vectors were in no account.
#[test]
fn the_vectors_of_json_documents_count() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    run_all(
        &mut client,
        &[
            "FT.CREATE i ON JSON SCHEMA $.v AS v VECTOR FLAT 6 TYPE FLOAT64 DIM 1000 DISTANCE_METRIC L2",
        ],
    );
    let document = format!("{{\"v\":[{}1]}}", "1,".repeat(999));
    for key in 0..200 {
        assert_eq!(client.call(&["JSON.SET", &key.to_string(), "$", &document]), Reply::ok());
    }
    assert_eq!(count(&mut client, "*"), 200);
    assert!(account(&mut client, "indexes") > 200 * 8000);
}

/// Regression: a graph must shrink as its keys are evicted, so that a limit below its size keeps some.
#[test]
fn lowering_the_limit_below_the_size_of_a_graph_keeps_keys() {
    const DOCUMENTS: usize = 2000;
    let node = Node::ringfort(2);
    let mut client = node.connect();
    run(
        &mut client,
        "FT.CREATE i PREFIX 1 d: SCHEMA \
         v VECTOR HNSW 10 TYPE FLOAT32 DIM 32 DISTANCE_METRIC L2 M 256 EF_CONSTRUCTION 8",
    );
    write(&mut client, 0..DOCUMENTS);
    let full_bytes = settled_bytes(&node, &mut client);
    let graph_bytes = number(&node, "search_used_memory_vector_index");
    let other_bytes = account(&mut client, "keys") + account(&mut client, "indexes") - graph_bytes;
    let limit = full_bytes - other_bytes - graph_bytes / 4;
    config_set(&node, "maxmemory-policy", "allkeys-random");
    config_set(&node, "maxmemory", &limit.to_string());
    eventually("the graph shrinks", || {
        (number(&node, "search_used_memory_vector_index") < graph_bytes * 3 / 4).then_some(())
    });
    settled_bytes(&node, &mut client);
    config_set(&node, "maxmemory", "0");
    let kept = run(&mut client, "KEYS d:*").texts();
    assert!(kept.len() > DOCUMENTS / 4, "{} keys", kept.len());
    // The documents know the new numbers of their vectors.
    for key in &kept[1..] {
        run(&mut client, &format!("DEL {key}"));
    }
    assert_is_own_nearest(&mut client, kept[0]["d:".len()..].parse().unwrap());
}

/// So large a graph is copied on another thread, and no key may be evicted for that copy.
#[test]
fn a_large_graph_is_compacted_at_the_limit_while_clients_write() {
    const DOCUMENTS: usize = 26_000;
    const REMOVED: usize = 9000;
    let node = Node::ringfort(2);
    let mut client = node.connect();
    run(
        &mut client,
        "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT \
         v VECTOR HNSW 10 TYPE FLOAT32 DIM 32 DISTANCE_METRIC L2 M 32 EF_CONSTRUCTION 2",
    );
    write(&mut client, 0..DOCUMENTS);
    settled_bytes(&node, &mut client);
    let graph_bytes = number(&node, "search_used_memory_vector_index");
    config_set(&node, "maxmemory-policy", "allkeys-random");
    leave_room(&node, 1 << 20);
    let removals: Vec<_> =
        (0..REMOVED).map(|number| vec!["DEL".to_owned(), format!("d:{number}")]).collect();
    for removals in removals.chunks(500) {
        client.pipeline(removals);
    }
    let mut added = 0;
    eventually("the graph shrinks", || {
        write(&mut client, [added]);
        added += 1;
        assert_eq!(count(&mut client, "*"), (DOCUMENTS - REMOVED + added) as i64);
        (number(&node, "search_used_memory_vector_index") < graph_bytes * 9 / 10).then_some(())
    });
    assert_eq!(number(&node, "evicted_keys"), 0);
    super::assert_equals_keys(&mut client);
}
