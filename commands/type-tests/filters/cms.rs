//! Count-min sketches.

use ringfort_commands::testing::TestKeyspace;

use super::checks::common_tests;

common_tests!("cms", |dump| dump);

#[test]
fn paged_sketches_are_merged() {
    TestKeyspace::default().check(&[
        ("CMS.INITBYDIM a 100000 4", "OK"),
        ("COPY a b", "1"),
        ("CMS.INCRBY a x 5 y 1", "[5 1]"),
        ("CMS.INCRBY b x 2 z 3", "[2 3]"),
        ("CMS.MERGE a 2 a b WEIGHTS 1 -1", "-CMS: MERGE overflow"),
        ("CMS.MERGE a 2 a b WEIGHTS 2 1", "OK"),
        ("CMS.QUERY a x y z other", "[12 2 3 0]"),
        ("CMS.INITBYDIM c 1000000000 1000", "-CMS: Insufficient memory to create the key"),
    ]);
}
