//! The encoding of a shard's reply, in RESP2.

use ringfort_resp::{Reply, Value as Resp};
use roaring::RoaringBitmap;

use crate::value::{Part, Row, Value};

/// Returns slots as text, such as `0-99,512-512`.
pub fn slots_text(slots: &RoaringBitmap) -> String {
    let mut slots = slots.iter();
    let ranges = std::iter::from_fn(|| slots.next_range())
        .map(|range| format!("{}-{}", range.start(), range.end()));
    ranges.collect::<Vec<_>>().join(",")
}

/// The inverse of [`slots_text`]. Returns `None` unless each range is two 16-bit numbers.
pub fn parse_slots(text: &[u8]) -> Option<RoaringBitmap> {
    let mut slots = RoaringBitmap::new();
    for range in str::from_utf8(text).ok()?.split_terminator(',') {
        let (first, last) = range.split_once('-')?;
        let first = first.parse::<u16>().ok()?;
        let last = last.parse::<u16>().ok()?;
        slots.insert_range(u32::from(first)..=u32::from(last));
    }
    Some(slots)
}

/// A number is sent as its bits, so that it arrives unchanged.
fn write_value(reply: &mut Reply, value: &Value) {
    match value {
        Value::Missing => reply.simple(""),
        Value::Null => reply.null(),
        Value::Number(number) => reply.int(number.to_bits() as i64),
        Value::Text(text) => reply.bulk(text),
        Value::List(items) => reply.array_of(items, write_value),
    }
}

fn read_value(value: &Resp) -> Value {
    match value {
        Resp::Null => Value::Null,
        Resp::Integer(bits) => Value::Number(f64::from_bits(*bits as u64)),
        Resp::Bulk(text) => Value::text(text),
        Resp::Array(items) => Value::List(items.iter().map(read_value).collect()),
        _ => Value::Missing,
    }
}

/// Each part is its total followed by its rows.
pub fn write_parts(reply: &mut Reply, parts: &[Part]) {
    reply.array_of(parts, |reply, part| {
        reply.array(1 + part.rows.len());
        reply.int(part.total as i64);
        for Row { key, number, values, fields } in &part.rows {
            reply.array(3 + 2 * fields.len());
            reply.bulk(key);
            reply.int((*number).into());
            reply.array_of(values, write_value);
            for (name, value) in fields {
                reply.bulk(name);
                write_value(reply, value);
            }
        }
    });
}

/// Decodes a row of [`write_parts`]: the key, the document's number, an array of the values, and
/// then each field's name and value. Returns `None` if it has another shape.
pub fn read_row(row: &Resp) -> Option<Row> {
    let [Resp::Bulk(key), Resp::Integer(number), values, fields @ ..] = row.members() else {
        return None;
    };
    let (pairs, _) = fields.as_chunks();
    let fields = pairs.iter().map(|[name, value]| Some((name.bytes()?.into(), read_value(value))));
    let fields = fields.collect::<Option<_>>()?;
    let values = values.members().iter().map(read_value).collect();
    Some(Row { key: key[..].into(), number: *number as u32, values, fields })
}

/// Returns a part's total and its rows, which are still encoded.
pub fn read_part(part: &Resp) -> Option<(u64, &[Resp])> {
    let [Resp::Integer(total), rows @ ..] = part.members() else { return None };
    Some((u64::try_from(*total).ok()?, rows))
}
