//! Builds a container item by item, at the end of a buffer that nested containers share.

use std::collections::HashMap;
use std::sync::Arc;

use super::packed::{self, CONTAINER_HEAD_BYTES};
use super::{Item, Kind, Large, Node, Run};

/// The most bytes in a packed container or a run, unless a run is one item. With its reference
/// counts, a full run takes 1 KiB.
pub const RUN_BYTES: usize = 1008;

/// The size of the Bloom filter that finds repeated names, in 64-bit words.
const FILTER_WORDS: usize = 16;
/// The filter hashes a name's length and this many bytes at its end.
const HASHED_TAIL_BYTES: usize = 3;

/// For each item, the caller appends the name (in an object) and the value to the buffer, and calls
/// [`Packer::end_item`].
pub struct Packer {
    is_object: bool,
    body_start: usize,
    item_start: usize,
    /// The items so far, and how many of them are in `runs`.
    len: usize,
    flushed: usize,
    runs: Vec<Run>,
}

impl Packer {
    /// Starts a container at the end of `out`. Every later call must get the same buffer.
    #[inline]
    pub fn new(out: &mut Vec<u8>, is_object: bool) -> Packer {
        packed::push(out, if is_object { Kind::Object } else { Kind::Array });
        let start = out.len();
        Packer {
            is_object,
            body_start: start,
            item_start: start,
            len: 0,
            flushed: 0,
            runs: Vec::new(),
        }
    }

    /// Ends an item. Its value is `large`, or else has been appended.
    #[inline]
    pub fn end_item(&mut self, out: &mut Vec<u8>, large: Option<Arc<Large>>) {
        if large.is_some() || out.len() - self.body_start > RUN_BYTES {
            return self.overflow(out, large);
        }
        self.len += 1;
        self.item_start = out.len();
    }

    /// Appends and ends an item. A large value is shared, not copied.
    #[inline]
    pub fn push(&mut self, out: &mut Vec<u8>, item: Item) {
        out.extend_from_slice(item.packed_name);
        let large = Packer::append(out, item.value);
        self.end_item(out, large);
    }

    /// Appends a packed value, or returns a large one.
    #[inline]
    pub fn append(out: &mut Vec<u8>, value: Node) -> Option<Arc<Large>> {
        match value {
            Node::Packed(bytes) => out.extend_from_slice(bytes),
            Node::Large(large) => return Some(large.clone()),
        }
        None
    }

    fn overflow(&mut self, out: &mut Vec<u8>, large: Option<Arc<Large>>) {
        self.flush(out, self.item_start, None);
        self.len += 1;
        if large.is_some() || out.len() - self.body_start > RUN_BYTES {
            self.flush(out, out.len(), large);
        }
        self.item_start = out.len();
    }

    /// Moves the ended items, which are the bytes before `end`, to a run.
    fn flush(&mut self, out: &mut Vec<u8>, end: usize, child: Option<Arc<Large>>) {
        if self.len > self.flushed {
            self.runs.push(Run { end: self.len, bytes: out[self.body_start..end].into(), child });
            out.drain(self.body_start..end);
            self.flushed = self.len;
        }
    }

    /// Removes the container from the buffer, and returns its items.
    pub fn into_runs(mut self, out: &mut Vec<u8>) -> Vec<Run> {
        self.flush(out, out.len(), None);
        out.truncate(self.body_start - CONTAINER_HEAD_BYTES);
        self.runs
    }

    /// Leaves the container in the buffer if it is small, and otherwise returns it. Its names must
    /// be distinct.
    #[inline]
    pub fn finish(self, out: &mut Vec<u8>) -> Option<Arc<Large>> {
        if !self.runs.is_empty() {
            let is_object = self.is_object;
            return Some(Arc::new(Large::new(is_object, self.into_runs(out))));
        }
        let body_bytes = (out.len() - self.body_start) as u16;
        out[self.body_start - 2..self.body_start].copy_from_slice(&body_bytes.to_le_bytes());
        None
    }

    /// Like [`Packer::finish`], for an object from outside. A name that it repeats keeps its first
    /// position and its last value.
    pub fn finish_merging_names(self, out: &mut Vec<u8>) -> Option<Arc<Large>> {
        let start = self.body_start - CONTAINER_HEAD_BYTES;
        let large = self.finish(out);
        let object = large.as_ref().map_or_else(|| Node::Packed(&out[start..]), Node::Large);
        if !repeats_a_name(object) {
            return large;
        }
        let object = object.to_value();
        out.truncate(start);
        let mut last: HashMap<_, _> =
            object.node().items().map(|item| (item.name(), item)).collect();
        let mut packer = Packer::new(out, true);
        for item in object.node().items().filter_map(|item| last.remove(item.name())) {
            packer.push(out, item);
        }
        packer.finish(out)
    }
}

fn repeats_a_name(object: Node) -> bool {
    if let Node::Large(large) = object
        && large.is_indexed()
    {
        return large.indexed_len() < large.len();
    }
    // A one-hash Bloom filter saves most of the searches.
    let mut seen = [0u64; FILTER_WORDS];
    object.items().enumerate().any(|(position, item)| {
        let name = item.name();
        let tail = &name[name.len().saturating_sub(HASHED_TAIL_BYTES)..];
        let hash = tail.iter().fold(name.len(), |hash, byte| hash * 31 + usize::from(*byte));
        let word = &mut seen[hash / 64 % FILTER_WORDS];
        let bit = 1 << (hash % 64);
        let is_seen = *word & bit != 0;
        *word |= bit;
        is_seen && object.member(name).is_some_and(|(first, _)| first < position)
    })
}
