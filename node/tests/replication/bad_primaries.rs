//! Faulty primaries. A failed sync keeps the old data and is retried, unless the same data would be
//! rejected again. An invalid replication stream breaks the link and has no other effect.
//!
//! The faulty primary is a mock on a test thread.

use std::io::Write;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::client::frame;
use crate::common::fake_primary::{
    FakePrimary, MARK, MockPsyncReply, OFFSET, OTHER_REPLID, REPLID, counted, full_resync, linked,
    marked, snapshot, wait_for_offset,
};
use crate::common::node::TemporaryDirectory;
use crate::common::replication::{
    Server, config_set, digest, follow_port, link_is_up, number, offset, wait_for_link,
    wait_for_link_down,
};
use crate::common::{Reply, eventually};

const DISKLESS_LOAD_MODES: [&str; 3] = ["disabled", "on-empty-db", "swapdb"];

fn check_failed_sync(what: &str, answer: Vec<u8>) {
    check_failed_syncs(&[(what, answer)]);
}

/// Checks that a replica survives each faulty full sync, in every load mode. A case is a label and
/// the bytes that the primary sends in reply to PSYNC. Runs the cases in small parallel batches: a
/// check mostly waits for the next retry, but each one starts a node.
fn check_failed_syncs(cases: &[(&str, Vec<u8>)]) {
    const SIDE_BY_SIDE: usize = 6;
    let all = cases.iter().flat_map(|case| DISKLESS_LOAD_MODES.map(|load| (case, load)));
    let all: Vec<_> = all.collect();
    for some in all.chunks(SIDE_BY_SIDE) {
        std::thread::scope(|scope| {
            for ((what, answer), load) in some {
                scope.spawn(move || check_failed_load(what, answer, load));
            }
        });
    }
}

/// Asserts that a replica whose PSYNC gets the faulty `answer` keeps its old data, retries, and
/// then loads a valid snapshot. `load` is its `repl-diskless-load` mode, and `what` labels failure
/// messages.
fn check_failed_load(what: &str, answer: &[u8], load: &str) {
    let bad = answer.to_vec();
    let good = Arc::new(AtomicBool::new(false));
    let is_good = Arc::clone(&good);
    let primary = FakePrimary::start(move |_, _| {
        if is_good.load(Ordering::SeqCst) {
            MockPsyncReply::KeepOpen(marked(&snapshot(), &MARK))
        } else {
            MockPsyncReply::ThenClose(bad.clone())
        }
    });
    let replica = Server::Ours(2).start().option("--repl-diskless-load", load).node();
    let mut client = replica.connect();
    client.run("SET old data");
    client.run("SELECT 5");
    client.run("SET older data");
    client.run("SELECT 0");
    let before = digest(&replica);
    follow_port(&replica, primary.port);
    primary.wait_for_psync(2);
    assert!(!link_is_up(&replica), "{what}, {load}");
    assert_eq!(digest(&replica), before, "{what}, {load}");
    assert_eq!(client.run("GET old"), Reply::bulk("data"), "{what}, {load}");
    good.store(true, Ordering::SeqCst);
    wait_for_link(&replica);
    assert_eq!(client.run("GET new"), Reply::bulk("data"), "{what}, {load}");
    assert_eq!(client.run("DBSIZE"), Reply::Integer(1), "{what}, {load}");
    assert_eq!(replica.info("master_replid"), REPLID, "{what}, {load}");
}

#[test]
fn wrong_eof_marker_fails_the_sync() {
    check_failed_sync("wrong mark", marked(&snapshot(), &[b'x'; 40]));
    check_failed_sync("half a mark", marked(&snapshot(), &[b'm'; 20]));
    check_failed_sync("no mark", marked(&snapshot(), b""));
}

#[test]
fn truncated_snapshot_fails_the_sync() {
    let whole = snapshot();
    let half = &whole[..whole.len() / 2];
    check_failed_sync("truncated, with an EOF marker", marked(half, b""));
    let mut cut = full_resync();
    cut.extend_from_slice(format!("${}\r\n", whole.len()).as_bytes());
    cut.extend_from_slice(half);
    check_failed_sync("truncated, with a length prefix", cut);
    check_failed_sync("no snapshot data", full_resync());
}

/// Regression: damage that the parser meets before the checksum looks like unsupported data.
#[test]
fn a_snapshot_with_a_damaged_structure_is_retried() {
    // The offsets are in the magic, a database number and a value type.
    for ((at, byte), load) in [(0, b'X'), (10, 50), (11, 200)].into_iter().zip(DISKLESS_LOAD_MODES)
    {
        let mut damaged = snapshot();
        damaged[at] = byte;
        let primary = FakePrimary::start(move |number, _| match number {
            1 => MockPsyncReply::ThenClose(counted(&damaged)),
            _ => MockPsyncReply::KeepOpen(counted(&snapshot())),
        });
        let replica = Server::Ours(2).start().option("--repl-diskless-load", load).node();
        follow_port(&replica, primary.port);
        wait_for_link(&replica);
        assert_eq!(primary.asked().len(), 2, "{load}");
        assert_eq!(replica.connect().run("GET new"), Reply::bulk("data"), "{load}");
    }
}

/// Regression: a replica must not keep retrying a snapshot that it can never load, because each
/// retry costs the primary a new snapshot.
#[test]
fn unloadable_snapshot_is_retried_only_once() {
    let with = |at: usize, bytes: &[u8]| {
        let mut snapshot = snapshot();
        snapshot[at..at + bytes.len()].copy_from_slice(bytes);
        snapshot
    };
    let cases = [
        ("version 0018 is not supported", with(0, b"REDIS0018")),
        ("version 999 is not supported", with(0, b"VALKEY999")),
        ("it starts with \"NONSENSE9\"", with(0, b"NONSENSE9")),
        ("unknown opcode or value type 200", with(11, &[200])),
        ("array (RDB type 28) is not supported yet", with(11, &[28])),
        ("the data uses database 50", with(10, &[50])),
    ];
    std::thread::scope(|scope| {
        for (number, (what, snapshot)) in cases.iter().enumerate() {
            let load = DISKLESS_LOAD_MODES[number % 3];
            let answer = if number % 2 == 0 { marked(snapshot, &MARK) } else { counted(snapshot) };
            scope.spawn(move || check_refused_data(what, answer, load, number % 2 == 0));
        }
    });
}

/// Asserts that a replica whose PSYNC gets the unloadable `answer` keeps its old data, reports the
/// fault `what` in INFO, and gives up after the second attempt. It must sync again after the
/// primary's replication ID changes (if `is_renamed`), or else after another REPLICAOF. `load` is
/// its `repl-diskless-load` mode.
fn check_refused_data(what: &str, answer: Vec<u8>, load: &str, is_renamed: bool) {
    let primary = FakePrimary::start(move |number, _| match number {
        1 | 2 => MockPsyncReply::ThenClose(answer.clone()),
        _ => MockPsyncReply::KeepOpen(counted(&snapshot())),
    });
    let replica = Server::Ours(2).start().option("--repl-diskless-load", load).node();
    let mut client = replica.connect();
    client.run("SET old data");
    follow_port(&replica, primary.port);
    // The replica polls INFO every few seconds to detect a new replication ID.
    primary.wait_for_info_requests(2);
    assert_eq!(primary.asked().len(), 2, "{what}");
    let fault = replica.info("primary_link_last_fault");
    assert!(fault.contains(what), "{fault}");
    assert_eq!(replica.info("master_link_status"), "down", "{what}");
    assert_eq!(client.run("ROLE").members()[3], Reply::bulk("connect"), "{what}");
    assert_eq!(client.run("GET old"), Reply::bulk("data"), "{what}");
    if is_renamed {
        primary.rename(OTHER_REPLID);
    } else {
        follow_port(&replica, primary.port);
    }
    wait_for_link(&replica);
    assert_eq!(client.run("GET new"), Reply::bulk("data"), "{what}");
}

/// Regression: an incomplete full sync must not replace the last good RDB. The received file is
/// renamed only after its data has been loaded.
#[test]
fn only_a_valid_snapshot_replaces_the_saved_rdb() {
    let whole = snapshot();
    let mut bad = whole.clone();
    let end = bad.len();
    bad[end - 8..].copy_from_slice(b"checksum");
    let good = Arc::new(AtomicBool::new(false));
    let is_good = Arc::clone(&good);
    let primary = FakePrimary::start(move |_, _| match is_good.load(Ordering::SeqCst) {
        true => MockPsyncReply::KeepOpen(counted(&snapshot())),
        false => MockPsyncReply::ThenClose(counted(&bad)),
    });
    let replica = Server::Ours(2).start().option("--repl-diskless-load", "disabled").node();
    replica.connect().run("SET old data");
    assert_eq!(replica.connect().run("SAVE"), Reply::ok());
    let file = replica.directory().join("dump.rdb");
    let saved = std::fs::read(&file).unwrap();
    follow_port(&replica, primary.port);
    primary.wait_for_psync(2);
    assert!(std::fs::read(&file).unwrap() == saved);
    good.store(true, Ordering::SeqCst);
    wait_for_link(&replica);
    assert!(std::fs::read(&file).unwrap() == whole);
    let names = std::fs::read_dir(replica.directory()).unwrap();
    let names: Vec<_> = names.map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["dump.rdb"]);
}

/// Regression: if the replica cannot write the received snapshot to disk, the sync must fail
/// immediately instead of stalling until `repl-timeout`.
#[test]
fn a_full_sync_whose_file_cannot_be_written_fails_at_once() {
    // Declare a large snapshot but send only its start.
    let mut begun = full_resync();
    begun.extend_from_slice(b"$100000000\r\n");
    begun.extend_from_slice(&snapshot()[..20]);
    let primary = FakePrimary::start(move |number, _| match number {
        1 => MockPsyncReply::KeepOpen(begun.clone()),
        _ => MockPsyncReply::KeepOpen(counted(&snapshot())),
    });
    let start = Server::Ours(2).start().option("--repl-diskless-load", "disabled");
    let start = start.option("--enable-protected-configs", "yes");
    let replica = start.option("--repl-timeout", "3600").node();
    let mut client = replica.connect();
    client.run("SET old data");
    std::fs::remove_dir_all(replica.directory()).unwrap();
    follow_port(&replica, primary.port);
    eventually("the sync fails", || {
        let fault = replica.info("primary_link_last_fault");
        fault.contains("No such file").then_some(())
    });
    assert_eq!(client.run("GET old"), Reply::bulk("data"));
    let other = TemporaryDirectory::new();
    config_set(&replica, "dir", other.path().to_str().unwrap());
    primary.wait_for_psync(2);
    wait_for_link(&replica);
    assert_eq!(client.run("GET new"), Reply::bulk("data"));
}

/// Regression: DEBUG RELOAD and a diskless full sync must not load into the same databases. A
/// reload is rejected during a full sync, and a full sync during a reload is retried.
#[test]
fn debug_reload_and_full_sync_exclude_each_other() {
    let whole = counted(&snapshot());
    let (begun, rest) = whole.split_at(whole.len() - 12);
    let (begun, again) = (begun.to_vec(), whole.clone());
    let primary = FakePrimary::start(move |number, _| match number {
        1 => MockPsyncReply::KeepOpen(begun.clone()),
        _ => MockPsyncReply::KeepOpen(again.clone()),
    });
    let replica = Server::Ours(2).start().option("--repl-diskless-load", "swapdb").node();
    let mut client = replica.connect();
    client.run("SET old data");
    follow_port(&replica, primary.port);
    eventually("the snapshot begins", || (replica.info("async_loading") == "1").then_some(()));
    eventually("the replica is connected", || primary.link.lock().unwrap().as_ref().map(|_| ()));
    assert_eq!(client.run("DEBUG RELOAD").error(), "ERR Another load is in progress");
    assert_eq!(client.run("GET old"), Reply::bulk("data"));
    primary.send(rest);
    wait_for_link(&replica);
    assert_eq!(client.run("GET new"), Reply::bulk("data"));

    // Start a slow reload, and trigger another full sync while it runs.
    client.run("DEBUG POPULATE 200000 key 10");
    client.send_command(&["DEBUG", "RELOAD"]);
    primary.cut();
    primary.wait_for_psync(2);
    let reply = client.read();
    let refused = reply.is_error() && reply.error() == "ERR Another load is in progress";
    assert!(reply == Reply::ok() || refused, "{reply}");
    eventually("the replica has the primary's data", || {
        (client.run("DBSIZE") == Reply::Integer(1)).then_some(())
    });
    assert_eq!(client.run("GET new"), Reply::bulk("data"));
}

#[test]
fn wrong_lengths_fail_the_sync() {
    // The RDB declares a 100 MB value, but only four bytes follow.
    let mut bytes = b"REDIS0010\xfe\x00\x00\x03new\x80\x06\x00\x00\x00data\xff".to_vec();
    bytes.extend_from_slice(&[0; 8]);
    check_failed_sync("value length too large, with an EOF marker", marked(&bytes, &MARK));
    check_failed_sync("value length too large, with a length prefix", counted(&bytes));
    // The declared length of the snapshot is too small.
    let mut bytes = full_resync();
    bytes.extend_from_slice(b"$15\r\n");
    bytes.extend_from_slice(&snapshot());
    check_failed_sync("snapshot longer than declared", bytes);
}

/// Builds an interleaved sync at offset 0, whose only frame of `rdb` announces `length` bytes.
fn interleaved(rdb: &[u8], length: usize) -> Vec<u8> {
    let mut bytes = format!("+INTERLEAVED {REPLID} 0 {OTHER_REPLID}\r\n").into_bytes();
    bytes.extend_from_slice(b"S\0\0\0\0\0\0");
    bytes.extend_from_slice(&(length as u32).to_le_bytes());
    bytes.extend_from_slice(rdb);
    // The last frame has the offset and its checksum, which is 0 too.
    bytes.extend_from_slice(b"E\0\0\x01\0\0\0\x10\0\0\0");
    bytes.extend_from_slice(&[0; 16]);
    bytes
}

/// Answers the first PSYNC with `damaged`, and keeps the link alive. Asserts that replicas which
/// load from a file or from the socket keep their old data, report one of `faults`, and sync again.
fn check_damaged_sync_on_a_live_link(damaged: &[u8], faults: &[&str]) {
    for (load, has_keys) in [("disabled", true), ("disabled", false), ("swapdb", true)] {
        let damaged = damaged.to_vec();
        let (retry, may_retry) = std::sync::mpsc::channel();
        let primary = FakePrimary::start(move |number, _| {
            if number == 1 {
                return MockPsyncReply::KeepOpen(damaged.clone());
            }
            let _ = may_retry.recv();
            MockPsyncReply::KeepOpen(interleaved(&snapshot(), snapshot().len()))
        });
        // Dropped before the mock, which waits for its script.
        let retry: std::sync::mpsc::Sender<()> = retry;
        let start = Server::Ours(4).start().option("--repl-diskless-load", load);
        let replica = start.option("--repl-timeout", "2").node();
        if has_keys {
            replica.connect().run("SET old data");
        }
        let before = digest(&replica);
        follow_port(&replica, primary.port);
        let fault = eventually("the replica reports the damage", || {
            if let Some(link) = primary.link.lock().unwrap().as_mut() {
                // PINGs at the rate of this loop would be as fast as a slow transfer.
                let _ = link.write_all(b"\n");
            }
            Some(replica.info("primary_link_last_fault")).filter(|fault| !fault.is_empty())
        });
        assert!(faults.iter().any(|expected| fault.contains(expected)), "{load}: {fault}");
        assert_eq!(digest(&replica), before, "{load}");
        drop(retry);
        wait_for_link(&replica);
        assert_eq!(replica.connect().run("KEYS *").texts(), ["new"], "{load}");
    }
}

/// Regression: the primary's PINGs must not keep a sync alive that waits for bytes that do not exist.
#[test]
fn a_length_that_has_grown_in_transit_fails_the_sync() {
    let rdb = snapshot();
    let length = rdb.len() + 65_536;
    let counted = [&full_resync(), format!("${length}\r\n").as_bytes(), &rdb].concat();
    check_damaged_sync_on_a_live_link(&counted, &["has stalled", "length mismatch"]);
    check_damaged_sync_on_a_live_link(&interleaved(&rdb, length), &["has stalled"]);
}

/// Regression: damage that looks like an end without a checksum must not load a part of the data.
#[test]
fn an_rdb_that_ends_before_its_transfer_fails_the_sync() {
    let rdb = [&snapshot()[..], b"\x00\x04more\x04data\xff\0\0\0\0\0\0\0\0"].concat();
    for damaged in [counted(&rdb), marked(&rdb, &MARK), interleaved(&rdb, rdb.len())] {
        check_damaged_sync_on_a_live_link(&damaged, &["length mismatch", "EOF marker"]);
    }
}

#[test]
fn wrong_checksum_fails_the_sync() {
    let mut bytes = snapshot();
    let end = bytes.len();
    bytes[end - 8..].copy_from_slice(b"checksum");
    check_failed_sync("wrong checksum, with an EOF marker", marked(&bytes, &MARK));
    check_failed_sync("wrong checksum, with a length prefix", counted(&bytes));
}

#[test]
fn invalid_snapshot_header_fails_the_sync() {
    let mut cases = Vec::new();
    for line in ["$nonsense\r\n", "-ERR no snapshot\r\n", "what?\r\n", "$EOF:short\r\n"] {
        let mut bytes = full_resync();
        bytes.extend_from_slice(line.as_bytes());
        cases.push((line, bytes));
    }
    check_failed_syncs(&cases);
}

#[test]
fn invalid_psync_reply_fails_the_sync() {
    let lines: &[&str] = &[
        "-ERR no\r\n",
        "-NOMASTERLINK Can't SYNC while not connected with my master\r\n",
        "-LOADING still\r\n",
        "+FULLRESYNC\r\n",
        "+FULLRESYNC short 5\r\n",
        "+FULLRESYNC 0123456789abcdef0123456789abcdef01234567 x\r\n",
        "+FULLRESYNC 0123456789abcdef0123456789abcdef01234567 -7\r\n",
        "+CONTINUE what?\r\n",
        "nonsense\r\n",
        "\r\n\r\n\r\n",
    ];
    let cases: Vec<_> = lines.iter().map(|line| (*line, line.as_bytes().to_vec())).collect();
    check_failed_syncs(&cases);
}

#[test]
fn unknown_command_only_breaks_the_link() {
    for bad in [frame(&["NOSUCHCOMMAND", "x"]), frame(&["SET", "too few"])] {
        check_broken_link(bad, 3);
    }
}

/// Makes a mock primary send the bytes `bad` in its replication stream, and asserts that the
/// replica breaks the link. Earlier commands are applied; `bad` and later ones are not. Waits for
/// `questions` PSYNCs in total, and asserts that every retry requests a partial resync from that
/// point.
fn check_broken_link(bad: Vec<u8>, questions: usize) {
    let what = bad.escape_ascii().to_string();
    let primary = FakePrimary::start(|number, _| match number {
        1 => MockPsyncReply::KeepOpen(counted(&snapshot())),
        _ => MockPsyncReply::ThenClose(b"-LOADING later\r\n".to_vec()),
    });
    let replica = linked(&primary);
    let good = [frame(&["SELECT", "0"]), frame(&["SET", "a", "1"])].concat();
    primary.send(&good);
    let expected = OFFSET + good.len() as i64;
    wait_for_offset(&replica, expected);
    primary.send(&[bad, frame(&["SET", "a", "2"])].concat());
    wait_for_link_down(&replica);
    assert_eq!(offset(&replica), expected, "{what}");
    let mut client = replica.connect();
    assert_eq!(client.run("GET a"), Reply::bulk("1"), "{what}");
    assert_eq!(client.run("GET new"), Reply::bulk("data"), "{what}");
    primary.wait_for_psync(questions);
    for asked in &primary.asked()[1..] {
        assert_eq!(*asked, (REPLID.to_owned(), expected + 1), "{what}");
    }
}

/// Regression: SELECT of a database that the replica lacks must break the link. Otherwise later
/// writes would go to the previous database.
#[test]
fn select_of_a_missing_database_breaks_the_link() {
    check_broken_link(frame(&["SELECT", "16"]), 2);
    let parts: [&[&str]; 5] =
        [&["MULTI"], &["SET", "a", "3"], &["SELECT", "16"], &["SET", "a", "4"], &["EXEC"]];
    check_broken_link(parts.iter().flat_map(|part| frame(part)).collect(), 2);
}

/// Regression: an out-of-range `repl-stream-db` in a snapshot must break the link instead of
/// crashing the replica on the first write.
#[test]
fn out_of_range_repl_stream_db_breaks_the_link() {
    let mut bytes = b"REDIS0010\xfa\x0erepl-stream-db\x0216".to_vec();
    bytes.extend_from_slice(&snapshot()[9..]);
    let stream = [counted(&bytes), frame(&["SET", "a", "1"])].concat();
    let primary = FakePrimary::start(move |number, _| match number {
        1 => MockPsyncReply::KeepOpen(stream.clone()),
        _ => MockPsyncReply::ThenClose(b"-LOADING later\r\n".to_vec()),
    });
    let mut replica = Server::Ours(2).node();
    follow_port(&replica, primary.port);
    assert_eq!(primary.wait_for_psync(2), (REPLID.to_owned(), OFFSET + 1));
    assert!(replica.wait_for_log("its stream has selected database 16"));
    let mut client = replica.connect();
    assert_eq!(client.run("GET new"), Reply::bulk("data"));
    assert_eq!(client.run("GET a"), Reply::NullBulk);
}

/// A write from the primary that the replica cannot apply breaks the link, because skipping it
/// would make the replica diverge.
#[test]
fn non_replicable_write_breaks_the_link() {
    check_broken_link(frame(&["MIGRATE", "127.0.0.1", "1", "new", "0", "1"]), 2);
}

/// Regression: unknown stream options must break the link instead of silently losing the write.
#[test]
fn an_entry_that_cannot_be_added_breaks_the_link() {
    check_broken_link(frame(&["XADD", "s", "NEW", "producer", "message", "*", "f", "v"]), 2);
    check_broken_link(frame(&["XTRIM", "s", "MAXLEN", "1", "NEW"]), 2);
}

/// Regression: `unexpected_error_replies` must count every replicated command that fails, including
/// connection and server commands, EXEC, and multi-key commands.
#[test]
fn every_command_of_a_primary_that_fails_is_counted() {
    let primary = FakePrimary::honest();
    let replica = linked(&primary);
    let mut bad: Vec<Vec<u8>> =
        [&["EXEC"][..], &["SWAPDB", "0", "99"], &["INCR", "new"], &["PING", "a", "b"]]
            .map(frame)
            .into();
    // Some of these keys belong to the other worker.
    bad.extend(["a", "b", "c", "d", "e", "f"].map(|name| frame(&["RENAME", "missing", name])));
    let count = bad.len() as i64;
    let all = [bad.concat(), frame(&["SET", "behind", "them"])].concat();
    primary.send(&all);
    wait_for_offset(&replica, OFFSET + all.len() as i64);
    assert_eq!(number(&replica, "unexpected_error_replies"), count);
    assert_eq!(replica.connect().run("GET behind"), Reply::bulk("them"));
}

#[test]
fn link_resumes_after_a_protocol_error() {
    let primary = FakePrimary::start(|number, _| match number {
        1 => MockPsyncReply::KeepOpen(counted(&snapshot())),
        _ => MockPsyncReply::KeepOpen(b"+CONTINUE\r\n".to_vec()),
    });
    let replica = linked(&primary);
    primary.send(b"*1\r\n$nonsense\r\n");
    let asked = primary.wait_for_psync(2);
    assert_eq!(asked, (REPLID.to_owned(), OFFSET + 1));
    wait_for_link(&replica);
    let good = frame(&["SET", "a", "1"]);
    primary.send(&good);
    wait_for_offset(&replica, OFFSET + good.len() as i64);
    assert_eq!(replica.connect().run("GET a"), Reply::bulk("1"));
}

#[test]
fn protocol_errors_leave_the_data_unchanged() {
    for bad in [&b"*3\r\n$3\r\nSET\r\n$-5\r\n"[..], b"*1\r\n$nonsense\r\n", b"*9999999999\r\n"] {
        let primary = FakePrimary::start(|number, _| match number {
            1 => MockPsyncReply::KeepOpen(counted(&snapshot())),
            _ => MockPsyncReply::ThenClose(b"-LOADING later\r\n".to_vec()),
        });
        let replica = linked(&primary);
        primary.send(bad);
        primary.wait_for_psync(2);
        assert!(!link_is_up(&replica));
        assert_eq!(replica.connect().run("GET new"), Reply::bulk("data"));
    }
}

#[test]
fn truncated_command_is_not_applied() {
    let whole = frame(&["SET", "a", "value"]);
    let sent = frame(&["SET", "b", "first"]);
    for cut in 1..whole.len() {
        // Test every seventh position. Each gets its own mock primary, to keep the cases
        // independent.
        if cut % 7 != 1 {
            continue;
        }
        let primary = FakePrimary::start(|number, _| match number {
            1 => MockPsyncReply::KeepOpen(counted(&snapshot())),
            _ => MockPsyncReply::KeepOpen(b"+CONTINUE\r\n".to_vec()),
        });
        let replica = linked(&primary);
        primary.send(&sent);
        primary.send(&whole[..cut]);
        wait_for_offset(&replica, OFFSET + sent.len() as i64);
        primary.cut();
        let asked = primary.wait_for_psync(2);
        assert_eq!(asked, (REPLID.to_owned(), OFFSET + sent.len() as i64 + 1));
        wait_for_link(&replica);
        assert_eq!(replica.connect().run("EXISTS a"), Reply::Integer(0));
        primary.send(&whole);
        wait_for_offset(&replica, OFFSET + (sent.len() + whole.len()) as i64);
        assert_eq!(replica.connect().run("GET a"), Reply::bulk("value"));
    }
}

#[test]
fn truncated_transaction_is_not_partially_applied() {
    let primary = FakePrimary::start(|number, _| match number {
        1 => MockPsyncReply::KeepOpen(counted(&snapshot())),
        _ => MockPsyncReply::KeepOpen(b"+CONTINUE\r\n".to_vec()),
    });
    let replica = linked(&primary);
    let begin = [frame(&["MULTI"]), frame(&["SET", "a", "1"])].concat();
    let end = [frame(&["SET", "b", "2"]), frame(&["EXEC"])].concat();
    primary.send(&begin);
    primary.cut();
    let (_, from) = primary.wait_for_psync(2);
    assert_eq!(from, OFFSET + 1, "a transaction counts as applied at its EXEC");
    wait_for_link(&replica);
    assert_eq!(replica.connect().run("MGET a b").to_string(), "[$-1, $-1]");
    primary.send(&[begin.clone(), end.clone()].concat());
    wait_for_offset(&replica, OFFSET + (begin.len() + end.len()) as i64);
    assert_eq!(replica.connect().run("MGET a b").to_string(), "[\"1\", \"2\"]");
}

#[test]
fn continue_can_announce_a_new_replid() {
    let primary = FakePrimary::start(|number, _| match number {
        1 => MockPsyncReply::KeepOpen(counted(&snapshot())),
        _ => MockPsyncReply::KeepOpen(format!("+CONTINUE {OTHER_REPLID}\r\n").into_bytes()),
    });
    let replica = linked(&primary);
    assert_eq!(replica.info("master_replid"), REPLID);
    primary.cut();
    assert_eq!(primary.wait_for_psync(2), (REPLID.to_owned(), OFFSET + 1));
    eventually("the replica adopts the new replication ID", || {
        (replica.info("master_replid") == OTHER_REPLID).then_some(())
    });
    wait_for_link(&replica);
    assert_eq!(replica.info("master_replid2"), REPLID);
    assert_eq!(number(&replica, "second_repl_offset"), OFFSET + 1);
    primary.cut();
    assert_eq!(primary.wait_for_psync(3), (OTHER_REPLID.to_owned(), OFFSET + 1));
}

#[test]
fn switching_primaries_closes_the_old_link() {
    let (first, second) = (FakePrimary::honest(), FakePrimary::honest());
    let replica = linked(&first);
    follow_port(&replica, second.port);
    wait_for_link(&replica);
    // The old primary sends a write. Sending may even fail, because the link is closed.
    let late = frame(&["SET", "a", "late"]);
    let _ = first.link.lock().unwrap().as_mut().unwrap().write_all(&late);
    second.send(&frame(&["SET", "a", "right"]));
    wait_for_offset(&replica, OFFSET + frame(&["SET", "a", "right"]).len() as i64);
    assert_eq!(replica.connect().run("GET a"), Reply::bulk("right"));
}

#[test]
fn handshake_with_a_silent_primary_times_out() {
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    listener.set_nonblocking(true).unwrap();
    let replica = Server::Ours(2).start().option("--repl-timeout", "1").node();
    replica.connect().run("SET old data");
    follow_port(&replica, port);
    let mut silent = Vec::new();
    eventually("the replica tries again", || {
        silent.extend(listener.accept().ok());
        (silent.len() >= 2).then_some(())
    });
    assert_eq!(replica.connect().run("GET old"), Reply::bulk("data"));
    assert_eq!(replica.info("master_link_status"), "down");
}
