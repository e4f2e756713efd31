//! The `io-backend` directive: a node runs on epoll where io_uring is unavailable.

use std::ops::{Range, RangeInclusive};

use ringfort_tls::testing::CertificateDirectory;

use crate::common::append_only::{assert_survives_a_kill, rewrite};
use crate::common::http::Metrics;
use crate::common::preload::compiled;
use crate::common::replication::{
    assert_same_data, follow, number, wait_for_link, wait_until_caught_up,
};
use crate::common::sentinel::{self, Settings};
use crate::common::{Node, Reply, Start};

// System calls added since Linux 5.1 have the same numbers on all architectures.
const SETUP: u32 = 425;
const ENTER: u32 = 426;
const REGISTER: u32 = 427;
const IO_URING: RangeInclusive<u32> = SETUP..=REGISTER;
/// Linux 4.19 to 5.0 added no system calls on x86-64.
const NEWER_THAN_LINUX_4_18: RangeInclusive<u32> = 424..=1023;

const EPERM: i32 = 1;
const ENOSYS: i32 = 38;
const KILL: i32 = 0;

/// Configures a server with `io-backend` under a seccomp filter that answers the system calls in
/// `blocked` with `errno`.
fn sandboxed(start: Start, backend: &str, blocked: RangeInclusive<u32>, errno: i32) -> Start {
    let sandbox = compiled("process/sandbox.c", "", &[]);
    let [first, last] = [blocked.start(), blocked.end()].map(u32::to_string);
    start.through(&[&sandbox, &first, &last, &errno.to_string()]).option("--io-backend", backend)
}

#[track_caller]
fn assert_backend(node: &Node, backend: &str) {
    assert_eq!(node.info("multiplexing_api"), backend);
    let metric = format!("ringfort_io_backend_info{{backend=\"{backend}\"}}");
    assert_eq!(Metrics::of(node).sum(&metric), 1.0);
}

/// Returns the lines of the node's log that mention io_uring.
fn io_uring_lines(node: &Node) -> Vec<String> {
    node.log().lines().filter(|line| line.contains("io_uring")).map(str::to_owned).collect()
}

#[test]
fn auto_prefers_io_uring() {
    let node = Start::ringfort(2).option("--io-backend", "auto").node();
    assert_backend(&node, "io_uring");
    assert_eq!(io_uring_lines(&node), [""; 0]);
    assert!(matches!(node.connect().run("CONFIG SET io-backend epoll"), Reply::Error(_)));
}

#[test]
fn auto_falls_back_if_any_io_uring_call_is_blocked_and_logs_the_remedy_once() {
    let cases = [
        (IO_URING, EPERM),
        (IO_URING, ENOSYS),
        (ENTER..=ENTER, EPERM),
        (REGISTER..=REGISTER, EPERM),
    ];
    for (blocked, errno) in cases {
        let node = sandboxed(Start::ringfort(4), "auto", blocked, errno).node();
        assert_backend(&node, "epoll");
        assert_eq!(node.connect().run("SAVE"), Reply::ok());
        let [line] = &io_uring_lines(&node)[..] else { panic!("{}", node.log()) };
        assert!(line.contains("Using epoll") && line.contains("seccomp.json"), "{line}");
    }
}

#[test]
fn explicit_io_uring_fails_where_it_is_blocked() {
    let (status, log) = sandboxed(Start::ringfort(2), "io_uring", IO_URING, EPERM).refused();
    assert_eq!(status.code(), Some(1));
    assert!(log.contains("not permitted to use it") && log.contains("seccomp.json"), "{log}");
}

#[test]
fn explicit_epoll_makes_no_io_uring_call() {
    let node = sandboxed(Start::ringfort(2), "epoll", IO_URING, KILL).node();
    assert_backend(&node, "epoll");
    assert_eq!(node.connect().run("SAVE"), Reply::ok());
    assert_eq!(io_uring_lines(&node), [""; 0]);
}

/// Regression: a client's connection, on any worker, closes only after the node has stopped
/// listening.
#[test]
fn a_node_refuses_connections_once_shutdown_has_closed_one() {
    for _ in 0..5 {
        let mut node = Start::ringfort(4).option("--io-backend", "epoll").node();
        let [_first, _second, mut client] = [(); 3].map(|()| node.connect());
        client.send_command(&["SHUTDOWN", "NOSAVE"]);
        assert_eq!(client.read_to_close(), b"");
        assert!(node.try_connect().is_err());
        assert!(node.wait().success());
    }
}

fn on_old_kernel(start: Start) -> Start {
    sandboxed(start, "auto", NEWER_THAN_LINUX_4_18, ENOSYS)
}

#[test]
fn a_full_cache_replicates_and_persists_over_tls_with_the_calls_of_linux_4_18() {
    let certificates = CertificateDirectory::create();
    let start = on_old_kernel(Start::ringfort(4).with_tls(&certificates));
    let start = start.option("--repl-diskless-sync-delay", "0");
    let cache = ["--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru", "--appendonly", "yes"];
    let mut primary = start.clone().words(&cache).node();
    let fill = |keys: Range<usize>| {
        let mut client = primary.connect();
        keys.for_each(|key| assert!(!client.run(&format!("SETRANGE {key} 20000 x")).is_error()));
    };
    fill(0..500);
    let replica = start.node();
    follow(&replica, &primary);
    fill(500..700);
    wait_for_link(&replica);
    assert_eq!(rewrite(&mut primary.connect()), "ok");
    assert!(number(&primary, "evicted_keys") > 0);
    assert_eq!(primary.connect().run("CONFIG SET maxmemory 0"), Reply::ok());
    wait_until_caught_up(&primary, &replica);
    assert_same_data(&[&primary, &replica]);
    assert_eq!(replica.info("multiplexing_api"), "epoll");
    assert_survives_a_kill(&mut primary);
}

#[test]
fn proxy_sentinel_and_cluster_node_run_with_the_calls_of_linux_4_18() {
    let node = on_old_kernel(Start::ringfort(1)).node();
    let proxy = on_old_kernel(Start::proxy(&[format!("server {}", node.address())])).node();
    assert_eq!(proxy.connect().run("SET key value"), Reply::ok());
    let settings = Settings::with_quorum(1);
    let watcher = sentinel::watch_as(on_old_kernel(Start::ringfort(1)), node.port(), &settings);
    assert_eq!(sentinel::primary_port(&watcher), node.port());
    let member = on_old_kernel(Start::ringfort(2)).option("--cluster-enabled", "yes").node();
    assert_eq!(member.connect().run("CLUSTER ADDSLOTSRANGE 0 16383"), Reply::ok());
    for server in [&node, &proxy, &watcher, &member] {
        assert_backend(server, "epoll");
    }
}
