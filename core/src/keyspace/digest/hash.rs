//! The digest of a hash: the XOR of its fields' digests, because field order does not matter.

use ringfort_store::Value;
use ringfort_store::values::hash::HashView;

use super::{Digest, mix, xor};

/// Mixes a hash value into the digest. As in Redis 7.4 and later, the digest reflects whether a
/// field has a TTL.
pub(super) fn mix_fields(digest: &mut Digest, value: Value) {
    let Some(hash) = HashView::whole(value) else { return };
    hash.for_each(|name, found| {
        let mut field = Digest::default();
        name.with_bytes(|name| mix(&mut field, name));
        found.value.with_bytes(|value| mix(&mut field, value));
        if found.expire_at.is_some() {
            xor(&mut field, &super::sha1(b"!!hexpire!!"));
        }
        xor(digest, &super::sha1(&field));
    });
}
