//! The digest of a list: its elements in order.

use ringfort_store::Value;
use ringfort_store::values::list::ListRef;

use super::{Digest, mix};

/// Mixes the elements of `value`, which must be a list, into the digest.
pub(super) fn mix_elements(digest: &mut Digest, value: Value) {
    for element in ListRef::of(value).iter() {
        element.with_bytes(|text| mix(digest, text));
    }
}
