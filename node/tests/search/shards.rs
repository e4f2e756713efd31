//! Queries across the shards of a cluster, and through the proxy.

use std::collections::BTreeSet;
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;

use super::{INDEX, assert_is_own_nearest, count, found, run, write};
use crate::common::cluster::{
    address, begin_move, cluster, fail_over_to, id, meet, member, outcome, redis_cli_cluster,
    slots, wait_until_settled,
};
use crate::common::proxy::{proxy_for_cluster, proxy_for_groups, proxy_for_servers};
use crate::common::replication::{Server, Stopped, follow, number, offset, wait_until_caught_up};
use crate::common::{Client, Node, Reply, Start, eventually};

const DOCUMENTS: usize = 600;

fn fill(proxy: &Node) {
    write(&mut proxy.connect(), 0..DOCUMENTS / 2);
    run(&mut proxy.connect(), INDEX);
    write(&mut proxy.connect(), DOCUMENTS / 2..DOCUMENTS);
}

fn assert_finds_all(client: &mut Client) {
    assert_eq!(
        found(client, "common"),
        (0..DOCUMENTS).map(|it| format!("d:{it}")).collect::<BTreeSet<_>>()
    );
    let page = run(client, "FT.SEARCH i @g:{g0} NOCONTENT SORTBY n DESC LIMIT 1 2");
    assert_eq!(page.to_string(), r#"[:200, "d:594", "d:591"]"#);
    let groups = run(client, "FT.AGGREGATE i * GROUPBY 1 @g REDUCE COUNT 0 AS c SORTBY 1 @g MAX 1");
    assert_eq!(groups.to_string(), r#"[:3, ["g", "g0", "c", "200"]]"#);
    assert_is_own_nearest(client, 77);
}

/// Queries each of `nodes` in a loop, before, during and after `work`.
fn while_querying(nodes: &[&Node], work: impl FnOnce() + Send) {
    let is_done = AtomicBool::new(false);
    let mut clients: Vec<_> = nodes.iter().map(|node| node.connect()).collect();
    clients.iter_mut().for_each(assert_finds_all);
    thread::scope(|scope| {
        let worker = scope.spawn(|| (work(), is_done.store(true, SeqCst)));
        while !is_done.load(SeqCst) && !worker.is_finished() {
            clients.iter_mut().for_each(assert_finds_all);
        }
    });
    clients.iter_mut().for_each(assert_finds_all);
}

#[test]
fn any_node_answers_for_the_cluster_until_a_shard_is_gone() {
    let mut nodes = cluster(&[Server::Ours(4), Server::Ours(1)], &[(Server::Ours(2), 0)]);
    let proxy = proxy_for_cluster(&nodes, &[]);
    fill(&proxy);
    nodes.iter().chain([&proxy]).for_each(|node| assert_finds_all(&mut node.connect()));
    run(&mut nodes[1].connect(), "FT.ALIASADD alias i");
    let info = run(&mut nodes[0].connect(), "FT.INFO alias");
    assert_eq!(info.field("num_docs").number(), DOCUMENTS as i64);
    wait_until_caught_up(&nodes[0], &nodes[2]);
    fail_over_to(&nodes[2]);
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    nodes.iter().chain([&proxy]).for_each(|node| assert_finds_all(&mut node.connect()));
    nodes[1].signal(libc::SIGKILL);
    nodes[1].wait();
    for node in [&nodes[2], &proxy] {
        assert!(node.connect().run("FT.SEARCH i common").is_error());
    }
}

#[test]
fn a_later_shard_gets_the_index_and_migrations_change_no_result() {
    let mut nodes = cluster(&[Server::Ours(4), Server::Ours(1)], &[]);
    let proxy = proxy_for_cluster(&nodes, &[]);
    fill(&proxy);
    nodes.push(member(Server::Ours(2)).node());
    meet(&nodes[2], &nodes[0]);
    let wait_until_agreed = || {
        let agrees = |node| {
            slots(node) == slots(&nodes[0])
                && node.connect().run("CLUSTER NODES").text().matches("master").count() == 3
        };
        eventually("the nodes agree", || nodes.iter().all(agrees).then_some(()));
    };
    wait_until_agreed();
    while_querying(&[&nodes[0], &nodes[2], &proxy], || {
        for (from, to, last) in [(0, 2, 4000), (2, 1, 2000), (1, 0, 2000), (0, 2, 2000)] {
            begin_move(&nodes[from], &nodes[to], 0, last);
            assert_eq!(outcome(&nodes[from]).0, "success");
            wait_until_agreed();
        }
        let (from, to) = (id(&nodes[1]), id(&nodes[2]));
        let line = format!(
            "reshard {} --cluster-from {from} --cluster-to {to} --cluster-slots 150 --cluster-yes",
            address(&nodes[0])
        );
        redis_cli_cluster(&line.split(' ').collect::<Vec<_>>());
    });
    run(&mut nodes[2].connect(), "FT.DROPINDEX i DD");
    for node in &nodes {
        assert_eq!(node.connect().run("DBSIZE").integer(), 0);
        assert_eq!(node.info("search_number_of_indexes"), "0");
    }
}

#[test]
fn a_slot_that_is_half_migrated_is_counted_once() {
    let nodes = cluster(&[Server::Ours(2), Server::Ours(2)], &[]);
    let (mut source, mut target) = (nodes[0].connect(), nodes[1].connect());
    run(&mut source, INDEX);
    // `{b}` is in slot 3300.
    (0..4).for_each(|it| _ = run(&mut source, &format!("HSET d:{{b}}{it} t common")));
    run(&mut target, &format!("CLUSTER SETSLOT 3300 IMPORTING {}", id(&nodes[0])));
    run(&mut source, &format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(&nodes[1])));
    let to = format!("{} {}", nodes[1].ip(), nodes[1].port());
    run(&mut source, &format!("MIGRATE {to} d:{{b}}0 0 9000"));
    run(&mut source, &format!("MIGRATE {to} d:{{b}}1 0 9000 COPY"));
    for client in [&mut source, &mut target] {
        assert_eq!((found(client, "common").len(), count(client, "common")), (4, 4));
    }
}

#[test]
fn a_proxy_answers_for_its_servers_unless_one_has_become_a_replica() {
    let nodes = [Node::ringfort(1), Node::ringfort(4)];
    let proxy = proxy_for_servers(&[&nodes[0], &nodes[1]], &[]);
    fill(&proxy);
    assert_finds_all(&mut proxy.connect());
    follow(&nodes[1], &nodes[0]);
    assert!(proxy.connect().run("FT.SEARCH i common").is_error());
}

#[test]
fn a_proxy_answers_while_slots_move_between_its_groups() {
    let nodes = [Node::ringfort(1), Node::ringfort(4)];
    let proxy = proxy_for_groups(&[&nodes[0], &nodes[1]], &["timeout 60000"]);
    fill(&proxy);
    while_querying(&[&proxy], || {
        run(&mut proxy.connect(), "PROXY MOVE 0 1023 1");
        eventually("all slots have moved", || {
            proxy
                .connect()
                .run("PROXY SLOTS")
                .text()
                .contains("slots 0-1023: at group 1")
                .then_some(())
        });
    });
}

#[test]
fn shards_send_only_the_rows_that_a_reply_needs() {
    let nodes = [Node::ringfort(1), Node::ringfort(4)];
    let proxy = proxy_for_servers(&[&nodes[0], &nodes[1]], &[]);
    fill(&proxy);
    let mut client = proxy.connect();
    let total = |field| nodes.iter().map(|node| number(node, field)).sum::<i64>();
    for steps in ["LIMIT 0 2", "SORTBY 1 @n MAX 2", "GROUPBY 1 @g", "WITHCURSOR COUNT 2 MAXIDLE 9"]
    {
        let before = total("total_net_output_bytes");
        run(&mut client, &format!("FT.AGGREGATE i * LOAD * {steps}"));
        let sent = total("total_net_output_bytes") - before;
        // The vectors of all rows alone would have this size. The replies to INFO count too.
        assert!(sent < 128 * DOCUMENTS as i64, "{sent} bytes for {steps}");
    }
}

#[test]
fn a_cursor_reads_each_row_of_the_shards_once_and_then_closes_theirs() {
    let nodes = [Node::ringfort(1), Node::ringfort(4)];
    let proxy = proxy_for_servers(&[&nodes[0], &nodes[1]], &[]);
    fill(&proxy);
    let mut client = proxy.connect();
    let open_cursors = || nodes.iter().map(|node| number(node, "search_global_total")).sum::<i64>();
    let query = "FT.AGGREGATE i * LOAD 1 @n FILTER @n>=100 WITHCURSOR COUNT 7";
    let mut page = run(&mut client, query);
    assert_eq!(open_cursors(), 2);
    run(&mut client, "DEL d:599");
    let mut numbers = Vec::new();
    loop {
        let [results, id] = page.members() else { panic!("{page}") };
        let (total, rows) = results.members().split_first().unwrap();
        numbers.extend(rows.iter().map(|row| row.field("n").number()));
        if id.integer() == 0 {
            assert_eq!(total.integer(), 500);
            break;
        }
        assert_eq!(rows.len(), 7);
        page = run(&mut client, &format!("FT.CURSOR READ i {}", id.integer()));
    }
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(100..600));
    assert_eq!(open_cursors(), 0);
    let id = run(&mut client, query).members()[1].integer();
    run(&mut client, &format!("FT.CURSOR DEL i {id}"));
    assert_eq!(open_cursors(), 0);
}

#[test]
fn the_indexes_last_until_all_shards_are_flushed() {
    let nodes = cluster(&[Server::Ours(1), Server::Ours(2)], &[]);
    run(&mut nodes[0].connect(), INDEX);
    run(&mut nodes[0].connect(), "FLUSHALL");
    assert_eq!(count(&mut nodes[1].connect(), "*"), 0);
    assert_eq!(nodes[0].info("search_number_of_indexes"), "1");
    // Shards that have only just met may still merge their catalogs between the two flushes.
    eventually("the index is gone", || {
        nodes.iter().for_each(|node| _ = run(&mut node.connect(), "FLUSHALL"));
        let reply = nodes[1].connect().run("FT.SEARCH i *");
        (reply.is_error() && reply.error().starts_with("Unknown index name")).then_some(())
    });
}

/// Regression: a server with a past must not remove or replace the indexes of those that it joins.
#[test]
fn a_backend_that_was_used_elsewhere_gets_the_indexes() {
    let mut live = Node::ringfort(1);
    let mut spare = Node::ringfort(4);
    run(&mut live.connect(), INDEX);
    write(&mut live.connect(), 0..10);
    for line in [INDEX, "FLUSHALL", "FT.CREATE trial SCHEMA x TAG"] {
        run(&mut spare.connect(), line);
    }
    let proxy = proxy_for_servers(&[&live, &spare], &[]);
    assert_eq!(count(&mut proxy.connect(), "common"), 10);
    assert_eq!(run(&mut live.connect(), "FT._LIST").texts(), ["i", "trial"]);
    assert!(live.wait_for_log("Another node has created the index \"trial\""));
    assert!(spare.wait_for_log("Another node has created the index \"i\""));
    assert!(!live.log().contains("dropped or replaced"));
}

/// Regression: a server with more keys must not replace the index of those that it joins.
#[test]
fn only_the_index_with_two_definitions_fails_until_it_is_defined_again() {
    let mut live = Node::ringfort(1);
    let joiner = Node::ringfort(4);
    for line in [INDEX, "FT.CREATE same PREFIX 1 d: SCHEMA g TAG"] {
        run(&mut live.connect(), line);
    }
    for line in ["FT.CREATE i SCHEMA x TAG", "FT.CREATE same ON HASH PREFIX 1 d: SCHEMA g AS g tag"]
    {
        run(&mut joiner.connect(), line);
    }
    write(&mut live.connect(), 0..10);
    write(&mut joiner.connect(), 10..30);
    let proxy = proxy_for_servers(&[&live, &joiner], &[]);
    let mut client = proxy.connect();
    for line in ["FT.SEARCH i *", "FT.ALTER i SCHEMA ADD y TAG", "FT.DROPINDEX i DD"] {
        assert!(client.run(line).error().contains("different definitions of \"i\""), "{line}");
    }
    assert!(live.wait_for_log("different definitions of \"i\""));
    run(&mut client, "FT.ALIASADD alias same");
    assert_eq!(run(&mut client, "FT.SEARCH alias * LIMIT 0 0").to_string(), "[:30]");
    run(&mut live.connect(), "DEBUG RELOAD");
    assert_eq!(count(&mut live.connect(), "common"), 10);
    assert!(client.run("FT.SEARCH i *").is_error());
    run(&mut client, "FT.DROPINDEX i");
    run(&mut client, INDEX);
    assert_eq!(count(&mut client, "common"), 30);
}

#[test]
fn a_backend_that_has_missed_a_drop_does_not_bring_the_index_back() {
    let mut nodes = [Node::ringfort(1), Node::ringfort(2)];
    let proxy = proxy_for_servers(&[&nodes[0], &nodes[1]], &[]);
    run(&mut proxy.connect(), INDEX);
    run(&mut nodes[1].connect(), "SAVE");
    run(&mut proxy.connect(), "FT.DROPINDEX i");
    // The tombstone is stored with the data.
    run(&mut nodes[0].connect(), "DEBUG RELOAD");
    run(&mut nodes[1].connect(), "DEBUG RELOAD NOSAVE");
    assert_eq!(nodes[1].info("search_number_of_indexes"), "1");
    assert_eq!(run(&mut proxy.connect(), "FT._LIST").to_string(), "[]");
    assert!(nodes[1].wait_for_log("Another node has dropped the index \"i\""));
    assert!(nodes[1].wait_for_log("define it again with: FT.CREATE i "));
    assert_eq!(nodes[1].info("search_number_of_indexes"), "0");
}

/// Regression: a former shard's drop in another fleet must not remove the index when it returns.
#[test]
fn a_backend_does_not_bring_its_drops_from_another_fleet() {
    let nodes = [Node::ringfort(1), Node::ringfort(2)];
    let of_both = proxy_for_servers(&[&nodes[0], &nodes[1]], &[]);
    let of_first = proxy_for_servers(&[&nodes[0]], &[]);
    fill(&of_both);
    run(&mut of_first.connect(), "FT.DROPINDEX i");
    run(&mut nodes[0].connect(), "DEBUG RELOAD");
    assert_finds_all(&mut of_both.connect());
}

/// Starts a cluster of one shard with a replica, and a primary without slots.
fn single_shard() -> Vec<Node> {
    let mut nodes = cluster(&[Server::Ours(2)], &[(Server::Ours(1), 0)]);
    fill(&nodes[0]);
    nodes.push(member(Server::Ours(2)).node());
    meet(&nodes[2], &nodes[0]);
    let knows_all = |node: &Node| {
        let known = node.connect().run("CLUSTER NODES").text();
        nodes.iter().all(|it| known.contains(&id(it))) && slots(node) == slots(&nodes[0])
    };
    eventually("the nodes have met", || nodes.iter().all(knows_all).then_some(()));
    nodes
}

#[test]
fn all_nodes_answer_while_the_first_slot_of_a_second_shard_migrates() {
    let nodes = single_shard();
    let (mut source, mut target) = (nodes[0].connect(), nodes[2].connect());
    let page = run(&mut target, "FT.AGGREGATE i * WITHCURSOR COUNT 1");
    let slot = run(&mut source, "CLUSTER KEYSLOT d:0").integer();
    run(&mut target, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", id(&nodes[0])));
    run(&mut source, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", id(&nodes[2])));
    run(&mut source, &format!("MIGRATE {} {} d:0 0 9000", nodes[2].ip(), nodes[2].port()));
    wait_until_caught_up(&nodes[0], &nodes[1]);
    nodes.iter().for_each(|node| assert_finds_all(&mut node.connect()));
    run(&mut target, &format!("FT.CURSOR READ i {}", page.members()[1].integer()));
}

#[test]
fn definitions_survive_the_migration_of_all_slots() {
    let nodes = single_shard();
    let mut source = nodes[0].connect();
    // Otherwise the source becomes a replica, and refuses queries during its full sync.
    run(&mut source, "CONFIG SET cluster-allow-replica-migration no");
    while_querying(&[&nodes[0]], || {
        begin_move(&nodes[0], &nodes[2], 0, 16383);
        let mut names = vec!["i".to_owned()];
        while slots(&nodes[0])[0].contains(&nodes[0].port().to_string()) && names.len() < 50 {
            names.push(format!("n{:02}", names.len()));
            run(
                &mut source,
                &format!("FT.CREATE {} PREFIX 1 none SCHEMA t TEXT", names[names.len() - 1]),
            );
        }
        assert_eq!(outcome(&nodes[0]).0, "success");
        assert_eq!(run(&mut nodes[2].connect(), "FT._LIST").texts(), names);
    });
}

/// Regression: the only shard's drop leaves no tombstone, and must still be final.
#[test]
fn the_target_of_a_migration_does_not_bring_back_what_the_only_shard_has_dropped() {
    let nodes = single_shard();
    let mut source = nodes[0].connect();
    let catalog = run(&mut source, "_FT.CATALOG").members()[1].text();
    // As after an earlier migration that was cancelled.
    assert_eq!(nodes[2].connect().call(&["_FT.INSTALL", &catalog]).integer(), 1);
    run(&mut source, "FT.DROPINDEX i");
    begin_move(&nodes[0], &nodes[2], 0, 100);
    assert_eq!(outcome(&nodes[0]).0, "success");
    assert_eq!(nodes[2].info("search_number_of_indexes"), "0");
}

/// Regression: a transaction that asks its own node for rows would wait for its own locks.
#[test]
fn a_transaction_does_not_read_a_cursor_of_several_shards() {
    let nodes = cluster(&[Server::Ours(2), Server::Ours(1)], &[]);
    fill(&proxy_for_cluster(&nodes, &[]));
    let mut client = nodes[0].connect();
    let page = run(&mut client, "FT.AGGREGATE i * WITHCURSOR COUNT 1");
    let read = format!("FT.CURSOR READ i {}", page.members()[1].integer());
    run(&mut client, "MULTI");
    run(&mut client, &read);
    assert!(client.run("EXEC").members()[0].error().contains("several shards"));
    run(&mut client, &read);
}

/// Returns the bytes that `node` has received and sent, on all its connections.
fn traffic(node: &Node) -> i64 {
    number(node, "total_net_input_bytes") + number(node, "total_net_output_bytes")
}

#[test]
fn a_change_sends_and_logs_no_other_definition() {
    let mut nodes = cluster(&[Server::Ours(4), Server::Ours(1)], &[(Server::Ours(2), 0)]);
    run(&mut nodes[1].connect(), "CONFIG SET appendonly yes");
    let proxy = proxy_for_cluster(&nodes, &[]);
    let words: Vec<_> = (0..10_000).map(|number| format!("{number:050}")).collect();
    run(&mut proxy.connect(), &format!("FT.DICTADD large {}", words.join(" ")));
    let changes = "FT.CREATE i SCHEMA t TEXT;FT.ALTER i SCHEMA ADD g TAG;FT.ALIASADD alias i;\
                   FT.SYNUPDATE alias 1 big large;FT.DICTADD large more;FT.DICTDEL large more;\
                   FT._LIST;FT.DROPINDEX i DD";
    // The second time, the proxy has missed the changes of the nodes.
    for coordinator in [&proxy, &nodes[0], &nodes[1], &proxy] {
        let before = [traffic(&nodes[0]), traffic(&nodes[1])];
        let offset_before = offset(&nodes[0]);
        let mut client = coordinator.connect();
        changes.split(';').for_each(|line| _ = run(&mut client, line));
        // The dictionary has 500 KB.
        assert!(traffic(&nodes[0]) - before[0] < 200_000);
        assert!(traffic(&nodes[1]) - before[1] < 200_000);
        assert!(offset(&nodes[0]) - offset_before < 10_000);
    }
    run(&mut nodes[0].connect(), INDEX);
    let catalog_of = |node: &Node| run(&mut node.connect(), "_FT.CATALOG").members()[1].clone();
    let expected = catalog_of(&nodes[0]);
    wait_until_caught_up(&nodes[0], &nodes[2]);
    assert!(catalog_of(&nodes[1]) == expected, "the shards differ");
    assert!(catalog_of(&nodes[2]) == expected, "the replica differs");

    eventually("the AOF is on", || {
        let fields = ["aof_rewrite_in_progress", "aof_rewrite_scheduled"];
        fields.iter().all(|field| number(&nodes[1], field) == 0).then_some(())
    });
    run(&mut nodes[0].connect(), "FT.DROPINDEX i");
    let expected = catalog_of(&nodes[0]);
    run(&mut nodes[1].connect(), "DEBUG LOADAOF");
    assert!(catalog_of(&nodes[1]) == expected, "the AOF differs");
    assert!(nodes[1].wait_for_log("Another node has created the alias \"alias\""));
}

/// Relays a connection to `backend`, but refuses the requests that earlier releases lack.
fn act_as_earlier_release(stream: TcpStream, mut backend: Client) {
    let mut proxy = Client::over(stream).unwrap();
    while let Ok(request) = proxy.try_read() {
        let words = request.texts();
        let is_new = match &words[..] {
            [name, _, ..] if name == "_FT.CATALOG" => true,
            [name, catalog, ..] if name == "_FT.INSTALL" => catalog.is_empty(),
            _ => false,
        };
        let reply =
            if is_new { Ok(Reply::Error("ERR unknown".into())) } else { backend.try_call(&words) };
        let Ok(reply) = reply else { return };
        if proxy.try_send(&encode(&reply)).is_err() {
            return;
        }
    }
}

fn encode(reply: &Reply) -> Vec<u8> {
    match reply {
        Reply::Simple(text) => format!("+{text}\r\n").into(),
        Reply::Error(text) => format!("-{text}\r\n").into(),
        Reply::Integer(number) => format!(":{number}\r\n").into(),
        Reply::Bulk(bytes) => [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat(),
        Reply::Array(members) => {
            let header = format!("*{}\r\n", members.len()).into_bytes();
            header.into_iter().chain(members.iter().flat_map(encode)).collect()
        }
        _ => b"$-1\r\n".to_vec(),
    }
}

#[test]
fn a_change_reaches_a_backend_of_an_earlier_release() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let earlier = listener.local_addr().unwrap();
    let nodes = [Node::ringfort(1), Node::ringfort(1)];
    let connect = nodes[1].connector();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let backend = connect().unwrap();
            thread::spawn(move || act_as_earlier_release(stream.unwrap(), backend));
        }
    });
    let backends = [nodes[0].address(), earlier].map(|address| format!("server {address}"));
    let proxy = Start::proxy(&backends).node();
    let mut client = proxy.connect();
    run(&mut client, INDEX);
    run(&mut client, "FT.ALIASADD alias i");
    assert_eq!(run(&mut nodes[1].connect(), "FT.SEARCH alias *").to_string(), "[:0]");
    run(&mut client, "FT.DROPINDEX i");
    assert_eq!(nodes[1].info("search_number_of_indexes"), "0");
}

/// Regression: a proxy without other traffic asked the former primary until its periodic refresh.
#[test]
fn an_idle_proxy_finds_the_successor_of_a_shard() {
    let mut nodes = cluster(&[Server::Ours(1), Server::Ours(1)], &[(Server::Ours(2), 0)]);
    let [for_change, for_query] = [(); 2].map(|()| proxy_for_cluster(&nodes, &[]));
    fill(&for_change);
    assert_finds_all(&mut for_query.connect());
    wait_until_caught_up(&nodes[0], &nodes[2]);
    fail_over_to(&nodes[2]);
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    run(&mut for_change.connect(), "FT.ALIASADD alias i");
    nodes[0].signal(libc::SIGKILL);
    nodes[0].wait();
    assert_finds_all(&mut for_query.connect());
    run(&mut for_query.connect(), "FT.DROPINDEX alias DD");
    assert_eq!(run(&mut for_change.connect(), "DBSIZE").integer(), 0);
}

#[test]
fn a_drop_that_fails_halfway_says_that_documents_are_gone() {
    let nodes = cluster(&[Server::Ours(1), Server::Ours(1)], &[]);
    fill(&proxy_for_cluster(&nodes, &[]));
    run(&mut nodes[1].connect(), "CONFIG SET min-replicas-to-write 1");
    let reply = nodes[0].connect().run("FT.DROPINDEX i DD");
    assert!(reply.error().contains("documents may have been deleted"), "{reply}");
    run(&mut nodes[1].connect(), "CONFIG SET min-replicas-to-write 0");
    run(&mut nodes[0].connect(), "FT.DROPINDEX i DD");
    assert_eq!(run(&mut nodes[1].connect(), "DBSIZE").integer(), 0);
}

/// Regression: like a query, a cursor's read ends with its client, and closes the shards' cursors.
#[test]
fn a_cursor_read_ends_with_its_client_while_a_shard_is_silent() {
    let nodes = [Node::ringfort(1), Node::ringfort(1)];
    let proxy = proxy_for_servers(&[&nodes[0], &nodes[1]], &[]);
    fill(&proxy);
    let mut client = proxy.connect();
    let page = run(&mut client, "FT.AGGREGATE i * LOAD 1 @n WITHCURSOR COUNT 10 TIMEOUT 0");
    let id = page.members()[1].integer().to_string();
    assert_eq!(number(&nodes[0], "search_global_total"), 1);
    let _stopped = Stopped::stop(&nodes[1]);
    let is_reading = || proxy.connect().run("CLIENT LIST").text().contains("cmd=ft.cursor");
    client.send_command(&["FT.CURSOR", "READ", "i", &id]);
    eventually("the read waits", || is_reading().then_some(()));
    drop(client);
    eventually("the read ends", || (!is_reading()).then_some(()));
    assert_eq!(number(&nodes[0], "search_global_total"), 0);
}

/// Regression: queries that shared a connection waited for a silent shard until their time limit.
#[test]
fn queries_end_with_their_clients_while_a_shard_is_silent() {
    /// More than a worker has connections to a shard.
    const CLIENTS: i64 = 40;
    let nodes = [Node::ringfort(1), Node::ringfort(1)];
    let proxy = proxy_for_servers(&[&nodes[0], &nodes[1]], &[]);
    fill(&proxy);
    let stopped = Stopped::stop(&nodes[1]);
    let mut asker = proxy.connect();
    let mut connected = || asker.run("CLIENT LIST").text().matches("cmd=ft.search").count() as i64;
    let mut clients: Vec<_> = (0..CLIENTS).map(|_| proxy.connect()).collect();
    for client in &mut clients {
        client.send_command(&["FT.SEARCH", "i", "*", "TIMEOUT", "0"]);
    }
    eventually("the queries wait", || (connected() == CLIENTS).then_some(()));
    drop(clients);
    eventually("the queries end", || (connected() == 0).then_some(()));
    drop(stopped);
    assert_finds_all(&mut proxy.connect());
}
