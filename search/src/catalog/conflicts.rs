//! Decides between the shards' unrelated indexes or aliases of one name.
//!
//! Nothing tells a server that has joined from the fleet that it has joined. So one definition
//! replaces another only if it clearly prevails. Otherwise the name is **disputed**: coordinators
//! refuse to use it until a client has chosen. All other names keep working.
//!
//! Each shard keeps its own definition of a disputed index, under a common stamp and lineage. So
//! no index is lost, and the dispute also ends when the other shards have left. A disputed alias
//! is the same on all shards, and remains disputed until it is changed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ringfort_resp::error::Error;
use ringfort_sort::ColdSort;

use super::merge::{Item, ItemKind, Lineage};
use super::recipients::dropped_lineages;
use super::reconcile::Shard;
use super::{Catalog, Entry, Outcome};
use crate::schema::Definition;
use crate::words::shown;

/// The names that [`settle`] could not decide.
#[derive(Default)]
pub(super) struct Disputes {
    items: BTreeSet<Item>,
    /// The indexes that differ from the merged catalog's, by the position of their shard's report.
    kept: BTreeMap<usize, Vec<Entry>>,
}

/// One shard's index or alias.
struct Claim<'a> {
    shard: &'a Shard<'a>,
    item: Item,
    lineage: Option<Lineage>,
}

/// Claims that are versions of one item. There is at least one.
struct Side<'a>(Vec<Claim<'a>>);

/// Ordered by the first field that differs.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Support {
    shards_with_keys: usize,
    keys: u64,
    shards_with_slots: usize,
}

/// Removes from `shards` the items that lose to another of their name, so that a merge takes that.
pub(super) fn settle(shards: &mut [Shard]) -> Disputes {
    let dropped = dropped_lineages(shards);
    let mut names = BTreeSet::new();
    for Shard { catalog, .. } in shards.iter() {
        names.extend(catalog.indexes.keys().chain(catalog.aliases.keys()));
    }
    let mut disputes = Disputes::default();
    let mut losers = Vec::new();
    for name in names {
        let claims: Vec<_> = shards
            .iter()
            .filter_map(|shard| Claim::of(shard, name))
            .filter(|claim| claim.lineage.is_none_or(|lineage| !dropped.contains(&lineage.id)))
            .collect();
        for side in disputes.decide(name, claims, shards) {
            losers.extend(side.0.into_iter().map(|claim| (claim.shard.position, claim.item)));
        }
    }
    for (position, item) in losers {
        for shard in shards.iter_mut().filter(|shard| shard.position == position) {
            shard.catalog.indexes.remove_mut(item.text());
            shard.catalog.aliases.remove_mut(item.text());
        }
    }
    disputes
}

impl<'a> Claim<'a> {
    fn of(shard: &'a Shard<'a>, name: &str) -> Option<Claim<'a>> {
        let items = [ItemKind::Index, ItemKind::Alias].map(|kind| Item::new(kind, name));
        let item = items.into_iter().find(|item| shard.catalog.has(item))?;
        let lineage = shard.catalog.lineages.get(&item).copied();
        Some(Claim { shard, item, lineage })
    }

    /// Returns `None` for an alias.
    fn entry(&self) -> Option<&'a Entry> {
        self.shard.catalog.indexes.get(self.item.text())
    }

    fn definition(&self) -> Option<&'a Definition> {
        self.entry().map(|entry| &*entry.definition)
    }

    fn is_disputed_index(&self) -> bool {
        self.item.kind == ItemKind::Index && self.shard.catalog.disputed.contains(&self.item)
    }

    /// Whether this means the same as `other`, or is the result of changes that `other` has missed.
    fn follows(&self, other: &Claim, shards: &[Shard]) -> bool {
        if self.item != other.item {
            return false;
        }
        let is_later = match (self.lineage, other.lineage) {
            (Some(own), Some(other)) => own.id == other.id && own.changes > other.changes,
            _ => false,
        };
        if let (Some(own), Some(earlier)) = (self.definition(), other.definition()) {
            // A copy from before the index was shared has no lineage.
            let may_be_altered = is_later || other.lineage.is_none();
            let is_open = self.is_disputed_index() || other.is_disputed_index();
            return own.is_equivalent(earlier)
                || may_be_altered && !is_open && own.extends(earlier);
        }
        let name = self.item.text();
        let catalog = &self.shard.catalog;
        let was_sent =
            |lineage: Lineage| catalog.recipients.may_include(other.shard, lineage.id, shards);
        catalog.aliases[name] == other.shard.catalog.aliases[name]
            || is_later && self.lineage.is_some_and(was_sent)
    }
}

impl Side<'_> {
    fn is_index(&self) -> bool {
        self.0[0].item.kind == ItemKind::Index
    }

    fn support(&self) -> Support {
        let mut support = Support::default();
        for Claim { shard, .. } in &self.0 {
            support.shards_with_keys += usize::from(shard.keys() > 0);
            support.keys += shard.keys();
            support.shards_with_slots += usize::from(shard.owns_slots());
        }
        support
    }

    /// Whether it may replace `other`, which has no more support. While a name `is_disputed`, new
    /// shards get one side's definition, and must not decide the dispute by that.
    fn prevails(&self, other: &Side, is_disputed: bool) -> bool {
        let own = self.support();
        let rival = other.support();
        if rival.keys == 0 && own.shards_with_slots >= rival.shards_with_slots {
            return true;
        }
        let has_majority = own.shards_with_keys > rival.shards_with_keys && own.keys > rival.keys;
        let includes_all = other.0.iter().all(|claim| {
            let mut definitions = self.0.iter().filter_map(Claim::definition);
            claim.definition().is_some_and(|other| definitions.any(|own| own.includes(other)))
        });
        !is_disputed && (has_majority || includes_all)
    }
}

impl Disputes {
    /// Returns the sides whose items must be left out of the merge.
    fn decide<'a>(
        &mut self,
        name: &str,
        claims: Vec<Claim<'a>>,
        shards: &[Shard],
    ) -> Vec<Side<'a>> {
        let is_disputed = claims.iter().any(Claim::is_disputed_index);
        let mut sides = into_sides(claims, shards);
        if sides.len() < 2 {
            return Vec::new();
        }
        sides.cold_sort_by_key(|side| Reverse(side.support()));
        let mut parties: Vec<usize> = vec![0];
        parties.extend((1..sides.len()).filter(|at| !sides[0].prevails(&sides[*at], is_disputed)));
        // An alias is easier to add again than an index.
        parties.cold_sort_by_key(|at| !sides[*at].is_index());
        for at in &parties[1..] {
            let rival = &sides[*at];
            self.items.insert(Item::new(rival.0[0].item.kind, name));
            for claim in &rival.0 {
                if let Some(entry) = claim.entry() {
                    self.kept.entry(claim.shard.position).or_default().push(entry.clone());
                }
            }
        }
        sides.remove(parties[0]);
        sides
    }

    /// Records the disputes in the `merged` catalog. Its stamp must change afterwards.
    pub(super) fn mark(&self, merged: &mut Catalog) {
        for item in &self.items {
            let existing = Item::new(ItemKind::Index, &item.name);
            let existing = if merged.has(&existing) { existing } else { item.clone() };
            if !merged.has(&existing) {
                continue;
            }
            merged.disputed.insert(item.clone());
            // A later merge must prefer this version to one without the mark.
            if item.kind == ItemKind::Alias {
                merged.count_change(&existing);
            }
        }
    }

    /// Returns the catalog for the shard at `position`, unless that is the `merged` one.
    pub(super) fn variant(&self, merged: &Catalog, position: usize) -> Option<Catalog> {
        let kept = self.kept.get(&position)?;
        let mut catalog = merged.clone();
        for entry in kept {
            catalog.indexes.insert_mut(entry.definition.name.clone(), entry.clone());
        }
        Some(catalog)
    }
}

fn into_sides<'a>(claims: Vec<Claim<'a>>, shards: &[Shard]) -> Vec<Side<'a>> {
    let mut sides: Vec<Side> = Vec::new();
    for claim in claims {
        let is_related =
            |other: &Claim| claim.follows(other, shards) || other.follows(&claim, shards);
        match sides.iter().position(|side| side.0.iter().any(is_related)) {
            Some(at) => sides[at].0.push(claim),
            None => sides.push(Side(vec![claim])),
        }
    }
    sides
}

impl Catalog {
    /// Adds the synonyms and dictionary words that `other` has under unrelated or `united`
    /// lineages, unless those are `dropped`.
    pub(super) fn add_words_of(
        &mut self,
        other: &Catalog,
        dropped: &BTreeSet<u64>,
        united: &BTreeSet<u64>,
    ) {
        for item in other.items() {
            let id = other.lineages.get(&item).map(|lineage| lineage.id);
            let own_id = self.lineages.get(&item).map(|lineage| lineage.id);
            let is_related = id.is_some_and(|id| {
                own_id == Some(id) && !united.contains(&id) || dropped.contains(&id)
            });
            if is_related || !self.has(&item) || self.disputed.contains(&item) {
                continue;
            }
            let has_grown = match item.kind {
                ItemKind::Index => self.add_synonyms_of(&other.indexes[item.text()]),
                ItemKind::Alias => false,
                ItemKind::Dictionary => {
                    let words = self.dictionaries.get_mut(&item.name).expect("it has the item");
                    let len_before = words.size();
                    other.dictionaries[&item.name].iter().for_each(|word| words.insert(word));
                    words.size() > len_before
                }
            };
            if has_grown {
                self.count_change(&item);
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

    /// Whether the shards may have different definitions of an index, although their stamps agree.
    pub(super) fn has_disputed_index(&self) -> bool {
        self.disputed.iter().any(|item| item.kind == ItemKind::Index)
    }

    /// Returns the errors of the names that are disputed here, but not in `before`.
    pub fn new_disputes(&self, before: &Catalog) -> Vec<Error> {
        self.disputed.difference(&before.disputed).map(|item| self.dispute_error(item)).collect()
    }

    /// Fails if the shards disagree about the index or alias `name`.
    pub fn check_undisputed(&self, name: &[u8]) -> Result<(), Error> {
        if self.disputed.is_empty() {
            return Ok(());
        }
        let items =
            [Item::new(ItemKind::Alias, name), Item::new(ItemKind::Index, self.real_name(name))];
        match items.iter().find(|item| self.disputed.contains(*item)) {
            Some(item) => Err(self.dispute_error(item)),
            None => Ok(()),
        }
    }

    /// Fails if the command on `name` that has led to `changed` depends on a disputed definition.
    pub fn check_undisputed_change(
        &self,
        name: &[u8],
        changed: &Catalog,
        outcome: &Outcome,
    ) -> Result<(), Error> {
        let mut items = changed.last_change.iter().map(|change| &change.item);
        let Some(index) = items.find(|item| item.kind == ItemKind::Index) else { return Ok(()) };
        let is_remedy = index.name == name && !changed.has(index) && outcome.deletes.is_none();
        if is_remedy { Ok(()) } else { self.check_undisputed(name) }
    }

    fn dispute_error(&self, item: &Item) -> Error {
        let remedy = if self.aliases.contains_key(item.text()) {
            "Choose its index with FT.ALIASUPDATE"
        } else {
            "Run FT.DROPINDEX without DD, and define it again"
        };
        let name = shown(&item.name);
        Error::text(format!("ERR the shards have different definitions of {name:?}. {remedy}"))
    }
}
