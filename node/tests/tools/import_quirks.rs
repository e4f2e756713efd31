//! `ringfort import` from imitations of Dragonfly and Garnet, which are a Redis 7.0 behind a relay.

use super::import_sources::rewriting_relay;
use super::support::*;
use crate::common::append_only::run_all;
use crate::common::client::words;
use crate::common::cluster::OURS;
use crate::common::replication::Server;

/// Replaces `command` with a script, whose arguments are those of the command.
fn answer_with(command: &mut Vec<Vec<u8>>, script: &str) {
    let arguments = command.split_off(1);
    *command = vec![b"EVAL".to_vec(), script.into(), b"0".to_vec()];
    command.extend(arguments);
}

fn report_version(command: &mut Vec<Vec<u8>>, field: &str) {
    if *command == words("INFO server") {
        answer_with(command, &format!(r"return redis.call('INFO', 'server') .. '{field}:1\r\n'"));
    }
}

/// Gives each field or member that is named `brief` a TTL. All of them expire at the same time.
fn imitate_dragonfly(command: &mut Vec<Vec<u8>>) {
    report_version(command, "dragonfly_version");
    if command[0] == b"FIELDTTL" {
        answer_with(command, "return ARGV[2] == 'brief' and 4e9 - redis.call('TIME')[1] or -1");
    }
}

/// Regression: without HPEXPIRETIME, the TTLs of fields are copied and compared all the same.
#[test]
fn field_ttls_of_an_older_dragonfly_are_copied() {
    let source = Server::Redis.node();
    let target = OURS.node();
    run_all(&mut source.connect(), &["HSET hash lasting 1 brief 2", "HSET other lasting 1"]);
    let dragonfly = rewriting_relay(&[&source], imitate_dragonfly);
    let line = format!("import {dragonfly} {}", target.address());
    run(&line).is(0, &["Copied 2 keys"]);
    let mut client = target.connect();
    let times = client.run("HEXPIRETIME hash FIELDS 2 lasting brief");
    assert_eq!(times.members()[0].integer(), -1);
    assert!(times.members()[1].integer().abs_diff(4_000_000_000) < 10, "{times}");
    run(&format!("{line} --verify")).is(0, &[]);
    run_all(&mut client, &["HPERSIST hash FIELDS 1 brief"]);
    run(&format!("{line} --verify")).is(1, &["found 1 difference"]);
}

/// Regression: members that should expire become permanent only with the user's consent.
#[test]
fn a_set_with_member_ttls_is_refused() {
    let source = Server::Redis.node();
    let target = OURS.node();
    run_all(&mut source.connect(), &["SADD set lasting brief", "SADD other lasting"]);
    let dragonfly = rewriting_relay(&[&source], imitate_dragonfly);
    let line = format!("import {dragonfly} {}", target.address());
    run(&line).is(1, &["--drop-member-ttls", "1 key could not be copied"]);
    assert_eq!(target.connect().run("KEYS *").texts(), ["other"]);
    run(&format!("{line} --merge --drop-member-ttls")).is(0, &["Copied 2 keys"]);
    run(&format!("{line} --verify --drop-member-ttls")).is(0, &[]);
}

/// Regression: the same holds for Garnet's sorted sets, also in a verification.
#[test]
fn a_sorted_set_with_member_ttls_is_refused() {
    let source = Server::Redis.node();
    let target = OURS.node();
    run_all(&mut source.connect(), &["ZADD set 1 lasting 2 brief", "ZADD other 1 lasting"]);
    let garnet = rewriting_relay(&[&source], |command| {
        report_version(command, "garnet_version");
        if command[0] == b"ZTTL" {
            let script = "local ttls = {} for at = 1, ARGV[3] do \
                ttls[at] = ARGV[3 + at] == 'brief' and 100 or -1 end return ttls";
            answer_with(command, script);
        }
    });
    let line = format!("import {garnet} {}", target.address());
    run(&line).is(1, &["--drop-member-ttls", "1 key could not be copied"]);
    assert_eq!(target.connect().run("KEYS *").texts(), ["other"]);
    run(&format!("{line} --merge --drop-member-ttls")).is(0, &["Copied 2 keys"]);
    run(&format!("{line} --verify")).is(1, &[]);
    run(&format!("{line} --verify --drop-member-ttls")).is(0, &[]);
}

/// Regression: values that mean something else outside Garnet are converted or refused.
#[test]
fn garnets_locations_are_converted_and_its_hyperloglogs_are_refused() {
    let source = Server::Redis.node();
    let target = OURS.node();
    let lines = [
        "ZADD places 3476004292229755 palermo",
        "ZADD microseconds 1800000000000000 event",
        "ZADD milliseconds 1800000000000 event",
        "SETRANGE visitors 4 LLYH--------",
    ];
    run_all(&mut source.connect(), &lines);
    let garnet = rewriting_relay(&[&source], |command| {
        report_version(command, "garnet_version");
        if command[0] == b"GEOPOS" {
            answer_with(command, "return {{'13.361389', '38.115556'}}");
        }
    });
    let line = format!("import {garnet} {}", target.address());
    run(&line).is(1, &["--geo-keys", "HyperLogLog", "3 keys could not be copied"]);
    let mut client = target.connect();
    assert_eq!(client.run("KEYS *").texts(), ["milliseconds"]);

    run_all(&mut source.connect(), &["DEL visitors"]);
    run(&format!("{line} --merge --geo-keys pla*")).is(0, &["Copied 3 keys"]);
    assert_eq!(client.run("ZSCORE places palermo").text(), "3479099956230698");
    assert_eq!(client.run("ZSCORE microseconds event").text(), "1800000000000000");
    run(&format!("{line} --verify --geo-keys pla*")).is(0, &[]);
    run(&format!("{line} --verify --geo-keys none")).is(1, &["found 1 difference"]);
}
