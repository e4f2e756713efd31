//! Reads on the primary are linearizable.

use super::shard::{
    assert_error, assert_keys, field, lock_out_members, member, pair, run_when_served, shard_of,
    submit, trio, wait_for_status, with_member_user, write_keys,
};
use crate::common::append_only::{kill, run_all};
use crate::common::long_running::{kill_script, start_delaying_script};
use crate::common::replication::{Stopped, config_set, offset, promote};
use crate::common::{Reply, eventually};

#[test]
fn a_primary_without_a_quorum_serves_reads_only_if_they_may_be_stale() {
    let [primary, mut replica] = pair();
    write_keys(&primary, "kept");
    kill(&mut replica);
    wait_for_status(&primary, "no-quorum");
    let mut client = primary.connect();
    assert_error(&client.run("GET {b}0"), "NOREPLICAS");
    assert!(client.try_read().is_err(), "the client must look for another primary");
    config_set(&primary, "quorum-allow-stale-reads", "yes");
    assert_keys(&primary, "kept");
}

#[test]
fn a_frozen_primary_does_not_answer_reads_that_arrive_after_its_replacement() {
    let [old, new, _other] = trio();
    let mut readers = [(); 8].map(|()| old.connect());
    readers.iter_mut().for_each(|reader| run_all(reader, &["SET key old"]));
    let frozen = Stopped::stop(&old);
    promote(&new);
    assert_eq!(run_when_served(&new, "SET key new"), Reply::ok());
    readers.iter_mut().for_each(|reader| reader.send_command(&["GET", "key"]));
    drop(frozen);
    for mut reader in readers {
        assert_ne!(reader.try_read().ok(), Some(Reply::bulk("old")));
    }
}

#[test]
fn reads_under_a_lease_write_nothing_to_the_log_and_continue_during_a_pause() {
    let start = |workers| member(workers).option("--repl-ping-replica-period", "3600");
    let [primary, _replica] = shard_of([4, 1].map(start));
    write_keys(&primary, "kept");
    eventually("a read needs no acknowledgement", || {
        let before = offset(&primary);
        assert_keys(&primary, "kept");
        (offset(&primary) == before).then_some(())
    });
    run_all(&mut primary.connect(), &["CLIENT PAUSE 3600000 WRITE"]);
    assert_keys(&primary, "kept");
}

#[test]
fn a_primary_that_gets_no_lease_confirms_its_reads_through_the_log() {
    let start =
        |workers| with_member_user(member(workers)).option("--repl-ping-replica-period", "3600");
    let [primary, replica] = shard_of([4, 1].map(start));
    write_keys(&primary, "kept");
    lock_out_members(&replica);
    eventually("a read asks for an acknowledgement", || {
        let before = offset(&primary);
        assert_keys(&primary, "kept");
        (offset(&primary) > before).then_some(())
    });
    assert_eq!(field(&primary, "quorum_status"), "ok");
}

/// Regression: a client that checks ROLE in its transaction took a replica's data for a primary's.
#[test]
fn a_transaction_fails_if_its_replica_becomes_a_candidate() {
    let [_primary, replica, _other] = trio();
    let _script = start_delaying_script(&replica, &["key"]);
    let mut reader = replica.connect();
    // With DBSIZE it waits after its admission. One on keys alone is admitted again after its wait.
    submit(&replica, &mut reader, &["MULTI", "ROLE", "GET key", "DBSIZE", "EXEC"]);
    let mut admin = replica.connect();
    admin.send_command(&["REPLICAOF", "NO", "ONE"]);
    eventually("the node is nominated", || (field(&replica, "role") == "master").then_some(()));
    kill_script(&replica);
    let [.., result] = [(); 5].map(|()| reader.read());
    assert_error(&result, "UNCOMMITTED");
}
