//! `ringfort backup` and `ringfort restore`.

use std::process::Command;
use std::slice::from_ref;

use super::support::*;
use crate::common::append_only::run_all;
use crate::common::check::{CheckDirectory, CheckOutput, fixture};
use crate::common::cluster::{OURS, begin_move, cluster, id, outcome};
use crate::common::newer_peers::NewerPeer;
use crate::common::node::ringfort_binary;
use crate::common::proxy::{proxy_for_groups, proxy_for_servers};
use crate::common::replication::{
    Server, Stopped, assert_same_data, config_set, digest, follow_port, number, replica_of,
};
use crate::common::throttled_relay::ThrottledRelay;
use crate::common::{Node, Reply, eventually, sentinel};

/// Runs a shell command, in which `$0` is `ringfort`.
fn shell(directory: &CheckDirectory, line: &str) -> CheckOutput {
    directory
        .run(Command::new("bash").args(["-o", "pipefail", "-c", line]).arg(ringfort_binary()), "")
}

#[test]
fn a_clusters_backup_comes_from_replicas_and_fits_any_other_size() {
    let source = cluster(&[Server::Ours(4), Server::Redis, OURS], &[(OURS, 0), (Server::Redis, 1)]);
    write_every_type(&source);
    let directory = CheckDirectory::new();
    let origins = [("replica", 3), ("replica", 4), ("primary", 2)]
        .map(|(role, at)| format!("from the {role} {}", source[at].address()));
    run_in(&directory, &format!("backup redis://{} monday", source[3].address()))
        .is(0, &origins.each_ref().map(String::as_str));
    run_in(&directory, &format!("backup {} monday", source[0].address()))
        .is(1, &["monday is not empty"]);
    for target in [cluster(&[Server::Ours(4), OURS], &[]), vec![Server::Redis.node()]] {
        let restore = format!("restore monday redis://{}", target[0].address());
        run_in(&directory, &format!("{restore} --dry-run")).is(0, &["is valid, and has 1514 keys"]);
        assert_eq!(keys_len(&target[0]), 0);
        run_in(&directory, &restore).is(0, &["Restored 1514 keys"]);
        assert_same_contents(&source, &target);
        assert!(target.iter().all(|node| node.connect().run("FCALL seven 0") == Reply::Integer(7)));
        run_in(&directory, &restore).is(1, &["keys already", "Nothing was written"]);
        run_in(&directory, &format!("{restore} --merge")).is(0, &[]);
    }
}

#[test]
fn a_servers_backup_passes_through_a_pipe_with_large_keys_and_field_ttls() {
    let source = [Server::Ours(4).start().option("--rdbchecksum", "no").node()];
    write_every_type(&source);
    write_large_keys(&source);
    write_lines(
        &source,
        ["HPEXPIREAT hash 32503680000123 FIELDS 1 field", "MOVE number 7"].map(String::from),
    );
    let target = [Server::Ours(4).node()];
    let replica = replica_of(&target[0], OURS);
    let line =
        format!("$0 backup {} - | $0 restore - {}", source[0].address(), target[0].address());
    shell(&CheckDirectory::new(), &line).is(0, &["Backed up 1520 keys", "Restored 1520 keys"]);
    assert_same_contents(&source, &target);
    assert_same_data(&[&target[0], &replica]);
    assert_eq!(
        target[0].connect().run("HPEXPIRETIME hash FIELDS 1 field").to_string(),
        "[:32503680000123]"
    );
}

#[test]
fn a_damaged_backup_is_rejected_before_anything_is_written() {
    let (source, target, directory) =
        (cluster(&[OURS; 2], &[]), OURS.node(), CheckDirectory::new());
    write_every_type(&source);
    run_in(&directory, &format!("backup {} old", source[0].address())).is(0, &[]);
    write_lines(&source, (0..20).map(|number| format!("SET key:{number} VALUE:{number}")));
    run_in(&directory, &format!("backup {} new", source[0].address())).is(0, &[]);
    let rejects = |name: &str, damaged: &[u8], path: &str| {
        let intact = directory.read(name);
        directory.put(name, damaged);
        run_in(&directory, &format!("restore {path} {}", target.address()))
            .is(1, &["Nothing was written"]);
        directory.put(name, intact);
    };
    for (name, paths) in
        [("new/shard-1.rdb", &["new", "new/shard-1.rdb"][..]), ("new/manifest.json", &["new"])]
    {
        let bytes = directory.read(name);
        let mut variants =
            vec![[&bytes[..], b"x"].concat(), [&bytes[..bytes.len() - 8], &[0; 8]].concat()];
        for at in [0, 7, bytes.len() / 2, bytes.len() - 9, bytes.len() - 2] {
            variants.push(bytes[..at].to_vec());
            variants.push([&bytes[..at], &[bytes[at] ^ 1], &bytes[at + 1..]].concat());
        }
        for (damaged, path) in
            variants.iter().flat_map(|it| paths.iter().map(move |path| (it, path)))
        {
            rejects(name, damaged, path);
        }
    }
    rejects("new/shard-1.rdb", &directory.read("old/shard-1.rdb"), "new");
    for name in ["shard-1.rdb", "manifest.json"] {
        std::fs::remove_file(directory.path(&format!("new/{name}"))).unwrap();
        run_in(&directory, &format!("restore new {}", target.address()))
            .is(1, &[name, "Nothing was written"]);
    }
    assert_eq!(number(&target, "rdb_changes_since_last_save"), 0);
    assert_eq!(target.connect().run("FUNCTION LIST"), Reply::Array(Vec::new()));
}

#[test]
fn a_backup_fails_if_slots_move_even_if_they_move_back() {
    let (source, directory) = (cluster(&[OURS; 2], &[]), CheckDirectory::new());
    write_strings(&source, 1000);
    config_set(&source[1], "repl-diskless-sync-delay", "600");
    let mut tool = spawn_in(&directory, &format!("backup {} backup", source[0].address()));
    eventually("the first shard is stored", || {
        let bytes = std::fs::metadata(directory.path("backup/shard-0.rdb")).ok()?.len();
        (bytes > 0).then_some(())
    });
    for (from, to) in [(1, 0), (0, 1)] {
        begin_move(&source[from], &source[to], 10_000, 11_000);
        assert_eq!(outcome(&source[from]).0, "success");
    }
    config_set(&source[1], "repl-diskless-sync-delay", "0");
    assert!(!tool.wait().success() && tool.log().contains("slots moved"), "{}", tool.log());
    assert_eq!(std::fs::read_dir(directory.path("backup")).unwrap().count(), 0);

    let open = format!("CLUSTER SETSLOT 5 MIGRATING {}", id(&source[1]));
    assert_eq!(source[0].connect().run(&open), Reply::ok());
    run_in(&directory, &format!("backup {} backup --wait 0", source[0].address()))
        .is(1, &["migrating slot 5"]);
}

#[test]
fn a_broken_or_damaged_transfer_leaves_no_valid_backup() {
    let (source, directory) = (OURS.node(), CheckDirectory::new());
    write_strings(from_ref(&source), 20_000);
    let relay = ThrottledRelay::to(source.port(), u64::MAX / 2);
    relay.damage_byte(200_000);
    shell(&directory, &format!("$0 backup 127.0.0.1:{} - > piped", relay.port()))
        .is(1, &["is unusable"]);
    run_in(&directory, "restore piped --dry-run").is(1, &[]);

    let relay = ThrottledRelay::to(source.port(), 200_000);
    let mut tool = spawn_in(&directory, &format!("backup 127.0.0.1:{} cut", relay.port()));
    relay.wait_until_used_up();
    relay.cut();
    assert!(!tool.wait().success() && tool.log().contains("No backup was kept"), "{}", tool.log());
    shell(&directory, &format!("$0 backup {} - > /dev/full", source.address()))
        .is(1, &["No space left"]);
}

#[test]
fn a_replica_that_lacks_acknowledged_writes_is_skipped() {
    let (primary, directory) = (OURS.node(), CheckDirectory::new());
    let relay = ThrottledRelay::to(primary.port(), u64::MAX / 2);
    let replica = OURS.node();
    follow_port(&replica, relay.port());
    let watcher = sentinel::watch(OURS, primary.port(), &sentinel::Settings::with_quorum(1));
    eventually("the replica is online", || {
        primary.connect().run("INFO replication").text().contains("state=online").then_some(())
    });
    write_strings(from_ref(&primary), 10);
    let line = format!("backup {} first --primary-name {}", watcher.address(), sentinel::GROUP);
    run_in(&directory, &line).is(0, &["10 keys from the replica"]);

    relay.allow(0);
    write_strings(from_ref(&primary), 20_000);
    run_in(&directory, &format!("backup {} second", primary.address()))
        .is(0, &["is behind", "20000 keys from the primary"]);
}

#[test]
fn a_target_without_room_or_without_the_databases_fails_the_restore() {
    let (source, directory) = ([OURS.node()], CheckDirectory::new());
    write_lines(&source, (0..3000).map(|number| format!("SETRANGE {number} 10000 x")));
    write_lines(&source, ["MOVE 0 1".to_owned()]);
    run_in(&directory, &format!("backup {} backup", source[0].address())).is(0, &[]);
    let restore =
        |target: &Node| run_in(&directory, &format!("restore backup {}", target.address()));
    for (policy, error) in [("noeviction", "OOM"), ("allkeys-lru", "evicted")] {
        let target = Server::Ours(4)
            .start()
            .words(&["--maxmemory", "12mb", "--maxmemory-policy", policy])
            .node();
        restore(&target).is(1, &[error]).lacks("Restored");
    }
    restore(&cluster(&[OURS], &[])[0]).is(1, &["Database 1 is needed", "Nothing was written"]);
}

#[test]
fn the_slot_map_of_a_proxy_is_not_restored() {
    let ([old, new, plain], directory) = ([0; 3].map(|_| OURS.node()), CheckDirectory::new());
    let proxies = [&old, &new].map(|node| proxy_for_groups(&[node], &[]));
    write_strings(&proxies[..1], 10);
    assert!(keys_len(&old) > 10);
    run_in(&directory, &format!("backup {} backup", old.address())).is(0, &[]);
    for target in [&proxies[1], &plain] {
        run_in(&directory, &format!("restore backup {}", target.address()))
            .is(0, &["Restored 10 keys", "of a proxy's slot map"]);
        assert_eq!(keys_len(target), 10);
    }
}

/// Backups of released versions stay usable.
#[test]
fn a_released_backup_is_restored() {
    let target = OURS.node();
    run(&format!("restore {} {}", fixture("released/backup").display(), target.address()))
        .is(0, &["Restored 3 keys"]);
    assert_eq!(target.connect().run("MGET a b").texts(), ["1", "2"]);
    assert_eq!(target.connect().run("LRANGE c 0 -1").texts(), ["x", "y"]);
}

/// Regression: the backup lacked what such a replica could not hold or store.
#[test]
fn a_replica_of_another_server_or_with_an_older_format_is_skipped() {
    let (primary, directory) = (OURS.node(), CheckDirectory::new());
    let replicas = [Server::Redis, OURS].map(|kind| replica_of(&primary, kind));
    config_set(&replicas[1], "rdb-compat", "9");
    run_all(&mut primary.connect(), &["SET string 1", "JSON.SET document $ 1"]);
    run_in(&directory, &format!("backup {} backup", primary.address()))
        .is(0, &["Skipping a replica", "2 keys from the primary"]);
}

/// Regression: the snapshot does not come from a replica that lacks even one key.
#[test]
fn a_replica_that_has_lost_a_key_is_skipped() {
    let primary = Server::Redis.node();
    let replica = replica_of(&primary, Server::Redis);
    write_strings(from_ref(&primary), 1000);
    assert_same_data(&[&primary, &replica]);
    run_all(&mut replica.connect(), &["CONFIG SET replica-read-only no", "DEL key:7"]);
    run_in(&CheckDirectory::new(), &format!("backup {} backup", primary.address()))
        .is(0, &["has fewer keys than its primary", "from the primary"]);
}

/// Regression: a backup from a replica that evicts lacked keys with TTLs, and succeeded.
#[test]
fn a_replica_that_evicts_is_skipped() {
    let primary = Server::Redis.node();
    let replica = replica_of(&primary, Server::Redis);
    run_all(&mut primary.connect(), &["SET session 1 EX 10000"]);
    assert_same_data(&[&primary, &replica]);
    let evict = "CONFIG SET replica-ignore-maxmemory no maxmemory-policy volatile-lru maxmemory 1";
    run_all(&mut replica.connect(), &[evict]);
    assert_eq!(replica.connect().run("DBSIZE").integer(), 0);
    let restore = "CONFIG SET replica-ignore-maxmemory yes maxmemory 0";
    for line in ["PING", restore] {
        run_all(&mut replica.connect(), &[line]);
        run_in(&CheckDirectory::new(), &format!("backup {} backup", primary.address()))
            .is(0, &["may have evicted keys", "from the primary"]);
    }
    run_in(&CheckDirectory::new(), &format!("backup {} backup", replica.address()))
        .is(0, &["may lack its primary's latest writes"]);
}

#[test]
fn a_replica_that_loses_keys_before_its_snapshot_fails_the_backup() {
    let directory = CheckDirectory::new();
    for output in ["backup", "- > piped"] {
        let primary = Server::Redis.node();
        let replica = replica_of(&primary, Server::Redis);
        write_strings(from_ref(&primary), 1000);
        assert_same_data(&[&primary, &replica]);
        config_set(&replica, "repl-diskless-sync", "yes");
        config_set(&replica, "repl-diskless-sync-delay", "600");
        let line = format!("$0 backup {} {output}", primary.address());
        let mut client = replica.connect();
        let loss = std::thread::spawn(move || {
            eventually("the tool waits for the snapshot", || {
                client.run("INFO replication").text().contains("connected_slaves:1").then_some(())
            });
            run_all(&mut client, &["CONFIG SET replica-read-only no", "FLUSHALL"]);
            run_all(&mut client, &["CONFIG SET repl-diskless-sync-delay 0"]);
        });
        shell(&directory, &line).is(1, &["lacks at least"]);
        loss.join().unwrap();
    }
    assert_eq!(std::fs::read_dir(directory.path("backup")).unwrap().count(), 0);
    run_in(&directory, "restore piped --dry-run").is(1, &[]);
}

/// Regression: Valkey refused the snapshot, and Redis the payload of its own hash.
#[test]
fn newer_servers_get_their_field_ttls_back() {
    for peer in [NewerPeer::Redis, NewerPeer::Valkey] {
        let Some(start) = peer.start() else { return };
        let node = start.option("--repl-diskless-sync-delay", "0").node();
        let mut client = node.connect();
        for key in ["first", "second"] {
            client.call(&["HSET", key, "lasting", "1", "passing", "2"]);
            client.call(&["HPEXPIREAT", key, "32503680000123", "FIELDS", "1", "passing"]);
            client.call(&["PEXPIREAT", key, "32503680000456"]);
        }
        let directory = CheckDirectory::new();
        run_in(&directory, &format!("backup {} backup", node.address())).is(0, &[]);
        client.run("FLUSHALL");
        run_in(&directory, &format!("restore backup {}", node.address()))
            .is(0, &["Restored 2 keys"]);
        for key in ["first", "second"] {
            let times = client.call(&["HPEXPIRETIME", key, "FIELDS", "2", "lasting", "passing"]);
            assert_eq!(times.members(), [-1, 32503680000123].map(Reply::Integer));
            assert_eq!(client.call(&["HMGET", key, "lasting", "passing"]).texts(), ["1", "2"]);
            assert_eq!(client.call(&["PEXPIRETIME", key]), Reply::Integer(32503680000456));
        }
    }
}

/// Regression: the mark at the end of the transfer counted as damage.
#[test]
fn the_output_of_redis_cli_is_restored() {
    let (source, target) = (Server::Redis.node(), OURS.node());
    write_strings(from_ref(&source), 10);
    let line =
        format!("redis-cli -p {} --rdb - | $0 restore - {}", source.port(), target.address());
    shell(&CheckDirectory::new(), &line).is(0, &["Restored 10 keys"]);
}

/// Regression: its files stayed, so the same command was refused.
#[test]
fn an_interrupted_backup_removes_its_files() {
    let (source, directory) = (OURS.node(), CheckDirectory::new());
    config_set(&source, "repl-diskless-sync-delay", "600");
    let mut tool = spawn_in(&directory, &format!("backup {} backup", source.address()));
    eventually("the file is created", || directory.path("backup/dump.rdb").exists().then_some(()));
    tool.signal(libc::SIGTERM);
    assert!(!tool.wait().success() && tool.log().contains("No backup was kept"), "{}", tool.log());
    assert_eq!(std::fs::read_dir(directory.path("backup")).unwrap().count(), 0);
}

#[test]
fn a_restore_fails_if_the_target_loses_keys_meanwhile() {
    let (source, directory) = (OURS.node(), CheckDirectory::new());
    write_strings(from_ref(&source), 20_000);
    run_in(&directory, &format!("backup {} backup", source.address())).is(0, &[]);
    let deletion = "EVAL \"redis.call('DEL', redis.call('RANDOMKEY'))\" 0";
    for (loss, error) in [("FLUSHALL", "has been flushed"), (deletion, "has 19999 keys")] {
        let target = OURS.node();
        // That is a part of the replies to the writes.
        let relay = ThrottledRelay::to(target.port(), 50_000);
        let mut tool = spawn_in(&directory, &format!("restore backup 127.0.0.1:{}", relay.port()));
        relay.wait_until_used_up();
        run_all(&mut target.connect(), &[loss]);
        relay.allow(u64::MAX / 2);
        assert!(!tool.wait().success() && tool.log().contains(error), "{}", tool.log());
    }
}

/// Regression: one such key ended the restore, whose advice was to repeat it.
#[test]
fn a_key_that_the_target_refuses_is_named_and_the_others_are_restored() {
    let source = [OURS.node()];
    let target = Server::Redis.node();
    let directory = CheckDirectory::new();
    write_strings(&source, 5000);
    let lines = ["HSET hash a 1", "HEXPIRE hash 1000 FIELDS 1 a", "JSON.SET document $ 1"];
    write_lines(&source, lines.map(String::from));
    run_in(&directory, &format!("backup {} backup", source[0].address())).is(0, &[]);
    run_in(&directory, &format!("restore backup {}", target.address()))
        .is(1, &["hash", "document", "refused 2 keys"])
        .lacks("--merge");
    assert_eq!(keys_len(&target), 5000);
}

/// Regression: the wait took 30 s, and the message blamed TLS.
#[test]
fn a_frozen_replica_is_skipped_with_the_real_reason() {
    let primary = OURS.node();
    let replica = replica_of(&primary, OURS);
    let _frozen = Stopped::stop(&replica);
    run(&format!("backup {} backup", primary.address()))
        .is(0, &["Skipping a replica", "no reply within 5 seconds"])
        .lacks("TLS");
}

/// Regression: with `--merge`, a restore notices that a backend of a proxy has lost keys.
#[test]
fn a_merge_fails_if_a_backend_of_a_proxy_is_flushed() {
    let source = OURS.node();
    let directory = CheckDirectory::new();
    write_strings(from_ref(&source), 20_000);
    run_in(&directory, &format!("backup {} backup", source.address())).is(0, &[]);
    let backend = OURS.node();
    let proxy = proxy_for_servers(&[&backend], &[]);
    // That is a part of the replies to the writes.
    let relay = ThrottledRelay::to(proxy.port(), 50_000);
    let line = format!("restore backup 127.0.0.1:{} --merge", relay.port());
    let mut tool = spawn_in(&directory, &line);
    relay.wait_until_used_up();
    run_all(&mut backend.connect(), &["FLUSHALL"]);
    relay.allow(u64::MAX / 2);
    assert!(!tool.wait().success(), "{}", tool.log());
    assert!(tool.log().contains("a backend of the proxy"), "{}", tool.log());
}

/// Regression: a restore does not take CONFIG RESETSTAT at a backend of a proxy for a flush.
#[test]
fn a_merge_survives_a_reset_of_the_statistics_behind_a_proxy() {
    let source = OURS.node();
    let directory = CheckDirectory::new();
    write_strings(from_ref(&source), 20_000);
    run_in(&directory, &format!("backup {} backup", source.address())).is(0, &[]);
    let backend = OURS.node();
    run_all(&mut backend.connect(), &["FLUSHALL"]);
    let proxy = proxy_for_servers(&[&backend], &[]);
    let relay = ThrottledRelay::to(proxy.port(), 50_000);
    let line = format!("restore backup 127.0.0.1:{} --merge", relay.port());
    let mut tool = spawn_in(&directory, &line);
    relay.wait_until_used_up();
    run_all(&mut backend.connect(), &["CONFIG RESETSTAT"]);
    relay.allow(u64::MAX / 2);
    assert!(tool.wait().success(), "{}", tool.log());
}

/// Regression: such a hash was sent as one RESTORE, which exceeded the target's limit.
#[test]
fn a_large_hash_with_field_ttls_is_restored_in_parts() {
    let source = OURS.node();
    let target = OURS.start().option("--proto-max-bulk-len", "2mb").node();
    let mut client = source.connect();
    for field in 0..50 {
        client.call(&["HSET", "hash", &field.to_string(), &"v".repeat(100_000)]).integer();
    }
    run_all(&mut client, &["HEXPIRE hash 10000 FIELDS 1 7"]);
    let directory = CheckDirectory::new();
    run_in(&directory, &format!("backup {} monday", source.address())).is(0, &[]);
    run_in(&directory, &format!("restore monday {}", target.address())).is(0, &[]);
    assert_eq!(digest(&target), digest(&source));
    assert!(target.connect().run("HTTL hash FIELDS 1 7").members()[0].integer() > 0);
}

#[test]
fn a_restore_skips_keys_that_have_expired() {
    let (source, target, directory) = (OURS.node(), OURS.node(), CheckDirectory::new());
    let lines = ["DEBUG SET-ACTIVE-EXPIRE 0", "SET lasting 1", "SET expired 1 PXAT 1", "SAVE"];
    run_all(&mut source.connect(), &lines);
    let file = source.directory().join("dump.rdb");
    run_in(&directory, &format!("restore {} {}", file.display(), target.address()))
        .is(0, &["skipped 1 that had expired"]);
    assert_eq!(target.connect().run("KEYS *").texts(), ["lasting"]);
}

#[test]
fn a_restore_copies_a_pipe_to_tmpdir() {
    let (source, directory) = (OURS.node(), CheckDirectory::new());
    write_strings(from_ref(&source), 10);
    run_in(&directory, &format!("backup {} backup", source.address())).is(0, &[]);
    let line = "cat backup/dump.rdb | TMPDIR=spool $0 restore - --dry-run";
    shell(&directory, line).is(1, &["cannot copy it to spool"]);
    std::fs::create_dir(directory.path("spool")).unwrap();
    shell(&directory, line).is(0, &["has 10 keys"]);
}

#[test]
fn a_backup_warns_of_rdb_compat_9() {
    let (source, directory) = (OURS.node(), CheckDirectory::new());
    run_in(&directory, &format!("backup {} full", source.address())).is(0, &[]).lacks("rdb-compat");
    config_set(&source, "rdb-compat", "9");
    run_in(&directory, &format!("backup {} reduced", source.address()))
        .is(0, &["has rdb-compat 9, so the backup lacks"]);
}

#[test]
fn a_sentinel_gets_the_same_credentials_as_the_nodes() {
    let primary = OURS.start().option("--requirepass", "secret").node();
    for (password, status, text) in [("secret", 0, "Backed up"), ("other", 1, "WRONGPASS")] {
        let group = sentinel::GROUP;
        let lines = format!("sentinel auth-pass {group} secret\nrequirepass {password}\n");
        let settings = sentinel::Settings { lines, ..sentinel::Settings::with_quorum(1) };
        let watcher = sentinel::watch(OURS, primary.port(), &settings);
        let url = format!("redis://:secret@{}", watcher.address());
        run_in(&CheckDirectory::new(), &format!("backup {url} backup --primary-name {group}"))
            .is(status, &[text]);
    }
}
