//! Replays the transcripts that `record.py` takes from Redis's modules.
//!
//! A line holds the protocol version, the command and Redis's reply, separated by tabs.

use std::path::Path;

use ringfort_commands::testing::{TestKeyspace, words};
use ringfort_resp::Protocol;
use ringfort_resp::args::OwnedArgs;

/// Asserts that each reply equals Redis's. `RINGFORT_TRANSCRIPTS` names another directory than
/// `recorded`, for longer transcripts.
pub fn replay(family: &str) {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("recorded");
    let directory = std::env::var_os("RINGFORT_TRANSCRIPTS").map_or(recorded, Into::into);
    let text = std::fs::read_to_string(directory.join(format!("{family}.txt"))).unwrap();
    assert!(text.lines().count() >= 100, "the transcript is incomplete");
    let mut test = TestKeyspace::default();
    let mut differences = Vec::new();
    // After a difference, the values may differ too until the keys are deleted.
    let mut is_diverged = false;
    for (number, line) in (1..).zip(text.lines()) {
        let [protocol, command, reply] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("line {number} does not have three fields");
        };
        test.protocol = if protocol == "3" { Protocol::Resp3 } else { Protocol::Resp2 };
        let found = test.run_for_bytes(&OwnedArgs::new(words(command).iter().map(Vec::as_slice)));
        test.keyspace.propagated.clear();
        let expected = words(&format!("\"{}\"", reply.replace('|', "\r\n"))).remove(0);
        if command.starts_with("DEL ") {
            is_diverged = false;
        } else if !agrees(&found, &expected) && !is_diverged {
            is_diverged = true;
            let (expected, found) = (expected.escape_ascii(), found.escape_ascii());
            differences.push(format!("{number}: {command}\n  Redis: {expected}\n  ours:  {found}"));
        }
    }
    let shown = differences[..differences.len().min(30)].join("\n");
    assert!(differences.is_empty(), "{} differences:\n{shown}", differences.len());
}

/// A syntax error in a JSONPath has its own description.
fn agrees(found: &[u8], expected: &[u8]) -> bool {
    found == expected
        || [found, expected].iter().all(|it| it.starts_with(b"-Error occurred at position "))
}
