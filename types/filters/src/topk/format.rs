//! The RDB fields of a Top-K.
//!
//! Redis stores its heap as C structures: a 32-bit fingerprint and length, a 64-bit pointer, a
//! 32-bit count and padding. It ignores the pointers when it loads them, so the first one holds the
//! state of the random number generator here.

use ringfort_store::extension::Field::{Bytes, Double, Integer};
use ringfort_store::extension::{
    ExtensionValue, Fields, INVALID_FIELDS, LoadError, Saved, UNKNOWN_VERSION,
};

use super::heap::{Entry, Heap, Item};
use super::{TYPE, TopK};
use crate::paged::Paged;

pub const ENTRY_BYTES: usize = 24;

pub fn save(top: &TopK) -> Vec<Saved> {
    let entries = top.heap.entries();
    let (mut heap, mut pointer) =
        (Vec::with_capacity(entries.len() * ENTRY_BYTES), top.random_state);
    for entry in entries {
        heap.extend(entry.fingerprint.to_le_bytes());
        heap.extend((entry.text().len() as u32).to_le_bytes());
        heap.extend(std::mem::take(&mut pointer).to_le_bytes());
        heap.extend(u64::from(entry.count).to_le_bytes());
    }
    let sizes = [entries.len() as u64, top.width.into(), top.depth.into()];
    let mut saved = Vec::from(sizes.map(Integer).map(Saved::Field));
    saved.extend([Saved::Field(Double(top.decay)), top.buckets.save(), Saved::Field(Bytes(heap))]);
    saved.extend(entries.iter().map(|entry| Saved::Field(Bytes([entry.text(), b"\0"].concat()))));
    saved
}

pub fn load(version: u16, fields: &mut Fields) -> Result<Box<dyn ExtensionValue>, LoadError> {
    if version > TYPE.version {
        return Err(UNKNOWN_VERSION);
    }
    let mut size =
        || u32::try_from(fields.integer()?).ok().filter(|it| *it > 0).ok_or(INVALID_FIELDS);
    let (k, width, depth) = (size()?, size()?, size()?);
    let decay =
        Some(fields.double()?).filter(|it| *it > 0.0 && *it <= 1.0).ok_or(INVALID_FIELDS)?;
    let buckets = Paged::load(fields.pages()?, u64::from(width) * u64::from(depth));
    let (buckets, heap) = (buckets.ok_or(INVALID_FIELDS)?, fields.bytes()?);
    if heap.len() != k as usize * ENTRY_BYTES {
        return Err(INVALID_FIELDS);
    }
    let words = heap.as_chunks::<8>().0;
    let mut entries = Vec::with_capacity(k as usize);
    for entry in words.chunks(ENTRY_BYTES / 8) {
        let [fingerprint, count] = [entry[0], entry[2]].map(|it| u64::from_le_bytes(it) as u32);
        // The stored length is unreliable, because Redis cuts an item at its first zero byte.
        let text = fields.bytes()?;
        let text = text.strip_suffix(b"\0").ok_or(INVALID_FIELDS)?;
        let is_vacant = text.is_empty() && fingerprint == 0;
        let item = (!is_vacant).then(|| Item::from_parts(&[text]));
        entries.push(Entry { fingerprint, count, item });
    }
    let (heap, random_state) = (Heap::new(entries), u64::from_le_bytes(words[1]));
    Ok(Box::new(TopK { width, depth, decay, buckets, heap, random_state }))
}
