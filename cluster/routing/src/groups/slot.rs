//! Maps keys to the 1,024 slots that groups share.
//!
//! Matches the behaviour of Codis 3.2, so that data written through its proxies is found.

use std::fmt;

pub const SLOTS: u16 = 1024;

/// One of the 1,024 ([`SLOTS`]) hash slots that a proxy spreads over its backend groups. Not a
/// Redis Cluster slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot(u16);

impl Slot {
    pub fn new(number: u16) -> Option<Slot> {
        (number < SLOTS).then_some(Slot(number))
    }

    /// Returns the proxy slot of a key: its CRC-32 modulo 1,024. Hashes the text between the first
    /// `{` and the next `}` if the key has both, otherwise the whole key. Unlike in Redis Cluster,
    /// an empty tag is hashed as the empty string.
    pub fn of(key: &[u8]) -> Slot {
        Slot((crc32fast::hash(tag(key)) % u32::from(SLOTS)) as u16)
    }

    pub fn number(self) -> u16 {
        self.0
    }

    pub fn index(self) -> usize {
        usize::from(self.0)
    }

    pub fn all() -> impl Iterator<Item = Slot> {
        (0..SLOTS).map(Slot)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

fn tag(key: &[u8]) -> &[u8] {
    let behind = memchr::memchr(b'{', key).map(|open| &key[open + 1..]);
    behind.and_then(|rest| Some(&rest[..memchr::memchr(b'}', rest)?])).unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(key: &str, same_as: &str) {
        assert_eq!(Slot::of(key.as_bytes()), Slot::of(same_as.as_bytes()), "{key}");
    }

    #[test]
    fn key_without_a_tag_is_hashed_whole() {
        // The check value of CRC-32/ISO-HDLC is 0xcbf43926.
        assert_eq!(Slot::of(b"123456789").number(), (0xcbf4_3926_u32 % 1024) as u16);
        assert_ne!(Slot::of(b"a{b"), Slot::of(b"b"));
    }

    #[test]
    fn only_the_tag_is_hashed_even_if_empty() {
        check("{user1}.name", "user1");
        check("x{user1}{user2}", "user1");
        check("x}{user1}", "user1");
        check("x{{user1}}", "{user1");
        check("{}anything", "");
    }
}
