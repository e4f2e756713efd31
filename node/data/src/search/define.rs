//! Changes which indexes exist. That happens with all stripes locked, so it is ordered with all
//! writes, with snapshot points and with the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_engine::locks::{TaskGuard, all_stripes};
use ringfort_persistence::load::is_data_partial;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_search::catalog::Catalog;
use ringfort_search::index::{Fields, Index};
use ringfort_search::indexes::{Blueprint, Indexes, Replacement};
use ringfort_search::schema::redis_rdb;
use ringfort_server::tasks::{Steps, blocking, sleep_ms};
use ringfort_store::number_set::NumberSet;

use super::{Call, feed, indexes_of, query, scan};
use crate::cluster;
use crate::worker::{Client, Worker, WorkerHandle};

/// Replaces the indexes on all workers.
pub async fn install(worker: &WorkerHandle, locked: &TaskGuard, blueprint: Blueprint) {
    let is_load = blueprint.is_of_snapshot();
    let old = Arc::clone(&worker.borrow().node().search.indexes);
    if is_unchanged(&blueprint.catalog, &old.catalog) && old.iter().len() == 0 {
        return;
    }
    let hasher = worker.borrow().keyspace().hasher.clone();
    let Replacement { indexes, added, extended, dropped } = old.with(blueprint, &hasher);
    // An AOF creates indexes with commands.
    if is_load || is_data_partial(&*worker.borrow()) {
        added.iter().for_each(|index| index.begin_restoring());
    }
    let changed = [added, extended].concat();
    for index in &changed {
        warn_if_unsupported(&indexes, &index.definition.name);
    }
    let indexes = Arc::new(indexes);
    let replace = move |worker: &mut Worker| {
        worker.node_mut().search.indexes = Arc::clone(&indexes);
        worker.node_mut().search.is_unsettled = true;
        worker.keyspace_mut().observed().observe(indexes.key_filter());
    };
    locked.on_all_workers(worker, replace).await;
    let mut borrowed = worker.borrow_mut();
    for index in dropped {
        index.retire();
        borrowed.server_mut().spawn(free(worker.clone(), index));
    }
    scan::start(&mut borrowed, changed.iter());
}

fn is_unchanged(catalog: &Catalog, before: &Catalog) -> bool {
    catalog.stamp() == before.stamp() && catalog.recipients() == before.recipients()
}

fn warn_if_unsupported(indexes: &Indexes, name: &str) {
    if let Some(definition) = indexes.catalog.definition(name)
        && let Err(error) = definition.check_supported()
    {
        let reason = error.0.trim_start_matches("ERR ");
        ringfort_server::warning!("The index {name:?} has been defined, but {reason}");
    }
}

/// Drops all definitions, which go with the keys as in Redis.
pub async fn flush(worker: &WorkerHandle, locked: &TaskGuard) {
    let catalog = worker.borrow().node().search.indexes.catalog.flushed();
    install(worker, locked, Blueprint::of(catalog, false)).await;
}

/// Frees a dropped index on another thread, once no worker could be left with its last reference,
/// and its snapshots are gone.
async fn free(worker: WorkerHandle, index: Arc<Index>) {
    let mut pause_ms = 1;
    while Arc::strong_count(&index) > 1 || !index.is_unused() {
        sleep_ms(&worker, pause_ms).await;
        pause_ms = (2 * pause_ms).min(100);
    }
    let _ = blocking(&worker, move || drop(index)).await;
}

/// New indexes, and the commands that give them to replicas and the AOF.
pub struct Update {
    pub blueprint: Blueprint,
    pub logged: Vec<OwnedArgs>,
}

/// Returns the form in which a command that changes the catalog is logged.
pub fn logged_form(command: &[&[u8]]) -> OwnedArgs {
    match command {
        // The documents' deletions are logged on their own.
        [name, index, ..] if is_drop(name) => OwnedArgs::new([b"FT.DROPINDEX", *index]),
        _ => OwnedArgs::new(command.iter().copied()),
    }
}

fn is_drop(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"ft.drop") || name.eq_ignore_ascii_case(b"ft.dropindex")
}

/// Applies the update that `change` returns, if any.
pub async fn update<T>(
    client: &Client,
    change: impl FnOnce(&Indexes) -> Result<(Option<Update>, T), Error>,
) -> Result<T, Error> {
    let locked = client.enter_late(all_stripes()).await?;
    let changed = client.check_role(true).and_then(|()| change(&indexes_of(client)));
    let result = match changed {
        Ok((Some(Update { blueprint, logged }), result)) => {
            install(&client.worker, &locked, blueprint).await;
            client.worker.borrow_mut().keyspace_mut().stats.dirty += 1;
            for command in logged {
                client.add_propagated(&command.args());
            }
            Ok(result)
        }
        unchanged => unchanged.map(|(_, result)| result),
    };
    client.leave(locked);
    result
}

/// Runs a command that changes the catalog, such as FT.CREATE.
pub async fn change(client: &Client, call: Call<'_>) -> Result<Vec<u8>, Error> {
    let args = call.args.args();
    if is_drop(args.at(0)) {
        let (_, outcome) = call.changed(&indexes_of(client).catalog)?;
        if let Some(definition) = outcome.deletes {
            delete_documents(client, call.clone(), &definition.name).await?;
        }
    }
    if args.at(0).to_ascii_lowercase().ends_with(b"restoreifnx")
        && client.caller.is_primary
        && let Err(reason) = redis_rdb::migrated_commands(&call.words()[1..])
    {
        ringfort_server::warning!(
            "Ignoring the definition of an index that came with migrated slots: {reason}. If this \
             node lacks the index, create it with FT.CREATE"
        );
    }
    let outcome = update(client, |indexes| {
        let (catalog, outcome) = call.changed(&indexes.catalog)?;
        if is_unchanged(&catalog, &indexes.catalog) {
            return Ok((None, outcome));
        }
        let blueprint = Blueprint::after(catalog, &outcome);
        let logged = vec![logged_form(&call.words())];
        Ok((Some(Update { blueprint, logged }), outcome))
    });
    outcome.await.map(|outcome| client.reply(|reply| outcome.write(reply)))
}

/// Deletes the keys that the index `name` has at this time, in steps.
pub async fn delete_documents(
    client: &Client,
    mut call: Call<'_>,
    name: &str,
) -> Result<(), Error> {
    const KEYS_PER_STEP: usize = 100;
    const KEY_NS: usize = 200;
    let index = Arc::clone(indexes_of(client).get(name)?);
    call.budget = call.budget.with_timeout(0);
    let contents = query::contents(client, &call, &index, Fields::Built).await?;
    let by_stripe = call.compute(move |budget| {
        let mut by_stripe: BTreeMap<usize, Vec<Box<[u8]>>> = BTreeMap::new();
        for key in contents.keys() {
            budget.spend(1, KEY_NS)?;
            by_stripe.entry(slot_of(key).stripe()).or_default().push(key.into());
        }
        Ok(by_stripe)
    });
    let mut steps = if client.inside { Steps::at_once() } else { Steps::begin() };
    for (stripe, keys) in by_stripe.await? {
        for keys in keys.chunks(KEYS_PER_STEP) {
            let locked = client.enter_late(NumberSet::of(stripe)).await?;
            let allowed = client.check_role(true);
            if allowed.is_ok() {
                client.note_write();
                client.record(&locked, |worker| {
                    // A key may have become another type since. One DEL must not span slots.
                    for change in feed::values_of(worker, &index.definition, keys) {
                        if change.source.is_some() {
                            cluster::delete(worker, 0, &[&change.key]);
                        }
                    }
                });
            }
            client.leave(locked);
            allowed?;
            steps.next().await;
        }
    }
    Ok(())
}
