//! `maxmemory` as a percentage of the container's memory limit or of the machine's RAM.

use crate::common::check::CheckDirectory;
use crate::common::http::Metrics;
use crate::common::{Node, Reply, Start, eventually};

fn info(node: &Node, field: &str) -> u64 {
    node.info(field).parse().unwrap()
}

fn available_bytes(node: &Node) -> u64 {
    match (info(node, "container_memory_limit"), info(node, "total_system_memory")) {
        (0, ram) => ram,
        (limit, ram) => limit.min(ram),
    }
}

#[track_caller]
fn assert_percent(node: &Node, percent: u64) {
    let bytes = available_bytes(node) * percent / 100;
    assert_eq!(node.connect().run("CONFIG GET maxmemory").texts()[1], bytes.to_string());
    assert_eq!(info(node, "maxmemory"), bytes);
}

#[test]
fn a_percentage_is_shown_in_bytes_and_rewritten_as_a_percentage() {
    assert_percent(&Start::ringfort(1).option("--maxmemory", "50%").node(), 50);

    let node = Start::ringfort(4).configuration("maxmemory 75%\n").node();
    assert_percent(&node, 75);
    let mut client = node.connect();
    for (value, percent) in [("40%", Some(40)), ("64mb", None), ("30%", Some(30))] {
        assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", value]), Reply::ok());
        assert_eq!(client.run("CONFIG REWRITE"), Reply::ok());
        let file = std::fs::read_to_string(node.info("config_file")).unwrap();
        let lines: Vec<_> = file.lines().filter(|line| line.starts_with("maxmemory ")).collect();
        assert_eq!(lines, [format!("maxmemory {value}")]);
        if let Some(percent) = percent {
            assert_percent(&node, percent);
        }
    }
    assert!(client.run("CONFIG SET maxmemory 101%").error().ends_with("less or equal to 100"));
    assert_percent(&node, 30);
}

#[test]
fn maxmemory_clients_is_a_share_of_the_resulting_bytes() {
    let node =
        Start::ringfort(1).option("--maxmemory", "1%").option("--maxmemory-clients", "1%").node();
    let limit = (available_bytes(&node) / 10_000).max(128 << 10) as usize;
    let mut client = node.connect();
    // An incomplete command stays in the input buffer. The write fails if eviction comes first.
    client.send(format!("*2\r\n$4\r\nECHO\r\n${}\r\n", 2 * limit + 1).as_bytes());
    let _ = client.try_send(&vec![b'x'; 2 * limit]);
    eventually("the client is evicted", || (info(&node, "evicted_clients") == 1).then_some(()));
}

#[test]
fn config_set_warns_if_maxmemory_does_not_fit() {
    let mut node = Start::ringfort(1).option("--maxmemory", "50%").node();
    assert!(!node.log().contains("maxmemory"), "{}", node.log());
    assert_eq!(node.connect().run("CONFIG SET maxmemory 95%"), Reply::ok());
    assert!(node.wait_for_log("does not fit in"));
    Start::ringfort(1).option("--maxmemory", "95%").node_after_log_line("does not fit in");
}

#[test]
fn the_container_limit_is_a_metric() {
    let node = Node::ringfort(1);
    let metrics = Metrics::of(&node);
    let name = "ringfort_container_memory_limit_bytes";
    assert!(metrics.has(name));
    assert_eq!(metrics.sum(name), info(&node, "container_memory_limit") as f64);
}

#[test]
fn check_accepts_a_percentage() {
    let desk = CheckDirectory::new();
    desk.check("node.conf", "maxmemory 75%\n").is(0, &["75% of the available memory"]);
    desk.check("node.conf", "maxmemory 175%\n").is(1, &["less or equal to 100"]);
}
