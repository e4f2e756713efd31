//! Misbehaving replicas, and the primary's replies to unusual handshakes. The replica is a test
//! client.

use crate::common::client::frame;
use crate::common::fake_primary::OTHER_REPLID;
use crate::common::replication::{
    Server, assert_same_data, config_set, fill, follow, number, offset, replica_of,
    replication_field, syncs,
};
use crate::common::{Client, Node, Reply, eventually, scaled};

/// Performs the replica handshake from a test client: announces `capabilities` with REPLCONF and
/// sends `PSYNC replid from`. Returns the client and the reply line, with any snapshot still
/// unread.
fn ask(primary: &Node, capabilities: &[&str], replid: &str, from: i64) -> (Client, String) {
    let mut client = primary.connect();
    let mut announce = vec!["REPLCONF"];
    for capability in capabilities {
        announce.extend(["capa", capability]);
    }
    if !capabilities.is_empty() {
        assert_eq!(client.call(&announce), Reply::ok());
    }
    assert_eq!(client.run("REPLCONF listening-port 1"), Reply::ok());
    client.send_command(&["PSYNC", replid, &from.to_string()]);
    let line = read_line(&mut client);
    (client, line)
}

/// Reads the next non-empty line. A primary sends empty lines as keepalives while it prepares a
/// snapshot.
fn read_line(client: &mut Client) -> String {
    let mut line = Vec::new();
    loop {
        match client.read_bytes(1)[0] {
            b'\n' if line.is_empty() => {}
            b'\n' => return String::from_utf8_lossy(&line).trim_end().to_owned(),
            byte => line.push(byte),
        }
    }
}

/// Reads the snapshot after FULLRESYNC, in length-prefixed or EOF-marker format. Returns its header
/// line and its bytes.
fn read_snapshot(client: &mut Client) -> (String, Vec<u8>) {
    let line = read_line(client);
    let Some(mark) = line.strip_prefix("$EOF:") else {
        let length = line.strip_prefix('$').and_then(|text| text.parse().ok());
        let length = length.unwrap_or_else(|| panic!("expected a length, got {line}"));
        return (line, client.read_bytes(length));
    };
    assert_eq!(mark.len(), 40);
    let mut bytes = client.read_bytes(mark.len());
    while !bytes.ends_with(mark.as_bytes()) {
        bytes.extend(client.read_bytes(1));
    }
    bytes.truncate(bytes.len() - mark.len());
    (line, bytes)
}

#[test]
fn snapshot_format_follows_the_replicas_capabilities() {
    let primary = Server::Ours(2).node();
    primary.connect().run("SET a b");
    for (sync, capabilities, is_marked) in [
        ("yes", &["eof", "psync2"][..], true),
        ("yes", &[], false),
        ("no", &["psync2"], false),
        ("no", &[], false),
    ] {
        config_set(&primary, "repl-diskless-sync", sync);
        let (mut client, answer) = ask(&primary, capabilities, "?", -1);
        let words: Vec<&str> = answer.split(' ').collect();
        assert_eq!(words[0], "+FULLRESYNC", "{answer}");
        assert_eq!(words[1], primary.info("master_replid"));
        let start: i64 = words[2].parse().unwrap();
        let (form, bytes) = read_snapshot(&mut client);
        assert_eq!(form.starts_with("$EOF:"), is_marked, "{sync} {capabilities:?}: {form}");
        assert!(bytes.starts_with(b"REDIS00"), "{}", bytes.escape_ascii());
        assert_eq!(bytes[bytes.len() - 9], 0xff);
        // The stream starts with a SELECT, at the announced offset.
        eventually("the replica is online", || {
            client.send_command(&["REPLCONF", "ACK", &start.to_string()]);
            let line = replication_field(&mut primary.connect(), "slave0");
            line.contains("state=online").then_some(())
        });
        client.send_command(&["REPLCONF", "ACK", &start.to_string()]);
        primary.connect().run("SET c d");
        let expected = [frame(&["SELECT", "0"]), frame(&["SET", "c", "d"])].concat();
        let got = client.read_bytes(expected.len());
        assert_eq!(
            got.escape_ascii().to_string().to_lowercase(),
            expected.escape_ascii().to_string().to_lowercase()
        );
        assert_eq!(offset(&primary), start + expected.len() as i64);
        drop(client);
        eventually("the replica is gone", || {
            (primary.info("connected_slaves") == "0").then_some(())
        });
    }
}

#[test]
fn legacy_sync_gets_a_snapshot_without_fullresync() {
    let primary = Server::Ours(2).node();
    primary.connect().run("SET a b");
    let mut client = primary.connect();
    client.send_command(&["SYNC"]);
    let (_, bytes) = read_snapshot(&mut client);
    assert!(bytes.starts_with(b"REDIS00"), "{}", bytes.escape_ascii());
    primary.connect().run("SET c d");
    let expected = [frame(&["SELECT", "0"]), frame(&["SET", "c", "d"])].concat();
    assert_eq!(client.read_bytes(expected.len()).len(), expected.len());
}

#[test]
fn psync_resumes_only_within_the_backlog() {
    let primary = Server::Ours(2).node();
    primary.connect().run("SET a b");
    let (mut client, _) = ask(&primary, &["eof", "psync2"], "?", -1);
    read_snapshot(&mut client);
    client.send_command(&["REPLCONF", "ACK", "0"]);
    primary.connect().run("SET c d");
    let replid = primary.info("master_replid");
    let end = offset(&primary);
    let begin = number(&primary, "repl_backlog_first_byte_offset");
    let before = syncs(&primary);
    let upper = replid.to_uppercase();
    for (replid, from, resumed) in [
        (replid.as_str(), end + 1, true),
        (&replid, begin, true),
        (&upper, end + 1, true),
        (&replid, end + 2, false),
        (&replid, begin - 1, false),
        (&replid, i64::MAX, false),
        (&replid, -5, false),
        (OTHER_REPLID, end + 1, false),
        ("", end + 1, false),
        ("short", end + 1, false),
    ] {
        let (_client, answer) = ask(&primary, &["eof", "psync2"], replid, from);
        let expected = if resumed { "+CONTINUE " } else { "+FULLRESYNC " };
        assert!(answer.starts_with(expected), "{replid} {from}: {answer}");
        if resumed {
            assert_eq!(answer, format!("+CONTINUE {}", primary.info("master_replid")));
        }
    }
    let (_client, answer) = ask(&primary, &[], &replid, end + 1);
    assert_eq!(answer, "+CONTINUE");
    let after = syncs(&primary);
    assert_eq!(after.partial, before.partial + 4);
    assert_eq!(after.refused, before.refused + 7);
    // Resuming from the start of the backlog returns the whole stream from there.
    let (mut client, _) = ask(&primary, &[], &replid, begin);
    let got = client.read_bytes((end - begin + 1) as usize);
    assert!(got.ends_with(&frame(&["SET", "c", "d"])), "{}", got.escape_ascii());
}

#[test]
fn out_of_range_acks_are_harmless() {
    let primary = Server::Ours(2).node();
    let mut client = primary.connect();
    client.run("SET a b");
    let (mut liar, _) = ask(&primary, &["eof", "psync2"], "?", -1);
    read_snapshot(&mut liar);
    for number in ["9223372036854775807", "999999999999", "-1", "-9223372036854775808"] {
        let _ = liar.try_send(&frame(&["REPLCONF", "ACK", number]));
    }
    let honest = replica_of(&primary, Server::Redis);
    client.run("SET c d");
    assert!(client.run("WAIT 1 0").integer() >= 1);
    assert_same_data(&[&primary, &honest]);
    let second = replica_of(&primary, Server::Ours(1));
    assert_same_data(&[&primary, &second]);
}

/// Returns a test client that acts as a replica and has received and acknowledged its snapshot.
fn linked_replica(primary: &Node) -> Client {
    let (mut client, answer) = ask(primary, &["eof", "psync2"], "?", -1);
    read_snapshot(&mut client);
    let offset = answer.rsplit(' ').next().expect("FULLRESYNC replid offset");
    client.send_command(&["REPLCONF", "ACK", offset]);
    client
}

fn wait_until_gone(primary: &Node) {
    eventually("the replica is gone", || (primary.info("connected_slaves") == "0").then_some(()));
}

/// Regression: replies must never be written into a replica's stream. As in Redis, a replica that
/// sends an ordinary command is disconnected.
#[test]
fn replica_that_sends_commands_is_disconnected() {
    for server in [Server::Redis, Server::Ours(2)] {
        let primary = server.node();
        primary.connect().run("SET a b");
        for command in ["SUBSCRIBE c", "GET a", "CLIENT REPLY ON", "HELLO 3", "MULTI", "WAIT 1 0"] {
            let mut replica = linked_replica(&primary);
            let words: Vec<&str> = command.split(' ').collect();
            replica.send_command(&words);
            let stream = replica.read_to_close();
            // The stream may contain a PING.
            let stream = String::from_utf8_lossy(&stream).replace("*1\r\n$4\r\nPING\r\n", "");
            assert_eq!(stream, "", "{server:?}, {command}");
            wait_until_gone(&primary);
        }
    }
}

/// Writes `megabytes` values of 1 MiB, enough to overflow the socket buffers.
fn fill_megabytes(node: &Node, megabytes: usize) {
    let mut client = node.connect();
    let value = vec![b'v'; 1 << 20];
    for number in 0..megabytes {
        let key = number.to_string();
        assert_eq!(client.call(&[b"SET", key.as_bytes(), value.as_slice()]), Reply::ok());
    }
}

/// Regression: if the snapshot file cannot be read to its end, the primary must close the link so
/// that the replica retries. It must not send the stream in place of the missing bytes.
#[test]
fn truncated_snapshot_file_closes_the_link() {
    let primary = Server::Ours(2).start().option("--repl-diskless-sync", "no").node();
    fill_megabytes(&primary, 40);
    let (mut replica, _) = ask(&primary, &["psync2"], "?", -1);
    let line = read_line(&mut replica);
    let announced: u64 = line.strip_prefix('$').and_then(|text| text.parse().ok()).expect(&line);
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", primary.pid())).unwrap();
    let is_file = |path: &std::path::PathBuf| {
        let target = std::fs::read_link(path).unwrap_or_default();
        target.to_string_lossy().contains("temp-sync")
    };
    let files: Vec<_> = descriptors.map(|entry| entry.unwrap().path()).filter(is_file).collect();
    assert!(!files.is_empty());
    for path in files {
        let file = std::fs::OpenOptions::new().write(true).open(path).expect("its file");
        file.set_len(announced / 2).unwrap();
    }
    let got = replica.read_to_close().len() as u64;
    assert!(got <= announced / 2, "{got} of {announced} bytes");
    wait_until_gone(&primary);
}

/// Regression: a replica that sends newlines but does not read its snapshot must time out.
/// Otherwise it blocks this snapshot and all later ones.
#[test]
fn replica_that_does_not_read_its_snapshot_times_out() {
    let primary = Server::Ours(2).start().option("--repl-timeout", "1").node();
    fill_megabytes(&primary, 40);
    let (mut replica, _) = ask(&primary, &["eof", "psync2"], "?", -1);
    eventually("the replica is dropped", || {
        let _ = replica.try_send(b"\n");
        (primary.info("connected_slaves") == "0").then_some(())
    });
    let good = replica_of(&primary, Server::Ours(1));
    assert_same_data(&[&primary, &good]);
}

/// Regression: a client that sends REPLCONF but never PSYNC is not a replica, so the idle `timeout`
/// must still close it.
#[test]
fn replconf_alone_does_not_exempt_from_the_idle_timeout() {
    for server in [Server::Redis, Server::Ours(2)] {
        let node = server.start().option("--timeout", "1").node();
        let mut client = node.connect();
        assert_eq!(client.run("REPLCONF listening-port 1"), Reply::ok());
        assert_eq!(client.read_to_close(), b"", "{server:?}");
    }
}

#[test]
fn faulty_replica_does_not_affect_other_replicas() {
    let primary = Server::Ours(2).node();
    fill(&primary);
    let good = replica_of(&primary, Server::Redis);
    // This replica disconnects in the middle of its snapshot.
    let (mut leaving, _) = ask(&primary, &["eof", "psync2"], "?", -1);
    read_line(&mut leaving);
    leaving.read_bytes(1000);
    drop(leaving);
    // This replica disconnects before its snapshot.
    drop(ask(&primary, &[], "?", -1));
    // This replica sends garbage instead of acknowledgements.
    let (mut talking, _) = ask(&primary, &["eof", "psync2"], "?", -1);
    read_snapshot(&mut talking);
    let _ = talking.try_send(b"*1\r\n$nonsense\r\n");
    eventually("only the healthy replica is left", || {
        (primary.info("connected_slaves") == "1").then_some(())
    });
    let again = Server::Ours(4).node();
    follow(&again, &primary);
    primary.connect().run("SET still alive");
    assert_same_data(&[&primary, &good, &again]);
}

/// Regression: a replica that disconnects while its snapshot is being prepared must not block later
/// saves and full syncs.
#[test]
fn replica_disconnect_during_full_sync_does_not_block_snapshots() {
    for workers in [1, 2] {
        let node = Server::Ours(workers).node();
        let mut client = node.connect();
        client.run("DEBUG POPULATE 5000 key 500");
        // Compression would dominate the snapshot time and is irrelevant here.
        client.run("CONFIG SET rdbcompression no");
        for attempt in 0..scaled(250) {
            let mut replica = node.connect();
            replica.run("REPLCONF capa eof capa psync2");
            replica.send_command(&["PSYNC", "?", "-1"]);
            // Vary the moment of the disconnect.
            (0..attempt % 20).for_each(|_| drop(client.run("PING")));
            drop(replica);
            eventually("a snapshot can be taken", || {
                (!client.run("SAVE").is_error()).then_some(())
            });
        }
    }
}
