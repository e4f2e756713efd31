//! Configuration files, including `user` and `sentinel` lines. The file that CONFIG REWRITE or a
//! sentinel writes must load with the same values.

use ringfort_cluster::sentinel::{Line, Machine, SentinelOptions};
use ringfort_config::fuzzing::parse_config;
use ringfort_resp::request::split_words;

use crate::fixtures;

pub fn run(input: &[u8]) {
    let (sentinel_lines, other_lines): (Vec<_>, Vec<_>) = input
        .split_inclusive(|byte| *byte == b'\n')
        .partition(|line| line.starts_with(b"sentinel "));
    check_sentinel(&sentinel_lines);

    let Ok(config) = parse_config(&other_lines.concat()) else { return };
    let rewritten = String::from_utf8_lossy(&config.rewritten);
    let again = parse_config(&config.rewritten).expect(&rewritten);
    for ((name, before), (_, after)) in config.values.iter().zip(&again.values) {
        let (old, new) = (before.escape_ascii(), after.escape_ascii());
        assert!(before == after, "{name} changed from '{old}' to '{new}' in:\n{rewritten}");
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = vec![
        b"user a on >secret ~k:* %R~r &c -@all +get +config|get (+set ~s)\n".to_vec(),
        b"rename-command KEYS \"\"\nrequirepass 'a b'\nmaxmemory 10mb\nreplicaof a 1\n".to_vec(),
    ];
    seeds.extend(fixtures::read("packaging/config", ".conf"));
    seeds.extend(fixtures::read("node/tests/released/names", "sentinel.conf"));
    seeds.extend(fixtures::read("cluster/src/sentinel/fixtures", ".conf"));
    // One seed per directive, because the fuzzer cannot guess names.
    for (name, value) in parse_config(b"").unwrap().values {
        if name != "dir" {
            seeds.push([name.as_bytes(), b" \"", value.trim_ascii_end(), b"\"\n"].concat());
        }
    }
    seeds
}

fn check_sentinel(lines: &[&[u8]]) {
    let words_of = |line: &&[u8]| -> Option<Vec<Vec<u8>>> {
        Some(split_words(line)?.into_iter().skip(1).collect())
    };
    let lines: Vec<_> = lines.iter().filter_map(words_of).collect();
    if let Some(written) = reload_sentinel(&lines) {
        assert_eq!(reload_sentinel(&written), Some(written));
    }
}

/// Builds a sentinel's state from its configuration `lines`, each split into words, and returns the
/// lines that it would write back. Returns `None` if the configuration is invalid.
fn reload_sentinel(lines: &[Vec<Vec<u8>>]) -> Option<Vec<Vec<Vec<u8>>>> {
    let machine = Machine::new(lines, SentinelOptions::default(), 1, 0, &|_| true).ok()?;
    Some(machine.lines().into_iter().map(Line::into_words).collect())
}
