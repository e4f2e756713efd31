//! Node IDs: forty letters and digits, chosen once and never changed. All implementations generate
//! hexadecimal IDs, but Redis and Valkey accept any letters and digits, and so does this one.

use std::cmp::Ordering;
use std::fmt;

use ringfort_resp::text::number::hex;

/// The ID of a node. Shards, sentinels and slot migrations have IDs of the same form.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct NodeId([u8; 40]);

/// Orders IDs bytewise. The first eight bytes are compared as an integer, which nearly always
/// decides and avoids a 40-byte `memcmp` in node lookups.
impl Ord for NodeId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.head().cmp(&other.head()).then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for NodeId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl NodeId {
    /// The length of a cluster node ID, in bytes.
    pub const LENGTH: usize = 40;

    /// Parses an ID. Returns `None` unless `text` is exactly forty digits and lower-case letters.
    pub fn parse(text: &[u8]) -> Option<NodeId> {
        let id: [u8; 40] = text.try_into().ok()?;
        id.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'z')).then_some(NodeId(id))
    }

    /// Creates the ID that is `bytes` in hexadecimal.
    pub fn from_random(bytes: [u8; 20]) -> NodeId {
        NodeId::parse(hex(&bytes).as_bytes()).expect("forty hexadecimal digits")
    }

    #[inline]
    fn head(&self) -> u64 {
        u64::from_be_bytes(*self.0.first_chunk().expect("forty bytes"))
    }

    pub fn as_bytes(&self) -> &[u8; 40] {
        &self.0
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("letters and digits")
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.as_str())
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.as_str()[..8])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_ordered_bytewise() {
        let mut random = crate::random::Random::new(1);
        for _ in 0..100 {
            let one = random.id();
            let mut other = random.id();
            if random.below(2) == 0 {
                other.0[..8].copy_from_slice(&one.0[..8]);
            }
            assert_eq!(one.cmp(&other), one.as_bytes().cmp(other.as_bytes()));
        }
    }

    #[test]
    fn ids_are_forty_letters_and_digits() {
        let id = NodeId::from_random(std::array::from_fn(|at| at as u8 * 13));
        assert_eq!(NodeId::parse(id.as_bytes()), Some(id));
        assert_eq!(id.to_string().len(), 40);
        assert!(NodeId::parse(&[b'z'; 40]).is_some());
        for bad in [&b""[..], &[b'a'; 39], &[b'-'; 40], &[b'A'; 40], &[0; 40]] {
            assert_eq!(NodeId::parse(bad), None);
        }
    }
}
