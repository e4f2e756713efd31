//! Bloom filters, and the paged arrays that they share with the other types.

use ringfort_commands::testing::TestKeyspace;
use ringfort_store::extension::Field;

use super::checks::{common_tests, with_items};
use super::dumps::{Dump, last_bulk};

common_tests!("bf", |dump| dump);

#[test]
fn large_filter_survives_copies_dumps_and_chunks() {
    let mut test = TestKeyspace::default();
    test.check(&[("BF.RESERVE a 0.01 1000000", "OK")]);
    test.run(&with_items("BF.MADD a", 0..30));
    let dump = Dump::of(&mut test, b"a").unwrap();
    assert_eq!(dump.restore(&mut test, b"restored"), "OK");
    test.check(&[("COPY a copy", "1")]);
    for (iterator, next) in [("0", "1"), ("1", "1378473")] {
        let chunk = last_bulk(&mut test, &[b"BF.SCANDUMP", b"a", iterator.as_bytes()], 3).unwrap();
        assert_eq!(
            test.run_words(&[&b"BF.LOADCHUNK"[..], b"loaded", next.as_bytes(), &chunk]),
            "OK"
        );
    }
    test.run(&with_items("BF.MADD a", 30..500));
    assert!(!test.run(&with_items("BF.MEXISTS a", 0..500)).contains('0'));
    for key in ["restored", "copy", "loaded"] {
        assert!(Dump::of(&mut test, key.as_bytes()).unwrap() == dump, "{key}");
    }
}

#[test]
fn memory_usage_follows_the_written_pages() {
    let mut test = TestKeyspace::default();
    let mut usage_after = |line: &str| {
        test.run(line);
        test.keyspace.databases[0].get(&test.keyspace.hasher.key(b"a")).unwrap().memory_bytes()
    };
    assert!(usage_after("BF.ADD a x") < 400);
    usage_after("BF.RESERVE b 0.01 1000000");
    assert!(usage_after("RENAME b a") < 400);
    assert!((1_378_472..1_390_000).contains(&usage_after(&with_items("BF.MADD a", 0..1000))));
}

#[test]
fn sizes_are_limited() {
    const TOO_LARGE: &str = "-ERR Insufficient memory to create filter";
    let mut test = TestKeyspace::default();
    test.check(&[
        ("BF.RESERVE a 0.01 1000000000", &format!("{TOO_LARGE} (larger than proto-max-bulk-len)")),
        ("BF.RESERVE a 1e-300 1000000000", TOO_LARGE),
        ("BF.RESERVE a 5e-324 1", "-ERR could not create filter"),
        ("BF.RESERVE a 1e-300 1000 EXPANSION 32768", "OK"),
    ]);
    test.run(&with_items("BF.MADD a", 0..1000));
    test.check(&[("BF.ADD a x", "-ERR problem inserting into filter"), ("BF.CARD a", "1000")]);
    test.caller.is_primary = true;
    test.check(&[("BF.RESERVE b 0.01 1000000000", "OK"), ("BF.ADD b x", "1")]);
}

#[test]
fn early_version_keeps_its_narrow_hash_and_rounded_sizes() {
    use Field::{Bytes, Double, Integer};
    let mut test = TestKeyspace::default();
    test.run("BF.ADD a x");
    let id = Dump::of(&mut test, b"a").unwrap().id & !1023 | 1;
    let shape = [Integer(13), Double(0.01), Integer(7), Double(9.585), Integer(128), Integer(7)];
    let fields =
        [&[Integer(0), Integer(1)], &shape[..], &[Bytes(vec![0; 16]), Integer(0)]].concat();
    assert_eq!(Dump { id, fields }.restore(&mut test, b"a"), "OK");
    test.run(&with_items("BF.MADD a", 0..20));
    assert!(!test.run(&with_items("BF.MEXISTS a", 0..20)).contains('0'));
    assert!(test.run("BF.DEBUG a").contains("bytes:64 bits:512 hashes:8 hashwidth:32 capacity:46"));
}
