//! The RDB encodings of hashes.
//!
//! | type | since | layout |
//! | --- | --- | --- |
//! | 4 | RDB 1 | number of fields; name, value … |
//! | 9 | RDB 1 | a zipmap, as a string |
//! | 13 | RDB 4 | a ziplist of names and values, as a string |
//! | 16 | RDB 10 | a listpack of names and values, as a string |
//! | 22 | Valkey 9 (RDB 80) | number of fields; name, value, time (`i64`, little-endian; -1: never) … |
//! | 24 | Redis 7.4 (RDB 12) | the earliest time (`i64`); number of fields; time, name, value … |
//! | 25 | Redis 7.4 (RDB 12) | the earliest time (`i64`); a listpack of names, values and times (0: never), as a string |
//!
//! Times are field expiry times, in milliseconds since the Unix epoch. Type 24 encodes each as an
//! RDB length: 0 for no expiry, otherwise the offset from the earliest time, plus 1.
//!
//! Versions 9 to 11 cannot store field expiry times, so fields are written without them. That
//! includes expired fields, because this module has no clock.
//!
//! Source: `src/rdb.c` of Redis 7.2, and the DUMP payloads of redis-server 8.0 and valkey-server
//! 9.1.

mod template;

use std::borrow::Cow;

use ringfort_collections::Hash;
use ringfort_collections::hash::{FieldExpiry, FieldRef};
use ringfort_collections::listpack::{self, Element, Listpack, ListpackMut};
use ringfort_collections::records::{Field, RecordId, RecordsSnapshot};
use ringfort_collections::ziplist::Ziplist;
use ringfort_collections::zipmap::Zipmap;
pub use template::Templates;

use super::decoder::{DuplicateElements, Repeat, once};
use super::input::{DecodeError, Input};
use super::length;
use super::slices::{Slices, write_items};
use super::string;
use super::value::{DecodeContext, Format, type_byte};
use super::version::{REDIS_12, VALKEY_80};
use crate::values::hash::{HashView, unpacked};
use crate::{Collection, DropSome, Hasher, LargeValue, Packing, Value};

/// The expiry time that Valkey's RDB hash type 22 stores for a field without expiry.
const NEVER: i64 = -1;

/// The latest field expiry time that Redis loads, in the year 10889. It exits at a later one.
const REDIS_TIME_MAX: i64 = (1 << 48) - 1;

/// Returns the RDB type that [`write()`] uses for this hash.
pub fn type_byte(value: &Value, format: Format) -> u8 {
    match value {
        Value::Packed(..) if format.has_listpacks() => type_byte::HASH_LISTPACK,
        Value::Hash(hash) if hash.next_expiry().is_some() => match format.version {
            VALKEY_80.. => type_byte::HASH_2,
            REDIS_12.. => type_byte::HASH_METADATA,
            _ => type_byte::HASH,
        },
        _ => type_byte::HASH,
    }
}

/// Appends a hash's RDB encoding to `out`, without the type byte.
pub fn write(out: &mut Vec<u8>, value: &Value, format: Format) {
    match (type_byte(value, format), value) {
        (type_byte::HASH_LISTPACK, Value::Packed(_, packed)) => {
            string::write(out, packed, format.compress);
        }
        (_, Value::Hash(hash)) => {
            let layout = LargeLayout::of(hash, format);
            layout.begin(out, hash.len());
            hash.iter().for_each(|field| layout.write_field(out, field));
        }
        _ => {
            let Some(hash) = HashView::whole(*value) else { return };
            length::write(out, hash.len() as u64);
            hash.for_each(|name, found| {
                string::write_element(out, name, format.compress);
                string::write_element(out, found.value, format.compress);
            });
        }
    }
}

/// The settings for writing a large hash to an RDB: its type byte, its earliest field expiry time,
/// and whether to compress.
struct LargeLayout {
    type_byte: u8,
    /// The earliest expiry time of the hash's fields. Used only by RDB type 24, Redis's hash with
    /// field expiry times.
    earliest: i64,
    compress: bool,
}

impl LargeLayout {
    fn of(hash: &Hash, format: Format) -> LargeLayout {
        LargeLayout {
            type_byte: type_byte(&Value::Hash(hash), format),
            earliest: hash.next_expiry().unwrap_or(0).min(REDIS_TIME_MAX),
            compress: format.compress,
        }
    }

    fn begin(&self, out: &mut Vec<u8>, len: usize) {
        if self.type_byte == type_byte::HASH_METADATA {
            out.extend_from_slice(&self.earliest.to_le_bytes());
        }
        length::write(out, len as u64);
    }

    fn write_field(&self, out: &mut Vec<u8>, field: FieldRef) {
        if self.type_byte == type_byte::HASH_METADATA {
            let encode_time =
                |at: i64| at.min(REDIS_TIME_MAX).abs_diff(self.earliest).saturating_add(1);
            length::write(out, field.expire_at.map_or(0, encode_time));
        }
        string::write(out, field.name, self.compress);
        string::write(out, field.value, self.compress);
        if self.type_byte == type_byte::HASH_2 {
            out.extend_from_slice(&field.expire_at.unwrap_or(NEVER).to_le_bytes());
        }
    }
}

/// Serializes a snapshot of a large hash incrementally.
pub struct HashSlices {
    fields: RecordsSnapshot<Field>,
    layout: LargeLayout,
    /// The next hash field to serialize to the RDB, or `None` before the first incremental step.
    next: Option<RecordId>,
}

impl HashSlices {
    pub fn new(hash: &Hash, format: Format) -> HashSlices {
        HashSlices { fields: hash.hold(), layout: LargeLayout::of(hash, format), next: None }
    }
}

impl DropSome for HashSlices {
    fn drop_some(&mut self, budget: usize) -> bool {
        self.fields.drop_some(budget)
    }
}

impl Slices for HashSlices {
    fn write_some(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        let HashSlices { fields, layout, next } = self;
        let end = out.len() + bytes_max;
        if next.is_none() {
            layout.begin(out, fields.count());
        }
        let rest = fields.iter_from(*next);
        write_items(out, end, next, rest, |out, field| layout.write_field(out, FieldRef::of(field)))
    }
}

/// A decoder for a hash in an RDB that can resume when more input arrives.
pub(super) struct HashDecoder {
    fields: Fields,
    items: Repeat,
    /// For RDB type 24 (a hash with field expiry times): the earliest expiry time, once it has been
    /// read.
    earliest: Option<i64>,
    /// For RDB type 32 (a hash whose field names are in a shared template): the template ID and the
    /// number of values read so far.
    template: Option<(u64, usize)>,
}

impl HashDecoder {
    pub(super) fn new(start: usize) -> HashDecoder {
        let fields = Fields::new(start);
        HashDecoder { fields, items: Repeat::default(), earliest: None, template: None }
    }

    pub(super) fn resume(
        &mut self,
        type_byte: u8,
        input: &mut Input,
        builder: &DecodeContext,
        templates: &Templates,
    ) -> Result<Collection, DecodeError> {
        let HashDecoder { fields, items, earliest, template } = self;
        match type_byte {
            type_byte::HASH => fields.reserve(builder, items.count(input)?),
            type_byte::HASH_2 => fields.start_large(items.count(input)?),
            _ => {}
        }
        match type_byte {
            type_byte::HASH => items.run(input, |input| {
                let name = string::parse_bytes(input)?;
                let value = string::parse_bytes(input)?;
                fields.add(builder, &name, &value, None)
            })?,
            type_byte::HASH_2 => items.run(input, |input| {
                let name = string::parse_bytes(input)?;
                let value = string::parse_bytes(input)?;
                let expire_at = i64::from_le_bytes(input.array()?);
                fields.add(builder, &name, &value, (expire_at != NEVER).then_some(expire_at))
            })?,
            type_byte::HASH_METADATA => {
                let earliest =
                    *once(earliest, input, |input| input.array().map(i64::from_le_bytes))?;
                fields.start_large(items.count(input)?);
                items.run(input, |input| {
                    let delta_ms = length::parse_plain(input)?.checked_sub(1);
                    let too_late = || fields.malformed("hash field expiry time is out of range");
                    let expire_at = delta_ms.map(|delta_ms| {
                        earliest.checked_add_unsigned(delta_ms).ok_or_else(too_late)
                    });
                    let expire_at = expire_at.transpose()?;
                    let name = string::parse_bytes(input)?;
                    let value = string::parse_bytes(input)?;
                    fields.add(builder, &name, &value, expire_at)
                })?;
            }
            type_byte::HASH_TEMPLATE_ARRAY_REF => {
                let (number, done) =
                    once(template, input, |input| Ok((length::parse_plain(input)?, 0)))?;
                for name in &templates.names(*number, fields.at)?[*done..] {
                    fields.add(builder, name, &string::parse_bytes(input)?, None)?;
                    *done += 1;
                    input.set_checkpoint();
                }
            }
            type_byte::HASH_TEMPLATE_LISTPACK..=type_byte::HASH_TEMPLATE_ARRAY => {
                return templates.parse(type_byte, input, builder);
            }
            _ => return parse_packed(type_byte, input, builder, fields),
        }
        fields.finish(builder)
    }

    pub(super) fn discard_elements(&mut self) {
        self.fields = Fields::new(self.fields.at);
    }

    pub(super) fn duplicates(&mut self) -> &mut DuplicateElements {
        &mut self.fields.duplicates
    }
}

/// Decodes an RDB hash that is stored as one string: a zipmap, a ziplist, or a listpack with or
/// without field expiry times. `fields` accumulates the result.
fn parse_packed(
    type_byte: u8,
    input: &mut Input,
    builder: &DecodeContext,
    fields: &mut Fields,
) -> Result<Collection, DecodeError> {
    let at = input.position();
    let malformed = |reason| Input::malformed(at, reason);
    match type_byte {
        type_byte::HASH_ZIPMAP => {
            let blob = string::parse_bytes(input)?;
            let zipmap = Zipmap::parse(&blob).map_err(|_| malformed("corrupt zipmap"))?;
            for (name, value) in zipmap.iter() {
                fields.add(builder, name, value, None)?;
            }
        }
        type_byte::HASH_ZIPLIST => {
            let blob = string::parse_bytes(input)?;
            let ziplist = Ziplist::parse(&blob).map_err(|_| malformed("corrupt ziplist"))?;
            if ziplist.len() % 2 != 0 {
                return Err(malformed("hash field has no value"));
            }
            fields.add_elements(builder, ziplist.iter(), false)?;
        }
        type_byte::HASH_LISTPACK => {
            let (blob, elements) = template::parse_listpack(input)?;
            if elements % 2 != 0 {
                return Err(malformed("hash field has no value"));
            }
            return fields.whole_listpack(builder, blob, elements / 2);
        }
        type_byte::HASH_LISTPACK_EX => {
            // Skip the earliest expiry time, which follows from the fields.
            let _: [u8; 8] = input.array()?;
            let blob = string::parse_bytes(input)?;
            let elements = listpack::validate(&blob);
            let elements = elements.map_err(|_| malformed("corrupt listpack"))?;
            if elements % 3 != 0 {
                return Err(malformed("hash field has no value or expiry time"));
            }
            fields.start_large(elements as u64 / 3);
            fields.add_elements(builder, Listpack::new(&blob).iter(), true)?;
        }
        _ => return Err(malformed("unknown value type")),
    }
    fields.finish(builder)
}

const EMPTY: &str = "empty hash";

/// A builder for a hash from the fields decoded from an RDB. It uses a listpack while the limits
/// allow, and then the large encoding.
struct Fields {
    /// The position of the hash in the RDB input, for errors.
    at: usize,
    packed: Vec<u8>,
    large: Option<Box<Hash>>,
    duplicates: DuplicateElements,
}

impl Fields {
    fn new(at: usize) -> Fields {
        Fields {
            at,
            packed: listpack::new_empty().to_vec(),
            large: None,
            duplicates: DuplicateElements::default(),
        }
    }

    /// Starts in the large encoding if `count` fields exceed the limit for a listpack.
    fn reserve(&mut self, builder: &DecodeContext, count: u64) {
        if count > builder.limits.hash_max_listpack_entries as u64 {
            self.start_large(count);
        }
    }

    /// The count is untrusted, but the capacity is limited to one segment of the index.
    fn start_large(&mut self, count: u64) {
        self.large.get_or_insert_with(|| Box::new(Hash::with_capacity(count as usize)));
    }

    fn malformed(&self, reason: &'static str) -> DecodeError {
        Input::malformed(self.at, reason)
    }

    fn duplicate(&self) -> DecodeError {
        self.malformed("duplicate hash field")
    }

    #[inline]
    fn add(
        &mut self,
        builder: &DecodeContext,
        name: &[u8],
        value: &[u8],
        expire_at: Option<i64>,
    ) -> Result<(), DecodeError> {
        let limits = &builder.limits;
        if self.large.is_none() {
            let longest = limits.hash_max_listpack_value;
            let view = Listpack::new(&self.packed);
            if expire_at.is_none()
                && name.len() <= longest
                && value.len() <= longest
                && view.len() / 2 < limits.hash_max_listpack_entries
            {
                let end = view.end();
                let pair = [Element::of(name), Element::of(value)];
                ListpackMut::new(&mut self.packed).exchange(end..end, 0, &pair);
                return Ok(());
            }
            self.become_large(builder)?;
        }
        let hasher = &builder.hasher;
        let hash = self.large.as_mut().expect("the hash was just converted");
        if !hash.has_room() {
            return Err(self.malformed("hash is too large"));
        }
        let expiry = expire_at.map_or(FieldExpiry::Clear, FieldExpiry::At);
        let is_new = hash.set(hasher, hasher.hash(name), name, value, expiry);
        if is_new || self.duplicates.accept() { Ok(()) } else { Err(self.duplicate()) }
    }

    fn become_large(&mut self, builder: &DecodeContext) -> Result<(), DecodeError> {
        let hash = unpacked(&self.packed, &builder.hasher);
        if hash.len() * 2 != Listpack::new(&self.packed).len() {
            return Err(self.duplicate());
        }
        self.packed = Vec::new();
        self.large = Some(Box::new(hash));
        Ok(())
    }

    /// Adds fields to the hash being loaded, from a flat sequence of names, values and, if
    /// `with_times`, expiry times (0 for none).
    fn add_elements<'e>(
        &mut self,
        builder: &DecodeContext,
        mut elements: impl Iterator<Item = Element<'e>>,
        with_times: bool,
    ) -> Result<(), DecodeError> {
        let mut name_digits = itoa::Buffer::new();
        let mut value_digits = itoa::Buffer::new();
        while let (Some(name), Some(value)) = (elements.next(), elements.next()) {
            let expire_at = match with_times.then(|| elements.next()).flatten() {
                None | Some(Element::Integer(0)) => None,
                Some(Element::Integer(at)) => Some(at),
                Some(Element::Bytes(_)) => {
                    return Err(self.malformed("hash field expiry time is not an integer"));
                }
            };
            let name = name.text(&mut name_digits);
            let value = value.text(&mut value_digits);
            self.add(builder, name, value, expire_at)?;
        }
        Ok(())
    }

    /// Builds a loaded hash from the validated listpack `blob` with `fields` fields. The listpack
    /// is used unchanged if it is within the limits, and otherwise converted. Fails if it is empty
    /// or has duplicate names.
    fn whole_listpack(
        &mut self,
        builder: &DecodeContext,
        blob: Cow<[u8]>,
        fields: usize,
    ) -> Result<Collection, DecodeError> {
        let limits = &builder.limits;
        let longest = limits.hash_max_listpack_value;
        let listpack = Listpack::new(&blob);
        let fits = fields <= limits.hash_max_listpack_entries
            && (blob.len() <= longest || listpack.iter().all(|text| text.text_len() <= longest));
        if fits {
            self.packed = blob.into_owned();
        } else {
            self.become_large(builder)?;
            self.add_elements(builder, listpack.iter(), false)?;
        }
        self.finish(builder)
    }

    fn finish(&mut self, builder: &DecodeContext) -> Result<Collection, DecodeError> {
        if let Some(mut hash) = self.large.take() {
            if hash.next_expiry().is_some() {
                hash.flatten();
            }
            return if hash.is_empty() {
                Err(DecodeError::Empty { at: self.at, reason: EMPTY })
            } else {
                Ok(Collection::Large(LargeValue::Hash(hash)))
            };
        }
        let listpack = Listpack::new(&self.packed);
        if listpack.is_empty() {
            return Err(DecodeError::Empty { at: self.at, reason: EMPTY });
        }
        if has_duplicates(listpack, &builder.hasher) {
            return Err(self.duplicate());
        }
        Ok(Collection::Packed(Packing::Hash, std::mem::take(&mut self.packed)))
    }
}

/// Whether a listpack of field-value pairs has a duplicate field name.
fn has_duplicates(listpack: Listpack, hasher: &Hasher) -> bool {
    /// When a loaded hash has up to this many fields, the check for duplicate names compares them
    /// pairwise instead of hashing them.
    const FEW: usize = 12;
    let names = || listpack.iter().step_by(2);
    if listpack.len() <= 2 * FEW {
        let mut seen = [Element::Integer(0); FEW];
        return names().enumerate().any(|(index, name)| {
            // A crafted payload can have the same name as a string and as an integer.
            let is_same = |other: &Element| match (other, &name) {
                (Element::Integer(left), Element::Integer(right)) => left == right,
                _ => other.with_bytes(|left| name.with_bytes(|right| left == right)),
            };
            let is_seen = seen[..index].iter().any(is_same);
            seen[index] = name;
            is_seen
        });
    }
    let mut hashes: Vec<u64> =
        names().map(|name| name.with_bytes(|name| hasher.hash(name))).collect();
    hashes.sort_unstable();
    if hashes.windows(2).all(|pair| pair[0] != pair[1]) {
        return false;
    }
    let mut texts: Vec<Vec<u8>> = names().map(Element::to_vec).collect();
    texts.sort_unstable();
    texts.windows(2).any(|pair| pair[0] == pair[1])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use ringfort_collections::Limits;

    use super::super::dump;
    use super::*;
    use crate::OwnedEntry;
    use crate::rdb::decoder::testing::parse;

    #[test]
    fn field_times_in_the_format_of_redis_stop_at_its_limit() {
        let written = |at| {
            let type_byte = type_byte::HASH_METADATA;
            let mut out = Vec::new();
            let layout = LargeLayout { type_byte, earliest: 1, compress: false };
            layout.write_field(&mut out, FieldRef { name: b"f", value: b"v", expire_at: Some(at) });
            out
        };
        assert_eq!(written(i64::MAX), written(REDIS_TIME_MAX));
        assert_ne!(written(REDIS_TIME_MAX - 1), written(REDIS_TIME_MAX));
    }

    /// Regression: a hash field name that a listpack stores once as a string and once as an integer
    /// is a duplicate.
    #[test]
    fn a_string_and_an_equal_integer_are_duplicate_names() {
        let string = [0x81, b'7', 2];
        let integer = [7, 1];
        let value = [0x81, b'v', 2];
        let header = [18, 0, 0, 0, 4, 0];
        let bytes = [&header[..], &string, &value, &integer, &value, &[0xff]].concat();
        assert!(has_duplicates(Listpack::new(&bytes), &Hasher::new([1, 2, 3, 4])));
    }

    fn builder() -> DecodeContext {
        DecodeContext { hasher: Hasher::new([1, 2, 3, 4]), limits: Limits::default() }
    }

    type Model = BTreeMap<Vec<u8>, (Vec<u8>, Option<i64>)>;

    fn contents(collection: &Collection) -> Model {
        let mut model = Model::new();
        HashView::whole(collection.get()).expect("a hash").for_each(|name, found| {
            model.insert(name.to_vec(), (found.value.to_vec(), found.expire_at));
        });
        model
    }

    fn loaded(payload: &[u8]) -> Result<Model, dump::LoadError> {
        let loaded = dump::load(payload, &builder())?;
        match loaded.value {
            crate::rdb::StoredValue::Collection(collection) => Ok(contents(&collection)),
            other => panic!("expected a collection: {other:?}"),
        }
    }

    fn model(fields: &[(&str, &str, Option<i64>)]) -> Model {
        let field = |&(name, value, at): &(&str, &str, _)| (name.into(), (value.into(), at));
        fields.iter().map(field).collect()
    }

    fn collection(model: &Model) -> Collection {
        let builder = builder();
        let mut fields = Fields::new(0);
        for (name, (value, expire_at)) in model {
            fields.add(&builder, name, value, *expire_at).expect("names are unique");
        }
        fields.finish(&builder).expect("the hash is not empty")
    }

    const TIME: i64 = 4_102_444_800_123;

    /// Checks that a hash with field TTLs loads the same from each RDB encoding. The payloads are
    /// DUMP replies from valkey-server 9.1 and redis-server 8.0.
    #[test]
    fn field_ttls_from_valkey_and_redis_are_read() {
        let wanted = model(&[
            ("a", "1", None),
            ("bb", "22", Some(TIME)),
            ("ccc", "three", Some(TIME + 377)),
        ]);
        let valkey = b"\x16\x03\x01a\xc0\x01\xff\xff\xff\xff\xff\xff\xff\xff\x02bb\xc0\x16{\xd8\xc3,\xbb\x03\x00\x00\x03ccc\x05three\xf4\xd9\xc3,\xbb\x03\x00\x00P\x00\x9f\xe3\x045\xdeSL\x8d";
        assert_eq!(loaded(valkey), Ok(wanted.clone()));
        let redis = b"\x18{\xd8\xc3,\xbb\x03\x00\x00\x03\x01\x02bb\xc0\x16\x00\x01a\xc0\x01Az\x03ccc\x05three\x0c\x00F\xda\x91\xc0\t*K\x0c";
        assert_eq!(loaded(redis), Ok(wanted.clone()));
        let packed = b"\x19{\xd8\xc3,\xbb\x03\x00\x0044\x00\x00\x00\t\x00\x82bb\x03\x16\x01\xf4{\xd8\xc3,\xbb\x03\x00\x00\t\x83ccc\x04\x85three\x06\xf4\xf4\xd9\xc3,\xbb\x03\x00\x00\t\x81a\x02\x01\x01\x00\x01\xff\x0c\x00{\xf3l\xbb\xdc(\xa7a";
        assert_eq!(loaded(packed), Ok(wanted));
    }

    #[test]
    fn invalid_hashes_are_rejected() {
        let version = |body: &[u8]| if body[0] == type_byte::HASH_2 { 80 } else { 12 };
        let refused = |body: &[u8]| match loaded(&dump::sealed(body.to_vec(), version(body))) {
            Err(dump::LoadError::Value(
                DecodeError::Malformed { reason, .. } | DecodeError::Empty { reason, .. },
            )) => reason,
            other => panic!("{other:?}"),
        };
        assert_eq!(refused(b"\x04\x00"), "empty hash");
        assert_eq!(refused(b"\x16\x00"), "empty hash");
        assert_eq!(refused(b"\x10\x07\x07\0\0\0\0\0\xff"), "empty hash");
        assert_eq!(refused(b"\x04\x02\x01a\x01b\x01a\x01c"), "duplicate hash field");
        let packed = |texts: &[&str]| {
            let blob = listpack::from_texts(texts.iter().map(|text| text.as_bytes()));
            let mut body = vec![16];
            string::write_plain(&mut body, &blob);
            body
        };
        assert_eq!(refused(&packed(&["a"])), "hash field has no value");
        assert_eq!(refused(&packed(&["a", "1", "a", "2"])), "duplicate hash field");
        let names: Vec<String> = (0..40).map(|number| number.to_string()).collect();
        let mut many: Vec<&str> = names.iter().flat_map(|name| [&**name, "v"]).collect();
        assert_eq!(loaded(&dump::sealed(packed(&many), 10)).map(|model| model.len()), Ok(40));
        many.extend(["17", "again"]);
        assert_eq!(refused(&packed(&many)), "duplicate hash field");
        let never = b"\x18\xff\xff\xff\xff\xff\xff\xff\x7f\x01\x02\x01a\x01b";
        assert_eq!(refused(never), "hash field expiry time is out of range");
        // A huge declared count allocates nothing.
        let lie = dump::sealed(b"\x04\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a\x01b".to_vec(), 10);
        let cut = dump::LoadError::Value(DecodeError::CutShort { needs: 15 });
        assert_eq!(loaded(&lie), Err(cut));
    }

    #[test]
    fn written_type_suits_the_rdb_version() {
        let plain = collection(&model(&[("a", "1", None)]));
        let with_times = collection(&model(&[("a", "1", None), ("b", "2", Some(TIME))]));
        let types = |collection: &Collection| {
            [9, 10, 11, 12, 80, 81]
                .map(|version| type_byte(&collection.get(), Format { version, compress: false }))
        };
        assert_eq!(types(&plain), [4, 16, 16, 16, 16, 16]);
        assert_eq!(types(&with_times), [4, 4, 4, 24, 22, 22]);
    }

    fn any_model() -> impl Strategy<Value = Model> {
        let text = || {
            prop_oneof![
                prop::collection::vec(any::<u8>(), 0..10),
                any::<i64>().prop_map(|number| number.to_string().into_bytes()),
                Just(vec![b'x'; 70]),
            ]
        };
        let at = prop_oneof![0..REDIS_TIME_MAX, 0..i64::MAX / 2];
        let expire_at = prop_oneof![4 => Just(None), 1 => at.prop_map(Some)];
        prop::collection::btree_map(text(), (text(), expire_at), 1..40)
    }

    proptest! {
        #[test]
        fn hash_round_trips(
            model in any_model(),
            version in prop::sample::select(vec![9, 10, 11, 12, 80]),
            compress: bool,
        ) {
            let format = Format { version, compress };
            let collection = collection(&model);
            let value = collection.get();
            let mut body = vec![type_byte(&value, format)];
            write(&mut body, &value, format);
            let mut wanted = model;
            for (_, at) in wanted.values_mut() {
                *at = match version {
                    ..REDIS_12 => None,
                    VALKEY_80 => *at,
                    _ => at.map(|at| at.min(REDIS_TIME_MAX)),
                };
            }
            prop_assert_eq!(loaded(&dump::sealed(body, version)), Ok(wanted));
        }

        #[test]
        fn dump_preserves_field_ttls(model in any_model()) {
            let entry = OwnedEntry::collection(b"k", collection(&model), None, 0);
            let format = Format { version: 10, compress: true };
            prop_assert_eq!(loaded(&dump::dump(&entry.get(), format)), Ok(model));
        }

        #[test]
        fn decoding_never_panics(
            type_byte in prop::sample::select(vec![4u8, 9, 13, 16, 22, 24, 25]),
            model in any_model(),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
            noise in prop::collection::vec(any::<u8>(), 0..80),
        ) {
            let _ = parse(type_byte, &mut Input::new(&noise), &builder());
            // A valid hash with some bytes corrupted.
            let value = collection(&model);
            for version in [9, 10, 12, 80] {
                let format = Format { version, compress: false };
                let mut body = Vec::new();
                write(&mut body, &value.get(), format);
                for (index, byte) in &changes {
                    let index = index.index(body.len());
                    body[index] = *byte;
                }
                let own_type = super::type_byte(&value.get(), format);
                let _ = parse(own_type, &mut Input::new(&body), &builder());
                let _ = parse(type_byte, &mut Input::new(&body), &builder());
            }
        }
    }
}
