//! Three Ringfort sentinels replace a primary that is killed, suspended or partitioned, and
//! reconfigure it as a replica when it returns.

use std::io::ErrorKind;

use crate::common::relay::PausableRelay;
use crate::common::replication::{Server, Stopped, config_set, follow, follow_port, wait_for_link};
use crate::common::sentinel::{
    GROUP, Settings, group, wait_for_switch, wait_until_follows, wait_until_met,
    wait_until_writable, watch,
};
use crate::common::{Client, Node, Reply, eventually};

const OURS: Server = Server::Ours(2);

fn sentinels(port: u16, replicas: usize) -> [Node; 3] {
    let sentinels = [0; 3].map(|_| watch(OURS, port, &Settings::with_quorum(2)));
    wait_until_met(&sentinels.iter().collect::<Vec<_>>(), replicas);
    sentinels
}

/// Waits until the sentinels have replaced the primary on `old_port`. Asserts that exactly one of
/// `nodes` is then the primary, and that the other two replicate it.
fn assert_one_primary(nodes: [&Node; 3], sentinels: &[Node; 3], old_port: u16) {
    let port = wait_for_switch(&sentinels.iter().collect::<Vec<_>>(), old_port);
    for node in nodes {
        match node.port() == port {
            true => wait_until_writable(node),
            false => wait_until_follows(node, port),
        }
    }
    let primaries = nodes.iter().filter(|node| node.info("role") == "master");
    assert_eq!(primaries.map(|node| node.port()).collect::<Vec<_>>(), [port]);
}

#[test]
fn a_primary_that_was_killed_comes_back_as_a_replica() {
    let [mut old, one, other] = group(OURS);
    let sentinels = sentinels(old.port(), 2);
    old.signal(9);
    old.wait();
    let port = wait_for_switch(&sentinels.iter().collect::<Vec<_>>(), old.port());
    let new = if one.port() == port { &one } else { &other };
    wait_until_writable(new);
    old.start_again();
    assert_one_primary([&old, &one, &other], &sentinels, old.port());
}

#[test]
fn a_primary_that_was_stopped_comes_back_as_a_replica() {
    let [old, one, other] = group(OURS);
    let sentinels = sentinels(old.port(), 2);
    let stopped = Stopped::stop(&old);
    wait_for_switch(&sentinels.iter().collect::<Vec<_>>(), old.port());
    drop(stopped);
    assert_one_primary([&old, &one, &other], &sentinels, old.port());
}

/// A primary that is cut off from its replicas and sentinels rejects writes through
/// `min-replicas-to-write`, and rejoins as a replica. Its clients can still reach it, and their
/// writes would be lost.
#[test]
fn partitioned_primary_rejects_writes_and_rejoins_as_a_replica() {
    let old = OURS.start().configuration("").node();
    let valve = PausableRelay::to(old.port());
    let replicas = [0; 2].map(|_| {
        let replica = OURS.start().configuration("").node();
        follow_port(&replica, valve.port());
        wait_for_link(&replica);
        replica
    });
    config_set(&old, "min-replicas-to-write", "1");
    config_set(&old, "min-replicas-max-lag", "2");
    let mut client = old.connect();
    eventually("a replica has acknowledged", || {
        (client.run("SET key before") == Reply::ok()).then_some(())
    });
    let sentinels = sentinels(valve.port(), 2);

    valve.set_shut(true);
    eventually("the partitioned primary rejects writes", || {
        let reply = client.run("SET key during");
        reply.is_error().then(|| assert!(reply.error().starts_with("NOREPLICAS"), "{reply:?}"))
    });
    let port = wait_for_switch(&sentinels.iter().collect::<Vec<_>>(), valve.port());
    let new = replicas.iter().find(|replica| replica.port() == port).expect("a replica");
    wait_until_writable(new);
    assert!(client.run("SET key during").is_error());

    valve.set_shut(false);
    let [one, other] = &replicas;
    assert_one_primary([&old, one, other], &sentinels, valve.port());
}

/// Asserts that `command` succeeds without hanging. Retries on a new connection, because sentinels
/// close existing ones.
fn assert_answers(node: &Node, command: &[&str]) {
    eventually("a client is answered", || {
        let answer = Client::try_connect(node.address()).ok()?.try_call(command);
        let hangs = answer.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        assert!(!hangs, "{command:?} hangs");
        answer.ok().filter(|reply| !reply.is_error())
    });
}

/// Regression: a coordinated failover pauses the old primary's clients until it is a replica. The
/// sentinel must send the unpause before closing its connection, or the clients wait until the
/// failover timeout.
#[test]
fn repeated_coordinated_failovers_leave_no_client_paused() {
    let nodes = [0; 2].map(|_| OURS.start().configuration("").node());
    follow(&nodes[1], &nodes[0]);
    wait_for_link(&nodes[1]);
    let sentinels = sentinels(nodes[0].port(), 1);
    for (old, new) in [(0, 1), (1, 0), (0, 1)] {
        let [old, new] = [old, new].map(|at: usize| &nodes[at]);
        eventually("the coordinated failover starts", || {
            let reply =
                sentinels[0].connect().run(&format!("SENTINEL FAILOVER {GROUP} COORDINATED"));
            (reply == Reply::ok()).then_some(())
        });
        let port = wait_for_switch(&sentinels.iter().collect::<Vec<_>>(), old.port());
        assert_eq!(port, new.port());
        assert_answers(old, &["PUBLISH", "channel", "message"]);
        assert_answers(new, &["PUBLISH", "channel", "message"]);
        assert_answers(new, &["SET", "key", "value"]);
    }
}

/// Regression: a primary that is out of memory takes the transactions by which sentinels change its
/// role. It used to refuse a coordinated failover, and to stay a primary after a forced one.
#[test]
fn a_primary_that_is_out_of_memory_is_replaced_and_demoted() {
    for mode in ["COORDINATED", ""] {
        let [old, new] = [0; 2].map(|_| Server::Ours(4).start().configuration("").node());
        follow(&new, &old);
        wait_for_link(&new);
        let sentinels = sentinels(old.port(), 1);
        config_set(&old, "maxmemory", "1");
        assert!(old.connect().run("SET key value").error().starts_with("OOM"));
        eventually("the failover starts", || {
            let command = format!("SENTINEL FAILOVER {GROUP} {mode}");
            (sentinels[0].connect().run(command.trim_end()) == Reply::ok()).then_some(())
        });
        assert_eq!(wait_for_switch(&sentinels.iter().collect::<Vec<_>>(), old.port()), new.port());
        wait_until_follows(&old, new.port());
    }
}
