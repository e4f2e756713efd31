//! Data and writes that Redis 7.0 does not know: what replicas and files of each kind receive.

use crate::common::append_only::{appending, assert_survives_a_kill, last_file};
use crate::common::newer_peers::NewerPeer;
use crate::common::replication::{
    Server, assert_same_data, config_set, follow, number, replica_of, wait_until_caught_up,
};
use crate::common::{Node, Reply, Start, eventually};

const FAR: &str = "32503680000123";

/// Creates a stream whose group has released the entries 3-0 and 1-0, in that order.
const RELEASES: &[&str] = &[
    "XADD s 1 f v",
    "XADD s 2 f v",
    "XADD s 3 f v",
    "XGROUP CREATE s g 0",
    "XREADGROUP GROUP g c STREAMS s >",
    "XNACK s g FAIL IDS 2 3 1 RETRYCOUNT 7",
];

/// Creates a stream with an idempotent message, whose record expires after the year 3000.
const MESSAGES: &[&str] =
    &["XADD once 32503680000000 f v", "XCFGSET once IDMP-MAXSIZE 5", "XADD once IDMP p i * f v"];

fn run_all(node: &Node, lines: &[&str]) {
    let mut client = node.connect();
    for line in lines {
        let reply = client.run(line);
        assert!(!reply.is_error(), "{line}: {reply}");
    }
}

fn write_newer_data(node: &Node) {
    run_all(node, &[RELEASES, MESSAGES].concat());
    run_all(node, &[&format!("HSETEX h PXAT {FAR} FIELDS 1 f v")]);
}

#[track_caller]
fn assert_field_ttl(node: &Node, key: &str) {
    let times = node.connect().run(&format!("HPEXPIRETIME {key} FIELDS 1 f"));
    assert_eq!(times.to_string(), format!("[:{FAR}]"));
}

#[track_caller]
fn assert_newer_data(node: &Node) {
    let mut client = node.connect();
    assert_eq!(client.run("XPENDING s g").to_string(), r#"[:3, "1-0", "3-0", [["c", "1"]]]"#);
    assert_eq!(client.run("XPENDING s g - + 1").to_string(), r#"[["1-0", "", :-1, :7]]"#);
    let info = client.run("XINFO STREAM once");
    assert_eq!(["idmp-maxsize", "iids-tracked"].map(|name| info.field(name).integer()), [5, 1]);
    assert_field_ttl(node, "h");
}

fn saved(node: &Node) -> Vec<u8> {
    assert_eq!(node.connect().run("SAVE"), Reply::ok());
    std::fs::read(node.directory().join("dump.rdb")).unwrap()
}

#[test]
fn newer_data_survives_replication_and_files() {
    for preamble in ["yes", "no"] {
        let start = Server::Ours(4).start().option("--appendonly", "yes");
        let mut primary = start.option("--aof-use-rdb-preamble", preamble).node();
        let streamed = replica_of(&primary, Server::Ours(1));
        write_newer_data(&primary);
        let synced = Server::Ours(2).start().option("--repl-interleaved-sync", preamble).node();
        follow(&synced, &primary);
        for replica in [&streamed, &synced] {
            wait_until_caught_up(&primary, replica);
            assert_newer_data(replica);
        }
        let file = saved(&primary);
        assert!(file.starts_with(b"REDIS0014"));
        assert_newer_data(&Start::ringfort(1).with_file("dump.rdb", &file).node());
        // Their full syncs after a restart would make SAVE fail.
        drop((streamed, synced));
        // The first restart replays the commands, and the second one loads a rewritten base.
        for _ in 0..2 {
            let mut client = primary.connect();
            client.send_command(&["SHUTDOWN", "NOSAVE"]);
            assert_eq!(client.read_to_close(), b"");
            assert!(primary.wait().success());
            primary.start_again();
            assert_newer_data(&primary);
            let before = number(&primary, "aof_rewrites");
            run_all(&primary, &["BGREWRITEAOF"]);
            eventually("the rewrite has ended", || {
                let has_begun = number(&primary, "aof_rewrites") > before;
                (has_begun && number(&primary, "aof_rewrite_in_progress") == 0).then_some(())
            });
        }
        let retry = primary.connect().run("XADD once IDMP p i * f v");
        assert_eq!(retry, Reply::bulk("32503680000000-1"));
        run_all(&primary, &["DEL once h", "XACK s g 1 3"]);
        assert!(saved(&primary).starts_with(b"REDIS0010"));
    }
}

#[test]
fn redis_7_follows_the_newer_commands() {
    let primary = Server::Ours(4).node();
    let streamed = replica_of(&primary, Server::Redis);
    run_all(&primary, RELEASES);
    run_all(
        &primary,
        &[
            "XADD s ACKED MAXLEN 1 4 f v",
            "XADD s 5 f v",
            "XREADGROUP GROUP g d COUNT 1 CLAIM 100000 STREAMS s >",
            "XREADGROUP GROUP g d STREAMS s 0",
            "XACKDEL s g ACKED IDS 1 2",
            "XTRIM s MAXLEN 0 ACKED",
            "XDELEX s DELREF IDS 2 3 5",
            "INCREX n BYFLOAT 1.5 EX 1000",
            "SET m 1",
            "DELEX m IFEQ 1",
            "RPUSH a 1 2 3 4",
            "LMOVEM a b LEFT LEFT COUNT 3 BULK",
            "BLMOVEM b b LEFT LEFT 0 EXACTLY 3 OBO",
            "COPY a b DB 1",
            "MOVE b 1 REPLACE",
        ],
    );
    let synced = replica_of(&primary, Server::Redis);
    assert_same_data(&[&primary, &streamed, &synced]);
    for replica in [&streamed, &synced] {
        // The released entry belongs to a consumer with an empty name.
        assert_eq!(
            replica.connect().run("XPENDING s g").to_string(),
            r#"[:1, "1-0", "1-0", [["", "1"]]]"#
        );
        assert_eq!(number(replica, "unexpected_error_replies"), 0);
    }
    // The record of an idempotent message is lost, but not its entry.
    run_all(&primary, MESSAGES);
    assert_same_data(&[&primary, &streamed]);
}

/// Regression: a server that does not know XIDMPRECORD or XCFGSET must not discard the transaction
/// or script that they are part of, and one that knows them must still apply them.
#[test]
fn idempotent_messages_in_transactions_reach_every_replica() {
    let start = Server::Ours(4).start().option("--appendonly", "yes");
    let mut primary = start.option("--stream-idmp-duration", "86400").node();
    let [ours, redis] = [Server::Ours(4), Server::Redis].map(|kind| replica_of(&primary, kind));
    let newer = NewerPeer::Redis.start().map(Start::node);
    newer.iter().for_each(|replica| follow(replica, &primary));
    let replicas = || [&ours, &redis].into_iter().chain(&newer);
    replicas().for_each(|replica| wait_until_caught_up(&primary, replica));
    run_all(
        &primary,
        &[
            "MULTI",
            "INCR n",
            "XADD s 1 f v",
            "XCFGSET s IDMP-MAXSIZE 5",
            "XADD s IDMP p 1 * f v",
            "EXEC",
        ],
    );
    let script = "redis.call('XADD', KEYS[1], 'IDMP', 'p', 1, '*', 'f', 'v') return redis.call('INCR', KEYS[2])";
    assert_eq!(primary.connect().call(&["EVAL", script, "2", "t", "n"]), Reply::Integer(2));
    assert_same_data(&[&primary, &ours, &redis]);
    for replica in replicas() {
        wait_until_caught_up(&primary, replica);
        assert_eq!(replica.connect().run("GET n"), Reply::bulk("2"));
        assert_eq!(number(replica, "unexpected_error_replies"), 0);
    }
    primary.signal(libc::SIGKILL);
    primary.wait();
    primary.start_again();
    for node in [&primary, &ours].into_iter().chain(&newer) {
        for (key, size) in [("s", 5), ("t", 100)] {
            let info = node.connect().run(&format!("XINFO STREAM {key}"));
            let fields = ["idmp-duration", "idmp-maxsize", "iids-tracked"];
            assert_eq!(fields.map(|name| info.field(name).integer()), [86_400, size, 1], "{key}");
        }
    }
}

/// Regression: a server without field TTLs loses only the TTLs, and not the values or the rest of a
/// transaction. A server that has them still applies them.
#[test]
fn redis_7_applies_the_writes_around_field_ttls() {
    let primary = Server::Ours(4).node();
    let [ours, redis] = [Server::Ours(2), Server::Redis].map(|kind| replica_of(&primary, kind));
    let expire = format!("HPEXPIREAT a {FAR} FIELDS 2 f g");
    let set = |key: &str| format!("HSETEX {key} PXAT {FAR} FIELDS 1 f v");
    run_all(&primary, &["MULTI", "HSET a f v g w", &expire, &set("b"), "INCR n", "EXEC"]);
    run_all(&primary, &["MULTI", "HPERSIST a FIELDS 1 g", "INCR n", "EXEC", &set("c")]);
    wait_until_caught_up(&primary, &redis);
    assert_eq!(redis.connect().run("GET n"), Reply::bulk("2"));
    assert_same_data(&[&primary, &ours]);
    for key in ["a", "b", "c"] {
        assert_eq!(redis.connect().call(&["HGET", key, "f"]), Reply::bulk("v"), "{key}");
        assert_field_ttl(&ours, key);
    }
}

/// Regression: beside an older replica, the AOF and other replicas still get a value and its TTL in
/// one transaction.
#[test]
fn an_older_replica_leaves_hsetex_atomic() {
    let mut primary = appending("always").node();
    let redis = replica_of(&primary, Server::Redis);
    run_all(&primary, &[&format!("HSETEX h PXAT {FAR} FIELDS 2 f v g w")]);
    wait_until_caught_up(&primary, &redis);
    assert_eq!(redis.connect().run("HGET h g"), Reply::bulk("w"));
    let aof = std::fs::read_to_string(last_file(&primary)).unwrap();
    let is_name = |line: &&str| ["MULTI", "HSET", "HPEXPIREAT", "EXEC"].contains(line);
    let names: Vec<_> = aof.lines().filter(is_name).collect();
    assert_eq!(names, ["MULTI", "HSET", "HPEXPIREAT", "EXEC"]);
    assert_survives_a_kill(&mut primary);
    assert_field_ttl(&primary, "h");
}

/// Regression: a server without field TTLs gets the fields of a restored hash that has some.
#[test]
fn redis_7_applies_a_restored_hash_with_field_ttls() {
    let primary = Server::Ours(4).node();
    let [ours, redis] = [Server::Ours(2), Server::Redis].map(|kind| replica_of(&primary, kind));
    let copy = "redis.call('RESTORE', KEYS[2], 0, redis.call('DUMP', KEYS[1]))";
    let set = format!("HSETEX h PXAT {FAR} FIELDS 1 f v");
    run_all(&primary, &[&set, &format!("EVAL \"{copy}\" 2 h copy")]);
    wait_until_caught_up(&primary, &redis);
    assert_eq!(redis.connect().run("HGET copy f"), Reply::bulk("v"));
    assert_same_data(&[&primary, &ours]);
    assert_field_ttl(&ours, "copy");
}

/// Regression: a server without field TTLs keeps such a transaction behind another replica too.
#[test]
fn redis_7_behind_a_replica_applies_the_writes_around_field_ttls() {
    let primary = Server::Ours(1).node();
    let middle = replica_of(&primary, Server::Ours(1));
    let redis = replica_of(&middle, Server::Redis);
    // The acknowledgement of this write reports the older replica.
    let mut client = primary.connect();
    client.run("SET n 0");
    assert_eq!(client.run("WAIT 1 0"), Reply::Integer(1));
    run_all(&primary, &["MULTI", &format!("HSETEX h PXAT {FAR} FIELDS 1 f v"), "INCR n", "EXEC"]);
    wait_until_caught_up(&primary, &redis);
    assert_eq!(redis.connect().run("GET n"), Reply::bulk("1"));
    assert_eq!(redis.connect().run("HGET h f"), Reply::bulk("v"));
    assert_field_ttl(&middle, "h");
}

/// Regression: a server without field TTLs does not resume across a transaction that its new primary
/// logged before it knew of that server. It still resumes across a guarded one.
#[test]
fn redis_7_does_not_resume_across_unguarded_field_ttls() {
    let primary = Server::Ours(1).node();
    let [sibling, mut redis] =
        [Server::Ours(1), Server::Redis].map(|kind| replica_of(&primary, kind));
    config_set(&primary, "repl-ping-replica-period", "3600");
    run_all(&primary, &["SET n 0"]);
    wait_until_caught_up(&primary, &sibling);
    wait_until_caught_up(&primary, &redis);
    let expire = format!("HPEXPIREAT h {FAR} FIELDS 1 f");
    let transaction = ["MULTI", "HSET h f v", &expire, "INCR n", "EXEC"];
    run_all(&sibling, &["REPLICAOF NO ONE"]);
    run_all(&sibling, &transaction);
    follow(&redis, &sibling);
    wait_until_caught_up(&sibling, &redis);
    assert_eq!(redis.connect().run("GET n"), Reply::bulk("1"));

    redis.signal(libc::SIGSTOP);
    run_all(&sibling, &["CLIENT KILL TYPE replica"]);
    run_all(&sibling, &transaction);
    redis.signal(libc::SIGCONT);
    wait_until_caught_up(&sibling, &redis);
    assert_eq!(redis.connect().run("GET n"), Reply::bulk("2"));
    assert_eq!(number(&sibling, "sync_full"), 1);
}

/// Regression: beside an older replica, one without EVAL keeps its writes if the primary has renamed
/// EVAL too, or has the guard turned off.
#[test]
fn a_replica_without_eval_gets_unguarded_field_ttls() {
    const RENAME: &[&str] = &["--rename-command", "EVAL", "hidden"];
    for options in [RENAME, &["--repl-guard-field-ttls", "no"]] {
        let mut primary = Server::Ours(2).start().words(options).node();
        let _redis = replica_of(&primary, Server::Redis);
        let hardened = Server::Ours(1).start().words(RENAME).node();
        follow(&hardened, &primary);
        wait_until_caught_up(&primary, &hardened);
        run_all(&primary, &[&format!("HSETEX h PXAT {FAR} FIELDS 1 f v")]);
        wait_until_caught_up(&primary, &hardened);
        assert_field_ttl(&hardened, "h");
        assert_eq!(number(&hardened, "unexpected_error_replies"), 0);
        if options == RENAME {
            assert!(primary.wait_for_log("EVAL is renamed or disabled"));
        }
    }
}

#[test]
fn the_guard_of_field_ttls_is_logged_with_its_directive() {
    let mut primary = Server::Ours(2).node();
    let _redis = replica_of(&primary, Server::Redis);
    assert!(primary.wait_for_log("set repl-guard-field-ttls to no"));
}

/// Regression: Redis and Valkey both get a restored hash with its field TTLs, although each rejects
/// the other's payload.
#[test]
fn newer_peers_apply_a_restored_hash_with_field_ttls() {
    for (peer, compat) in [(NewerPeer::Redis, "auto"), (NewerPeer::Valkey, "12")] {
        let Some(peer) = peer.start() else { continue };
        let primary = Server::Ours(2).start().option("--rdb-compat", compat).node();
        let replica = peer.node();
        follow(&replica, &primary);
        wait_until_caught_up(&primary, &replica);
        let copy = "redis.call('RESTORE', KEYS[2], 0, redis.call('DUMP', KEYS[1]))";
        let set = format!("HSETEX h PXAT {FAR} FIELDS 1 f v");
        run_all(&primary, &[&set, &format!("EVAL \"{copy}\" 2 h copy")]);
        wait_until_caught_up(&primary, &replica);
        assert_field_ttl(&replica, "copy");
    }
}

#[test]
fn newer_data_reaches_redis_8() {
    let Some(redis) = NewerPeer::Redis.start() else { return };
    let primary = Server::Ours(2).node();
    write_newer_data(&primary);
    assert_newer_data(&redis.clone().with_file("dump.rdb", &saved(&primary)).node());
    // Redis 8 is recognized by its second connection. Without that it looks like Redis 7.4.
    for (compat, has_channel) in [("auto", "yes"), ("12", "no"), ("14", "no")] {
        config_set(&primary, "rdb-compat", compat);
        let replica = redis.clone().option("--repl-rdb-channel", has_channel).node();
        follow(&replica, &primary);
        wait_until_caught_up(&primary, &replica);
        run_all(&primary, &[&format!("HSETEX {compat} PXAT {FAR} FIELDS 1 f v")]);
        wait_until_caught_up(&primary, &replica);
        assert_field_ttl(&replica, "h");
        assert_field_ttl(&replica, compat);
        if compat == "14" {
            assert_newer_data(&replica);
        }
    }
    config_set(&primary, "rdb-compat", "12");
    let file = saved(&primary);
    assert!(file.starts_with(b"REDIS0012"));
    let loaded = redis.with_file("dump.rdb", &file).node();
    run_all(&primary, &[&format!("MIGRATE 127.0.0.1 {} h 0 60000 REPLACE", loaded.port())]);
    assert_field_ttl(&loaded, "auto");
    assert_field_ttl(&loaded, "h");
}

/// Regression: a node warns if `rdb-compat` keeps data out of its own files, but not at every save.
#[test]
fn files_that_omit_newer_data_are_logged() {
    let mut node = Server::Ours(4).node();
    write_newer_data(&node);
    for compat in ["auto", "14", "12", "12", "9"] {
        config_set(&node, "rdb-compat", compat);
        saved(&node);
    }
    run_all(&node, &["BGREWRITEAOF"]);
    assert!(node.wait_for_log("The AOF base omits hash field TTLs and the IDMP and XNACK state"));
    let log = node.log();
    assert!(log.contains("The RDB file omits the IDMP and XNACK state of streams"), "{log}");
    assert!(log.contains("The RDB file omits hash field TTLs and the IDMP"), "{log}");
    assert_eq!(log.matches("The RDB file omits").count(), 2, "{log}");
}

/// Regression: a primary names the replica whose full sync omits data, and no other.
#[test]
fn a_full_sync_that_omits_newer_data_is_logged() {
    let mut primary = Server::Ours(4).node();
    write_newer_data(&primary);
    let [_ours, redis] = [Server::Ours(1), Server::Redis].map(|kind| replica_of(&primary, kind));
    let warning = format!(":{} omits hash field TTLs and the IDMP and XNACK state", redis.port());
    assert!(primary.wait_for_log(&warning));
    assert_eq!(primary.log().matches("The full sync of replica").count(), 1);
}

/// Regression: a primary names the replica whose streams differ after a write, and no other.
#[test]
fn stream_writes_that_redis_cannot_apply_exactly_are_logged() {
    const WARNING: &str = "cannot apply XNACK or a trim with ACKED exactly";
    let (_xnack, pending) = RELEASES.split_last().unwrap();
    for write in ["XNACK s g FAIL IDS 1 1", "XTRIM s MAXLEN 0 ACKED"] {
        let mut primary = Server::Ours(4).node();
        let [_ours, redis] =
            [Server::Ours(1), Server::Redis].map(|kind| replica_of(&primary, kind));
        run_all(&primary, pending);
        run_all(&primary, &["XACK s g 2", write]);
        assert!(primary.wait_for_log(&format!(":{} {WARNING}", redis.port())));
        assert_eq!(primary.log().matches(WARNING).count(), 1);
    }
}

/// Redis rejects such a time, and would lose the value too if one command set both.
#[test]
fn a_field_ttl_after_the_year_4199_is_propagated_apart_from_its_value() {
    const LATEST_MS: i64 = (1 << 46) - 1;
    for (at_ms, is_apart) in [(LATEST_MS, false), (LATEST_MS + 1, true)] {
        let node = appending("always").node();
        run_all(&node, &[&format!("HSETEX h PXAT {at_ms} FIELDS 1 f v")]);
        let log = std::fs::read_to_string(last_file(&node)).unwrap();
        let has = |command| log.lines().any(|line| line == command);
        assert_eq!([has("HSET"), has("HPEXPIREAT"), !has("HSETEX")], [is_apart; 3], "{log}");
    }
}

#[test]
fn a_trim_that_skips_a_pending_entry_raises_the_max_deleted_id_only_on_redis() {
    let primary = Server::Ours(2).node();
    let [ours, redis] = [Server::Ours(1), Server::Redis].map(|kind| replica_of(&primary, kind));
    let (_xnack, pending) = RELEASES.split_last().unwrap();
    run_all(&primary, pending);
    run_all(&primary, &["XACK s g 2", "XTRIM s MAXLEN 0 ACKED"]);
    wait_until_caught_up(&primary, &ours);
    wait_until_caught_up(&primary, &redis);
    for (node, expected) in [(&primary, "0-0"), (&ours, "0-0"), (&redis, "2-0")] {
        let info = node.connect().run("XINFO STREAM s");
        assert_eq!(info.field("length").integer(), 2);
        assert_eq!(info.field("max-deleted-entry-id").text(), expected);
    }
}
