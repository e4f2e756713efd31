//! Replays random commands that `commands/type-tests/record.py` has recorded with Redis 8.8's replies.

use std::path::PathBuf;

use ringfort_commands::testing::words;
use ringfort_resp::text::number::parse_double;
use ringfort_resp::{Protocol, Value};

use super::{Fixture, complete, errors, parsed, unlimited};

/// `RINGFORT_TRANSCRIPTS` names a directory with a longer transcript.
#[test]
fn replies_equal_those_of_redis() {
    let recorded = concat!(env!("CARGO_MANIFEST_DIR"), "/../commands/type-tests/recorded");
    let directory = std::env::var_os("RINGFORT_TRANSCRIPTS").map_or(recorded.into(), PathBuf::from);
    let text = std::fs::read_to_string(directory.join("search.txt")).unwrap();
    let mut fixture = None;
    let mut queries = 0;
    let mut differences = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let [protocol, command, reply] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("line {number} does not have three fields");
        };
        if let Some(definition) = command.strip_prefix("FT.CREATE i ") {
            fixture = Some(Fixture::new(definition));
        } else if command.starts_with("HSET") || command.starts_with("JSON.SET") {
            fixture.as_mut().unwrap().write(&words(command));
        } else if command.starts_with("FT.") {
            let protocol = if protocol == "3" { Protocol::Resp3 } else { Protocol::Resp2 };
            let fixture = fixture.as_ref().unwrap();
            let answer = fixture.parse(&words(command)).and_then(|request| {
                request.run(&fixture.contents, fixture.keys.now, protocol, &mut unlimited())
            });
            let found =
                answer.map_or_else(|error| Value::Error(error.0.as_bytes().into()), complete);
            let expected = parsed(&words(&format!("\"{}\"", reply.replace('|', "\r\n")))[0]);
            if !agrees(&found, &expected) {
                let found = super::shown(&found);
                differences
                    .push(format!("{number}: {command}\n  Redis: {reply}\n  ours:  {found}"));
            }
            queries += 1;
        }
    }
    assert!(queries >= 300, "the transcript is incomplete");
    let shown = differences[..differences.len().min(30)].join("\n");
    assert!(differences.is_empty(), "{} differences:\n{shown}", differences.len());
}

/// The last digits of numbers and the order of a row's fields can differ. Errors are compared by
/// [`errors::agree`].
fn agrees(found: &Value, expected: &Value) -> bool {
    let are_close =
        |one: f64, other: f64| one == other || (one - other).abs() <= 2e-6 * one.abs().max(1.0);
    match (found, expected) {
        (Value::Error(ours), Value::Error(redis)) => {
            errors::agree(&String::from_utf8_lossy(ours), &String::from_utf8_lossy(redis))
        }
        (Value::Double(one), Value::Double(other)) => are_close(*one, *other),
        (Value::Bulk(one), Value::Bulk(other)) if one != other => {
            let number = |text: &[u8]| parse_double(text.strip_prefix(b"#").unwrap_or(text));
            number(one).zip(number(other)).is_some_and(|(one, other)| are_close(one, other))
        }
        (Value::Array(one), Value::Array(other)) | (Value::Map(one), Value::Map(other)) => {
            let is_map = one.len() % 2 == 0 && one.iter().step_by(2).all(|it| it.bytes().is_some());
            let is_time = |name: &Value| name.bytes() == Some(b"execution_time");
            let has = |pair: &[Value]| {
                other
                    .chunks(2)
                    .any(|it| it[0] == pair[0] && (is_time(&it[0]) || agrees(&pair[1], &it[1])))
            };
            one.len() == other.len()
                && match is_map {
                    true => one.chunks(2).all(has),
                    false => one.iter().zip(other).all(|(one, other)| agrees(one, other)),
                }
        }
        _ => found == expected,
    }
}
