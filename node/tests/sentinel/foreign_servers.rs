//! Debian's redis-sentinel monitors Ringfort nodes and promotes a replica when the primary fails.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use crate::common::node::Process;
use crate::common::ports::free_port;
use crate::common::replication::{Server, assert_same_data, wait_for_link};
use crate::common::{Client, Node, Reply, eventually};

struct Sentinel {
    _process: Process,
    address: SocketAddr,
}

impl Sentinel {
    /// Starts a Redis Sentinel that monitors `primary` and considers it down after five seconds.
    /// With less, a busy machine causes a second failover.
    fn watching(primary: &Node) -> Sentinel {
        let (port, file) = (free_port(), primary.directory().join("sentinel.conf"));
        let text = format!(
            "port {port}\nbind 127.0.0.1\ndir {}\nsentinel monitor group 127.0.0.1 {} 1\n\
             sentinel down-after-milliseconds group 5000\nsentinel failover-timeout group 20000\n",
            primary.directory().display(),
            primary.port()
        );
        fs::write(&file, text).expect("write a configuration file");
        let mut command = Command::new("redis-server");
        command.arg(&file).arg("--sentinel");
        let mut process = Process::spawn(command);
        assert!(process.wait_for_log("+monitor master group"), "{}", process.log());
        Sentinel { _process: process, address: ([127, 0, 0, 1], port).into() }
    }

    fn ask(&self, question: &str) -> Reply {
        Client::connect(self.address).run(&format!("SENTINEL {question} group"))
    }

    fn primary_port(&self) -> u16 {
        let address = self.ask("GET-MASTER-ADDR-BY-NAME").texts();
        address[1].parse().expect("a port")
    }
}

/// Waits until the sentinel's reconfiguration transaction has run on the node. Its last commands
/// close all client connections, including the test's.
fn wait_for_reconfiguration(node: &Node) {
    eventually("sentinel has reconfigured a node", || {
        let mut client = Client::try_connect(node.address()).ok()?;
        let info = client.try_call(&["INFO", "commandstats"]).ok()?.text();
        info.contains("cmdstat_exec:calls=").then_some(())
    });
}

/// Regression: REPLICAOF must work inside MULTI, because Sentinel reconfigures a node with one
/// transaction of REPLICAOF, CONFIG REWRITE and CLIENT KILL.
#[test]
fn redis_sentinel_fails_over_and_readmits_the_old_primary() {
    let node = || Server::Ours(2).start().configuration("").node();
    let mut old = node();
    let replicas = [node(), node()];
    for replica in &replicas {
        crate::common::replication::follow(replica, &old);
        wait_for_link(replica);
    }
    old.connect().run("SET before failover");
    assert_same_data(&[&old, &replicas[0], &replicas[1]]);
    let sentinel = Sentinel::watching(&old);
    eventually("sentinel knows both replicas", || {
        (sentinel.ask("REPLICAS").members().len() == 2).then_some(())
    });

    old.signal(9);
    old.wait();
    let new_port = eventually("sentinel names another primary", || {
        Some(sentinel.primary_port()).filter(|port| *port != old.port())
    });
    let [new, other] = match replicas {
        [first, second] if first.port() == new_port => [first, second],
        [first, second] => [second, first],
    };
    assert_eq!(new.port(), new_port);
    wait_for_reconfiguration(&new);
    wait_for_reconfiguration(&other);
    assert_eq!(new.info("role"), "master");
    assert_eq!(new.connect().run("SET after failover"), Reply::ok());
    let follows_new = |node: &Node| {
        eventually("the node replicates the new primary", || {
            // Sentinel may repeat the transaction and close this connection too.
            let mut client = Client::try_connect(node.address()).ok()?;
            let info = client.try_call(&["INFO", "replication"]).ok()?.text();
            let port = format!("master_port:{new_port}\r\n");
            (info.contains(&port) && info.contains("master_link_status:up")).then_some(())
        });
    };
    follows_new(&other);
    assert_same_data(&[&new, &other]);

    old.start_again();
    wait_for_reconfiguration(&old);
    follows_new(&old);
    assert_same_data(&[&new, &other, &old]);
    // The roles are persisted in the configuration files.
    let line = format!("replicaof 127.0.0.1 {new_port}");
    for (node, is_replica) in [(&new, false), (&other, true), (&old, true)] {
        eventually("the configuration is rewritten", || {
            let text = fs::read_to_string(node.directory().join("redis.conf")).expect("read it");
            (text.contains(&line) == is_replica).then_some(())
        });
    }
}
