//! `ringfort import`, without `--follow`.

use std::slice::from_ref;

use super::support::*;
use crate::common::check::CheckDirectory;
use crate::common::cluster::{OURS, begin_move, cluster, outcome};
use crate::common::newer_peers::NewerPeer;
use crate::common::proxy::proxy_for_groups;
use crate::common::replication::{Server, assert_same_data, number, replica_of};
use crate::common::tls::CertificateDirectory;
use crate::common::{Node, Reply, Start, eventually};

/// Starts a Redis that refuses what hosted services refuse, and also the commands `more`.
pub fn hosted(start: Start, more: &[&str]) -> Node {
    let disabled = ["PSYNC", "SYNC", "CONFIG"].iter().chain(more);
    disabled.fold(start, |start, name| start.words(&["--rename-command", name, ""])).node()
}

pub fn import(source: &Node, target: &Node) -> String {
    format!("import redis://{} redis://{}", source.address(), target.address())
}

fn check_copy(source: &[Node], target: &[Node]) {
    let import = import(&source[0], &target[0]);
    run(&import).is(0, &["Copied"]);
    assert_same_contents(source, target);
    assert_eq!(target[0].connect().run("FCALL seven 0"), Reply::Integer(7));
    run(&format!("{import} --verify")).is(0, &["found no differences"]);
}

#[test]
fn all_types_and_databases_are_copied_with_read_permissions_only() {
    let source = [hosted(Start::redis(), &[])];
    write_every_type(&source);
    write_large_keys(&source);
    let mut client = source[0].connect();
    for line in [
        "SELECT 5",
        "SET elsewhere 1",
        "ACL SETUSER reader on >secret ~* +@read +@connection +info +function|list",
    ] {
        assert_eq!(client.run(line), Reply::ok());
    }
    let target = [Server::Ours(4).node()];
    let replica = replica_of(&target[0], OURS);
    let line =
        format!("import redis://reader:secret@{} {}", source[0].address(), target[0].address());
    run(&line).is(0, &["Copied 1521 keys"]).lacks("secret");
    run(&format!("{line} --verify")).is(0, &["Compared 1521 keys"]);
    assert_eq!(client.run("ACL LOG"), Reply::Array(Vec::new()));
    assert_same_contents(&source, &target);
    assert_same_data(&[&target[0], &replica]);
    let calls = |name: &str| target[0].connect().run("INFO commandstats").text().contains(name);
    assert!(
        ["append", "rpush", "sadd", "hset", "zadd", "xadd"]
            .iter()
            .all(|it| calls(&format!("cmdstat_{it}:")))
    );
}

#[test]
fn a_source_without_dump_or_memory_is_copied_in_parts() {
    for disabled in ["DUMP", "MEMORY"] {
        let source = [hosted(Start::redis(), &[disabled])];
        write_every_type(&source);
        check_copy(&source, &[OURS.node()]);
    }
}

#[test]
fn clusters_of_different_sizes_and_standalone_servers_can_be_combined() {
    let source = cluster(&[Server::Redis; 3], &[]);
    write_every_type(&source);
    let middle = cluster(&[Server::Ours(4), OURS], &[]);
    check_copy(&source, &middle);
    check_copy(&middle, &[Server::Redis.node()]);
}

#[test]
fn field_ttls_are_kept_even_if_the_target_cannot_read_the_payload() {
    let (Some(redis), Some(valkey)) = (NewerPeer::Redis.start(), NewerPeer::Valkey.start()) else {
        return;
    };
    let nodes = [hosted(redis, &[]), OURS.node(), valkey.node()];
    write_lines(
        &nodes[..1],
        ["HSET hash a 1 b 2", "HPEXPIREAT hash 32503680000123 FIELDS 1 a"].map(String::from),
    );
    for target in &nodes[1..] {
        run(&import(&nodes[0], target)).is(0, &["Copied 1 key"]);
        assert_eq!(
            target.connect().run("HPEXPIRETIME hash FIELDS 2 a b").to_string(),
            "[:32503680000123, :-1]"
        );
        run(&format!("{} --verify", import(&nodes[0], target))).is(0, &[]);
        target.connect().run("HPERSIST hash FIELDS 1 a");
        run(&format!("{} --verify", import(&nodes[0], target))).is(1, &["the values differ"]);
    }
}

#[test]
fn a_key_of_an_unsupported_type_is_named_and_the_others_are_copied() {
    let Some(redis) = NewerPeer::Redis.start() else { return };
    let (source, target) = (redis.node(), OURS.node());
    write_lines(from_ref(&source), ["SET plain 1", "ARSET array 0 value"].map(String::from));
    run(&import(&source, &target))
        .is(1, &["Cannot copy the key \"array\"", "1 key could not be copied"]);
    assert_eq!(target.connect().run("KEYS *").texts(), ["plain"]);
}

#[test]
fn verify_lists_each_kind_of_difference_and_mirror_removes_them() {
    let (source, target) = ([Server::Redis.node()], [OURS.node()]);
    write_every_type(&source);
    let import = import(&source[0], &target[0]);
    run(&import).is(0, &[]);
    let changes = [
        ("DEL key:1", "\"key:1\" in database 0: missing from the target"),
        ("SET extra 1", "\"extra\" in database 0: only in the target"),
        ("SET words 1", "a set in the source, but a string in the target"),
        ("PERSIST later", "\"later\" in database 0: the expiry times differ"),
        ("SETRANGE medium 19000 x", "\"medium\" in database 0: the values differ"),
        ("LMOVE list list LEFT RIGHT", "\"list\" in database 0: the values differ"),
        ("ZINCRBY sorted 0.0000001 tenth", "\"sorted\" in database 0: the values differ"),
        ("XACK stream readers 1-1", "\"stream\" in database 0: the values differ"),
        ("FUNCTION FLUSH", "The function library numbers differs"),
    ];
    write_lines(&target, changes.map(|(line, _)| line.to_owned()));
    run(&format!("{import} --verify"))
        .is(1, &changes.map(|(_, line)| line))
        .is(1, &["found 9 differences"]);
    run(&import).is(1, &["keys already", "--merge"]);
    run(&format!("{import} --merge")).is(0, &[]);
    run(&format!("{import} --verify")).is(1, &["only in the target", "found 1 difference"]);
    run(&format!("{import} --mirror")).is(0, &[]);
    assert_same_contents(&source, &target);
}

#[test]
fn a_killed_import_resumes_unless_the_target_has_lost_its_keys() {
    let (source, mut target) = ([hosted(Start::redis(), &[])], [OURS.node()]);
    write_strings(&source, 10_000);
    let (directory, import) = (CheckDirectory::new(), import(&source[0], &target[0]));
    let interrupt = || {
        let mut tool = spawn_in(&directory, &format!("{import} --rate 100"));
        eventually("the progress is saved", || {
            let state = std::fs::read_to_string(directory.path("ringfort-import.json")).ok()?;
            (!state.contains("\"done\":0")).then_some(())
        });
        tool.signal(libc::SIGKILL);
        tool.wait();
    };
    interrupt();
    run_in(&directory, &format!("import {} 127.0.0.1:1", source[0].address()))
        .is(1, &["belongs to the import"]);
    run_in(&directory, &import).is(0, &["Resuming after", "Copied 10000 keys"]);
    assert_same_contents(&source, &target);
    assert!(!directory.path("ringfort-import.json").exists());

    target[0].connect().run("FLUSHALL");
    interrupt();
    target[0].connect().run("FLUSHALL");
    run_in(&directory, &import).is(0, &["Scanning from the start"]);
    assert_same_contents(&source, &target);

    target[0].connect().run("FLUSHALL");
    interrupt();
    target[0].signal(libc::SIGKILL);
    target[0].wait();
    target[0].start_again();
    run_in(&directory, &import).is(0, &["Scanning from the start"]);
    assert_same_contents(&source, &target);
}

#[test]
fn slots_that_move_during_the_scan_lose_no_key() {
    let (source, target) = (cluster(&[OURS; 2], &[]), cluster(&[OURS; 2], &[]));
    write_strings(&source, 6000);
    let directory = CheckDirectory::new();
    let mut tool = spawn_in(&directory, &format!("{} --rate 3000", import(&source[0], &target[0])));
    eventually("the scan has begun", || (keys_len(&target[0]) > 0).then_some(()));
    tool.signal(libc::SIGSTOP);
    for nodes in [&source, &target] {
        begin_move(&nodes[1], &nodes[0], 8192, 16000);
        assert_eq!(outcome(&nodes[1]).0, "success");
    }
    tool.signal(libc::SIGCONT);
    assert!(
        tool.wait().success() && tool.log().contains("Scanning from the start"),
        "{}",
        tool.log()
    );
    assert_same_contents(&source, &target);
}

#[test]
fn a_target_that_cannot_keep_the_keys_fails_the_import() {
    let source = [Server::Redis.node()];
    write_lines(&source, (0..3000).map(|number| format!("SETRANGE {number} 10000 x")));
    for (policy, error) in [("noeviction", "OOM"), ("allkeys-lru", "evicted")] {
        let target = Server::Ours(4)
            .start()
            .words(&["--maxmemory", "12mb", "--maxmemory-policy", policy])
            .node();
        run(&import(&source[0], &target)).is(1, &[error]).lacks("Copied");
    }
}

#[test]
fn the_source_is_never_the_target() {
    let primary = OURS.node();
    let replica = replica_of(&primary, OURS);
    write_strings(from_ref(&primary), 10);
    let changes = number(&primary, "rdb_changes_since_last_save");
    run(&format!("import localhost:{} {} --mirror", primary.port(), primary.address()))
        .is(1, &["same server"]);
    run(&format!("{} --mirror", import(&replica, &primary))).is(1, &["same server"]);
    assert_eq!(number(&primary, "rdb_changes_since_last_save"), changes);
}

#[test]
fn one_database_can_go_into_another_or_through_a_proxy() {
    let (source, target) = (Server::Redis.node(), cluster(&[OURS], &[]));
    let mut client = source.connect();
    ["SET zero 0", "SELECT 3", "SET three 3"]
        .iter()
        .for_each(|line| assert_eq!(client.run(line), Reply::ok()));
    run(&import(&source, &target[0])).is(1, &["Database 3 is needed"]);
    assert_eq!(keys_len(&target[0]), 0);
    run(&format!("import {}/3 {}/0", source.address(), target[0].address()))
        .is(0, &["Copied 1 key"]);
    assert_eq!(target[0].connect().run("KEYS *").texts(), ["three"]);

    let groups = [OURS.node(), OURS.node()];
    let proxy = proxy_for_groups(&[&groups[0], &groups[1]], &[]);
    client.run("FLUSHALL");
    write_every_type(from_ref(&source));
    run(&import(&source, &proxy)).is(0, &[]);
    run(&format!("{} --verify", import(&source, &proxy))).is(0, &[]);
}

#[test]
fn each_side_has_its_own_certificates_and_password() {
    let (certificates, directory) =
        ([0; 2].map(|_| CertificateDirectory::create()), CheckDirectory::new());
    let source = [Start::redis().with_tls(&certificates[0]).node()];
    let target = [Start::ringfort(1).with_tls(&certificates[1]).node()];
    write_every_type(&source);
    let mut command = std::process::Command::new(crate::common::node::ringfort_binary());
    command.arg("import");
    for (side, (node, files)) in
        ["source", "target"].iter().zip([&source[0], &target[0]].iter().zip(&certificates))
    {
        assert_eq!(
            node.connect().run(&format!("ACL SETUSER {side} on >secret-{side} ~* +@all")),
            Reply::ok()
        );
        command.arg(format!("rediss://{}", node.address())).arg(format!("--{side}-user={side}"));
        for (option, file) in [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")]
        {
            command.arg(format!("--{side}-{option}={}", files.path(file)));
        }
    }
    directory.put("password", "secret-target\n");
    command.env("RINGFORT_SOURCE_PASSWORD", "secret-source").arg("--target-password-file=password");
    directory.run(&mut command, "").is(0, &["Copied"]).lacks("secret");
    assert_same_contents(&source, &target);
}

#[test]
fn an_interrupted_merge_cannot_be_continued_by_following() {
    let (source, target, directory) = ([OURS.node()], OURS.node(), CheckDirectory::new());
    write_strings(&source, 3000);
    target.connect().run("SET own 1");
    let import = import(&source[0], &target);
    let mut tool = spawn_in(&directory, &format!("{import} --merge --rate 10"));
    eventually("the state is saved", || {
        directory.path("ringfort-import.json").exists().then_some(())
    });
    tool.signal(libc::SIGKILL);
    tool.wait();
    run_in(&directory, &format!("{import} --follow")).is(1, &["had --merge"]);
    assert_eq!(target.connect().run("GET own").text(), "1");
}

#[test]
fn a_replica_that_has_not_synced_is_no_source() {
    let (source, target) = (OURS.node(), OURS.node());
    crate::common::replication::follow_port(&source, 1);
    target.connect().run("SET own 1");
    run(&format!("{} --mirror --wait 0", import(&source, &target))).is(1, &["has not synced"]);
    assert_eq!(keys_len(&target), 1);
}

/// Regression: a wrong or missing certificate was tried again until `--wait` had ended.
#[test]
fn a_rejected_certificate_is_not_waited_for() {
    let [certificates, others] = [(); 2].map(|()| CertificateDirectory::create());
    let node = Start::ringfort(1).with_tls(&certificates).node();
    for authority in [&certificates, &others] {
        let options = format!("--cacert {} --wait 100000", authority.path("ca.crt"));
        run(&format!("cluster check rediss://{} {options}", node.address())).is(1, &["ertificate"]);
    }
}
