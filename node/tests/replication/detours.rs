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

/// Starts a Redis Stack whose stream has the uncertain write, and its replica. A full sync that the
/// replica asks for has the snapshot `later`.
fn stuck_replica(later: Vec<u8>) -> (FakePrimary, Node) {
    let primary = FakePrimary::start(move |number, (replid, _)| {
        MockPsyncReply::KeepOpen(match (number, replid.as_str()) {
            (1, _) => [counted(&snapshot()), document(), frames(&[UNCERTAIN])].concat(),
            (_, "?") => counted(&later),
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
    let mut later = snapshot();
    later.splice(11..11, *b"\x00\x05later\x04data");
    let (primary, replica) = stuck_replica(later);
    eventually("the replica has the later snapshot", || {
        (replica.connect().run("GET later") == Reply::bulk("data")).then_some(())
    });
    assert_eq!(primary.asked().iter().filter(|(replid, _)| replid == "?").count(), 1);
}

#[test]
fn a_replica_that_rejects_the_snapshot_keeps_its_data_and_offset() {
    let mut later = snapshot();
    later[..9].copy_from_slice(b"REDIS0099");
    let (primary, replica) = stuck_replica(later);
    let detour = eventually("the replica asks for a full sync", || {
        primary.asked().iter().position(|(replid, _)| replid == "?")
    });
    let next_byte = OFFSET + document().len() as i64 + 1;
    assert_eq!(primary.wait_for_psync(detour + 2), (REPLID.to_owned(), next_byte));
    assert_eq!(replica.connect().run("JSON.GET k"), Reply::bulk("1"));
}
