//! A replica asks for a full sync to get past a command that it cannot apply.

use super::redis_stack::frames;
use crate::common::fake_primary::{FakePrimary, MockPsyncReply, OFFSET, REPLID, counted, snapshot};
use crate::common::replication::{Server, follow_port};
use crate::common::{Node, Reply, eventually};

/// A write whose result differs between the releases of Redis Stack.
const UNCERTAIN: &str = "JSON.DEL k $[?(@>0)]";

fn document() -> Vec<u8> {
    frames(&["JSON.SET k $ 1"])
}

fn snapshot_with_key() -> Vec<u8> {
    let mut later = snapshot();
    later.splice(11..11, *b"\x00\x05later\x04data");
    later
}

fn unknown_snapshot() -> Vec<u8> {
    let mut later = snapshot();
    later[..9].copy_from_slice(b"REDIS0099");
    later
}

fn wait_for_key(replica: &Node) {
    eventually("the replica has the later snapshot", || {
        (replica.connect().run("GET later") == Reply::bulk("data")).then_some(())
    });
}

/// Waits for the first forced resync, and returns its index among the PSYNC requests.
fn wait_for_detour(primary: &FakePrimary) -> usize {
    eventually("the replica asks for a full sync", || {
        primary.asked().iter().position(|(replid, _)| replid == "?")
    })
}

/// Starts a Redis Stack whose stream has the uncertain write, and its replica. The first full sync
/// that the replica asks for has the snapshot `later`, and any other a valid one.
fn stuck_replica(later: Vec<u8>) -> (FakePrimary, Node) {
    let mut later = Some(later);
    let primary = FakePrimary::start(move |number, (replid, _)| {
        MockPsyncReply::KeepOpen(match (number, replid.as_str()) {
            (1, _) => [counted(&snapshot()), document(), frames(&[UNCERTAIN])].concat(),
            (_, "?") => counted(&later.take().unwrap_or_else(snapshot_with_key)),
            _ => [b"+CONTINUE\r\n".to_vec(), frames(&[UNCERTAIN])].concat(),
        })
    });
    primary.become_redis("7.4.0");
    let replica = Server::Ours(2).node();
    follow_port(&replica, primary.port);
    (primary, replica)
}

/// Regression: the replica recovers without an operator.
#[test]
fn a_full_sync_bypasses_a_write_that_keeps_failing() {
    let (primary, replica) = stuck_replica(snapshot_with_key());
    wait_for_key(&replica);
    assert_eq!(primary.asked().iter().filter(|(replid, _)| replid == "?").count(), 1);
}

#[test]
fn a_replica_that_rejects_the_snapshot_keeps_its_data_and_offset() {
    let (primary, replica) = stuck_replica(unknown_snapshot());
    let detour = wait_for_detour(&primary);
    let next_byte = OFFSET + document().len() as i64 + 1;
    assert_eq!(primary.wait_for_psync(detour + 2), (REPLID.to_owned(), next_byte));
    assert_eq!(replica.connect().run("JSON.GET k"), Reply::bulk("1"));
}

/// Regression: an operator who has deleted the rejected key need not wait for the next attempt.
#[test]
fn repeating_replicaof_retries_a_rejected_snapshot() {
    let (primary, replica) = stuck_replica(unknown_snapshot());
    let detour = wait_for_detour(&primary);
    primary.wait_for_psync(detour + 2);
    follow_port(&replica, primary.port);
    wait_for_key(&replica);
}
