//! The digest of a sorted set: the XOR of its members' digests. Each member is mixed with its
//! score, formatted with 17 significant digits.

use ringfort_resp::text::printf;
use ringfort_store::Value;
use ringfort_store::values::sorted_set::SortedSetView;

use super::{Digest, mix, sha1, xor};

/// Mixes the members and scores of `value`, which must be a sorted set, into the digest.
pub(super) fn mix_members(digest: &mut Digest, value: Value) {
    let view = SortedSetView::of(value);
    view.walk(0..view.len(), false, |member, score| {
        let mut element = Digest::default();
        member.with_bytes(|member| mix(&mut element, member));
        mix(&mut element, significant_digits(score).as_bytes());
        xor(digest, &sha1(&element));
    });
}

/// Formats a score like C's `%.17g`.
fn significant_digits(score: f64) -> String {
    printf::general(score, 17)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn score_formatting_matches_printf() {
        for (score, text) in [
            (0.1, "0.10000000000000001"),
            (-0.0, "-0"),
            (3.0, "3"),
            (1e20, "1e+20"),
            (1.5e-7, "1.4999999999999999e-07"),
            (1e-5, "1.0000000000000001e-05"),
            (0.0001, "0.0001"),
            (1e16, "10000000000000000"),
            (123456789012345678.0, "1.2345678901234568e+17"),
            (-1234.5, "-1234.5"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::MAX, "1.7976931348623157e+308"),
        ] {
            assert_eq!(significant_digits(score), text);
        }
    }
}
