//! SHUTDOWN FAILOVER: a cluster primary that is shutting down names its successor in the
//! replication stream.
//!
//! Source: valkey `src/cluster_legacy.c`, `clusterAutoFailoverOnShutdown`, version 9.1.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_resp::encode::write_command;
use ringfort_server::Handle;

use crate::ack::request_last_acks;
use crate::publish::append_during_pause;
use crate::{Context, Replica, next_ack};

/// The milliseconds that SHUTDOWN FAILOVER allows for replicas to acknowledge the end of the
/// stream, and again for the successor to acknowledge the failover command.
const ANSWER_MS: u64 = 1_000;

/// For SHUTDOWN FAILOVER, picks a replica that has the whole replication stream and tells it to
/// take over. Gives up if none catches up in time or any runs a version without that command.
/// Writes must stay paused from before this call until the process exits, unless replication is
/// synchronous.
pub async fn name_successor(cx: &Handle<impl Context>) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    if shared.history.is_replica() {
        return;
    }
    if shared.online().iter().any(|replica| !replica.takes_successors) {
        ringfort_server::notice!("No failover before the shutdown: a replica does not support it");
        return;
    }
    let end = shared.history.log.end();
    request_last_acks(&mut *cx.borrow_mut());
    let has_all = |replica: &Replica| {
        let is_eligible = replica.ticket.is_some() || !shared.synchronous.is_member();
        is_eligible && replica.member.is_some() && replica.ack.load(Relaxed) >= end
    };
    let Some(successor) = wait_for_replica(cx, has_all).await else {
        ringfort_server::notice!(
            "No failover before the shutdown: no eligible replica has caught up"
        );
        return;
    };
    let member = successor.member.expect("only cluster members are chosen");
    ringfort_server::event!(
        Role,
        Notice,
        "Asking replica {member} to take over before the shutdown"
    );
    let mut order = Vec::new();
    let words = [&b"CLUSTER"[..], b"FAILOVER", b"FORCE", b"REPLICAID", member.as_bytes()];
    write_command(&mut order, words.into_iter());
    // Append directly, because the stream is paused and will never resume.
    append_during_pause(&mut *cx.borrow_mut(), &order);
    let order_end = shared.history.log.end();
    request_last_acks(&mut *cx.borrow_mut());
    let has_order =
        |replica: &Replica| replica.id == successor.id && replica.ack.load(Relaxed) >= order_end;
    wait_for_replica(cx, has_order).await;
}

async fn wait_for_replica(
    cx: &Handle<impl Context>,
    is_wanted: impl Fn(&Replica) -> bool,
) -> Option<Arc<Replica>> {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let deadline_ms = ringfort_net::clock::monotonic_us() / 1000 + ANSWER_MS;
    loop {
        // Register the wait first, so that an acknowledgement between the check and the await is
        // not missed.
        let acked = next_ack(cx, Some(deadline_ms));
        let found = shared.online().into_iter().find(|replica| is_wanted(replica));
        if found.is_some() {
            return found;
        }
        acked?.arrives().await;
    }
}
