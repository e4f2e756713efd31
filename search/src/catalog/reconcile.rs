//! Decides which catalog all shards get, from what each has reported.
//!
//! A shard takes that catalog only if it still has the one that it has reported. So a slow
//! coordinator cannot undo a change or a flush that it has not seen.

use std::cmp::Reverse;
use std::sync::Arc;

use ringfort_resp::error::Error;
use ringfort_resp::{Reply, Value};
use ringfort_sort::ColdSort;

use super::recent::SharedChange;
use super::{Catalog, Stamp};

/// A shard's reply to _FT.CATALOG.
pub struct Report {
    /// 0 for a node without slots, and otherwise one more than the number of its keys.
    weight: u64,
    encoded: Vec<u8>,
}

/// A shard's reply to `_FT.CATALOG SINCE version digest`, which earlier releases refuse.
#[derive(Debug, PartialEq, Eq)]
pub struct Summary {
    pub stamp: Stamp,
    pub owns_slots: bool,
    /// It then takes no change, and the coordinator's layout is outdated.
    pub is_replica: bool,
    /// Those since the coordinator's catalog, as far as the shard remembers them.
    pub changes: Vec<Arc<SharedChange>>,
}

impl Summary {
    /// Writes the reply.
    pub fn write(&self, reply: &mut Reply) {
        reply.array(5);
        reply.int(self.stamp.version as i64);
        reply.int(self.stamp.digest as i64);
        reply.int(self.owns_slots.into());
        reply.int(self.is_replica.into());
        reply.array_of(&self.changes, |reply, change| change.write(reply));
    }

    /// The inverse of [`Summary::write`]. It skips the members that later releases append.
    pub fn parse(reply: &Value) -> Option<Summary> {
        use Value::Integer;
        let [
            Integer(version),
            Integer(digest),
            Integer(owns_slots),
            Integer(is_replica),
            changes,
            ..,
        ] = reply.members()
        else {
            return None;
        };
        let changes = changes.members().iter().map(|it| SharedChange::parse(it).map(Arc::new));
        Some(Summary {
            stamp: Stamp { version: *version as u64, digest: *digest as u64 },
            owns_slots: *owns_slots != 0,
            is_replica: *is_replica != 0,
            changes: changes.collect::<Option<_>>()?,
        })
    }
}

/// The result of [`reconcile`].
pub struct Reconciled {
    pub catalog: Catalog,
    /// The result of [`Catalog::encode`].
    pub encoded: Vec<u8>,
    /// The stamp of each report.
    pub stamps: Vec<Stamp>,
}

impl Report {
    /// `keys` is `None` for a node without slots.
    pub fn new(catalog: &Catalog, keys: Option<usize>) -> Report {
        let weight = keys.map_or(0, |keys| keys as u64 + 1);
        Report { weight, encoded: catalog.encode() }
    }

    /// Writes the reply to _FT.CATALOG.
    pub fn write(&self, reply: &mut Reply) {
        reply.array(2);
        reply.int(self.weight as i64);
        reply.bulk(&self.encoded);
    }

    /// The inverse of [`Report::write`].
    pub fn parse(reply: &Value) -> Option<Report> {
        let [Value::Integer(weight), Value::Bulk(encoded)] = reply.members() else { return None };
        Some(Report { weight: u64::try_from(*weight).ok()?, encoded: encoded.to_vec() })
    }

    /// Whether the node serves any slot, which a node outside a cluster always does.
    pub fn owns_slots(&self) -> bool {
        self.weight > 0
    }

    /// The size of the catalog, to which the time of [`reconcile`] is proportional.
    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }
}

/// Returns the catalog for all shards. No other call may have the same `seed`.
///
/// If two shards have unrelated items with one name, that of the shard with more keys remains. The
/// tombstones of a node without slots are ignored, because it may come from another cluster.
pub fn reconcile(reports: &[Report], seed: u64) -> Result<Reconciled, Error> {
    let mut shards: Vec<(&Report, Catalog)> = Vec::new();
    for report in reports {
        let twin = shards.iter().find(|(other, _)| other.encoded == report.encoded);
        let catalog = match twin {
            Some((_, catalog)) => catalog.clone(),
            None => Catalog::decode(&report.encoded)?,
        };
        shards.push((report, catalog));
    }
    let stamps = shards.iter().map(|(_, catalog)| catalog.stamp()).collect();
    shards.cold_sort_by_key(|(report, _)| Reverse(report.weight));
    let mut distinct: Vec<Catalog> = Vec::new();
    let can_merge = reports.iter().all(|report| Catalog::has_history(&report.encoded));
    for (report, catalog) in shards {
        if distinct.iter().any(|other| other.stamp() == catalog.stamp()) {
            continue;
        }
        if report.owns_slots() {
            distinct.push(catalog);
        } else if can_merge {
            distinct.push(catalog.without_tombstones());
        }
    }
    let catalog = if can_merge {
        let mut merged = Catalog::merged(&distinct.iter().collect::<Vec<_>>());
        merged.share(seed);
        merged
    } else {
        // An earlier release keeps no tombstones, and takes the latest catalog as a whole.
        distinct.into_iter().max_by_key(Catalog::stamp).unwrap_or_default()
    };
    Ok(Reconciled { encoded: catalog.encode(), catalog, stamps })
}
