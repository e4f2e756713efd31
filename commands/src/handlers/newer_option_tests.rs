//! Options that Redis 8 and Valkey 9 add to older commands. The expected replies were taken from
//! Redis 8.8 and Valkey 9.1.

use crate::testing::TestKeyspace;

const SYNTAX: &str = "-ERR syntax error";

#[test]
fn set_compares_values_and_digests() {
    let mut test = TestKeyspace::default();
    test.check(&[
        ("SET k abc IFNE other", "OK"),
        ("SET k new IFNE abc", "nil"),
        ("SET k new IFDNE 78af5f94892f3950", "nil"),
        ("SET k new IFDEQ 0000000000000000 GET", r#""abc""#),
        ("SET k new IFDEQ 12 GET", "-ERR must be exactly 16 hexadecimal characters"),
        ("SET k new IFDEQ 78AF5F94892F3950", "OK"),
        ("SET k abc IFDNE 78af5f94892f3950 GET", r#""new""#),
        ("SET missing v IFDEQ 12", "nil"),
        ("SET missing v IFDNE 12", "OK"),
        ("SET k v IFNE a IFEQ b", SYNTAX),
        ("SET k v IFNE a NX", SYNTAX),
        ("RPUSH list a", "1"),
        ("SET list v IFNE a", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
    ]);
    test.check_propagated("SET k v IFNE other KEEPTTL", &["SET k v KEEPTTL"]);
}

#[test]
fn options_may_follow_the_fields_of_a_hash() {
    const WRONG_NUMBER: &str =
        "-ERR numfields should be greater than 0 and match the provided number of fields";
    TestKeyspace::default().check(&[
        ("HSETEX h FIELDS 2 a 1 EX 2 EX 100", "1"),
        ("HTTL h FIELDS 2 a EX", "[100 100]"),
        ("HSETEX h KEEPTTL FIELDS 1 a 2 FNX", "0"),
        ("HSETEX h FXX FIELDS 1 a 2 KEEPTTL", "1"),
        ("HEXPIRE h 50 FIELDS 1 a GT", "[0]"),
        ("HEXPIRE h 50 FIELDS 1 a LT", "[1]"),
        ("HGETEX h FIELDS 1 EX PERSIST", r#"["2"]"#),
        ("HTTL h FIELDS 2 a EX", "[50 -1]"),
        ("HSETEX h FIELDS 1 a 1 b 2", WRONG_NUMBER),
        ("HSETEX h EX 1 FIELDS 1 a 1 KEEPTTL", WRONG_NUMBER),
        ("HEXPIRE h 50 FIELDS 1 a b", WRONG_NUMBER),
    ]);
}

#[test]
fn aggregate_count_adds_the_weights() {
    let mut test = TestKeyspace::default();
    test.check(&[
        ("ZADD one 5 a 6 b", "2"),
        ("ZADD two inf a 0 c", "2"),
        ("ZUNION 2 one two AGGREGATE COUNT WITHSCORES", r#"["b" "1" "c" "1" "a" "2"]"#),
        ("ZINTER 2 one two WEIGHTS 2 3 AGGREGATE COUNT WITHSCORES", r#"["a" "5"]"#),
    ]);
    let store = "ZUNIONSTORE d 2 one two WEIGHTS 2 3 AGGREGATE COUNT";
    test.check_propagated(store, &["DEL d", "ZADD d 2 b 3 c 5 a"]);
    test.check_propagated("ZINTERSTORE d 2 one none AGGREGATE COUNT", &["DEL d"]);
}

#[test]
fn geosearch_finds_members_in_a_polygon() {
    const TOO_FEW: &str = "-ERR GEOSEARCH BYPOLYGON must have at least 3 vertices";
    let triangle = "BYPOLYGON 3 10 30 20 30 14 45";
    let mut test = TestKeyspace::default();
    test.check(&[
        ("GEOADD g 13 38 a 15 37 b 19 44 outside", "3"),
        (
            &format!("GEOSEARCH g {triangle} WITHDIST ASC"),
            r#"[["b" "217252.7880"] ["a" "360816.4886"]]"#,
        ),
        ("GEOSEARCH g BYPOLYGON 3 0 85 120 85 -120 85", "[]"),
        ("GEOSEARCH g BYPOLYGON 2 10 30 20 30", TOO_FEW),
        ("GEOSEARCH g BYPOLYGON 4 10 30 20 30 14 45", TOO_FEW),
        ("GEOSEARCH g BYPOLYGON x 10 30 20 30 14 45", "-ERR invalid number of vertices"),
        (&format!("GEOSEARCH g FROMMEMBER a {triangle}"), SYNTAX),
        (&format!("GEOSEARCH g {triangle} BYRADIUS 1 m"), SYNTAX),
    ]);
    test.check_propagated(
        &format!("GEOSEARCHSTORE d g {triangle} STOREDIST COUNT 1"),
        &["DEL d", "ZADD d 2.172527880085546e+5 b"],
    );
}
