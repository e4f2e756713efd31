//! Reads the CBOR (RFC 8949) that Redis 8.8 stores: JSON's types with definite lengths, and the
//! little-endian typed arrays of RFC 8746.

use std::sync::Arc;

use crate::float::{FloatType, from_f16_bits};
use crate::value::{DEPTH_MAX, Kind, Large, Number, Packer, Value, packed};

/// Redis's own tag for an array of bfloat16.
const BF16_ARRAY: u64 = 0x10000;

pub fn decode(bytes: &[u8]) -> Option<Value> {
    let mut reader = Reader(bytes);
    let value = Value::build(|out| reader.value(out, 0)).ok()?;
    reader.0.is_empty().then_some(value)
}

struct Invalid;

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: u64) -> Result<&'a [u8], Invalid> {
        self.0.split_off(..usize::try_from(bytes).map_err(|_| Invalid)?).ok_or(Invalid)
    }

    /// Returns an item's major type, its additional information and its argument.
    fn head(&mut self) -> Result<(u8, u8, u64), Invalid> {
        let first = self.take(1)?[0];
        let argument = match first & 31 {
            small @ 0..24 => small.into(),
            width @ 24..28 => (self.take(1 << (width - 24))?.iter())
                .fold(0, |number, byte| number << 8 | u64::from(*byte)),
            _ => return Err(Invalid),
        };
        Ok((first >> 5, first & 31, argument))
    }

    fn text(&mut self, bytes: u64) -> Result<Kind<'a>, Invalid> {
        if bytes > packed::STRING_BYTES_MAX as u64 {
            return Err(Invalid);
        }
        let text = str::from_utf8(self.take(bytes)?).map_err(|_| Invalid)?;
        Ok(Kind::String(text.as_bytes()))
    }

    fn value(&mut self, out: &mut Vec<u8>, depth: usize) -> Result<Option<Arc<Large>>, Invalid> {
        let scalar = match self.head()? {
            (0, _, number) => Kind::Number(Number::unsigned(number)),
            (1, _, number) => {
                Kind::Number(Number::Integer(!i64::try_from(number).map_err(|_| Invalid)?))
            }
            (3, _, bytes) => self.text(bytes)?,
            (major @ (4 | 5), _, len) if depth < DEPTH_MAX => {
                let mut packer = Packer::new(out, major == 5);
                for _ in 0..len {
                    if major == 5 {
                        let (3, _, bytes) = self.head()? else { return Err(Invalid) };
                        packed::push(out, self.text(bytes)?);
                    }
                    let large = self.value(out, depth + 1)?;
                    packer.end_item(out, large);
                }
                return Ok(if major == 5 {
                    packer.finish_merging_names(out)
                } else {
                    packer.finish(out)
                });
            }
            (6, _, tag) if depth < DEPTH_MAX => return self.typed_array(out, tag),
            (7, truth @ (20 | 21), _) => Kind::Boolean(truth == 21),
            (7, 22, _) => Kind::Null,
            (7, 25, bits) => float(FloatType::F64, from_f16_bits(bits as u16))?,
            (7, 26, bits) => float(FloatType::F64, f32::from_bits(bits as u32).into())?,
            (7, 27, bits) => float(FloatType::F64, f64::from_bits(bits))?,
            _ => return Err(Invalid),
        };
        packed::push(out, scalar);
        Ok(None)
    }

    fn typed_array(&mut self, out: &mut Vec<u8>, tag: u64) -> Result<Option<Arc<Large>>, Invalid> {
        let width = match tag {
            64 | 72 => 1,
            69 | 77 | 84 | BF16_ARRAY => 2,
            70 | 78 | 85 => 4,
            71 | 79 | 86 => 8,
            _ => return Err(Invalid),
        };
        let (2, _, bytes) = self.head()? else { return Err(Invalid) };
        let elements = self.take(bytes)?.chunks_exact(width);
        if !elements.remainder().is_empty() {
            return Err(Invalid);
        }
        let mut packer = Packer::new(out, false);
        for element in elements {
            let bits = element.iter().rfold(0, |bits, byte| bits << 8 | u64::from(*byte));
            let unused = 64 - 8 * width;
            let number = match tag {
                64..72 => Kind::Number(Number::unsigned(bits)),
                72..80 => Kind::Number(Number::Integer((bits << unused) as i64 >> unused)),
                84 => float(FloatType::F16, from_f16_bits(bits as u16))?,
                85 => float(FloatType::F32, f32::from_bits(bits as u32).into())?,
                86 => float(FloatType::F64, f64::from_bits(bits))?,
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
