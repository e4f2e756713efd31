//! Nodes of ours and genuine Redis nodes are one cluster, and take over from each other.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use crate::common::client::frame;
use crate::common::cluster::{
    Application, OURS, cluster, is_primary, wait_until_primary, wait_until_replica_of,
    wait_until_settled,
};
use crate::common::replication::{Server, assert_same_data, offset};
use crate::common::{Client, Reply, eventually};

#[test]
fn each_kind_takes_over_from_the_other_when_it_dies() {
    let redis = Server::Redis;
    let mut nodes = cluster(&[OURS, redis, OURS], &[(redis, 0), (OURS, 1), (redis, 2)]);
    let mut application = Application::start(&nodes[2], 1);
    for (old, new) in [(0, 3), (1, 4)] {
        nodes[old].signal(9);
        nodes[old].wait();
        wait_until_primary(&nodes[new]);
        nodes[old].start_again();
        wait_until_replica_of(&nodes[old], &nodes[new]);
        application.wait_for_more();
    }
    application.finds_all_that_was_confirmed();
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    for (primary, replica) in [(3, 0), (4, 1), (2, 5)] {
        assert_same_data(&[&nodes[primary], &nodes[replica]]);
    }
}

/// A replica of Redis takes over only at the very offset that its primary has named. Each WAIT of a client made the stream longer
/// behind that, so the failover timed out, with writes held for as long.
#[test]
fn clients_in_wait_keep_no_failover_from_a_replica_of_redis() {
    let nodes = cluster(&[OURS, OURS], &[(Server::Redis, 0)]);
    let (primary, replica) = (&nodes[0], &nodes[2]);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..12 {
            scope.spawn(|| {
                let mut clients: Vec<Client> = (0..15).map(|_| primary.connect()).collect();
                while !is_over.load(Relaxed) {
                    let wait = frame(&["WAIT", "2", "1"]);
                    // They are cut off when their node becomes a replica.
                    clients.retain_mut(|client| client.try_send(&wait).is_ok());
                    clients.retain_mut(|client| client.try_read().is_ok());
                }
            });
        }
        let before = offset(primary);
        eventually("replicas are asked", || (offset(primary) > before + 100_000).then_some(()));
        let start = Instant::now();
        assert_eq!(replica.connect().run("CLUSTER FAILOVER"), Reply::ok());
        while !is_primary(replica) && start.elapsed() < Duration::from_secs(5) {}
        is_over.store(true, Relaxed);
    });
    assert!(is_primary(replica), "the failover timed out");
}

#[test]
fn each_kind_hands_over_to_the_other_without_losing_a_write() {
    let nodes = cluster(&[OURS, Server::Redis], &[(Server::Redis, 0), (OURS, 1)]);
    let mut application = Application::start(&nodes[0], 0);
    for (old, new) in [(0, 2), (1, 3), (2, 0), (3, 1)] {
        // A primary hands over to those only whom it knows as its replicas.
        wait_until_settled(&nodes.iter().collect::<Vec<_>>());
        let (old, new) = (&nodes[old], &nodes[new]);
        assert_eq!(new.connect().run("CLUSTER FAILOVER"), Reply::ok());
        wait_until_primary(new);
        wait_until_replica_of(old, new);
        application.wait_for_more();
    }
    application.finds_all_that_was_confirmed();
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
}
