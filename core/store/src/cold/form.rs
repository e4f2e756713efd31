//! How a value is stored in a record, so that it comes back with the same encoding.
//!
//! Strings and packed collections are stored as they are in memory. Any other value is stored as its
//! RDB type and encoding, which a snapshot copies unless its version differs.

use ringfort_collections::{LargeSortedSet, Limits};
use ringfort_tier::{Damaged, Record, RecordContent};

use super::CapturedCold;
use crate::entry::{EntryRef, OwnedEntry};
use crate::rdb::entry::{write_entry, write_key};
use crate::rdb::hash::Templates;
use crate::rdb::value::{self, type_byte};
use crate::rdb::version::{REDIS_14, VALKEY_80};
use crate::rdb::{DecodeContext, Format, Input, StoredValue, list};
use crate::{Collection, Encoding, LargeValue, Packing, StringValue, Type, Value, extension};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Integer,
    String,
    /// A string that OBJECT ENCODING reports as `raw`.
    RawString,
    Packed(Packing),
    Rdb,
}

/// The forms, by their number in a record.
const FORMS: [Form; 9] = [
    Form::Integer,
    Form::String,
    Form::RawString,
    Form::Packed(Packing::List),
    Form::Packed(Packing::Intset),
    Form::Packed(Packing::Set),
    Form::Packed(Packing::Hash),
    Form::Packed(Packing::SortedSet),
    Form::Rdb,
];

/// The types, by their tag. The extension types follow, in the order of their registration.
const TYPES: [Type; 7] =
    [Type::String, Type::List, Type::Set, Type::SortedSet, Type::Hash, Type::Stream, Type::Stream];

/// The tag of a stream that needs RDB 14. A snapshot chooses its version without reading the tier,
/// so such streams have a tag of their own.
pub(crate) const EXTENDED_STREAM_TAG: u8 = 6;

pub(super) fn tag_of(entry: EntryRef) -> u8 {
    let tag = match entry.value() {
        Value::Extension(value) => {
            let name = value.extension_type().name;
            let mut registered = extension::registered().iter();
            registered.position(|known| known.name == name).map(|index| TYPES.len() + index)
        }
        Value::Stream(stream) if stream.is_extended() => return EXTENDED_STREAM_TAG,
        value => TYPES.iter().position(|known| *known == value.value_type()),
    };
    tag.expect("every type has a tag") as u8
}

pub(crate) fn type_of_tag(tag: u8) -> Type {
    TYPES.get(usize::from(tag)).copied().unwrap_or(Type::Extension)
}

pub(crate) fn type_name_of_tag(tag: u8) -> &'static str {
    match usize::from(tag).checked_sub(TYPES.len()) {
        Some(index) => extension::registered()[index].name,
        None => type_of_tag(tag).name(),
    }
}

/// Returns the content of a record for `entry`, which must not be cold.
pub(super) fn encode<'a>(entry: EntryRef<'a>, scratch: &'a mut Vec<u8>) -> RecordContent<'a> {
    scratch.clear();
    let (form, bytes) = match entry.value() {
        Value::String(StringValue::Integer(number)) => {
            scratch.extend_from_slice(&number.to_le_bytes());
            (Form::Integer, &scratch[..])
        }
        Value::String(StringValue::Bytes(bytes)) => match entry.encoding() {
            Encoding::Raw => (Form::RawString, bytes),
            _ => (Form::String, bytes),
        },
        Value::Packed(packing, packed) => (Form::Packed(packing), packed),
        large => {
            let format = lossless_format(&large);
            scratch.push(value::type_byte_of(&large, format));
            value::write(scratch, &large, format);
            (Form::Rdb, &scratch[..])
        }
    };
    let number = FORMS.iter().position(|known| *known == form).expect("all forms are listed");
    RecordContent { key: entry.key(), form: number as u8, value: bytes }
}

/// Only Valkey's version stores every field expiry time, and only Redis's stores every stream.
fn lossless_format(value: &Value) -> Format {
    let version = if matches!(value, Value::Hash(_)) { VALKEY_80 } else { REDIS_14 };
    Format { version, compress: false }
}

/// Gives a cold entry the value from its record, which has this `content`. Returns that record.
pub fn restore(
    entry: &mut OwnedEntry,
    content: &RecordContent,
    context: &DecodeContext,
) -> Result<Record, Damaged> {
    let record = entry.get().with_record(Record::clone).expect("the entry is cold");
    let expire_at = entry.get().expire_at();
    let access = entry.get().access();
    match form_of(content)? {
        Form::Integer => entry.set_integer(integer_of(content)?, expire_at, access),
        Form::String => entry.set_plain_string(content.value, expire_at, access),
        Form::RawString => {
            entry.set_plain_string(content.value, expire_at, access);
            entry.mark_raw();
        }
        Form::Packed(packing) => entry.set_packed(packing, content.value),
        Form::Rdb => entry.set_collection(decode_large(content, context)?),
    }
    Ok(record)
}

pub(crate) fn write_rdb(
    cold: &CapturedCold,
    content: &RecordContent,
    context: &DecodeContext,
    out: &mut Vec<u8>,
) -> Result<(), Damaged> {
    let CapturedCold { expire_at, hint, format, .. } = *cold;
    let decoded;
    let value = match (form_of(content)?, content.value) {
        (Form::Integer, _) => Value::String(StringValue::Integer(integer_of(content)?)),
        (Form::String | Form::RawString, bytes) => Value::String(StringValue::Bytes(bytes)),
        (Form::Packed(packing), packed) => Value::Packed(packing, packed),
        (Form::Rdb, [type_byte, encoded @ ..]) if is_written_alike(*type_byte, format) => {
            write_key(out, content.key, *type_byte, expire_at, hint);
            out.extend_from_slice(encoded);
            return Ok(());
        }
        (Form::Rdb, _) => {
            decoded = decode_large(content, context)?;
            decoded.get()
        }
    };
    write_entry(out, content.key, &value, expire_at, hint, format);
    Ok(())
}

/// Whether `format` uses the same RDB type as the record, so that the record's bytes can be copied
/// without decoding them.
fn is_written_alike(record_type: u8, format: Format) -> bool {
    match record_type {
        type_byte::SET | type_byte::HASH | type_byte::ZSET_2 | type_byte::MODULE => true,
        type_byte::LIST_QUICKLIST_2 => format.has_listpacks(),
        _ => false,
    }
}

fn form_of(content: &RecordContent) -> Result<Form, Damaged> {
    FORMS.get(usize::from(content.form)).copied().ok_or(Damaged)
}

fn integer_of(content: &RecordContent) -> Result<i64, Damaged> {
    content.value.try_into().map(i64::from_le_bytes).map_err(|_| Damaged)
}

/// Decodes a collection that was not packed. Packing it now would change the encoding that clients
/// see, so it stays unpacked however small it is.
fn decode_large(content: &RecordContent, context: &DecodeContext) -> Result<Collection, Damaged> {
    let limits = Limits {
        hash_max_listpack_entries: 0,
        set_max_intset_entries: 0,
        set_max_listpack_entries: 0,
        zset_max_listpack_entries: 0,
        ..context.limits
    };
    let unpacked = DecodeContext { hasher: context.hasher.clone(), limits };
    let (type_byte, encoded) = content.value.split_first().ok_or(Damaged)?;
    match value::parse(*type_byte, &mut Input::new(encoded), &unpacked, &Templates::default()) {
        Ok(StoredValue::Collection(Collection::Packed(Packing::List, packed))) => {
            Ok(list::unpacked(&packed, context))
        }
        // The limits above also rule out the small form of this encoding.
        Ok(StoredValue::Collection(Collection::Large(LargeValue::SortedSet(mut set)))) => {
            if let LargeSortedSet::Tree(tree) = *set {
                *set = LargeSortedSet::of(tree, &context.limits);
            }
            Ok(Collection::Large(LargeValue::SortedSet(set)))
        }
        Ok(StoredValue::Collection(collection)) => Ok(collection),
        _ => Err(Damaged),
    }
}
