//! Reports the indexes and aliases of one name that are not versions of each other.
//!
//! Nothing tells a server that has joined from the fleet that it has joined, so neither definition
//! may replace the other. The name is **disputed** instead: coordinators refuse to use it until a
//! client has chosen. All other names keep working. A node without slots answers no part of a query,
//! so it takes no part in a dispute.
//!
//! Each shard keeps its own definition of a disputed index, under a common stamp and lineage. So
//! no index is lost, and the dispute also ends when the other shards have left. A disputed alias
//! is the same on all shards, and remains disputed until it is changed.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_resp::error::Error;
use ringfort_sort::ColdSort;

use super::merge::{Item, ItemKind, Lineage};
use super::recipients::dropped_lineages;
use super::reconcile::Shard;
use super::{Catalog, Entry, Outcome};
use crate::schema::Definition;
use crate::words::shown;

/// The names that [`find`] has found in dispute.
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

/// Finds the disputes. It leaves only one side of each in `shards`, because a merge needs one item
/// per name. [`Disputes::variant`] gives the other shards their indexes back.
pub(super) fn find(shards: &mut [Shard]) -> Disputes {
    let dropped = dropped_lineages(shards);
    let mut names = BTreeSet::new();
    for Shard { catalog, .. } in shards.iter() {
        names.extend(catalog.indexes.keys().chain(catalog.aliases.keys()));
    }
    let mut disputes = Disputes::default();
    let mut left_out = Vec::new();
    for name in names {
        let claims: Vec<_> = shards
            .iter()
            .filter_map(|shard| Claim::of(shard, name))
            .filter(|claim| claim.lineage.is_none_or(|lineage| !dropped.contains(&lineage.id)))
            .collect();
        for side in disputes.record(name, claims, shards) {
            left_out.extend(side.0.into_iter().map(|claim| (claim.shard.position, claim.item)));
        }
    }
    for (position, item) in left_out {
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

    fn owns_slots(&self) -> bool {
        self.0.iter().any(|claim| claim.shard.owns_slots())
    }
}

impl Disputes {
    /// Records any dispute about `name`, and returns the sides that must be left out of the merge.
    fn record<'a>(
        &mut self,
        name: &str,
        claims: Vec<Claim<'a>>,
        shards: &[Shard],
    ) -> Vec<Side<'a>> {
        let mut sides = into_sides(claims, shards);
        if sides.len() < 2 {
            return Vec::new();
        }
        // The first side enters the merge. An alias is easier to add again than an index.
        sides.cold_sort_by_key(|side| (!side.owns_slots(), !side.is_index()));
        sides.remove(0);
        for rival in sides.iter().filter(|side| side.owns_slots()) {
            self.items.insert(Item::new(rival.0[0].item.kind, name));
            for claim in &rival.0 {
                if let Some(entry) = claim.entry() {
                    self.kept.entry(claim.shard.position).or_default().push(entry.clone());
                }
            }
        }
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
    /// Returns the indexes of `before` that this catalog has dropped or replaced, each as the command
    /// that creates it. A shard logs them, because no client of its own has asked for that.
    pub fn lost_definitions(&self, before: &Catalog) -> Vec<String> {
        let mut commands = Vec::new();
        for earlier in before.definitions() {
            if !self.definition(&earlier.name).is_some_and(|own| own.includes(earlier)) {
                let words = earlier.words.iter().map(|word| quoted_if_needed(word));
                let name = quoted_if_needed(earlier.name.as_bytes());
                commands.push(format!("FT.CREATE {name} {}", Vec::from_iter(words).join(" ")));
            }
        }
        commands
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

/// Returns an argument as redis-cli reads it.
fn quoted_if_needed(word: &[u8]) -> String {
    let escaped = word.escape_ascii().to_string();
    if word.is_empty() || escaped.contains([' ', '\\']) {
        format!("\"{escaped}\"")
    } else {
        escaped
    }
}
