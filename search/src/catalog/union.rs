//! Unites the shards' synonyms and dictionary words, which need no dispute because they can coexist.
//!
//! A shard's words are left out if it has missed a change that was sent to it, which may have deleted
//! them. So are those of a dropped item, and the synonyms of a disputed or replaced index.

use std::collections::BTreeSet;

use super::merge::{Item, ItemKind};
use super::reconcile::Shard;
use super::{Catalog, Entry};

impl Catalog {
    /// Adds the words of all `shards`, except those of the `dropped` lineages.
    pub(super) fn unite_words(&mut self, shards: &[Shard], dropped: &BTreeSet<u64>) {
        for shard in shards {
            for item in shard.catalog.items() {
                let lineage = shard.catalog.lineages.get(&item);
                let is_dropped = lineage.is_some_and(|lineage| dropped.contains(&lineage.id));
                if is_dropped || !self.may_lack_words_of(&shard.catalog, &item) {
                    continue;
                }
                if has_missed_change(shard, &item, shards) {
                    continue;
                }
                if self.add_words_of(&shard.catalog, &item) {
                    self.count_change(&item);
                }
            }
        }
    }

    fn may_lack_words_of(&self, other: &Catalog, item: &Item) -> bool {
        self.has(item) && !self.disputed.contains(item) && !self.has_same(item, other)
    }

    /// Returns whether any word was new.
    fn add_words_of(&mut self, other: &Catalog, item: &Item) -> bool {
        match item.kind {
            ItemKind::Index => self.add_synonyms_of(&other.indexes[item.text()]),
            ItemKind::Alias => false,
            ItemKind::Dictionary => {
                let words = self.dictionaries.get_mut(&item.name).expect("it has the item");
                let len_before = words.size();
                other.dictionaries[&item.name].iter().for_each(|word| words.insert(word));
                words.size() > len_before
            }
        }
    }

    /// Returns whether any synonym was new.
    fn add_synonyms_of(&mut self, other: &Entry) -> bool {
        let own = self.indexes.get_mut(&other.definition.name).expect("it has the index");
        if !own.definition.includes(&other.definition) {
            return false;
        }
        let bytes_before = own.synonyms.memory_bytes();
        for (group, words) in other.synonyms.by_group() {
            words.iter().for_each(|word| own.synonyms.add(group, word));
        }
        own.synonyms.memory_bytes() > bytes_before
    }
}

/// Whether one of the `shards` has a later version of `item` that was meant for `shard` too. A copy of
/// a shard inherits the recipients, so the shard with that version must be among them as well.
fn has_missed_change(shard: &Shard, item: &Item, shards: &[Shard]) -> bool {
    let Some(own) = shard.catalog.lineages.get(item) else { return false };
    shards.iter().any(|other| {
        let lineage = other.catalog.lineages.get(item);
        let is_later = lineage.is_some_and(|it| it.id == own.id && it.changes > own.changes);
        let is_recipient = |shard| other.catalog.recipients.may_include(shard, own.id, shards);
        is_later && other.owns_slots() && is_recipient(other) && is_recipient(shard)
    })
}
