//! Access control for HTTP: which requests are answered, and that rejected requests neither read
//! nor change anything.

use crate::common::cluster::{OURS, member};
use crate::common::http::{AS_ANN, AS_DEFAULT, Metrics, get, request, response};
use crate::common::replication::{Stopped, config_set};
use crate::common::tls::{CertificateDirectory, USUAL, connect_as};
use crate::common::users::set_ann;
use crate::common::{Node, Reply, Start, eventually};

const DELIBERATE: &str = "X-Ringfort: 1";
const TARGETS: [&str; 5] = ["/", "/state", "/metrics", "/ready", "/profile?seconds=1"];

fn statuses(node: &Node, header: &str) -> [u16; 5] {
    TARGETS.map(|target| get(node, target, &[DELIBERATE, header]).status)
}

#[test]
fn requirepass_disables_http_unless_explicitly_enabled() {
    let node = Node::ringfort(2);
    let mut admin = node.connect();
    assert_eq!(statuses(&node, "Accept: */*"), [200; 5]);

    assert_eq!(admin.run("CONFIG SET requirepass secret"), Reply::ok());
    assert_eq!(statuses(&node, AS_DEFAULT), [403; 5]);
    assert!(get(&node, "/metrics", &[]).body.contains("http-enabled yes"));

    assert_eq!(admin.run("CONFIG SET http-enabled yes"), Reply::ok());
    assert_eq!(statuses(&node, "Accept: */*"), [401; 5]);
    assert!(get(&node, "/", &[]).head.contains("WWW-Authenticate: Basic"));
    assert_eq!(statuses(&node, AS_DEFAULT), [200; 5]);

    assert_eq!(statuses(&node, AS_ANN), [401; 5]);
    let logged = admin.run("ACL LOG").members()[0].clone();
    assert_eq!(logged.field("username").text(), "ann");
    assert_eq!(logged.field("count").integer(), 5);
}

#[test]
fn http_shows_only_what_the_users_commands_would() {
    let node = member(OURS).words(&["--slowlog-log-slower-than", "0"]).node();
    let mut admin = node.connect();
    admin.run("ECHO confidential");
    set_ann(&mut admin, "on >secret +get");
    assert_eq!(statuses(&node, AS_ANN), [403; 5]);

    set_ann(&mut admin, "+info");
    assert_eq!(statuses(&node, AS_ANN), [200, 200, 200, 200, 403]);
    let sees = || {
        let state = get(&node, "/state", &[AS_ANN]).body;
        let metrics = Metrics::in_response(get(&node, "/metrics", &[AS_ANN]));
        [
            state.contains("confidential"),
            state.contains("myself,master"),
            metrics.has("redis_cluster_state"),
            metrics.has("redis_slowlog_length"),
            metrics.has("redis_commands_latencies_usec_count"),
        ]
    };
    let commands = ["slowlog|get", "cluster|nodes", "cluster|info", "slowlog|len", "latency"];
    for (allowed, command) in commands.iter().enumerate() {
        assert_eq!(sees(), std::array::from_fn(|at| at < allowed), "before {command}");
        set_ann(&mut admin, &format!("+{command}"));
    }
    assert_eq!(sees(), [true; 5]);

    set_ann(&mut admin, "+monitor");
    assert_eq!(statuses(&node, AS_ANN), [200; 5]);
    set_ann(&mut admin, "off");
    assert_eq!(statuses(&node, AS_ANN), [401; 5]);
}

#[test]
fn permission_revoked_during_a_profile_is_enforced() {
    let node = Node::ringfort(1);
    let (mut admin, mut http_client) = (node.connect(), node.connect());
    set_ann(&mut admin, "on >secret +monitor");
    http_client.send(&request("/profile?seconds=10", &[DELIBERATE, AS_ANN]));
    eventually("profiling has started", || {
        admin.run("CLIENT LIST").text().contains("cmd=http").then_some(())
    });
    set_ann(&mut admin, "-monitor");
    assert_eq!(response(http_client).status, 403);
}

#[test]
fn output_of_a_renamed_command_is_hidden_from_http() {
    let node = Start::ringfort(1).configuration("rename-command INFO hidden\n").node();
    assert_eq!(statuses(&node, AS_DEFAULT)[..4], [403; 4]);
}

#[test]
fn host_name_is_rejected_unless_listed_in_http_hosts() {
    let node = Node::ringfort(1);
    let host = "Host: cache.example:6379";
    assert_eq!(statuses(&node, host), [403; 5]);
    assert!(get(&node, "/", &[host]).body.contains("http-hosts"));
    config_set(&node, "http-hosts", "other.example cache.example");
    assert_eq!(statuses(&node, host), [200; 5]);
    assert_eq!(statuses(&node, "Origin: http://cache.example"), [403; 5]);
}

#[test]
fn cross_site_requests_are_rejected_before_authentication() {
    let node = Start::ringfort(1).option("--http-enabled", "yes").node();
    for header in ["Origin: http://other.example", "Host: other.example"] {
        assert_eq!(get(&node, "/metrics", &[header, AS_ANN]).status, 403);
    }
    assert_eq!(node.info("acl_access_denied_auth"), "0");
}

#[test]
fn other_methods_are_closed_silently_and_run_nothing() {
    let mut node = Node::ringfort(2);
    let answer = |node: &Node, first_line: &str| {
        let mut client = node.connect();
        client.send(
            format!("{first_line} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\nSET a 1\r\n").as_bytes(),
        );
        String::from_utf8(client.read_to_close()).unwrap()
    };
    for method in ["POST", "PUT", "PATCH", "DELETE"] {
        assert_eq!(answer(&node, &format!("{method} /metrics")), "", "{method}");
    }
    assert!(node.wait_for_log("cross-protocol scripting"));
    assert!(answer(&node, "GET /metrics").starts_with("HTTP/1.1 200"));
    assert!(answer(&node, "GET /nothing").starts_with("HTTP/1.1 404"));
    // The line is too long to be parsed as HTTP, so the connection is closed at the Host header, as
    // in Redis.
    assert!(!answer(&node, &format!("GET /{}", "x".repeat(20_000))).contains("+OK"));
    config_set(&node, "http-enabled", "no");
    for method in ["GET", "HEAD", "OPTIONS"] {
        assert_eq!(answer(&node, &format!("{method} /metrics")), "", "{method}");
    }
    assert_eq!(node.connect().run("DBSIZE").integer(), 0);
}

/// Regression: HTTP HEAD and OPTIONS requests, as health checks send them, are answered under the
/// same access rules as GET. They get a response without a body, and are not logged as an attack.
#[test]
fn health_checks_are_answered_under_the_same_rules_as_get() {
    let mut node = Node::ringfort(2);
    let head_of = |node: &Node, request: &str| {
        let mut client = node.connect();
        client.send(format!("{request}\r\n\r\nSET a 1\r\n").as_bytes());
        let text = String::from_utf8(client.read_to_close()).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{request}"));
        assert!(body.is_empty() || request.starts_with("OPTIONS") && !head.contains("200 OK"));
        assert!(!head.contains("Access-Control"), "{head}");
        head.to_owned()
    };
    assert_eq!(head_of(&node, "HEAD / HTTP/1.1\r\nHost: localhost"), get(&node, "/", &[]).head);
    assert!(head_of(&node, "OPTIONS / HTTP/1.0").ends_with("Allow: GET, HEAD, OPTIONS"));
    for (request, status) in [
        ("HEAD /metrics HTTP/1.0", "200"),
        ("HEAD /nothing HTTP/1.0", "404"),
        ("HEAD / HTTP/1.1", "400"),
        ("HEAD / HTTP/1.1\r\nHost: other.example", "403"),
        ("OPTIONS * HTTP/1.1\r\nHost: localhost", "200"),
        ("OPTIONS /state HTTP/1.1\r\nHost: localhost\r\nOrigin: http://other.example", "403"),
    ] {
        assert_eq!(&head_of(&node, request)[9..12], status, "{request}");
    }
    let mut admin = node.connect();
    assert_eq!(admin.run("CONFIG SET http-enabled yes requirepass secret"), Reply::ok());
    assert_eq!(&head_of(&node, "HEAD /metrics HTTP/1.0")[9..12], "401");
    assert_eq!(admin.run("DBSIZE").integer(), 0);
    node.signal(15);
    assert!(node.wait_for_log("ready to exit"));
    assert!(!node.log().contains("cross-protocol scripting"), "{}", node.log());
}

/// Regression: when an HTTP request is refused with 403, the log names its Host and the reason.
/// Repeated requests are logged only once.
#[test]
fn forbidden_requests_are_logged_at_a_limited_rate() {
    let mut node = Node::ringfort(4);
    for _ in 0..20 {
        assert_eq!(get(&node, "/metrics", &["Host: cache.example:6379"]).status, 403);
    }
    let mut admin = node.connect();
    assert_eq!(admin.run("CONFIG SET requirepass secret"), Reply::ok());
    assert_eq!(get(&node, "/metrics", &[]).status, 403);
    for number in 0..100 {
        assert_eq!(get(&node, "/metrics", &[&format!("Host: host{number}.example")]).status, 403);
    }
    node.signal(15);
    assert!(node.wait_for_log("ready to exit"));
    let log = node.log();
    let lines: Vec<&str> = log.lines().filter(|line| line.contains("refused with 403")).collect();
    assert!((2..=32).contains(&lines.len()), "{log}");
    assert!(lines[0].contains("cache.example:6379") && lines[0].contains("http-hosts"), "{log}");
    assert!(lines[1].contains("http-enabled yes"), "{log}");
}

#[test]
fn request_may_arrive_byte_by_byte_and_be_half_closed() {
    let node = Node::ringfort(2);
    let (mut http_client, mut admin) = (node.connect(), node.connect());
    for (sent, byte) in request("/metrics", &[]).into_iter().enumerate() {
        let kept = format!(" qbuf={sent} ");
        let has_come = || admin.run("CLIENT LIST").text().contains(&kept).then_some(());
        eventually("the previous byte has arrived", has_come);
        http_client.send(&[byte]);
    }
    http_client.shutdown_write();
    assert_eq!(Metrics::in_response(response(http_client)).sum("redis_up"), 1.0);
}

#[test]
fn stalled_or_disconnected_http_clients_do_not_block_others() {
    let node = Node::ringfort(2);
    let ask = |target| {
        let mut http_client = node.connect();
        http_client.send(&request(target, &[]));
        http_client
    };
    let silent: Vec<_> = (0..100).map(|_| ask("/metrics")).collect();
    (0..100).for_each(|_| drop(ask("/state")));
    eventually("a new request is accepted", || {
        (get(&node, "/metrics", &[]).status == 200).then_some(())
    });
    for http_client in silent {
        assert!(matches!(response(http_client).status, 200 | 503));
    }
    eventually("all HTTP clients are disconnected", || {
        (node.info("connected_clients") == "1").then_some(())
    });
}

#[test]
fn client_certificate_authenticates_an_http_request() {
    let directory = CertificateDirectory::create();
    directory.issue("ann", USUAL);
    let options = ["--tls-auth-clients-user", "CN", "--http-enabled", "yes"];
    let node = Start::ringfort(2).with_tls(&directory).words(&options).node();
    let mut admin = node.connect();
    set_ann(&mut admin, "on >secret +info");
    assert_eq!(admin.run("CONFIG SET requirepass other"), Reply::ok());
    assert_eq!(get(&node, "/metrics", &[]).status, 401);
    let mut ann = connect_as(&node, &directory, "ann");
    ann.send(&request("/metrics", &[]));
    assert!(
        Metrics::in_response(response(ann)).sum("ringfort_tls_server_cert_expires_in_seconds")
            > 0.0
    );
}

#[test]
fn requests_beyond_32_at_a_time_get_503() {
    let node = Node::ringfort(2);
    // Requests that arrive together nearly always overlap, but nothing holds them.
    let answered = eventually("a request is refused", || {
        let mut http_clients: Vec<_> = (0..64).map(|_| node.connect()).collect();
        let stopped = Stopped::stop(&node);
        for http_client in &mut http_clients {
            http_client.send(&request("/metrics", &[]));
        }
        drop(stopped);
        let responses = http_clients.into_iter().map(response);
        let (answered, refused): (Vec<_>, Vec<_>) = responses.partition(|it| it.status == 200);
        let refusal = refused.first()?;
        assert_eq!(refusal.status, 503);
        assert!(refusal.body.contains("Too many requests"), "{}", refusal.body);
        Some(answered.len())
    });
    assert!(answered >= 32, "{answered} requests were answered");
}
