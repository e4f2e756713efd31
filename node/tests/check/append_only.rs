//! `ringfort check` and `redis-check-aof` on AOFs: agreement with node startup and with Redis's
//! tool, `--fix` and `--truncate-to-timestamp`.

use std::fs;
use std::io::{Read, Write};
use std::process::{Command, Stdio};

use crate::common::append_only::{aof_directory, kill, rewrite, run_all};
use crate::common::check::{CheckDirectory, CheckOutput, fixture};
use crate::common::client::{frame, words};
use crate::common::node::ringfort_binary;
use crate::common::{Random, Start};

/// Encodes `lines` as an AOF. Lines that start with `#` are annotations; the others are commands.
fn log(lines: &[&str]) -> Vec<u8> {
    let bytes = |line: &&str| match line.starts_with('#') {
        true => format!("{line}\r\n").into_bytes(),
        false => frame(&words(line)),
    };
    lines.iter().flat_map(bytes).collect()
}

/// Generates an AOF of 12 random commands and transactions, with timestamps 100, 110 and so on.
fn seeded_log(random: &mut Random) -> Vec<u8> {
    let piece = |number| {
        let set = format!("SET key{number} {}", "v".repeat(1 + random.below(30)));
        let time = format!("#TS:{}", 100 + 10 * number);
        match random.one_in(3) {
            true => log(&[&time, "MULTI", &set, "INCR count", "EXEC"]),
            false => log(&[&time, &set]),
        }
    };
    (0..12).flat_map(piece).collect()
}

fn preamble() -> Vec<u8> {
    fs::read(fixture("released/35cfc23/redis10.rdb")).unwrap()
}

/// Starts a node with `bytes` as a single-file AOF. Returns whether it started, and whether it
/// started without truncating the file.
fn node_takes(bytes: &[u8]) -> (bool, bool) {
    let start = Start::ringfort(1).in_memory().option("--appendonly", "yes");
    let (started, log) = start.with_file("appendonly.aof", bytes).tried();
    assert_eq!(log.contains("appendonlydir' to inspect it"), started.is_err(), "{log}");
    (started.is_ok(), started.is_ok() && !log.contains("Truncating"))
}

/// Regression: only a member's AOF is marked, and not for the end that a crash has left incomplete.
#[test]
fn a_truncation_that_may_lose_writes_marks_the_aof_of_a_member() {
    let desk = CheckDirectory::new();
    let kept = log(&["#TS:100", "SET a 1"]);
    let marked = log(&["#TS:100", "SET a 1", "#TRUNCATED"]);
    let later = log(&["#TS:200", "SET b 2"]);
    for (earlier, expected) in [(log(&["#OFFSET:10"]), &marked), (log(&["SET c 3"]), &kept)] {
        put_directory(&desk, &[&earlier, &[&kept[..], &later[..]].concat()]);
        desk.ours("ringfort", &["check", "--truncate-to-timestamp", "150", "dir"], "").is(0, &[]);
        assert_eq!(&desk.read("dir/2.aof"), expected);

        put_directory(&desk, &[&earlier, &[&kept[..], &b"*3\r\n$3\r\nSE"[..]].concat()]);
        desk.ours("ringfort", &["check", "--fix", "dir"], "y\n").is(0, &[]);
        assert_eq!(desk.read("dir/2.aof"), kept);
    }
}

/// Creates the AOF directory `dir` inside the temporary directory `desk`, with a manifest, a base
/// RDB and one incremental file for each of `increments`.
fn put_directory(desk: &CheckDirectory, increments: &[&[u8]]) {
    let mut manifest = "file base.rdb seq 1 type b\n".to_owned();
    desk.put("dir/base.rdb", preamble());
    for (number, bytes) in (1..).zip(increments) {
        manifest += &format!("file {number}.aof seq {number} type i\n");
        desk.put(&format!("dir/{number}.aof"), bytes);
    }
    desk.put("dir/log.manifest", manifest);
}

fn fix(desk: &CheckDirectory, name: &str, answer: &str) -> CheckOutput {
    desk.ours("ringfort", &["check", "--fix", name], answer)
}

/// Runs Redis's `redis-check-aof` and ours with `arguments`, each on a fresh copy of `bytes` in the
/// file `name`. Asserts the same exit status, verdicts and resulting file length. Returns the exit
/// status.
#[track_caller]
fn agrees_with_redis(desk: &CheckDirectory, name: &str, bytes: &[u8], arguments: &[&str]) -> i32 {
    let outcome = |run: &dyn Fn() -> CheckOutput| {
        desk.put(name, bytes);
        let said = run();
        let verdicts = [
            "is valid",
            "is not valid",
            "is empty",
            "are valid",
            "Successfully truncated AOF",
            "Truncate nothing",
            "nothing before",
            "not the last file",
        ];
        (
            (
                said.status,
                verdicts.map(|verdict| said.text.matches(verdict).count()),
                desk.read(name).len(),
            ),
            said.text,
        )
    };
    let theirs = outcome(&|| desk.run(Command::new("redis-check-aof").args(arguments), "y\n"));
    let ours = outcome(&|| desk.ours("redis-check-aof", arguments, "y\n"));
    assert_eq!(ours.0, theirs.0, "{}\n{}\n{}", ours.1, theirs.1, bytes.escape_ascii());
    ours.0.0
}

#[test]
fn describes_aof_directories_of_redis_and_an_earlier_release() {
    // With `everysec`, Redis replies before it writes while an fsync is in progress.
    let start = Start::redis().option("--appendonly", "yes").option("--appendfsync", "always");
    let mut redis = start.node();
    let mut client = redis.connect();
    run_all(&mut client, &["SET before 1"]);
    rewrite(&mut client);
    run_all(&mut client, &["SET a 1", "SET b 2", "LPUSH list x"]);
    kill(&mut redis);
    let check = |path: std::path::PathBuf| {
        CheckDirectory::new().ours("ringfort", &["check", path.to_str().unwrap()], "")
    };
    check(aof_directory(&redis)).is(0, &["database 0    1 string", "4: 2 set, 1 lpush, 1 select"]);
    check(fixture("released/d7f0f39/appendonlydir"))
        .is(0, &["base          appendonly.aof.2.base.rdb"]);
    check(fixture("released/d7f0f39/appendonlydir/appendonly.aof.manifest"))
        .is(0, &["incr.aof: an append-only file, 244 bytes"]);
}

#[test]
fn verdict_on_corruption_matches_startup_and_repaired_files_load() {
    let (desk, mut random) = (CheckDirectory::new(), Random::new(2));
    let mut seen = std::collections::BTreeSet::new();
    for round in 0..24 {
        let mut bytes = seeded_log(&mut random);
        let at = random.below(bytes.len());
        match round % 3 {
            0 => bytes.truncate(at),
            _ => bytes[at] ^= 1 << random.below(8),
        }
        if round % 2 == 0 {
            bytes.splice(..0, preamble());
        }
        let (said, (starts, is_whole)) = (desk.check("log.aof", &bytes), node_takes(&bytes));
        said.is(i32::from(!is_whole), &[]);
        assert_eq!(said.text.contains("A node does not start"), !starts, "{}", said.text);
        assert_eq!(desk.read("log.aof"), bytes);
        fix(&desk, "log.aof", "y\n").is(0, &[]);
        assert!(is_whole || node_takes(&desk.read("log.aof")).1, "{}", said.text);
        seen.insert((starts, is_whole));
    }
    assert_eq!(seen.len(), 3, "{seen:?}");
}

#[test]
fn distinguishes_a_corrupt_length_from_a_truncated_long_value() {
    let desk = CheckDirectory::new();
    let commands = log(&["SET key value"]).repeat(9000);
    let long = frame(&[b"SET", b"key", &commands[..]]);
    let cut = &long[..long.len() - 1000];
    desk.check("log.aof", cut).is(1, &["typical after a crash"]);
    assert_eq!(node_takes(cut), (true, false));
    let lying = [b"*2\r\n$3\r\nDEL\r\n$99999999\r\n", &commands[..]].concat();
    desk.check("log.aof", &lying).is(1, &["commands follow"]);
    assert_eq!(node_takes(&lying), (false, false));
    desk.check("log.aof", [&long[..], &commands].concat()).is(0, &["9001 set"]);
}

#[test]
fn redis_check_aof_mode_matches_redis_on_single_files() {
    let (desk, mut random) = (CheckDirectory::new(), Random::new(3));
    let mut damaged = 0;
    for round in 0..40 {
        let mut bytes = seeded_log(&mut random);
        // Skip the first line, which Redis's tool uses to detect the file type.
        let at = 12 + random.below(bytes.len() - 12);
        let in_annotation =
            bytes[..at].iter().rev().take_while(|byte| **byte != b'\n').last() == Some(&b'#');
        match round % 2 {
            // Redis's tool accepts a truncated annotation, although a command appended to it would
            // be lost.
            0 if in_annotation => {}
            0 => bytes.truncate(at),
            _ => bytes[at..]
                .iter_mut()
                .filter(|byte| b"*$".contains(byte))
                .take(1)
                .for_each(|byte| *byte = b'x'),
        }
        if round % 4 < 2 {
            bytes.splice(..0, preamble());
        }
        damaged += agrees_with_redis(&desk, "log.aof", &bytes, &["log.aof"]);
        agrees_with_redis(&desk, "log.aof", &bytes, &["--fix", "log.aof"]);
    }
    assert!(damaged > 25, "{damaged}");
    agrees_with_redis(&desk, "log.aof", b"", &["log.aof"]);
    let bytes = seeded_log(&mut random);
    for time in ["50", "100", "135", "210", "999"] {
        agrees_with_redis(&desk, "log.aof", &bytes, &["--truncate-to-timestamp", time, "log.aof"]);
    }
}

#[test]
fn redis_check_aof_mode_matches_redis_on_manifests() {
    let desk = CheckDirectory::new();
    let first = log(&["#TS:100", "SET a 1", "#TS:110", "SET b 1"]);
    let second = log(&["#TS:120", "SET c 1", "#TS:130", "SET d 1"]);
    let back = |time| vec!["--truncate-to-timestamp", time];
    for (name, bytes, options, status) in [
        ("dir/2.aof", &second[..], vec![], 0),
        ("dir/2.aof", &second[..50], vec![], 1),
        ("dir/2.aof", &second[..50], vec!["--fix"], 0),
        ("dir/1.aof", &first[..50], vec!["--fix"], 1),
        ("dir/2.aof", &second, back("125"), 0),
        ("dir/2.aof", &second, back("115"), 1),
        ("dir/1.aof", &first, back("105"), 1),
    ] {
        put_directory(&desk, &[&first, &second]);
        let arguments = [options, vec!["dir/log.manifest"]].concat();
        assert_eq!(agrees_with_redis(&desk, name, bytes, &arguments), status, "{arguments:?}");
    }
}

#[test]
fn fix_truncates_at_an_unsupported_command_except_in_compatibility_mode() {
    let (desk, good) = (CheckDirectory::new(), log(&["SET a 1", "PUBLISH news x", "BLESS s"]));
    for refused in ["JSON.SET a hidden", "SET a", "SELECT x", "XADD s NEW option * f v"] {
        let bytes = [good.clone(), log(&["MULTI", "SET b 1", refused, "EXEC", "SET c 1"])].concat();
        assert_eq!(node_takes(&bytes), (false, false));
        desk.check("log.aof", &bytes).is(1, &["invalid command"]).lacks("hidden");
        desk.ours("valkey-check-aof", &["--fix", "log.aof"], "y\n").is(0, &["Warning", "is valid"]);
        assert_eq!(desk.read("log.aof"), bytes);
        fix(&desk, "log.aof", "y\n").is(0, &["complete commands would be lost"]);
        assert_eq!(desk.read("log.aof"), good);
    }
    assert_eq!(node_takes(&good), (true, true));
}

#[test]
fn fix_never_truncates_without_confirmation_or_inside_an_rdb() {
    let desk = CheckDirectory::new();
    let torn = [log(&["SET a 1"]), b"*3\r\n".to_vec()].concat();
    desk.check("log.aof", &torn).is(1, &["set at offset 0", "incomplete command at offset 27"]);
    for answer in ["", "\n", "n\n"] {
        fix(&desk, "log.aof", answer)
            .is(1, &["from 31 bytes, with 4 bytes, to 27 bytes", "Aborting"]);
        assert_eq!(desk.read("log.aof"), torn);
    }
    for at in [0, 300] {
        let mut bytes = [preamble(), torn.clone()].concat();
        bytes[at] ^= 1;
        desk.put("log.aof", &bytes);
        fix(&desk, "log.aof", "y\n").is(1, &["the damage is in its RDB"]);
        desk.ours("redis-check-aof", &["--fix", "log.aof"], "y\n").is(1, &[]);
        assert_eq!(desk.read("log.aof"), bytes);
    }
}

/// Regression: an RDB preamble with a corrupt header must stop startup. It must not be treated as
/// an incomplete command and truncated, which would start the node without data.
#[test]
fn corrupt_rdb_header_is_not_treated_as_an_incomplete_tail() {
    let mut bytes = preamble();
    bytes[0] = b'X';
    assert_eq!(node_takes(&bytes), (false, false));
    let desk = CheckDirectory::new();
    desk.check("log.aof", &bytes).is(1, &["it starts with \"XEDIS0010\"", "A node does not start"]);

    bytes[..32].fill(0);
    assert_eq!(node_takes(&bytes), (false, false));
    desk.check("log.aof", &bytes).is(1, &["neither an RDB nor a command", "A node does not start"]);
    desk.check("log.aof.1.incr.aof", &bytes).is(1, &["A node does not start"]);
}

#[test]
fn file_that_grows_during_the_prompt_is_not_truncated() {
    let desk = CheckDirectory::new();
    desk.put("log.aof", b"*1\r\n$4\r\nPI");
    let mut command = Command::new(ringfort_binary());
    command.args(["check", "--fix"]).arg(desk.path("log.aof"));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut said = Vec::new();
    while !said.ends_with(b"[y/N]: ") {
        let mut byte = [0];
        child.stdout.as_mut().unwrap().read_exact(&mut byte).unwrap();
        said.extend(byte);
    }
    desk.put("log.aof", log(&["PING"]));
    child.stdin.take().unwrap().write_all(b"y\n").unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(1));
    assert_eq!(desk.read("log.aof"), log(&["PING"]));
}

#[test]
fn only_the_last_non_empty_file_is_truncated() {
    let (desk, whole) = (CheckDirectory::new(), log(&["SET a 1", "SET b 1"]));
    put_directory(&desk, &[&whole[..40], &whole]);
    for name in ["dir", "dir/1.aof"] {
        fix(&desk, name, "y\n").is(1, &["A node does not start", "not the last file"]);
    }
    fs::remove_file(desk.path("dir/2.aof")).unwrap();
    fix(&desk, "dir", "y\n").is(1, &["2.aof: No such file"]);
    assert_eq!(desk.read("dir/1.aof").len(), 40);
    desk.put("dir/2.aof", "");
    fix(&desk, "dir", "y\n").is(0, &["Successfully truncated AOF 1.aof"]);
    assert_eq!(desk.read("dir/1.aof"), log(&["SET a 1"]));
    desk.check("dir/log.manifest", "file 1.aof seq 1 type i\nfile 2.aof seq\n")
        .is(1, &["in line 2"]);
}

#[test]
fn truncate_to_timestamp_leaves_no_partial_transaction_and_reports_the_loss() {
    let (desk, kept) = (CheckDirectory::new(), log(&["#TS:100", "SET a 1"]));
    let back =
        || desk.ours("ringfort", &["check", "--truncate-to-timestamp", "150", "log.aof"], "");
    desk.put(
        "log.aof",
        [kept.clone(), log(&["MULTI", "SET b 1", "#TS:200", "EXEC"]), b"*3".to_vec()].concat(),
    );
    let times = "1970-01-01 00:01:40 UTC (100) to 1970-01-01 00:03:20 UTC (200)";
    back().is(0, &[times, "with 67 bytes", "Successfully truncated AOF log.aof to timestamp 150"]);
    assert_eq!(desk.read("log.aof"), kept);
    desk.put("log.aof", log(&["SET a 1"]));
    back().is(0, &["has no timestamps", "Truncate nothing"]);
    desk.put("log.aof", [kept, b"?".to_vec(), log(&["#TS:200", "SET b 1"])].concat());
    back().is(1, &["is not valid"]);
}

#[test]
fn definitions_of_indexes_are_judged_as_at_startup() {
    let desk = CheckDirectory::new();
    let create = "FT.CREATE areas SCHEMA name TAG";
    let valid = log(&[create, create, "_FT._ALTERIFNX areas SCHEMA ADD area GEOSHAPE"]);
    desk.check("a.aof", &valid).is(0, &["In the index \"areas\", GEOSHAPE is not supported."]);
    let invalid = log(&["FT.CREATE areas SCHEMA name OTHER"]);
    desk.check("a.aof", &invalid).is(1, &["Invalid field type"]);
    assert_eq!([node_takes(&valid).0, node_takes(&invalid).0], [true, false]);
}

#[test]
fn a_database_above_15_is_a_warning() {
    let desk = CheckDirectory::new();
    desk.check("log.aof", log(&["SELECT 15", "SET a 1"])).is(0, &[]).lacks("'databases");
    desk.check("log.aof", log(&["SELECT 16", "SET a 1"])).is(0, &["needs 'databases 17'"]);
}

/// The check reads no configuration.
#[test]
fn a_name_from_rename_command_is_an_invalid_command() {
    let desk = CheckDirectory::new();
    desk.put("redis.conf", "rename-command INCR up\n");
    desk.check("log.aof", log(&["up counter"])).is(1, &["invalid command"]);
}
