//! BITOP: bitwise operations on strings.

use ringfort_collections::simd::pairwise;
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_store::{Expiry, Key};

use crate::cost;
use crate::handlers::context::Cx;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// BITOP DIFF: the bits of the first source that no other source has.
    Diff,
    /// BITOP DIFF1: the bits of any other source that the first source lacks.
    Diff1,
    /// BITOP ANDOR: the bits of the first source that at least one other source has.
    AndOr,
    /// BITOP ONE: the bits that exactly one source has.
    One,
}

impl Operation {
    fn of_word(word: &[u8]) -> Option<Operation> {
        const WORDS: [(&[u8], Operation); 8] = [
            (b"AND", Operation::And),
            (b"OR", Operation::Or),
            (b"XOR", Operation::Xor),
            (b"NOT", Operation::Not),
            (b"DIFF", Operation::Diff),
            (b"DIFF1", Operation::Diff1),
            (b"ANDOR", Operation::AndOr),
            (b"ONE", Operation::One),
        ];
        WORDS.iter().find(|(known, _)| word.eq_ignore_ascii_case(known)).map(|(_, found)| *found)
    }
}

/// Implements `BITOP AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destination key [key …]`.
pub fn bitop(cx: &mut Cx, args: &Args) -> CommandResult {
    use Operation::*;
    let operation = Operation::of_word(args.at(1)).ok_or(Error::SYNTAX)?;
    if operation == Not && args.len() != 4 {
        return Err(Error::new("ERR BITOP NOT must be called with a single source key."));
    }
    if matches!(operation, Diff | Diff1 | AndOr) && args.len() == 4 {
        let name = String::from_utf8_lossy(args.at(1)).to_ascii_uppercase();
        let text = format!("ERR BITOP {name} must be called with at least two source keys.");
        return Err(Error::text(text));
    }
    let (mut result, mut mask, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (index, name) in args.from(3).iter().enumerate() {
        let key = cx.keys.key(name);
        let mut fold = |source: &[u8]| combine(&mut result, &mut mask, operation, source);
        let value = cx.keys.read_string(&key)?;
        bytes += value.map_or(0, |value| value.len());
        match value {
            // The remaining keys are only looked up.
            _ if cost::check_bytes(bytes).is_err() => {}
            None if index == 0 => {}
            None => fold(b""),
            Some(value) if index == 0 => result = value.to_vec(),
            Some(value) => value.with_bytes(fold),
        }
    }
    cost::check_bytes(bytes)?;
    finish(&mut result, &mut mask, operation);
    let target = cx.keys.key(args.at(2));
    let len = result.len();
    super::reserve_replacement(&mut cx.keys, &target, len)?;
    if len > 0 {
        set_raw(&mut cx.keys, &target, result);
        cx.keys.changed(&target, EventClasses::STRING, "set");
    } else if cx.keys.remove(&target) {
        cx.keys.changed(&target, EventClasses::GENERIC, "del");
    } else {
        cx.reply.int(0);
        return Ok(());
    }
    match operation {
        And | Or | Xor | Not => cx.keys.propagate_verbatim(args),
        Diff | Diff1 | AndOr | One => cx.keys.propagate_value(&target),
    }
    cx.reply.int(len as i64);
    Ok(())
}

/// Replaces the value at `key` with a string whose encoding is `raw`, even if it is short or a
/// number.
fn set_raw(keys: &mut Keys, key: &Key, bytes: Vec<u8>) {
    /// Any string of this length is `raw`, so it need not be zeroed first and then overwritten.
    const ALWAYS_RAW_BYTES: usize = 1024;
    if bytes.len() >= ALWAYS_RAW_BYTES {
        return keys.set_vec(key, bytes);
    }
    keys.set(key, b"", Expiry::Clear);
    keys.string_mut(key, bytes.len()).copy_from_slice(&bytes);
}

/// Folds one more source string into the running `result` of a BITOP; the shorter operand is padded
/// with zeros. For ONE, `mask` collects the bits seen twice. For DIFF, DIFF1 and ANDOR it collects
/// the union of the sources after the first, which stays in `result`.
fn combine(result: &mut Vec<u8>, mask: &mut Vec<u8>, operation: Operation, source: &[u8]) {
    use Operation::*;
    let shared = result.len().min(source.len());
    match operation {
        And => {
            pairwise(&mut result[..shared], source, |left, right| left & right);
            result[shared..].fill(0);
            result.resize(result.len().max(source.len()), 0);
        }
        Or => merge(result, source, |left, right| left | right),
        Xor => merge(result, source, |left, right| left ^ right),
        Diff | Diff1 | AndOr => merge(mask, source, |left, right| left | right),
        One => {
            mask.resize(mask.len().max(shared), 0);
            for ((twice, seen), new) in mask.iter_mut().zip(&*result).zip(source) {
                *twice |= seen & new;
            }
            merge(result, source, |left, right| left | right);
        }
        Not => {}
    }
}

/// Turns `result` into the final result of a BITOP, after [`combine`] has accumulated all sources
/// in `result` and `mask`.
fn finish(result: &mut Vec<u8>, mask: &mut Vec<u8>, operation: Operation) {
    use Operation::*;
    if matches!(operation, Diff | Diff1 | AndOr | One) {
        let len = result.len().max(mask.len());
        result.resize(len, 0);
        mask.resize(len, 0);
    }
    match operation {
        And | Or | Xor => {}
        Not => result.iter_mut().for_each(|byte| *byte = !*byte),
        Diff | One => pairwise(result, mask, |bits, mask| bits & !mask),
        Diff1 => pairwise(result, mask, |first, others| !first & others),
        AndOr => pairwise(result, mask, |first, others| first & others),
    }
}

/// Combines `source` into `result` byte by byte, like [`pairwise`], and appends the rest of a
/// longer `source`. The operation must have zero as its identity.
#[inline]
fn merge(result: &mut Vec<u8>, source: &[u8], operation: impl Fn(u8, u8) -> u8) {
    let shared = result.len().min(source.len());
    pairwise(result, source, operation);
    result.extend_from_slice(&source[shared..]);
}

#[cfg(test)]
mod tests {
    use crate::testing::TestKeyspace;

    fn example() -> TestKeyspace {
        let mut test = TestKeyspace::with_events("KEA");
        test.run(r#"MSET a "\x0f\xff\x55" b "\x3c\x0f" e """#);
        test
    }

    #[test]
    fn shorter_strings_are_zero_padded() {
        let mut test = example();
        for (line, result) in [
            ("AND k a b", r"\x0c\x0f\x00"),
            ("and k b a", r"\x0c\x0f\x00"),
            ("OR k a b", r"?\xffU"),
            ("OR k b a", r"?\xffU"),
            ("XOR k a b", r"3\xf0U"),
            ("XOR k b a a", r"<\x0f\x00"),
            ("NOT k a", r"\xf0\x00\xaa"),
            ("AND k a none", r"\x00\x00\x00"),
            ("AND k none a", r"\x00\x00\x00"),
            ("OR k none a", r"\x0f\xffU"),
            ("AND k a", r"\x0f\xffU"),
            ("DIFF k a b", r"\x03\xf0U"),
            ("DIFF k none a", r"\x00\x00\x00"),
            ("DIFF k b a none", r"0\x00\x00"),
            ("DIFF1 k a b", r"0\x00\x00"),
            ("DIFF1 k b none a", r"\x03\xf0U"),
            ("ANDOR k a none b", r"\x0c\x0f\x00"),
            ("ONE k a", r"\x0f\xffU"),
            ("ONE k b a", r"3\xf0U"),
            ("ONE k a b b", r"\x03\xf0U"),
            ("ONE k b a a a", r"0\x00\x00"),
        ] {
            test.check(&[(&format!("BITOP {line}"), "3"), ("GET k", &format!("\"{result}\""))]);
        }
        test.check(&[("BITOP OR b b a", "3"), ("GET b", r#""?\xffU""#)]);
    }

    #[test]
    fn the_result_is_raw_at_any_length() {
        let mut test = example();
        for len in [1, 1_023, 1_024, 100_000] {
            test.run(&format!("SET a {}", "1".repeat(len)));
            test.check(&[("BITOP OR k a a", &len.to_string()), ("OBJECT ENCODING k", r#""raw""#)]);
            assert_eq!(test.run("GET k"), test.run("GET a"));
        }
    }

    #[test]
    fn an_empty_result_removes_the_destination() {
        let mut test = example();
        test.check(&[("BITOP OR b none e", "0"), ("GET b", "nil")]);
        test.check_propagated("BITOP OR a none", &["BITOP OR a none"]);
        test.check_propagated("BITOP OR a none", &[]);
    }

    #[test]
    fn newer_operations_are_propagated_as_their_result() {
        let mut test = example();
        test.run("MSET x ac y ab");
        test.check_propagated("BITOP ANDOR k x y", &["SET k ab"]);
        test.check_propagated("BITOP DIFF k none e", &["DEL k"]);
        test.check_propagated("BITOP DIFF k none e", &[]);
    }

    #[test]
    fn the_result_does_not_expire() {
        let mut test = example();
        test.run("SET k v PX 10");
        test.run("BITOP NOT k a");
        test.now += 11;
        test.check(&[("STRLEN k", "3")]);
    }

    #[test]
    fn a_large_result_replaces_any_value_and_its_expiry() {
        let mut test = example();
        test.run("SETRANGE a 9999 x");
        test.run("RPUSH k element");
        test.run("PEXPIRE k 10");
        test.check_events("BITOP OR k b a", &["set k"]);
        test.check(&[("PTTL k", "-1"), ("STRLEN k", "10000"), ("PEXPIRE k 10", "1")]);
        test.now += 11;
        test.check_events("BITOP OR k b a", &["expired k", "set k"]);
    }

    #[test]
    fn invalid_operations_are_rejected() {
        example().check(&[
            ("BITOP FOO k a", "-ERR syntax error"),
            ("BITOP diff1 k a", "-ERR BITOP DIFF1 must be called with at least two source keys."),
            ("BITOP NOT k a b", "-ERR BITOP NOT must be called with a single source key."),
        ]);
    }

    #[test]
    fn destination_emits_a_set_or_del_event() {
        let mut test = example();
        test.check_events("BITOP AND k a b", &["set k"]);
        test.check_events("BITOP AND k none", &["del k"]);
        test.check_events("BITOP AND k none", &[]);
    }
}
