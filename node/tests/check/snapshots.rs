//! `ringfort check` and `redis-check-rdb` on RDB files: the content summary, and agreement with
//! node startup on corrupt files.

use std::fs;
use std::process::Command;

use crate::common::append_only::{LOAD_FUNCTION, run_all};
use crate::common::check::{CheckDirectory, fixture};
use crate::common::node::built_binary;
use crate::common::search::{install, redis_snapshot};
use crate::common::{Random, Start};

/// Wraps `entries` in an RDB header and trailer, with the checksum disabled.
fn rdb(entries: &[u8]) -> Vec<u8> {
    [b"REDIS0010", entries, b"\xff\0\0\0\0\0\0\0\0"].concat()
}

fn written_by_redis() -> Vec<u8> {
    let redis = Start::redis().node();
    let long = format!("SET long {}", "0123456789".repeat(9));
    let lines = [
        "RPUSH list a b 3",
        "SADD numbers 1 2 3",
        "SADD set a b",
        "HSET hash f v",
        "ZADD zset 1 a 2.5 b",
    ];
    let others = [
        &long,
        "XADD stream 1-1 f v",
        "XGROUP CREATE stream g 0",
        LOAD_FUNCTION,
        "SELECT 3",
        "SET soon v EX 9999",
        "SAVE",
    ];
    run_all(&mut redis.connect(), &[&lines[..], &others].concat());
    fs::read(redis.directory().join("dump.rdb")).unwrap()
}

/// Asserts that `ringfort check` and node startup agree on the RDB `bytes`. Returns true if both
/// accept it.
#[track_caller]
fn agrees_with_a_node(desk: &CheckDirectory, bytes: &[u8]) -> bool {
    let said = desk.check("dump.rdb", bytes);
    // The corrupted byte may be a database number.
    let start = Start::ringfort(1).option("--databases", "64").with_file("dump.rdb", bytes);
    let (started, log) = start.tried();
    assert_eq!(said.status, i32::from(started.is_err()), "{}\n{log}", said.text);
    assert_eq!(log.contains("'ringfort check /"), started.is_err(), "{log}");
    started.is_ok()
}

#[test]
fn a_snapshot_of_redis_is_described_under_any_name() {
    let facts = [
        "a snapshot (RDB)",
        "RDB 10",
        "8, 1 with a TTL, 0 expired",
        "database 0    1 hash, 1 list, 2 set, 1 stream, 1 string, 1 zset",
        "database 3    1 string",
        "bytes: \"stream\", stream in database 0",
        "counting (1 function)",
        "checksum      valid",
    ];
    CheckDirectory::new().check("redis.conf", written_by_redis()).is(0, &facts);
}

#[test]
fn indexes_are_listed_with_the_features_that_are_not_supported() {
    let (desk, node) = (CheckDirectory::new(), Start::ringfort(1).node());
    install(&node, "FT.CREATE names SCHEMA name GEOSHAPE");
    run_all(&mut node.connect(), &["SAVE"]);
    desk.check("dump.rdb", fs::read(node.directory().join("dump.rdb")).unwrap())
        .is(0, &["indexes       \"names\"", "In the index \"names\", GEOSHAPE is not supported."]);
    assert!(!agrees_with_a_node(&desk, &rdb(b"\xfa\x0fringfort-search\x01x")));

    desk.check("dump.rdb", redis_snapshot(26))
        .is(0, &["\"areas\", \"prices\"", "In the index \"areas\", GEOSHAPE is not supported."]);
    let node = Start::ringfort(1).with_file("dump.rdb", &redis_snapshot(26)).node();
    assert_eq!(node.connect().run("FT._LIST").texts(), ["areas", "prices"]);
    desk.check("dump.rdb", redis_snapshot(99)).is(0, &["skips a search definition"]);
}

/// Regression: Valkey's indexes were skipped without a message.
#[test]
fn the_loss_of_valkeys_indexes_is_reported() {
    const LOSS: &str = "Valkey's indexes have an unsupported format";
    let search_data = b"\xf7\x81\x56\x4f\x92\x79\xaa\xdc\x84\x01\x02\x02\x02\x01\x05\x05index\x00";
    let file = rdb(&[b"\x00\x01k\x01v", &search_data[..]].concat());
    CheckDirectory::new().check("dump.rdb", &file).is(0, &[LOSS]);
    let node = Start::ringfort(1).with_file("dump.rdb", &file).node();
    assert_eq!(node.connect().run("GET k").text(), "v");
    assert!(node.log().contains(LOSS), "{}", node.log());
}

#[test]
fn verdict_on_old_and_foreign_snapshots_matches_startup() {
    let (desk, mut sound) = (CheckDirectory::new(), 0);
    for directory in ["released/35cfc23", "foreign"] {
        for file in fs::read_dir(fixture(directory)).unwrap() {
            sound +=
                usize::from(agrees_with_a_node(&desk, &fs::read(file.unwrap().path()).unwrap()));
        }
    }
    assert!(sound >= 7, "{sound}");
}

#[test]
fn verdict_on_truncation_and_bit_flips_matches_startup() {
    let (desk, whole, mut random) = (CheckDirectory::new(), written_by_redis(), Random::new(1));
    let mut verdicts = [0, 0];
    for round in 0..48 {
        let mut bytes = whole.clone();
        let at = random.below(bytes.len() - 8);
        bytes[at] ^= 1 << random.below(8);
        match round % 8 {
            0 => bytes.truncate(at),
            1 => {}
            // With the checksum disabled, only the decoders can detect the corruption.
            _ => bytes[whole.len() - 8..].fill(0),
        }
        verdicts[usize::from(agrees_with_a_node(&desk, &bytes))] += 1;
    }
    assert!(verdicts[0] > 12 && verdicts[1] > 2, "{verdicts:?}");
}

#[test]
fn finds_problems_that_only_appear_on_load() {
    let desk = CheckDirectory::new();
    for (entries, status, told) in [
        (&b"\0\x01k\x01a\0\x01k\x01b"[..], 1, "duplicate key \"k\" in database 0"),
        (b"\0\x01k\x01a\xfe\x01\0\x01k\x01b", 0, "database 1 "),
        (b"\xf5\x03lua", 1, "function library at offset 9 cannot be loaded"),
        (b"\0\x01k\x01a\x07\x01m\x01", 1, "If another server wrote this file"),
        (b"\xfe\x14\0\x01k\x01a", 0, "needs 'databases 21'"),
        (b"\x02\x01k\0", 0, "skips 1 key"),
    ] {
        assert_eq!(agrees_with_a_node(&desk, &rdb(entries)), status == 0);
        desk.check("dump.rdb", rdb(entries)).is(status, &[told]);
    }
    desk.check("dump.rdb", [rdb(b""), b"rubbish".to_vec()].concat())
        .is(0, &["ignores the 7 bytes"]);
}

#[test]
fn corruption_report_has_the_offset_and_the_escaped_last_good_key() {
    let said = CheckDirectory::new().check("dump.rdb", rdb(b"\0\x06\x1b[2J\n\x9b\x01v\x63"));
    said.is(1, &["offset 19", r#"last good key "\x1b[2J\n\x9b""#, "What to do"]).lacks("\x1b");
}

#[test]
fn timestamps_are_printed_as_dates() {
    let said = CheckDirectory::new().check("dump.rdb", rdb(b"\xfa\x05ctime\x0a1709251199"));
    said.is(0, &["2024-02-29 23:59:59 UTC (1709251199)"]);
}

#[test]
fn corrupt_length_does_not_load_the_file_into_memory() {
    let desk = CheckDirectory::new();
    let command = b"*2\r\n$3\r\nDEL\r\n$999999999999\r\n";
    for (name, front) in
        [("dump.rdb", &b"REDIS0010\0\x01k\x81\x7f\0\0\0\0\0\0\0"[..]), ("log.aof", command)]
    {
        desk.put(name, front);
        let file = fs::File::options().write(true).open(desk.path(name)).unwrap();
        file.set_len(400 << 20).unwrap();
        let measure = "import resource, subprocess, sys; status = subprocess.call(sys.argv[1:]); \
                       print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss); sys.exit(status)";
        let binary = built_binary();
        let arguments = ["-c", measure, binary.to_str().unwrap(), "check", name];
        let said = desk.run(Command::new("python3").args(arguments), "");
        let kibibytes: u64 = said.is(1, &["Error"]).text.lines().last().unwrap().parse().unwrap();
        assert!(kibibytes < 100 << 10, "{name}: {kibibytes} KiB");
    }
}

#[test]
fn redis_check_rdb_mode_matches_redis_status_and_output() {
    let (desk, whole) = (CheckDirectory::new(), written_by_redis());
    let mut changed = whole.clone();
    *changed.last_mut().unwrap() ^= 1;
    let sound =
        ["Checksum OK", "\\o/ RDB looks OK! \\o/", "[info] 8 keys read", "[info] 1 expires"];
    let damaged = ["--- RDB ERROR DETECTED ---"];
    for (bytes, status, lines) in [
        (&whole[..], 0, &sound[..]),
        (&whole[..200], 1, &damaged),
        (&changed, 1, &damaged),
        (b"", 1, &damaged),
    ] {
        desk.put("file", bytes);
        desk.run(Command::new("redis-check-rdb").arg("file"), "").is(status, lines);
        for name in ["redis-check-rdb", "/usr/bin/valkey-check-rdb", "ringfort-check-rdb"] {
            desk.ours(name, &["file"], "").is(status, lines);
        }
    }
}

/// Regression: a duplicate is found among the keys whose hashes do not fit in memory.
#[test]
fn finds_a_duplicate_after_millions_of_keys() {
    let mut entries = Vec::new();
    for number in (0..1_800_100_u32).chain([1_800_050]) {
        entries.extend(b"\0\x04");
        entries.extend(number.to_le_bytes());
        entries.extend(b"\x01v");
    }
    let told = format!("duplicate key at offset {}", 9 + 8 * 1_800_100);
    CheckDirectory::new().check("dump.rdb", rdb(&entries)).is(1, &[&told]);
}

#[test]
fn the_search_for_duplicates_ends_with_a_warning_without_room_in_tmpdir() {
    let mut entries = Vec::new();
    for number in 0..1_900_000_u32 {
        entries.extend(b"\0\x04");
        entries.extend(number.to_le_bytes());
        entries.extend(b"\x01v");
    }
    let desk = CheckDirectory::new();
    desk.put("dump.rdb", rdb(&entries));
    let mut command = Command::new(built_binary());
    command.args(["check", "dump.rdb"]).env("TMPDIR", desk.path("missing"));
    desk.run(&mut command, "").is(0, &["none among the first 1800000", "needs room in $TMPDIR"]);
}
