//! Replication, clusters, sentinels and proxies over TLS, mixed with Redis. Unless a test says
//! otherwise, no process has a plain-text port, so all traffic must use TLS.

use crate::common::cluster::{self, OURS, member, wait_until_replica_of, wait_until_settled};
use crate::common::ports::free_port;
use crate::common::replication::{
    Server, Writer, assert_same_data, config_set, fill, follow, number, wait_for_link,
};
use crate::common::sentinel::{self, Settings};
use crate::common::tls::*;
use crate::common::{Client, Node, Reply, Start, eventually};

const REDIS: Server = Server::Redis;

fn check_chain(directory: &CertificateDirectory, version: &str) {
    let start =
        |kind: Server| kind.start().with_tls(directory).option("--tls-protocols", version).node();
    let chain = [Server::Ours(2), REDIS, Server::Ours(2), OURS].map(start);
    fill(&chain[0]);
    let writer = Writer::start(&chain[0], 1);
    for pair in chain.windows(2) {
        follow(&pair[1], &pair[0]);
        wait_for_link(&pair[1]);
        assert!(pair[0].info("slave0").contains(&format!("port={},", pair[1].port())));
    }
    writer.wait_for_more(2000);
    writer.stop();
    assert_same_data(&chain.each_ref());
    for primary in &chain[..3] {
        assert_eq!(primary.connect().run("CLIENT KILL TYPE replica"), Reply::Integer(1));
        chain[0].connect().run("INCR after");
        assert_same_data(&chain.each_ref());
        assert!(number(primary, "sync_partial_ok") > 0);
    }
}

#[test]
fn a_chain_through_redis_replicates() {
    check_chain(&CertificateDirectory::create(), "TLSv1.3");
}

/// Chained replication works over TLS 1.2 with certificates that have no extensions, like those
/// that Redis's own test script generates.
#[test]
fn a_chain_replicates_with_tls_12_and_certificates_without_extensions() {
    let directory = CertificateDirectory::create();
    directory.issue("node", CertificateSpec { extensions: "", key: "rsa:2048", ..USUAL });
    check_chain(&directory, "TLSv1.2");
}

#[test]
fn redis_cli_creates_and_reshards_a_mixed_cluster_that_fails_over() {
    let directory = CertificateDirectory::create();
    let mut nodes =
        [OURS, REDIS, OURS, REDIS, OURS].map(|kind| member(kind).with_tls(&directory).node());
    let cli = |words: String| {
        printed_by("redis-cli", |it| {
            it.args(tool_options(&directory, "client")).args(words.split(' '))
        })
    };
    let addresses = nodes.each_ref().map(cluster::address);
    let said = cli(format!("--cluster create {} --cluster-yes", addresses[..3].join(" ")));
    assert!(said.contains("All 16384 slots covered"), "{said}");
    wait_until_settled(&nodes.each_ref()[..3]);
    // These keys are in the first slot of the first node, the first slot of the second node, and a
    // slot of the third.
    let (keys, port) = (["3560", "18403", "a"], nodes[2].port());
    keys.iter().for_each(|key| assert_eq!(cli(format!("-c -p {port} SET {key} {key}")), "OK\n"));
    for (from, to) in [(1, 0), (0, 1)] {
        let [from, to] = [from, to].map(|at| cluster::id(&nodes[at]));
        let slots =
            format!("--cluster-from {from} --cluster-to {to} --cluster-slots 1 --cluster-yes");
        let said = cli(format!("--cluster reshard {} {slots}", addresses[0]));
        assert!(said.trim_end().ends_with(": ."), "expected one key to move: {said}");
        wait_until_settled(&nodes.each_ref()[..3]);
    }
    cluster::begin_move(&nodes[2], &nodes[0], 15_000, 16_000);
    assert_eq!(cluster::outcome(&nodes[2]).0, "success");
    for (primary, replica) in [(0, 3), (1, 4)] {
        cluster::meet(&nodes[replica], &nodes[primary]);
        let order = ["CLUSTER", "REPLICATE", &cluster::id(&nodes[primary])];
        eventually("the replica knows its primary", || {
            (nodes[replica].connect().call(&order) == Reply::ok()).then_some(())
        });
        wait_until_replica_of(&nodes[replica], &nodes[primary]);
        for node in &nodes[..=replica] {
            let id = cluster::id(&nodes[replica]);
            eventually("all nodes know the replica", || {
                cluster::slots(node).concat().contains(&id).then_some(())
            });
        }
        nodes[primary].signal(9);
        nodes[primary].wait();
        cluster::wait_until_primary(&nodes[replica]);
        nodes[primary].start_again();
        wait_until_replica_of(&nodes[primary], &nodes[replica]);
    }
    wait_until_settled(&nodes.each_ref());
    keys.iter()
        .for_each(|key| assert_eq!(cli(format!("-c -p {port} GET {key}")), format!("{key}\n")));
}

/// Asserts that redirections, CLUSTER SLOTS and CLUSTER NODES give this client `port` for the other
/// node, which owns the key `a`.
fn check_ports(client: &mut Client, port: u16) {
    let moved = format!("MOVED 15495 127.0.0.1:{port}");
    eventually(&moved, || (client.run("GET a").error() == moved).then_some(()));
    client.run("RESET");
    for command in
        ["GET a", "BLPOP a 0", "SSUBSCRIBE a", "SPUBLISH a b", "EVAL return 1 a", "WATCH a"]
    {
        assert_eq!(client.run(command).error(), moved, "{command}");
    }
    let slots = client.run("CLUSTER SLOTS");
    assert_eq!(slots.members()[1].members()[2].members()[1].integer(), port.into());
    assert!(client.run("CLUSTER NODES").text().contains(&format!(":{port}@")));
}

#[test]
fn redirections_use_the_tls_or_plain_port_to_match_the_client() {
    let directory = CertificateDirectory::create();
    for kinds in [[OURS, OURS], [OURS, REDIS], [REDIS, OURS]] {
        let plain = [0; 2].map(|_| free_port());
        let start = |at: usize| {
            member(kinds[at]).with_tls(&directory).option("--port", &plain[at].to_string())
        };
        let nodes = [0, 1].map(|at| start(at).node());
        cluster::join(&nodes, &[]);
        let open = ["CLUSTER", "SETSLOT", "3300", "MIGRATING", &cluster::id(&nodes[1])];
        assert_eq!(nodes[0].connect().call(&open), Reply::ok());
        let without = Client::connect((nodes[0].ip(), plain[0]).into());
        for (mut client, port) in [(nodes[0].connect(), nodes[1].port()), (without, plain[1])] {
            check_ports(&mut client, port);
            assert_eq!(client.run("GET b").error(), format!("ASK 3300 127.0.0.1:{port}"));
        }
    }
}

#[test]
fn a_running_cluster_changes_over_to_tls_without_a_full_sync() {
    let directory = CertificateDirectory::create();
    let nodes = [0; 3].map(|_| showing(member(OURS), &directory, "node").node());
    cluster::join(&nodes, &[0]);
    let (ports, full_syncs) = ([0; 3].map(|_| free_port()), number(&nodes[0], "sync_full"));
    nodes
        .iter()
        .zip(ports)
        .for_each(|(node, port)| config_set(node, "tls-port", &port.to_string()));
    let connect = |at: usize| {
        Client::connect((nodes[at].ip(), ports[at]).into()).with_tls(&directory.context("client"))
    };
    check_ports(&mut connect(0), ports[1]);
    nodes.iter().for_each(|node| config_set(node, "tls-replication", "yes"));
    sentinel::wait_until_follows(&nodes[2], ports[0]);
    assert_eq!(number(&nodes[0], "sync_full"), full_syncs);

    let links = |node: &Node| node.connect().run("CLUSTER LINKS").members().len();
    config_set(&nodes[1], "tls-cluster", "yes");
    eventually("all plain-text links are closed", || (links(&nodes[1]) == 0).then_some(()));
    nodes.iter().for_each(|node| config_set(node, "tls-cluster", "yes"));
    eventually("all links are back", || nodes.iter().all(|node| links(node) == 4).then_some(()));
    wait_until_settled(&nodes.each_ref());
    nodes.iter().for_each(|node| config_set(node, "port", "0"));
    check_ports(&mut connect(0), ports[1]);
    let mut client = connect(0);
    assert_eq!([client.run("SET b 1"), client.run("WAIT 1 0")], [Reply::ok(), Reply::Integer(1)]);
}

#[test]
fn mixed_sentinels_replace_a_primary_and_a_proxy_follows() {
    let directory = CertificateDirectory::create();
    let [mut old, new] =
        [REDIS, OURS].map(|kind| kind.start().configuration("").with_tls(&directory).node());
    follow(&new, &old);
    wait_for_link(&new);
    let notices = Settings::with_quorum(1);
    let votes = Settings { down_after_ms: notices.down_after_ms * 100, ..notices.clone() };
    let sentinels =
        [(Start::ringfort(1), notices), (Start::redis(), votes)].map(|(start, settings)| {
            sentinel::watch_as(start.with_tls(&directory), old.port(), &settings)
        });
    sentinel::wait_until_met(&sentinels.each_ref(), 1);
    let lines =
        [format!("sentinels {}", sentinels[0].address()), format!("group 0 {}", sentinel::GROUP)];
    let proxy = Start::proxy(&lines).with_tls(&directory).node();
    assert_eq!(proxy.connect().run("SET key value"), Reply::ok());
    assert_same_data(&[&old, &new]);
    old.signal(9);
    old.wait();
    assert_eq!(sentinel::wait_for_switch(&sentinels.each_ref(), old.port()), new.port());
    sentinel::wait_until_writable(&proxy);
    assert_eq!(proxy.connect().run("GET key"), Reply::bulk("value"));
}

#[test]
fn a_proxy_has_tls_on_either_side_or_on_both() {
    let directory = CertificateDirectory::create();
    let encrypted = [OURS, REDIS].map(|kind| member(kind).with_tls(&directory).node());
    cluster::join(&encrypted, &[]);
    let plain = OURS.node();
    let proxy_for_cluster = Start::proxy(&[format!("cluster {}", encrypted[0].address())]);
    let before_plain = Start::proxy(&[format!("server {}", plain.address())]);
    for start in [
        proxy_for_cluster.clone().with_tls(&directory),
        showing(proxy_for_cluster, &directory, "client").option("--tls-cluster", "yes"),
        before_plain.with_tls(&directory).words(&[
            "--tls-cluster",
            "no",
            "--tls-replication",
            "no",
        ]),
    ] {
        let proxy = start.node();
        let [mut client, mut waits, mut listens] = [0; 3].map(|_| proxy.connect());
        assert_eq!(client.run("MSET a 1 b 2"), Reply::ok());
        assert_eq!(client.run("MGET a b").texts(), ["1", "2"]);
        assert_eq!(client.run("DBSIZE"), Reply::Integer(2));
        waits.send_command(&["BLPOP", "queue", "0"]);
        client.run("RPUSH queue job");
        assert_eq!(waits.read().texts(), ["queue", "job"]);
        listens.run("SUBSCRIBE news");
        client.run("PUBLISH news today");
        assert_eq!(listens.read().texts(), ["message", "news", "today"]);
    }
}
