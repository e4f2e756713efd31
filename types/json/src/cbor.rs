//! Reads the CBOR (RFC 8949) that Redis 8.8 stores: JSON's types with definite lengths, and the
//! little-endian typed arrays of RFC 8746.

use std::sync::Arc;

use crate::float::{FloatType, from_f16_bits};
use crate::value::{DEPTH_MAX, Kind, Large, Number, Packer, Value, packed};

// An item's first byte holds its major type and its additional information (RFC 8949, section 3).
const MAJOR_SHIFT: u8 = 5;
const INFO_MASK: u8 = 0x1f;

const MAJOR_UNSIGNED: u8 = 0;
const MAJOR_NEGATIVE: u8 = 1;
const MAJOR_BYTES: u8 = 2;
const MAJOR_TEXT: u8 = 3;
const MAJOR_ARRAY: u8 = 4;
const MAJOR_MAP: u8 = 5;
const MAJOR_TAG: u8 = 6;
const MAJOR_SIMPLE: u8 = 7;

// Additional information in this range announces an argument of 1, 2, 4 or 8 bytes. A lower value
// is the argument itself.
const INFO_ONE_BYTE: u8 = 24;
const INFO_EIGHT_BYTES: u8 = 27;

// The additional information of simple values and floats.
const INFO_FALSE: u8 = 20;
const INFO_TRUE: u8 = 21;
const INFO_NULL: u8 = 22;
const INFO_F16: u8 = 25;
const INFO_F32: u8 = 26;
const INFO_F64: u8 = 27;

// The tags of little-endian typed arrays (RFC 8746).
const U8_ARRAY: u64 = 64;
const U16_ARRAY: u64 = 69;
const U32_ARRAY: u64 = 70;
const U64_ARRAY: u64 = 71;
const I8_ARRAY: u64 = 72;
const I16_ARRAY: u64 = 77;
const I32_ARRAY: u64 = 78;
const I64_ARRAY: u64 = 79;
const F16_ARRAY: u64 = 84;
const F32_ARRAY: u64 = 85;
const F64_ARRAY: u64 = 86;
/// Redis's own tag for an array of bfloat16.
const BF16_ARRAY: u64 = 0x10000;

/// Returns `None` unless `bytes` are exactly one supported item, with finite numbers and nesting up
/// to [`DEPTH_MAX`].
pub fn decode(bytes: &[u8]) -> Option<Value> {
    let mut reader = Reader { rest: bytes };
    let value = Value::build(|out| reader.value(out, 0)).ok()?;
    if reader.rest.is_empty() { Some(value) } else { None }
}

struct Invalid;

/// The start of an item.
struct Head {
    major: u8,
    /// The additional information.
    info: u8,
    /// A number, a length, a tag or the bits of a float, depending on the major type.
    argument: u64,
}

struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: u64) -> Result<&'a [u8], Invalid> {
        let bytes = usize::try_from(bytes).map_err(|_| Invalid)?;
        self.rest.split_off(..bytes).ok_or(Invalid)
    }

    fn head(&mut self) -> Result<Head, Invalid> {
        let first = self.take(1)?[0];
        let info = first & INFO_MASK;
        let argument: u64 = match info {
            0..INFO_ONE_BYTE => u64::from(info),
            INFO_ONE_BYTE..=INFO_EIGHT_BYTES => {
                let bytes = self.take(1 << (info - INFO_ONE_BYTE))?;
                bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
            }
            _ => return Err(Invalid),
        };
        Ok(Head { major: first >> MAJOR_SHIFT, info, argument })
    }

    /// Takes the head of a string of the type `major`, and returns the string's length in bytes.
    fn string_head(&mut self, major: u8) -> Result<u64, Invalid> {
        let head = self.head()?;
        if head.major == major { Ok(head.argument) } else { Err(Invalid) }
    }

    fn text(&mut self, bytes: u64) -> Result<Kind<'a>, Invalid> {
        if bytes > packed::STRING_BYTES_MAX as u64 {
            return Err(Invalid);
        }
        let text = str::from_utf8(self.take(bytes)?).map_err(|_| Invalid)?;
        Ok(Kind::String(text.as_bytes()))
    }

    fn value(&mut self, out: &mut Vec<u8>, depth: usize) -> Result<Option<Arc<Large>>, Invalid> {
        let Head { major, info, argument } = self.head()?;
        let scalar = match major {
            MAJOR_UNSIGNED => Kind::Number(Number::unsigned(argument)),
            MAJOR_NEGATIVE => {
                let complement = i64::try_from(argument).map_err(|_| Invalid)?;
                Kind::Number(Number::Integer(!complement))
            }
            MAJOR_TEXT => self.text(argument)?,
            MAJOR_ARRAY | MAJOR_MAP if depth < DEPTH_MAX => {
                let is_object = major == MAJOR_MAP;
                let mut packer = Packer::new(out, is_object);
                for _ in 0..argument {
                    if is_object {
                        let name_bytes = self.string_head(MAJOR_TEXT)?;
                        packed::push(out, self.text(name_bytes)?);
                    }
                    let large = self.value(out, depth + 1)?;
                    packer.end_item(out, large);
                }
                return Ok(if is_object {
                    packer.finish_merging_names(out)
                } else {
                    packer.finish(out)
                });
            }
            MAJOR_TAG if depth < DEPTH_MAX => return self.typed_array(out, argument),
            MAJOR_SIMPLE => match info {
                INFO_FALSE => Kind::Boolean(false),
                INFO_TRUE => Kind::Boolean(true),
                INFO_NULL => Kind::Null,
                INFO_F16 => float(FloatType::F64, from_f16_bits(argument as u16))?,
                INFO_F32 => float(FloatType::F64, f32::from_bits(argument as u32).into())?,
                INFO_F64 => float(FloatType::F64, f64::from_bits(argument))?,
                _ => return Err(Invalid),
            },
            _ => return Err(Invalid),
        };
        packed::push(out, scalar);
        Ok(None)
    }

    fn typed_array(&mut self, out: &mut Vec<u8>, tag: u64) -> Result<Option<Arc<Large>>, Invalid> {
        let width = match tag {
            U8_ARRAY | I8_ARRAY => 1,
            U16_ARRAY | I16_ARRAY | F16_ARRAY | BF16_ARRAY => 2,
            U32_ARRAY | I32_ARRAY | F32_ARRAY => 4,
            U64_ARRAY | I64_ARRAY | F64_ARRAY => 8,
            _ => return Err(Invalid),
        };
        let bytes = self.string_head(MAJOR_BYTES)?;
        let elements = self.take(bytes)?.chunks_exact(width);
        if !elements.remainder().is_empty() {
            return Err(Invalid);
        }
        let mut packer = Packer::new(out, false);
        for element in elements {
            let bits = element.iter().rfold(0, |bits, byte| bits << 8 | u64::from(*byte));
            let unused = 64 - 8 * width;
            let number = match tag {
                U8_ARRAY..=U64_ARRAY => Kind::Number(Number::unsigned(bits)),
                I8_ARRAY..=I64_ARRAY => {
                    Kind::Number(Number::Integer((bits << unused) as i64 >> unused))
                }
                F16_ARRAY => float(FloatType::F16, from_f16_bits(bits as u16))?,
                F32_ARRAY => float(FloatType::F32, f32::from_bits(bits as u32).into())?,
                F64_ARRAY => float(FloatType::F64, f64::from_bits(bits))?,
                _ => float(FloatType::Bf16, f32::from_bits((bits as u32) << 16).into())?,
            };
            packed::push(out, number);
            packer.end_item(out, None);
        }
        Ok(packer.finish(out))
    }
}

fn float(float_type: FloatType, number: f64) -> Result<Kind<'static>, Invalid> {
    Ok(Kind::Number(Number::Float(float_type.narrow(number).ok_or(Invalid)?)))
}
