//! A sentinel's persistent state, notification scripts and replies.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::common::ports::free_port;
use crate::common::replication::Server;
use crate::common::sentinel::{GROUP, Settings, ask, group, primary_port, wait_until_met, watch};
use crate::common::{Node, Reply, eventually};

const OURS: Server = Server::Ours(1);

fn vote(sentinel: &Node, port: u16, epoch: u64, candidate: &str) -> (String, Reply) {
    let question = format!("SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 {port} {epoch} {candidate}");
    let reply = sentinel.connect().run(&question);
    (reply.members()[1].text(), reply.members()[2].clone())
}

#[test]
fn votes_epochs_and_topology_survive_a_kill() {
    let nodes = group(OURS);
    let port = nodes[0].port();
    let mut sentinels = [0; 2].map(|_| watch(OURS, port, &Settings::with_quorum(2)));
    wait_until_met(&sentinels.iter().collect::<Vec<_>>(), 2);
    let (one, other) = ("a".repeat(40), "b".repeat(40));
    assert_eq!(vote(&sentinels[0], port, 7, &one), (one, Reply::Integer(7)));
    let id = sentinels[0].connect().run("SENTINEL MYID");

    sentinels[0].signal(9);
    sentinels[0].wait();
    let file = fs::read_to_string(sentinels[0].directory().join("redis.conf")).unwrap();
    assert!(file.starts_with("# The first line stays.\nbind 127.0.0.1\n"), "{file}");
    sentinels[0].start_again();
    assert_eq!(sentinels[0].connect().run("SENTINEL MYID"), id);
    // The sentinel remembers that it voted in this epoch, though possibly not for which candidate.
    assert_ne!(vote(&sentinels[0], port, 7, &other).0, other);
    assert_eq!(vote(&sentinels[0], port, 8, &other), (other, Reply::Integer(8)));
    // The sentinel knows these from its file, before it has received any message.
    assert_eq!(ask(&sentinels[0], "REPLICAS").members().len(), 2);
    assert_eq!(ask(&sentinels[0], "SENTINELS").members().len(), 1);
}

#[test]
fn notification_and_reconfig_scripts_are_called() {
    let [primary, _one, _other] = group(OURS);
    let told = primary.directory().join("told");
    let script = primary.directory().join("script");
    fs::write(&script, format!("#!/bin/sh\necho \"$@\" >> {}\n", told.display())).unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let lines = format!(
        "sentinel notification-script {GROUP} {0}\nsentinel client-reconfig-script {GROUP} {0}\n",
        script.display()
    );
    let sentinel = watch(OURS, primary.port(), &Settings { lines, ..Settings::with_quorum(1) });
    wait_until_met(&[&sentinel], 2);
    let mut listener = sentinel.connect();
    listener.run("SUBSCRIBE +switch-master");
    eventually("a replica is eligible for promotion", || {
        (ask(&sentinel, "FAILOVER") == Reply::ok()).then_some(())
    });
    let message = listener.read().texts();
    let (old, new) = (primary.port(), primary_port(&sentinel));
    assert_eq!(message[2], format!("{GROUP} 127.0.0.1 {old} 127.0.0.1 {new}"));
    for line in [
        format!("+monitor master {GROUP} 127.0.0.1 {old} quorum 1\n"),
        format!("+switch-master {GROUP} 127.0.0.1 {old} 127.0.0.1 {new}\n"),
        format!("{GROUP} leader start 127.0.0.1 {old} 127.0.0.1 {new}\n"),
    ] {
        eventually("the script was called", || {
            fs::read_to_string(&told).ok()?.contains(&line).then_some(())
        });
    }
}

/// A sentinel's replies and errors match those of a running redis-sentinel.
#[test]
fn replies_and_errors_match_redis() {
    let port = free_port();
    let sentinels = [OURS, Server::Redis].map(|kind| watch(kind, port, &Settings::with_quorum(2)));
    let mut clients = sentinels.each_ref().map(Node::connect);
    for command in [
        "PING",
        "PING hello",
        "SENTINEL",
        "SENTINEL nonsense",
        "SENTINEL GET-MASTER-ADDR-BY-NAME group",
        "SENTINEL GET-MASTER-ADDR-BY-NAME nobody",
        "SENTINEL MASTER",
        "SENTINEL MASTER nobody",
        "SENTINEL REPLICAS group",
        "SENTINEL SLAVES nobody",
        "SENTINEL SENTINELS group",
        "SENTINEL CKQUORUM group",
        "SENTINEL CKQUORUM nobody",
        "SENTINEL FAILOVER group",
        "SENTINEL FAILOVER nobody",
        "SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 1 0 *",
        "SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 x 0 *",
        "SENTINEL MONITOR group 127.0.0.1 1 2",
        "SENTINEL MONITOR other 127.0.0.1 1 0",
        "SENTINEL MONITOR other 127.0.0.1 x 1",
        "SENTINEL MONITOR other host.invalid 1 1",
        "SENTINEL MONITOR other 127.0.0.1 1 1",
        "SENTINEL SET other quorum 3",
        "SENTINEL SET other quorum 0",
        "SENTINEL SET other down-after-milliseconds x",
        "SENTINEL SET other nonsense 1",
        "SENTINEL SET nobody quorum 1",
        "SENTINEL SET other notification-script /bin/true",
        "SENTINEL REMOVE other",
        "SENTINEL REMOVE other",
        "SENTINEL RESET nobody",
        "SENTINEL RESET g*",
        "SENTINEL CONFIG GET announce-port",
        "SENTINEL CONFIG SET announce-port x",
        "SENTINEL CONFIG SET resolve-hostnames maybe",
        "SENTINEL SIMULATE-FAILURE help",
        "SENTINEL SIMULATE-FAILURE nonsense",
        "SENTINEL PENDING-SCRIPTS",
        "SENTINEL FLUSHCONFIG",
        "PUBLISH channel message",
        "ROLE",
        "GET key",
        "CONFIG GET port",
        "SHUTDOWN nonsense",
        "SHUTDOWN ABORT",
        // Names and passwords are bytes.
        &format!(r#"SENTINEL MONITOR "caf\xe9" 127.0.0.1 {port} 2"#),
        &format!(r#"SENTINEL MONITOR "caf\xe8" 127.0.0.1 {port} 2"#),
        r#"SENTINEL GET-MASTER-ADDR-BY-NAME "caf\xe9""#,
        r#"SENTINEL RESET "*\xe9""#,
        r#"SENTINEL REMOVE "caf\xe8""#,
        "SENTINEL REMOVE group",
        "ROLE",
        r#"SENTINEL CONFIG SET sentinel-pass "s\xe9cret""#,
        "SENTINEL CONFIG GET sentinel-pass",
        "SUBSCRIBE a b",
        "PSUBSCRIBE +*",
        "UNSUBSCRIBE",
    ] {
        let [ours, theirs] = clients.each_mut().map(|client| client.run(command));
        assert_eq!(ours, theirs, "{command}");
    }
}

/// A line break could otherwise add a directive to the configuration file.
#[test]
fn settings_with_control_characters_are_rejected() {
    let primary = Server::Ours(1).node();
    let sentinel = watch(Server::Ours(1), primary.port(), &Settings::with_quorum(1));
    let mut client = sentinel.connect();
    for line in [
        format!(r#"SENTINEL MONITOR "a\nb" 127.0.0.1 {} 1"#, primary.port()),
        format!(r#"SENTINEL SET {GROUP} auth-pass "a\rb""#),
        r#"SENTINEL CONFIG SET sentinel-pass "a\x7fb""#.to_owned(),
    ] {
        let refusal = client.run(&line);
        assert!(refusal.error().ends_with("control characters are not allowed"), "{refusal}");
    }
}
