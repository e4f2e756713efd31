//! `ringfort pod`, with nodes that lose their files.

use super::support::{await_line, keys_len, listed, run, spawn_in, write_lines, write_strings};
use crate::common::append_only::{appending, kill, run_all};
use crate::common::check::{CheckDirectory, CheckOutput};
use crate::common::cluster::{OURS, id, is_primary, join, member, wait_until_replica_of};
use crate::common::replication::{config_set, follow, number, wait_for_link, wait_until_caught_up};
use crate::common::sentinel::{Settings, watch};
use crate::common::{Node, Start, eventually};

/// The nodes of a cluster. Each has a loopback address as its host name, which its replacement
/// keeps. The first three are the seeds.
struct Cluster {
    nodes: Vec<Node>,
    /// The indexes of the nodes of the first shard.
    shard: Vec<usize>,
}

fn host(at: usize) -> String {
    format!("127.0.0.{}", at + 2)
}

fn start_pod(at: usize) -> Node {
    let start = member(OURS).words(&["--bind", "127.0.0.1", &host(at)]);
    start.option("--cluster-announce-hostname", &host(at)).node()
}

impl Cluster {
    /// Three shards, of which the first has `replicas`.
    fn start(replicas: usize) -> Cluster {
        let nodes: Vec<Node> = (0..3 + replicas).map(start_pod).collect();
        join(&nodes, &vec![0; replicas]);
        let cluster = Cluster { nodes, shard: [0].into_iter().chain(3..3 + replicas).collect() };
        for node in &cluster.nodes {
            eventually("the host names are known", || {
                let view = node.connect().run("CLUSTER NODES").text();
                (0..3 + replicas).all(|at| view.contains(&host(at))).then_some(())
            });
        }
        cluster
    }

    fn names(&self, indexes: &[usize]) -> String {
        let name = |at: &usize| format!("{}:{}", host(*at), self.nodes[*at].port());
        indexes.iter().map(name).collect::<Vec<_>>().join(",")
    }

    fn line(&self, at: usize, action: &str) -> String {
        let [name, members, seeds] = [&[at][..], &self.shard, &[0, 1, 2]].map(|it| self.names(it));
        format!("pod {name} --members {members} --seeds {seeds} {action}")
    }

    fn run(&self, at: usize, action: &str) -> CheckOutput {
        run(&self.line(at, action))
    }

    fn lose_volume(&mut self, at: usize) {
        kill(&mut self.nodes[at]);
        self.nodes[at] = start_pod(at);
    }

    fn assert_is_healthy(&self) {
        run(&format!("cluster check {}", self.nodes[1].address())).is(0, &[]);
        for at in &self.shard {
            self.run(*at, "ready").is(0, &[]);
        }
    }
}

/// Regression: a pod without its volume was ready outside its shard, so the disruption budget let
/// the last copy be evicted.
#[test]
fn each_member_of_a_shard_can_be_replaced_in_turn() {
    let mut cluster = Cluster::start(1);
    write_strings(&cluster.nodes, 300);
    let keys = keys_len(&cluster.nodes[0]);
    for (lost, other) in [(3, 0), (0, 3)] {
        cluster.run(lost, "stop").is(0, &[]);
        assert!(is_primary(&cluster.nodes[other]));
        cluster.lose_volume(lost);
        cluster.run(lost, "ready").is(1, &["has lost its volume"]);
        cluster.run(lost, "join").is(0, &["Done"]);
        wait_until_replica_of(&cluster.nodes[lost], &cluster.nodes[other]);
        eventually("it has the keys", || (keys_len(&cluster.nodes[lost]) == keys).then_some(()));
        eventually("it is ready", || (cluster.run(lost, "ready").status == 0).then_some(()));
    }
    cluster.assert_is_healthy();
}

#[test]
fn the_replacement_of_a_failed_primary_waits_for_the_failover() {
    let mut cluster = Cluster::start(1);
    write_strings(&cluster.nodes, 300);
    wait_until_caught_up(&cluster.nodes[0], &cluster.nodes[3]);
    let keys = keys_len(&cluster.nodes[0]);
    config_set(&cluster.nodes[3], "cluster-replica-no-failover", "yes");
    cluster.lose_volume(0);
    let directory = CheckDirectory::new();
    let mut joining = spawn_in(&directory, &cluster.line(0, "join"));
    await_line(&mut joining, "joins once its shard has a running primary");
    run_all(&mut cluster.nodes[3].connect(), &["CLUSTER FAILOVER TAKEOVER"]);
    assert!(joining.wait().success(), "{}", joining.log());
    wait_for_link(&cluster.nodes[0]);
    assert_eq!(keys_len(&cluster.nodes[0]), keys);
}

/// Regression: the replica synced from the empty node that had its primary's address.
#[test]
fn a_replica_keeps_its_keys_if_its_primary_returns_empty_at_the_same_address() {
    let mut cluster = Cluster::start(1);
    write_strings(&cluster.nodes, 300);
    wait_until_caught_up(&cluster.nodes[0], &cluster.nodes[3]);
    let keys = keys_len(&cluster.nodes[0]);
    config_set(&cluster.nodes[3], "cluster-replica-no-failover", "yes");
    kill(&mut cluster.nodes[0]);
    std::fs::remove_file(cluster.nodes[0].directory().join("nodes.conf")).unwrap();
    cluster.nodes[0].start_again();
    assert!(cluster.nodes[3].wait_for_log("not known to be in this shard"));
    run_all(&mut cluster.nodes[3].connect(), &["CLUSTER FAILOVER TAKEOVER"]);
    cluster.run(0, "join").is(0, &[]);
    wait_for_link(&cluster.nodes[0]);
    assert_eq!([0, 3].map(|at| keys_len(&cluster.nodes[at])), [keys; 2]);
}

/// Regression: it claimed the slots of its old keys, and ended as a primary without slots.
#[test]
fn a_node_that_has_lost_only_its_cluster_state_becomes_a_replica() {
    let mut cluster = Cluster::start(1);
    write_strings(&cluster.nodes, 300);
    run_all(&mut cluster.nodes[0].connect(), &["SAVE"]);
    cluster.run(0, "stop").is(0, &[]);
    kill(&mut cluster.nodes[0]);
    std::fs::remove_file(cluster.nodes[0].directory().join("nodes.conf")).unwrap();
    cluster.nodes[0].start_again();
    config_set(&cluster.nodes[0], "cluster-allow-replica-migration", "no");
    cluster.run(0, "join").is(0, &[]);
    wait_until_replica_of(&cluster.nodes[0], &cluster.nodes[3]);
}

/// Regression: the cluster stayed down, and every later upgrade failed.
#[test]
fn a_shard_that_has_lost_all_its_volumes_serves_its_slots_again() {
    let mut cluster = Cluster::start(1);
    cluster.lose_volume(0);
    kill(&mut cluster.nodes[3]);
    let directory = CheckDirectory::new();
    let mut joining = spawn_in(&directory, &cluster.line(0, "join"));
    // The replica may still return with its keys.
    await_line(&mut joining, "joins once");
    drop(joining);

    cluster.nodes[3] = start_pod(3);
    let mut second = spawn_in(&directory, &cluster.line(3, "join"));
    cluster.run(0, "join").is(0, &["has lost all its volumes"]);
    assert!(second.wait().success(), "{}", second.log());
    wait_until_replica_of(&cluster.nodes[3], &cluster.nodes[0]);
    eventually("the cluster is up", || {
        (run(&format!("cluster check {}", cluster.nodes[1].address())).status == 0).then_some(())
    });
}

#[test]
fn a_new_node_is_ready_and_is_left_to_the_cluster_tool() {
    let mut cluster = Cluster { nodes: (0..3).map(start_pod).collect(), shard: vec![0] };
    cluster.run(0, "ready").is(0, &[]);
    cluster.run(0, "join").is(0, &[]);
    let view = cluster.nodes[1].connect().run("CLUSTER NODES").text();
    assert!(!view.contains(&id(&cluster.nodes[0])));
    kill(&mut cluster.nodes[2]);
    cluster.run(0, "ready").is(1, &["may know whether this node has lost its volume"]);
}

fn sentinel_of(primary: &Node) -> Node {
    configured_sentinel_of(primary, "")
}

fn configured_sentinel_of(primary: &Node, lines: &str) -> Node {
    let settings = Settings { lines: lines.to_owned(), ..Settings::with_quorum(1) };
    let sentinel = watch(OURS, primary.port(), &settings);
    let monitor = format!("SENTINEL MONITOR main 127.0.0.1 {} 1", primary.port());
    run_all(&mut sentinel.connect(), &["SENTINEL REMOVE group", &monitor]);
    sentinel
}

/// Regression: the first replica was promoted, and all nodes lost the writes that it had missed.
#[test]
fn the_newest_replica_replaces_a_primary_that_returns_empty() {
    let mut nodes = [(); 3].map(|()| appending("always").option("--replica-priority", "0").node());
    let sentinel = sentinel_of(&nodes[0]);
    let members = listed(&nodes, ",");
    let line = |node: &Node, action: &str| {
        let (name, volume) = (node.address(), node.directory().display());
        let sentinel = sentinel.address();
        format!("pod {name} --members {members} --sentinels {sentinel} --volume {volume} {action}")
    };
    for replica in [1, 2] {
        follow(&nodes[replica], &nodes[0]);
        wait_for_link(&nodes[replica]);
    }
    for (replica, keys) in [(1, 0..100), (2, 100..3000)] {
        write_lines(&nodes[..1], keys.map(|number| format!("SET {number} value")));
        wait_until_caught_up(&nodes[0], &nodes[replica]);
        eventually("the AOF is complete", || {
            let busy = ["aof_rewrite_in_progress", "aof_rewrite_scheduled", "aof_buffer_length"];
            busy.iter().all(|field| number(&nodes[replica], field) == 0).then_some(())
        });
        kill(&mut nodes[replica]);
    }
    kill(&mut nodes[0]);
    std::fs::remove_dir_all(nodes[0].directory().join("appendonlydir")).unwrap();

    let directory = CheckDirectory::new();
    let mut companions = Vec::new();
    let mut primary = spawn_in(&directory, &line(&nodes[0], "start"));
    // The stale replica starts twice, and last, so that its files look newest.
    for replica in [1, 2, 1] {
        if nodes[replica].is_running() {
            await_line(&mut primary, "which may have some, does not answer");
            kill(&mut nodes[replica]);
        }
        run(&line(&nodes[replica], "start")).is(0, &[&format!("127.0.0.1 {} 0", nodes[0].port())]);
        nodes[replica].start_again();
        follow(&nodes[replica], &nodes[0]);
    }
    for replica in [1, 2] {
        companions.push(spawn_in(&directory, &line(&nodes[replica], "join")));
    }
    await_line(&mut primary, &format!("must promote {}", nodes[2].address()));
    assert_eq!([1, 2].map(|at| number(&nodes[at], "slave_priority")), [0, 100]);
    run(&line(&nodes[1], "ready")).is(1, &["has not synced"]);
}

/// Regression: two members that have lost their volumes must not begin an empty shard while the third
/// may have the data.
#[test]
fn a_synchronous_primary_without_files_begins_a_shard_only_if_all_members_are_empty() {
    const PRECAUTION: &str = "quorum-allow-new-shard no";
    let mut nodes = [Node::ringfort(1), Node::ringfort(1), appending("always").node()];
    let sentinel = sentinel_of(&nodes[0]);
    let line = format!(
        "pod {} --members {} --sentinels {} --synchronous start",
        nodes[0].address(),
        listed(&nodes, ","),
        sentinel.address()
    );
    let directory = CheckDirectory::new();
    let mut first = spawn_in(&directory, &line);
    await_line(&mut first, &format!("127.0.0.1 {} 0", nodes[0].port()));
    assert!(first.wait().success() && !first.log().contains(PRECAUTION), "{}", first.log());

    run_all(&mut nodes[2].connect(), &["SET key value"]);
    kill(&mut nodes[2]);
    let mut second = spawn_in(&directory, &line);
    await_line(&mut second, "which may have some, does not answer");
    nodes[2].start_again();
    await_line(&mut second, PRECAUTION);
}

/// Regression: after the sentinels have lost their volumes, the first pod does not resume with data
/// that is older than another's.
#[test]
fn a_guessed_primary_yields_to_a_node_with_newer_data() {
    const MARK: &str = "user primary-is-guessed off";
    let mut nodes = [(); 2].map(|()| appending("always").option("--replica-priority", "0").node());
    let members = listed(&nodes, ",");
    let line = |node: &Node, sentinel: &Node, action: &str| {
        let name = node.address();
        let volume = node.directory().display();
        let sentinel = sentinel.address();
        format!("pod {name} --members {members} --sentinels {sentinel} --volume {volume} {action}")
    };
    for node in &mut nodes {
        run_all(&mut node.connect(), &["SET key value"]);
        kill(node);
    }
    // The files' times may be too coarse to tell two quick writes apart.
    std::fs::write(nodes[0].directory().join("unsynced-data-time"), "1000\n").unwrap();

    let mut sentinel = configured_sentinel_of(&nodes[0], MARK);
    run(&line(&sentinel, &sentinel, "start")).is(0, &[MARK]);
    let directory = CheckDirectory::new();
    let mut first = spawn_in(&directory, &line(&nodes[0], &sentinel, "start"));
    await_line(&mut first, "the sentinels have lost their state");
    run(&line(&nodes[1], &sentinel, "start")).is(0, &[]).lacks(MARK);
    nodes[1].start_again();
    follow(&nodes[1], &nodes[0]);
    let _companion = spawn_in(&directory, &line(&nodes[1], &sentinel, "join"));
    await_line(&mut first, &format!("must promote {}", nodes[1].address()));
    drop(first);

    let mut confirming = spawn_in(&directory, &line(&sentinel, &sentinel, "join"));
    await_line(&mut confirming, "only a guess");
    let monitor = format!("SENTINEL MONITOR main 127.0.0.1 {} 1", nodes[1].port());
    run_all(&mut sentinel.connect(), &["SENTINEL REMOVE main", &monitor]);
    assert!(confirming.wait().success(), "{}", confirming.log());
    run(&line(&sentinel, &sentinel, "start")).is(0, &[]).lacks(MARK);

    // Without any server to ask, a sentinel guesses.
    kill(&mut nodes[1]);
    kill(&mut sentinel);
    let guessed = format!("127.0.0.1 {} 0", nodes[0].port());
    run(&line(&sentinel, &sentinel, "start")).is(0, &[&guessed, MARK]);
}

/// Regression: the only sentinel that has kept its volume may have missed a failover, so the pod that
/// it names compares its data with the others' too.
#[test]
fn one_sentinel_with_state_does_not_vouch_for_a_primary() {
    const MARK: &str = "user primary-is-guessed off";
    let mut nodes = [(); 2].map(|()| appending("always").node());
    for node in &mut nodes {
        run_all(&mut node.connect(), &["SET key value"]);
        kill(node);
    }
    let sentinels = ["", MARK, MARK].map(|lines| configured_sentinel_of(&nodes[0], lines));
    let line = |node: &Node| {
        format!(
            "pod {} --members {} --sentinels {} --volume {} start",
            node.address(),
            listed(&nodes, ","),
            listed(&sentinels, ","),
            node.directory().display()
        )
    };
    run(&line(&sentinels[2])).is(0, &[MARK]);
    let directory = CheckDirectory::new();
    let mut first = spawn_in(&directory, &line(&nodes[0]));
    await_line(&mut first, "the sentinels have lost their state");

    run_all(&mut sentinels[1].connect(), &["ACL DELUSER primary-is-guessed"]);
    assert!(first.wait().success(), "{}", first.log());
    run(&line(&sentinels[2])).is(0, &[]).lacks(MARK);
}

#[test]
fn a_primary_under_sentinels_hands_over_before_it_stops() {
    let nodes = [(); 2].map(|()| Start::ringfort(1).node());
    follow(&nodes[1], &nodes[0]);
    wait_for_link(&nodes[1]);
    let sentinel = sentinel_of(&nodes[0]);
    let pod = |node: &Node, action: &str| {
        let (members, sentinels) = (listed(&nodes, ","), sentinel.address());
        run(&format!("pod {} --members {members} --sentinels {sentinels} {action}", node.address()))
    };
    pod(&sentinel, "ready").is(0, &[]);
    pod(&nodes[1], "stop").is(0, &[]).lacks("Waiting");
    pod(&nodes[0], "stop").is(0, &["a failover must complete"]).lacks("Stopping although");
    assert_eq!(nodes[1].info("role"), "master");
    pod(&sentinel, "start").is(0, &[&format!("127.0.0.1 {} 1", nodes[1].port())]);
}

#[test]
fn a_replica_priority_of_100_releases_a_primary_that_waits_for_a_lost_pod() {
    let mut nodes = [(); 3].map(|()| appending("always").option("--replica-priority", "0").node());
    let sentinel = sentinel_of(&nodes[0]);
    write_strings(&nodes[..1], 10);
    follow(&nodes[1], &nodes[0]);
    wait_for_link(&nodes[1]);
    kill(&mut nodes[2]);
    kill(&mut nodes[0]);
    std::fs::remove_dir_all(nodes[0].directory().join("appendonlydir")).unwrap();
    let line = format!(
        "pod {} --members {} --sentinels {} --volume {} start",
        nodes[0].address(),
        listed(&nodes, ","),
        sentinel.address(),
        nodes[0].directory().display()
    );
    let directory = CheckDirectory::new();
    let mut primary = spawn_in(&directory, &line);
    await_line(&mut primary, "which may have some, does not answer");
    assert_eq!(nodes[1].connect().run("CONFIG SET replica-priority 100").text(), "OK");
    await_line(&mut primary, "so the sentinels must promote a replica");
}
