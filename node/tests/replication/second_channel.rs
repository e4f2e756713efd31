//! A full sync over two connections, in the forms of Redis 8 and of Valkey. Ringfort plays both
//! ends here, and transcripts fix the bytes that those servers expect.

use crate::common::append_only::wait_for_info;
use crate::common::newer_peers::NewerPeer;
use crate::common::replication::{
    Server, Writer, assert_same_data, config_set, fill, follow, follow_port, number, offset, syncs,
    wait_for_link, wait_until_caught_up, write_bytes,
};
use crate::common::throttled_relay::ThrottledRelay;
use crate::common::{Client, Node, Reply, Start, eventually};

const REDIS: [&str; 4] = ["--repl-interleaved-sync", "no", "--repl-rdb-channel", "yes"];
const VALKEY: [&str; 6] = [
    "--repl-interleaved-sync",
    "no",
    "--repl-rdb-channel",
    "no",
    "--dual-channel-replication-enabled",
    "yes",
];

fn start(workers: usize, form: &[&str]) -> Start {
    Server::Ours(workers).start().words(form)
}

#[test]
fn both_forms_sync_during_random_commands() {
    for form in [&REDIS[..], &VALKEY] {
        for load in ["disabled", "swapdb"] {
            let primary = start(4, form).node();
            let replica = start(2, form).option("--repl-diskless-load", load).node();
            fill(&primary);
            let writer = Writer::start(&primary, 5);
            follow(&replica, &primary);
            wait_for_link(&replica);
            writer.wait_for_more(500);
            writer.stop();
            assert_same_data(&[&primary, &replica]);
            assert!(replica.log().contains("opening a second connection"));
            assert_eq!((syncs(&primary).full, number(&primary, "connected_slaves")), (1, 1));
        }
    }
}

#[test]
fn the_replica_holds_the_log_while_the_snapshot_is_slow() {
    for form in [&REDIS[..], &VALKEY] {
        let limit = ["--client-output-buffer-limit", "replica", "16mb", "0", "0"];
        let primary = start(2, form).words(&limit).option("--rdb-key-save-delay", "100000").node();
        let replica = start(2, form).option("--replica-full-sync-buffer-limit", "1mb").node();
        fill(&primary);
        follow(&replica, &primary);
        wait_for_info(&replica, "master_sync_in_progress", "1");
        for round in 1..=8 {
            write_bytes(&primary, 5_000_000);
            eventually("the replica buffers the log", || {
                (number(&replica, "full_sync_buffered_bytes") >= round * 5_000_000).then_some(())
            });
        }
        assert_eq!(primary.connect().run("WAIT 1 10"), Reply::Integer(0));
        config_set(&primary, "rdb-key-save-delay", "0");
        assert_same_data(&[&primary, &replica]);
        assert_eq!(syncs(&primary).full, 1);
    }
}

/// Regression: the replica crashed.
#[test]
fn the_replica_publishes_a_message_from_the_buffered_log() {
    let primary = start(2, &REDIS).option("--rdb-key-save-delay", "100000").node();
    let replica = start(2, &REDIS).node();
    let mut subscriber = replica.connect();
    subscriber.run("SUBSCRIBE news");
    fill(&primary);
    follow(&replica, &primary);
    wait_for_info(&replica, "master_sync_in_progress", "1");
    primary.connect().run("PUBLISH news buffered");
    write_bytes(&primary, 100_000);
    eventually("the replica buffers the log", || {
        (number(&replica, "full_sync_buffered_bytes") >= 100_000).then_some(())
    });
    config_set(&primary, "rdb-key-save-delay", "0");
    assert_eq!(subscriber.read().texts(), ["message", "news", "buffered"]);
    assert_same_data(&[&primary, &replica]);
}

/// Regression: a keepalive must not reset the second connection, which the primary closes while the
/// end of the RDB is still in its socket.
#[test]
fn the_replica_sends_keepalives_only_on_the_main_connection() {
    for form in [&REDIS[..], &VALKEY] {
        let primary = start(2, form).option("--rdb-key-save-delay", "100000000").node();
        let replica = start(2, form).node();
        primary.connect().run("DEBUG POPULATE 100");
        follow(&replica, &primary);
        eventually("only one of the two connections is silent", || {
            let list = primary.connect().run("CLIENT LIST TYPE replica").text();
            let fields = list.split(' ').filter_map(|field| field.strip_prefix("idle="));
            let mut seconds: Vec<u64> = fields.map(|it| it.parse().unwrap()).collect();
            seconds.sort();
            matches!(seconds[..], [main, second] if second >= main + 2).then_some(())
        });
    }
}

#[test]
fn a_lost_connection_restarts_the_sync() {
    for form in [&REDIS[..], &VALKEY] {
        let (primary, replica) = (start(2, form).node(), start(2, form).node());
        fill(&primary);
        let relay = ThrottledRelay::to(primary.port(), 1_000_000);
        follow_port(&replica, relay.port());
        relay.wait_until_used_up();
        relay.cut();
        relay.allow(u64::MAX);
        assert_same_data(&[&primary, &replica]);
        assert_eq!(syncs(&primary).full, 2);
    }
}

#[test]
fn a_frozen_replica_loses_both_connections() {
    for form in [&REDIS[..], &VALKEY] {
        let (primary, replica) = (start(2, form).node(), start(2, form).node());
        primary.connect().run("DEBUG POPULATE 30000 key 1000");
        let relay = ThrottledRelay::to(primary.port(), 1_000_000);
        follow_port(&replica, relay.port());
        relay.wait_until_used_up();
        config_set(&primary, "repl-timeout", "1");
        wait_for_info(&primary, "rdb_bgsave_in_progress", "0");
        wait_for_info(&primary, "connected_slaves", "0");
    }
}

/// Reads a line that is not a keepalive.
fn read_line(client: &mut Client) -> String {
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        line.extend(client.read_bytes(1));
    }
    String::from_utf8(line).unwrap().trim().to_owned()
}

/// Asserts that a write reaches `main` although the replica has acknowledged nothing.
fn assert_streams(primary: &Node, main: &mut Client) {
    primary.connect().run("SET a b");
    let mut command = || main.read().texts().join(" ");
    let writes = std::iter::repeat_with(&mut command).filter(|line| line != "PING");
    assert_eq!(writes.take(2).collect::<Vec<_>>(), ["SELECT 0", "SET a b"]);
    assert!(!primary.info("slave0").contains("state=online"));
    main.send_command(&["REPLCONF", "ACK", &offset(primary).to_string()]);
    eventually("the replica is online", || primary.info("slave0").contains("online").then_some(()));
}

#[test]
fn the_primary_answers_like_redis_8() {
    let primary = Server::Ours(2).node();
    let (mut main, mut channel) = (primary.connect(), primary.connect());
    let id = main.run("CLIENT ID").integer();
    main.run("REPLCONF capa eof capa psync2 capa rdb-channel-repl");
    assert_eq!(main.run("PSYNC ? -1").text(), format!("RDBCHANNELSYNC {id}"));
    let mut announce = |id: i64| {
        channel.run(&format!("REPLCONF capa eof rdb-only 1 rdb-channel 1 main-ch-client-id {id}"))
    };
    assert_eq!(announce(999).error(), "ERR Unrecognized RDB client id: 999");
    assert_eq!(announce(id), Reply::ok());
    channel.send_command(&["PSYNC", "?", "-1"]);
    assert!(read_line(&mut channel).starts_with("+FULLRESYNC "));
    let mark = read_line(&mut channel).strip_prefix("$EOF:").unwrap().to_owned();
    assert!(channel.read_to_close().ends_with(mark.as_bytes()));
    assert_streams(&primary, &mut main);
}

#[test]
fn the_primary_answers_like_valkey() {
    let primary = start(2, &VALKEY).node();
    let (mut main, mut channel) = (primary.connect(), primary.connect());
    main.run("REPLCONF capa eof capa psync2 capa dual-channel");
    assert_eq!(main.run("PSYNC ? -1").text(), "DUALCHANNELSYNC");
    let id = channel.run("CLIENT ID").integer();
    channel.run("REPLCONF capa eof rdb-only 1 rdb-channel 1 listening-port 1");
    channel.send(b"SYNC\r\n");
    let line = read_line(&mut channel);
    let replid = primary.info("master_replid");
    assert_eq!(line, format!("$ENDOFF:0 {replid} 0 {id}"));
    channel.read_to_close();
    let unknown = main.run("REPLCONF set-rdb-client-id 999");
    assert_eq!(unknown.error(), "ERR Unrecognized RDB client id 999");
    assert_eq!(main.run(&format!("REPLCONF set-rdb-client-id {id}")), Reply::ok());
    assert_eq!(main.run(&format!("PSYNC {replid} 1")).text(), format!("CONTINUE {replid}"));
    assert_streams(&primary, &mut main);
}

/// Starts a sync like a Valkey that announces its `version` only on the main connection. Returns
/// that connection and the snapshot's.
fn request_like_valkey(primary: &Node, port: u16, version: &str) -> [Client; 2] {
    let (mut main, mut channel) = (primary.connect(), primary.connect());
    main.run(&format!("REPLCONF listening-port {port} version {version}"));
    main.run("REPLCONF capa eof capa psync2 capa dual-channel");
    assert_eq!(main.run("PSYNC ? -1").text(), "DUALCHANNELSYNC");
    channel.run(&format!("REPLCONF capa eof rdb-only 1 rdb-channel 1 listening-port {port}"));
    channel.send(b"SYNC\r\n");
    [main, channel]
}

/// Regression: Valkey 9.0 gets the format with hash field TTLs, although its snapshot connection
/// announces no version, and although an older replica waits for a snapshot too.
#[test]
fn each_replica_gets_the_format_that_its_main_connection_announces() {
    let primary = start(4, &VALKEY).node();
    config_set(&primary, "repl-diskless-sync-delay", "1000");
    primary.connect().run("HSETEX h EX 1000 FIELDS 1 f v");
    let replicas = [(1, "8.1.0", "REDIS0010"), (2, "9.0.0", "VALKEY080")]
        .map(|(port, version, magic)| (request_like_valkey(&primary, port, version), magic));
    eventually("both wait", || {
        (primary.log().matches("waits for more replicas").count() == 2).then_some(())
    });
    config_set(&primary, "repl-diskless-sync-delay", "0");
    for ([_main, mut channel], magic) in replicas {
        while !read_line(&mut channel).starts_with("$EOF:") {}
        assert_eq!(String::from_utf8_lossy(&channel.read_to_close()[..9]), magic);
    }
}

/// Regression: a replica tells its own replicas which database the stream has selected, because no
/// SELECT follows the snapshot.
#[test]
fn a_chain_continues_in_the_selected_database() {
    let (primary, middle) = (start(1, &VALKEY).node(), start(4, &VALKEY).node());
    follow(&middle, &primary);
    wait_for_link(&middle);
    let mut writer = primary.connect();
    writer.run("SELECT 5");
    for peer in
        [NewerPeer::Valkey.start().map(|it| it.words(&VALKEY[4..])), NewerPeer::Redis.start()]
    {
        let Some(last) = peer.map(Start::node) else { continue };
        writer.run("SET k before");
        wait_until_caught_up(&primary, &middle);
        follow(&last, &middle);
        wait_for_link(&last);
        writer.run("SET k after");
        wait_until_caught_up(&primary, &last);
        let mut reader = last.connect();
        reader.run("SELECT 5");
        assert_eq!(reader.run("GET k"), Reply::bulk("after"));
    }
}
