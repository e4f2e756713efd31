//! CLIENT CAPA redirect: a replica outside a cluster refers clients to its primary.

use crate::common::replication::{Server, follow, replica_of};
use crate::common::{Client, Node, Reply, eventually, transcript};

fn redirectable(node: &Node) -> Client {
    let mut client = node.connect();
    assert_eq!(client.run("CLIENT CAPA unknown redirect"), Reply::ok());
    client
}

fn wait_until_blocked(node: &Node, clients: &str) {
    eventually("the clients block", || (node.info("blocked_clients") == clients).then_some(()));
}

#[test]
fn replica_redirects_writes_and_reads_without_readonly() {
    let primary = Server::Ours(1).node();
    let replica = replica_of(&primary, Server::Ours(4));
    assert_eq!(redirectable(&primary).run("SET other 1"), Reply::ok());
    assert!(replica.connect().run("SET key 1").error().starts_with("READONLY"));
    let script = r##"
        > PING
        +PONG
        > GET key
        -REDIRECT PRIMARY
        > READONLY
        +OK
        > GET key
        $-1
        > EVAL "#!lua\nreturn 1" 0
        -REDIRECT PRIMARY
        > MULTI
        +OK
        > SET key 1
        -REDIRECT PRIMARY
        > EXEC
        -EXECABORT...
        "##;
    let script = script.replace("PRIMARY", &primary.address().to_string());
    transcript(&mut redirectable(&replica), &script);
}

#[test]
fn failover_redirects_blocked_writers_and_keeps_readonly_readers() {
    let old = Server::Ours(4).node();
    let new = replica_of(&old, Server::Ours(1));
    let [mut popper, mut reader, mut queuer] = [(); 3].map(|()| redirectable(&old));
    popper.send_command(&["BLPOP", "list", "0"]);
    assert_eq!(reader.run("READONLY"), Reply::ok());
    reader.send_command(&["XREAD", "BLOCK", "0", "STREAMS", "stream", "0"]);
    transcript(&mut queuer, "> MULTI\n+OK\n> SET key 1\n+QUEUED");
    wait_until_blocked(&old, "2");

    assert_eq!(old.connect().run("FAILOVER"), Reply::ok());
    let redirection = format!("REDIRECT {}", new.address());
    assert_eq!(popper.read().error(), redirection);
    assert_eq!(new.connect().run("XADD stream 1-1 field value").text(), "1-1");
    assert!(reader.read().to_string().contains("1-1"));
    assert_eq!(queuer.run("EXEC").error(), redirection);
    assert_eq!(popper.run("PING").text(), "PONG");
}

/// Regression: a write that CLIENT PAUSE delays keeps waiting when FAILOVER ends. A sentinel relies
/// on that to disconnect the client before it gets a READONLY error.
#[test]
fn client_pause_outlasts_a_failover() {
    let old = Server::Ours(2).node();
    let _new = replica_of(&old, Server::Ours(1));
    let (mut admin, mut writer) = (old.connect(), old.connect());
    assert_eq!(admin.run("CLIENT PAUSE 600000 WRITE"), Reply::ok());
    writer.send_command(&["SET", "key", "1"]);
    wait_until_blocked(&old, "1");

    assert_eq!(admin.run("FAILOVER"), Reply::ok());
    eventually("the failover's pause ends", || {
        (old.info("role") == "slave" && old.info("paused_reason") == "client_pause").then_some(())
    });
    assert_eq!(old.info("blocked_clients"), "1");
    assert_eq!(admin.run("CLIENT UNPAUSE"), Reply::ok());
    assert!(writer.read().error().starts_with("READONLY"));
}

#[test]
fn replicaof_redirects_only_the_blocked_clients_that_asked_for_it() {
    let (old, new) = (Server::Ours(2).node(), Server::Ours(1).node());
    let (mut capable, mut plain) = (redirectable(&old), old.connect());
    capable.send_command(&["BLPOP", "list", "0"]);
    plain.send_command(&["BLPOP", "list", "0"]);
    wait_until_blocked(&old, "2");
    follow(&old, &new);
    assert_eq!(capable.read().error(), format!("REDIRECT {}", new.address()));
    assert!(plain.read().error().starts_with("UNBLOCKED"));
}
