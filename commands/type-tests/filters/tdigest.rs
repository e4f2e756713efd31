//! T-digests.

use ringfort_commands::testing::TestKeyspace;
use ringfort_store::extension::Field::{Double, Integer};

use super::checks::common_tests;
use super::dumps::Dump;

common_tests!("tdigest", |dump| dump);

#[test]
fn single_additions_give_accurate_quantiles() {
    // Ascending, descending and scattered values.
    for step in [1, 5002, 1237] {
        let mut test = TestKeyspace::default();
        test.run("TDIGEST.CREATE a");
        (0..5003).for_each(|n| drop(test.run(&format!("TDIGEST.ADD a {}", n * step % 5003))));
        for quantile in [0.001, 0.01, 0.1, 0.5, 0.9, 0.99, 0.999] {
            let reply = test.run(&format!("TDIGEST.QUANTILE a {quantile}"));
            let value: f64 = reply.trim_matches(['[', ']', '"']).parse().unwrap();
            assert!((value / 5003.0 - quantile).abs() < 0.005, "{step} {quantile} {value}");
        }
    }
}

#[test]
fn sole_observation_in_a_dump_of_redis_is_recovered() {
    let mut test = TestKeyspace::default();
    test.run("TDIGEST.CREATE a");
    test.run("TDIGEST.ADD a 5");
    let ours = Dump::of(&mut test, b"a").unwrap();
    let counts = [Integer(0), Integer(1), Integer(0), Double(0.0), Double(1.0)];
    let theirs = Dump { id: ours.id, fields: [&ours.fields[..4], &counts].concat() };
    assert_eq!(theirs.restore(&mut test, b"b"), "OK");
    assert_eq!(Dump::of(&mut test, b"b"), Some(ours));
    test.check(&[("TDIGEST.QUANTILE b 0.5", r#"["5"]"#), ("TDIGEST.RANK b 5", "[0]")]);
}

#[test]
fn overflow_changes_nothing() {
    let mut test = TestKeyspace::default();
    test.check(&[("TDIGEST.CREATE a", "OK"), ("TDIGEST.ADD a 1 2", "OK")]);
    (0..61).for_each(|_| test.check(&[("TDIGEST.MERGE a 1 a", "OK")]));
    let before = test.contents();
    test.check(&[
        ("TDIGEST.MERGE a 2 a a", "-ERR T-Digest: overflow detected"),
        ("TDIGEST.CREATE b COMPRESSION 1000000000000", "-ERR T-Digest: allocation failed"),
    ]);
    assert_eq!(test.contents(), before);
}
