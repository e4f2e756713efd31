//! Decides between versions of one index or dictionary that come from different fleets.
//!
//! A copy of a shard has the original's lineages. If it is changed and then joins the original's
//! fleet, its versions count as later, and would replace the fleet's fields, synonyms and words. So
//! such versions are treated like [unrelated](super::conflicts) ones: that of a majority in shards
//! and keys remains, and otherwise their words are united.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use ringfort_sort::ColdSort;

use super::Catalog;
use super::merge::{Item, ItemKind};
use super::reconcile::Shard;

/// The shards that have one lineage, by whether they have its latest version. Neither is empty.
struct Versions<'a> {
    item: &'a Item,
    id: u64,
    latest: Vec<&'a Shard<'a>>,
    others: Vec<&'a Shard<'a>>,
}

/// Gives the majority's version to the `shards` that have one from another fleet. Returns the
/// lineages without such a majority, whose words must be united.
pub(super) fn settle(shards: &mut [Shard]) -> BTreeSet<u64> {
    let mut lineages = BTreeSet::new();
    for Shard { catalog, .. } in shards.iter() {
        let with_words = catalog.lineages.iter().filter(|(item, _)| item.kind != ItemKind::Alias);
        lineages.extend(with_words.map(|(item, lineage)| (item.clone(), lineage.id)));
    }
    let mut united = BTreeSet::new();
    for (item, id) in lineages {
        let Some(versions) = Versions::of(&item, id, shards) else { continue };
        if versions.were_changes_missed(shards) {
            continue;
        }
        let Some(source) = versions.of_majority().cloned() else {
            united.insert(id);
            continue;
        };
        let outvoted: Vec<_> = versions.latest.iter().map(|shard| shard.position).collect();
        for shard in shards.iter_mut().filter(|shard| outvoted.contains(&shard.position)) {
            shard.catalog.copy_item(item.clone(), &source);
        }
    }
    united
}

fn owners_len(shards: &[&Shard]) -> usize {
    shards.iter().filter(|shard| shard.owns_slots()).count()
}

fn keys(shards: &[&Shard]) -> u64 {
    shards.iter().map(|shard| shard.keys()).sum()
}

impl<'a> Versions<'a> {
    /// Returns `None` if the shards agree, or if the item is disputed. The latest versions are first.
    fn of(item: &'a Item, id: u64, shards: &'a [Shard<'a>]) -> Option<Versions<'a>> {
        let has_lineage = |shard: &&Shard| {
            shard.catalog.lineages.get(item).is_some_and(|lineage| lineage.id == id)
        };
        let mut holders: Vec<_> = shards.iter().filter(has_lineage).collect();
        if holders.iter().any(|shard| shard.catalog.disputed.contains(item)) {
            return None;
        }
        holders.cold_sort_by_key(|shard| Reverse(shard.catalog.lineages[item].changes));
        let first = &holders.first()?.catalog;
        let is_latest = |shard: &&Shard| {
            shard.catalog.stamp() == first.stamp() || shard.catalog.has_same(item, first)
        };
        let (latest, others): (Vec<_>, Vec<_>) = holders.iter().copied().partition(is_latest);
        if others.is_empty() { None } else { Some(Versions { item, id, latest, others }) }
    }

    /// Whether the latest version was made in the fleet of the other shards. A copy inherits the
    /// recipients, so the shard that has the version must be among them too.
    fn were_changes_missed(&self, shards: &[Shard]) -> bool {
        if owners_len(&self.latest) > owners_len(&self.others) {
            return true;
        }
        let changes = |shard: &Shard| shard.catalog.lineages[self.item].changes;
        let mut owners = self.latest.iter().copied().filter(|shard| shard.owns_slots());
        owners.any(|changed| {
            let recipients = &changed.catalog.recipients;
            let is_recipient = |shard: &Shard| recipients.may_include(shard, self.id, shards);
            let mut earlier = self.others.iter().filter(|other| changes(other) < changes(changed));
            is_recipient(changed) && earlier.any(|other| is_recipient(other))
        })
    }

    /// Returns the latest catalog of the other shards, if those are more and have no fewer keys.
    fn of_majority(&self) -> Option<&'a Catalog> {
        let is_majority = owners_len(&self.others) > owners_len(&self.latest)
            && keys(&self.others) >= keys(&self.latest);
        if is_majority { Some(&self.others[0].catalog) } else { None }
    }
}
