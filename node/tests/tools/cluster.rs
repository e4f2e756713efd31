//! `ringfort cluster`.

use std::net::Ipv4Addr;

use super::support::{
    await_line, contents, keys_len, listed, run, run_in, spawn_in, write_lines, write_strings,
};
use crate::common::check::CheckDirectory;
use crate::common::cluster::{
    Application, OURS, cluster, cluster_field, follows, id, is_primary, meet, member, members,
    slots,
};
use crate::common::replication::{Server, config_set};
use crate::common::tls::{CertificateDirectory, tool_options};
use crate::common::{Node, Reply, eventually};

/// Returns the number of slots that `node` says it has.
fn slots_len(node: &Node) -> usize {
    let own = id(node);
    let size = |line: &String| {
        let (first, rest) = line.split_once('-')?;
        let (last, owners) = rest.split_once(' ')?;
        owners
            .starts_with(&own)
            .then(|| last.parse::<usize>().unwrap() + 1 - first.parse::<usize>().unwrap())
    };
    slots(node).iter().filter_map(size).sum()
}

fn known_nodes(node: &Node) -> String {
    cluster_field(&mut node.connect(), "cluster_known_nodes")
}

fn on_hosts(hosts: &[u8]) -> Vec<Node> {
    hosts.iter().map(|host| member(OURS).on_ip(Ipv4Addr::new(127, 0, 0, *host)).node()).collect()
}

#[test]
fn a_shards_members_are_placed_on_different_hosts() {
    let mut nodes = on_hosts(&[2, 2, 3, 3]);
    let create = format!("cluster create {} --replicas 1", listed(&nodes, " "));
    run(&format!("{create} --dry-run"))
        .is(0, &["Add 127.0.0.3", "Assign 8192 slots (0-8191)", "a dry run"]);
    assert_eq!(known_nodes(&nodes[0]), "1");
    run(&create).is(0, &["Done", "no failover is automatic"]).lacks("several members");
    assert!(follows(&nodes[2], &nodes[0]) && follows(&nodes[1], &nodes[3]));
    run(&create).is(0, &["Nothing to change"]);

    nodes.extend(on_hosts(&[4, 4]));
    // Regression: the tool did not wait for the existing replica that it gives to this node.
    config_set(&nodes[4], "repl-diskless-sync-delay", "2");
    let seed = nodes[1].address();
    run(&format!("cluster add {seed} {} --replicas 1", listed(&nodes[4..], " ")))
        .is(0, &["Done"])
        .lacks("Warning");
    assert!(is_primary(&nodes[4]) && !follows(&nodes[5], &nodes[4]));
    run(&format!("cluster check {seed}"))
        .is(0, &["has no slots", "all nodes agree"])
        .lacks("several members");
}

#[test]
fn an_interrupted_creation_is_completed() {
    let nodes = members(&[OURS, Server::Redis, OURS]);
    meet(&nodes[1], &nodes[0]);
    assert_eq!(nodes[0].connect().run("CLUSTER ADDSLOTSRANGE 0 99"), Reply::ok());
    run(&format!("cluster check {}", nodes[0].address())).is(1, &["no node owns 16284 slots"]);
    run(&format!("cluster create {}", listed(&nodes, " ")))
        .is(0, &["Assign 5361 slots (100-5460)"]);
    assert_eq!(nodes.iter().map(slots_len).collect::<Vec<_>>(), [5461, 5461, 5462]);
}

/// Regression: `rebalance` reports the slots that have no owner.
#[test]
fn rebalance_warns_of_unassigned_slots() {
    let nodes = members(&[OURS; 2]);
    assert_eq!(nodes[0].connect().run("CLUSTER ADDSLOTSRANGE 0 99"), Reply::ok());
    let rebalance = format!("cluster rebalance {}", nodes[0].address());
    run(&rebalance).is(0, &["Warning: no node owns 16284 slots", "'ringfort cluster create'"]);
    run(&format!("cluster create {}", listed(&nodes, " "))).is(0, &["Done"]);
    run(&rebalance).is(0, &["Nothing to change"]).lacks("no node owns");
}

#[test]
fn nodes_with_data_or_of_another_cluster_are_refused() {
    let (ours, other, single) =
        (cluster(&[OURS], &[(OURS, 0)]), cluster(&[OURS; 2], &[]), cluster(&[OURS], &[]));
    let (seed, standalone) = (ours[0].address(), OURS.node());
    run(&format!("cluster add {seed} {}", other[0].address())).is(1, &["is in another cluster"]);
    run(&format!("cluster add {seed} {}", single[0].address())).is(1, &["must be empty"]);
    run(&format!("cluster add {seed} {}", standalone.address()))
        .is(1, &["cluster support disabled"]);
    run(&format!("cluster create {seed} {}", single[0].address()))
        .is(1, &["use 'ringfort cluster add'"]);
    run(&format!("cluster create {seed} {seed}")).is(1, &["listed twice"]);
    run(&format!("cluster create {seed} --replicas 1")).is(1, &["shards of 2"]);
    run(&format!("cluster remove {seed} {}", listed(&ours, " ")))
        .is(1, &["no shard would be left"]);
    run(&format!("cluster remove {seed} {}", other[0].address())).is(1, &["is not a member"]);
    run(&format!("cluster rebalance {seed} --weight {seed}=0")).is(1, &["needs a weight above 0"]);
    assert_eq!((known_nodes(&ours[0]), slots_len(&ours[0])), ("2".to_owned(), 16384));
}

#[test]
fn growing_and_shrinking_under_load_loses_no_write() {
    let mut nodes = cluster(&[Server::Ours(4), OURS], &[(OURS, 0)]);
    let mut application = Application::start(&nodes[1], 0);
    nodes.extend(members(&[Server::Ours(4), OURS]));
    let (seed, new) = (nodes[0].address(), listed(&nodes[3..], ","));
    run(&format!("cluster add {seed} {new}")).is(0, &["Done"]);
    run(&format!("cluster rebalance {seed} --dry-run")).is(0, &["Move 2730 slots"]);
    assert_eq!(slots_len(&nodes[3]), 0);
    run(&format!("cluster rebalance {seed}")).is(0, &["Done"]);
    assert!([0, 1, 3].iter().all(|at| (5461..=5462).contains(&slots_len(&nodes[*at]))));
    run(&format!("cluster rebalance {seed}")).is(0, &["Nothing to change"]);
    application.wait_for_more();

    // The seed's replica takes over, and the new shard is drained.
    let remove = format!("cluster remove {seed} {seed} {new}");
    run(&remove).is(0, &[&format!("Fail over to {}", nodes[2].address()), "will have no replica"]);
    assert_eq!(
        [1, 2].map(|at| (slots_len(&nodes[at]), known_nodes(&nodes[at]))),
        [0; 2].map(|_| (8192, "2".to_owned()))
    );
    assert!(
        [0, 3, 4].iter().all(|at| keys_len(&nodes[*at]) == 0 && known_nodes(&nodes[*at]) == "1")
    );
    run(&format!("cluster remove {} {seed} {new}", nodes[1].address()))
        .is(0, &["Nothing to change"]);
    application.wait_for_more();
    application.assert_confirmed_writes_survive();
}

#[test]
fn a_killed_rebalance_continues() {
    let mut nodes = cluster(&[Server::Ours(4)], &[]);
    write_strings(&nodes, 3000);
    let (before, seed) = (contents(&nodes), nodes[0].address());
    nodes.extend(members(&[OURS]));
    run(&format!("cluster add {seed} {}", nodes[1].address())).is(0, &[]);
    let rebalance = format!("cluster rebalance {seed} --weight {}=3", nodes[1].address());
    let directory = CheckDirectory::new();
    let mut first = spawn_in(&directory, &rebalance);
    eventually("some slots have moved", || (keys_len(&nodes[1]) > 0).then_some(()));
    first.signal(libc::SIGKILL);
    first.wait();
    run(&rebalance).is(0, &[]);
    assert_eq!(nodes.iter().map(slots_len).collect::<Vec<_>>(), [4096, 12288]);
    assert!(contents(&nodes) == before);
}

/// Regression: a second run makes its plan only after the first has ended, through any node.
#[test]
fn two_runs_take_turns() {
    let nodes = cluster(&[OURS; 2], &[]);
    for node in &nodes {
        config_set(node, "cluster-slot-stats-enabled", "yes");
    }
    let directory = CheckDirectory::new();
    let slow = format!("cluster rebalance {} --by load --interval 1000", nodes[0].address());
    let mut first = spawn_in(&directory, &slow);
    await_line(&mut first, "Measuring the load");
    let seed = nodes[1].address();
    let rebalance = format!("cluster rebalance {seed} --weight {seed}=3");
    run(&format!("{rebalance} --dry-run")).is(0, &["Move 4096 slots"]);
    let mut second = spawn_in(&directory, &rebalance);
    await_line(&mut second, "another 'ringfort cluster' is changing the cluster");
    assert_eq!(slots_len(&nodes[1]), 8192);

    first.signal(libc::SIGKILL);
    assert!(second.wait().success(), "{}", second.log());
    assert_eq!(slots_len(&nodes[1]), 12288);

    assert_eq!(nodes[0].connect().run("ACL SETUSER default -client"), Reply::ok());
    assert_eq!(nodes[1].connect().run("ACL SETUSER default -client"), Reply::ok());
    run(&rebalance).is(0, &["would not be noticed", "Nothing to change"]);
}

#[test]
fn slots_move_key_by_key_to_and_from_redis_and_open_ones_are_finished() {
    let nodes = cluster(&[Server::Redis, OURS], &[]);
    // `{b}` is in slot 3300.
    write_lines(&nodes, (0..250).map(|number| format!("SET {{b}}{number} {number}")));
    write_strings(&nodes, 2000);
    let (before, seed) = (contents(&nodes), nodes[0].address());
    let open = |at: usize, line: String| assert_eq!(nodes[at].connect().run(&line), Reply::ok());
    open(1, format!("CLUSTER SETSLOT 3300 IMPORTING {}", id(&nodes[0])));
    open(1, format!("CLUSTER SETSLOT 7 IMPORTING {}", id(&nodes[0])));
    open(0, format!("CLUSTER SETSLOT 3300 MIGRATING {}", id(&nodes[1])));
    open(0, format!("MIGRATE 127.0.0.1 {} {{b}}0 0 5000", nodes[1].port()));
    run(&format!("cluster check {seed}")).is(1, &["slot 3300 is open", "slot 7 is open"]);
    run(&format!("cluster rebalance {seed} --weight {seed}=1.005"))
        .is(0, &["Close slot 7", "Move 1 slot (3300)"]);
    assert_eq!(slots_len(&nodes[0]), 8212);
    run(&format!("cluster check {seed}")).is(0, &[]);
    assert!(contents(&nodes) == before);
}

#[test]
fn balancing_by_memory_or_load_moves_the_slots_that_matter() {
    let nodes = cluster(&[Server::Ours(4), OURS], &[]);
    let seed = nodes[0].address();
    // These tags are in the slots 3300 and 7365.
    write_lines(&nodes, ["b", "c"].map(|tag| format!("SETRANGE {{{tag}}} 1000000 end")));
    run(&format!("cluster rebalance {seed} --by memory")).is(0, &["Move 1 slot (7365)"]);
    assert_eq!((keys_len(&nodes[0]), slots_len(&nodes[0])), (1, 8191));

    let by_load = format!("cluster rebalance {seed} --by load --interval 2");
    run(&by_load).is(1, &["needs 'cluster-slot-stats-enabled yes'"]);
    nodes.iter().for_each(|node| config_set(node, "cluster-slot-stats-enabled", "yes"));
    let directory = CheckDirectory::new();
    let mut tool = spawn_in(&directory, &by_load);
    await_line(&mut tool, "Measuring the load");
    // These tags are in the slots 15495 and 11298.
    let mut client = nodes[1].connect();
    while tool.is_running() {
        client.pipeline(&[vec!["INCR", "{a}"], vec!["INCR", "{d}"]]);
    }
    assert!(tool.wait().success() && tool.log().contains("Move 1 slot"), "{}", tool.log());
    assert_eq!(slots_len(&nodes[0]), 8192);
}

#[test]
fn synchronous_shards_can_be_created_removed_and_added_again() {
    check_synchronous_shards("yes");
}

/// A drained primary then stays a primary, which a reset alone does not take out of its quorum.
#[test]
fn synchronous_shards_can_be_added_again_without_replica_migration() {
    check_synchronous_shards("no");
}

fn check_synchronous_shards(allows_migration: &str) {
    let options =
        ["--min-sync-replicas", "1", "--cluster-allow-replica-migration", allows_migration];
    let start = || member(OURS).words(&options).node();
    let nodes: Vec<Node> = (0..6).map(|_| start()).collect();
    let (seed, kept, other) =
        (nodes[0].address(), listed(&nodes[..3], ","), listed(&nodes[3..], ","));
    run(&format!("cluster create {kept} {other}")).is(0, &["Done"]);
    write_strings(&nodes, 1000);
    let before = contents(&nodes);
    run(&format!("cluster remove {seed} {}", listed(&nodes[1..3], " ")))
        .is(1, &["needs 2 members"]);
    let remove = format!("cluster remove {seed} --except {kept} 127.0.0.1:1");
    run(&remove).is(1, &["127.0.0.1:1 is not a member"]);
    run(&format!("{remove} --ignore-unknown")).is(0, &["Done"]);
    assert_eq!((slots_len(&nodes[0]), &*nodes[0].info("quorum_members")), (16384, "3"));
    assert!(contents(&nodes) == before);

    // A former replica is now the primary.
    run(&format!("cluster create {kept} {}", listed(nodes[3..].iter().rev(), ",")))
        .is(0, &["Done"]);
    run(&format!("cluster rebalance {seed}")).is(0, &["Done"]);
    assert_eq!((slots_len(&nodes[5]), &*nodes[5].info("quorum_status")), (8192, "ok"));
    run(&format!("cluster remove {} {seed}", nodes[5].address())).is(0, &["Fail over"]);
    let successor = nodes[1..3].iter().find(|node| is_primary(node)).unwrap();
    assert_eq!(["quorum_status", "quorum_members"].map(|it| successor.info(it)), ["ok", "2"]);
    assert!(contents(&nodes) == before);
}

/// Regression: a synchronous shard does not keep waiting for a member that was down when it was
/// removed.
#[test]
fn a_removed_member_that_is_down_leaves_its_quorum() {
    let start = || member(OURS).words(&["--min-sync-replicas", "1"]).node();
    let mut nodes: Vec<Node> = (0..3).map(|_| start()).collect();
    run(&format!("cluster create {}", listed(&nodes, ","))).is(0, &["Done"]);
    let await_count = |node: &Node, field: &str, count: &str| {
        eventually(field, || (node.info(field) == count).then_some(()));
    };
    await_count(&nodes[0], "quorum_connected_members", "3");
    nodes[2].signal(libc::SIGKILL);
    nodes[2].wait();
    await_count(&nodes[0], "quorum_connected_members", "2");
    run(&format!("cluster remove {} {}", nodes[0].address(), nodes[2].address()))
        .is(0, &["from the quorum", "Done"]);
    await_count(&nodes[0], "quorum_members", "2");
}

#[test]
fn a_failed_replica_is_forgotten_and_one_without_its_files_is_replaced() {
    let mut nodes = cluster(&[OURS], &[(OURS, 0), (OURS, 0)]);
    let seed = nodes[0].address();
    for node in &mut nodes[1..] {
        node.signal(libc::SIGKILL);
        node.wait();
    }
    run(&format!("cluster check {seed}")).is(1, &["found 2 problems"]);
    run(&format!("cluster remove {seed} {seed}")).is(1, &[]);
    run(&format!("cluster remove {seed} {}", nodes[2].address())).is(0, &["so it is not reset"]);
    std::fs::remove_file(nodes[1].directory().join("nodes.conf")).unwrap();
    nodes[1].start_again();
    run(&format!("cluster create {}", listed(&nodes[..2], ","))).is(0, &["Forget", "Done"]);
    assert!(follows(&nodes[1], &nodes[0]) && known_nodes(&nodes[0]) == "2");
}

#[test]
fn tls_and_a_password_file_work_and_no_message_has_the_password() {
    let (certificates, directory) = (CertificateDirectory::create(), CheckDirectory::new());
    let start = || {
        member(OURS).with_tls(&certificates).words(&[
            "--requirepass",
            "se,cret",
            "--masterauth",
            "se,cret",
        ])
    };
    let nodes = [start().node(), start().node(), start().node()];
    let (seed, tls) = (nodes[0].address(), tool_options(&certificates, "client").join(" "));
    directory.put("password", "\u{feff}se,cret\r\n");
    run(&format!("cluster create rediss://:se,cret@{} {tls}", listed(&nodes[..2], ",")))
        .is(0, &["Done"]);
    for line in [
        format!("add {seed} {}", nodes[2].address()),
        format!("rebalance {seed}"),
        format!("check {seed}"),
    ] {
        run_in(&directory, &format!("cluster {line} {tls} --password-file password"))
            .is(0, &[])
            .lacks("cret");
    }
    run(&format!("cluster check rediss://:secret@{seed} {tls}"))
        .is(1, &["WRONGPASS"])
        .lacks("cret");
    run(&format!("cluster check {seed} redis://:secret@host")).is(2, &["***@host"]).lacks("cret");
    for url in ["redis://host?password=secret", "host,password=secret"] {
        run(&format!("backup {url} directory")).is(1, &["Invalid URL"]).lacks("cret");
    }
    run("restore redis://:secret@host directory").is(1, &["***@host"]).lacks("cret");
}

/// A released command line: the first argument may be a configuration file of any name.
#[test]
fn a_configuration_file_may_have_the_name_of_a_tool() {
    let directory = CheckDirectory::new();
    for name in ["cluster", "import", "backup", "restore"] {
        directory.put(name, "no-such-directive yes\n");
        run_in(&directory, name).is(1, &["FATAL CONFIG FILE ERROR"]);
        run_in(&directory, &format!("{name} --port 1")).is(1, &["FATAL CONFIG FILE ERROR"]);
    }
}

/// Regression: a large key among many small ones counts against the receiver's `maxmemory`.
#[test]
fn a_large_key_that_the_samples_miss_is_measured() {
    let nodes = cluster(&[OURS; 2], &[]);
    // This tag is in slot 15495.
    write_lines(&nodes, (0..2000).map(|number| format!("SET {{a}}{number} {number}")));
    write_lines(&nodes, ["SETRANGE {a}large 30000000 end".to_owned()]);
    let used: u64 = nodes[0].info("used_memory").parse().unwrap();
    config_set(&nodes[0], "maxmemory", &(used + (20 << 20)).to_string());
    run(&format!("cluster remove {} {}", nodes[0].address(), nodes[1].address()))
        .is(1, &["left below its maxmemory"]);
}
