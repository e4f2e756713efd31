//! Takes replies apart.

use ringfort_resp::Value;

pub type Words = Vec<Vec<u8>>;

pub fn into_bytes(reply: Value) -> Vec<u8> {
    if let Value::Bulk(bytes) = reply { bytes } else { Vec::new() }
}

fn into_members(reply: Value) -> Vec<Value> {
    if let Value::Array(members) = reply { members } else { Vec::new() }
}

pub fn into_words(reply: Value) -> Words {
    into_members(reply).into_iter().map(into_bytes).collect()
}

/// Returns the next cursor and the elements of a reply to SCAN or one of its variants.
pub fn into_page(reply: Value) -> (Vec<u8>, Words) {
    let mut members = into_members(reply).into_iter();
    (
        members.next().map(into_bytes).unwrap_or_default(),
        members.next().map(into_words).unwrap_or_default(),
    )
}
