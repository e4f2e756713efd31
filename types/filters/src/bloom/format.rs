//! A Bloom filter's RDB fields and its BF.SCANDUMP header.

use ringfort_store::extension::Field::{Double, Integer};
use ringfort_store::extension::{
    ExtensionValue, Fields, INVALID_FIELDS, LoadError, Saved, UNKNOWN_VERSION,
};

use super::layer::{Layer, Shape};
use super::{Bloom, EXACT_SIZE, HASH_64, NON_SCALING, TYPE};
use crate::chunks::take;
use crate::limits;
use crate::paged::Paged;

const KNOWN_OPTIONS: u32 = EXACT_SIZE | HASH_64 | NON_SCALING;
/// Halving an error rate this often makes it zero, so no filter grows further.
const LAYERS_MAX: u32 = 1075;

pub fn save(filter: &Bloom) -> Vec<Saved> {
    let Bloom { layers, items, options, expansion } = filter;
    let head = [*items, layers.len() as u64, (*options).into(), (*expansion).into()];
    let mut saved = Vec::from(head.map(Integer).map(Saved::Field));
    for Layer { shape, items, bitmap, .. } in layers {
        let fields = [
            Integer(shape.capacity),
            Double(shape.error_rate),
            Integer(shape.hashes.into()),
            Double(shape.bits_per_item),
            Integer(shape.bits),
            Integer(shape.power.into()),
        ];
        saved.extend(fields.map(Saved::Field));
        saved.extend([bitmap.save(), Saved::Field(Integer(*items))]);
    }
    saved
}

pub fn load(version: u16, fields: &mut Fields) -> Result<Box<dyn ExtensionValue>, LoadError> {
    if version > TYPE.version {
        return Err(UNKNOWN_VERSION);
    }
    let (items, layer_count) = (fields.integer()?, fields.integer()?);
    let options = if version >= 2 { narrow(fields.integer()?)? } else { 0 };
    let expansion = if version >= 4 { narrow(fields.integer()?)? } else { 2 };
    if !(1..=LAYERS_MAX.into()).contains(&layer_count) || options & !KNOWN_OPTIONS != 0 {
        return Err(INVALID_FIELDS);
    }
    let mut layers = Vec::new();
    for _ in 0..layer_count {
        let (capacity, error_rate) = (fields.integer()?, fields.double()?);
        let (hashes, bits_per_item) = (narrow(fields.integer()?)?, fields.double()?);
        let (bits, power) = match version {
            0 => ((capacity as f64 * bits_per_item) as u64, 0),
            _ => (fields.integer()?, narrow(fields.integer()?)?),
        };
        let shape = Shape { capacity, error_rate, bits_per_item, hashes, bits, power };
        let bitmap = Paged::load(fields.pages()?, shape.bytes()).filter(|_| shape.is_valid());
        layers.push(Layer::new(shape, fields.integer()?, bitmap.ok_or(INVALID_FIELDS)?));
    }
    layers.shrink_to_fit();
    Ok(Box::new(Bloom { layers, items, options, expansion }))
}

fn narrow<T: TryFrom<u64>>(number: u64) -> Result<T, LoadError> {
    T::try_from(number).map_err(|_| INVALID_FIELDS)
}

pub fn header(filter: &Bloom) -> Vec<u8> {
    let mut out = filter.items.to_le_bytes().to_vec();
    for number in [filter.layers.len() as u32, filter.options, filter.expansion] {
        out.extend(number.to_le_bytes());
    }
    for Layer { shape, items, .. } in &filter.layers {
        let rates = [shape.error_rate, shape.bits_per_item].map(f64::to_bits);
        for number in [shape.bytes(), shape.bits, *items].into_iter().chain(rates) {
            out.extend(number.to_le_bytes());
        }
        out.extend(shape.hashes.to_le_bytes());
        out.extend(shape.capacity.to_le_bytes());
        out.push(shape.power);
    }
    out
}

/// Returns the filter that an untrusted header describes, with no bits set.
pub fn parse_header(mut header: &[u8]) -> Option<Bloom> {
    let header = &mut header;
    let items = u64::from_le_bytes(take(header)?);
    let [layer_count, options, expansion] =
        [take(header)?, take(header)?, take(header)?].map(u32::from_le_bytes);
    if !(1..=LAYERS_MAX).contains(&layer_count) || options & !KNOWN_OPTIONS != 0 {
        return None;
    }
    let (mut layers, mut total_bytes, mut total_items) = (Vec::new(), 0, 0u64);
    for _ in 0..layer_count {
        let [bytes, bits, items] =
            [take(header)?, take(header)?, take(header)?].map(u64::from_le_bytes);
        let [error_rate, bits_per_item] = [take(header)?, take(header)?].map(f64::from_le_bytes);
        let hashes = u32::from_le_bytes(take(header)?);
        let capacity = u64::from_le_bytes(take(header)?);
        let [power] = take(header)?;
        let shape = Shape { capacity, error_rate, bits_per_item, hashes, bits, power };
        if !shape.is_valid() || bytes != shape.bytes() || !limits::has_room(total_bytes, bytes) {
            return None;
        }
        total_bytes += bytes;
        total_items = total_items.checked_add(items)?;
        layers.push(Layer::new(shape, items, Paged::zeroed(bytes as usize)));
    }
    layers.shrink_to_fit();
    (header.is_empty() && items == total_items).then_some(Bloom {
        layers,
        items,
        options,
        expansion,
    })
}
