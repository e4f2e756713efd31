//! Replaces the nodes of a running deployment one by one, under a writer that must lose nothing.
//!
//! `make test-upgrade` sets `RINGFORT_PREVIOUS` to the previous release. Without it, the nodes start
//! as the binary under test, which makes these tests of a rolling restart.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use crate::common::cluster::{
    Application, fail_over_to, in_cluster_mode, join, wait_until_replica_of, wait_until_settled,
};
use crate::common::node::{READY, ringfort_binary};
use crate::common::replication::{Server, assert_same_data, follow, wait_for_link};
use crate::common::sentinel::{
    GROUP, Settings, wait_for_switch, wait_until_follows, wait_until_met, watch_as,
};
use crate::common::{Client, Node, Reply, Start, eventually};

fn previous_release(start: Start) -> Start {
    let binary = std::env::var_os("RINGFORT_PREVIOUS").map_or_else(ringfort_binary, Into::into);
    start.with_binary(binary)
}

/// Its successor has to read its AOF.
fn data_node(workers: usize) -> Start {
    previous_release(Server::Ours(workers).start()).option("--appendonly", "yes")
}

fn stop(node: &mut Node) {
    node.signal(libc::SIGTERM);
    assert!(node.wait().success(), "{}", node.log());
}

fn upgrade(node: &mut Node, awaited: &str) {
    stop(node);
    node.restart_upgraded(awaited);
}

/// `followed` has the primary of each replica.
fn check_cluster_upgrade(primaries: usize, followed: &[usize], options: &[&str]) {
    let member = |number: usize| {
        let workers = if number == 0 { 4 } else { 1 };
        in_cluster_mode(data_node(workers)).words(options).node()
    };
    let mut nodes: Vec<_> = (0..primaries + followed.len()).map(member).collect();
    join(&nodes, followed);
    let mut application = Application::start(&nodes[0], 0);
    let successor_of = |primary| primaries + followed.iter().position(|it| *it == primary).unwrap();
    for number in (primaries..nodes.len()).chain(0..primaries) {
        if number < primaries {
            fail_over_to(&nodes[successor_of(number)]);
            wait_until_replica_of(&nodes[number], &nodes[successor_of(number)]);
            application.wait_until_served();
        }
        upgrade(&mut nodes[number], READY);
        wait_until_settled(&nodes.iter().collect::<Vec<_>>());
        application.wait_until_served();
    }
    application.assert_confirmed_writes_survive();
    for primary in 0..primaries {
        assert_same_data(&[&nodes[successor_of(primary)], &nodes[primary]]);
    }
}

#[test]
fn a_cluster_loses_no_write() {
    check_cluster_upgrade(3, &[0, 1, 2], &[]);
}

#[test]
fn a_cluster_of_synchronous_shards_loses_no_write() {
    check_cluster_upgrade(2, &[0, 0, 1, 1], &["--min-sync-replicas", "1"]);
}

/// Adds numbers to a set on the primary that the sentinels name.
struct GroupWriter {
    acknowledged: Arc<Mutex<Vec<String>>>,
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl GroupWriter {
    fn start(sentinels: &[Node]) -> GroupWriter {
        let addresses: Vec<_> = sentinels.iter().map(Node::address).collect();
        let acknowledged = Arc::new(Mutex::new(Vec::new()));
        let is_stopped = Arc::new(AtomicBool::new(false));
        let numbers = Arc::clone(&acknowledged);
        let must_stop = Arc::clone(&is_stopped);
        let thread = thread::spawn(move || {
            let mut unsent = (0u64..).map(|number| number.to_string());
            while !must_stop.load(SeqCst) {
                let connect = || addresses.iter().find_map(|it| connect_to_primary(*it));
                let mut client = eventually("a sentinel names a reachable primary", connect);
                for number in unsent.by_ref().take_while(|_| !must_stop.load(SeqCst)) {
                    match client.try_call(&["SADD", "numbers", &number]) {
                        Ok(Reply::Integer(1)) => numbers.lock().unwrap().push(number),
                        _ => break,
                    }
                }
            }
        });
        GroupWriter { acknowledged, is_stopped, thread }
    }

    fn wait_for_more(&self) {
        let count = || self.acknowledged.lock().unwrap().len();
        let before = count();
        eventually("the writer continues", || (count() > before + 100).then_some(()));
    }

    /// Returns the acknowledged numbers.
    fn stop(self) -> Vec<String> {
        self.is_stopped.store(true, SeqCst);
        self.thread.join().unwrap();
        std::mem::take(&mut self.acknowledged.lock().unwrap())
    }
}

fn connect_to_primary(sentinel: SocketAddr) -> Option<Client> {
    let mut client = Client::try_connect(sentinel).ok()?;
    let reply = client.try_call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", GROUP]).ok()?;
    Client::try_connect(reply.texts().join(":").parse().ok()?).ok()
}

#[test]
fn a_sentinel_group_loses_no_write() {
    let mut nodes =
        [4, 1, 2].map(|it| data_node(it).configuration("").keeping_configuration().node());
    for replica in &nodes[1..] {
        follow(replica, &nodes[0]);
        wait_for_link(replica);
        assert_eq!(replica.connect().run("CONFIG REWRITE"), Reply::ok());
    }
    let old_port = nodes[0].port();
    let settings = Settings::with_quorum(2);
    let watch = |_| watch_as(previous_release(Start::ringfort(1)), old_port, &settings);
    let mut sentinels = [(); 3].map(watch);
    wait_until_met(&sentinels.each_ref(), 2);
    let writer = GroupWriter::start(&sentinels);

    for replica in &mut nodes[1..] {
        upgrade(replica, READY);
        wait_for_link(replica);
        writer.wait_for_more();
    }
    // The failover happens while the sentinels are of both releases.
    let monitors = format!("+monitor master {GROUP}");
    upgrade(&mut sentinels[0], &monitors);
    stop(&mut nodes[0]);
    let port = wait_for_switch(&sentinels.each_ref(), old_port);
    // The old primary accepts writes until a sentinel has reconfigured it.
    writer.wait_for_more();
    nodes[0].restart_upgraded(READY);
    for replica in nodes.iter().filter(|node| node.port() != port) {
        wait_until_follows(replica, port);
    }
    for sentinel in &mut sentinels[1..] {
        upgrade(sentinel, &monitors);
        writer.wait_for_more();
    }
    wait_until_met(&sentinels.each_ref(), 2);

    let acknowledged = writer.stop();
    nodes.sort_by_key(|node| node.port() != port);
    let stored = BTreeSet::from_iter(nodes[0].connect().run("SMEMBERS numbers").texts());
    let lost: Vec<_> = acknowledged.iter().filter(|number| !stored.contains(*number)).collect();
    assert!(lost.is_empty(), "lost {lost:?}");
    assert_same_data(&nodes.each_ref());
}
