//! Builds a value from JSON text, which `serde_json` parses.

use std::sync::Arc;
use std::{fmt, io};

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::float::FloatType;
use crate::value::{Kind, Large, Number, Packer, Value, packed};

/// Parses one JSON value. The numbers of an array, up to its first element of another type, are
/// rounded to `float_type`. Fails on invalid or too deeply nested text, on a string of 4 GiB or
/// more, and on a number that overflows `float_type`.
pub fn parse(text: &str, float_type: Option<FloatType>) -> serde_json::Result<Value> {
    build(serde_json::Deserializer::from_str(text), float_type)
}

/// Like [`parse`], for text that need not be in memory at once.
pub fn read(text: impl io::Read) -> serde_json::Result<Value> {
    build(serde_json::Deserializer::from_reader(io::BufReader::new(text)), None)
}

fn build<'de>(
    mut parser: serde_json::Deserializer<impl serde_json::de::Read<'de>>,
    float_type: Option<FloatType>,
) -> serde_json::Result<Value> {
    let value = Value::build(|out| Seed { out, float_type }.deserialize(&mut parser))?;
    parser.end()?;
    Ok(value)
}

#[inline]
fn checked<E: de::Error>(text: &str) -> Result<&[u8], E> {
    let is_short = text.len() <= packed::STRING_BYTES_MAX;
    if is_short { Ok(text.as_bytes()) } else { Err(E::custom("string of 4 GiB or more")) }
}

/// Appends a packed value to `out`, or returns a large one.
struct Seed<'a> {
    out: &'a mut Vec<u8>,
    float_type: Option<FloatType>,
}

type Built<E> = Result<Option<Arc<Large>>, E>;

impl Seed<'_> {
    #[inline]
    fn nested(&mut self) -> Seed<'_> {
        Seed { out: self.out, float_type: self.float_type }
    }

    #[inline]
    fn scalar<E>(self, kind: Kind) -> Built<E> {
        packed::push(self.out, kind);
        Ok(None)
    }

    /// Rounds the value at `start` if it is a number, and returns whether it is.
    fn narrow<E: de::Error>(&mut self, start: usize, float_type: FloatType) -> Result<bool, E> {
        let value = &self.out[start..];
        // A large value leaves nothing in the buffer.
        if value.is_empty() {
            return Ok(false);
        }
        let Kind::Number(number) = packed::kind(value) else { return Ok(false) };
        let Some(number) = float_type.narrow(number.to_float()) else {
            let name = format!("{float_type:?}").to_uppercase();
            return Err(E::custom(format_args!("value out of range for {name}")));
        };
        self.out.truncate(start);
        packed::push(self.out, Kind::Number(Number::Float(number)));
        Ok(true)
    }
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = Option<Arc<Large>>;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Built<D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = Option<Arc<Large>>;

    fn expecting(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Built<E> {
        self.scalar(Kind::Null)
    }

    fn visit_bool<E>(self, is_true: bool) -> Built<E> {
        self.scalar(Kind::Boolean(is_true))
    }

    fn visit_i64<E>(self, number: i64) -> Built<E> {
        self.scalar(Kind::Number(Number::Integer(number)))
    }

    fn visit_u64<E>(self, number: u64) -> Built<E> {
        self.scalar(Kind::Number(Number::unsigned(number)))
    }

    fn visit_f64<E>(self, number: f64) -> Built<E> {
        self.scalar(Kind::Number(Number::Float(number)))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Built<E> {
        self.scalar(Kind::String(checked(text)?))
    }

    /// Only a string without escapes can be borrowed from the text.
    #[inline]
    fn visit_borrowed_str<E: de::Error>(self, text: &'de str) -> Built<E> {
        packed::push_string(self.out, checked(text)?, true);
        Ok(None)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Built<A::Error> {
        let mut packer = Packer::new(self.out, false);
        let mut start = self.out.len();
        let mut float_type = self.float_type;
        while let Some(large) = elements.next_element_seed(self.nested())? {
            if let Some(narrow_type) = float_type
                && !self.narrow(start, narrow_type)?
            {
                float_type = None;
            }
            packer.end_item(self.out, large);
            start = self.out.len();
        }
        Ok(packer.finish(self.out))
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Built<A::Error> {
        let mut packer = Packer::new(self.out, true);
        while members.next_key_seed(self.nested())?.is_some() {
            let large = members.next_value_seed(self.nested())?;
            packer.end_item(self.out, large);
        }
        Ok(packer.finish_merging_names(self.out))
    }
}
