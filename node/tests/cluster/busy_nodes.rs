//! Elections and slot handovers beside long scripts.

use crate::common::append_only::run_all;
use crate::common::cluster::{
    OURS, address, begin_move, cluster, fail_over_to, is_primary, outcome, wait_until_replica_of,
};
use crate::common::long_running::{HeldScript, start_endless_script};
use crate::common::replication::{Server, config_set, wait_until_caught_up};
use crate::common::{Reply, eventually};

const BUSY: Server = Server::Ours(4);

/// The slot of the hash tag `{b}`, which the first of up to three primaries has.
const SLOT_B: u16 = 3300;

/// Regression: the winner's promotion waited for its script, and the shard stayed down.
#[test]
fn a_shard_recovers_although_its_replica_runs_an_endless_script() {
    let mut nodes = cluster(&[OURS; 3], &[(BUSY, 0)]);
    let replica = nodes.pop().expect("a replica");
    run_all(&mut nodes[0].connect(), &["SET {b}key 1"]);
    wait_until_caught_up(&nodes[0], &replica);
    config_set(&replica, "busy-reply-threshold", "0");
    let _script = start_endless_script(&replica, &[]);
    drop(nodes.remove(0));
    eventually("the replica takes over", || is_primary(&replica).then_some(()));
    let mut client = replica.connect();
    eventually("it accepts writes", || {
        (client.run("INCR {b}key") == Reply::Integer(2)).then_some(())
    });
}

/// Regression: as above, for a planned failover.
#[test]
fn a_failover_completes_beside_endless_scripts() {
    let nodes = cluster(&[BUSY], &[(BUSY, 0)]);
    let [old, new] = &nodes[..] else { unreachable!("two nodes") };
    let _scripts = [old, new].map(|node| {
        config_set(node, "busy-reply-threshold", "0");
        start_endless_script(node, &[])
    });
    fail_over_to(new);
    wait_until_replica_of(old, new);
    run_all(&mut new.connect(), &["SET {b}key 1"]);
}

/// Regression: the script failed with an error that clients do not follow.
#[test]
fn a_script_is_redirected_once_its_slot_has_moved() {
    let nodes = cluster(&[BUSY, OURS], &[(OURS, 0)]);
    run_all(&mut nodes[0].connect(), &["SET {b}from 1", "CONFIG SET read-conflict-timeout 600000"]);
    let script = HeldScript::start_around(&nodes[0], "", "");
    run_all(&mut nodes[2].connect(), &["CLUSTER FAILOVER TAKEOVER"]);
    assert_eq!(script.read().error(), format!("MOVED {SLOT_B} {}", address(&nodes[2])));
}

/// Cluster clients repeat a command after TRYAGAIN, and are then redirected.
#[test]
fn a_planned_failover_interrupts_a_script() {
    let nodes = cluster(&[BUSY, OURS], &[(OURS, 0)]);
    run_all(&mut nodes[0].connect(), &["SET {b}from 1"]);
    let script = HeldScript::start_around(&nodes[0], "", "");
    fail_over_to(&nodes[2]);
    assert!(script.read().error().starts_with("TRYAGAIN"));
}

/// Regression: a handover waited for the writers of all slots.
#[test]
fn a_slot_moves_beside_a_script_that_has_written_another() {
    let nodes = cluster(&[BUSY, OURS], &[]);
    let [source, target] = &nodes[..] else { unreachable!("two nodes") };
    // The first export of a node without replicas starts its log, which waits for all writers.
    begin_move(source, target, 0, 0);
    assert_eq!(outcome(source).0, "success");
    let script = HeldScript::start(source);
    begin_move(source, target, 1, 1);
    assert_eq!(outcome(source).0, "success");
    assert_eq!(script.release().read(), Reply::ok());
}

#[test]
fn a_handover_waits_for_a_script_that_has_written_an_undeclared_key() {
    /// The slot of the hash tag `{c}`.
    const SLOT_C: u16 = 7365;
    let nodes = cluster(&[BUSY, OURS], &[]);
    let [source, target] = &nodes[..] else { unreachable!("two nodes") };
    begin_move(source, target, 0, 0);
    assert_eq!(outcome(source).0, "success");
    let increment = "result = redis.call('INCR', '{c}count')";
    let before = format!("redis.call('DECR', KEYS[1]) for i = 1, 3e6 do end {increment}");
    let script = HeldScript::start_around(source, &before, increment);
    begin_move(source, target, SLOT_C, SLOT_C);
    assert_eq!(script.release().read(), Reply::Integer(2));
    assert_eq!(outcome(source).0, "success");
    assert_eq!(target.connect().run("GET {c}count").number(), 2);
}
