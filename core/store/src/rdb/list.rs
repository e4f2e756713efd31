//! The RDB encodings of lists. Lists are written as listpacks and plain nodes (RDB 10 and later),
//! or as individual strings for older versions. A single ziplist and a quicklist of ziplists can
//! also be read.
//!
//! Source: `rdbSaveObject` and `rdbLoadObject` in `src/rdb.c` of Redis 7.2.

use ringfort_collections::List;
use ringfort_collections::list::{NodeLocation, NodeRef};
use ringfort_collections::listpack::{self, Element, Listpack};
use ringfort_collections::ziplist::Ziplist;

use super::decoder::Repeat;
use super::input::{DecodeError, Input};
use super::slices::{Slices, write_items};
use super::value::{DecodeContext, Format, type_byte};
use super::{length, string};
use crate::values::list::{self, Limit, ListRef};
use crate::{Collection, DropSome, Packing, Value};

/// The RDB container type of a quicklist node that holds one plain element instead of a listpack.
const PLAIN: u64 = 1;
const PACKED: u64 = 2;

/// Returns the RDB type that [`write()`] uses for a list.
pub fn type_byte(_value: &Value, format: Format) -> u8 {
    if format.has_listpacks() { type_byte::LIST_QUICKLIST_2 } else { type_byte::LIST }
}

/// Appends a list's RDB encoding to `out`, without the type byte.
pub fn write(out: &mut Vec<u8>, value: &Value, format: Format) {
    match ListRef::of(*value) {
        ListRef::Small(listpack) => {
            length::write(out, if format.has_listpacks() { 1 } else { listpack.len() as u64 });
            write_node(out, NodeRef::Packed(listpack), format);
        }
        ListRef::Large(list) => {
            length::write(out, large_len(list, format));
            list.nodes().for_each(|node| node.read(|node| write_node(out, node, format)));
        }
    }
}

/// The count that starts a large list's RDB encoding: its nodes, or its elements in RDB versions
/// without listpacks.
fn large_len(list: &List, format: Format) -> u64 {
    let len = if format.has_listpacks() { list.node_count() } else { list.len() };
    len as u64
}

fn write_node(out: &mut Vec<u8>, node: NodeRef, format: Format) {
    let (container, bytes) = match node {
        NodeRef::Packed(listpack) if !format.has_listpacks() => {
            for element in listpack.iter() {
                string::write_element(out, element, format.compress);
            }
            return;
        }
        NodeRef::Packed(listpack) => (PACKED, listpack.bytes()),
        NodeRef::Plain(text) => (PLAIN, text),
    };
    if format.has_listpacks() {
        length::write(out, container);
    }
    string::write(out, bytes, format.compress);
}

/// Serializes a snapshot of a large list incrementally.
pub struct ListSlices {
    list: List,
    format: Format,
    /// The next list node to serialize to the RDB, or `None` before the first incremental step.
    next: Option<NodeLocation>,
}

impl ListSlices {
    pub fn new(list: List, format: Format) -> ListSlices {
        ListSlices { list, format, next: None }
    }
}

impl DropSome for ListSlices {
    fn drop_some(&mut self, budget: usize) -> bool {
        self.list.drop_some(budget)
    }
}

impl Slices for ListSlices {
    fn write_some(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        let ListSlices { list, format, next } = self;
        let end = out.len() + bytes_max;
        if next.is_none() {
            length::write(out, large_len(list, *format));
        }
        let rest = list.nodes_from(next.unwrap_or_default());
        write_items(out, end, next, rest, |out, node| {
            node.read(|node| write_node(out, node, *format))
        })
    }
}

/// A decoder for a list in an RDB that can resume when more input arrives.
#[derive(Default)]
pub(super) struct ListDecoder {
    list: List,
    /// The decoder's progress through the elements or quicklist nodes of a list in an RDB.
    items: Repeat,
}

impl ListDecoder {
    pub(super) fn resume(
        &mut self,
        type_byte: u8,
        start: usize,
        input: &mut Input,
        context: &DecodeContext,
    ) -> Result<Collection, DecodeError> {
        let limit = Limit::of(&context.limits);
        let ListDecoder { list, items } = self;
        match type_byte {
            type_byte::LIST => items.run(input, |input| {
                list.push_back(Element::of(&string::parse_bytes(input)?), limit);
                Ok(())
            })?,
            type_byte::LIST_ZIPLIST => push_ziplist(list, input, limit)?,
            type_byte::LIST_QUICKLIST => {
                items.run(input, |input| push_ziplist(list, input, limit))?
            }
            _ => {
                let is_only = items.count(input)? == 1;
                let mut packed = None;
                items.run(input, |input| {
                    packed = push_node(list, input, limit, is_only)?;
                    Ok(())
                })?;
                if let Some(packed) = packed {
                    return Ok(packed);
                }
            }
        }
        if list.is_empty() {
            return Err(DecodeError::Empty { at: start, reason: "empty list" });
        }
        Ok(list::loaded(std::mem::take(list), limit))
    }

    pub(super) fn discard_elements(&mut self) {
        self.list = List::new();
    }
}

/// Converts a packed list to a quicklist.
pub(crate) fn unpacked(packed: &[u8], context: &DecodeContext) -> Collection {
    let limit = Limit::of(&context.limits);
    let mut list = List::new();
    list.push_listpack(Listpack::new(packed), limit);
    Collection::Large(crate::LargeValue::List(Box::new(list)))
}

/// Decodes a quicklist node and appends it to `list`. If it is the list's only node (`is_only`) and
/// a listpack within `limit`, returns it as a packed list instead.
fn push_node(
    list: &mut List,
    input: &mut Input,
    limit: Limit,
    is_only: bool,
) -> Result<Option<Collection>, DecodeError> {
    let at = input.position();
    let container = length::parse_plain(input)?;
    let bytes = string::parse_bytes(input)?;
    match container {
        PLAIN if bytes.is_empty() => return Err(Input::malformed(at, "empty list node")),
        // The element is stored in a listpack if it fits within `limit`.
        PLAIN => list.push_back(Element::of(&bytes), limit),
        PACKED => {
            let len = listpack::validate(&bytes)
                .map_err(|_| Input::malformed(at, "corrupt listpack in list node"))?;
            if is_only && len > 0 && limit.admits_loaded(bytes.len(), len) {
                return Ok(Some(Collection::Packed(Packing::List, bytes.into_owned())));
            }
            list.push_listpack(Listpack::new(&bytes), limit);
        }
        _ => return Err(Input::malformed(at, "unknown list node type")),
    }
    Ok(None)
}

fn push_ziplist(list: &mut List, input: &mut Input, limit: Limit) -> Result<(), DecodeError> {
    let at = input.position();
    let bytes = string::parse_bytes(input)?;
    let ziplist =
        Ziplist::parse(&bytes).map_err(|_| Input::malformed(at, "corrupt ziplist in list"))?;
    for element in ziplist.iter() {
        // A string that is a canonical integer is stored as an integer.
        match element {
            Element::Bytes(text) => list.push_back(Element::of(text), limit),
            Element::Integer(_) => list.push_back(element, limit),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_collections::Limits;

    use super::*;
    use crate::Hasher;
    use crate::rdb::decoder::testing::parse;
    use crate::values::list::End;

    fn context(list_max_listpack_size: i32) -> DecodeContext {
        let limits = Limits { list_max_listpack_size, ..Limits::default() };
        DecodeContext { hasher: Hasher::new([1, 2, 3, 4]), limits }
    }

    fn texts(collection: &Collection) -> Vec<Vec<u8>> {
        let mut elements = Vec::new();
        ListRef::of(collection.get()).for_each(|element| elements.push(element.to_vec()));
        elements
    }

    fn is_packed(collection: &Collection) -> bool {
        matches!(collection, Collection::Packed(Packing::List, _))
    }

    fn read(type_byte: u8, bytes: &[u8], setting: i32) -> Result<Collection, DecodeError> {
        let mut input = Input::new(bytes);
        let collection = parse(type_byte, &mut input, &context(setting))?;
        assert_eq!(input.position(), bytes.len());
        Ok(collection)
    }

    fn text() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            any::<i64>().prop_map(|integer| integer.to_string().into_bytes()),
            (0usize..60).prop_map(|len| vec![b'x'; len]),
            (4000usize..4300).prop_map(|len| vec![b'y'; len]),
        ]
    }

    proptest! {
        #[test]
        fn list_round_trips(
            elements in prop::collection::vec(text(), 1..40),
            version in prop::sample::select(vec![9u16, 10, 11, 80]),
            compress: bool,
            setting in prop::sample::select(vec![-1, -2, 3, 128]),
        ) {
            let limit = Limit::of_setting(setting);
            let written = list::created(End::Right, elements.iter().map(Vec::as_slice), limit);
            let format = Format { version, compress };
            let mut out = Vec::new();
            write(&mut out, &written.get(), format);
            let type_byte = type_byte(&written.get(), format);
            prop_assert_eq!(type_byte, if version == 9 { 1 } else { 18 });
            let loaded = read(type_byte, &out, setting).expect("a list");
            prop_assert_eq!(&texts(&loaded), &elements);
            // A list over the limit is not packed, and a list within half the limit is.
            let stored = listpack::from_texts(elements.iter().map(Vec::as_slice)).len();
            if !limit.admits_loaded(stored, elements.len()) {
                prop_assert!(!is_packed(&loaded));
            }
            if limit.admits_shrunk(stored, elements.len()) && stored < 8000 {
                prop_assert!(is_packed(&loaded));
            }
            for end in 0..out.len().min(40) {
                let cut = parse(type_byte, &mut Input::new(&out[..end]), &context(setting));
                prop_assert!(matches!(cut, Err(DecodeError::CutShort { .. })), "{:?}", cut);
            }
        }

        #[test]
        fn decoding_never_panics(
            bytes in prop::collection::vec(any::<u8>(), 0..80),
            type_byte in prop::sample::select(vec![1u8, 10, 14, 18]),
            head in prop::sample::select(vec![&b""[..], b"\x01\x02", b"\x02\x02\x07\x07\0\0\0\0\0\xff"]),
        ) {
            let bytes = [head, &bytes[..]].concat();
            let _ = parse(type_byte, &mut Input::new(&bytes), &context(-2));
        }
    }

    #[test]
    fn legacy_list_encodings_are_read() {
        // Ziplists of the three `expected` elements, and of none.
        let old = *b"\x15\0\0\0\x0f\0\0\0\x03\0\0\x01a\x03\xf6\x02\xf0\x90\xee\xfe\xff";
        let empty = *b"\x0b\0\0\0\x0a\0\0\0\0\0\xff";
        let as_string = |bytes: &[u8]| [&[bytes.len() as u8], bytes].concat();
        let expected = [&b"a"[..], b"5", b"-70000"];
        let one = read(type_byte::LIST_ZIPLIST, &as_string(&old), -2).expect("a list");
        assert_eq!(texts(&one), expected);
        assert!(is_packed(&one));
        let two = [&[3][..], &as_string(&old), &as_string(&empty), &as_string(&old)].concat();
        let two = read(type_byte::LIST_QUICKLIST, &two, 3).expect("a list");
        assert_eq!(texts(&two), [expected, expected].concat());
        assert!(!is_packed(&two));
        let plain = read(type_byte::LIST, b"\x02\x01a\xc0\x05", -2).expect("a list");
        assert_eq!(texts(&plain), [b"a", b"5"]);
    }

    #[test]
    fn invalid_lists_are_rejected() {
        for (type_byte, bytes, reason) in [
            (1, &b"\0"[..], "empty list"),
            (18, b"\0", "empty list"),
            (18, b"\x01\x02\x07\x07\0\0\0\0\0\xff", "empty list"),
            (18, b"\x01\x03\x01a", "unknown list node type"),
            (18, b"\x01\x02\x01a", "corrupt listpack in list node"),
            (10, b"\x01a", "corrupt ziplist in list"),
            (14, b"\x01\x0b\x0b\0\0\0\x0a\0\0\0\0\0\xff", "empty list"),
        ] {
            let refusal = read(type_byte, bytes, -2).unwrap_err();
            assert_eq!(refusal.to_string(), reason);
        }
        // A huge declared count allocates nothing.
        let lie = parse(1, &mut Input::new(b"\x81\xff\xff\xff\xff\xff\xff\xff\xff"), &context(-2));
        assert!(matches!(lie, Err(DecodeError::CutShort { .. })));
    }
}
