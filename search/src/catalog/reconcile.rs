//! Decides which catalog all shards get, from what each has reported.
//!
//! A shard takes that catalog only if it still has the one that it has reported. So a slow
//! coordinator cannot undo a change or a flush that it has not seen.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_resp::error::Error;
use ringfort_resp::{Reply, Value};
use ringfort_sort::ColdSort;

use super::conflicts::{self, Disputes};
use super::encoding::Format;
use super::recent::SharedChange;
use super::recipients::{
    Recipients, dropped_lineages, forget_foreign_drops, infer_forgotten_drops,
};
use super::{Catalog, Stamp};

/// A shard's reply to _FT.CATALOG.
pub struct Report {
    /// 0 for a node without slots, and otherwise one more than the number of its keys.
    weight: u64,
    encoded: Vec<u8>,
    address: Option<String>,
}

/// A decoded [`Report`].
#[derive(Clone)]
pub(super) struct Shard<'a> {
    /// Among the reports.
    pub position: usize,
    pub address: Option<&'a str>,
    pub catalog: Catalog,
    weight: u64,
}

impl Shard<'_> {
    pub fn owns_slots(&self) -> bool {
        self.weight > 0
    }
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
    /// The stamp of each report.
    pub stamps: Vec<Stamp>,
    encoded: Vec<u8>,
    /// For the shards that keep another definition of a disputed index, by their positions.
    variants: BTreeMap<usize, Vec<u8>>,
}

impl Reconciled {
    /// Returns the encoded catalog for the shard whose report was at `position`.
    pub fn encoded_for(&self, position: usize) -> &[u8] {
        self.variants.get(&position).unwrap_or(&self.encoded)
    }
}

impl Report {
    /// `keys` is `None` for a node without slots.
    pub fn new(catalog: &Catalog, keys: Option<usize>) -> Report {
        let weight = keys.map_or(0, |keys| keys as u64 + 1);
        Report { weight, encoded: catalog.encode(), address: None }
    }

    /// Adds the `host:port` that the report has come from.
    pub fn with_address(self, address: &str) -> Report {
        Report { address: Some(address.to_owned()), ..self }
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
        let weight = u64::try_from(*weight).ok()?;
        Some(Report { weight, encoded: encoded.to_vec(), address: None })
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
pub fn reconcile(reports: &[Report], seed: u64) -> Result<Reconciled, Error> {
    let mut shards = decode(reports)?;
    let stamps = shards.iter().map(|shard| shard.catalog.stamp()).collect();
    shards.cold_sort_by_key(|shard| Reverse(shard.weight));
    let format = reports.iter().map(|report| Format::of(&report.encoded)).min();
    let (catalog, disputes) = match format {
        // An earlier release keeps no tombstones, and takes the latest catalog as a whole.
        None | Some(Format::Commands) => {
            let owners = shards.into_iter().filter(Shard::owns_slots);
            let latest = owners.map(|shard| shard.catalog).max_by_key(Catalog::stamp);
            (latest.unwrap_or_default(), Disputes::default())
        }
        Some(format) => merge(&shards, format, seed),
    };
    let mut variants = BTreeMap::new();
    for position in 0..reports.len() {
        if let Some(variant) = disputes.variant(&catalog, position) {
            variants.insert(position, variant.encode());
        }
    }
    Ok(Reconciled { encoded: catalog.encode(), catalog, stamps, variants })
}

fn decode(reports: &[Report]) -> Result<Vec<Shard<'_>>, Error> {
    let mut shards: Vec<Shard> = Vec::new();
    for (position, report) in reports.iter().enumerate() {
        let twin = reports[..position].iter().position(|other| other.encoded == report.encoded);
        let catalog = match twin {
            Some(twin) => shards[twin].catalog.clone(),
            None => Catalog::decode(&report.encoded)?,
        };
        let address = report.address.as_deref();
        shards.push(Shard { position, address, catalog, weight: report.weight });
    }
    Ok(shards)
}

/// `reported` is in the order of descending weights. A shard whose `format` cannot record a dispute
/// would not refuse its queries, so the definition of the shard with more keys then remains.
fn merge(reported: &[Shard], format: Format, seed: u64) -> (Catalog, Disputes) {
    let mut shards = reported.to_vec();
    infer_forgotten_drops(&mut shards);
    forget_foreign_drops(&mut shards);
    let dropped = dropped_lineages(&shards);
    let found = conflicts::find(&mut shards);
    let disputes = if format == Format::Disputes { found } else { Disputes::default() };
    let catalogs: Vec<_> = shards.iter().map(|shard| &shard.catalog).collect();
    let mut merged = Catalog::merged(&catalogs);
    let addresses = shards.iter().filter_map(|shard| shard.address).map(str::to_owned);
    merged.recipients.add(&Recipients::of(&addresses.collect()));
    disputes.mark(&mut merged);
    merged.unite_words(reported, &dropped);
    merged.share(seed);
    // Reusing the stamp spares the shards that are up to date an installation.
    let is_up_to_date = |shard: &Shard| {
        let variant = disputes.variant(&merged, shard.position);
        variant.as_ref().unwrap_or(&merged).has_same_content(&shard.catalog)
    };
    let mut latest = reported.iter().filter(|shard| shard.catalog.stamp() == merged.stamp());
    let may_differ = reported.iter().any(|shard| shard.catalog.has_disputed_index());
    let keeps_stamp =
        if may_differ { latest.all(is_up_to_date) } else { latest.take(1).all(is_up_to_date) };
    if !keeps_stamp {
        merged.advance_stamp();
    }
    (merged, disputes)
}
