//! Series on the shards of a cluster and the backends of a proxy.

use super::{assert_sums_match, pipeline, with_rule};
use crate::common::append_only::{kill, run_all, wait_for_info};
use crate::common::cluster::{OURS, begin_move, cluster, id, outcome};
use crate::common::proxy::{proxy_for_cluster, proxy_for_groups, proxy_for_servers};
use crate::common::replication::{Server, config_set};
use crate::common::{Client, Node, Reply, Start, eventually};

const QUERIES: [&str; 6] = [
    "TS.QUERYINDEX kind=raw",
    "TS.QUERYLABELS VALUES group",
    "TS.MGET WITHLABELS FILTER group=(1,2)",
    "TS.MRANGE - + AGGREGATION avg,max 2 SELECTED_LABELS group FILTER kind=raw group!=0",
    "TS.MREVRANGE - + COUNT 2 WITHLABELS FILTER kind=raw GROUPBY group REDUCE avg",
    "TS.MRANGE - + FILTER group!=1",
];

/// The slot of the hash tag `{t}`, which the last primary has.
const SLOT: u16 = 15891;

fn fill(client: &mut Client) {
    pipeline(
        client,
        (0..60).map(|it| format!("TS.CREATE key:{it} LABELS kind raw group {}", it % 3)),
    );
    let add = |time| String::from_iter((0..60).map(|it| format!(" key:{it} {time} {it}.{time}")));
    pipeline(client, (0..5).map(|time| format!("TS.MADD{}", add(time))));
}

/// Compares the replies of `nodes`, after [`fill`], with those of a single node.
fn assert_answer_like_one_node(nodes: &[&Node]) {
    let single = Node::ringfort(1);
    fill(&mut single.connect());
    for node in nodes {
        for connect in [Node::connect, Node::connect_resp3] {
            for line in QUERIES {
                assert_eq!(connect(node).run(line), connect(&single).run(line), "{line}");
            }
        }
    }
}

#[test]
fn every_node_of_a_cluster_answers_for_all_shards_or_fails() {
    let mut nodes = cluster(&[Server::Ours(1), Server::Ours(4), OURS], &[(OURS, 0)]);
    let proxy = proxy_for_cluster(&nodes, &[]);
    fill(&mut proxy.connect());
    assert_answer_like_one_node(&[&nodes[1], &nodes[3], &proxy]);

    let mut client = nodes[0].connect();
    run_all(&mut client, &["MULTI", QUERIES[0]]);
    assert!(client.run("EXEC").members()[0].error().contains("several shards"));
    run_all(&mut client, &["ACL SETUSER ann on nopass +@all ~key:5?", "AUTH ann any"]);
    assert_eq!(client.run(QUERIES[0]).members().len(), 10);
    assert_eq!(client.run(QUERIES[1]).texts(), ["0", "1", "2"]);
    assert!(client.run(QUERIES[2]).error().starts_with("NOPERM"));

    kill(&mut nodes[2]);
    assert!(nodes[1].connect().run(QUERIES[0]).is_error());
}

#[test]
fn a_proxy_splits_writes_and_answers_for_all_backends() {
    for start_proxy in [proxy_for_servers, proxy_for_groups] {
        let backends = [OURS.node(), OURS.node()];
        let proxy = start_proxy(&backends.each_ref(), &[]);
        fill(&mut proxy.connect());
        assert!(backends.iter().all(|it| it.connect().run("DBSIZE") != Reply::Integer(0)));
        assert_answer_like_one_node(&[&proxy]);
    }
}

#[test]
fn a_reader_waits_through_a_proxy_while_its_slot_moves() {
    let nodes = cluster(&[OURS; 2], &[]);
    let proxy = proxy_for_cluster(&nodes, &[]);
    let mut reader = proxy.connect();
    let mut writer = proxy.connect();
    run_all(&mut writer, &["TS.ADD {t} 1 1"]);
    reader.send_command(&["TS.READ", "{t}", "$", "BLOCK", "0", "2"]);
    wait_for_info(&nodes[1], "blocked_clients", "1");
    run_all(&mut writer, &["TS.ADD {t} 2 2"]);
    begin_move(&nodes[1], &nodes[0], SLOT, SLOT);
    assert_eq!(outcome(&nodes[1]).0, "success");
    run_all(&mut writer, &["TS.ADD {t} 3 3"]);
    assert_eq!(reader.read().to_string(), "[[:2, +2], [:3, +3]]");
}

#[test]
fn a_rule_moves_with_its_slot() {
    let nodes = cluster(&[Server::Ours(1), Server::Ours(4)], &[]);
    let add = |time| format!("TS.ADD {{t}}raw {time} {time}");
    let mut source = nodes[1].connect();
    pipeline(&mut source, with_rule("{t}raw", "{t}sums"));
    pipeline(&mut source, (0..505).map(add));
    begin_move(&nodes[1], &nodes[0], SLOT, SLOT);
    assert_eq!(outcome(&nodes[1]).0, "success");
    let mut target = nodes[0].connect();
    pipeline(&mut target, (505..600).map(add));
    assert_sums_match(&mut target, "{t}raw", "{t}sums");
    assert_eq!(source.run("TS.QUERYINDEX kind=(raw,sums)").texts(), ["{t}raw", "{t}sums"]);
}

#[test]
fn a_query_finds_each_series_of_a_slot_that_migrates_key_by_key() {
    let nodes = cluster(&[OURS; 2], &[]);
    let mut target = nodes[0].connect();
    let mut source = nodes[1].connect();
    pipeline(&mut source, (0..3).map(|it| format!("TS.ADD {{t}}{it} 1 1 LABELS kind raw")));
    run_all(&mut target, &[&format!("CLUSTER SETSLOT {SLOT} IMPORTING {}", id(&nodes[1]))]);
    run_all(&mut source, &[&format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", id(&nodes[0]))]);
    for (key, option) in [("{t}0", ""), ("{t}1", "COPY")] {
        let ip = nodes[0].ip();
        let port = nodes[0].port();
        run_all(&mut source, &[&format!("MIGRATE {ip} {port} {key} 0 10000 {option}")]);
        for client in [&mut source, &mut target] {
            let counts = client.run("TS.MRANGE - + FILTER kind=raw GROUPBY kind REDUCE count");
            assert_eq!(counts.to_string(), r#"[["kind=raw", [], [[:1, +3]]]]"#);
        }
    }
}

/// Regression: a bucket that ended while the two keys were on different nodes was lost.
#[test]
fn a_source_takes_no_sample_while_its_destination_is_on_the_other_node() {
    let nodes = cluster(&[OURS; 2], &[]);
    let mut target = nodes[0].connect();
    let mut source = nodes[1].connect();
    pipeline(&mut source, with_rule("{t}raw", "{t}sums"));
    run_all(&mut source, &["SET {t}first 1"]);
    run_all(&mut target, &[&format!("CLUSTER SETSLOT {SLOT} IMPORTING {}", id(&nodes[1]))]);
    run_all(&mut source, &[&format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", id(&nodes[0]))]);
    let migrate = |key| format!("MIGRATE {} {} {key} 0 10000", nodes[0].ip(), nodes[0].port());
    run_all(&mut source, &["TS.ADD {t}raw 1 1", &migrate("{t}sums")]);
    assert!(source.run("TS.ADD {t}raw 11 1").error().starts_with("TRYAGAIN"));
    let script = "redis.call('SET', KEYS[1], 2) redis.call('TS.ADD', KEYS[2], 11, 1)";
    assert!(
        source.call(&["EVAL", script, "2", "{t}first", "{t}raw"]).error().starts_with("TRYAGAIN")
    );
    assert_eq!(source.run("GET {t}first"), Reply::bulk("1"));
    run_all(&mut target, &["ASKING"]);
    assert!(target.run("TS.GET {t}sums LATEST").error().starts_with("TRYAGAIN"));
    run_all(&mut source, &[&migrate("{t}raw")]);
    run_all(&mut target, &["ASKING", "TS.ADD {t}raw 11 1", "ASKING"]);
    assert_eq!(target.run("TS.RANGE {t}sums - +").to_string(), "[[:0, +1]]");
}

/// Regression: a move deleted or stranded the destinations.
#[test]
fn a_proxy_does_not_let_a_move_separate_the_ends_of_a_rule() {
    let backends =
        [(); 2].map(|()| OURS.start().option("--ts-compaction-policy", "sum:10m:0").node());
    let proxy = proxy_for_groups(&backends.each_ref(), &[]);
    let mut client = proxy.connect();
    pipeline(&mut client, (0..20).map(|it| format!("TS.CREATE key:{it}")));
    for other in 1..20 {
        let reply = client.run(&format!("TS.CREATERULE key:0 key:{other} AGGREGATION sum 10"));
        assert!(reply.error().starts_with("CROSSSLOT"), "{reply}");
    }
    run_all(&mut client, &["TS.ADD untagged 1 1"]);
    assert!(client.run("PROXY MOVE 0 511 1").error().contains("'untagged_SUM_10'"));
    for backend in &backends {
        run_all(&mut backend.connect(), &["ACL SETUSER default -ts.queryindex"]);
    }
    assert!(client.run("PROXY MOVE 0 511 1").error().starts_with("NOPERM"));
}

/// Regression: writes to series failed during a move, and a script or RENAME broke their rules.
#[test]
fn a_proxy_migrates_both_ends_of_a_rule_before_a_command() {
    let backends = [OURS.node(), OURS.node()];
    let slot = crc32fast::hash(b"t") % 1024;
    let groups = [
        format!("group 0 {} {slot}", backends[0].address()),
        format!("group 1 {}", backends[1].address()),
    ];
    let proxy = Start::proxy(&groups).node();
    let mut client = proxy.connect();
    for pair in 0..5 {
        pipeline(&mut client, with_rule(&format!("{{t}}raw{pair}"), &format!("{{t}}sums{pair}")));
        run_all(&mut client, &[&format!("TS.ADD {{t}}raw{pair} 1 1")]);
    }
    // Without SCAN, only the clients' commands migrate keys.
    run_all(&mut backends[0].connect(), &["ACL SETUSER default -scan"]);
    run_all(&mut client, &[&format!("PROXY MOVE {slot} {slot} 1"), "SET {t}probe 1"]);
    eventually("commands migrate their keys", || {
        run_all(&mut client, &["GET {t}probe"]);
        (backends[1].connect().run("EXISTS {t}probe") == Reply::Integer(1)).then_some(())
    });

    run_all(&mut client, &["TS.ADD {t}raw0 11 1"]);
    let script = "return redis.call('TS.ADD', KEYS[1], 11, 1)";
    assert_eq!(client.call(&["EVAL", script, "1", "{t}raw1"]), Reply::Integer(11));
    run_all(&mut client, &["MULTI", "TS.MADD {t}raw2 11 1", "EXEC"]);
    run_all(&mut client, &["RENAME {t}sums3 {t}renamed", "TS.ADD {t}raw3 11 1"]);
    // A full target cannot take the source, and the open bucket must not be left out.
    run_all(&mut client, &["EXISTS {t}sums4"]);
    config_set(&backends[1], "maxmemory", "1");
    assert!(client.run("TS.GET {t}sums4 LATEST").error().contains("OOM"));
    config_set(&backends[1], "maxmemory", "0");
    assert_eq!(client.run("TS.GET {t}sums4 LATEST").to_string(), "[:0, +1]");
    for sums in ["sums0", "sums1", "sums2", "renamed"] {
        assert_eq!(client.run(&format!("TS.RANGE {{t}}{sums} - +")).to_string(), "[[:0, +1]]");
    }
    assert_eq!(backends[0].connect().run("KEYS {t}*").members().len(), 0);
}
