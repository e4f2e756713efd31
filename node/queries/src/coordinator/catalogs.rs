//! Gives all shards one catalog, and changes it.
//!
//! **Reconciling** merges the shards' catalogs, and installs the result where it differs. That
//! happens before a change, and when a shard turns out to have another catalog, as a new one does.
//!
//! A change is installed on the first shard before the others. Of two concurrent changes, one
//! therefore fails there, and starts again from the other's result.

use std::sync::Arc;

use ringfort_net::clock::{monotonic_us, wall_clock_us};
use ringfort_resp::Value;
use ringfort_resp::error::Error;
use ringfort_search::catalog::Catalog;
use ringfort_search::catalog::installation::Installation;
use ringfort_search::catalog::reconcile::{self, Reconciled, Report};
use ringfort_search::shards::OTHER_CATALOG;
use ringfort_server::tasks::{blocking, join_all};
use ringfort_server::{Handle, Role};

use super::asking::{ANSWER_MS, Channel, NO_TIMEOUT_MS, ShardError, ask_each};
use super::{Shards, UNSETTLED};
use crate::Call;

/// Catalogs of this size in total are merged within a worker's time slice.
const SHORT_BYTES_MAX: usize = 8 << 10;

/// The catalog that all shards have just had.
pub struct Agreement {
    pub catalog: Arc<Catalog>,
    /// The first shard that owns slots.
    first: String,
}

/// Two calls return the same number only if both clocks of their nodes agree to the microsecond.
fn new_seed() -> u64 {
    (wall_clock_us() as u64).rotate_left(32) ^ monotonic_us()
}

/// Merges the catalogs of `reports`, on another thread if they are large.
pub async fn merge<R: Role>(worker: &Handle<R>, reports: Vec<Report>) -> Result<Reconciled, Error> {
    let bytes: usize = reports.iter().map(Report::bytes).sum();
    let work = move || reconcile::reconcile(&reports, new_seed());
    if bytes <= SHORT_BYTES_MAX {
        return work();
    }
    blocking(worker, work).await.map_err(crate::no_thread)?
}

/// Returns whether all of these shards have taken their installations.
async fn install<N, R: Shards<N>>(
    worker: &Handle<R>,
    encoded: &[u8],
    installations: &[(&String, Installation)],
) -> Result<bool, ShardError> {
    let channel = &Channel::least_used();
    let answers = installations.iter().map(|(address, installation)| async move {
        let command = installation.command(encoded);
        let words: Vec<_> = command.args().iter().collect();
        channel.ask(worker, address, &words, ANSWER_MS).await
    });
    let mut have_all = true;
    for answer in join_all(answers).await {
        have_all &= answer? == Value::Integer(1);
    }
    Ok(have_all)
}

/// Gives all shards the merged catalog. Fails with TRYAGAIN if one has changed meanwhile.
pub async fn reconcile<N, R: Shards<N>>(worker: &Handle<R>) -> Result<Agreement, Error> {
    let addresses = worker.borrow().layout()?.addresses;
    let mut reports = Vec::new();
    for answer in ask_each(worker, &addresses, &[b"_FT.CATALOG"], ANSWER_MS).await {
        reports.push(Report::parse(&answer?).ok_or(UNSETTLED)?);
    }
    let first = addresses.iter().zip(&reports).find(|(_, report)| report.owns_slots());
    let first = first.ok_or(UNSETTLED)?.0.clone();
    let Reconciled { catalog, encoded, stamps } = merge(worker, reports).await?;
    let mut installations = Vec::new();
    for (address, stamp) in addresses.iter().zip(stamps) {
        if stamp != catalog.stamp() {
            installations.push((address, Installation::replacing(stamp)));
        }
    }
    if !install(worker, &encoded, &installations).await? {
        return Err(OTHER_CATALOG);
    }
    let catalog = Arc::new(catalog);
    worker.borrow().note_catalog(&catalog);
    Ok(Agreement { catalog, first })
}

/// Runs a command that changes the catalog.
pub async fn define<N, R: Shards<N>>(
    call: &Call<'_, R>,
    Agreement { catalog, first }: Agreement,
) -> Result<Vec<u8>, Error> {
    let worker = &call.client.worker;
    let (mut changed, outcome) = call.changed(&catalog)?;
    let addresses = worker.borrow().layout()?.addresses;
    if !addresses.contains(&first) {
        return Err(UNSETTLED);
    }
    if let Some(definition) = &outcome.deletes {
        let words = [&b"_FT.PURGE"[..], definition.name.as_bytes()];
        for answer in ask_each(worker, &addresses, &words, NO_TIMEOUT_MS).await {
            answer?;
        }
    }
    changed.share_change(&catalog, new_seed());
    let encoded = changed.encode();
    let installation =
        Installation { skips_scan: outcome.skips_scan, ..Installation::replacing(catalog.stamp()) };
    let decision = Installation { is_first: true, ..installation };
    if !install(worker, &encoded, &[(&first, decision)]).await? {
        return Err(OTHER_CATALOG);
    }
    // A shard that refuses has changed meanwhile, and the next query merges its catalog.
    let others = addresses.iter().filter(|address| **address != first);
    let others: Vec<_> = others.map(|address| (address, installation)).collect();
    if let Err(error) = install(worker, &encoded, &others).await {
        let reason = Error::from(error).0;
        return Err(Error::text(format!(
            "ERR the change has been made, but has not reached all shards yet: {reason}"
        )));
    }
    worker.borrow().note_catalog(&Arc::new(changed));
    Ok(call.client.reply(|reply| outcome.write(reply)))
}
