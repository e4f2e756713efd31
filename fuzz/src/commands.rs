//! The arguments of data commands: numbers, ranges, stream IDs, glob patterns, JSON, JSONPath
//! and options.
//!
//! Each line of the input is an inline command. The keyspace starts with a key of every type.

use ringfort_resp::Protocol;

use crate::keyspace::{FuzzKeyspace, check_round_trip};

/// The maximum number of commands that run from one fuzz input. It bounds the size of the dataset,
/// which each command can multiply.
const COMMANDS_MAX: usize = 8;

/// The commands, one per line, that create keys of every type before a fuzz input runs. An
/// upper-case key has the large encoding of its type.
const SETUP: &str = "\
MSET s text n 10
RPUSH l 1 b
RPUSH L 3 1 2 1 5
HSET h a 1 b x
HSETEX H PX 5000 FIELDS 2 a 1 b x
SADD e 1 2
SADD E 1 a b c d
ZADD z 1 a 2 b
ZADD Z 0 a 0 b 1 c 2.5 d inf e
GEOADD g 13.3 38.1 a 15 37.5 b
PFADD p a
BF.ADD b a
CF.INSERT c CAPACITY 8 ITEMS a
CMS.INITBYDIM m 4 2
TOPK.RESERVE t 2
TS.CREATE v RETENTION 900 DUPLICATE_POLICY sum LABELS a b
TS.CREATE w ENCODING uncompressed
TS.CREATERULE v w AGGREGATION twa 10 3
TS.MADD v 1 1.5 v 12 2 v 30 nan v 31 -7
TDIGEST.CREATE d COMPRESSION 5
JSON.SET j $ '{\"a\":[1,2.5,{\"a\":\"x\"}],\"b\":{\"c\":true,\"d\":null}}'
XADD x 1-1 a 1
XADD x 2-0 a 2
XGROUP CREATE x g 0
XREADGROUP GROUP g c COUNT 1 STREAMS x >";

/// Command arguments at the edges of what the number parsers accept. `$0` to `$9` in a fuzz input
/// stand for them, because mutating digits rarely produces one.
const EDGE_CASES: [&str; 10] = [
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "-9223372036854775807",
    "4294967296",
    "2147483647",
    "1.7976931348623157e308",
    "-inf",
    "0x1p-1074",
    "€",
];

pub fn run(input: &[u8]) {
    let mut keyspace = populated_keyspace();
    if input.len().is_multiple_of(2) {
        keyspace.fixture.protocol = Protocol::Resp3;
    }
    for line in input.split(|byte| *byte == b'\n').take(COMMANDS_MAX) {
        keyspace.run_line(&expand_edge_cases(line));
    }
    // Round trips take most of the time, so skip the keys that the input does not name.
    keyspace.for_each_entry(|entry| {
        if input.split(u8::is_ascii_whitespace).any(|word| word == entry.key()) {
            check_round_trip(entry);
        }
    });
}

/// Returns the seed inputs for fuzzing commands: each example command from the fixtures, and for
/// each of its numeric arguments a variant in which an edge case replaces that argument.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for line in include_str!("../fixtures/commands.txt").lines() {
        seeds.push(line.into());
        let words: Vec<_> = line.split(' ').collect();
        for at in (0..words.len()).filter(|at| words[*at].parse::<f64>().is_ok()) {
            let edge_case = format!("${}", seeds.len() % EDGE_CASES.len());
            let mut words = words.clone();
            words[at] = &edge_case;
            seeds.push(words.join(" ").into());
        }
    }
    seeds
}

pub(crate) fn populated_keyspace() -> FuzzKeyspace {
    let mut keyspace = FuzzKeyspace::new();
    SETUP.lines().for_each(|line| keyspace.run_line(line.as_bytes()));
    keyspace
}

fn expand_edge_cases(mut line: &[u8]) -> Vec<u8> {
    let mut expanded = Vec::new();
    loop {
        line = match line {
            [b'$', digit @ b'0'..=b'9', rest @ ..] => {
                expanded.extend(EDGE_CASES[usize::from(digit - b'0')].bytes());
                rest
            }
            [byte, rest @ ..] => {
                expanded.push(*byte);
                rest
            }
            [] => return expanded,
        }
    }
}
