//! Key patterns, precompiled because they are matched on every command of a restricted user.
//!
//! Nearly all patterns are a prefix followed by `*`. Comparing the first eight bytes of a key as
//! one integer rejects most patterns and fully decides short ones.

use ringfort_collections::key::same_bytes;
use ringfort_commands::table::spec::KeyFlags;
use ringfort_resp::text::glob::{self, Case};

use super::rule::{RuleErrorKind, is_one_word};

pub(super) const READ: KeyFlags = KeyFlags::ACCESS;
const WRITE: KeyFlags = KeyFlags::of("update insert delete");
const HEAD_BYTES: usize = size_of::<u64>();

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyPattern {
    /// The literal prefix of an ACL key pattern, up to eight bytes, as an integer. `mask` selects
    /// the bits of a key's first eight bytes that must equal it.
    head: u64,
    mask: u64,
    /// The kinds of key access (read or write) that this ACL key pattern does not grant.
    forbidden: KeyFlags,
    rest: RemainingMatch,
    pub text: Box<[u8]>,
}

/// The comparison that remains after the first eight bytes of a key match an ACL key pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RemainingMatch {
    Nothing,
    /// The ACL key pattern has no wildcard, so the whole key must equal it.
    All,
    /// The ACL key pattern's only wildcard is a `*` at this index, so a key must start and end with
    /// the text around it.
    AroundStar(usize),
    Glob,
}

impl KeyPattern {
    /// Parses an ACL key pattern rule, which starts with `~` or `%`.
    pub fn parse(rule: &[u8]) -> Result<KeyPattern, RuleErrorKind> {
        let mut parts = rule.splitn(2, |byte| *byte == b'~');
        let (letters, text) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        let forbidden = match &letters.to_ascii_uppercase()[..] {
            _ if !is_one_word(text) => return Err(RuleErrorKind::Syntax),
            b"" | b"%RW" | b"%WR" => KeyFlags::empty(),
            b"%R" => WRITE,
            b"%W" => READ,
            _ => return Err(RuleErrorKind::Syntax),
        };
        let is_plain = |byte: &u8| !b"*?[\\".contains(byte);
        let plain = text.iter().take_while(|byte| is_plain(byte)).count();
        let rest = match (plain, &text[plain..]) {
            // A shorter key cannot match: its head is padded with zeros, and patterns contain none.
            (1..=HEAD_BYTES, b"*") => RemainingMatch::Nothing,
            (_, b"") => RemainingMatch::All,
            (_, [b'*', end @ ..]) if text.len() > 1 && end.iter().all(is_plain) => {
                RemainingMatch::AroundStar(plain)
            }
            _ => RemainingMatch::Glob,
        };
        let mask = head_of(&[0xff; HEAD_BYTES][..plain.min(HEAD_BYTES)]);
        Ok(KeyPattern { head: head_of(text) & mask, mask, forbidden, rest, text: text.into() })
    }

    /// Adds the read or write access that the ACL key pattern `other` grants to this one, which has
    /// the same pattern text.
    pub fn widen(&mut self, other: &KeyPattern) {
        self.forbidden &= other.forbidden;
    }

    pub fn rule(&self) -> Vec<u8> {
        let sign: &[u8] = match self.forbidden {
            WRITE => b"%R~",
            READ => b"%W~",
            // `~*` would be parsed as `allkeys`, after which further patterns are rejected.
            _ if glob::is_everything(&self.text) => b"%RW~",
            _ => b"~",
        };
        [sign, &self.text].concat()
    }

    pub fn allows_all(&self, access_flags: KeyFlags) -> bool {
        glob::is_everything(&self.text) && !self.forbidden.intersects(access_flags)
    }

    /// Whether the pattern grants this access to all keys that start with `prefix`.
    pub fn allows_prefix(&self, prefix: &[u8], access_flags: KeyFlags) -> bool {
        // A pattern that ends with a wildcard also matches anything after one of its matches.
        let last = |byte| self.text.iter().rposition(|it| *it == byte);
        let is_open = self.text.ends_with(b"*")
            && !self.text.ends_with(b"\\*")
            && (last(b'[').is_none() || last(b'\\').is_none() && last(b'[') < last(b']'));
        self.allows_all(access_flags)
            || is_open
                && !self.forbidden.intersects(access_flags)
                && glob::matches(&self.text, prefix, Case::Sensitive)
    }

    pub fn covers_reads_of(&self, other: &KeyPattern) -> bool {
        self.text == other.text
            && (!self.forbidden.intersects(READ) || other.forbidden.intersects(READ))
    }

    #[inline(never)]
    fn matches_rest(&self, key: &[u8]) -> bool {
        match self.rest {
            RemainingMatch::Glob => glob::matches(&self.text, key, Case::Sensitive),
            RemainingMatch::Nothing => true,
            RemainingMatch::All => same_bytes(key, &self.text),
            RemainingMatch::AroundStar(at) => {
                let (begin, end) = (&self.text[..at], &self.text[at + 1..]);
                key.len() + 1 >= self.text.len()
                    && (at <= HEAD_BYTES || same_bytes(&key[..at], begin))
                    && (end.is_empty() || same_bytes(&key[key.len() - end.len()..], end))
            }
        }
    }
}

/// Whether any of the ACL key `patterns` matches `key` and by itself grants all the access in
/// `access_flags`.
#[inline(always)]
pub(super) fn allow(patterns: &[KeyPattern], key: &[u8], access_flags: KeyFlags) -> bool {
    let head = head_of(key);
    patterns.iter().any(|it| {
        head & it.mask == it.head
            && !it.forbidden.intersects(access_flags)
            && (matches!(it.rest, RemainingMatch::Nothing) || it.matches_rest(key))
    })
}

/// Returns the first eight bytes as a little-endian integer, padded with zeros.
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
        fn compiled_pattern_agrees_with_glob_matching(text in r"a{0,10}[ab*?\[\]\\]{0,2}\*?[ab]{0,2}", key in r"a{0,11}[ab*\x00]{0,3}") {
            let pattern = KeyPattern::parse(format!("~{text}").as_bytes()).unwrap();
            let expected = glob::matches(text.as_bytes(), key.as_bytes(), Case::Sensitive);
            prop_assert_eq!(allow(&[pattern], key.as_bytes(), READ), expected);
        }
    }
}
