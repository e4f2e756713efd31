//! The RDB encodings of sorted sets: a listpack for packed ones, otherwise members and scores in
//! descending order.
//!
//! Input is untrusted. Duplicate members, NaN scores and empty sorted sets are rejected, and
//! unordered input is sorted.
//!
//! Source: `src/rdb.c` of Redis 7.2.

use std::collections::HashSet;
use std::ops::Range;

use ringfort_collections::SortedSet;
use ringfort_collections::listpack::Element;
use ringfort_collections::sorted_set::SortedSetSnapshot;
use ringfort_collections::sorted_set::packed::{self, Packed};
use ringfort_collections::ziplist::Ziplist;
use ringfort_resp::text::number;

use super::decoder::{DuplicateElements, Repeat};
use super::input::{DecodeError, Input};
use super::length;
use super::slices::Slices;
use super::string;
use super::value::{DecodeContext, Format, type_byte};
use crate::values::sorted_set::{self, SortedSetView, collect};
use crate::{Collection, DropSome, Packing, Value};

/// The maximum number of sorted set members serialized in one incremental step. They are scattered
/// in memory, so each costs a cache miss.
const SLICE_PAIRS: usize = 512;

// The bytes that replace a score's length and digits in the legacy text format.
const SCORE_NAN: u8 = 0xfd;
const SCORE_INFINITY: u8 = 0xfe;
const SCORE_NEGATIVE_INFINITY: u8 = 0xff;

/// Returns the RDB type that [`write()`] uses for this sorted set.
pub fn type_byte(value: &Value, format: Format) -> u8 {
    match value {
        Value::Packed(..) if format.has_listpacks() => type_byte::ZSET_LISTPACK,
        _ => type_byte::ZSET_2,
    }
}

/// Appends a sorted set's RDB encoding to `out`, without the type byte.
pub fn write(out: &mut Vec<u8>, value: &Value, format: Format) {
    if let Value::Packed(_, packed) = value
        && format.has_listpacks()
    {
        return string::write(out, packed, format.compress);
    }
    let view = SortedSetView::of(*value);
    length::write(out, view.len() as u64);
    view.walk(0..view.len(), true, |member, score| write_pair(out, member, score, format));
}

fn write_pair(out: &mut Vec<u8>, member: Element, score: f64, format: Format) {
    string::write_element(out, member, format.compress);
    out.extend_from_slice(&score.to_le_bytes());
}

/// Serializes a snapshot of a large sorted set incrementally.
pub struct SortedSetSlices {
    set: SortedSetSnapshot,
    format: Format,
    /// The number of sorted set members serialized so far, or `None` before the member count is
    /// written.
    written: Option<usize>,
}

impl SortedSetSlices {
    pub fn new(set: SortedSetSnapshot, format: Format) -> SortedSetSlices {
        SortedSetSlices { set, format, written: None }
    }
}

impl DropSome for SortedSetSlices {
    fn drop_some(&mut self, budget: usize) -> bool {
        self.set.drop_some(budget)
    }
}

impl Slices for SortedSetSlices {
    fn write_some(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        let end = out.len() + bytes_max;
        let len = self.set.count();
        let mut written = self.written.unwrap_or_else(|| {
            length::write(out, len as u64);
            0
        });
        let rest = self.set.down_from(len - 1 - written).take(len - written);
        for (member, score) in rest.take(SLICE_PAIRS) {
            if out.len() >= end {
                break;
            }
            write_pair(out, Element::Bytes(member), score, self.format);
            written += 1;
        }
        self.written = Some(written);
        written == len
    }
}

/// A decoder for a sorted set in an RDB that can resume when more input arrives.
#[derive(Default)]
pub(super) struct SortedSetDecoder {
    pairs: Repeat,
    /// The members decoded so far, concatenated, while the sorted set may still fit a listpack.
    /// `small_pairs` has the range and score of each.
    small_bytes: Vec<u8>,
    small_pairs: Vec<(Range<usize>, f64)>,
    large: Option<Box<SortedSet>>,
    pub(super) duplicates: DuplicateElements,
}

impl SortedSetDecoder {
    pub(super) fn resume(
        &mut self,
        type_byte: u8,
        start: usize,
        input: &mut Input,
        builder: &DecodeContext,
    ) -> Result<Collection, DecodeError> {
        match type_byte {
            type_byte::ZSET => self.resume_pairs(start, input, builder, parse_score_text),
            type_byte::ZSET_2 => self.resume_pairs(start, input, builder, |input| {
                let score = f64::from_le_bytes(input.array()?);
                if score.is_nan() { Err(Input::malformed(start, NOT_A_NUMBER)) } else { Ok(score) }
            }),
            _ => parse_packed(type_byte, input, builder),
        }
    }

    pub(super) fn discard_elements(&mut self) {
        self.large = None;
    }

    fn resume_pairs(
        &mut self,
        start: usize,
        input: &mut Input,
        builder: &DecodeContext,
        mut parse_score: impl FnMut(&mut Input) -> Result<f64, DecodeError>,
    ) -> Result<Collection, DecodeError> {
        let SortedSetDecoder { pairs, small_bytes, small_pairs, large, duplicates } = self;
        let DecodeContext { hasher, limits } = builder;
        let duplicate = || Input::malformed(start, "duplicate sorted set member");
        let mut add = |set: &mut SortedSet, member: &[u8], score: f64| {
            if !set.has_room() {
                return Err(Input::malformed(start, "sorted set is too large"));
            }
            let is_new = set.set(hasher, member, score).is_none();
            if is_new || duplicates.accept() { Ok(()) } else { Err(duplicate()) }
        };
        let count = pairs.count(input)?;
        if count == 0 {
            return Err(DecodeError::Empty { at: start, reason: EMPTY });
        }
        let is_few = count <= limits.zset_max_listpack_entries as u64;
        pairs.run(input, |input| {
            let member = string::parse_bytes(input)?;
            let score = parse_score(input)?;
            if large.is_none() && is_few && member.len() <= limits.zset_max_listpack_value {
                small_pairs.push((small_bytes.len()..small_bytes.len() + member.len(), score));
                small_bytes.extend_from_slice(&member);
                return Ok(());
            }
            // The count is untrusted, but the capacity is limited to one segment of the index.
            let set =
                large.get_or_insert_with(|| Box::new(SortedSet::with_capacity(count as usize)));
            while let Some((range, score)) = small_pairs.pop() {
                add(set, &small_bytes[range], score)?;
            }
            add(set, &member, score)
        })?;
        if let Some(set) = large.take() {
            return Ok(sorted_set::large(*set, limits));
        }
        let members: Vec<(&[u8], f64)> =
            small_pairs.drain(..).map(|(range, score)| (&small_bytes[range], score)).collect();
        if is_unique(&members) { Ok(collect(members, hasher, limits)) } else { Err(duplicate()) }
    }
}

/// Decodes a sorted set that is stored as one string: a listpack or ziplist.
fn parse_packed(
    type_byte: u8,
    input: &mut Input,
    builder: &DecodeContext,
) -> Result<Collection, DecodeError> {
    let at = input.position();
    match type_byte {
        type_byte::ZSET_LISTPACK => {
            let bytes = string::parse_bytes(input)?;
            let packed = packed::load(&bytes)
                .map_err(|_| Input::malformed(at, "invalid sorted set listpack"))?;
            if Packed::new(&packed).is_empty() {
                return Err(DecodeError::Empty { at, reason: EMPTY });
            }
            Ok(within_limits(packed, builder))
        }
        type_byte::ZSET_ZIPLIST => {
            let bytes = string::parse_bytes(input)?;
            let refused = || Input::malformed(at, "invalid sorted set ziplist");
            let ziplist = Ziplist::parse(&bytes).map_err(|_| refused())?;
            if ziplist.is_empty() {
                return Err(DecodeError::Empty { at, reason: EMPTY });
            }
            from_ziplist(&ziplist, builder).ok_or_else(refused)
        }
        _ => Err(Input::malformed(at, "unknown value type")),
    }
}

const EMPTY: &str = "empty sorted set";
const NOT_A_NUMBER: &str = "sorted set score is not a number";

fn within_limits(packed: Vec<u8>, builder: &DecodeContext) -> Collection {
    let view = Packed::new(&packed);
    if view.len() <= builder.limits.zset_max_listpack_entries {
        return Collection::Packed(Packing::SortedSet, packed);
    }
    sorted_set::large(SortedSet::of_packed(view, &builder.hasher), &builder.limits)
}

fn from_ziplist(ziplist: &Ziplist, builder: &DecodeContext) -> Option<Collection> {
    if !ziplist.len().is_multiple_of(2) {
        return None;
    }
    let mut members: Vec<(Vec<u8>, f64)> = Vec::with_capacity(ziplist.len() / 2);
    let mut elements = ziplist.iter();
    while let (Some(member), Some(score)) = (elements.next(), elements.next()) {
        members.push((member.to_vec(), score.with_bytes(number::parse_double)?));
    }
    is_unique(&members).then(|| collect(members, &builder.hasher, &builder.limits))
}

fn is_unique<M: AsRef<[u8]>>(members: &[(M, f64)]) -> bool {
    let unique: HashSet<&[u8]> = members.iter().map(|(member, _)| member.as_ref()).collect();
    unique.len() == members.len()
}

/// Reads a sorted set score in the legacy RDB text format: a length and digits, or a single byte
/// for infinity. NaN is an error.
fn parse_score_text(input: &mut Input) -> Result<f64, DecodeError> {
    let at = input.position();
    match input.byte()? {
        SCORE_NEGATIVE_INFINITY => Ok(f64::NEG_INFINITY),
        SCORE_INFINITY => Ok(f64::INFINITY),
        SCORE_NAN => Err(Input::malformed(at, NOT_A_NUMBER)),
        len => {
            number::parse_double(input.take(len.into())?).ok_or(Input::malformed(at, NOT_A_NUMBER))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_collections::Limits;

    use super::*;
    use crate::Hasher;
    use crate::rdb::decoder::testing::parse;

    fn builder() -> DecodeContext {
        DecodeContext { hasher: Hasher::new([1, 2, 3, 4]), limits: Limits::default() }
    }

    fn pairs(collection: &Collection) -> Vec<(Vec<u8>, f64)> {
        let view = SortedSetView::of(collection.get());
        let mut pairs = Vec::new();
        view.walk(0..view.len(), false, |member, score| pairs.push((member.to_vec(), score)));
        pairs
    }

    fn read(type_byte: u8, bytes: &[u8]) -> Result<Vec<(Vec<u8>, f64)>, DecodeError> {
        parse(type_byte, &mut Input::new(bytes), &builder()).map(|collection| pairs(&collection))
    }

    fn score() -> impl Strategy<Value = f64> {
        prop_oneof![
            (-4i32..5).prop_map(f64::from),
            any::<f64>().prop_filter("a number", |score| !score.is_nan())
        ]
    }

    proptest! {
        #[test]
        fn sorted_set_round_trips(
            members in prop::collection::btree_map(prop::collection::vec(any::<u8>(), 0..80), score(), 1..200),
            version in 9u16..13, compress: bool,
        ) {
            let builder = builder();
            let mut members: Vec<_> = members.into_iter().collect();
            let collection = collect(members.clone(), &builder.hasher, &builder.limits);
            let format = Format { version, compress };
            let mut out = Vec::new();
            write(&mut out, &collection.get(), format);
            let read = parse(type_byte(&collection.get(), format), &mut Input::new(&out), &builder).unwrap();
            crate::values::sorted_set::sort(&mut members);
            prop_assert_eq!(pairs(&read), members);
            prop_assert_eq!(
                matches!(read, Collection::Packed(..)), matches!(collection, Collection::Packed(..)),
            );
        }

        #[test]
        fn arbitrary_bytes_are_rejected_or_give_a_valid_set(
            type_byte in prop::sample::select(vec![3u8, 5, 12, 17]), bytes in prop::collection::vec(any::<u8>(), 0..60),
        ) {
            if let Ok(pairs) = read(type_byte, &bytes) {
                prop_assert!(!pairs.is_empty() && pairs.iter().all(|pair| !pair.1.is_nan()));
            }
        }
    }

    #[test]
    fn invalid_sorted_sets_are_rejected() {
        let one = 1f64.to_le_bytes();
        let twice = [&b"\x02\x01a"[..], &one, b"\x01a", &one].concat();
        let nan = [&b"\x01\x01a"[..], &f64::NAN.to_le_bytes()].concat();
        for (type_byte, bytes) in [
            (5, &twice[..]),
            (5, &nan),
            (5, b"\x00"),
            (5, b"\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a"),
            (3, b"\x01\x01a\xfd"),
            (3, b"\x01\x01a\x01x"),
            (17, b"\x07\x07\0\0\0\0\0\xff"),
            (12, b"\x0b\x0b\0\0\0\x0a\0\0\0\0\0\xff"),
        ] {
            assert!(read(type_byte, bytes).is_err(), "{}", bytes.escape_ascii());
        }
    }

    #[test]
    fn legacy_text_scores_are_read() {
        let read = read(3, b"\x04\x01a\x031.5\x01b\xff\x01c\xfe\x01d\x02-3").unwrap();
        let expected =
            [(b"b", f64::NEG_INFINITY), (b"d", -3.0), (b"a", 1.5), (b"c", f64::INFINITY)];
        assert!(
            read.iter()
                .map(|(member, score)| (&member[..], *score))
                .eq(expected.map(|(member, score)| (&member[..], score)))
        );
    }
}
