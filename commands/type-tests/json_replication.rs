//! JSON writes between Ringfort, Redis and Valkey.

use std::path::Path;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use ringfort_commands::testing::{NOW, TestKeyspace, words, words_as_text};
use ringfort_core::propagation::dialect::Dialect;
use ringfort_core::propagation::doubts::Doubts;
use ringfort_resp::args::OwnedArgs;
use serde_json::{Value, json};

const UNCERTAIN: &str = "-ERR Valkey's result for this JSON write is not known";
const RELEASES_DIFFER: &str =
    "-ERR the result of this JSON write differs between the releases of Redis";

fn replica(dialect: Dialect) -> TestKeyspace {
    let mut test = TestKeyspace::default();
    (test.caller.is_primary, test.keyspace.settings.dialect) = (true, dialect);
    test.keyspace.propagated.enabled = false;
    test
}

fn doubting(dialect: Dialect, doubts: Doubts) -> TestKeyspace {
    let mut test = replica(dialect);
    test.keyspace.settings.doubts = doubts;
    test
}

/// Returns a key's document, after `+` if the key expires.
fn state(test: &mut TestKeyspace, key: &str) -> String {
    let reply = test.run_for_bytes(&OwnedArgs::new(["JSON.GET", key].map(str::as_bytes)));
    let text = str::from_utf8(&reply).unwrap().split("\r\n").nth(1).unwrap();
    let expires = !test.run_words(&["PTTL", key]).starts_with('-');
    "+".repeat(expires.into()) + text
}

/// Compares two states, whatever the order of members and the spelling of numbers.
fn is_same(one: &str, other: &str) -> bool {
    fn equals(one: &Value, other: &Value) -> bool {
        match (one, other) {
            (Value::Number(a), Value::Number(b)) if a.is_f64() || b.is_f64() => {
                a.as_f64() == b.as_f64()
            }
            (Value::Array(a), Value::Array(b)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| equals(a, b))
            }
            (Value::Object(a), Value::Object(b)) => {
                a.len() == b.len()
                    && a.iter().all(|(name, a)| b.get(name).is_some_and(|b| equals(a, b)))
            }
            _ => one == other,
        }
    }
    let parse = |text: &str| serde_json::from_str(text.trim_start_matches('+'));
    one == other
        || one.starts_with('+') == other.starts_with('+')
            && matches!((parse(one), parse(other)), (Ok(one), Ok(other)) if equals(&one, &other))
}

#[test]
fn a_replica_of_valkey_reaches_its_documents_or_refuses_the_write() {
    let (applied, refused) = replay("valkey-json.txt", Dialect::Valkey, &[UNCERTAIN]);
    assert!(applied >= 500 && refused * 30 < applied);
}

/// Regression: some of these writes left other documents, and the link stayed up.
#[test]
fn a_replica_of_redis_stack_reaches_its_documents_or_refuses_the_write() {
    // Redis 8.8 has a stricter syntax, and an error of that kind ends the stream too.
    let refusals = [RELEASES_DIFFER, "-trailing characters", "-ERR wrong number of arguments"];
    let (applied, refused) = replay("redis-stack-json.txt", Dialect::RedisStack, &refusals);
    assert!(applied >= 500 && refused * 10 < applied);
}

/// Replays what `record_stream.py` has taken from a server, and returns the numbers of applied and
/// refused writes. `RINGFORT_TRANSCRIPTS` names another directory than `recorded`.
fn replay(file: &str, dialect: Dialect, refusals: &[&str]) -> (usize, usize) {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("recorded");
    let directory = std::env::var_os("RINGFORT_TRANSCRIPTS").map_or(recorded, Into::into);
    let text = std::fs::read_to_string(directory.join(file)).unwrap();
    let (mut test, mut expected) = (replica(dialect), [String::new(), String::new()]);
    let (mut applied, mut refused, mut differences) = (0, 0, Vec::new());
    // The link would be broken, so the rest of an episode is skipped.
    let mut is_stopped = false;
    for (number, line) in (1..).zip(text.lines()) {
        let fields: Vec<_> = line.split('\t').collect();
        for (state, field) in expected.iter_mut().zip(&fields[1..]).filter(|it| *it.1 != "=") {
            *state = String::from_utf8(words(field).remove(0)).unwrap();
        }
        is_stopped &= !line.starts_with("DEL ");
        if is_stopped {
            continue;
        }
        let before = ["a", "b"].map(|key| state(&mut test, key));
        let reply = test.run(fields[0]);
        let found = ["a", "b"].map(|key| state(&mut test, key));
        is_stopped = true;
        if refusals.iter().any(|it| reply.starts_with(it)) && found == before {
            println!("{number}: refused {}", fields[0]);
            refused += 1;
        } else if reply.starts_with('-') || !found.iter().zip(&expected).all(|(a, b)| is_same(a, b))
        {
            differences.push(format!(
                "{number}: {} -> {reply}\n  before: {before:?}\n  theirs: {expected:?}\n  ours:   {found:?}",
                fields[0]
            ));
        } else {
            (applied, is_stopped) = (applied + 1, false);
        }
    }
    let shown = differences[..differences.len().min(30)].join("\n");
    assert!(differences.is_empty(), "{} differences:\n{shown}", differences.len());
    println!("{applied} writes applied, {refused} refused");
    (applied, refused)
}

/// Regression: a write that was nested too deeply for Ringfort was skipped without an error.
#[test]
fn a_write_that_depends_on_the_release_of_redis_changes_nothing() {
    let deep = "[".repeat(126) + &"]".repeat(126);
    for dialect in [Dialect::RedisStack, Dialect::EarlyRedis8] {
        let mut test = replica(dialect);
        test.run(r#"JSON.SET k $ {"a":{"b":[0,1,2,3,4,5,6,7,8,9,10]}}"#);
        let before = test.contents();
        for line in [
            "JSON.DEL k $.a.b[1,10]",
            &format!("JSON.SET k $.a.b {deep}"),
            &format!("JSON.MSET k $.c 1 k $.a.new {deep}"),
            &format!("JSON.MERGE k $.a.b {deep}"),
            &format!("JSON.ARRAPPEND k $.a.b {deep}"),
        ] {
            assert_eq!(test.run(line), RELEASES_DIFFER, "{line:.50}");
        }
        assert_eq!(test.contents(), before);
    }
}

/// Checks that a replica with `doubts` refuses the `uncertain` writes with `reason`, and gives the
/// `certain` ones their usual result.
fn check_doubts(
    dialect: Dialect,
    doubts: Doubts,
    reason: &str,
    uncertain: &[&str],
    certain: &[&str],
) {
    const CREATE: &str =
        r#"JSON.SET k $ {"t":["a",{"in":{"a":1}}],"o":{"p":{"n":1},"q":{}},"s":""}"#;
    for line in uncertain {
        let mut test = doubting(dialect, doubts);
        test.run(CREATE);
        let before = state(&mut test, "k");
        let reply = test.run(line);
        assert!(reply.starts_with('-') && reply.contains(reason), "{line}: {reply}");
        assert_eq!(state(&mut test, "k"), before, "{line}");
    }
    for line in certain {
        let [found, expected] = [doubts, Doubts::empty()].map(|doubts| {
            let mut test = doubting(dialect, doubts);
            test.run(CREATE);
            let reply = test.run(line);
            assert!(!reply.starts_with('-'), "{line}: {reply}");
            state(&mut test, "k")
        });
        assert_eq!(found, expected, "{line}");
    }
}

/// Regression: a write that Redis 8.10 may read differently is refused, not evaluated as 8.8's.
#[test]
fn a_write_of_a_later_redis_is_followed_only_if_it_is_certain() {
    let uncertain = [
        r#"JSON.DEL k $.t[?(@in["a","b"])]"#,
        "JSON.DEL k $.t[?(@.in~)]",
        "JSON.DEL k $.missing",
        "JSON.DEL k $.s NEW",
        "JSON.CLEAR k $.o.q",
        "JSON.SET k $.x.y 1",
        "JSON.NUMINCRBY k $.s 1",
        "JSON.ARRPOP k $.t NEW",
        "JSON.MSET k $.x {} k $.x.y 1",
        "JSON.MSET k $.x 1 k $.x 2",
    ];
    let certain = [
        "JSON.DEL k $.t[?(@.in.a==1)]",
        "JSON.NUMINCRBY k $..n 1",
        "JSON.SET k $['a~b'] 1",
        "JSON.ARRPOP k $.t 0",
        "JSON.MSET k $.x 1 k $.o.p 2 other $ 3",
    ];
    check_doubts(Dialect::Redis, Doubts::LATER_JSON, "later release", &uncertain, &certain);
}

/// Regression: a write that creates a path in Redis 8.12 is refused, even if it changes others.
#[test]
fn a_write_that_may_have_created_a_path_is_refused() {
    let uncertain = [
        "JSON.SET k $.x.y 1",
        "JSON.SET k $.o.*.n 2",
        "JSON.MSET k $.s 1 k $.x.y 1",
        "JSON.MERGE k $..n 2",
        "JSON.NUMINCRBY k $.o.*.n 1",
        "JSON.ARRAPPEND k $.x 1",
        "JSON.ARRINSERT k $.x 0 1",
        r#"JSON.STRAPPEND k $.x "a""#,
    ];
    let certain = [
        "JSON.SET k $.o.q.n 1",
        "JSON.SET k $.o.*.n 2 XX",
        "JSON.NUMMULTBY k $.o.*.n 2",
        "JSON.NUMINCRBY k $.t[*].in.a 1",
        "JSON.ARRAPPEND k $.t 1",
    ];
    check_doubts(Dialect::Redis, Doubts::all(), "auto-create", &uncertain, &certain);
}

#[test]
fn a_later_valkey_is_followed_only_with_plain_paths() {
    let uncertain = ["JSON.DEL k $..n", "JSON.MSET k $.s 1 k $.t[*] 2"];
    let certain = ["JSON.DEL k $.t[0]", "JSON.DEL k", "JSON.MSET k $.s 1 k $.x 2"];
    check_doubts(Dialect::Valkey, Doubts::LATER_JSON, "later release", &uncertain, &certain);
}

#[test]
fn a_filter_of_a_later_redis_has_only_known_options() {
    let uncertain = [
        "BF.RESERVE f 0.1 10 SEED 7",
        "BF.INSERT f NEW ITEMS a",
        "CF.RESERVE f 100 SEED 7",
        "CF.INSERT f COUNT 7 ITEMS a",
    ];
    let certain = [
        "BF.RESERVE f 0.1 10 EXPANSION 4",
        "BF.INSERT f ERROR 0.1 NONSCALING ITEMS new",
        "CF.RESERVE f 100 BUCKETSIZE 4",
        "CF.INSERT f CAPACITY 70 ITEMS a",
    ];
    check_doubts(Dialect::Redis, Doubts::LATER_SERVER, "later release", &uncertain, &certain);
}

/// Regression: a result that a Redis primary may have rounded must be noted, for a warning.
#[test]
fn only_a_float_that_redis_has_computed_in_an_array_is_uncertain() {
    for (dialect, path, is_uncertain) in [
        (Dialect::Redis, "$.floats[0]", true),
        (Dialect::Redis, "$.floats.*", true),
        (Dialect::Redis, "$.integers[0]", false),
        (Dialect::Redis, "$.float", false),
        (Dialect::Valkey, "$.floats[0]", false),
    ] {
        let mut test = replica(dialect);
        let document = r#"{"floats":[0.5],"integers":[1],"float":0.5}"#;
        assert_eq!(test.run_words(&["JSON.SET", "k", "$", document]), "OK");
        let reply = test.run_words(&["JSON.NUMINCRBY", "k", path, "2048"]);
        assert!(!reply.starts_with('-'), "{path}: {reply}");
        assert_eq!(test.keyspace.has_uncertain_float, is_uncertain, "{dialect:?} {path}");
    }
}

#[test]
fn a_replica_follows_valkey_where_it_differs_from_redis() {
    for (document, line, expected) in [
        (r#"["s",true,1.5,2]"#, "JSON.CLEAR k $[*]", r#"+["",false,0.0,0]"#),
        (r#"{"a":1}"#, "JSON.DEL k .a", "+{}"),
        ("[]", "JSON.ARRINSERT k . -3 1", "+[1]"),
        ("[1,2,3]", "JSON.ARRTRIM k . -1 1", "+[1,2]"),
        ("[{},{}]", "JSON.SET k $[*].a 1", r#"+[{"a":1},{"a":1}]"#),
        ("[1]", "JSON.NUMINCRBY k $[0,0] 1", "+[2]"),
        ("[2]", "JSON.NUMMULTBY k $[0] 1.5", "+[3]"),
        (r#"{"a":1}"#, "JSON.SET k $[?(@.a==1)].a 2", r#"+{"a":2}"#),
        ("{}", "JSON.MSET k $.a {} k $.b 1", r#"+{"a":{},"b":1}"#),
        ("1", "JSON.SET k $ 2", "2"),
    ] {
        let mut test = replica(Dialect::Valkey);
        test.run_words(&["JSON.SET", "k", "$", document]);
        test.check(&[("EXPIRE k 9", "1"), (line, "OK")]);
        assert_eq!(state(&mut test, "k"), expected, "{line}");
    }
}

#[test]
fn a_write_of_valkey_with_an_uncertain_result_changes_nothing() {
    let mut test = replica(Dialect::Valkey);
    test.run(r#"JSON.SET k $ {"a":[[1]],"o":[{"x":1},{}]}"#);
    let before = test.contents();
    for line in [
        "JSON.SET k $['x/y'] 1",
        "JSON.SET k $.x] 1",
        "JSON.SET k $.o[*].x 2",
        "JSON.ARRAPPEND k $..* 1",
        "JSON.MSET k $.b 1 new $ 1 k $['~'] 1",
        &format!("JSON.DEL k ${}", "[?(@.a)]".repeat(1000)),
        &format!("JSON.DEL k $[?{}", "(".repeat(100_000)),
    ] {
        assert_eq!(test.run(line), UNCERTAIN, "{line:.50}");
    }
    assert_eq!(test.contents(), before);
}

fn with_document(document: &Value) -> TestKeyspace {
    let mut test = TestKeyspace::default();
    assert_eq!(test.run_words(&["JSON.SET", "k", "$", &document.to_string()]), "OK");
    test
}

#[test]
fn a_small_change_of_a_large_document_is_propagated_as_short_commands() {
    let rows: Vec<_> = (0..500).map(|id| json!({"id": id, "price": 0.5})).collect();
    let document = json!({"rows": rows, "text": "t".repeat(999), "one": [1], "small": {" a": 1, "b": 2, "c": 3}});
    let cases: [(&str, &[&str]); 14] = [
        ("JSON.NUMINCRBY k $.rows[?(@.id==7)].id 1", &["JSON.SET k $.rows[7].id 8"]),
        ("JSON.NUMINCRBY k $.rows[1].price 1", &["JSON.NUMINCRBY k $.rows[1].price 1"]),
        ("JSON.NUMMULTBY k $.rows[1].price 2", &["JSON.SET k $.rows[1].price 1.0"]),
        ("JSON.NUMINCRBY k $.one[0] 0.5", &["JSON.SET k $.one[0] 1.5"]),
        ("JSON.NUMPOWBY k $.rows[3].id 2", &["JSON.SET k $.rows[3].id 9"]),
        ("JSON.ARRTRIM k $.rows -499 -1", &["JSON.ARRTRIM k $.rows 1 499"]),
        ("JSON.DEL k $.rows[0,9]", &["JSON.ARRPOP k $.rows 9", "JSON.ARRPOP k $.rows 0"]),
        (r#"JSON.STRAPPEND k $..text "\"s\"""#, &[r#"JSON.STRAPPEND k $.text \"s\""#]),
        (r#"JSON.MERGE k $ {"text":null,"new":1}"#, &["JSON.DEL k $.text", "JSON.SET k $.new 1"]),
        ("JSON.MERGE k $.small {}", &[]),
        ("JSON.MERGE k $.one[0] {}", &["JSON.SET k $.one [{}]"]),
        ("JSON.CLEAR k $.small.*", &[r#"JSON.SET k $.small {\" a\":0,\"b\":0,\"c\":0}"#]),
        ("JSON.SET k $.text 0e999", &["JSON.SET k $.text 0.0"]),
        (
            "JSON.SET k $.a/b 1",
            &[
                r"JSON.SET k $[\'a~1b\'] null",
                r"JSON.DEL k $[\'a~1b\']",
                r"JSON.SET k $[\'a/b\'] 1",
            ],
        ),
    ];
    for (line, propagated) in cases {
        with_document(&document).check_propagated(line, propagated);
    }
}

#[test]
fn a_new_root_is_propagated_with_the_expiry() {
    let (mut test, expiry) = (with_document(&json!([])), format!("PEXPIREAT k {}", NOW + 9));
    test.run(&expiry);
    test.check_propagated("JSON.SET k . 1", &["JSON.SET k . 1", &expiry]);
    test.check_propagated("JSON.MSET a $ 1 k $ 2", &["JSON.MSET a $ 1 k $ 2", &expiry]);
    test.check_propagated("JSON.MERGE k $ 3", &["JSON.SET k $ 3", &expiry]);
}

const NAMES: &[&str] = &["a", "b", "c", "0", "", " a", "a/b", "a~1b", "it's", "a\\", "a\\b", "\0"];

fn values() -> impl Strategy<Value = Value> {
    let long = "x".repeat(400);
    let scalars = json!([null, true, 0, 3, -2, 1.5, 1u64 << 60, u64::MAX, "", "a\0b", long]);
    select(scalars.as_array().unwrap().clone()).prop_recursive(3, 30, 5, |inner| {
        let members = vec((select(NAMES), inner.clone()), 0..6);
        prop_oneof![vec(inner, 0..5).prop_map(Value::from), members.prop_map(Value::from_iter)]
    })
}

fn paths() -> impl Strategy<Value = String> {
    const STEPS: &[&str] = &[
        ".a",
        ".b",
        ".0",
        "[0]",
        "[1]",
        "[-1]",
        "[-3]",
        ".*",
        "..*",
        "..a",
        "[0,0]",
        "[1:]",
        ".a/b",
        "['a~1b']",
        "[\"it's\"]",
        "['a','b']",
        "[?(@>0)]",
        "[?(@.a)]",
    ];
    vec(select(STEPS), 0..3).prop_map(|steps| format!("${}", steps.concat()))
}

/// In a template, `P` stands for a path, `V` for a value and `I` for an index.
fn writes() -> impl Strategy<Value = Vec<String>> {
    const TEMPLATES: &[&str] = &[
        "SET k P V",
        "SET k P V NX",
        "SET k P [0.1] FPHA FP16",
        "MERGE k P V",
        "MSET k P V k P V",
        "MSET k P V other $ V",
        "DEL k P",
        "CLEAR k P",
        "TOGGLE k P",
        "STRAPPEND k P \"z\"",
        "NUMINCRBY k P I",
        "NUMMULTBY k P I",
        "NUMMULTBY k P 2.0",
        "NUMPOWBY k P 2",
        "ARRAPPEND k P V V",
        "ARRINSERT k P I V",
        "ARRPOP k P I",
        "ARRPOP k P x",
        "ARRTRIM k P I I",
    ];
    let parts = vec((paths(), values(), -3..4), 7);
    (select(TEMPLATES), parts).prop_map(|(template, parts)| {
        let word = |(word, (path, value, index)): (&str, (String, Value, i32))| match word {
            "P" => path,
            "V" => value.to_string(),
            "I" => index.to_string(),
            _ => word.to_owned(),
        };
        format!("JSON.{template}").split(' ').zip(parts).map(word).collect()
    })
}

/// Whether a command is one that both families have, with a path that selects at most one value.
fn is_common(command: &[Vec<u8>]) -> bool {
    let is_definite = |path: &Vec<u8>| {
        let path = String::from_utf8_lossy(path);
        !["*", "..", "?", ",", ":", "[-3]"].iter().any(|it| path.contains(it))
    };
    match str::from_utf8(&command[0]).unwrap() {
        "DEL" | "PEXPIREAT" => true,
        "JSON.MERGE" | "JSON.NUMPOWBY" => false,
        "JSON.MSET" => command[1] != command[4] && command[2..].iter().step_by(3).all(is_definite),
        "JSON.SET" if command.len() > 5 => false,
        _ => is_definite(&command[2]),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]

    #[test]
    fn propagated_commands_give_the_same_document_in_all_dialects(
        members in vec((select(NAMES), values()), 0..8), writes in vec(writes(), 1..12)
    ) {
        let mut primary = with_document(&Value::from_iter(members));
        primary.run("EXPIRE k 9");
        let mut replicas = Vec::from(Dialect::ALL.map(replica));
        // A node appends to the AOF that it has taken over from a later Redis.
        replicas.push(doubting(Dialect::Redis, Doubts::all()));
        let mut commands = primary.take_propagated();
        for write in writes {
            primary.run_words(&write);
            let propagated = &primary.keyspace.propagated;
            prop_assert!(propagated.len() < 2 || propagated.joined().first() == Some(&(0..propagated.len())));
            commands.extend(primary.take_propagated());
            for (_, command) in commands.drain(..) {
                prop_assert!(is_common(&command), "{}", words_as_text(&command));
                for replica in &mut replicas {
                    let reply = replica.run_words(&command);
                    prop_assert!(!reply.starts_with('-'), "{}: {reply}", words_as_text(&command));
                }
            }
            for replica in &mut replicas {
                prop_assert_eq!(state(replica, "k"), state(&mut primary, "k"), "{:?}", write);
                prop_assert_eq!(replica.contents(), primary.contents());
            }
        }
    }
}
