//! A stripe's [descriptors](Descriptor), and the index of their labels.
//!
//! Every write keeps the index exact, and it moves with its stripe, so no flush, load or migration has
//! to rebuild it. The change feed would cost a record for each write, although few change a label.
//!
//! The index has only hashes. A query must therefore compare the labels of each descriptor it finds.

use ringfort_collections::defrag::Mover;
use ringfort_collections::sorted_chunks::SortedChunks;

use crate::descriptor::{Descriptor, Label};
use crate::field_expiries::KeyId;
use crate::number_set::NumberSet;
use crate::{Database, EntryRef, Hasher, Key};

/// The hash of a label's name and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LabelHash(u64);

impl LabelHash {
    pub fn of(hasher: &Hasher, (name, value): Label) -> LabelHash {
        LabelHash(hasher.hash(name).rotate_left(1) ^ hasher.hash(value))
    }
}

/// The place in a stripe at which [`Database::find_labelled`] continues.
#[derive(Clone, Copy, Debug)]
pub struct LabelCursor(KeyId);

impl LabelCursor {
    pub const START: LabelCursor = LabelCursor(KeyId::FIRST);
}

/// What an entry shows of its descriptor.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DescriptorState {
    None,
    /// See [`Descriptor::address`].
    At(usize),
    /// The value is of an extension type, and in the tier. The index has its descriptor, if any.
    Cold,
}

#[derive(Default)]
pub(super) struct LabelIndex {
    descriptors: SortedChunks<KeyId, Descriptor, 32>,
    descriptor_bytes: usize,
    labelled: SortedChunks<(LabelHash, KeyId), (), 64>,
    /// The number of descriptors with links.
    linking: usize,
}

impl LabelIndex {
    /// Includes the descriptors, which stay in memory when their values leave it.
    pub(super) fn memory_bytes(&self) -> usize {
        self.descriptors.memory_bytes() + self.descriptor_bytes + self.labelled.memory_bytes()
    }

    pub(super) fn get(&self, id: KeyId) -> Option<&Descriptor> {
        self.descriptors.get(id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (KeyId, &Descriptor)> {
        self.descriptors.range(..)
    }

    /// Replaces or removes a key's descriptor.
    pub(super) fn set(&mut self, hasher: &Hasher, id: KeyId, new: Option<&Descriptor>) {
        let old = match new {
            Some(new) => self.descriptors.insert(id, new.clone()),
            None => self.descriptors.remove(id),
        };
        self.descriptor_bytes += new.map_or(0, Descriptor::memory_bytes);
        self.descriptor_bytes -= old.as_ref().map_or(0, Descriptor::memory_bytes);
        let has_links = |it: Option<&Descriptor>| it.is_some_and(|it| it.links().len() > 0);
        self.linking += usize::from(has_links(new));
        self.linking -= usize::from(has_links(old.as_ref()));
        let old_labels = old.iter().flat_map(Descriptor::labels);
        let new_labels = new.into_iter().flat_map(Descriptor::labels);
        if old_labels.clone().eq(new_labels.clone()) {
            return;
        }
        for label in old_labels {
            self.labelled.remove((LabelHash::of(hasher, label), id));
        }
        for label in new_labels {
            self.labelled.insert((LabelHash::of(hasher, label), id), ());
        }
    }

    /// Returns the first key from `id` on that has one of the `labels`.
    fn first_with(&self, labels: &[LabelHash], id: KeyId) -> Option<KeyId> {
        let first = |label: &LabelHash| {
            let ((found, id), ()) = self.labelled.range((*label, id)..).next()?;
            (found == *label).then_some(id)
        };
        labels.iter().filter_map(first).min()
    }

    /// Intersects the keys of the `conditions` by skipping to the next candidate of each in turn.
    fn find(
        &self,
        conditions: &[Vec<LabelHash>],
        mut id: KeyId,
        lookups: &mut usize,
        found: &mut Vec<Descriptor>,
    ) -> Option<KeyId> {
        while *lookups > 0 {
            let candidate = id;
            for labels in conditions {
                *lookups = lookups.saturating_sub(labels.len());
                id = self.first_with(labels, id)?;
            }
            if id == candidate {
                *lookups = lookups.saturating_sub(1);
                let (own, descriptor) = self.descriptors.range(id..).next()?;
                found.push(descriptor.clone());
                id = own.next()?;
            }
        }
        Some(id)
    }

    /// Moves all chunks at once. There is one for about ten keys of the stripe.
    pub(super) fn defragment(&mut self) {
        let mover = &mut Mover::new(usize::MAX);
        self.descriptors.defragment(mover, &mut |_, _| {});
        self.labelled.defragment(mover, &mut |_, ()| {});
    }

    /// Frees about `items` of an index that is being discarded. Returns whether any are left.
    pub(super) fn drop_some(&mut self, mut items: usize) -> bool {
        self.descriptors.drop_some(&mut items) || self.labelled.drop_some(&mut items)
    }
}

impl Database {
    /// Returns the descriptor of a key, even if it has expired or its value is cold.
    pub fn descriptor(&self, key: &Key) -> Option<&Descriptor> {
        self.label_index(key.slot.stripe())?.get(KeyId::new(key.hash, key.slot))
    }

    /// Returns the keys that the value of `key` links to. It is cheap if its stripe has no links.
    #[inline]
    pub fn links(&self, key: &Key) -> impl Iterator<Item = &[u8]> + use<'_> {
        let has_links = self.label_index(key.slot.stripe()).is_some_and(|index| index.linking > 0);
        let descriptor = if has_links { self.descriptor(key) } else { None };
        descriptor.into_iter().flat_map(Descriptor::links)
    }

    /// Estimates the memory that the index has for an entry, also while its value is cold.
    pub fn label_bytes(&self, entry: EntryRef) -> usize {
        if entry.descriptor_state() == DescriptorState::None {
            return 0;
        }
        self.descriptor(&self.hasher().key(entry.key())).map_or(0, |descriptor| {
            // The chunks are about two thirds full.
            let item_bytes = size_of::<(KeyId, Descriptor)>()
                + descriptor.labels().count() * size_of::<(LabelHash, KeyId)>();
            descriptor.memory_bytes() + item_bytes * 3 / 2
        })
    }

    /// Returns the stripes that may have descriptors.
    pub fn used_stripes(&self) -> NumberSet {
        self.stripes.used()
    }

    /// Adds the descriptors in a locked `stripe` that have one label of each of the `conditions` to
    /// `found`. If the budget of `lookups` runs out first, returns where to continue.
    pub fn find_labelled(
        &self,
        stripe: usize,
        conditions: &[Vec<LabelHash>],
        from: LabelCursor,
        lookups: &mut usize,
        found: &mut Vec<Descriptor>,
    ) -> Option<LabelCursor> {
        self.label_index(stripe)?.find(conditions, from.0, lookups, found).map(LabelCursor)
    }

    #[inline]
    fn label_index(&self, stripe: usize) -> Option<&LabelIndex> {
        self.stripes.get(stripe)?.stripe.labels.as_deref()
    }
}
