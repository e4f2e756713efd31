//! JSON text and JSONPath, in every dialect. A replica must accept the commands that the primary
//! propagates, and end up with the same document.
//!
//! The input has three lines: a document, a path and a value. Each input runs all reads and one
//! write. Its length selects the write and the dialect.

use ringfort_core::propagation::dialect::Dialect;

use crate::keyspace::{FuzzKeyspace, check_round_trip};

const READS: [&str; 6] = [
    "JSON.GET k INDENT _ PATH",
    "JSON.GET k PATH $",
    "JSON.RESP k PATH",
    "JSON.OBJKEYS k PATH",
    "JSON.ARRINDEX k PATH VALUE",
    "JSON.DEBUG MEMORY k PATH",
];

const WRITES: [&str; 15] = [
    "JSON.SET k PATH VALUE",
    "JSON.SET k PATH VALUE FPHA FP16",
    "JSON.MSET k PATH VALUE k PATH 1",
    "JSON.MERGE k PATH VALUE",
    "JSON.DEL k PATH",
    "JSON.CLEAR k PATH",
    "JSON.TOGGLE k PATH",
    "JSON.NUMINCRBY k PATH VALUE",
    "JSON.NUMMULTBY k PATH VALUE",
    "JSON.NUMPOWBY k PATH VALUE",
    "JSON.STRAPPEND k PATH VALUE",
    "JSON.ARRAPPEND k PATH VALUE",
    "JSON.ARRINSERT k PATH -1 VALUE",
    "JSON.ARRPOP k PATH 1",
    "JSON.ARRTRIM k PATH 1 -2",
];

const DOCUMENT: &str = r#"{"a":[1,-2.5e3,{"a":"x\u00e9"},[true]],"b":{"c":null,"d e":{}}}"#;

/// Paths, each with a value.
const SEEDS: [(&str, &str); 9] = [
    ("$", r#"{"b":{"c":1,"f":null}}"#),
    ("$..a", r#""y""#),
    ("$.a[-3:3:2]", "18446744073709551615"),
    ("$.a[0,1]", "0.5"),
    ("$..*", "[1.25,2]"),
    (r#"$.b['d e',"c"].new"#, "null"),
    (r#"$..[?(@.a=~"^x.+$"||@>=1&&$.b.c!=false)]"#, "2"),
    (".a[3][0]", "false"),
    ("b.c", "{}"),
];

pub fn run(input: &[u8]) {
    let lines: Vec<_> = input.splitn(3, |byte| *byte == b'\n').collect();
    let [document, path, value] = lines[..] else { return };
    let words = |command: &'static str| -> Vec<&[u8]> {
        let fill = |word: &'static str| match word {
            "PATH" => path,
            "VALUE" => value,
            _ => word.as_bytes(),
        };
        command.split(' ').map(fill).collect()
    };
    let create = [b"JSON.SET", b"k".as_slice(), b"$", document];
    let mut primary = FuzzKeyspace::new();
    if primary.run(&create).is_none() {
        return;
    }
    for read in READS {
        primary.run(&words(read));
    }
    // Varying these with the length is faster than trying them all.
    let write = words(WRITES[input.len() % WRITES.len()]);
    let dialect = Dialect::ALL[input.len() / WRITES.len() % Dialect::ALL.len()];
    primary.run(&write);
    primary.for_each_entry(check_round_trip);
    primary.check_snapshot();

    let mut replica = FuzzKeyspace::replica(dialect);
    for (_, command) in primary.fixture.take_propagated() {
        assert!(replica.run(&command).is_some(), "{dialect:?} refuses {}", show(&command));
    }
    // Valkey has its own order of members and spelling of numbers.
    if dialect != Dialect::Valkey {
        assert_eq!(replica.digests(), primary.digests(), "{dialect:?} after {}", show(&write));
    }
    // Other primaries propagate the write as their client has sent it.
    replica.run(&create);
    replica.run(&write);
    replica.for_each_entry(check_round_trip);
}

fn show(command: &[impl AsRef<[u8]>]) -> String {
    let words: Vec<_> = command.iter().map(|it| it.as_ref().escape_ascii().to_string()).collect();
    words.join(" ")
}

/// Trailing spaces select each write and each dialect.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for (path, value) in SEEDS {
        for spaces in 0..WRITES.len() * Dialect::ALL.len() {
            seeds.push(format!("{DOCUMENT}{}\n{path}\n{value}", " ".repeat(spaces)).into_bytes());
        }
    }
    seeds
}
