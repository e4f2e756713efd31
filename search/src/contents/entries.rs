//! What an index has stored for one document. Scores and phrases are computed from this, and it
//! says what to remove when the document changes.
//!
//! It is a list of sections. Each has a header, with its field's number and its length, and then:
//!
//! | field | words of 32 bits |
//! | --- | --- |
//! | TEXT | the number of each word, followed by that of its stem with [`STEM`]; one section per value |
//! | TAG | the number of each tag |
//! | NUMERIC, GEO | two for each number or geohash |
//! | VECTOR | the node of each vector |

use ringfort_collections::defrag::{Defragment, Mover};

/// A header has the section's length in its low bits, and the field's number above them.
const LENGTH_BITS: u32 = 22;

/// It is even, so that a longer list is never split inside a number.
const LENGTH_MAX: usize = (1 << LENGTH_BITS) - 2;

/// The bit that marks a term's number as that of a stem.
pub const STEM: u32 = 1 << 31;

/// The bit that marks a term of a Chinese text as the first after punctuation.
pub const AFTER_PUNCTUATION: u32 = 1 << 30;

/// The bits that hold the term's number.
pub const TERM: u32 = !(STEM | AFTER_PUNCTUATION);

/// The distance between the values of a JSON field, so that a phrase does not span them.
const VALUE_GAP: u32 = 100;

/// The sections of one document, in one allocation. Finding a field's values reads all headers.
#[derive(Clone, Default)]
pub struct Entries(Box<[u32]>);

/// Collects sections in the order in which they are pushed.
#[derive(Default)]
pub struct EntriesBuilder(Vec<u32>);

impl EntriesBuilder {
    /// Appends a section, or several if one cannot hold all `words`. An empty list adds none.
    pub fn push(&mut self, field: usize, words: &[u32]) {
        for section in words.chunks(LENGTH_MAX) {
            self.0.push((field as u32) << LENGTH_BITS | section.len() as u32);
            self.0.extend_from_slice(section);
        }
    }

    /// Appends each number as two words, the high half first.
    pub fn push_numbers(&mut self, field: usize, numbers: &[u64]) {
        let halves = numbers.iter().flat_map(|number| [(number >> 32) as u32, *number as u32]);
        self.push(field, &halves.collect::<Vec<_>>());
    }

    /// Returns the sections without spare capacity.
    pub fn finish(self) -> Entries {
        Entries(self.0.into())
    }
}

/// An occurrence of a word or of a stem.
#[derive(Clone, Copy)]
pub struct Token {
    /// The term's number, with only the [`TERM`] bits.
    pub term: u32,
    pub field: usize,
    pub is_stem: bool,
    /// See [`AFTER_PUNCTUATION`].
    pub follows_punctuation: bool,
    /// Counts the words of all TEXT fields, from 1. A stem has the position of its word.
    pub position: u32,
}

impl Entries {
    /// Returns the size of the sections, without the allocator's rounding.
    pub fn memory_bytes(&self) -> usize {
        size_of_val(&*self.0)
    }

    /// Returns the first header, or 0. Reading it loads the start of the entries into the CPU's
    /// cache.
    pub fn first(&self) -> u32 {
        self.0.first().copied().unwrap_or(0)
    }

    /// Iterates over the sections, with their fields.
    #[inline]
    pub fn sections(&self) -> impl Iterator<Item = (usize, &[u32])> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let header = *rest.split_off_first()?;
            let words = rest.split_off(..(header % (1 << LENGTH_BITS)) as usize)?;
            Some(((header >> LENGTH_BITS) as usize, words))
        })
    }

    /// Iterates over the 32-bit words in all sections of `field`.
    pub fn words(&self, field: usize) -> impl Iterator<Item = u32> {
        let sections = self.sections().filter(move |(number, _)| *number == field);
        sections.flat_map(|(_, words)| words.iter().copied())
    }

    /// Replaces the word `from` in the sections of `field`.
    pub fn replace(&mut self, field: usize, from: u32, to: u32) {
        let mut rest = &mut self.0[..];
        while let Some((header, after)) = rest.split_first_mut() {
            let (words, later) = after.split_at_mut((*header % (1 << LENGTH_BITS)) as usize);
            if (*header >> LENGTH_BITS) as usize == field {
                words.iter_mut().filter(|word| **word == from).for_each(|word| *word = to);
            }
            rest = later;
        }
    }

    /// Iterates over the number keys or geohashes of a NUMERIC or GEO field.
    pub fn numbers(&self, field: usize) -> impl Iterator<Item = u64> {
        let sections = self.sections().filter(move |(number, _)| *number == field);
        let pairs = sections.flat_map(|(_, words)| words.chunks_exact(2));
        pairs.map(|pair| u64::from(pair[0]) << 32 | u64::from(pair[1]))
    }

    /// Calls `visit` with the tokens of the fields for which `is_text` is true, in order.
    #[inline]
    pub fn tokens(&self, is_text: impl Fn(usize) -> bool, mut visit: impl FnMut(Token)) {
        let mut position = 0u32;
        let mut previous = usize::MAX;
        for (field, words) in self.sections().filter(|(field, _)| is_text(*field)) {
            let gap = if field == previous { VALUE_GAP - 1 } else { 0 };
            position = position.wrapping_add(gap);
            previous = field;
            for word in words {
                let is_stem = word & STEM != 0;
                position = position.wrapping_add(u32::from(!is_stem));
                let follows_punctuation = word & AFTER_PUNCTUATION != 0;
                visit(Token { term: word & TERM, field, is_stem, follows_punctuation, position });
            }
        }
    }
}

impl Defragment for Entries {
    fn defragment(&mut self, mover: &mut Mover) {
        mover.boxed_slice(&mut self.0);
    }
}

/// Maps a number to an integer with the same order.
pub fn number_key(number: f64) -> u64 {
    // Adding zero turns -0 into 0, so that both have one key.
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// The inverse of [`number_key`].
pub fn number_of(key: u64) -> f64 {
    f64::from_bits(if key >> 63 == 1 { key & !(1 << 63) } else { !key })
}
