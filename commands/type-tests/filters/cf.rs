//! Cuckoo filters.

use ringfort_commands::testing::TestKeyspace;

use super::checks::{common_tests, with_items};

common_tests!("cf", |dump| dump);

#[test]
fn items_stay_present_while_a_paged_filter_grows_and_shrinks() {
    let mut test = TestKeyspace::default();
    test.check(&[("CF.RESERVE a 12000 BUCKETSIZE 3", "OK")]);
    test.run(&with_items("CF.INSERT a ITEMS", 0..14000));
    assert!(test.run("CF.DEBUG a").contains("filters:2"));
    for item in 4000..14000 {
        test.check(&[(&format!("CF.DEL a {item}"), "1")]);
    }
    assert!(!test.run(&with_items("CF.MEXISTS a", 0..4000)).contains('0'));
}

#[test]
fn growth_is_limited() {
    let mut test = TestKeyspace::default();
    test.check(&[
        ("CF.RESERVE a 1000000 BUCKETSIZE 1 EXPANSION 32768", "OK"),
        ("CF.INSERT a ITEMS x x x", "[1 1 -1]"),
        ("CF.ADD a x", "-ERR Insufficient memory"),
        ("CF.COUNT a x", "2"),
    ]);
}
