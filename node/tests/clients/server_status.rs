//! What client libraries and operators ask about a server: its version, zone, modules and pauses.

use crate::common::proxy::proxy_for_servers;
use crate::common::replication::{Server, Stopped, config_set, replica_of};
use crate::common::sentinel::{Settings, watch_as};
use crate::common::{Node, Reply, Start, eventually};

#[test]
fn node_and_proxy_report_their_zone_and_modules() {
    let node = Node::ringfort(2);
    let proxy = proxy_for_servers(&[&node], &[]);
    for server in [&node, &proxy] {
        let mut client = server.connect();
        let modules = client.run("MODULE LIST");
        let names: Vec<_> = modules.members().iter().map(|it| it.field("name").text()).collect();
        assert_eq!(names, ["ReJSON", "bf", "search", "timeseries"]);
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

#[test]
fn all_roles_report_the_configured_version_but_files_do_not() {
    const LINE: &str = "reported-redis-version 8.2.1";
    let node = Start::ringfort(2).option("--reported-redis-version", "8.2.1").node();
    let proxy = Start::proxy(&[format!("server {}", node.address())]);
    let proxy = proxy.option("--reported-redis-version", "8.2.1").node();
    let settings = Settings { lines: LINE.into(), ..Settings::with_quorum(1) };
    let sentinel = watch_as(Start::ringfort(1), node.port(), &settings);
    for server in [&node, &proxy, &sentinel] {
        assert_eq!(server.info("redis_version"), "8.2.1");
        assert_eq!(server.connect().run("HELLO 3").field("version").text(), "8.2.1");
    }
    let mut client = node.connect();
    let number = client.call(&["EVAL", "return redis.REDIS_VERSION_NUM", "0"]);
    assert_eq!(number, Reply::Integer(0x08_02_01));

    // Readers of the file choose a dialect by this field.
    const FIELD: &[u8] = b"redis-ver\x057.4.0";
    assert_eq!(client.run("SAVE"), Reply::ok());
    let file = std::fs::read(node.directory().join("dump.rdb")).unwrap();
    assert!(file.windows(FIELD.len()).any(|bytes| bytes == FIELD));
}

#[test]
fn info_names_a_failover_or_shutdown_that_waits_for_a_replica_as_the_reason_of_a_pause() {
    for (command, reason) in
        [("FAILOVER", "failover_in_progress"), ("SHUTDOWN", "shutdown_in_progress")]
    {
        let primary = Start::ringfort(2).option("--shutdown-timeout", "600").node();
        config_set(&primary, "repl-diskless-sync-delay", "0");
        let replica = replica_of(&primary, Server::Ours(1));
        eventually("the replica is online", || {
            primary.info("slave0").contains("state=online").then_some(())
        });
        let _stopped = Stopped::stop(&replica);
        let mut client = primary.connect();
        assert_eq!(client.run("SET key value"), Reply::ok());
        client.send_command(&[command]);
        eventually(reason, || (primary.info("paused_reason") == reason).then_some(()));
        assert_eq!(primary.info("paused_actions"), "write");
        // Once the replica resumed, the primary would finish its shutdown and fail the test.
        drop(primary);
    }
}
