//! The digest of a stream: its entries in order. Consumer groups are ignored, as in Redis.

use super::{Digest, mix};
use crate::collections::Stream;
use crate::collections::stream::StreamId;

/// Mixes the IDs, fields and values of a stream's entries into the digest.
pub(super) fn mix_entries(digest: &mut Digest, stream: &Stream) {
    for entry in stream.log.range(StreamId::MIN..=StreamId::MAX) {
        let StreamId { ms, seq } = entry.id;
        mix(digest, format!("{ms}.{seq}").as_bytes());
        for (field, value) in entry.fields() {
            field.with_bytes(|bytes| mix(digest, bytes));
            value.with_bytes(|bytes| mix(digest, bytes));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::testing::TestKeyspace;
    use crate::keyspace::digest::{hex, of_value, partial};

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
            hex(&partial(&test.keyspace, |_| true).finish()),
            "4b9a82b44af19f58f48512c6cdf3903b7c8da931"
        );
        // Consumer groups do not affect the digest.
        test.run("XGROUP CREATE s g 0");
        let digest = of_value(test.keyspace.databases[0].get(&key));
        assert_eq!(hex(&digest), "509010a5d66f050e494b0a4828ba0a5c7b4a681b");
    }
}
