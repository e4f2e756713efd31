//! Metrics and the dashboard.

mod dashboard;
mod guards;
mod metrics;

use crate::common::replication::{Server, replica_of};
use crate::common::{Node, Start, eventually};

/// Starts a primary with `min-sync-replicas 1` and one replica, and waits for their quorum.
fn synchronous_pair() -> (Node, Node) {
    let primary = Start::ringfort(1).option("--min-sync-replicas", "1").node();
    let replica = replica_of(&primary, Server::Ours(1));
    eventually("the quorum forms", || (primary.info("quorum_status") == "ok").then_some(()));
    (primary, replica)
}
