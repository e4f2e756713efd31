//! Helpers to start synchronous shards, stall their replicas, and observe held replies.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::common::append_only::kill;
use crate::common::client::{frame, words};
use crate::common::replication::{Server, Stopped, replication_field};
use crate::common::{Client, Node, Reply, Start, eventually, field_in};

/// A `min-sync-replicas-timeout` that no test reaches.
pub const NEVER_MS: &str = "3600000";

/// Adds `min-sync-replicas 1` to a node's options. Its held replies do not time out.
pub fn synchronous(start: Start) -> Start {
    start.option("--min-sync-replicas", "1").option("--min-sync-replicas-timeout", NEVER_MS)
}

pub fn member(workers: usize) -> Start {
    synchronous(Server::Ours(workers).start().in_memory())
}

pub fn following(start: Start, port: u16) -> Node {
    start.words(&["--replicaof", "127.0.0.1", &port.to_string()]).node()
}

/// Sends REPLICAOF to a member, which may have found that primary by itself.
pub fn follow_as_member(member: &Node, primary: &Node) {
    let reply = member.connect().call(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
    let is_following = reply.to_string() == "+OK Already connected to specified master";
    assert!(reply == Reply::ok() || is_following, "REPLICAOF: {reply}");
}

/// Starts a primary and its replicas, in that order, and waits until all are members.
pub fn shard_of<const N: usize>(starts: [Start; N]) -> [Node; N] {
    let mut primary_port = None;
    let nodes = starts.map(|start| {
        let node = match primary_port {
            Some(port) => following(start, port),
            None => start.node(),
        };
        primary_port.get_or_insert(node.port());
        node
    });
    wait_for_members(&nodes.each_ref());
    nodes
}

/// Starts a primary with four workers, and one replica.
pub fn pair() -> [Node; 2] {
    shard_of([member(4), member(1)])
}

/// Starts a primary and two replicas. The first two nodes have four workers.
pub fn trio() -> [Node; 3] {
    shard_of([member(4), member(4), member(1)])
}

/// Returns a field of `INFO replication`, or an empty string if it is missing.
pub fn field(node: &Node, name: &str) -> String {
    // Sentinels disconnect the clients of a node that they reconfigure.
    eventually("the node answers INFO", || {
        let mut client = node.try_connect().ok()?;
        let info = client.try_call(&["INFO", "replication"]).ok()?.text();
        Some(field_in(&info, name).unwrap_or_default().to_owned())
    })
}

pub fn wait_for_field(node: &Node, name: &str, value: &str) {
    let what = format!("{name} is '{value}' on port {}", node.port());
    eventually(&what, || (field(node, name) == value).then_some(()));
}

pub fn wait_for_status(node: &Node, status: &str) {
    wait_for_field(node, "quorum_status", status);
}

pub fn wait_for_reason(node: &Node, part: &str) {
    let what = format!("quorum_reason contains '{part}'");
    eventually(&what, || field(node, "quorum_reason").contains(part).then_some(()));
}

pub fn state_file(node: &Node) -> PathBuf {
    node.directory().join("quorum.conf")
}

fn stored_membership(node: &Node) -> Option<String> {
    let text = fs::read_to_string(state_file(node)).ok()?;
    text.lines().find(|line| line.starts_with("membership ")).map(str::to_owned)
}

/// Waits until the first node is a primary with a quorum, and exactly `nodes` are the members. Each
/// of them has a complete log and has stored that membership.
pub fn wait_for_members(nodes: &[&Node]) {
    let (primary, count) = (nodes[0], nodes.len().to_string());
    eventually("the nodes are the members of the shard", || {
        let membership = stored_membership(primary)?;
        // A joint membership lists the primary twice.
        let is_member = |node: &&Node| {
            membership.matches(&field(node, "quorum_member_id")).count() == 1
                && field(node, "quorum_log_complete") == "1"
                && field(node, "quorum_term") == field(primary, "quorum_term")
                && stored_membership(node).as_ref() == Some(&membership)
        };
        let is_formed = field(primary, "quorum_status") == "ok"
            && field(primary, "quorum_members") == count
            && field(primary, "quorum_connected_members") == count;
        (is_formed && nodes.iter().all(is_member)).then_some(())
    });
}

/// Runs a command until the node has a quorum for it, and returns its reply.
pub fn run_when_served(node: &Node, line: &str) -> Reply {
    eventually(&format!("the node serves {line}"), || {
        let reply = node.try_connect().ok()?.try_call(&words(line)).ok()?;
        let is_refusal = |text: &String| {
            ["NOREPLICAS", "CLUSTERDOWN", "LOADING"].iter().any(|code| text.starts_with(code))
        };
        (!matches!(&reply, Reply::Error(text) if is_refusal(text))).then_some(reply)
    })
}

#[track_caller]
pub fn assert_error(reply: &Reply, start: &str) {
    assert!(reply.to_string().starts_with(&format!("-{start}")), "expected -{start}, got {reply}");
}

/// Asserts that nothing has arrived. A slow machine can hide a failure, but not cause one.
#[track_caller]
pub fn assert_silent(client: &mut Client) {
    assert_eq!(client.read_within(Duration::from_millis(20)), None, "expected no reply yet");
}

/// Sends a pipeline, and waits until the node has started its last command. No other command in
/// `lines` may have that name.
pub fn submit(node: &Node, client: &mut Client, lines: &[&str]) {
    client.send(&lines.iter().flat_map(|line| frame(&words(line))).collect::<Vec<_>>());
    let name = lines[lines.len() - 1].split(' ').next().unwrap().to_lowercase();
    let (address, command) = (format!(" addr={} ", client.local_address()), format!(" cmd={name}"));
    let mut observer = node.connect();
    eventually(&format!("the node runs {lines:?}"), || {
        let clients = observer.run("CLIENT LIST").text();
        clients.lines().any(|it| it.contains(&address) && it.contains(&command)).then_some(())
    });
}

/// Sends a command on a new connection, and asserts that the node runs it without replying.
#[track_caller]
pub fn held(node: &Node, line: &str) -> Client {
    let mut client = node.connect();
    submit(node, &mut client, &[line]);
    assert_eq!(client.read_within(Duration::from_millis(20)), None, "{line} was not held");
    client
}

/// Asserts the next replies of a connection, in the notation of [`Reply`].
#[track_caller]
pub fn assert_replies(client: &mut Client, expected: &[&str]) {
    let replies: Vec<_> = expected.iter().map(|_| client.read().to_string()).collect();
    assert_eq!(replies, expected);
}

/// Has `write` commit its writes without the replica `lagging`, and then kills the primary.
pub fn crash_ahead_of(primary: &mut Node, lagging: &Node, write: impl FnOnce(&Node)) {
    let _frozen = leave_behind(primary, lagging, write);
    kill(primary);
}

/// Has `write` commit its writes while the replica `lagging` is frozen and disconnected.
pub fn leave_behind(primary: &Node, lagging: &Node, write: impl FnOnce(&Node)) -> Stopped {
    let mut client = primary.connect();
    eventually("the connections of the full syncs close", || {
        (client.run("CLIENT LIST TYPE replica").text().lines().count() == 2).then_some(())
    });
    let frozen = Stopped::stop(lagging);
    // Otherwise the replica would find the writes in its socket.
    assert_eq!(client.run("CLIENT KILL TYPE replica"), Reply::Integer(2));
    eventually("the other replica reconnects", || {
        let is_back = replication_field(&mut client, "quorum_connected_members") == "2";
        is_back.then_some(())
    });
    assert_eq!(run_when_served(primary, "SET {b}probe 1"), Reply::ok());
    write(primary);
    frozen
}

/// The number of keys that [`write_keys`] sets.
const KEYS: usize = 100;

/// Sets keys to `value`. In a cluster, they are in slot 3300.
pub fn write_keys(node: &Node, value: &str) {
    let set = |number| words(&format!("SET {{b}}{number} {value}"));
    let replies = node.connect().pipeline(&(0..KEYS).map(set).collect::<Vec<_>>());
    assert_eq!(replies, vec![Reply::ok(); KEYS]);
}

/// Waits until the node serves reads, and asserts that it has the keys of [`write_keys`].
#[track_caller]
pub fn assert_keys(node: &Node, value: &str) {
    let keys: String = (0..KEYS).map(|number| format!(" {{b}}{number}")).collect();
    let values = run_when_served(node, &format!("MGET{keys}"));
    assert_eq!(values, Reply::Array(vec![Reply::bulk(value); KEYS]));
}

/// Kills a node without persistence, and deletes its state file.
pub fn wipe(node: &mut Node) {
    kill(node);
    fs::remove_file(state_file(node)).unwrap();
}

/// Makes a node connect to the others as the user `member`, which [`lock_out_members`] can disable.
pub fn with_member_user(start: Start) -> Start {
    let start = start.words(&["--user", "member", "on", ">secret", "+@all", "~*", "&*"]);
    start.option("--masteruser", "member").option("--masterauth", "secret")
}

/// Closes and refuses the connections that the other members open to `node`.
pub fn lock_out_members(node: &Node) {
    let mut client = node.connect();
    assert_eq!(client.run("ACL SETUSER member off"), Reply::ok());
    client.run("CLIENT KILL USER member");
}

/// Waits until one of `nodes` is a primary with a quorum, and returns it.
pub fn wait_for_leader<'a>(nodes: &[&'a Node]) -> &'a Node {
    eventually("a member leads", || {
        nodes.iter().copied().find(|node| field(node, "quorum_status") == "ok")
    })
}
