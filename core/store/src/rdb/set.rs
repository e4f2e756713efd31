//! The RDB encodings of sets: a count and the members, or an intset or listpack in a string.
//!
//! The declared count is untrusted, so it reserves at most one segment of a hash index. As in
//! Redis, empty sets and duplicate members are rejected.

use ringfort_collections::listpack::{Element, Listpack};
use ringfort_collections::records::{Member, RecordId, RecordsSnapshot};
use ringfort_collections::{intset, listpack};

use super::decoder::{DuplicateElements, Repeat};
use super::input::{DecodeError, Input};
use super::slices::{Slices, write_items};
use super::value::{DecodeContext, Format, type_byte as byte};
use super::{length, string};
use crate::values::set::{SetBuilder, SetView, large_set};
use crate::{Collection, DropSome, Packing, Value};

/// The first RDB version that allows a set as a listpack.
const LISTPACK_SINCE: u16 = 11;

/// Returns the RDB type that [`write()`] uses for this set.
pub fn type_byte(value: &Value, format: Format) -> u8 {
    match value {
        Value::Packed(Packing::Intset, _) => byte::SET_INTSET,
        Value::Packed(..) if format.version >= LISTPACK_SINCE => byte::SET_LISTPACK,
        _ => byte::SET,
    }
}

/// Appends a set's RDB encoding to `out`, without the type byte.
pub fn write(out: &mut Vec<u8>, value: &Value, format: Format) {
    match value {
        Value::Packed(_, bytes) if type_byte(value, format) != byte::SET => {
            string::write(out, bytes, format.compress);
        }
        _ => {
            let set = SetView::of(*value);
            length::write(out, set.len() as u64);
            set.for_each(|member| string::write_element(out, member, format.compress));
        }
    }
}

/// Serializes a snapshot of a large set incrementally.
pub struct SetSlices {
    members: RecordsSnapshot<Member>,
    format: Format,
    /// The next set member to serialize to the RDB, or `None` before the first incremental step.
    next: Option<RecordId>,
}

impl SetSlices {
    pub fn new(members: RecordsSnapshot<Member>, format: Format) -> SetSlices {
        SetSlices { members, format, next: None }
    }
}

impl DropSome for SetSlices {
    fn drop_some(&mut self, budget: usize) -> bool {
        self.members.drop_some(budget)
    }
}

impl Slices for SetSlices {
    fn write_some(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        let SetSlices { members, format, next } = self;
        let end = out.len() + bytes_max;
        if next.is_none() {
            length::write(out, members.count() as u64);
        }
        let rest = members.iter_from(*next);
        write_items(out, end, next, rest, |out, member| string::write(out, member, format.compress))
    }
}

/// A decoder for a set in an RDB that can resume when more input arrives.
#[derive(Default)]
pub(super) struct SetDecoder {
    /// The partly decoded set: the members that earlier calls read before the RDB input ran out.
    set: Option<Collection>,
    members: Repeat,
    pub(super) duplicates: DuplicateElements,
}

impl SetDecoder {
    pub(super) fn resume(
        &mut self,
        type_byte: u8,
        start: usize,
        input: &mut Input,
        builder: &DecodeContext,
    ) -> Result<Collection, DecodeError> {
        let set = match type_byte {
            byte::SET => self.resume_members(start, input, builder)?,
            byte::SET_INTSET => parse_intset(input, builder)?,
            _ => parse_listpack(input, builder)?,
        };
        if SetView::of(set.get()).is_empty() {
            return Err(DecodeError::Empty { at: start, reason: "empty set" });
        }
        Ok(set)
    }

    pub(super) fn discard_elements(&mut self) {
        self.set = None;
    }

    fn resume_members(
        &mut self,
        start: usize,
        input: &mut Input,
        builder: &DecodeContext,
    ) -> Result<Collection, DecodeError> {
        let mut set = match self.set.take() {
            Some(set) => SetBuilder::resume(set, &builder.hasher, builder.limits),
            None => {
                let count = self.members.count(input)? as usize;
                SetBuilder::expecting(count, &builder.hasher, builder.limits)
            }
        };
        let result = self.members.run(input, |input| {
            let member = string::parse_bytes(input)?;
            if !set.has_room() {
                return Err(Input::malformed(start, "set is too large"));
            }
            let is_new = set.add(Element::of(&member));
            if is_new || self.duplicates.accept() { Ok(()) } else { Err(duplicate_member(start)) }
        });
        if let Err(error) = result {
            self.set = Some(set.finish());
            return Err(error);
        }
        Ok(set.finish())
    }
}

fn parse_intset(input: &mut Input, builder: &DecodeContext) -> Result<Collection, DecodeError> {
    let at = input.position();
    let bytes = string::parse_bytes(input)?;
    let len =
        intset::validate(&bytes).map_err(|_| Input::malformed(at, "corrupt or unsorted intset"))?;
    if len <= builder.limits.set_max_intset_entries {
        Ok(Collection::Packed(Packing::Intset, bytes.into_owned()))
    } else {
        unpacked(SetView::of(Value::Packed(Packing::Intset, &bytes)), builder, at)
    }
}

fn parse_listpack(input: &mut Input, builder: &DecodeContext) -> Result<Collection, DecodeError> {
    let at = input.position();
    let bytes = string::parse_bytes(input)?;
    let len =
        listpack::validate(&bytes).map_err(|_| Input::malformed(at, "corrupt listpack in set"))?;
    let view = SetView::Listpack(Listpack::new(&bytes));
    let fits = |member: Element| member.text_len() <= builder.limits.set_max_listpack_value;
    if len <= builder.limits.set_max_listpack_entries && Listpack::new(&bytes).iter().all(fits) {
        refuse_duplicates(view, builder, at)?;
        Ok(Collection::Packed(Packing::Set, bytes.into_owned()))
    } else {
        unpacked(view, builder, at)
    }
}

/// Rebuilds a loaded packed set that exceeds the configured limits in a suitable encoding. Fails on
/// duplicate members; `at` is the set's position in the RDB input, for that error.
fn unpacked(view: SetView, builder: &DecodeContext, at: usize) -> Result<Collection, DecodeError> {
    let mut set = SetBuilder::new(&builder.hasher, builder.limits);
    let mut are_distinct = true;
    view.each_while(|member| {
        are_distinct = set.add(member);
        are_distinct
    });
    if are_distinct { Ok(set.finish()) } else { Err(duplicate_member(at)) }
}

fn refuse_duplicates(view: SetView, builder: &DecodeContext, at: usize) -> Result<(), DecodeError> {
    if large_set(view, &builder.hasher).len() == view.len() {
        Ok(())
    } else {
        Err(duplicate_member(at))
    }
}

fn duplicate_member(at: usize) -> DecodeError {
    Input::malformed(at, "duplicate set member")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use ringfort_collections::Limits;

    use super::*;
    use crate::Hasher;
    use crate::rdb::decoder::testing::parse;

    fn builder() -> DecodeContext {
        let limits = Limits {
            set_max_intset_entries: 20,
            set_max_listpack_entries: 10,
            set_max_listpack_value: 20,
            ..Limits::default()
        };
        DecodeContext { hasher: Hasher::new([1, 2, 3, 4]), limits }
    }

    fn set_of<'m>(members: impl IntoIterator<Item = &'m [u8]>) -> Collection {
        let builder = builder();
        let mut set = SetBuilder::new(&builder.hasher, builder.limits);
        members.into_iter().for_each(|member| {
            set.add(Element::of(member));
        });
        set.finish()
    }

    fn members(set: &Collection) -> BTreeSet<Vec<u8>> {
        let mut members = BTreeSet::new();
        SetView::of(set.get()).for_each(|member| assert!(members.insert(member.to_vec())));
        members
    }

    fn written(set: &Collection, format: Format) -> (u8, Vec<u8>) {
        let mut out = Vec::new();
        write(&mut out, &set.get(), format);
        (type_byte(&set.get(), format), out)
    }

    fn member() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            2 => (-40..40i64).prop_map(|integer| integer.to_string().into_bytes()),
            1 => any::<i64>().prop_map(|integer| integer.to_string().into_bytes()),
            1 => prop::collection::vec(any::<u8>(), 0..30),
        ]
    }

    proptest! {
        #[test]
        fn set_round_trips(
            all in prop::collection::vec(member(), 1..60),
            version in prop::sample::select(&[9, 10, 11, 80][..]),
            compress in any::<bool>(),
        ) {
            let set = set_of(all.iter().map(|member| &member[..]));
            let (type_byte, bytes) = written(&set, Format { version, compress });
            prop_assert!(type_byte != byte::SET_LISTPACK || version >= 11);
            let mut input = Input::new(&bytes);
            let read = parse(type_byte, &mut input, &builder()).expect("a set");
            prop_assert_eq!(input.position(), bytes.len());
            prop_assert_eq!(members(&read), all.iter().cloned().collect());
            for end in 0..bytes.len() {
                prop_assert!(parse(type_byte, &mut Input::new(&bytes[..end]), &builder()).is_err());
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(
            type_byte in prop::sample::select(&[byte::SET, byte::SET_INTSET, byte::SET_LISTPACK][..]),
            bytes in prop::collection::vec(any::<u8>(), 0..60),
        ) {
            if let Ok(set) = parse(type_byte, &mut Input::new(&bytes), &builder()) {
                prop_assert!(!members(&set).is_empty());
            }
        }

        #[test]
        fn corrupted_sets_never_panic(
            all in prop::collection::vec(member(), 1..30),
            at in any::<prop::sample::Index>(),
            wrong in any::<u8>(),
        ) {
            let set = set_of(all.iter().map(|member| &member[..]));
            let (type_byte, mut bytes) = written(&set, Format { version: 11, compress: false });
            let at = at.index(bytes.len());
            bytes[at] = wrong;
            if let Ok(set) = parse(type_byte, &mut Input::new(&bytes), &builder()) {
                prop_assert!(!members(&set).is_empty());
            }
        }
    }

    #[track_caller]
    fn check_refused(type_byte: u8, bytes: &[u8], reason: &str) {
        let refusal = parse(type_byte, &mut Input::new(bytes), &builder()).unwrap_err();
        assert_eq!(refusal.to_string(), reason);
    }

    #[test]
    fn empty_sets_and_duplicate_members_are_rejected() {
        check_refused(byte::SET, &[0], "empty set");
        check_refused(byte::SET, &[2, 1, b'a', 1, b'a'], "duplicate set member");
        check_refused(byte::SET, &[2, 1, b'7', 0xc0, 7], "duplicate set member");
        check_refused(byte::SET_INTSET, &[8, 2, 0, 0, 0, 0, 0, 0, 0], "empty set");
        check_refused(
            byte::SET_INTSET,
            &[12, 2, 0, 0, 0, 2, 0, 0, 0, 1, 0, 1, 0],
            "corrupt or unsorted intset",
        );
        let twice = listpack::from_texts([&b"a"[..], b"a"]);
        let bytes = [&[twice.len() as u8], &twice[..]].concat();
        check_refused(byte::SET_LISTPACK, &bytes, "duplicate set member");
        let empty = [&[7][..], &listpack::new_empty()].concat();
        check_refused(byte::SET_LISTPACK, &empty, "empty set");
    }

    #[test]
    fn packed_set_over_the_limits_is_converted() {
        let texts: Vec<String> = (0..11).map(|number| format!("member{number}")).collect();
        let packed = listpack::from_texts(texts.iter().map(|text| text.as_bytes()));
        for (take, large) in [(10, false), (11, true)] {
            let some = listpack::from_texts(texts.iter().take(take).map(|text| text.as_bytes()));
            let mut bytes = Vec::new();
            string::write_plain(&mut bytes, &some);
            let set = parse(byte::SET_LISTPACK, &mut Input::new(&bytes), &builder()).unwrap();
            assert_eq!(matches!(set, Collection::Large(_)), large);
            assert_eq!(some == packed, large);
        }
    }
}
