//! The commands on parts of strings: GETRANGE, SETRANGE and APPEND.

use std::ops::Range;

use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number::integer;
use ringfort_store::Expiry;

use super::check_resize;
use crate::cost;
use crate::handlers::context::Cx;

/// Implements `GETRANGE key start end` and its old name, SUBSTR. Both offsets are inclusive, and
/// negative offsets count from the end.
pub fn getrange(cx: &mut Cx, args: &Args) -> CommandResult {
    let (start, end) = (integer(args.at(2))?, integer(args.at(3))?);
    let key = cx.keys.key(args.at(1));
    match cx.keys.read_string(&key)? {
        None => cx.reply.bulk(b""),
        Some(value) => {
            let range = included(start, end, value.len());
            cost::check_bytes(range.len())?;
            value.with_bytes(|bytes| cx.reply.bulk(&bytes[range]));
        }
    }
    Ok(())
}

/// Converts the inclusive `start` and `end` to an index range clamped to `len`. Negative values
/// count from the end. An empty range is returned as `0..0`.
pub(super) fn included(start: i64, end: i64, len: usize) -> Range<usize> {
    // Check for reversed negative bounds first, because clamping both to 0 would select one
    // element.
    let is_reversed = start < 0 && end < 0 && start > end;
    if is_reversed { 0..0 } else { inclusive_range_clamped(start, end, len) }
}

/// Converts the inclusive `start` and `end` to an index range clamped to `len`, with negative
/// values counting from the end. Unlike with [`included`], reversed bounds that both clamp to index
/// 0 select the first element.
pub(super) fn inclusive_range_clamped(start: i64, end: i64, len: usize) -> Range<usize> {
    let from_end = |index: i64| {
        let index = if index < 0 { index.saturating_add(len as i64) } else { index };
        index.max(0) as usize
    };
    let (start, end) = (from_end(start), from_end(end).saturating_add(1).min(len));
    if start >= end { 0..0 } else { start..end }
}

/// Implements `SETRANGE key offset value`.
pub fn setrange(cx: &mut Cx, args: &Args) -> CommandResult {
    let offset = integer(args.at(2))?;
    let offset = usize::try_from(offset).map_err(|_| Error::new("ERR offset is out of range"))?;
    let value = args.at(3);
    let key = cx.keys.key(args.at(1));
    let old_len = cx.keys.write_string(&key)?.map_or(0, |old| old.len());
    if value.is_empty() {
        cx.reply.int(old_len as i64);
        return Ok(());
    }
    check_length(cx, offset, value.len())?;
    let end = offset + value.len();
    let len = old_len.max(end);
    check_resize(&mut cx.keys, &key, len, args.bytes())?;
    cx.keys.string_mut(&key, len)[offset..end].copy_from_slice(value);
    cx.keys.changed(&key, EventClasses::STRING, "setrange");
    cx.keys.propagate_verbatim(args);
    cx.reply.int(len as i64);
    Ok(())
}

/// Implements `APPEND key value`.
pub fn append(cx: &mut Cx, args: &Args) -> CommandResult {
    let value = args.at(2);
    let key = cx.keys.key(args.at(1));
    let len = match cx.keys.write_string(&key)?.map(|old| old.len()) {
        None => {
            cx.keys.set(&key, value, Expiry::Clear);
            value.len()
        }
        Some(old_len) => {
            check_length(cx, old_len, value.len())?;
            let len = old_len + value.len();
            check_resize(&mut cx.keys, &key, len, args.bytes())?;
            cx.keys.string_mut(&key, len)[old_len..].copy_from_slice(value);
            len
        }
    };
    cx.keys.changed(&key, EventClasses::STRING, "append");
    cx.keys.propagate_verbatim(args);
    cx.reply.int(len as i64);
    Ok(())
}

/// Checks that a string of `len + more` bytes is within the size limit.
fn check_length(cx: &Cx, len: usize, more: usize) -> CommandResult {
    match len.checked_add(more) {
        Some(sum) if sum <= cx.keys.string_bytes_max() => Ok(()),
        _ => Err(Error::STRING_TOO_LONG),
    }
}

#[cfg(test)]
mod tests {
    use ringfort_core::keyspace::keys::Caller;

    use crate::testing::TestKeyspace;

    const TOO_LONG: &str = "-ERR string exceeds maximum allowed size (proto-max-bulk-len)";

    #[test]
    fn ranges_count_from_both_ends() {
        let mut test = TestKeyspace::default();
        test.check(&[("SET k abcdef", "OK"), ("SET n 12345", "OK")]);
        for (range, part) in [
            ("0 2", "abc"),
            ("-3 -1", "def"),
            ("0 -1", "abcdef"),
            ("4 100", "ef"),
            ("6 7", ""),
            ("3 2", ""),
            ("-1 -3", ""),
            ("0 -100", "a"),
            ("-100 1", "ab"),
            ("-9223372036854775808 9223372036854775807", "abcdef"),
        ] {
            test.check(&[(&format!("GETRANGE k {range}"), &format!("\"{part}\""))]);
        }
        test.check(&[
            ("SUBSTR n 1 2", "\"23\""),
            ("GETRANGE none 0 -1", "\"\""),
            ("GETRANGE none 0 x", "-ERR value is not an integer or out of range"),
        ]);
    }

    #[test]
    fn setrange_pads_with_zeros() {
        TestKeyspace::default().check(&[
            ("SETRANGE k 3 ab", "5"),
            ("GET k", r#""\x00\x00\x00ab""#),
            ("SETRANGE k 0 xyz", "5"),
            ("SETRANGE k 1 _", "5"),
            ("GET k", "\"x_zab\""),
            ("SETRANGE k 9 \"\"", "5"),
            ("SETRANGE none 9 \"\"", "0"),
            ("GET none", "nil"),
            ("SETRANGE k -1 x", "-ERR offset is out of range"),
            ("SETRANGE k x x", "-ERR value is not an integer or out of range"),
            ("SET n 1234", "OK"),
            ("SETRANGE n 1 9", "4"),
            ("GET n", "\"1934\""),
        ]);
    }

    #[test]
    fn append_creates_and_grows() {
        TestKeyspace::default().check(&[
            ("APPEND k 12", "2"),
            ("APPEND k 34", "4"),
            ("GET k", "\"1234\""),
            ("APPEND k \"\"", "4"),
            ("APPEND none \"\"", "0"),
            ("GET none", "\"\""),
        ]);
    }

    #[test]
    fn strings_stay_within_their_limit() {
        let mut test = TestKeyspace::default();
        test.keyspace.settings.string_bytes_max = 5;
        test.check(&[
            ("SETRANGE k 3 ab", "5"),
            ("SETRANGE k 4 ab", TOO_LONG),
            ("SETRANGE k 9223372036854775807 ab", TOO_LONG),
            ("APPEND k x", TOO_LONG),
            ("SETBIT k 39 1", "0"),
            ("SETBIT k 40 1", "-ERR bit offset is not an integer or out of range"),
        ]);
        // Commands from the primary are exempt from the limit.
        test.caller = Caller { is_primary: true, ..Caller::default() };
        test.check(&[("APPEND k x", "6")]);
    }

    #[test]
    fn append_and_setrange_are_propagated_verbatim() {
        let mut test = TestKeyspace::default();
        test.check_propagated("APPEND k ab", &["APPEND k ab"]);
        test.check_propagated("SETRANGE k 1 x", &["SETRANGE k 1 x"]);
        test.check_propagated("SETRANGE k 1 \"\"", &[]);
        test.check_propagated("GETRANGE k 0 1", &[]);
    }

    #[test]
    fn events_name_the_command() {
        let mut test = TestKeyspace::with_events("KEAn");
        test.check_events("APPEND k ab", &["new k", "append k"]);
        test.check_events("APPEND k ab", &["append k"]);
        test.check_events("SETRANGE k 1 x", &["setrange k"]);
        test.check_events("SETRANGE n 1 x", &["new n", "setrange n"]);
        test.check_events("SETRANGE k 1 \"\"", &[]);
    }
}
