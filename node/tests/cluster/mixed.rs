//! Ringfort and Redis nodes form one cluster and fail over to each other.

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
fn automatic_failover_works_between_ringfort_and_redis() {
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
    application.assert_confirmed_writes_survive();
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
    for (primary, replica) in [(3, 0), (4, 1), (2, 5)] {
        assert_same_data(&[&nodes[primary], &nodes[replica]]);
    }
}

/// Regression: WAIT must not append acknowledgement requests to the replication stream during a
/// manual failover. A Redis replica takes over only at exactly the offset that its primary
/// announced, so the failover would time out with writes paused.
#[test]
fn wait_does_not_block_failover_to_a_redis_replica() {
    let nodes = cluster(&[OURS, OURS], &[(Server::Redis, 0)]);
    let (primary, replica) = (&nodes[0], &nodes[2]);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..12 {
            scope.spawn(|| {
                let mut clients: Vec<Client> = (0..15).map(|_| primary.connect()).collect();
                while !is_over.load(Relaxed) {
                    let wait = frame(&["WAIT", "2", "1"]);
                    // The clients are disconnected when their node becomes a replica.
                    clients.retain_mut(|client| client.try_send(&wait).is_ok());
                    clients.retain_mut(|client| client.try_read().is_ok());
                }
            });
        }
        let before = offset(primary);
        eventually("WAIT requests acknowledgements from the replica", || {
            (offset(primary) > before + 100_000).then_some(())
        });
        let start = Instant::now();
        assert_eq!(replica.connect().run("CLUSTER FAILOVER"), Reply::ok());
        while !is_primary(replica) && start.elapsed() < Duration::from_secs(5) {}
        is_over.store(true, Relaxed);
    });
    assert!(is_primary(replica), "the failover timed out");
}

#[test]
fn manual_failover_between_ringfort_and_redis_loses_no_write() {
    let nodes = cluster(&[OURS, Server::Redis], &[(Server::Redis, 0), (OURS, 1)]);
    let mut application = Application::start(&nodes[0], 0);
    for (old, new) in [(0, 2), (1, 3), (2, 0), (3, 1)] {
        // A primary hands over only to a node that it knows as its replica.
        wait_until_settled(&nodes.iter().collect::<Vec<_>>());
        let (old, new) = (&nodes[old], &nodes[new]);
        assert_eq!(new.connect().run("CLUSTER FAILOVER"), Reply::ok());
        wait_until_primary(new);
        wait_until_replica_of(old, new);
        application.wait_for_more();
    }
    application.assert_confirmed_writes_survive();
    wait_until_settled(&nodes.iter().collect::<Vec<_>>());
}
