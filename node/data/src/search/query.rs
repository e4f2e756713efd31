//! Answers queries from this node's indexes.

use std::sync::Arc;

use ringfort_commands::table::SearchCommand;
use ringfort_engine::locks::all_stripes;
use ringfort_queries::coordinator;
use ringfort_resp::error::Error;
use ringfort_resp::slot::SLOTS;
use ringfort_search::budget::TIMED_OUT;
use ringfort_search::catalog::UNKNOWN_INDEX;
use ringfort_search::contents::Contents;
use ringfort_search::index::{CatchUp, Index};
use ringfort_search::request::describe::IndexState;
use ringfort_store::Cursor;

use super::{Call, cluster, feed, indexes_of, settle};
use crate::worker::Client;

const BEING_BUILT: Error = Error::new("Timeout limit was reached while the index is being built");

const NOT_BUILT: Error =
    Error::new("ERR a transaction or script cannot wait for an index that is being built");

/// The most keys that a transaction or script scans itself, while all other clients wait.
const OWN_SCAN_KEYS_MAX: usize = 2000;

/// How long FT.INFO waits for a scan, before it reports its progress.
const INFO_WAIT_MS: u64 = 50;

/// Waits until `index` has all earlier writes.
async fn catch_up(client: &Client, call: &Call<'_>, index: &Index) -> Result<Arc<Contents>, Error> {
    let mut catch_up = CatchUp::default();
    loop {
        let progress = match catch_up.attempt(index) {
            Ok(contents) => return Ok(contents),
            Err(progress) => progress,
        };
        if index.is_retired() {
            return Err(UNKNOWN_INDEX);
        }
        if call.budget.is_over() {
            return Err(if index.scanned_share().is_some() { BEING_BUILT } else { TIMED_OUT });
        }
        feed::start_indexer(&mut client.worker.borrow_mut());
        if let Some(contents) = catch_up.wait(progress).await {
            return Ok(contents);
        }
    }
}

/// Returns the contents that the client must see.
///
/// A transaction or script also sees its own writes. It applies them to a private copy, because no
/// other client may see them yet. It cannot wait for a scan, which needs its locks.
pub async fn contents(
    client: &Client,
    call: &Call<'_>,
    index: &Index,
) -> Result<Arc<Contents>, Error> {
    if !client.inside {
        return catch_up(client, call, index).await;
    }
    let (locked, definition) = (client.enter(all_stripes()).await?, &index.definition);
    let own_keys = locked
        .loan()
        .with_changes(|it| (!it.is_replaced && it.merged.is_empty()).then(|| it.keys.clone()));
    let (mut contents, changes) = match own_keys.filter(|_| !index.is_scanning()) {
        Some(keys) => {
            let changes =
                locked.with(&client.worker, |worker| feed::values_of(worker, definition, &keys));
            (catch_up(client, call, index).await?, changes)
        }
        None if locked.with(&client.worker, |it| it.keyspace().databases[0].total_len())
            > OWN_SCAN_KEYS_MAX =>
        {
            return Err(NOT_BUILT);
        }
        None => {
            let scan = |worker: &mut _| {
                feed::scan_some(worker, definition, 0..SLOTS, Cursor::START, usize::MAX).0
            };
            (Arc::new(index.empty_contents()), locked.with(&client.worker, scan))
        }
    };
    if changes.is_empty() {
        return Ok(contents);
    }
    let apply = move |_: &mut _| {
        contents.private().apply(changes, 1);
        Ok(contents)
    };
    call.compute_apart(apply).await
}

/// Returns the time against which a query tests expiry, after it has waited.
pub fn now(client: &Client) -> i64 {
    if client.inside { client.now } else { client.worker.borrow().server().now().wall_ms }
}

pub async fn answer(client: &Client, mut call: Call<'_>) -> Result<Vec<u8>, Error> {
    loop {
        settle(client).await?;
        let indexes = indexes_of(client);
        call.check_access(&indexes.catalog.find(call.args.args().at(1))?.definition)?;
        let request = call.parse(0, &indexes.catalog).await?;
        let index = Arc::clone(indexes.get(&request.definition.name)?);
        drop(indexes);
        let contents = match contents(client, &call, &index).await {
            // FT.ALTER or a full sync has replaced it.
            Err(_) if index.is_retired() => continue,
            contents => contents?,
        };
        // Slots may have left during the wait.
        if cluster::involves_others(client, SearchCommand::Query)? {
            return coordinator::run(call, SearchCommand::Query).await;
        }
        index.count_use();
        let (now, protocol) = (now(client), client.protocol);
        return call.reply(
            call.compute(move |budget| request.run(&contents, now, protocol, budget)).await?,
        );
    }
}

pub async fn state(client: &Client, mut call: Call<'_>, index: &Index) -> IndexState {
    let budget = call.budget;
    if index.is_scanning() && !client.inside {
        call.budget = budget.with_timeout(INFO_WAIT_MS);
        let _ = catch_up(client, &call, index).await;
    }
    if !index.is_scanning() {
        call.budget = budget;
        let _ = catch_up(client, &call, index).await;
    }
    IndexState::of(index)
}

pub async fn info(client: &Client, call: Call<'_>) -> Result<Vec<u8>, Error> {
    let indexes = indexes_of(client);
    let definition = &indexes.catalog.find(call.args.args().at(1))?.definition;
    call.check_access(definition)?;
    let state = state(client, call, indexes.get(&definition.name)?).await;
    Ok(client.reply(|reply| state.write_info(reply, definition)))
}
