//! Merges the catalogs of several shards, item by item, as in an observed-remove set.
//!
//! An item that a coordinator has shared has a **lineage**: a random ID, and a count of its changes.
//! Dropping it through a coordinator leaves a **tombstone** with that ID. Only a tombstone removes an
//! item from other shards. So a node that lacks an item, whatever its past, cannot remove it, and
//! neither can one that has dropped another item of the same name.
//!
//! A flush, or a drop on a node that acts alone, leaves no tombstone. That node cannot know whether
//! the item is still in use elsewhere.

use std::collections::BTreeMap;
use std::fmt;

use ringfort_sort::ColdSort;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::recipients::Recipients;
use super::{Catalog, Stamp};

/// Earlier drops are [inferred](super::recipients::infer_forgotten_drops) from the versions.
pub(super) const TOMBSTONES_MAX: usize = 256;

/// The name of an index, alias or dictionary.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    pub(super) kind: ItemKind,
    pub(super) name: Vec<u8>,
}

/// Indexes are first, because aliases refer to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ItemKind {
    Index,
    Alias,
    Dictionary,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Lineage {
    pub id: u64,
    /// A change on one node adds 1, and one through a coordinator rounds up to [`SHARED_CHANGE`]. So
    /// no number of changes that a node has made alone replaces one that the fleet has made.
    pub changes: u64,
}

const SHARED_CHANGE: u64 = 1 << 32;

/// An item that a command has created, changed or dropped, with its lineage before that.
#[derive(Clone)]
pub(super) struct ChangedItem {
    pub item: Item,
    pub before: Option<Lineage>,
}

impl Lineage {
    /// Returns the lineage for the item at `position` among those that are shared with `seed`.
    fn new(position: usize, seed: u64) -> Lineage {
        Lineage { id: xxh3_64_with_seed(&(position as u64).to_le_bytes(), seed), changes: 0 }
    }
}

/// How an item of one catalog differs from that of an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    Created,
    Changed,
    Dropped,
}

impl ItemKind {
    pub fn name(self) -> &'static str {
        match self {
            ItemKind::Index => "index",
            ItemKind::Alias => "alias",
            ItemKind::Dictionary => "dictionary",
        }
    }

    pub fn named(name: &[u8]) -> Option<ItemKind> {
        let all = [ItemKind::Index, ItemKind::Alias, ItemKind::Dictionary];
        all.into_iter().find(|kind| kind.name().as_bytes() == name)
    }
}

impl Item {
    pub(super) fn new(kind: ItemKind, name: impl AsRef<[u8]>) -> Item {
        Item { kind, name: name.as_ref().to_vec() }
    }

    /// An index and an alias cannot have the same name.
    pub(super) fn rival(&self) -> Option<Item> {
        match self.kind {
            ItemKind::Index => Some(Item::new(ItemKind::Alias, &self.name)),
            ItemKind::Alias => Some(Item::new(ItemKind::Index, &self.name)),
            ItemKind::Dictionary => None,
        }
    }

    /// The name of an index or alias, which is valid UTF-8.
    pub(super) fn text(&self) -> &str {
        str::from_utf8(&self.name).unwrap_or_default()
    }
}

impl fmt::Display for Item {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} \"{}\"", self.kind.name(), self.name.escape_ascii())
    }
}

impl Catalog {
    /// Returns a catalog with the items of all `catalogs`, except those that have a tombstone. Of
    /// two unrelated items with one name, that of the earlier catalog remains. The result has the
    /// greatest of their stamps.
    pub fn merged(catalogs: &[&Catalog]) -> Catalog {
        let mut merged = Catalog::default();
        for catalog in catalogs {
            merged.stamp = merged.stamp.max(catalog.stamp);
            merged.recipients.add(&catalog.recipients);
            for (id, version) in &catalog.tombstones {
                let known = merged.tombstones.entry(*id).or_default();
                *known = (*known).max(*version);
            }
        }
        for (item, source) in merged.choose_sources(catalogs) {
            merged.copy_item(item, source);
        }
        merged.trim_tombstones();
        merged
    }

    /// Whether both are equal, apart from their stamps and recipients.
    pub(super) fn has_same_content(&self, other: &Catalog) -> bool {
        self.disputed == other.disputed
            && self.encode_with(Stamp::default()) == other.encode_with(Stamp::default())
    }

    /// Returns the catalog that each item is taken from.
    fn choose_sources<'a>(&self, catalogs: &[&'a Catalog]) -> BTreeMap<Item, &'a Catalog> {
        let mut sources = BTreeMap::new();
        for catalog in catalogs {
            for item in catalog.items() {
                let lineage = catalog.lineages.get(&item).copied();
                if lineage.is_some_and(|lineage| self.tombstones.contains_key(&lineage.id)) {
                    continue;
                }
                if item.rival().is_some_and(|rival| sources.contains_key(&rival)) {
                    continue;
                }
                let source = sources.entry(item.clone()).or_insert(*catalog);
                if catalog.has_later(&item, source) {
                    *source = catalog;
                }
            }
        }
        sources
    }

    /// Whether this catalog's item is that of `other` after further changes.
    fn has_later(&self, item: &Item, other: &Catalog) -> bool {
        if let Some(own) = self.lineages.get(item)
            && let Some(other) = other.lineages.get(item)
            && own.id == other.id
        {
            return own.changes > other.changes;
        }
        // A copy from before the item was shared has no lineage.
        let name = item.text();
        item.kind == ItemKind::Index
            && self.indexes[name].definition.extends(&other.indexes[name].definition)
    }

    pub(super) fn copy_item(&mut self, item: Item, source: &Catalog) {
        let name = item.text();
        match item.kind {
            ItemKind::Index => {
                self.indexes.insert_mut(name.to_owned(), source.indexes[name].clone());
            }
            ItemKind::Alias => {
                let index = &source.aliases[name];
                if !self.indexes.contains_key(index) {
                    return;
                }
                self.aliases.insert_mut(name.to_owned(), index.clone());
            }
            ItemKind::Dictionary => {
                let words = source.dictionaries[&item.name].clone();
                self.dictionaries.insert_mut(item.name.clone(), words);
            }
        }
        let as_alias = Item::new(ItemKind::Alias, name);
        if item.kind != ItemKind::Dictionary && source.disputed.contains(&as_alias) {
            self.disputed.insert(as_alias);
        }
        if let Some(lineage) = source.lineages.get(&item) {
            self.lineages.insert_mut(item, *lineage);
        }
    }

    /// Gives a lineage to each item that has none, and leaves the stamp to the caller. No other call
    /// may have the same `seed`.
    pub(crate) fn share(&mut self, seed: u64) {
        let mut unshared = self.items();
        unshared.retain(|item| !self.lineages.contains_key(item));
        for (position, item) in unshared.into_iter().enumerate() {
            self.lineages.insert_mut(item, Lineage::new(position, seed));
        }
    }

    /// Whether merging catalogs with this stamp would change nothing: each item has a lineage, and
    /// no index is disputed.
    pub fn is_shared(&self) -> bool {
        let items_len = self.indexes.size() + self.aliases.size() + self.dictionaries.size();
        self.lineages.size() == items_len && !self.has_disputed_index()
    }

    /// Makes the last command apply to all shards. Each node that has run it on the same catalog
    /// gets the same result from the same `seed`, which no other change may have.
    pub fn share_last_change(&mut self, seed: u64) {
        let changed = std::mem::take(&mut self.last_change);
        for (position, ChangedItem { item, before }) in changed.into_iter().enumerate() {
            if let Some(lineage) = self.lineages.get_mut(&item) {
                let rounded = lineage.changes.checked_next_multiple_of(SHARED_CHANGE);
                lineage.changes = rounded.unwrap_or(u64::MAX);
            } else if self.has(&item) {
                self.lineages.insert_mut(item, Lineage::new(position, seed));
            } else if let Some(dropped) = before {
                self.tombstones.insert(dropped.id, self.stamp.version);
            }
        }
        self.trim_tombstones();
        self.recipients = Recipients::default();
        // A shard of an earlier release tells concurrent changes apart only by their equal versions,
        // so the version stays.
        self.stamp.digest = xxh3_64_with_seed(&seed.to_le_bytes(), self.stamp.digest);
    }

    pub(super) fn has(&self, item: &Item) -> bool {
        match item.kind {
            ItemKind::Index => self.indexes.contains_key(item.text()),
            ItemKind::Alias => self.aliases.contains_key(item.text()),
            ItemKind::Dictionary => self.dictionaries.contains_key(&item.name),
        }
    }

    fn trim_tombstones(&mut self) {
        if self.tombstones.len() <= TOMBSTONES_MAX {
            return;
        }
        let mut all: Vec<_> = std::mem::take(&mut self.tombstones).into_iter().collect();
        all.cold_sort_by_key(|(_, version)| std::cmp::Reverse(*version));
        all.truncate(TOMBSTONES_MAX);
        self.tombstones = all.into_iter().collect();
    }

    /// Two coordinators that come to the same result also give it the same stamp.
    pub(super) fn advance_stamp(&mut self) {
        let mut digest = xxh3_64(&self.encode_with(Stamp::default()));
        for item in &self.disputed {
            digest = xxh3_64_with_seed(&item.name, digest);
        }
        self.stamp = Stamp { version: self.stamp.version.saturating_add(1), digest };
    }

    pub(super) fn items(&self) -> Vec<Item> {
        let indexes = self.indexes.keys().map(|name| Item::new(ItemKind::Index, name));
        let aliases = self.aliases.keys().map(|name| Item::new(ItemKind::Alias, name));
        let dictionaries =
            self.dictionaries.keys().map(|name| Item::new(ItemKind::Dictionary, name));
        indexes.chain(aliases).chain(dictionaries).collect()
    }

    /// Returns the items that differ from those of `before`.
    pub fn differences(&self, before: &Catalog) -> BTreeMap<Item, Difference> {
        let mut differences: BTreeMap<_, _> =
            before.items().into_iter().map(|item| (item, Difference::Dropped)).collect();
        for item in self.items() {
            if differences.remove(&item).is_none() {
                differences.insert(item, Difference::Created);
            } else if !self.has_same(&item, before) {
                differences.insert(item, Difference::Changed);
            }
        }
        differences
    }

    /// Like [`Catalog::differences`], if only the last command lies between the two.
    pub fn last_differences(&self, before: &Catalog) -> BTreeMap<Item, Difference> {
        let mut differences = BTreeMap::new();
        for ChangedItem { item, .. } in &self.last_change {
            let difference = match (before.has(item), self.has(item)) {
                (false, false) => continue,
                (false, true) => Difference::Created,
                (true, true) => Difference::Changed,
                (true, false) => Difference::Dropped,
            };
            differences.insert(item.clone(), difference);
        }
        differences
    }

    /// Both catalogs must have the item.
    pub(super) fn has_same(&self, item: &Item, other: &Catalog) -> bool {
        let name = item.text();
        match item.kind {
            ItemKind::Index => {
                let own = &self.indexes[name];
                let other = &other.indexes[name];
                own.definition.is_same(&other.definition) && own.synonyms == other.synonyms
            }
            ItemKind::Alias => self.aliases[name] == other.aliases[name],
            ItemKind::Dictionary => self.dictionaries[&item.name] == other.dictionaries[&item.name],
        }
    }
}
