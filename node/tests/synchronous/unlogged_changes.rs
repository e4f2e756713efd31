//! Data must not change, or leave a member, other than through the committed log.

use super::shard::{
    assert_error, held, member, pair, shard_of, submit, wait_for_status, write_keys,
};
use crate::common::append_only::kill;
use crate::common::replication::Stopped;
use crate::common::{Reply, Start, eventually};

#[test]
fn members_refuse_debug_commands_that_bypass_the_log() {
    for node in &pair() {
        for line in ["DEBUG POPULATE 1", "DEBUG RELOAD NOSAVE", "DEBUG LOADAOF"] {
            assert_error(&node.connect().run(line), "ERR A synchronous member");
        }
    }
}

#[test]
fn a_member_does_not_acknowledge_a_write_that_it_cannot_apply() {
    let [primary, _replica] = shard_of([member(4).option("--databases", "32"), member(1)]);
    let mut client = primary.connect();
    assert_eq!(client.run("SET key value"), Reply::ok());
    assert_eq!(client.run("CONFIG SET min-sync-replicas-timeout 300"), Reply::ok());
    assert_error(&client.run("MOVE key 20"), "UNCOMMITTED");
}

#[test]
fn an_unelected_node_does_not_list_its_functions() {
    let [mut primary, mut second, third] = shard_of([member(1), member(1), member(4)]);
    write_keys(&primary, "value");
    kill(&mut primary);
    kill(&mut second);
    assert_eq!(third.connect().run("REPLICAOF NO ONE"), Reply::ok());
    wait_for_status(&third, "waiting");
    assert_error(&third.connect().run("FUNCTION LIST"), "NOREPLICAS");
}

#[test]
fn migrate_sends_only_committed_values() {
    let ([primary, replica], target) = (pair(), Start::ringfort(1).node());
    let frozen = Stopped::stop(&replica);
    let _writer = held(&primary, "SET key value");
    let mut mover = held(&primary, &format!("MIGRATE 127.0.0.1 {} key 0 30000", target.port()));
    assert_eq!(target.connect().run("EXISTS key"), Reply::Integer(0));
    drop(frozen);
    assert_eq!(mover.read(), Reply::ok());
    assert_eq!(target.connect().run("GET key"), Reply::bulk("value"));
}

#[test]
fn a_client_whose_write_has_timed_out_does_not_stay_blocked() {
    let [primary, replica] = pair();
    let mut client = primary.connect();
    assert_eq!(client.run("CONFIG SET min-sync-replicas-timeout 2000"), Reply::ok());
    let _frozen = Stopped::stop(&replica);
    submit(&primary, &mut client, &["SET key value", "BLPOP queue 0"]);
    assert_error(&client.read(), "UNCOMMITTED");
    eventually("the client is unblocked", || {
        (primary.info("blocked_clients") == "0").then_some(())
    });
}

#[test]
fn a_write_that_waits_for_a_quorum_does_not_run_when_the_node_is_demoted() {
    let [primary, _replica] = pair();
    for workers in [4, 1] {
        let lone = member(workers).node();
        let mut writer = lone.connect();
        writer.send(b"SET key value\r\n");
        let order = format!("REPLICAOF 127.0.0.1 {}", primary.port());
        assert_eq!(lone.connect().run(&order), Reply::ok());
        let reply = writer.read();
        assert!(reply.is_error(), "the write was acknowledged with {reply}");
    }
}
