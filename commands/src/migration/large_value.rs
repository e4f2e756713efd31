//! A large value that is being migrated. It is captured by reference and sent in parts, so that
//! neither node blocks for long.
//!
//! The elements of a list, set, sorted set or hash are sent as the commands that add them. Streams
//! and extensions cannot be expressed that way, so each is sent as one RESTORE payload.

use std::borrow::Cow;

use bytes::Bytes;
use ringfort_collections::Limits;
use ringfort_core::propagation::recreate::{self, restore, verb_of};
use ringfort_resp::encode::write_command;
use ringfort_resp::text::score;
use ringfort_store::rdb::slices::{self, Slices};
use ringfort_store::rdb::value::type_byte_of;
use ringfort_store::rdb::version::VALKEY_80;
use ringfort_store::rdb::{Format, Input, dump, length, string};
use ringfort_store::{EntryRef, Type, Value, garbage};

/// RDB version 9, the last one that writes collections element by element.
const BY_ELEMENT: Format = Format { version: 9, compress: false };

/// The format that writes each field of a hash with its own expiry time, which is negative for none.
const WITH_FIELD_TIMES: Format = Format { version: VALKEY_80, compress: false };

const OURS: &str = "the slice is valid RDB written by this node";

pub(super) struct LargeValueExport {
    key: Box<[u8]>,
    expire_at: Option<i64>,
    has_begun: bool,
    value: ExportForm,
}

enum ExportForm {
    Text { bytes: Bytes, sent: usize },
    Elements { slices: Box<dyn Slices>, verb: &'static [u8] },
    FieldsWithTimes { slices: Box<dyn Slices> },
    Whole { slices: Box<dyn Slices>, body: Vec<u8>, version: u16 },
}

impl LargeValueExport {
    /// Captures the entry's value by reference, so that a slot migration can send it in parts.
    /// Returns `None` if the value uses fewer than `bytes_min` bytes outside its entry.
    pub(super) fn of(entry: &EntryRef<'_>, bytes_min: usize) -> Option<LargeValueExport> {
        let value = entry.value();
        let value = match (entry.share_large_from(bytes_min), verb_of(&value)) {
            (Some(bytes), _) => ExportForm::Text { bytes, sent: 0 },
            (None, Some(verb)) => {
                ExportForm::Elements { slices: slices::hold(&value, BY_ELEMENT, bytes_min)?, verb }
            }
            (None, None) if has_room_for_field_times(&value) => ExportForm::FieldsWithTimes {
                slices: slices::hold(&value, WITH_FIELD_TIMES, bytes_min)?,
            },
            (None, None) => {
                let format = dump::format_of(&value, recreate::FORMAT);
                let slices = slices::hold(&value, format, bytes_min)?;
                let body = vec![type_byte_of(&value, format)];
                ExportForm::Whole { slices, body, version: format.version }
            }
        };
        let (key, expire_at) = (entry.key().into(), entry.expire_at());
        Some(LargeValueExport { key, expire_at, has_begun: false, value })
    }

    /// Appends to `out` the commands that recreate about `bytes_max` more bytes of a large value on
    /// a slot migration's target. A value that is sent as one RESTORE appends nothing until its
    /// payload is complete. Returns `true` once the whole value is written.
    pub(super) fn write_some(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> bool {
        let (key, is_first) = (&*self.key, !std::mem::replace(&mut self.has_begun, true));
        let mut digits = itoa::Buffer::new();
        let time = digits.format(self.expire_at.unwrap_or(0)).as_bytes();
        let is_last = match &mut self.value {
            ExportForm::Text { bytes, sent } => {
                let end = bytes.len().min(*sent + bytes_max.max(1));
                let verb: &[u8] = if is_first { b"SET" } else { b"APPEND" };
                write_command(out, [verb, key, &bytes[*sent..end]].into_iter());
                *sent = end;
                end == bytes.len()
            }
            ExportForm::Elements { slices, verb } => {
                if is_first {
                    write_command(out, [&b"DEL"[..], key].into_iter());
                }
                let mut written = Vec::new();
                let is_last = slices.write_some(&mut written, bytes_max);
                write_elements(out, verb, key, &written, is_first);
                is_last
            }
            ExportForm::FieldsWithTimes { slices } => {
                if is_first {
                    write_command(out, [&b"DEL"[..], key].into_iter());
                }
                let mut written = Vec::new();
                let is_last = slices.write_some(&mut written, bytes_max);
                write_fields(out, key, &written, is_first);
                is_last
            }
            ExportForm::Whole { slices, body, version } => {
                let is_last = slices.write_some(body, bytes_max);
                if is_last {
                    let payload = dump::sealed(std::mem::take(body), *version);
                    write_command(out, restore(key, time, &payload).into_iter());
                }
                return is_last;
            }
        };
        if is_last && self.expire_at.is_some() {
            write_command(out, [&b"PEXPIREAT"[..], key, time].into_iter());
        }
        is_last
    }
}

impl Drop for LargeValueExport {
    fn drop(&mut self) {
        let nothing = ExportForm::Text { bytes: Bytes::new(), sent: 0 };
        match std::mem::replace(&mut self.value, nothing) {
            ExportForm::Elements { slices, .. }
            | ExportForm::FieldsWithTimes { slices }
            | ExportForm::Whole { slices, .. } => garbage::discard(slices),
            ExportForm::Text { .. } => {}
        }
    }
}

/// Whether `value` is a hash on which HPEXPIREAT cannot fail. That needs room to rewrite the whole
/// hash, in addition to the fields that it has rewritten before.
fn has_room_for_field_times(value: &Value) -> bool {
    value.value_type() == Type::Hash
        && value.arena_bytes() < Limits::default().collection_bytes_max / 8
}

/// Appends to `out` the command `verb` (such as RPUSH or ZADD) that adds the elements in `slice` to
/// `key`. `slice` holds RDB-encoded elements that this node wrote. If `is_first` is set, it starts
/// with the element count, which is skipped.
fn write_elements(out: &mut Vec<u8>, verb: &[u8], key: &[u8], slice: &[u8], is_first: bool) {
    let mut input = Input::new(slice);
    if is_first {
        length::parse(&mut input).expect(OURS);
    }
    let mut parts: Vec<Cow<'_, [u8]>> = vec![verb.into(), key.into()];
    while input.position() < slice.len() {
        let element = string::parse_bytes(&mut input).expect(OURS);
        if verb == b"ZADD" {
            let score = f64::from_le_bytes(input.array().expect(OURS));
            parts.push(score::format(score).to_vec().into());
        }
        parts.push(element);
    }
    if parts.len() > 2 {
        write_command(out, parts.iter().map(|part| &**part));
    }
}

/// Like [`write_elements`], for the fields of a hash in the format [`WITH_FIELD_TIMES`]. Each TTL
/// follows its field directly, so that no part of the stream leaves a field without it.
fn write_fields(out: &mut Vec<u8>, key: &[u8], slice: &[u8], is_first: bool) {
    let mut input = Input::new(slice);
    if is_first {
        length::parse(&mut input).expect(OURS);
    }
    let mut digits = itoa::Buffer::new();
    while input.position() < slice.len() {
        let name = string::parse_bytes(&mut input).expect(OURS);
        let value = string::parse_bytes(&mut input).expect(OURS);
        let expire_at = i64::from_le_bytes(input.array().expect(OURS));
        write_command(out, [&b"HSET"[..], key, &name, &value].into_iter());
        if expire_at >= 0 {
            let time = digits.format(expire_at).as_bytes();
            write_command(out, [&b"HPEXPIREAT"[..], key, time, b"FIELDS", b"1", &name].into_iter());
        }
    }
}
