//! Strings as bit arrays: SETBIT, GETBIT, BITCOUNT and BITPOS. Bit 0 is the most significant bit of
//! the first byte.

use std::ops::Range;

use ringfort_collections::simd::{count_ones, find_other_byte};
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number::{integer, parse_integer};
use ringfort_store::StringValue;

use super::string_ranges::{included, inclusive_range_clamped};
use crate::cost;
use crate::handlers::context::Cx;

/// How many times faster scanning a string is than copying it.
const SCANS_PER_COPY: usize = 4;

const BIT_OFFSET: Error = Error::state("ERR bit offset is not an integer or out of range");
const BIT_VALUE: Error = Error::new("ERR bit is not an integer or out of range");

/// Implements `SETBIT key offset value`.
pub fn setbit(cx: &mut Cx, args: &Args) -> CommandResult {
    let offset = parse_integer(args.at(2)).ok_or(BIT_OFFSET)?;
    let offset = bit_offset(offset, cx.keys.string_bytes_max())?;
    let on = match args.at(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(BIT_VALUE),
    };
    let key = cx.keys.key(args.at(1));
    let (byte, mask) = ((offset >> 3) as usize, 0x80u8 >> (offset & 7));
    let old_len = cx.keys.write_string(&key)?.map(|old| old.len());
    let len = old_len.unwrap_or(0).max(byte + 1);
    super::check_resize(&mut cx.keys, &key, len, 0)?;
    let target = &mut cx.keys.string_mut(&key, len)[byte];
    let was_on = *target & mask != 0;
    *target = if on { *target | mask } else { *target & !mask };
    if was_on != on || old_len != Some(len) {
        cx.keys.changed(&key, EventClasses::STRING, "setbit");
        cx.keys.propagate_verbatim(args);
    }
    cx.reply.int(was_on.into());
    Ok(())
}

/// Implements `GETBIT key offset`.
pub fn getbit(cx: &mut Cx, args: &Args) -> CommandResult {
    let offset = parse_integer(args.at(2)).ok_or(BIT_OFFSET)?;
    let offset = bit_offset(offset, cx.keys.string_bytes_max())?;
    let key = cx.keys.key(args.at(1));
    let value = cx.keys.read_string(&key)?;
    let byte = value
        .and_then(|value| value.with_bytes(|bytes| bytes.get((offset >> 3) as usize).copied()));
    cx.reply.int((byte.unwrap_or(0) >> (7 - (offset & 7)) & 1).into());
    Ok(())
}

/// Validates a bit offset: it must be non-negative and within the maximum string size.
pub(super) fn bit_offset(offset: i64, string_bytes_max: usize) -> Result<u64, Error> {
    match u64::try_from(offset) {
        Ok(offset) if offset >> 3 < string_bytes_max as u64 => Ok(offset),
        _ => Err(BIT_OFFSET),
    }
}

/// Parses the optional range unit of BITCOUNT or BITPOS. Returns `true` for `BIT`, and `false` for
/// `BYTE`, the default.
fn counts_bits(word: Option<&[u8]>) -> Result<bool, Error> {
    match word {
        None => Ok(false),
        Some(word) if word.eq_ignore_ascii_case(b"BYTE") => Ok(false),
        Some(word) if word.eq_ignore_ascii_case(b"BIT") => Ok(true),
        Some(_) => Err(Error::SYNTAX),
    }
}

/// Implements `BITCOUNT key [start [end [BYTE | BIT]]]`.
pub fn bitcount(cx: &mut Cx, args: &Args) -> CommandResult {
    let range = match args.len() {
        2 => None,
        3..=5 => {
            let (start, end) = (integer(args.at(2))?, args.get(3).map_or(Ok(-1), integer)?);
            Some((start, end, counts_bits(args.get(4))?))
        }
        _ => return Err(Error::SYNTAX),
    };
    let key = cx.keys.key(args.at(1));
    let value = cx.keys.read_string(&key)?.unwrap_or(StringValue::Bytes(b""));
    let (start, end, by_bits) = range.unwrap_or((0, -1, false));
    let range = included(start, end, value.len() * if by_bits { 8 } else { 1 });
    cost::check_bytes(range.len() / if by_bits { 8 * SCANS_PER_COPY } else { SCANS_PER_COPY })?;
    let count = value.with_bytes(|bytes| match by_bits {
        true => count_ones_between(bytes, range),
        false => count_ones(&bytes[range]),
    });
    cx.reply.int(count as i64);
    Ok(())
}

/// Implements `BITPOS key bit [start [end [BYTE | BIT]]]`.
pub fn bitpos(cx: &mut Cx, args: &Args) -> CommandResult {
    let wanted = match integer(args.at(2))? {
        0 => false,
        1 => true,
        _ => return Err(Error::new("ERR The bit argument must be 1 or 0.")),
    };
    if args.len() > 6 {
        return Err(Error::SYNTAX);
    }
    let start = args.get(3).map_or(Ok(0), integer)?;
    let by_bits = counts_bits(args.get(5))?;
    let end = args.get(4).map_or(Ok(i64::MAX), integer)?;
    let key = cx.keys.key(args.at(1));
    let Some(value) = cx.keys.read_string(&key)? else {
        // A missing key is treated as an infinite run of zero bits.
        cx.reply.int(if wanted { -1 } else { 0 });
        return Ok(());
    };
    let position = value.with_bytes(|bytes| {
        let bits = bytes.len() * 8;
        let range = if by_bits {
            inclusive_range_clamped(start, end, bits)
        } else {
            let range = inclusive_range_clamped(start, end, bytes.len());
            range.start * 8..range.end * 8
        };
        if range.is_empty() {
            // This also covers an empty string without an explicit range.
            return Ok(None);
        }
        // The search is long only if the bit is not in the part that takes a short time.
        let short_bits = cost::bytes_max().saturating_mul(8 * SCANS_PER_COPY);
        let near = range.start..range.end.min(range.start.saturating_add(short_bits));
        let found = find_bit(bytes, near.clone(), wanted);
        if found.is_none() && near != range {
            return Err(cost::LONG);
        }
        // Without an explicit end, the string is treated as padded with zero bits.
        let endless = !wanted && args.len() < 5;
        Ok(found.or(endless.then_some(bits)))
    })?;
    cx.reply.int(position.map_or(-1, |position| position as i64));
    Ok(())
}

/// Counts the set bits in the bit range `bits`.
fn count_ones_between(bytes: &[u8], bits: Range<usize>) -> usize {
    if bits.is_empty() {
        return 0;
    }
    let (first, last) = (bits.start / 8, (bits.end - 1) / 8);
    let before = bytes[first] & !(0xff >> (bits.start % 8));
    let behind = bytes[last] & (0x7f >> ((bits.end - 1) % 8));
    count_ones(&bytes[first..=last]) - (before.count_ones() + behind.count_ones()) as usize
}

/// Returns the position of the first bit equal to `wanted` in the non-empty bit range `bits`.
fn find_bit(bytes: &[u8], bits: Range<usize>, wanted: bool) -> Option<usize> {
    // XOR with `flip` turns the wanted bits into ones.
    let flip = if wanted { 0 } else { 0xff };
    let (first, last) = (bits.start / 8, (bits.end - 1) / 8);
    let place = |byte: usize, ones: u8| byte * 8 + ones.leading_zeros() as usize;
    let beginning = (bytes[first] ^ flip) & (0xff >> (bits.start % 8));
    let found = if beginning != 0 {
        place(first, beginning)
    } else {
        let from = first + 1;
        let rest = bytes.get(from..=last)?;
        let byte = from + find_other_byte(rest, flip)?;
        place(byte, bytes[byte] ^ flip)
    };
    (found < bits.end).then_some(found)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::TestKeyspace;

    const BAD_OFFSET: &str = "-ERR bit offset is not an integer or out of range";
    const BAD_BIT: &str = "-ERR bit is not an integer or out of range";

    #[test]
    fn setbit_and_getbit_round_trip() {
        TestKeyspace::default().check(&[
            ("GETBIT k 7", "0"),
            ("SETBIT k 7 1", "0"),
            ("SETBIT k 7 1", "1"),
            ("GETBIT k 7", "1"),
            ("GETBIT k 4294967295", "0"),
            ("GET k", r#""\x01""#),
            ("SETBIT k 7 0", "1"),
            ("SETBIT k 16 0", "0"),
            ("GET k", r#""\x00\x00\x00""#),
            ("SET n 1", "OK"),
            ("GETBIT n 3", "1"),
            ("SETBIT n 6 1", "0"),
            ("GET n", "\"3\""),
        ]);
    }

    #[test]
    fn bit_values_and_offsets_are_validated() {
        TestKeyspace::default().check(&[
            ("SETBIT k -1 1", BAD_OFFSET),
            ("SETBIT k x 1", BAD_OFFSET),
            ("SETBIT k 4294967296 1", BAD_OFFSET),
            ("GETBIT k 4294967296", BAD_OFFSET),
            ("SETBIT k 0 2", BAD_BIT),
            ("SETBIT k 0 x", BAD_BIT),
            ("BITPOS k 2", "-ERR The bit argument must be 1 or 0."),
            ("BITPOS k x", "-ERR value is not an integer or out of range"),
        ]);
    }

    #[test]
    fn bits_are_counted_in_ranges() {
        TestKeyspace::default().check(&[
            ("SET k foobar", "OK"),
            ("BITCOUNT k", "26"),
            ("BITCOUNT k 0 0", "4"),
            ("BITCOUNT k 1 1", "6"),
            ("BITCOUNT k 1 1 BYTE", "6"),
            ("BITCOUNT k 5 30 BIT", "17"),
            ("BITCOUNT k -1 -3", "0"),
            ("BITCOUNT k -1 -3 FOO", "-ERR syntax error"),
            ("BITCOUNT k 0 -1 FOO", "-ERR syntax error"),
            ("BITCOUNT k 0 1 BIT BIT", "-ERR syntax error"),
            ("BITCOUNT k 0 x", "-ERR value is not an integer or out of range"),
            ("BITCOUNT none 0 x", "-ERR value is not an integer or out of range"),
            ("BITCOUNT none 0", "0"),
        ]);
    }

    #[test]
    fn bits_are_found_in_ranges() {
        TestKeyspace::default().check(&[
            (r#"SET k "\xff\xf0\x00""#, "OK"),
            ("BITPOS k 0", "12"),
            ("BITPOS k 1", "0"),
            ("BITPOS k 1 2", "-1"),
            ("BITPOS k 0 0 0", "-1"),
            ("BITPOS k 0 7 15 BIT", "12"),
            ("BITPOS k 0 7 11 BIT", "-1"),
            ("BITPOS k 1 12 -1 BIT", "-1"),
            ("BITPOS k 0 5", "-1"),
            (r#"SET k "\xff\xff""#, "OK"),
            ("BITPOS k 0", "16"),
            ("BITPOS k 0 1", "16"),
            ("BITPOS k 0 0 -1", "-1"),
            ("BITPOS k 0 0 -1 FOO", "-ERR syntax error"),
            ("BITPOS k 0 0 -1 BIT x", "-ERR syntax error"),
            ("BITPOS none 0", "0"),
            ("BITPOS none 1", "-1"),
            ("BITPOS none 1 x", "-ERR value is not an integer or out of range"),
            ("SET e \"\"", "OK"),
            ("BITPOS e 0", "-1"),
        ]);
    }

    #[test]
    fn setting_a_bit_to_its_current_value_is_not_a_change() {
        let mut test = TestKeyspace::default();
        test.check_propagated("SETBIT k 9 0", &["SETBIT k 9 0"]);
        test.check_propagated("SETBIT k 9 0", &[]);
        test.check_propagated("SETBIT k 9 1", &["SETBIT k 9 1"]);
        let mut test = TestKeyspace::with_events("KEAn");
        test.check_events("SETBIT k 9 0", &["new k", "setbit k"]);
        test.check_events("SETBIT k 9 0", &[]);
        test.check_events("SETBIT k 9 1", &["setbit k"]);
    }

    proptest! {
        #[test]
        fn count_and_find_match_a_naive_scan(
            pattern in prop::collection::vec(prop::sample::select(vec![0u8, 0xff, 0x10, 0xef]), 1..60),
            repeat in 1usize..4,
            start in 0usize..2000,
            len in 1usize..2000,
            wanted: bool,
        ) {
            let bytes: Vec<u8> = pattern.iter().flat_map(|byte| vec![*byte; repeat]).collect();
            let start = start % (bytes.len() * 8);
            let end = (start + len).min(bytes.len() * 8);
            let bit = |at: usize| bytes[at / 8] >> (7 - at % 8) & 1 == 1;
            let count = (start..end).filter(|at| bit(*at)).count();
            prop_assert_eq!(count_ones_between(&bytes, start..end), count);
            let found = (start..end).find(|at| bit(*at) == wanted);
            prop_assert_eq!(find_bit(&bytes, start..end, wanted), found);
        }
    }
}
