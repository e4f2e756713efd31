//! SHUTDOWN FAILOVER: a primary of a cluster that shuts down names, in the stream, the replica that is to take its place.
//!
//! Source: valkey `src/cluster_legacy.c`, `clusterAutoFailoverOnShutdown`, version 9.1.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::propagation::commands::write_command;

use super::{Replica, next_ack};
use crate::data::core::CoreHandle;

/// Milliseconds that replicas have to acknowledge the end of the stream, and that the chosen one has to acknowledge its order.
const ANSWER_MS: u64 = 1_000;

/// To be called while writes are paused, which they must be until the process ends.
pub async fn name_successor(core: &CoreHandle) {
    let replication = Arc::clone(&core.borrow().shared.replication);
    if replication.is_replica() {
        return;
    }
    if replication.online().iter().any(|replica| !replica.takes_successors) {
        crate::notice!(
            "Unable to perform auto failover on shutdown since there are legacy replicas."
        );
        return;
    }
    let end = replication.log.end();
    core.borrow_mut().request_last_acks();
    let has_all = |replica: &Replica| replica.member.is_some() && replica.ack.load(Relaxed) >= end;
    let Some(successor) = wait_for_replica(core, has_all).await else {
        crate::notice!("Unable to find a replica to perform the auto failover on shutdown.");
        return;
    };
    let member = successor.member.expect("asked for");
    crate::notice!("Perform auto failover to replica {member} on shutdown.");
    let mut order = Vec::new();
    let words = [&b"CLUSTER"[..], b"FAILOVER", b"FORCE", b"REPLICAID", member.as_bytes()];
    write_command(&mut order, words.into_iter());
    // The stream is paused, and never goes on.
    replication.log.append_keyless(&order);
    let told = replication.log.end();
    core.borrow_mut().request_last_acks();
    let knows = |replica: &Replica| replica.id == successor.id && replica.ack.load(Relaxed) >= told;
    wait_for_replica(core, knows).await;
}

async fn wait_for_replica(
    core: &CoreHandle,
    is_wanted: impl Fn(&Replica) -> bool,
) -> Option<Arc<Replica>> {
    let replication = Arc::clone(&core.borrow().shared.replication);
    let deadline_ms = ringfort_net::clock::monotonic_us() / 1000 + ANSWER_MS;
    loop {
        // The call first: what happens between the look and the await ends it.
        let acked = next_ack(core, Some(deadline_ms));
        let found = replication.online().into_iter().find(|replica| is_wanted(replica));
        if found.is_some() {
            return found;
        }
        acked?.arrives().await;
    }
}
