//! The `FT.SUG*` commands. The scores follow Redis's source; no replies of Redis are recorded.

use ringfort_commands::testing::TestKeyspace;

fn dictionary() -> TestKeyspace {
    let mut test = TestKeyspace::default();
    test.check(&[
        ("FT.SUGADD k Hello 2 PAYLOAD p", "1"),
        ("FT.SUGADD k help 1", "2"),
        ("FT.SUGADD k yellow 9", "3"),
        ("FT.SUGADD k \"ÄÖÜ and more than sixteen bytes\" 1", "4"),
        ("FT.SUGADD k Hello 2 INCR", "4"),
    ]);
    test
}

#[test]
fn completions_are_ranked_by_score_length_and_edits() {
    dictionary().check(&[
        ("FT.SUGGET k hE WITHSCORES WITHPAYLOADS MAX 1", r#"["Hello" "2" "p"]"#),
        ("FT.SUGGET k hel", r#"["Hello" "help"]"#),
        ("FT.SUGGET k help FUZZY", r#"["help" "Hello"]"#),
        ("FT.SUGGET k ello FUZZY", r#"["yellow" "Hello"]"#),
        ("FT.SUGGET k \"äöü and more than sixty\"", "[]"),
        ("FT.SUGGET none a", "[]"),
    ]);
    assert!(dictionary().run("FT.SUGGET k \"äöü and more than six\"").contains("sixteen"));
}

#[test]
fn the_last_deletion_removes_the_key() {
    let mut test = TestKeyspace::default();
    test.check(&[("FT.SUGADD k a 1", "1"), ("COPY k copy", "1"), ("FT.SUGDEL k A", "0")]);
    test.check(&[("FT.SUGDEL k a", "1"), ("EXISTS k", "0"), ("FT.SUGLEN copy", "1")]);
    assert!(test.run("FT.SUGADD k a x").starts_with("-ERR invalid score"));
    assert!(
        test.run(&format!("FT.SUGADD k {} 1", "a".repeat(256))).starts_with("-ERR a suggestion")
    );
    test.check(&[("EXISTS k", "0")]);
}

/// Redis replicates such commands, although it ignores a long text.
#[test]
fn a_primary_may_send_any_text() {
    let mut test = TestKeyspace::default();
    test.caller.is_primary = true;
    test.check(&[(&format!("FT.SUGADD k {} 1", "a".repeat(256)), "0")]);
    test.check(&[(r#"FT.SUGADD k "caf\xe9" 1"#, "1"), (r#"FT.SUGDEL k "caf\xe9""#, "1")]);
}
