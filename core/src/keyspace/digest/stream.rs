//! The digest of a stream: its entries in order. Consumer groups are ignored, as in Redis.

use ringfort_collections::Stream;
use ringfort_collections::stream::StreamId;

use super::{Digest, mix};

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
