//! `ringfort status` names each problem, and none in a healthy deployment.

use std::fs;

use super::support::{run, run_in, write_strings};
use crate::common::append_only::{appending, kill, run_all};
use crate::common::check::{CheckDirectory, CheckOutput};
use crate::common::cluster::{OURS, cluster, id};
use crate::common::disk::{InjectedDiskFault, on_faulty_disk};
use crate::common::long_running::{kill_script, start_endless_script};
use crate::common::proxy::proxy_for_servers;
use crate::common::replication::{
    Server, Stopped, config_set, follow, promote, replica_of, wait_for_link,
};
use crate::common::sentinel::{Settings, group, wait_until_met, watch};
use crate::common::tls::{CertificateDirectory, tool_options};
use crate::common::{Node, Reply, Start, eventually};
use crate::synchronous::shard::trio;

const RISK: i32 = 3;
const OUTAGE: i32 = 4;
const KINDS: [Server; 2] = [Server::Ours(2), Server::Redis];

fn status(seed: &Node, options: &str) -> CheckOutput {
    run(&format!("status {} {options}", seed.address()))
}

/// Waits until the report has the problem `check`, and the exit status `exit`.
#[track_caller]
fn expect(seed: &Node, exit: i32, check: &str) {
    eventually(check, || {
        let output = status(seed, "--json --timeout 30");
        let is_named = output.text.contains(&format!("\"check\": \"{check}\""));
        println!("{}", output.text);
        (is_named && output.status == exit).then_some(())
    });
}

/// Waits until the report has no problems, and checks that it lists exactly `members`.
#[track_caller]
fn expect_healthy<'a>(seed: &Node, members: impl IntoIterator<Item = &'a Node>) {
    let output = eventually("there are no problems", || {
        let output = status(seed, "--events 0 --timeout 30");
        println!("{}", output.text);
        (output.status == 0).then_some(output)
    });
    output.is(0, &["No problems"]);
    let rows = output.text.lines().skip_while(|line| !line.starts_with("MEMBER")).skip(1);
    let mut listed: Vec<&str> = rows.filter_map(|row| row.split_whitespace().next()).collect();
    let mut expected: Vec<String> =
        members.into_iter().map(|it| it.address().to_string()).collect();
    listed.sort_unstable();
    expected.sort_unstable();
    assert_eq!(listed, expected);
}

/// Checks the problem that a directive's `value` causes, and restores the directive.
#[track_caller]
fn expect_with(node: &Node, name: &str, value: &str, exit: i32, check: &str) {
    let before = node.connect().call(&["CONFIG", "GET", name]).texts().remove(1);
    config_set(node, name, value);
    expect(node, exit, check);
    config_set(node, name, &before);
}

#[test]
fn a_replica_set_has_problems_only_while_their_causes_last() {
    for kind in KINDS {
        let nodes = group(kind);
        let [primary, replica, _] = &nodes;
        write_strings(&nodes[..1], 1000);
        expect_healthy(primary, &nodes);
        expect_with(primary, "maxmemory", "1", OUTAGE, "out-of-memory");
        expect_with(primary, "min-replicas-to-write", "3", OUTAGE, "few-replicas");
        expect_with(primary, "min-replicas-to-write", "2", RISK, "no-spare-replica");
        expect_with(primary, "save", "", RISK, "empty-restart");
        expect_with(replica, "maxmemory", "1", RISK, "small-replica");
        expect_with(replica, "min-replicas-to-write", "2", RISK, "few-replicas");
        expect_healthy(replica, &nodes);

        let file = primary.directory().join("dump.rdb");
        let _ = fs::remove_file(&file);
        fs::create_dir(file).unwrap();
        run_all(&mut primary.connect(), &["BGSAVE SCHEDULE"]);
        expect(replica, OUTAGE, "save-failed");
        expect_with(primary, "stop-writes-on-bgsave-error", "no", RISK, "save-failed");
    }
}

/// Regression: a tier with room hid the outage.
#[test]
fn values_that_cannot_move_to_the_tier_cause_an_outage() {
    let start = Server::Ours(2).start().option("--maxmemory", "4mb");
    let start = start.option("--tier-dir", env!("CARGO_TARGET_TMPDIR"));
    let start = start.option("--tier-size", "256mb").option("--tier-max-value-size", "16kb");
    let node = start.node();
    let mut client = node.connect();
    let value = "x".repeat(20_000);
    let is_refused = |key: u32| client.call(&["SET", &key.to_string(), &value]) != Reply::ok();
    assert!((0..1000).any(is_refused));
    expect(&node, OUTAGE, "out-of-memory");
}

#[test]
fn a_replica_that_has_discarded_a_write_is_a_risk() {
    let primary = Server::Ours(2).node();
    let replica = Server::Redis.node();
    follow(&replica, &primary);
    wait_for_link(&replica);
    run_all(&mut primary.connect(), &["JSON.SET document $ 1"]);
    expect(&primary, RISK, "discarded-writes");
}

#[test]
fn a_node_that_cannot_be_asked_is_a_finding() {
    for kind in KINDS {
        let mut nodes = group(kind);
        let [primary, replica, other] = &nodes;
        let stopped = Stopped::stop(other);
        let hung = format!("{}: does not answer: no reply within", other.address());
        let row = format!("  {}  replica  ", replica.address());
        eventually("only the hung replica is missing", || {
            let output = status(primary, "--timeout 1");
            (output.status == RISK && output.text.contains(&hung) && output.text.contains(&row))
                .then_some(())
        });
        drop(stopped);

        let mut admin = replica.connect();
        run_all(&mut admin, &["ACL SETUSER default -config"]);
        expect(primary, RISK, "unchecked");
        run_all(&mut admin, &["ACL SETUSER default +config >secret"]);
        expect(primary, RISK, "denied");
        // The other nodes need no password.
        run(&format!("status redis://:secret@{} --timeout 30", primary.address()))
            .is(0, &[])
            .lacks("secret");
        run_all(&mut admin, &["ACL SETUSER default nopass"]);

        let mut admin = primary.connect();
        run_all(&mut admin, &["CONFIG SET maxclients 1"]);
        expect(replica, OUTAGE, "too-many-clients");
        run_all(&mut admin, &["CONFIG SET maxclients 100 busy-reply-threshold 1"]);
        let _script = start_endless_script(primary, &["key"]);
        expect(replica, OUTAGE, "busy-script");
        kill_script(primary);

        kill(&mut nodes[0]);
        expect(&nodes[0], OUTAGE, "unreachable");
        expect(&nodes[1], OUTAGE, "link-down");
    }
}

#[test]
fn a_node_reports_its_pauses_syncs_loads_and_disk() {
    let primary =
        on_faulty_disk(appending("everysec")).option("--repl-diskless-sync-delay", "0").node();
    let mut client = primary.connect();
    expect(&primary, RISK, "no-replica");
    run_all(&mut client, &["SET key value", "SAVE", "CLIENT PAUSE 3600000 WRITE"]);
    expect(&primary, OUTAGE, "paused");
    run_all(&mut client, &["CLIENT UNPAUSE", "CONFIG SET rdb-key-save-delay 1000000000"]);

    let replica = Node::ringfort(1);
    follow(&replica, &primary);
    expect(&primary, RISK, "full-sync");

    let snapshot = fs::read(primary.directory().join("dump.rdb")).unwrap();
    let loading = Start::ringfort(1).option("--key-load-delay", "1000000000");
    let mut loading =
        loading.with_file("dump.rdb", &snapshot).node_after_log_line("Loading RDB file");
    expect(&loading, OUTAGE, "loading");
    kill(&mut loading);

    InjectedDiskFault::WriteFails.begin(&primary);
    client.send_command(&["SET", "key", "other"]);
    expect(&primary, OUTAGE, "aof-failed");
}

#[test]
fn sentinels_are_found_from_a_node_and_checked() {
    for kind in KINDS {
        let nodes = group(kind);
        let settings = Settings { down_after_ms: 600_000, ..Settings::with_quorum(2) };
        let mut sentinels = [0; 3].map(|_| watch(kind, nodes[0].port(), &settings));
        wait_until_met(&sentinels.each_ref(), 2);
        expect_healthy(&nodes[1], nodes.iter().chain(&sentinels));
        expect_healthy(&sentinels[0], nodes.iter().chain(&sentinels));

        nodes[1..].iter().for_each(|replica| config_set(replica, "replica-priority", "0"));
        expect(&sentinels[0], RISK, "no-candidate");
        run_all(&mut sentinels[1].connect(), &["SENTINEL REMOVE group"]);
        kill(&mut sentinels[2]);
        expect(&sentinels[0], RISK, "no-sentinel-quorum");
        expect(&sentinels[0], RISK, "peers-down");
        promote(&nodes[1]);
        follow(&nodes[0], &nodes[1]);
        expect(&sentinels[0], OUTAGE, "wrong-primary");
    }
}

#[test]
fn credentials_do_not_follow_a_hello_that_any_user_could_have_published() {
    let node = Server::Redis.node();
    let sentinel = watch(OURS, node.port(), &Settings::with_quorum(1));
    let address = sentinel.address().to_string();
    let line = format!("status redis://:secret@{} --timeout 30", node.address());
    eventually("the sentinel is found", || run(&line).text.contains(&address).then_some(()));
    run_all(&mut node.connect(), &["ACL SETUSER application"]);
    run(&line).is(RISK, &["could forge"]).lacks(&address);
}

#[test]
fn a_cluster_that_refuses_writes_fails_both_checks() {
    let nodes = cluster(&[OURS, OURS, Server::Redis], &[(OURS, 0), (OURS, 1), (OURS, 2)]);
    nodes.iter().for_each(|node| config_set(node, "save", "3600 1"));
    expect_healthy(&nodes[3], &nodes);
    expect_with(&nodes[4], "cluster-replica-no-failover", "yes", RISK, "no-candidate");

    let check = format!("cluster check {}", nodes[0].address());
    run(&check).is(0, &[]);
    config_set(&nodes[2], "maxmemory", "1");
    expect(&nodes[0], OUTAGE, "out-of-memory");
    run(&check).is(1, &[&format!("Problem: {} refuses writes (OOM)", nodes[2].address())]);
    config_set(&nodes[2], "maxmemory", "0");

    let mut client = nodes[0].connect();
    run_all(&mut client, &[&format!("CLUSTER SETSLOT 7 MIGRATING {}", id(&nodes[1]))]);
    expect(&nodes[5], RISK, "open-slot");
    run_all(&mut client, &["CLUSTER SETSLOT 7 STABLE", "CLUSTER DELSLOTS 7"]);
    expect(&nodes[5], OUTAGE, "cluster-down");

    let small = cluster(&[OURS], &[]);
    expect(&small[0], RISK, "few-primaries");
}

#[test]
fn a_synchronous_shard_reports_each_lost_member() {
    let mut nodes = trio();
    expect_healthy(&nodes[2], &nodes);
    kill(&mut nodes[2]);
    expect(&nodes[0], RISK, "member-missing");
    expect(&nodes[0], RISK, "no-spare-replica");
    kill(&mut nodes[1]);
    expect(&nodes[0], OUTAGE, "no-quorum");
    run_all(&mut nodes[0].connect(), &["QUORUM FORCE"]);
    expect(&nodes[0], RISK, "forced");
}

#[test]
fn a_proxy_leads_to_its_backends() {
    let mut nodes = group(OURS);
    let proxy = proxy_for_servers(&[&nodes[0]], &[]);
    expect_healthy(&proxy, nodes.iter().chain([&proxy]));
    let ejecting = proxy_for_servers(&[&nodes[0], &nodes[1]], &["eject yes"]);
    expect(&ejecting, OUTAGE, "wrong-primary");
    kill(&mut nodes[0]);
    let ejected = format!("{}: ejected", nodes[0].address());
    eventually(&ejected, || status(&ejecting, "").text.contains(&ejected).then_some(()));
    eventually("a command fails", || proxy.connect().run("GET key").is_error().then_some(()));
    expect(&proxy, OUTAGE, "backend-down");
}

#[test]
fn replicas_of_each_other_have_no_primary() {
    let nodes = [Server::Redis.node(), Server::Redis.node()];
    follow(&nodes[0], &nodes[1]);
    follow(&nodes[1], &nodes[0]);
    expect(&nodes[0], OUTAGE, "wrong-primary");
}

#[test]
fn a_node_is_listed_once_under_two_addresses() {
    let primary = OURS.start().configuration("").node();
    let _replica = replica_of(&primary, OURS);
    let url = format!("localhost:{}", primary.port());
    eventually("the replica is online", || {
        (run(&format!("status {url}")).status == 0).then_some(())
    });
    run(&format!("status {url} --events 0 --timeout 30"))
        .is(0, &[&url])
        .lacks(&primary.address().to_string());
}

#[test]
fn the_timeline_merges_the_members_events_as_plain_text() {
    let primary = OURS.node();
    let replica = OURS.node();
    run_all(&mut primary.connect(), &["FLUSHALL", "DEBUG SLEEP 0.002"]);
    follow(&replica, &primary);
    wait_for_link(&replica);
    assert!(!primary.connect().call(&["ACL", "SETUSER", "a\x1b[2J\u{9b}"]).is_error());
    for options in ["", "--json"] {
        let output = status(&replica, &format!("--events 100 --timeout 30 {options}"));
        let texts = ["FLUSHALL", "is now a replica", "needs a full sync", "ACL SETUSER"];
        let positions = texts.map(|text| output.text.find(text));
        assert!(positions[0].is_some() && positions.is_sorted(), "{}", output.text);
        assert!(!output.text.contains(['\x1b', '\u{9b}']));
    }
}

#[test]
fn tls_and_a_sentinels_own_password_work() {
    let certificates = CertificateDirectory::create();
    let node = Start::ringfort(1).with_tls(&certificates).option("--requirepass", "secret").node();
    let tls = tool_options(&certificates, "client").join(" ");
    run(&format!("status rediss://:secret@{} {tls} --timeout 30", node.address()))
        .is(RISK, &["has no working replica", "Ringfort 0."]);

    let primary = Start::ringfort(1).option("--requirepass", "secret").node();
    let lines = "requirepass other\nsentinel auth-pass group secret".to_owned();
    let sentinel = watch(OURS, primary.port(), &Settings { lines, ..Settings::with_quorum(1) });
    let directory = CheckDirectory::new();
    directory.put("password", "other");
    let line = format!("status redis://:secret@{} --timeout 30", sentinel.address());
    run_in(&directory, &line).is(RISK, &["WRONGPASS"]);
    let output = run_in(&directory, &format!("{line} --sentinel-password-file password"));
    assert!(output.text.contains("has no working replica"), "{}", output.text);
    output.lacks("cannot be checked");
}
