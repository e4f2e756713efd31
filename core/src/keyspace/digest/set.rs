//! The digest of a set: the XOR of its members' hashes, so their order does not matter.

use ringfort_store::Value;
use ringfort_store::values::set::SetView;

use super::{Digest, sha1, xor};

/// Mixes the members of `value`, which must be a set, into the digest.
pub(super) fn mix_members(digest: &mut Digest, value: Value) {
    SetView::of(value).for_each(|member| member.with_bytes(|member| xor(digest, &sha1(member))));
}
