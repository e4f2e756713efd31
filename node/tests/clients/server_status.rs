//! What client libraries and operators ask about a server: its zone, its modules and its pauses.

use crate::common::proxy::proxy_for_servers;
use crate::common::replication::config_set;
use crate::common::{Node, Reply};

#[test]
fn node_and_proxy_report_their_zone_and_modules() {
    let node = Node::ringfort(2);
    let proxy = proxy_for_servers(&[&node], &[]);
    for server in [&node, &proxy] {
        let mut client = server.connect();
        let modules = client.run("MODULE LIST");
        let names: Vec<_> = modules.members().iter().map(|it| it.field("name").text()).collect();
        assert_eq!(names, ["ReJSON", "bf", "search"]);
        assert_eq!(server.info("availability_zone"), "");
        assert!(!client.run("HELLO").to_string().contains("availability_zone"));
        config_set(server, "availability-zone", "eu-1a");
        assert_eq!(server.info("availability_zone"), "eu-1a");
        assert_eq!(client.run("HELLO 3").field("availability_zone").text(), "eu-1a");
    }
}

#[test]
fn info_describes_a_pause() {
    let node = Node::ringfort(2);
    let pause = || ["paused_reason", "paused_actions"].map(|field| node.info(field));
    assert_eq!(node.connect().run("CLIENT PAUSE 600000 WRITE"), Reply::ok());
    assert_eq!(pause(), ["client_pause", "write"]);
    let left_ms: u64 = node.info("paused_timeout_milliseconds").parse().unwrap();
    assert!((1..=600_000).contains(&left_ms), "{left_ms}");
    assert_eq!(node.connect().run("CLIENT UNPAUSE"), Reply::ok());
    assert_eq!(pause(), ["none", "none"]);
}
