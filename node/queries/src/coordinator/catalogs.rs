//! Gives all shards one catalog, and changes it.
//!
//! **Reconciling** merges the shards' catalogs, and installs the result where it differs. That
//! happens before a change, and when a shard turns out to have another catalog, as a new one does.
//! No catalog is sent if all shards have the same, and the coordinator lacks only recent changes.
//!
//! A change travels as its command, unless a shard runs an earlier release.
//! It is installed on the first shard before the others. Of two concurrent changes, one
//! therefore fails there, and starts again from the other's result.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringfort_net::clock::{monotonic_us, wall_clock_us};
use ringfort_resp::Value;
use ringfort_resp::error::Error;
use ringfort_search::catalog::installation::{Installation, Payload};
use ringfort_search::catalog::recipients::Recipients;
use ringfort_search::catalog::reconcile::{self, Reconciled, Report, Summary};
use ringfort_search::catalog::{Catalog, Stamp};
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
    /// Whether all shards understand [`Payload::Change`].
    takes_changes: bool,
    /// Whether one of them has become a replica.
    has_replica: bool,
}

/// Two calls return the same number only if both clocks of their nodes agree to the microsecond.
fn new_seed() -> u64 {
    (wall_clock_us() as u64).rotate_left(32) ^ monotonic_us()
}

/// Merges the catalogs of `reports`, on another thread if they are large.
pub async fn merge<R: Role>(worker: &Handle<R>, reports: Vec<Report>) -> Result<Reconciled, Error> {
    let bytes: usize = reports.iter().map(Report::bytes).sum();
    compute(worker, bytes, move || reconcile::reconcile(&reports, new_seed())).await?
}

/// Runs `work` on these `bytes` of definitions, on another thread if they are many.
async fn compute<R: Role, T: Send + 'static>(
    worker: &Handle<R>,
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    if bytes <= SHORT_BYTES_MAX {
        return Ok(work());
    }
    blocking(worker, work).await.map_err(crate::no_thread)
}

/// Returns whether all of these shards have taken their installations.
async fn install<N, R: Shards<N>>(
    worker: &Handle<R>,
    installations: &[(&String, Installation, Payload<'_>)],
) -> Result<bool, ShardError> {
    let channel = &Channel::least_used();
    let answers = installations.iter().map(|(address, installation, payload)| async move {
        let command = installation.command(*payload);
        let words: Vec<_> = command.args().iter().collect();
        channel.ask(worker, address, &words, ANSWER_MS, None).await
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
    let known = worker.borrow().catalog();
    let Some(summaries) = ask_for_summaries(worker, &addresses, known.stamp()).await? else {
        return exchange_catalogs(worker, &addresses).await;
    };
    let has_replica = summaries.iter().any(|summary| summary.is_replica);
    let Some(catalog) = common_catalog(worker, known, &summaries).await? else {
        let agreement = exchange_catalogs(worker, &addresses).await?;
        return Ok(Agreement { takes_changes: true, has_replica, ..agreement });
    };
    worker.borrow().note_catalog(&catalog);
    let first = addresses.iter().zip(&summaries).find(|(_, summary)| summary.owns_slots);
    let first = first.ok_or(UNSETTLED)?.0.clone();
    Ok(Agreement { catalog, first, takes_changes: true, has_replica })
}

/// Returns `None` if a shard does not understand the request.
async fn ask_for_summaries<N, R: Shards<N>>(
    worker: &Handle<R>,
    addresses: &BTreeSet<String>,
    known: Stamp,
) -> Result<Option<Vec<Summary>>, Error> {
    let [version, digest] = known.words();
    let words = [&b"_FT.CATALOG"[..], b"SINCE", version.as_bytes(), digest.as_bytes()];
    let mut summaries = Vec::new();
    for answer in ask_each(worker, addresses, &words, ANSWER_MS).await {
        if matches!(answer, Err(ShardError::Refused { .. })) {
            return Ok(None);
        }
        summaries.push(Summary::parse(&answer?).ok_or(UNSETTLED)?);
    }
    Ok(Some(summaries))
}

/// Returns the catalog that all shards have, if that follows from `known` and needs no merge.
async fn common_catalog<R: Role>(
    worker: &Handle<R>,
    known: Arc<Catalog>,
    summaries: &[Summary],
) -> Result<Option<Arc<Catalog>>, Error> {
    let mut catalog = known;
    let longest = summaries.iter().map(|summary| &summary.changes).max_by_key(|it| it.len());
    if let Some(changes) = longest.filter(|changes| !changes.is_empty()).cloned() {
        let bytes = changes.iter().map(|change| change.bytes()).sum();
        let replay = move || Arc::make_mut(&mut catalog).replay(&changes).map(|()| catalog);
        let Ok(replayed) = compute(worker, bytes, replay).await? else { return Ok(None) };
        catalog = replayed;
    }
    let is_common = summaries.iter().all(|summary| summary.stamp == catalog.stamp());
    Ok(if is_common && catalog.is_shared() { Some(catalog) } else { None })
}

/// Reconciles in the way that all releases understand.
async fn exchange_catalogs<N, R: Shards<N>>(
    worker: &Handle<R>,
    addresses: &BTreeSet<String>,
) -> Result<Agreement, Error> {
    let mut reports = Vec::new();
    let answers = ask_each(worker, addresses, &[b"_FT.CATALOG"], ANSWER_MS).await;
    for (address, answer) in addresses.iter().zip(answers) {
        reports.push(Report::parse(&answer?).ok_or(UNSETTLED)?.with_address(address));
    }
    let first = addresses.iter().zip(&reports).find(|(_, report)| report.owns_slots());
    let first = first.ok_or(UNSETTLED)?.0.clone();
    let merged = merge(worker, reports).await?;
    let mut installations = Vec::new();
    for (position, address) in addresses.iter().enumerate() {
        let stamp = merged.stamps[position];
        if stamp != merged.catalog.stamp() {
            let payload = Payload::Catalog(merged.encoded_for(position));
            installations.push((address, Installation::replacing(stamp), payload));
        }
    }
    if !install(worker, &installations).await? {
        return Err(OTHER_CATALOG);
    }
    let catalog = Arc::new(merged.catalog);
    worker.borrow().note_catalog(&catalog);
    Ok(Agreement { catalog, first, takes_changes: false, has_replica: false })
}

async fn delete_documents<N, R: Shards<N>>(
    worker: &Handle<R>,
    addresses: &BTreeSet<String>,
    index: &str,
) -> Result<(), Error> {
    let words = [&b"_FT.PURGE"[..], index.as_bytes()];
    for answer in ask_each(worker, addresses, &words, NO_TIMEOUT_MS).await {
        match answer {
            Ok(_) => {}
            Err(error @ ShardError::Unsettled(_)) => return Err(error.into()),
            Err(error) => {
                let reason = Error::from(error).0;
                return Err(Error::text(format!(
                    "ERR the index remains, but some of its documents may have been deleted: {reason}"
                )));
            }
        }
    }
    Ok(())
}

/// Runs a command that changes the catalog.
pub async fn define<N, R: Shards<N>>(
    call: &Call<'_, R>,
    Agreement { catalog, first, takes_changes, has_replica }: Agreement,
) -> Result<Vec<u8>, Error> {
    let worker = &call.client.worker;
    let (mut changed, outcome) = call.changed(&catalog)?;
    if changed.stamp() == catalog.stamp() {
        return Ok(call.client.reply(|reply| outcome.write(reply)));
    }
    catalog.check_undisputed_change(call.args.args().at(1), &changed, &outcome)?;
    let addresses = worker.borrow().layout()?.addresses;
    if has_replica || !addresses.contains(&first) {
        return Err(UNSETTLED);
    }
    if let Some(definition) = &outcome.deletes {
        delete_documents(worker, &addresses, &definition.name).await?;
    }
    let seed = new_seed();
    changed.share_last_change(seed);
    changed.set_recipients(Recipients::of(&addresses));
    let recipients = changed.recipients().to_string();
    let command = call.words();
    let encoded;
    let payload = if takes_changes {
        Payload::Change { command: &command, seed, recipients: &recipients }
    } else {
        encoded = changed.encode();
        Payload::Catalog(&encoded)
    };
    let installation =
        Installation { skips_scan: outcome.skips_scan, ..Installation::replacing(catalog.stamp()) };
    let decision = Installation { is_first: true, ..installation };
    if !install(worker, &[(&first, decision, payload)]).await? {
        return Err(OTHER_CATALOG);
    }
    // A shard that refuses has changed meanwhile, and the next query merges its catalog.
    let others = addresses.iter().filter(|address| **address != first);
    let others: Vec<_> = others.map(|address| (address, installation, payload)).collect();
    if let Err(error) = install(worker, &others).await {
        let reason = Error::from(error).0;
        return Err(Error::text(format!(
            "ERR the change has been made, but has not reached all shards yet: {reason}"
        )));
    }
    worker.borrow().note_catalog(&Arc::new(changed));
    Ok(call.client.reply(|reply| outcome.write(reply)))
}
