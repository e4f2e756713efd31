//! A count-min sketch with saturating 32-bit counters.
//!
//! Source: Cormode and Muthukrishnan, "An Improved Data Stream Summary: The Count-Min Sketch and
//! its Applications", 2005.

pub mod commands;

use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_collections::murmur;
use ringfort_store::DropSome;
use ringfort_store::extension::{
    ExtensionType, ExtensionValue, Field, Fields, INVALID_FIELDS, LoadError, Saved, UNKNOWN_VERSION,
};

use crate::paged::Paged;

pub(crate) const TYPE: ExtensionType =
    ExtensionType { name: "CMSk-TYPE", version: 0, load, loader: None };

#[derive(Clone, Debug)]
struct Sketch {
    width: usize,
    depth: usize,
    /// The sum of all increments.
    total: u64,
    /// `depth` rows of `width` counters.
    counters: Paged<u32>,
}

impl Sketch {
    fn new(width: usize, depth: usize) -> Sketch {
        Sketch { width, depth, total: 0, counters: Paged::zeroed(width * depth) }
    }

    /// Returns the item's new estimate.
    fn increase(&mut self, item: &[u8], increment: u64) -> u32 {
        self.total = self.total.wrapping_add(increment);
        let increment = u32::try_from(increment).unwrap_or(u32::MAX);
        (0..self.depth).fold(u32::MAX, |estimate, row| {
            let counter = self.counters.get_mut(self.index(item, row));
            *counter = counter.saturating_add(increment);
            estimate.min(*counter)
        })
    }

    fn estimate(&self, item: &[u8]) -> u32 {
        (0..self.depth).map(|row| self.counters.get(self.index(item, row))).fold(u32::MAX, u32::min)
    }

    fn index(&self, item: &[u8], row: usize) -> usize {
        row * self.width + murmur::hash32(item, row as u32) as usize % self.width
    }

    /// Returns the weighted sum of sketches that have the same dimensions, or `None` if a counter
    /// would be negative or overflow.
    fn sum(sources: &[(Sketch, i64)]) -> Option<Sketch> {
        let (first, _) = sources.first()?;
        let mut sum = Sketch::new(first.width, first.depth);
        let total = sources.iter().try_fold(0i64, |total, (source, weight)| {
            total.checked_add((i128::from(source.total) * i128::from(*weight)).try_into().ok()?)
        });
        sum.total = total?.try_into().ok()?;
        let mut sums = Vec::new();
        for number in 0..sum.counters.page_count() {
            sums.clear();
            for (source, weight) in sources {
                let Some(page) = source.counters.page(number) else { continue };
                sums.resize(page.len(), 0i64);
                for (sum, counter) in sums.iter_mut().zip(page) {
                    *sum = sum.checked_add(weight.checked_mul((*counter).into())?)?;
                }
            }
            if !sums.is_empty() {
                for (counter, sum) in sum.counters.page_mut(number).iter_mut().zip(&sums) {
                    *counter = (*sum).try_into().ok()?;
                }
            }
        }
        Some(sum)
    }
}

fn load(version: u16, fields: &mut Fields) -> Result<Box<dyn ExtensionValue>, LoadError> {
    if version > TYPE.version {
        return Err(UNKNOWN_VERSION);
    }
    let (width, depth, total) = (fields.integer()?, fields.integer()?, fields.integer()?);
    let len = width.checked_mul(depth).filter(|len| *len > 0).ok_or(INVALID_FIELDS)?;
    let counters = Paged::load(fields.pages()?, len).ok_or(INVALID_FIELDS)?;
    Ok(Box::new(Sketch { width: width as usize, depth: depth as usize, total, counters }))
}

impl ExtensionValue for Sketch {
    fn extension_type(&self) -> &'static ExtensionType {
        &TYPE
    }

    fn memory_bytes(&self) -> usize {
        self.counters.memory_bytes()
    }

    fn expanded_bytes(&self) -> usize {
        self.counters.expanded_bytes()
    }

    fn save(&self) -> Vec<Saved> {
        let head = [self.width as u64, self.depth as u64, self.total].map(Field::Integer);
        head.into_iter().map(Saved::Field).chain([self.counters.save()]).collect()
    }
}

impl Defragment for Sketch {
    fn defragment(&mut self, mover: &mut Mover) {
        self.counters.defragment(mover);
    }
}

impl DropSome for Sketch {
    fn drop_some(&mut self, budget: usize) -> bool {
        self.counters.drop_some(budget)
    }
}
