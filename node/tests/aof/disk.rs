//! The AOF on a disk that hangs, fails, fills up or loses power.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::common::append_only::{
    LOAD_FUNCTION, aof_directory, appending, assert_survives_a_kill, files, kill, rewrite, run_all,
    wait_for_info, wait_for_rewrite,
};
use crate::common::client::{frame, words};
use crate::common::cluster::member;
use crate::common::disk::{InjectedDiskFault, cut_power, on_faulty_disk};
use crate::common::node::TemporaryDirectory;
use crate::common::replication::{
    Server, assert_same_data, config_set, digest, follow, number, offset,
};
use crate::common::skip::skip;
use crate::common::{Client, Node, Reply, Start, eventually, transcript};

fn faulty(appendfsync: &str) -> Node {
    on_faulty_disk(appending(appendfsync)).node()
}

/// Returns true if no reply arrives within 30 ms. Only meaningful if the command is known to have
/// run.
fn is_unanswered(client: &mut Client) -> bool {
    client.read_within(Duration::from_millis(30)).is_none()
}

/// Sends a write, and waits until it is in the replication log.
fn send_write(node: &Node, writer: &mut Client, line: &str) {
    let before = offset(node);
    writer.send_command(&words(line));
    eventually("it has run", || (offset(node) > before).then_some(()));
}

/// Regression: with `appendfsync always`, the reply to every kind of write waits for fsync. This
/// includes EXEC, which has no `write` flag, when it is sent separately from its commands.
#[test]
fn with_always_all_writes_wait_for_fsync() {
    let node = faulty("always");
    run_all(&mut node.connect(), &[LOAD_FUNCTION]);
    let undeclared = "EVAL \"return redis.call('INCR', 'key')\" 0";
    let ways: [&[&str]; 8] = [
        &["INCR key"],
        &["MULTI", "INCR key", "EXEC"],
        &["MULTI", "INCR key", "DBSIZE", "EXEC"],
        &["MULTI", undeclared, "EXEC"],
        &["EVAL \"return redis.call('INCR', KEYS[1])\" 1 key"],
        &["EVAL \"for i = 1, 2e7 do end return redis.call('INCR', KEYS[1])\" 1 key"],
        &[undeclared],
        &["FCALL count 1 key"],
    ];
    InjectedDiskFault::SyncHangs.begin(&node);
    let mut writers = Vec::new();
    for way in ways {
        let (mut writer, (last, first)) = (node.connect(), way.split_last().unwrap());
        run_all(&mut writer, first);
        send_write(&node, &mut writer, last);
        assert!(is_unanswered(&mut writer), "{way:?}");
        writers.push(writer);
    }
    for (line, blocked) in [("BLPOP list 0", "1"), ("RPUSH list element", "0")] {
        writers.push(node.connect());
        writers.last_mut().unwrap().send_command(&words(line));
        wait_for_info(&node, "blocked_clients", blocked);
    }
    assert!(writers.iter_mut().all(is_unanswered));
    InjectedDiskFault::SyncHangs.end(&node);
    assert!(writers.iter_mut().all(|writer| !writer.read().is_error()));
}

/// Regression: with `appendfsync always`, a message must not announce a write before its fsync.
#[test]
fn with_always_messages_wait_for_the_fsync_of_their_writes() {
    let script = "EVAL \"redis.call('SET', 'key', 1) redis.call('PUBLISH', 'news', 'done')\" 0";
    let pipeline = ["SET key 1", "PUBLISH news done"];
    let ways: [&[&str]; 3] = [&["MULTI", pipeline[0], pipeline[1], "EXEC"], &[script], &pipeline];
    let node = faulty("always");
    for way in ways {
        let mut subscribers = [(); 4].map(|()| node.connect());
        subscribers.iter_mut().for_each(|subscriber| run_all(subscriber, &["SUBSCRIBE news"]));
        InjectedDiskFault::SyncHangs.begin(&node);
        let before = offset(&node);
        let mut writer = node.connect();
        writer.send(&way.iter().flat_map(|line| frame(&words(line))).collect::<Vec<_>>());
        eventually("it has run", || (offset(&node) > before).then_some(()));
        assert!(subscribers.iter_mut().all(is_unanswered), "{way:?}");
        InjectedDiskFault::SyncHangs.end(&node);
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.read().texts(), ["message", "news", "done"]);
        }
    }
}

/// Regression: the write's reply is held already when the rest of its pipeline arrives.
#[test]
fn with_always_a_later_message_waits_for_its_publishers_write() {
    let node = faulty("always");
    let mut subscriber = node.connect();
    run_all(&mut subscriber, &["SUBSCRIBE news"]);
    InjectedDiskFault::SyncHangs.begin(&node);
    let mut writer = node.connect();
    for (line, field) in [("SET key 1", "cmdstat_set:"), ("PUBLISH news done", "cmdstat_publish:")]
    {
        writer.send_command(&words(line));
        eventually("it has run", || {
            node.connect().run("INFO commandstats").text().contains(field).then_some(())
        });
    }
    assert!(is_unanswered(&mut subscriber));
    InjectedDiskFault::SyncHangs.end(&node);
    assert_eq!(subscriber.read().texts(), ["message", "news", "done"]);
}

/// Regression: with `appendfsync always`, a client saw a write that a crash could still lose.
#[test]
fn with_always_reads_wait_for_the_fsync_of_earlier_writes() {
    let script = "EVAL \"return redis.call('GET', 'key')\" 0";
    let ways: [&[&str]; 4] = [&["GET key"], &["DBSIZE"], &["MULTI", "GET key", "EXEC"], &[script]];
    for at_startup in ["always", "no"] {
        let node = faulty(at_startup);
        if at_startup != "always" {
            config_set(&node, "appendfsync", "always");
        }
        let mut readers = ways.map(|way| {
            let mut reader = node.connect();
            run_all(&mut reader, &way[..way.len() - 1]);
            reader
        });
        InjectedDiskFault::SyncHangs.begin(&node);
        let mut writer = node.connect();
        send_write(&node, &mut writer, "SET key value");
        for (reader, way) in readers.iter_mut().zip(ways) {
            reader.send_command(&words(way[way.len() - 1]));
        }
        // Commands that reveal no data, such as those of monitoring, are still answered.
        run_all(&mut node.connect(), &["PING", "INFO", "PUBLISH channel message"]);
        assert!(readers.iter_mut().all(is_unanswered));
        InjectedDiskFault::SyncHangs.end(&node);
        assert_eq!(readers[0].read(), Reply::bulk("value"));
        assert!(readers[1..].iter_mut().all(|reader| !reader.read().is_error()));
    }
}

#[test]
fn with_everysec_a_hanging_fsync_blocks_no_client() {
    let mut node = faulty("everysec");
    let mut client = node.connect();
    InjectedDiskFault::SyncHangs.begin(&node);
    run_all(&mut client, &["INCR key"]);
    wait_for_info(&node, "aof_pending_bio_fsync", "1");
    run_all(&mut client, &["INCR key", "BGREWRITEAOF"]);
    eventually("writes go to the next incremental file", || {
        run_all(&mut client, &["INCR key"]);
        files(&aof_directory(&node))
            .get(2)
            .filter(|next| next.metadata().unwrap().len() > 0)
            .map(drop)
    });
    assert_eq!(client.run("WAITAOF 1 0 20").to_string(), "[:0, :0]");
    let count = client.run("GET key");
    kill(&mut node);
    InjectedDiskFault::SyncHangs.end(&node);
    node.start_again();
    assert_eq!(node.connect().run("GET key"), count);
}

#[test]
fn with_everysec_writes_are_synced_periodically_and_for_waitaof() {
    let mut node = faulty("everysec");
    run_all(&mut node.connect(), &["SET first 1"]);
    let notes = node.directory().join("synced");
    eventually("a sync", || fs::read(&notes).ok().filter(|notes| !notes.is_empty()));
    transcript(&mut node.connect(), "> SET second 2\n+OK\n> WAITAOF 1 0 0\n[:1, :0]");
    run_all(&mut node.connect(), &["CONFIG SET appendfsync no", "SET third 3"]);
    cut_power(&mut node);
    node.start_again();
    transcript(&mut node.connect(), "> EXISTS first second\n:2\n> EXISTS third\n:0");
}

/// Regression: switching to `appendfsync always` must sync earlier writes, so that a no-op write
/// does not wait forever for an fsync.
#[test]
fn switching_to_always_syncs_earlier_writes() {
    let mut node = faulty("no");
    run_all(&mut node.connect(), &["SET key value", "CONFIG SET appendfsync always", "DEL none"]);
    cut_power(&mut node);
    node.start_again();
    assert_eq!(node.connect().run("GET key").text(), "value");
}

#[test]
fn no_appendfsync_on_rewrite_suspends_fsync_during_a_snapshot() {
    let node = faulty("always");
    let mut client = node.connect();
    let slow = "CONFIG SET no-appendfsync-on-rewrite yes rdb-key-save-delay 100000000";
    run_all(&mut client, &["SET key value", slow, "BGSAVE"]);
    InjectedDiskFault::SyncHangs.begin(&node);
    run_all(&mut client, &["SET key other", "CONFIG SET rdb-key-save-delay 0"]);
    wait_for_info(&node, "aof_pending_bio_fsync", "1");
}

/// Asserts that after an AOF write failure the node rejects writes and PING with MISCONF and
/// `reason`, and reports the failure in INFO, but keeps the connection open and serves reads.
fn assert_only_reads(node: &Node, client: &mut Client, reason: &str) {
    let refusal = format!("MISCONF Errors writing to the AOF file: {reason}");
    for line in ["SET refused 1", "EVAL \"return redis.call('SET', 'refused', 1)\" 0", "PING"] {
        let reply = client.run(line);
        assert!(reply.error().starts_with(&refusal), "{line}: {reply}");
    }
    assert_eq!(client.run("EVAL \"return redis.call('EXISTS', 'refused')\" 0").integer(), 0);
    assert_eq!(node.info("aof_last_write_status"), "err");
}

fn wait_until_it_writes(client: &mut Client) {
    eventually("writes are accepted", || (!client.run("SET later 1").is_error()).then_some(()));
}

#[test]
fn writes_are_rejected_until_a_failing_disk_recovers() {
    for (appendfsync, fault) in [
        ("everysec", InjectedDiskFault::WriteFails),
        ("always", InjectedDiskFault::WriteFails),
        ("always", InjectedDiskFault::SyncFails),
    ] {
        let mut node = faulty(appendfsync);
        let (mut client, mut unlucky) = (node.connect(), node.connect());
        run_all(&mut client, &["SET before 1"]);
        fault.begin(&node);
        assert!(unlucky.run("SET doubtful 1").error().ends_with("may have taken effect"));
        assert_eq!(unlucky.read_to_close(), b"");
        if matches!(fault, InjectedDiskFault::WriteFails) {
            assert_only_reads(&node, &mut client, "Input/output error");
        }
        fault.end(&node);
        wait_until_it_writes(&mut client);
        assert_survives_a_kill(&mut node);
    }
}

#[test]
fn after_a_failed_sync_writes_wait_for_a_rewrite() {
    let mut node = faulty("everysec");
    let mut client = node.connect();
    InjectedDiskFault::SyncFails.begin(&node);
    run_all(&mut client, &["CONFIG SET rdb-key-save-delay 100000000", "SET key value"]);
    wait_for_info(&node, "aof_rewrite_in_progress", "1");
    InjectedDiskFault::SyncFails.end(&node);
    assert_eq!(client.run("WAITAOF 1 0 200").to_string(), "[:0, :0]");
    assert_only_reads(&node, &mut client, "Input/output error");
    config_set(&node, "rdb-key-save-delay", "0");
    wait_until_it_writes(&mut client);
    cut_power(&mut node);
    node.start_again();
    assert_eq!(node.connect().run("GET key").text(), "value");
}

#[test]
fn rewrite_recovers_from_the_file_size_limit() {
    let mut node = appending("everysec").through(&["prlimit", "--fsize=3000000"]).node();
    let (mut client, value) = (node.connect(), "x".repeat(100_000));
    eventually("the file is full", || {
        client.call(&["SET", "key", &value]).is_error().then_some(())
    });
    let mut client = node.connect();
    assert_only_reads(&node, &mut client, "File too large");
    assert_eq!(rewrite(&mut client), "ok");
    wait_until_it_writes(&mut client);
    assert_survives_a_kill(&mut node);
}

const DISK_BYTES: usize = 16 << 20;

/// Starts a node on its own small tmpfs mounted at `place`. Returns the node and a path for a
/// filler file on that tmpfs, or `None` if mount namespaces are unavailable.
fn on_small_disk(start: Start, place: &TemporaryDirectory) -> Option<(Node, PathBuf)> {
    on_disk_of(DISK_BYTES, start, place)
}

fn on_disk_of(bytes: usize, start: Start, place: &TemporaryDirectory) -> Option<(Node, PathBuf)> {
    let place = place.path().to_str().unwrap();
    let is_root = fs::metadata("/proc/self").unwrap().uid() == 0;
    let mount = format!("mount -t tmpfs -o size={bytes} none '{place}' && exec \"$0\" \"$@\"");
    let apart = ["unshare", if is_root { "-m" } else { "-rm" }, "sh", "-c", &mount];
    if !Command::new(apart[0]).args(&apart[1..]).arg("true").status().is_ok_and(|it| it.success()) {
        skip("this system does not allow mount namespaces");
        return None;
    }
    let node = start.option("--rdbcompression", "no").option("--dir", place).through(&apart).node();
    let ballast = PathBuf::from(format!("/proc/{}/cwd/ballast", node.pid()));
    Some((node, ballast))
}

/// Regression: a short final write must fail the snapshot, so that a truncated file never replaces
/// a good one.
#[test]
fn a_snapshot_whose_last_bytes_do_not_fit_fails() {
    let place = TemporaryDirectory::new();
    let Some((node, ballast)) = on_small_disk(Start::ringfort(1), &place) else { return };
    let mut client = node.connect();
    client.call(&["SET", "key", &"x".repeat(1000 << 10)]);
    fs::write(ballast, vec![0; DISK_BYTES - (896 << 10)]).unwrap();
    assert_eq!(client.run("SAVE").error(), "ERR No space left on device");
    assert_eq!(rewrite(&mut client), "err");
}

#[test]
fn on_a_full_disk_every_write_is_persisted_or_rejected() {
    let place = TemporaryDirectory::new();
    for appendfsync in ["everysec", "always"] {
        let Some((node, ballast)) = on_small_disk(appending(appendfsync), &place) else { return };
        fs::write(&ballast, vec![0; 10 << 20]).unwrap();
        let (mut client, value) = (node.connect(), "x".repeat(10_000));
        let replies =
            (0..100).flat_map(|_| client.pipeline(&vec![vec!["RPUSH", "list", &value]; 8]));
        let taken = replies.filter(|reply| !reply.is_error()).count() as i64;
        assert!((300..600).contains(&taken), "{taken}");
        assert_only_reads(&node, &mut client, "No space left on device");
        // First there is no space for an incremental file, then none for the base.
        assert_eq!(rewrite(&mut client), "err");
        fs::File::options().write(true).open(&ballast).unwrap().set_len(7 << 20).unwrap();
        assert_eq!(rewrite(&mut client), "err");
        fs::remove_file(ballast).unwrap();
        wait_until_it_writes(&mut client);
        let before = digest(&node);
        run_all(&mut client, &["DEBUG LOADAOF"]);
        assert_eq!((client.run("LLEN list").integer(), digest(&node)), (taken, before));
    }
}

#[test]
fn replica_acknowledges_only_synced_writes_and_survives_disk_failure() {
    let (primary, mut replica) = (Server::Ours(2).node(), faulty("everysec"));
    follow(&replica, &primary);
    let mut client = primary.connect();
    assert_same_data(&[&primary, &replica]);
    wait_for_rewrite(&mut replica.connect());
    InjectedDiskFault::WriteFails.begin(&replica);
    transcript(&mut client, "> INCR key\n:1\n> WAITAOF 0 1 200\n[:0, :0]");
    wait_for_info(&replica, "aof_last_write_status", "err");
    InjectedDiskFault::WriteFails.end(&replica);
    transcript(&mut client, "> INCR key\n:2\n> WAITAOF 0 1 0\n[:0, :1]");
    assert_eq!(number(&primary, "sync_partial_ok"), 0, "the replication link stayed up");
    cut_power(&mut replica);
    replica.start_again();
    assert_eq!(replica.connect().run("GET key").text(), "2");
}

/// Regression: the space reserved for a full disk must not prevent a node from using a small disk.
#[test]
fn an_aof_works_with_one_megabyte_of_free_space() {
    let place = TemporaryDirectory::new();
    let Some((node, _)) = on_disk_of(1 << 20, appending("always"), &place) else { return };
    let (mut client, value) = (node.connect(), "x".repeat(10_000));
    run_all(&mut client, &["SET key value"]);
    assert_eq!(rewrite(&mut client), "ok");
    let taken = (0..200).filter(|_| !client.call(&["RPUSH", "list", &value]).is_error()).count();
    assert!((50..105).contains(&taken), "{taken}");
    assert_only_reads(&node, &mut client, "No space left on device");
}

/// Regression: `CONFIG SET appendonly yes` must fail, and change nothing, if no AOF can be created.
#[test]
fn enabling_the_aof_fails_if_it_cannot_be_created() {
    // File permissions would not stop a test that runs as root.
    let mut node = Start::ringfort(2).with_file("appendonlydir", b"not a directory").node();
    let mut client = node.connect();
    let reply = client.run("CONFIG SET appendonly yes timeout 77");
    assert!(reply.error().ends_with("Unable to turn on AOF. Check server logs."), "{reply}");
    assert_eq!(client.run("CONFIG GET timeout").field("timeout").text(), "0");
    assert_eq!(node.info("aof_enabled"), "0");
    node.signal(15);
    assert!(node.wait().success());
}

/// Regression: a first rewrite that keeps failing must not block shutdown. If the disk has
/// recovered by then, the data is saved.
#[test]
fn sigterm_stops_a_node_whose_first_rewrite_failed() {
    for recovers in [false, true] {
        let mut node = Start::ringfort(2).in_memory().node();
        let obstacle = aof_directory(&node).join("appendonly.aof.1.base.rdb");
        fs::create_dir_all(&obstacle).unwrap();
        run_all(&mut node.connect(), &["SET key value", "CONFIG SET appendonly yes"]);
        wait_for_info(&node, "aof_last_bgrewrite_status", "err");
        if recovers {
            fs::remove_dir(&obstacle).unwrap();
        }
        node.signal(15);
        assert!(node.wait().success());
        if recovers {
            let node = appending("no").in_directory_of(&node).node();
            assert_eq!(node.connect().run("GET key").text(), "value");
        } else {
            assert!(node.log().contains("no AOF has the current data"), "{}", node.log());
        }
    }
}

/// Regression: EINVAL from the fsync of a directory means that the file system has no such
/// operation, and must be ignored.
#[test]
fn a_file_system_that_cannot_sync_directories_is_usable() {
    let start = on_faulty_disk(member(Server::Ours(1))).option("--appendonly", "yes");
    let start = start.configuration("").with_file("appendonly.aof", b"*1\r\n$4\r\nPI");
    let node =
        start.with_file(&format!("{:?}", InjectedDiskFault::DirectorySyncUnsupported), b"").node();
    run_all(&mut node.connect(), &["CONFIG REWRITE", "CLUSTER SAVECONFIG", "SAVE"]);
    assert_eq!(rewrite(&mut node.connect()), "ok");
}
