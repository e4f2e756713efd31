//! DEBUG DIGEST of sorted sets and streams.

use ringfort_core::keyspace::digest::{of_value, partial};
use ringfort_resp::text::number::hex;

use crate::testing::TestKeyspace;

/// DEBUG DIGEST and DEBUG DIGEST-VALUE of a stream equal those of redis-server 7.0.15 with the
/// same data. Adding a consumer group does not change the value's digest.
#[test]
fn stream_digests_match_redis() {
    let mut test = TestKeyspace::default();
    test.run("XADD s 1-1 a 1 b x");
    test.run("XADD s 2-2 c \"\"");
    let key = test.keyspace.hasher.key(b"s");
    let digest = of_value(test.keyspace.databases[0].get(&key));
    assert_eq!(hex(&digest), "509010a5d66f050e494b0a4828ba0a5c7b4a681b");
    assert_eq!(
        hex(&partial(&test.keyspace, |_| true).0.finish()),
        "4b9a82b44af19f58f48512c6cdf3903b7c8da931"
    );
    // Consumer groups do not affect the digest.
    test.run("XGROUP CREATE s g 0");
    let digest = of_value(test.keyspace.databases[0].get(&key));
    assert_eq!(hex(&digest), "509010a5d66f050e494b0a4828ba0a5c7b4a681b");
}

/// DEBUG DIGEST-VALUE of a small and of a large sorted set equals that of redis-server 7.0.15.
#[test]
fn sorted_set_digest_matches_redis() {
    let mut test = TestKeyspace::default();
    test.run("ZADD z 1 a 2.5 b 0.1 c -inf d 1e20 7");
    let key = test.keyspace.hasher.key(b"z");
    let digest = of_value(test.keyspace.databases[0].get(&key));
    assert_eq!(hex(&digest), "65b3255cacf86c81d4486c669bf7eaa3b4cb325f");
    for number in 0..200 {
        test.run(&format!("ZADD z {} member:{number}", f64::from(number) / 4.0));
    }
    let digest = of_value(test.keyspace.databases[0].get(&key));
    assert_eq!(hex(&digest), "c600bdc283bdab705efc43242e51db29e47486b5");
}
