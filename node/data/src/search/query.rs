//! Answers queries from this node's indexes.

use std::sync::Arc;

use ringfort_commands::table::SearchCommand;
use ringfort_engine::locks::all_stripes;
use ringfort_queries::coordinator;
use ringfort_resp::error::Error;
use ringfort_search::budget::{Budget, TIMED_OUT};
use ringfort_search::catalog::UNKNOWN_INDEX;
use ringfort_search::contents::{Change, Contents, FIELD_BEING_BUILT};
use ringfort_search::index::{CatchUp, Fields, Index, OUT_OF_MEMORY};
use ringfort_search::request::describe::IndexState;
use ringfort_search::request::{Answer, Request};

use super::{Call, cluster, feed, indexes_of, scan, settle};
use crate::worker::{Client, Worker};

const BEING_BUILT: Error = Error::new("Timeout limit was reached while the index is being built");

const NOT_BUILT: Error =
    Error::new("ERR a transaction or script cannot wait for an index that is being built");

/// The most keys that a transaction or script scans itself, while all other clients wait.
const OWN_SCAN_KEYS_MAX: usize = 2000;

/// How long FT.INFO waits for a scan, before it reports its progress.
const INFO_WAIT_MS: u64 = 50;

/// Waits until `index` has all earlier writes in these `fields`.
async fn catch_up(
    client: &Client,
    call: &Call<'_>,
    index: &Index,
    fields: Fields,
) -> Result<Arc<Contents>, Error> {
    let mut catch_up = CatchUp::new(fields);
    loop {
        let progress = match catch_up.attempt(index) {
            Ok(contents) => return Ok(contents),
            Err(progress) => progress,
        };
        if index.is_retired() {
            return Err(UNKNOWN_INDEX);
        }
        if index.is_out_of_memory() && index.is_scanning(fields) {
            return Err(OUT_OF_MEMORY);
        }
        if call.budget.is_over() {
            return Err(if index.scanned_share().is_some() { BEING_BUILT } else { TIMED_OUT });
        }
        feed::start_indexer(&mut client.worker.borrow_mut());
        if let Some(contents) = catch_up.wait(progress).await {
            return Ok(contents);
        }
        call.check_wanted()?;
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
    fields: Fields,
) -> Result<Arc<Contents>, Error> {
    if !client.inside {
        return catch_up(client, call, index, fields).await;
    }
    let locked = client.enter(all_stripes()).await?;
    let definition = &index.definition;
    let own_keys = locked.parked_ref().with_changes(|changes| {
        let has_bulk_change = changes.is_replaced || !changes.merged.is_empty();
        if has_bulk_change { None } else { Some(changes.keys.clone()) }
    });
    if let Some(keys) = own_keys
        && !index.is_scanning(fields)
    {
        let changes =
            locked.with(&client.worker, |worker| feed::values_of(worker, definition, &keys));
        let contents = catch_up(client, call, index, fields).await?;
        return with_private_changes(call, contents, changes).await;
    }
    let keys_len = locked.with(&client.worker, |worker| worker.keyspace().databases[0].total_len());
    if keys_len > OWN_SCAN_KEYS_MAX {
        return Err(NOT_BUILT);
    }
    let scan =
        async || locked.with(&client.worker, |worker| scan::all_documents(worker, definition));
    let documents = ringfort_engine::cold::when_loaded(scan).await?;
    with_private_changes(call, Arc::new(index.empty_contents()), documents).await
}

async fn with_private_changes(
    call: &Call<'_>,
    mut contents: Arc<Contents>,
    changes: Vec<Change>,
) -> Result<Arc<Contents>, Error> {
    if changes.is_empty() {
        return Ok(contents);
    }
    let apply = move |_: &mut _| {
        contents.private().apply(changes, 1);
        Ok(contents)
    };
    call.compute_apart(apply).await
}

/// Runs a query on `index`. `prepare` is called when the contents are there, and returns the work,
/// which gets them and the time against which it tests expiry.
///
/// While FT.ALTER's scan runs, a query waits for that only if it turns out to need a new field.
pub async fn run_on<T, W>(
    client: &Client,
    call: &mut Call<'_>,
    index: &Arc<Index>,
    prepare: impl Fn(&Worker) -> Result<W, Error>,
) -> Result<T, Error>
where
    T: Send + 'static,
    W: Fn(&Arc<Contents>, i64, &mut Budget) -> Result<T, Error> + Send + 'static,
{
    call.index = Some(Arc::clone(index));
    let mut fields = Fields::Built;
    loop {
        let contents = contents(client, call, index, fields).await?;
        let work = prepare(&client.worker.borrow())?;
        let now = now(client);
        match call.compute(move |budget| work(&contents, now, budget)).await {
            Err(error) if error == FIELD_BEING_BUILT => fields = Fields::All,
            result => {
                index.count_use();
                return result;
            }
        }
    }
}

fn now(client: &Client) -> i64 {
    if client.inside { client.now } else { client.worker.borrow().server().now().wall_ms }
}

/// Answers a query from this node's index, or from all shards if its slots leave meanwhile.
pub async fn answer(client: &Client, mut call: Call<'_>) -> Result<Vec<u8>, Error> {
    loop {
        call.index = None;
        settle(client).await?;
        let indexes = indexes_of(client);
        call.check_access(&indexes.catalog.find(call.args.args().at(1))?.definition)?;
        let request = call.parse(0, &indexes.catalog).await?;
        let index = Arc::clone(indexes.get(&request.definition.name)?);
        drop(indexes);
        match run_alone(client, &mut call, &index, request).await {
            Ok(answer) => return call.reply(answer),
            // A full sync or another node's definition may have replaced it.
            Err(_) if index.is_retired() => {}
            Err(error) if error == cluster::SLOTS_CHANGED => {
                call.index = None;
                return coordinator::run(call, SearchCommand::Query).await;
            }
            Err(error) => return Err(error),
        }
    }
}

async fn run_alone(
    client: &Client,
    call: &mut Call<'_>,
    index: &Arc<Index>,
    request: Arc<Request>,
) -> Result<Answer, Error> {
    let protocol = client.protocol;
    let prepare = |_: &Worker| {
        if cluster::involves_others(client, SearchCommand::Query)? {
            return Err(cluster::SLOTS_CHANGED);
        }
        let request = Arc::clone(&request);
        Ok(move |contents: &Arc<Contents>, now, budget: &mut Budget| {
            request.run(contents, now, protocol, budget)
        })
    };
    run_on(client, call, index, prepare).await
}

/// Returns the state of an index after the earlier writes, or soon if a scan is running.
pub async fn state(client: &Client, mut call: Call<'_>, index: &Index) -> IndexState {
    let budget = call.budget.clone();
    if index.is_scanning(Fields::All) && !client.inside {
        call.budget = budget.with_timeout(INFO_WAIT_MS);
        let _ = catch_up(client, &call, index, Fields::All).await;
    }
    if !index.is_scanning(Fields::Built) {
        call.budget = budget;
        let _ = catch_up(client, &call, index, Fields::Built).await;
    }
    IndexState::of(index)
}

/// Runs FT.INFO.
pub async fn info(client: &Client, call: Call<'_>) -> Result<Vec<u8>, Error> {
    let indexes = indexes_of(client);
    let definition = &indexes.catalog.find(call.args.args().at(1))?.definition;
    call.check_access(definition)?;
    let state = state(client, call, indexes.get(&definition.name)?).await;
    Ok(client.reply(|reply| state.write_info(reply, definition)))
}
