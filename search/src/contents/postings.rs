//! The documents that contain one term, with how often and in which fields.
//!
//! A long list is a bitmap. Most of its documents have the term in the same way, such as once in the
//! body, so only the others need an entry besides.

use std::sync::Arc;

use ringfort_collections::cow::COUNTS_BYTES;
use ringfort_collections::defrag::{Defragment, Mover};
use ringfort_collections::sorted_chunks::SortedChunks;
use ringfort_heap::rounded_size;
use roaring::{MultiOps, RoaringBitmap};

/// A set of document numbers, which contents and queries share.
pub type Documents = Arc<RoaringBitmap>;

/// The longest list that is an array. It is then about as large as a bitmap with its allocations.
const SHORT_LEN_MAX: usize = 32;

/// Looking up one document takes about as long as this many steps through a list.
const STEPS_PER_LOOKUP: u64 = 8;

/// A set of fields. Those from number 31 on share one bit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FieldMask(u32);

/// How a document contains a term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Occurrences {
    /// Weighted by the fields.
    pub frequency: u32,
    pub fields: FieldMask,
}

#[derive(Clone, Copy)]
pub struct Posting {
    document: u32,
    occurrences: Occurrences,
}

#[derive(Clone)]
pub enum Postings {
    /// In the order of the documents.
    Short(Arc<[Posting]>),
    Long(Arc<LongList>),
}

#[derive(Clone, Default)]
pub struct LongList {
    documents: Documents,
    /// The occurrences in all documents but the `exceptions`.
    usual: Occurrences,
    exceptions: SortedChunks<u32, Occurrences, 64>,
    /// As of the last change. A copy of the bitmap may have a lower capacity.
    bitmap_bytes: usize,
}

impl FieldMask {
    const SHARED_BIT: usize = 31;

    pub fn of(fields: impl IntoIterator<Item = usize>) -> FieldMask {
        let bits = fields.into_iter().map(|field| 1 << field.min(FieldMask::SHARED_BIT));
        FieldMask(bits.fold(0, |all, bit| all | bit))
    }

    /// Whether the two sets may have a field in common.
    #[inline]
    pub fn may_meet(self, other: FieldMask) -> bool {
        self.0 & other.0 != 0
    }

    /// Whether they certainly have one.
    #[inline]
    pub fn meets(self, other: FieldMask) -> bool {
        self.0 & other.0 & !(1 << FieldMask::SHARED_BIT) != 0
    }

    /// Whether [`FieldMask::may_meet`] is exact for this set.
    pub fn is_exact(self) -> bool {
        self.0 >> FieldMask::SHARED_BIT == 0
    }
}

impl Occurrences {
    /// How a document contains each of its tags.
    pub const OF_TAG: Occurrences = Occurrences { frequency: 1, fields: FieldMask(0) };

    /// Adds further occurrences of the same term.
    pub fn add(&mut self, other: Occurrences) {
        self.frequency = self.frequency.saturating_add(other.frequency);
        self.fields.0 |= other.fields.0;
    }
}

impl Default for Postings {
    fn default() -> Postings {
        Postings::Short(Arc::default())
    }
}

impl Postings {
    /// Returns the number of documents.
    pub fn len(&self) -> u64 {
        match self {
            Postings::Short(postings) => postings.len() as u64,
            Postings::Long(list) => list.documents.len(),
        }
    }

    /// Returns the allocated bytes.
    pub fn memory_bytes(&self) -> usize {
        match self {
            Postings::Short(postings) if postings.is_empty() => 0,
            Postings::Short(postings) => rounded_size(COUNTS_BYTES + size_of_val(&**postings)),
            Postings::Long(list) => {
                let own_bytes = rounded_size(COUNTS_BYTES + size_of::<LongList>());
                own_bytes + list.bitmap_bytes + list.exceptions.memory_bytes()
            }
        }
    }

    /// Adds a document that the list lacks.
    pub fn insert(&mut self, document: u32, occurrences: Occurrences) {
        let posting = Posting { document, occurrences };
        match self {
            Postings::Short(postings) if postings.len() < SHORT_LEN_MAX => {
                let position = postings.partition_point(|other| other.document < document);
                let (before, after) = postings.split_at(position);
                *postings = before.iter().chain([&posting]).chain(after).copied().collect();
            }
            Postings::Short(postings) => {
                let mut list = LongList::of(postings);
                list.insert(posting);
                *self = Postings::Long(Arc::new(list));
            }
            Postings::Long(list) => Arc::make_mut(list).insert(posting),
        }
    }

    /// Removes a document that the list has.
    pub fn remove(&mut self, document: u32) {
        let is_other = |posting: &Posting| posting.document != document;
        match self {
            Postings::Short(postings) => {
                *postings = postings.iter().copied().filter(is_other).collect();
            }
            Postings::Long(list) if list.documents.len() <= SHORT_LEN_MAX as u64 / 2 => {
                let postings = list.documents.iter().map(|document| list.posting(document));
                *self = Postings::Short(postings.filter(is_other).collect());
            }
            Postings::Long(list) => Arc::make_mut(list).remove(document),
        }
    }

    /// Returns how many of `documents` the list has.
    pub fn count_among(&self, documents: &RoaringBitmap) -> u64 {
        match self {
            Postings::Short(postings) => {
                postings.iter().filter(|posting| documents.contains(posting.document)).count()
                    as u64
            }
            Postings::Long(list) => list.documents.intersection_len(documents),
        }
    }

    /// Estimates the time that [`Postings::union`] takes for this list.
    pub fn union_ns(&self, fields: Option<FieldMask>) -> usize {
        const POSTING_NS: usize = 20;
        match self {
            Postings::Short(postings) => POSTING_NS * postings.len(),
            Postings::Long(list) if fields.is_none() => list.bitmap_bytes / 2,
            Postings::Long(list) => list.bitmap_bytes / 2 + POSTING_NS * list.exceptions.len(),
        }
    }

    /// Returns the documents of any of `lists`, or those that may have the term in one of `fields`.
    pub fn union(lists: &[&Postings], fields: Option<FieldMask>) -> Documents {
        let mut numbers = Vec::new();
        let mut bitmaps = Vec::new();
        for postings in lists {
            match (postings, fields) {
                (Postings::Short(postings), _) => {
                    let is_wanted = |posting: &&Posting| {
                        fields.is_none_or(|fields| fields.may_meet(posting.occurrences.fields))
                    };
                    numbers
                        .extend(postings.iter().filter(is_wanted).map(|posting| posting.document));
                }
                (Postings::Long(list), None) => bitmaps.push(Arc::clone(&list.documents)),
                (Postings::Long(list), Some(fields)) => bitmaps.push(list.in_fields(fields)),
            }
        }
        if !numbers.is_empty() {
            bitmaps.push(Arc::new(bitmap_of(numbers)));
        }
        if bitmaps.len() <= 1 {
            return bitmaps.pop().unwrap_or_default();
        }
        Arc::new(bitmaps.iter().map(|bitmap| &**bitmap).union())
    }

    /// Calls `visit` for each of the ascending `documents` that the list has, with its position.
    #[inline]
    pub fn visit_among(&self, documents: &[u32], mut visit: impl FnMut(usize, Occurrences)) {
        match self {
            Postings::Short(postings) => {
                for posting in postings.iter() {
                    if let Ok(position) = documents.binary_search(&posting.document) {
                        visit(position, posting.occurrences);
                    }
                }
            }
            Postings::Long(list) => list.visit_among(documents, visit),
        }
    }
}

impl Defragment for Postings {
    fn defragment(&mut self, mover: &mut Mover) {
        match self {
            Postings::Short(postings) => _ = mover.arc_slice(postings),
            Postings::Long(list) => {
                let Some(list) = mover.arc(list) else { return };
                defragment_documents(mover, &mut list.documents);
                // A term is one part of its dictionary, and cannot have parts of its own.
                list.exceptions.defragment(&mut Mover::new(usize::MAX), &mut |_, _| {});
            }
        }
    }
}

/// A bitmap hides its allocations, so all of them are moved.
pub fn defragment_documents(mover: &mut Mover, documents: &mut Documents) {
    if let Some(bitmap) = mover.arc(documents) {
        mover.count_copy(bitmap.serialized_size());
        *bitmap = bitmap.clone();
    }
}

impl LongList {
    fn of(postings: &[Posting]) -> LongList {
        let all = || postings.iter().map(|posting| posting.occurrences);
        let usual = all().max_by_key(|one| all().filter(|other| other == one).count());
        let mut list = LongList {
            documents: Documents::default(),
            usual: usual.unwrap_or_default(),
            exceptions: SortedChunks::default(),
            bitmap_bytes: 0,
        };
        postings.iter().for_each(|posting| list.insert(*posting));
        list
    }

    fn insert(&mut self, Posting { document, occurrences }: Posting) {
        let documents = Arc::make_mut(&mut self.documents);
        // A new document usually has the highest number, and then needs no search.
        if documents.try_push(document).is_err() {
            documents.insert(document);
        }
        if occurrences != self.usual {
            self.exceptions.insert(document, occurrences);
        }
        self.bitmap_bytes = bitmap_bytes(&self.documents);
    }

    fn remove(&mut self, document: u32) {
        Arc::make_mut(&mut self.documents).remove(document);
        if self.exceptions.get(document).is_some() {
            self.exceptions.remove(document);
        }
        // A bitmap keeps its capacity, and a copy has no more than it needs.
        if self.documents.len().is_power_of_two() {
            self.documents = Arc::new(RoaringBitmap::clone(&self.documents));
        }
        self.bitmap_bytes = bitmap_bytes(&self.documents);
    }

    fn posting(&self, document: u32) -> Posting {
        let occurrences = self.exceptions.get(document).copied().unwrap_or(self.usual);
        Posting { document, occurrences }
    }

    fn in_fields(&self, fields: FieldMask) -> Documents {
        let has_usual = fields.may_meet(self.usual.fields);
        let exceptions = self.exceptions.range(..);
        let differing = exceptions.filter(|(_, found)| fields.may_meet(found.fields) != has_usual);
        let differing = bitmap_of(differing.map(|(document, _)| document).collect());
        if !has_usual {
            return Arc::new(differing);
        }
        if differing.is_empty() {
            return Arc::clone(&self.documents);
        }
        Arc::new(&*self.documents - differing)
    }

    #[inline]
    fn visit_among(&self, documents: &[u32], mut visit: impl FnMut(usize, Occurrences)) {
        let Some(first) = documents.first() else { return };
        let span = *first..=documents[documents.len() - 1];
        let is_sparse = documents.len() as u64 * STEPS_PER_LOOKUP * STEPS_PER_LOOKUP
            < self.documents.range_cardinality(span.clone());
        if is_sparse {
            return visit_common(documents, &self.documents, |position| {
                visit(position, self.posting(documents[position]).occurrences)
            });
        }
        let mut exceptions = self.exceptions.range(span);
        let mut next = exceptions.next();
        visit_common(documents, &self.documents, |position| {
            let document = documents[position];
            while next.is_some_and(|(other, _)| other < document) {
                next = exceptions.next();
            }
            match next {
                Some((other, occurrences)) if other == document => visit(position, *occurrences),
                _ => visit(position, self.usual),
            }
        });
    }
}

/// Calls `visit` with the position of each of the ascending `documents` that `bitmap` has.
#[inline]
pub fn visit_common(documents: &[u32], bitmap: &RoaringBitmap, mut visit: impl FnMut(usize)) {
    let Some(first) = documents.first() else { return };
    let span = *first..=documents[documents.len() - 1];
    if documents.len() as u64 * STEPS_PER_LOOKUP < bitmap.range_cardinality(span.clone()) {
        for (position, document) in documents.iter().enumerate() {
            if bitmap.contains(*document) {
                visit(position);
            }
        }
        return;
    }
    let mut position = 0;
    bitmap.range(span).for_each(|document| {
        position = first_from(documents, position, document);
        if documents[position] == document {
            visit(position);
        }
    });
}

/// Returns the first position from `start` on with at least `target`. There must be one.
#[inline]
fn first_from(documents: &[u32], mut start: usize, target: u32) -> usize {
    // The steps double, so the time is logarithmic in the distance.
    let mut step = 1;
    while documents[start] < target {
        if documents.get(start + step).is_some_and(|document| *document <= target) {
            start += step;
            step *= 2;
        } else {
            start += 1;
            step = 1;
        }
    }
    start
}

/// Returns a bitmap of `numbers`, which may be in any order.
pub fn bitmap_of(mut numbers: Vec<u32>) -> RoaringBitmap {
    numbers.sort_unstable();
    numbers.dedup();
    RoaringBitmap::from_sorted_iter(numbers).expect("the numbers are sorted")
}

/// Returns the bytes that a shared bitmap has allocated.
fn bitmap_bytes(bitmap: &RoaringBitmap) -> usize {
    /// The size of `roaring`'s private type, of which a vector has room for at least four.
    const CONTAINER_BYTES: usize = 40;
    const BITSET_BYTES: usize = 8192;
    let statistics = bitmap.statistics();
    let containers = statistics.n_containers.max(4).next_power_of_two() as usize;
    // The library reports four bytes for each item of two.
    let array_bytes = statistics.n_bytes_array_containers as usize / 2;
    let bitset_bytes = statistics.n_bitset_containers as usize * BITSET_BYTES;
    let own_bytes = rounded_size(COUNTS_BYTES + size_of::<RoaringBitmap>());
    own_bytes + containers * CONTAINER_BYTES + array_bytes + bitset_bytes
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_list_equals_a_map(
            toggles in vec((0..400_u32, 1..3_u32, 0..3_usize), 0..900),
            wanted in prop_oneof![btree_set(0..400_u32, 0..4), btree_set(0..400_u32, 0..300)],
        ) {
            let mut postings = Postings::default();
            let mut model = BTreeMap::new();
            for (document, frequency, field) in toggles {
                if model.remove(&document).is_some() {
                    postings.remove(document);
                } else {
                    let occurrences = Occurrences { frequency, fields: FieldMask::of([field]) };
                    postings.insert(document, occurrences);
                    model.insert(document, occurrences);
                }
            }
            let fields = FieldMask::of([1]);
            let in_field = model.iter().filter(|(_, found)| found.fields == fields);
            let in_field: RoaringBitmap = in_field.map(|(document, _)| *document).collect();
            prop_assert_eq!(&*Postings::union(&[&postings], Some(fields)), &in_field);

            let documents = Vec::from_iter(wanted.iter().copied());
            let mut visited = BTreeMap::new();
            postings.visit_among(&documents, |at, found| _ = visited.insert(documents[at], found));
            let mut among_wanted = model.clone();
            among_wanted.retain(|document, _| wanted.contains(document));
            prop_assert_eq!(visited, among_wanted);

            while let Some((document, _)) = model.pop_first() {
                postings.remove(document);
                prop_assert_eq!(postings.len(), model.len() as u64);
            }
            prop_assert_eq!(postings.memory_bytes(), 0);
        }
    }
}
