//! Decodes a value incrementally, so that its whole encoded form never has to be in memory.
//!
//! A decoder adds one element at a time to the value and then sets a checkpoint in the [`Input`].
//! When the input runs out, the caller discards the bytes before the checkpoint and calls the
//! decoder again with the remainder plus new bytes. The decoder then runs from the top and skips
//! the parts that it has finished ([`Repeat`], [`once`]). An element must therefore be parsed
//! completely before it changes any state.
//!
//! The unit of input is one element, or one listpack, ziplist or intset. Only a string value is
//! split further ([`LongString`]). Counts in the input are never used to reserve memory.

use super::extension::ExtensionDecoder;
use super::hash::{HashDecoder, Templates};
use super::input::{DecodeError, Input};
use super::length;
use super::list::ListDecoder;
use super::long_string::LongString;
use super::set::SetDecoder;
use super::sorted_set::SortedSetDecoder;
use super::stream::StreamDecoder;
use super::value::{DecodeContext, StoredValue, type_byte as byte};

/// A decoder for one RDB value that can resume when more input arrives.
pub struct ValueDecoder {
    type_byte: u8,
    /// The position in the RDB input of the value's first byte, for errors about the value as a
    /// whole.
    start: usize,
    partial: PartialValue,
}

enum PartialValue {
    String(LongString),
    List(ListDecoder),
    Set(SetDecoder),
    SortedSet(SortedSetDecoder),
    Hash(HashDecoder),
    Stream(Box<StreamDecoder>),
    Extension(ExtensionDecoder),
}

impl ValueDecoder {
    /// Creates a resumable decoder for the next RDB collection in `input`. Fails for an unknown
    /// module type. `type_byte` must have passed [`check_type`](super::value::check_type).
    #[inline]
    pub fn of_collection(type_byte: u8, input: &mut Input) -> Result<ValueDecoder, DecodeError> {
        let start = input.position();
        let partial = match type_byte {
            byte::LIST | byte::LIST_ZIPLIST | byte::LIST_QUICKLIST | byte::LIST_QUICKLIST_2 => {
                PartialValue::List(ListDecoder::default())
            }
            byte::SET | byte::SET_INTSET | byte::SET_LISTPACK => {
                PartialValue::Set(SetDecoder::default())
            }
            byte::ZSET | byte::ZSET_2 | byte::ZSET_ZIPLIST | byte::ZSET_LISTPACK => {
                PartialValue::SortedSet(SortedSetDecoder::default())
            }
            byte::HASH
            | byte::HASH_ZIPMAP
            | byte::HASH_ZIPLIST
            | byte::HASH_LISTPACK
            | byte::HASH_2
            | byte::HASH_METADATA
            | byte::HASH_LISTPACK_EX
            | byte::HASH_TEMPLATE_LISTPACK..=byte::HASH_TEMPLATE_ARRAY_REF => {
                PartialValue::Hash(HashDecoder::new(start))
            }
            byte::STREAM | byte::STREAM_2 | byte::STREAM_3 | byte::STREAM_4 | byte::STREAM_5 => {
                PartialValue::Stream(Box::default())
            }
            byte::MODULE => PartialValue::Extension(ExtensionDecoder::begin(input)?),
            _ => return Err(Input::malformed(start, "unknown value type")),
        };
        input.set_checkpoint();
        Ok(ValueDecoder { type_byte, start, partial })
    }

    /// If the next RDB string is long enough to decode incrementally, consumes its header and
    /// returns a decoder for it. Otherwise returns `None` and leaves `input` unchanged.
    #[inline]
    pub fn of_long_string(input: &mut Input) -> Option<ValueDecoder> {
        let start = input.position();
        let partial = PartialValue::String(LongString::begin(input)?);
        Some(ValueDecoder { type_byte: super::value::STRING, start, partial })
    }

    /// Continues decoding an RDB value from `input`, which starts at the last checkpoint. Returns
    /// the complete value, or [`DecodeError::CutShort`] if it needs more input. After any other
    /// result, the decoder must not be used again.
    #[inline]
    pub fn resume(
        &mut self,
        input: &mut Input,
        builder: &DecodeContext,
        templates: &Templates,
    ) -> Result<StoredValue<'static>, DecodeError> {
        let type_byte = self.type_byte;
        let start = self.start;
        let collection = match &mut self.partial {
            PartialValue::String(string) => {
                return string.resume(input).map(|bytes| StoredValue::String(bytes.into()));
            }
            PartialValue::List(list) => list.resume(type_byte, start, input, builder),
            PartialValue::Set(set) => set.resume(type_byte, start, input, builder),
            PartialValue::SortedSet(set) => set.resume(type_byte, start, input, builder),
            PartialValue::Hash(hash) => hash.resume(type_byte, input, builder, templates),
            PartialValue::Stream(stream) => stream.resume(type_byte, input),
            PartialValue::Extension(value) => value.resume(start, input),
        };
        collection.map(StoredValue::Collection)
    }

    /// Frees the elements decoded so far, for a caller that only validates the input. The result
    /// is then not the value, and may be [`DecodeError::Empty`]. A later duplicate of a
    /// discarded member or field goes unnoticed; see [`ValueDecoder::merge_duplicates`].
    pub fn discard_elements(&mut self) {
        match &mut self.partial {
            PartialValue::String(string) => string.discard_elements(),
            PartialValue::List(list) => list.discard_elements(),
            PartialValue::Set(set) => set.discard_elements(),
            PartialValue::SortedSet(set) => set.discard_elements(),
            PartialValue::Hash(hash) => hash.discard_elements(),
            PartialValue::Stream(stream) => stream.discard_elements(),
            // Its fields can only be validated together.
            PartialValue::Extension(_) => {}
        }
    }

    /// Accepts the duplicates that [`ValueDecoder::discard_elements`] hides, so that a value which
    /// has passed validation always loads. The last score or value of a duplicate wins.
    pub fn merge_duplicates(&mut self) {
        if let Some(duplicates) = self.duplicates() {
            duplicates.are_merged = true;
        }
    }

    /// Returns the number of duplicate elements that were merged since the last call.
    pub fn take_merged_count(&mut self) -> u64 {
        self.duplicates().map_or(0, |duplicates| std::mem::take(&mut duplicates.merged))
    }

    fn duplicates(&mut self) -> Option<&mut DuplicateElements> {
        match &mut self.partial {
            PartialValue::Set(set) => Some(&mut set.duplicates),
            PartialValue::SortedSet(set) => Some(&mut set.duplicates),
            PartialValue::Hash(hash) => Some(hash.duplicates()),
            PartialValue::String(_)
            | PartialValue::List(_)
            | PartialValue::Stream(_)
            | PartialValue::Extension(_) => None,
        }
    }

    /// The number of input bytes that remain to be read of a long RDB string being decoded, as its
    /// header declared. Always 0 for a collection.
    pub fn announced_bytes(&self) -> usize {
        match &self.partial {
            PartialValue::String(string) => string.unread_bytes(),
            _ => 0,
        }
    }
}

impl std::fmt::Debug for ValueDecoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "value of type {} at position {}", self.type_byte, self.start)
    }
}

/// How a decoder treats an element that its collection already has. By default that is an error.
#[derive(Default)]
pub(super) struct DuplicateElements {
    are_merged: bool,
    merged: u64,
}

impl DuplicateElements {
    /// Returns whether one more duplicate is accepted, and counts it if so.
    pub(super) fn accept(&mut self) -> bool {
        self.merged += u64::from(self.are_merged);
        self.are_merged
    }
}

/// A resumable RDB decoder's progress through a sequence that is encoded as a count and that many
/// elements.
#[derive(Default)]
pub(super) struct Repeat {
    count: Option<u64>,
    done: u64,
}

impl Repeat {
    /// Reads the element count of an RDB sequence from `input`, or returns the one that an earlier
    /// call read.
    #[inline]
    pub(super) fn count(&mut self, input: &mut Input) -> Result<u64, DecodeError> {
        once(&mut self.count, input, length::parse_plain).copied()
    }

    /// Decodes an RDB sequence of a count and that many elements, resuming where an earlier call
    /// ran out of input. Calls `element` for each unfinished element, and sets a checkpoint after
    /// each.
    #[inline]
    pub(super) fn run<'a>(
        &mut self,
        input: &mut Input<'a>,
        mut element: impl FnMut(&mut Input<'a>) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        let count = self.count(input)?;
        while self.done < count {
            element(input)?;
            self.done += 1;
            input.set_checkpoint();
        }
        Ok(())
    }
}

/// Parses one part of an RDB value and caches it in `slot`, unless an earlier attempt on incomplete
/// input already did. Returns the part.
#[inline]
pub(super) fn once<'s, 'a, T>(
    slot: &'s mut Option<T>,
    input: &mut Input<'a>,
    parse: impl FnOnce(&mut Input<'a>) -> Result<T, DecodeError>,
) -> Result<&'s mut T, DecodeError> {
    match slot {
        Some(parsed) => Ok(parsed),
        None => {
            let parsed = parse(input)?;
            input.set_checkpoint();
            Ok(slot.insert(parsed))
        }
    }
}

/// Test helpers that decode an RDB value both whole and in pieces, and assert that the results
/// agree. The tests of every type use them for all input, valid or not.
#[cfg(test)]
pub(super) mod testing {
    use super::*;
    use crate::Collection;
    use crate::rdb::value;

    pub fn parse(
        type_byte: u8,
        input: &mut Input,
        builder: &DecodeContext,
    ) -> Result<Collection, DecodeError> {
        parse_with(type_byte, input, builder, &Templates::default())
    }

    pub fn parse_with(
        type_byte: u8,
        input: &mut Input,
        builder: &DecodeContext,
        templates: &Templates,
    ) -> Result<Collection, DecodeError> {
        let front = input.clone();
        let whole = value::parse(type_byte, input, builder, templates);
        let splits: &[usize] = match (type_byte, &whole) {
            // These types occur only in DUMP payloads, which are never split.
            (
                value::type_byte::HASH_TEMPLATE_LISTPACK | value::type_byte::HASH_TEMPLATE_ARRAY,
                _,
            ) => &[],
            // Some tests try every prefix of a value, so use fewer splits for truncated input.
            (_, Err(DecodeError::CutShort { .. })) => &[23],
            _ => &[1, 23],
        };
        for &piece_bytes in splits {
            let mut decoder = ValueDecoder::of_collection(type_byte, &mut front.clone())?;
            let (pieces, end) =
                in_pieces(&front, piece_bytes, |input| decoder.resume(input, builder, templates));
            assert_eq!(pieces, whole, "in pieces of {piece_bytes} bytes");
            assert!(whole.is_err() || end == input.position());
        }
        match whole? {
            StoredValue::Collection(collection) => Ok(collection),
            other => panic!("expected a collection: {other:?}"),
        }
    }

    /// Simulates RDB input that arrives in pieces of at least `piece_bytes`: calls `resume` with
    /// more of `input` until it stops asking for more. Returns its last result and the input
    /// position reached.
    pub fn in_pieces<T>(
        input: &Input,
        piece_bytes: usize,
        mut resume: impl FnMut(&mut Input) -> Result<T, DecodeError>,
    ) -> (Result<T, DecodeError>, usize) {
        let bytes = input.rest();
        let start = input.position();
        let mut from = 0;
        let mut arrived = 0;
        loop {
            let mut input = Input::at_offset(&bytes[from..arrived], start + from);
            match resume(&mut input) {
                Err(DecodeError::CutShort { needs }) if arrived < bytes.len() => {
                    assert!(needs > start + arrived);
                    from = input.checkpoint() - start;
                    arrived = (needs - start).max(arrived + piece_bytes).min(bytes.len());
                }
                result => return (result, input.position()),
            }
        }
    }
}
