//! JSON documents.

use ringfort_commands::testing::TestKeyspace;
use ringfort_core::command::cost;
use ringfort_resp::Protocol;
use ringfort_resp::args::OwnedArgs;

use crate::transcript;

#[test]
fn replies_equal_those_of_redis() {
    transcript::replay("json");
}

fn with_document(text: &str) -> TestKeyspace {
    let mut test = TestKeyspace::with_events("EA");
    assert_eq!(test.run_words(&["JSON.SET", "k", "$", text]), "OK");
    test
}

fn rows(count: usize) -> String {
    let rows: Vec<_> =
        (0..count).map(|id| format!(r#"{{"id":{id},"tags":["a\n",0.5]}}"#)).collect();
    format!(r#"{{"first":1,"rows":[{}],"last":{{}}}}"#, rows.join(","))
}

fn bulk(test: &mut TestKeyspace, words: &[&str]) -> Vec<u8> {
    let reply = test.run_for_bytes(&OwnedArgs::new(words.iter().map(|it| it.as_bytes())));
    assert_eq!(reply[0], b'$', "{}", reply.escape_ascii());
    let start = reply.iter().position(|it| *it == b'\n').unwrap() + 1;
    reply[start..reply.len() - 2].to_vec()
}

#[test]
fn writes_emit_events_and_are_propagated() {
    let document = r#"{"n":1,"b":true,"s":"x","a":[1,2],"o":{"p":1}}"#;
    for line in [
        "JSON.SET k $.n 2",
        "JSON.MSET k $.n 2",
        "JSON.DEL k $.n",
        "JSON.CLEAR k $.o",
        "JSON.NUMINCRBY k $.n 2",
        "JSON.NUMMULTBY k $.n 2",
        "JSON.TOGGLE k $.b",
        r#"JSON.STRAPPEND k $.s "\"y\"""#,
        "JSON.ARRAPPEND k $.a 3",
        "JSON.ARRINSERT k $.a 0 3",
        "JSON.ARRPOP k $.a",
        "JSON.ARRTRIM k $.a 0 0",
    ] {
        let name = line.split(' ').next().unwrap().to_lowercase();
        with_document(document).check_events(line, &[&format!("{name} k")]);
        with_document(document).check_propagated(line, &[&line.replace(r#""\"y\"""#, r#"\"y\""#)]);
    }
    for line in
        ["JSON.SET k $.n 2 NX", "JSON.DEL k $.none", "JSON.TOGGLE k $.n", "JSON.ARRPOP k $.n"]
    {
        with_document(document).check_events(line, &[]);
        with_document(document).check_propagated(line, &[]);
    }
    with_document(document).check_propagated("JSON.DEL k $.*", &["DEL k"]);
}

#[test]
fn a_write_that_fails_at_its_second_match_changes_nothing() {
    let mut test = with_document(r#"[[1,9223372036854775807],[]]"#);
    let before = test.contents();
    test.check(&[
        ("JSON.NUMINCRBY k $[0][*] 1", "-ERR numeric overflow"),
        ("JSON.ARRINSERT k $..* 1 0", "-ERR index out of bounds"),
        ("JSON.MSET k $[1] 1 none $.a 1", "-ERR new objects must be created at the root"),
    ]);
    assert_eq!(test.contents(), before);
}

#[test]
fn a_write_keeps_the_expiry() {
    with_document("[]").check(&[("EXPIRE k 9", "1"), ("JSON.SET k $ {}", "OK"), ("TTL k", "9")]);
}

#[test]
fn a_large_document_survives_dump_and_copy() {
    let text = rows(5000);
    let mut test = with_document(&text);
    let payload = bulk(&mut test, &["DUMP", "k"]);
    assert_eq!(test.run_words(&[b"RESTORE".as_slice(), b"restored", b"0", &payload]), "OK");
    test.check(&[("COPY k copy", "1"), ("JSON.DEL k $.rows[?(@.id>1)]", "4998")]);
    test.check(&[("TYPE copy", "ReJSON-RL"), ("JSON.GET k $..id", "\"[0,1]\"")]);
    for key in ["restored", "copy"] {
        assert_eq!(bulk(&mut test, &["JSON.GET", key]), text.as_bytes());
    }
}

#[test]
fn nesting_stays_within_what_can_be_loaded() {
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    let mut test = with_document(&nested(127));
    let innermost = format!("${}", "[0]".repeat(126));
    assert!(test.run(&format!("JSON.SET k $ {}", nested(128))).contains("recursion limit"));
    test.check(&[
        (&format!("JSON.ARRAPPEND k {innermost} []"), "-ERR recursion limit exceeded"),
        (&format!("JSON.SET k {innermost} [[]]"), "nil"),
        (&format!("JSON.MERGE k {innermost} {{\"a\":{{}}}}"), "nil"),
        (&format!("JSON.ARRAPPEND k {innermost} 1"), "[1]"),
    ]);
    let payload = bulk(&mut test, &["DUMP", "k"]);
    assert_eq!(test.run_words(&[b"RESTORE".as_slice(), b"other", b"0", &payload]), "OK");
}

#[test]
fn a_document_cannot_outgrow_the_limit_except_on_a_replica() {
    let mut test = with_document(&rows(100));
    test.keyspace.settings.string_bytes_max = 10_000;
    let value = "1".repeat(15) + &",1".repeat(100);
    let before = test.contents();
    let lines = ["JSON.SET k $..id [%]", "JSON.ARRAPPEND k $..tags [%]", "JSON.MSET k $..id [%]"];
    for line in lines.map(|it| it.replace('%', &value)) {
        assert!(test.run(&line).contains("exceeds maximum allowed size"), "{line}");
    }
    assert_eq!(test.contents(), before);
    test.caller.is_primary = true;
    assert_eq!(test.run(&lines[0].replace('%', &value)), "OK");
}

#[test]
fn costly_paths_and_replies_are_refused() {
    let mut test = with_document(&format!(
        "{}\"{}\"{}",
        "[".repeat(100),
        "a".repeat(1 << 20),
        "]".repeat(100)
    ));
    let too_costly = "-ERR the JSONPath takes too much work on this document";
    test.check(&[
        ("JSON.TYPE k $..*..*..*..*..*..*..x", too_costly),
        ("JSON.DEL k $..[?(@=~'(a{1000}){1000}')]", too_costly),
        ("JSON.DEL k $..[?(@=~'[ab]{900}c')]", too_costly),
        (&format!("JSON.TYPE k $[?(@..*=~'(?i){}')]", "[!-\u{10ffff}]".repeat(300)), too_costly),
        ("JSON.GET k $..*..*", "-ERR the JSON reply would exceed 1 GiB"),
    ]);
    let filters = "[?@".repeat(7) + &"]".repeat(7);
    assert!(test.run(&format!("JSON.GET k ${filters}")).ends_with("at most 6 nested filters"));
    assert!(
        test.run(&format!("JSON.GET k $[?{}", "(".repeat(100_000))).ends_with("nested parentheses")
    );
}

#[test]
fn only_work_that_grows_with_the_document_is_a_long_command() {
    let mut test = with_document(&rows(50_000));
    let before = test.contents();
    cost::set_limit_ns(200_000);
    for line in [
        "JSON.GET k",
        "JSON.NUMINCRBY k $..id 1",
        "JSON.DEL k $.rows[:3000]",
        "JSON.ARRINDEX k .rows 1",
    ] {
        assert_eq!(test.run(line), "-ERR The command takes too long", "{line}");
    }
    assert_eq!(test.contents(), before);
    test.check(&[
        ("JSON.NUMINCRBY k $.rows[40000].id 1", "\"[40001]\""),
        ("JSON.ARRAPPEND k $.rows 1", "[50001]"),
        ("JSON.SET k $.last.a 1", "OK"),
        ("JSON.ARRTRIM k $.rows 1 -1", "[50000]"),
    ]);
    cost::set_limit_ns(usize::MAX);
}

#[test]
fn a_replica_follows_redis_beyond_signed_integers() {
    let mut test = with_document("[9223372036854775807]");
    test.caller.is_primary = true;
    test.check(&[("JSON.NUMINCRBY k [0] 2", "\"9223372036854775809\"")]);
}

#[test]
fn repeated_matches_count_with_the_size_of_their_names_and_values() {
    let too_costly = "-ERR the JSONPath takes too much work on this document";
    let zeros = |count| format!("[{}0]", "0,".repeat(count));
    let mut test = with_document(&format!(r#"{{"{}":{}}}"#, "n".repeat(1 << 20), zeros(10_000)));
    test.check(&[("JSON.MSET k $.*[*] 1", too_costly)]);
    let line = format!("JSON.MSET k $[{0}][{0}] {1}", "0,".repeat(999) + "0", zeros(10_000));
    with_document("[[0]]").check(&[(&line, too_costly)]);
}

#[test]
fn a_pop_with_a_format_works_on_a_replica() {
    let (mut test, line) = (with_document("[1,2]"), "JSON.ARRPOP k FORMAT EXPAND $ 0");
    test.protocol = Protocol::Resp3;
    test.check_propagated(line, &["JSON.ARRPOP k $ 0"]);
    (test.protocol, test.caller.is_primary) = (Protocol::Resp2, true);
    test.check(&[(line, "[2]")]);
}

/// Regression: replacing a value by one of another extension type emits `type_changed`.
#[test]
fn a_filter_that_replaces_a_document_changes_the_type() {
    let mut test = TestKeyspace::with_events("Ec");
    test.check(&[("JSON.SET k $ 1", "OK"), ("JSON.SET other $ 2", "OK"), ("BF.ADD filter x", "1")]);
    test.check_events("RENAME other k", &[]);
    test.check_events("RENAME filter k", &["type_changed k"]);
}
