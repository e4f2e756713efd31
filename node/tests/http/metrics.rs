//! `/metrics` reports correct values, uses redis_exporter's metric names, and is valid Prometheus
//! input.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use super::synchronous_pair;
use crate::common::append_only::run_all;
use crate::common::cluster::{OURS, cluster};
use crate::common::http::{AS_ANN, Metrics, get, request};
use crate::common::node::Process;
use crate::common::ports::free_port;
use crate::common::proxy::{proxy_for_servers, wait_until_backend_down};
use crate::common::replication::{Server, replica_of, wait_until_caught_up};
use crate::common::sentinel::{GROUP, Settings, wait_until_met, watch};
use crate::common::users::set_ann;
use crate::common::{Client, Node, Reply, Start, eventually};

/// Prefixes of redis_exporter metrics that Ringfort lacks: metrics about the exporter itself and
/// about some directives. The manual lists them.
const ONLY_OF_EXPORTER: [&str; 5] = [
    "redis_exporter_",
    "redis_target_scrape_",
    "redis_last_key_groups_scrape_",
    "redis_config_io_threads",
    "redis_config_client_output_buffer_limit_",
];
/// A metric whose Prometheus type is not compared, because it differs between redis_exporter
/// versions.
const OF_EITHER_TYPE: &str = "redis_expired_time_cap_reached_total";

/// Runs redis_exporter against `node` and returns its metrics text.
fn exported(node: &Node) -> String {
    eventually("redis_exporter starts", || {
        let port = free_port();
        let mut command = Command::new("prometheus-redis-exporter");
        command.args(["-redis-only-metrics", "-redis.addr", &node.address().to_string()]);
        command.arg(format!("-web.listen-address=127.0.0.1:{port}"));
        let mut exporter = Process::spawn(command);
        let mut client = eventually("redis_exporter listens or has exited", || {
            let client = Client::try_connect((Ipv4Addr::LOCALHOST, port).into()).ok();
            (client.is_some() || !exporter.is_running()).then_some(client)
        })?;
        client.send(b"GET /metrics HTTP/1.0\r\n\r\n");
        let text = String::from_utf8(client.read_to_close()).unwrap();
        Some(text.split_once("\r\n\r\n")?.1.to_owned())
    })
}

/// Parses the Prometheus scrape `text` into its structure without values: each metric's name with
/// its type, and each series' name with its labels. Omits the exporter's `message` label, and the
/// values of `le` and `quantile`, which vary between scrapes.
fn shapes(text: &str) -> Vec<(String, BTreeSet<String>)> {
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let types = types.filter(|(name, _)| *name != OF_EITHER_TYPE);
    let types = types.map(|(name, kind)| (name.to_owned(), [kind.to_owned()].into()));
    let series = Metrics::parse(text).0.into_keys().map(|series| {
        let (name, labels) = series.trim_end_matches('}').split_once('{').unwrap_or((&series, ""));
        let labels = labels.split(',').filter_map(|label| match label.split_once('=')?.0 {
            "message" => None,
            name @ ("le" | "quantile") => Some(name.to_owned()),
            _ => Some(label.to_owned()),
        });
        (name.to_owned(), labels.collect())
    });
    types.chain(series).collect()
}

/// Asserts that `node` exposes every metric that redis_exporter does, and that promtool accepts the
/// output. `absent` lists the metric prefixes that this role lacks.
#[track_caller]
fn check_with_exporter_and_prometheus(node: &Node, absent: &[&str]) {
    // The first scrape runs commands that have no statistics yet.
    exported(node);
    let (theirs, ours) = (exported(node), get(node, "/metrics", &[]).body);
    assert_eq!(Metrics::parse(&theirs).sum("redis_up"), 1.0);
    let (mut missing, our_shapes) = (shapes(&theirs), shapes(&ours));
    missing.retain(|(name, labels)| {
        // Newer exporter versions have additional labels.
        !our_shapes.iter().any(|(ours, more)| ours == name && more.is_superset(labels))
            && !ONLY_OF_EXPORTER.iter().chain(absent).any(|begin| name.starts_with(begin))
    });
    assert!(missing.is_empty(), "{missing:#?}");

    let mut promtool = Command::new("promtool");
    promtool.args(["check", "metrics"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut promtool = promtool.spawn().expect("promtool, see `make tools`");
    promtool.stdin.take().unwrap().write_all(ours.as_bytes()).unwrap();
    let said = String::from_utf8(promtool.wait_with_output().unwrap().stderr).unwrap();
    // promtool complains about some of the exporter's metric names.
    assert!(said.lines().all(|line| line.starts_with("redis_")), "{said}");
}

#[test]
fn a_primary_and_its_replica_have_the_metrics_of_redis_exporter() {
    let primary = Server::Ours(2).node();
    let replica = replica_of(&primary, Server::Ours(1));
    let mut client = primary.connect();
    for command in ["SET a 1 EX 1000", "GET a", "GET b", "LPUSH a x", "GET", "SELECT 3", "SET b 2"]
    {
        client.run(command);
    }
    wait_until_caught_up(&primary, &replica);
    check_with_exporter_and_prometheus(&primary, &[]);
    check_with_exporter_and_prometheus(&replica, &[]);
}

#[test]
fn a_member_of_a_cluster_has_the_metrics_of_redis_exporter() {
    let nodes = cluster(&[OURS; 3], &[]);
    check_with_exporter_and_prometheus(&nodes[0], &[]);
    let metrics = Metrics::of(&nodes[0]);
    let names = ["redis_cluster_state", "redis_cluster_slots_ok", "redis_cluster_known_nodes"];
    assert_eq!(names.map(|name| metrics.sum(name)), [1.0, 16384.0, 3.0]);
}

#[test]
fn a_sentinel_has_the_metrics_of_redis_exporter() {
    let primary = Server::Ours(1).node();
    let _replica = replica_of(&primary, Server::Ours(1));
    let sentinel = watch(Server::Ours(1), primary.port(), &Settings::with_quorum(1));
    wait_until_met(&[&sentinel], 1);
    let of = |name: &str| Metrics::of(&sentinel).sum(&format!("redis_sentinel_master_{name}"));
    eventually("the sentinel has reached the replica", || (of("ok_slaves") == 1.0).then_some(()));
    check_with_exporter_and_prometheus(&sentinel, &["redis_db_keys"]);
    assert_eq!(["status", "ok_sentinels", "ckquorum_status"].map(of), [1.0; 3]);
    let mut admin = sentinel.connect();
    admin.run(&format!("SENTINEL SET {GROUP} quorum 2"));
    assert_eq!(["setting_ckquorum", "ckquorum_status"].map(of), [2.0, 0.0]);

    for (rules, is_shown) in [("on >secret +info", false), ("+sentinel|masters", true)] {
        set_ann(&mut admin, rules);
        let metrics = Metrics::in_response(get(&sentinel, "/metrics", &[AS_ANN]));
        assert_eq!(metrics.has("redis_sentinel_master_ok_slaves"), is_shown, "{rules}");
    }
}

#[test]
fn proxy_reports_backend_health_but_no_key_counts() {
    let (one, mut other) = (Node::ringfort(1), Node::ringfort(1));
    let proxy = proxy_for_servers(&[&one, &other], &[]);
    assert_eq!(proxy.connect().run("MSET a 1 b 2 c 3 d 4"), Reply::ok());
    other.signal(9);
    wait_until_backend_down(&proxy, &other);
    assert!(proxy.connect().run("MGET a b c d e f g h i j k l m n o p q r s t").is_error());
    let metrics = Metrics::of(&proxy);
    let is_up = |node: &Node| {
        metrics.sum(&format!("ringfort_proxy_node_up{{node=\"{}\"}}", node.address()))
    };
    assert_eq!([is_up(&one), is_up(&other)], [1.0, 0.0]);
    assert!(!metrics.has("redis_db_keys"));
}

#[test]
fn a_synchronous_primary_reports_whether_it_has_a_quorum() {
    let (primary, mut replica) = synchronous_pair();
    let of = |node: &Node, name: &str| Metrics::of(node).sum(&format!("ringfort_quorum_{name}"));
    let names = ["up", "sync_replicas", "members", "connected_members"];
    assert_eq!(names.map(|name| of(&primary, name)), [1.0, 1.0, 2.0, 2.0]);
    assert!(of(&primary, "commit_offset_bytes") > 0.0);
    check_with_exporter_and_prometheus(&primary, &[]);
    assert_eq!(of(&replica, r#"status_info{status="replica"}"#), 1.0);
    assert!(!Metrics::of(&replica).has("ringfort_quorum_up"));

    replica.signal(9);
    eventually("the quorum is lost", || (of(&primary, "up") == 0.0).then_some(()));
    assert_eq!(names.map(|name| of(&primary, name)), [0.0, 1.0, 2.0, 1.0]);
    assert_eq!(of(&primary, r#"status_info{status="no-quorum"}"#), 1.0);
    assert!(!Metrics::of(&Node::ringfort(1)).has("ringfort_quorum_status_info"));
}

#[test]
fn metrics_are_summed_over_workers() {
    let node = Server::Ours(4).node();
    let replica = replica_of(&node, Server::Ours(1));
    let mut clients: Vec<_> = (0..8).map(|_| node.connect()).collect();
    for number in 0..1000 {
        assert_eq!(clients[number % 8].run(&format!("SET key:{number} value")), Reply::ok());
    }
    clients[0].run("INCR key:0");
    clients[1].run("GET");
    clients[2].run("DEBUG SLEEP 0.02");
    assert_eq!(clients[3].run("SAVE"), Reply::ok());
    wait_until_caught_up(&node, &replica);
    let metrics = Metrics::of(&node);
    for (series, expected) in [
        (r#"redis_db_keys{db="db0"}"#, 1000.0),
        (r#"redis_db_keys{db="db15"}"#, 0.0),
        (r#"redis_commands_total{cmd="set"}"#, 1000.0),
        (r#"redis_commands_latencies_usec_bucket{cmd="set",le="+Inf"}"#, 1000.0),
        (r#"redis_commands_failed_calls_total{cmd="incr"}"#, 1.0),
        (r#"redis_commands_rejected_calls_total{cmd="get"}"#, 1.0),
        (r#"redis_errors_total{err="ERR"}"#, 2.0),
        ("redis_total_error_replies", 2.0),
        ("redis_connected_slaves", 1.0),
        ("ringfort_core_keys", 1000.0),
        ("ringfort_core_snapshot_keys", 1000.0),
    ] {
        assert_eq!(metrics.sum(series), expected, "{series}");
    }
    assert!(metrics.sum(r#"redis_commands_duration_seconds_total{cmd="debug"}"#) >= 0.02);
    assert!(metrics.sum("redis_slowlog_length") >= 1.0);
    let end = metrics.sum("redis_master_repl_offset");
    for name in ["commands_total", "rounds_total", "log_offset_bytes"] {
        let values: Vec<f64> = metrics.values(&format!("ringfort_core_{name}")).collect();
        assert!(values.len() == 4 && values.iter().all(|value| *value > 0.0), "{name}: {values:?}");
    }
    assert!(metrics.values("ringfort_core_log_offset_bytes").all(|offset| offset <= end));
    assert_eq!(metrics.values("ringfort_core_claim_waits_total").count(), 4);
}

#[test]
fn metrics_have_the_totals_of_the_indexes_but_no_names() {
    let node = Node::ringfort(2);
    // A key that is written during the scan can be indexed twice, and then fails twice.
    let lines = [
        "HSET a year 1",
        "HSET b year x",
        "FT.CREATE cars SCHEMA year NUMERIC",
        "FT.SEARCH cars *",
    ];
    run_all(&mut node.connect(), &lines);
    let metrics = Metrics::of(&node);
    let of = |name| metrics.sum(&format!("redis_search_{name}"));
    let names = [
        "number_of_indexes",
        "total_num_docs_in_indexes",
        "errors_indexing_failures",
        "queries_processed_total",
    ];
    assert_eq!(names.map(of), [1.0; 4]);
    assert!(of("used_memory_indexes_bytes") > 0.0);
    let (body, info) = (get(&node, "/metrics", &[]).body, node.connect().run("INFO search").text());
    for (field, _) in info.lines().filter_map(|line| line.split_once(':')) {
        assert!(body.contains(&format!("The INFO field {field}.")), "{field}");
    }
    assert!(!body.contains("cars"));
}

#[test]
fn http_requests_are_not_counted_as_commands() {
    let node = Node::ringfort(2);
    let counts = || {
        let metrics = Metrics::of(&node);
        (metrics.sum("redis_commands_processed_total"), metrics.has("redis_commands_total"))
    };
    assert_eq!([counts(), counts()], [(0.0, false); 2]);
}

#[test]
fn user_supplied_names_cannot_forge_series() {
    let node = Node::ringfort(1);
    let mut client = node.connect();
    for code in [&b"A\"}1"[..], b"B\\", b"C\xff", b"C\xfe"] {
        client.call(&[&b"EVAL"[..], b"return redis.error_reply(ARGV[1] .. ' text')", b"0", code]);
    }
    let metrics = Metrics::of(&node);
    assert_eq!(metrics.sum("redis_errors_total"), 4.0);
    assert_eq!(metrics.sum(r#"redis_errors_total{err="A\"}1"}"#), 1.0);
}

/// Metrics are served during a busy script and CLIENT PAUSE, when operators need them most.
#[test]
fn metrics_are_served_during_a_busy_script_and_client_pause() {
    let node = Start::ringfort(2).option("--busy-reply-threshold", "10").node();
    let (mut looping, mut admin) = (node.connect(), node.connect());
    looping.send_command(&["EVAL", "redis.call('dbsize') while true do end", "0"]);
    eventually("it is busy", || admin.run("GET a").is_error().then_some(()));
    assert_eq!(Metrics::of(&node).sum("redis_up"), 1.0);
    assert_eq!(admin.run("SCRIPT KILL"), Reply::ok());
    assert!(looping.read().is_error());

    assert_eq!(admin.run("CLIENT PAUSE 600000 ALL"), Reply::ok());
    assert_eq!(Metrics::of(&node).sum("redis_up"), 1.0);
}

#[test]
fn a_node_stops_while_a_profile_is_being_taken() {
    let mut node = Node::ringfort(2);
    let (mut http_client, mut admin) = (node.connect(), node.connect());
    http_client.send(&request("/profile?seconds=60", &["X-Ringfort: 1"]));
    let timers = format!("/proc/{}/timers", node.pid());
    eventually("it samples", || {
        std::fs::read(&timers).is_ok_and(|it| !it.is_empty()).then_some(())
    });
    let second = get(&node, "/profile?seconds=1", &["X-Ringfort: 1"]);
    assert_eq!((second.status, second.body.contains("another profile")), (503, true));
    admin.send_command(&["SHUTDOWN", "NOSAVE"]);
    assert!(node.wait().success());
}
