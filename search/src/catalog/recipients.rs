//! Tells a change that a shard has missed from one that was never meant for it.
//!
//! A copy of a shard has the same lineages as the original. If a coordinator drops an index on the
//! copy, and that then joins the original's fleet, its tombstone would remove the fleet's index. So
//! each shard remembers the shards that its last change was sent to.

use std::collections::BTreeSet;
use std::fmt;

use xxhash_rust::xxh3::xxh3_64;

use super::Catalog;
use super::merge::TOMBSTONES_MAX;
use super::reconcile::Shard;

/// The hashes of the addresses that a change was sent to. It is empty if those are unknown, as they
/// are for a change from an earlier release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recipients(BTreeSet<u32>);

fn hash_of(address: &str) -> u32 {
    xxh3_64(address.as_bytes()) as u32
}

impl Recipients {
    /// Each address is `host:port`.
    pub fn of(addresses: &BTreeSet<String>) -> Recipients {
        Recipients(addresses.iter().map(|address| hash_of(address)).collect())
    }

    /// The inverse of `to_string`. An invalid part is left out.
    pub fn parse(text: &[u8]) -> Recipients {
        let text = String::from_utf8_lossy(text);
        let hashes = text.split(',').filter_map(|hash| u32::from_str_radix(hash, 16).ok());
        Recipients(hashes.collect())
    }

    pub(super) fn add(&mut self, other: &Recipients) {
        self.0.extend(&other.0);
    }

    fn includes(&self, shard: &Shard) -> bool {
        shard.address.is_some_and(|address| self.0.contains(&hash_of(address)))
    }

    /// Whether a change of the lineage `id` may have been sent to `shard`, one of these `shards`.
    ///
    /// A failover changes a shard's address, and another coordinator may know it by another name.
    /// So any shard may have been a recipient, unless more shards know the lineage than were.
    pub(super) fn may_include(&self, shard: &Shard, id: u64, shards: &[Shard]) -> bool {
        if shard.address.is_none() || self.0.is_empty() || self.includes(shard) {
            return true;
        }
        let knows_lineage = |shard: &&Shard| {
            shard.catalog.tombstones.contains_key(&id) || shard.catalog.has_lineage(id)
        };
        let owners = shards.iter().filter(|shard| shard.owns_slots());
        owners.filter(knows_lineage).count() <= self.0.len()
    }
}

impl fmt::Display for Recipients {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hashes: Vec<_> = self.0.iter().map(|hash| format!("{hash:x}")).collect();
        out.write_str(&hashes.join(","))
    }
}

impl Catalog {
    /// The shards that the last change was sent to, and those merged since. The stamp ignores them.
    pub fn recipients(&self) -> &Recipients {
        &self.recipients
    }

    /// Call this after [`Catalog::share_last_change`].
    pub fn set_recipients(&mut self, recipients: Recipients) {
        self.recipients = recipients;
    }

    fn has_lineage(&self, id: u64) -> bool {
        self.lineages.values().any(|lineage| lineage.id == id)
    }

    /// Returns the version of the oldest tombstone, if earlier ones may have been removed.
    fn oldest_remembered_drop(&self) -> Option<u64> {
        let oldest = self.tombstones.values().min().copied();
        oldest.filter(|_| self.tombstones.len() >= TOMBSTONES_MAX)
    }
}

/// Restores the tombstones that a shard needs whose catalog is older than all remaining ones.
///
/// If its last change also went to another shard, that one had the same lineages then. So those
/// that no recent catalog has any longer have been dropped since.
pub(super) fn infer_forgotten_drops(shards: &mut [Shard]) {
    let version_of = |shard: &Shard| shard.catalog.stamp().version;
    for at in 0..shards.len() {
        let current = &shards[at];
        let Some(oldest) = current.catalog.oldest_remembered_drop() else { continue };
        let is_recent = |shard: &&Shard| version_of(shard) >= oldest;
        let mut inferred = Vec::new();
        for stale in shards.iter().filter(|shard| !is_recent(shard)) {
            if !stale.catalog.recipients.includes(current) {
                continue;
            }
            for lineage in stale.catalog.lineages.values() {
                let mut recent = shards.iter().filter(is_recent);
                if !recent.any(|shard| shard.catalog.has_lineage(lineage.id)) {
                    inferred.push((lineage.id, version_of(stale)));
                }
            }
        }
        for (id, version) in inferred {
            shards[at].catalog.tombstones.entry(id).or_insert(version);
        }
    }
}

/// Removes the tombstones of the drops that were made in another fleet. A node without slots may
/// come from another cluster, so all of its tombstones go.
pub(super) fn forget_foreign_drops(shards: &mut [Shard]) {
    for shard in shards.iter_mut().filter(|shard| !shard.owns_slots()) {
        shard.catalog.tombstones.clear();
    }
    let dropped = dropped_lineages(shards);
    let owners = shards.iter().filter(|shard| shard.owns_slots());
    let lineages = owners.flat_map(|shard| shard.catalog.lineages.values());
    let in_use: BTreeSet<u64> = lineages.map(|lineage| lineage.id).collect();
    for id in dropped.intersection(&in_use) {
        if !was_missed(*id, shards) {
            for shard in shards.iter_mut() {
                shard.catalog.tombstones.remove(id);
            }
        }
    }
}

/// Returns the IDs of all tombstones.
pub(super) fn dropped_lineages(shards: &[Shard]) -> BTreeSet<u64> {
    shards.iter().flat_map(|shard| shard.catalog.tombstones.keys().copied()).collect()
}

/// Whether the shards that still have the lineage `id` have missed its drop. It suffices that they
/// are fewer than those that have dropped it.
fn was_missed(id: u64, shards: &[Shard]) -> bool {
    let mut droppers = Vec::new();
    let mut keepers = Vec::new();
    for shard in shards.iter().filter(|shard| shard.owns_slots()) {
        if shard.catalog.tombstones.contains_key(&id) {
            droppers.push(&shard.catalog.recipients);
        } else if shard.catalog.has_lineage(id) {
            keepers.push(shard);
        }
    }
    let was_sent_to = |keeper: &Shard| {
        droppers.iter().any(|recipients| recipients.may_include(keeper, id, shards))
    };
    droppers.len() > keepers.len() || keepers.into_iter().any(was_sent_to)
}
