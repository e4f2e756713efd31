//! A pattern of keys, made ready to be tried on every command of its user.
//!
//! Nearly all are a prefix and a star. So the first eight bytes of a key, as one number, rule most patterns out, and settle short ones.

use super::rule::{Fault, is_one_word};
use crate::command_table::spec::KeyFlags;
use crate::store::same_bytes;
use crate::text::glob::{self, Case};

pub(super) const READ: KeyFlags = KeyFlags::ACCESS;
const WRITE: KeyFlags = KeyFlags::of("update insert delete");
const HEAD_BYTES: usize = size_of::<u64>();

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyPattern {
    /// What a key begins with, and which bits of its head that is about.
    head: u64,
    mask: u64,
    /// What commands may not do to such keys.
    forbidden: KeyFlags,
    rest: Rest,
    pub text: Box<[u8]>,
}

/// What is left to compare when the head fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rest {
    Nothing,
    /// It has no wildcard.
    All,
    /// Its only wildcard is a star, which stands there.
    AroundStar(usize),
    Glob,
}

impl KeyPattern {
    /// Of a rule that begins with `~` or `%`.
    pub fn parse(rule: &[u8]) -> Result<KeyPattern, Fault> {
        let mut parts = rule.splitn(2, |byte| *byte == b'~');
        let (letters, text) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        let forbidden = match &letters.to_ascii_uppercase()[..] {
            _ if !is_one_word(text) => return Err(Fault::Syntax),
            b"" | b"%RW" | b"%WR" => KeyFlags::NONE,
            b"%R" => WRITE,
            b"%W" => READ,
            _ => return Err(Fault::Syntax),
        };
        let is_plain = |byte: &u8| !b"*?[\\".contains(byte);
        let plain = text.iter().take_while(|byte| is_plain(byte)).count();
        let rest = match (plain, &text[plain..]) {
            // A shorter key has zeros in its head, and no pattern has.
            (1..=HEAD_BYTES, b"*") => Rest::Nothing,
            (_, b"") => Rest::All,
            (_, [b'*', end @ ..]) if text.len() > 1 && end.iter().all(is_plain) => {
                Rest::AroundStar(plain)
            }
            _ => Rest::Glob,
        };
        let mask = head_of(&[0xff; HEAD_BYTES][..plain.min(HEAD_BYTES)]);
        Ok(KeyPattern { head: head_of(text) & mask, mask, forbidden, rest, text: text.into() })
    }

    /// The same pattern was given again.
    pub fn widen(&mut self, other: &KeyPattern) {
        self.forbidden.0 &= other.forbidden.0;
    }

    pub fn rule(&self) -> Vec<u8> {
        let sign: &[u8] = match self.forbidden {
            WRITE => b"%R~",
            READ => b"%W~",
            // `~*` would be read as `allkeys`, behind which no pattern may come.
            _ if glob::is_everything(&self.text) => b"%RW~",
            _ => b"~",
        };
        [sign, &self.text].concat()
    }

    pub fn allows_all(&self, deeds: KeyFlags) -> bool {
        glob::is_everything(&self.text) && !self.forbidden.has(deeds)
    }

    pub fn reads_all_that(&self, other: &KeyPattern) -> bool {
        self.text == other.text && (!self.forbidden.has(READ) || other.forbidden.has(READ))
    }

    #[inline(never)]
    fn matches_rest(&self, key: &[u8]) -> bool {
        match self.rest {
            Rest::Glob => glob::matches(&self.text, key, Case::Sensitive),
            Rest::Nothing => true,
            Rest::All => same_bytes(key, &self.text),
            Rest::AroundStar(at) => {
                let (begin, end) = (&self.text[..at], &self.text[at + 1..]);
                key.len() + 1 >= self.text.len()
                    && (at <= HEAD_BYTES || same_bytes(&key[..at], begin))
                    && (end.is_empty() || same_bytes(&key[key.len() - end.len()..], end))
            }
        }
    }
}

/// Whether one of the patterns allows all of `deeds` on the key.
#[inline(always)]
pub(super) fn allow(patterns: &[KeyPattern], key: &[u8], deeds: KeyFlags) -> bool {
    let head = head_of(key);
    patterns.iter().any(|it| {
        head & it.mask == it.head
            && !it.forbidden.has(deeds)
            && (matches!(it.rest, Rest::Nothing) || it.matches_rest(key))
    })
}

/// The first eight bytes, the first one lowest; zeros for those that are missing.
#[inline]
fn head_of(text: &[u8]) -> u64 {
    match text.first_chunk() {
        Some(head) => u64::from_le_bytes(*head),
        None => text.iter().rev().fold(0, |head, byte| head << 8 | u64::from(*byte)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5000))]

        #[test]
        fn a_pattern_matches_what_its_glob_matches(text in r"a{0,10}[ab*?\[\]\\]{0,2}\*?[ab]{0,2}", key in r"a{0,11}[ab*\x00]{0,3}") {
            let pattern = KeyPattern::parse(format!("~{text}").as_bytes()).unwrap();
            let expected = glob::matches(text.as_bytes(), key.as_bytes(), Case::Sensitive);
            prop_assert_eq!(allow(&[pattern], key.as_bytes(), READ), expected);
        }
    }
}
