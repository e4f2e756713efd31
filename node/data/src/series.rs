//! The commands that find time series by their labels: on this node's keys, across the shards, or as
//! one shard of another node's query.

use std::collections::HashSet;
use std::sync::Arc;

use ringfort_commands::cold;
use ringfort_commands::table::SearchCommand;
use ringfort_engine::KeyAccess;
use ringfort_engine::cold::{NotLoaded, when_loaded};
use ringfort_engine::locks::all_stripes;
use ringfort_persistence::load::is_data_partial;
use ringfort_queries::coordinator::series::{self as coordinator, ANY, EVERY};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_resp::text::number::parse_count;
use ringfort_search::shards::Slots;
use ringfort_series::query::{Found, Query, Scan};
use ringfort_server::tasks::{Steps, next_iteration};
use ringfort_store::number_set::NumberSet;

use crate::search::cluster::{SLOTS_CHANGED, holdings, involves_others};
use crate::search::new_call;
use crate::worker::{Client, Worker};

type LabelQuery<'a> = ringfort_queries::series::LabelQuery<'a, Worker>;

/// How many series are copied before they are evaluated, and how large they may be together. Until
/// then, they keep the blocks that writes have replaced or that have left for the tier.
const BATCH_LEN: usize = 2000;
const BATCH_BYTES: usize = 4 << 20;

const SEVERAL_SHARDS_INSIDE: Error =
    Error::new("ERR a transaction or script cannot find time series on several shards");

/// Who gets the rows.
enum Recipient {
    Client,
    Coordinator { slots: Slots, wants_every_series: bool },
}

/// Runs TS.MGET, TS.MRANGE, TS.MREVRANGE, TS.QUERYINDEX or TS.QUERYLABELS.
pub async fn run(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let shared = Arc::clone(&client.worker.borrow().node().shared);
    let parse = || LabelQuery::parse(new_call(client, args, &shared)?, 0);
    let is_alone = || match involves_others(client, SearchCommand::Query) {
        Ok(involves_others) => Ok(!involves_others),
        Err(_) => Err(SEVERAL_SHARDS_INSIDE),
    };
    if is_alone()? {
        let mut query = parse()?;
        collect(client, &mut query, Recipient::Client).await?;
        // A slot that has left meanwhile may be partly deleted.
        if is_alone()? {
            return query.reply().await;
        }
    }
    coordinator::run(parse()?).await
}

/// Runs `_TS.SHARD database extent command...`.
pub async fn answer_as_shard(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let words = args.args();
    let mut client = client.clone();
    let databases = client.worker.borrow().keyspace().databases.len();
    let database = parse_count(words.at(1)).filter(|it| *it < databases);
    client.database = database.ok_or(Error::new("ERR DB index is out of range"))?;
    let wants_every_series = words.is(2, EVERY);
    if !wants_every_series && !words.is(2, ANY) {
        return Err(Error::SYNTAX);
    }
    let shared = Arc::clone(&client.worker.borrow().node().shared);
    let mut query = LabelQuery::parse(new_call(&client, args, &shared)?, 3)?;
    let before = holdings(&client.worker.borrow());
    let recipient = Recipient::Coordinator { slots: before.held(), wants_every_series };
    collect(&client, &mut query, recipient).await?;
    if holdings(&client.worker.borrow()) != before {
        return Err(SLOTS_CHANGED);
    }
    query.reply_as_shard(before).await
}

/// Adds the rows of this node's series to `query`.
async fn collect(
    client: &Client,
    query: &mut LabelQuery<'_>,
    recipient: Recipient,
) -> Result<(), Error> {
    let parsed = Arc::clone(&query.query);
    let mut scan = None;
    let mut stripes = all_stripes();
    let mut batch = Vec::new();
    let mut batch_bytes = 0;
    let mut seen_labels = HashSet::new();
    let mut steps = Steps::begin();
    loop {
        let step = async || {
            let locked = client.enter(stripes).await.map_err(NotLoaded::Failed)?;
            let found = locked.with(&client.worker, |worker| {
                read_step(client, worker, &parsed, &mut scan, &stripes)
            });
            client.leave(locked);
            found
        };
        let mut found = when_loaded(step).await?;
        if let Recipient::Coordinator { slots, .. } = &recipient {
            found.retain(|it| slots.contains(slot_of(it.key()).number().into()));
        }
        query.keep_readable(&mut found, Found::key, !matches!(recipient, Recipient::Client))?;
        if !matches!(recipient, Recipient::Coordinator { wants_every_series: true, .. }) {
            parsed.drop_repeated(&mut found, &mut seen_labels);
        }
        batch_bytes += found.iter().map(Found::memory_bytes).sum::<usize>();
        batch.append(&mut found);
        match scan.as_ref().and_then(Scan::next_stripes) {
            Some(next) => stripes = next,
            None => return query.evaluate(batch).await,
        }
        if batch.len() >= BATCH_LEN || batch_bytes >= BATCH_BYTES {
            batch_bytes = 0;
            query.evaluate(std::mem::take(&mut batch)).await?;
            next_iteration().await;
            query.call.check_wanted()?;
        }
        steps.next().await;
    }
}

/// Does one step of the scan, or starts the reads of the cold values that it needs.
fn read_step<'a>(
    client: &Client,
    worker: &mut Worker,
    query: &'a Query,
    scan: &mut Option<Scan<'a>>,
    locked: &NumberSet,
) -> Result<Vec<Found>, NotLoaded> {
    if is_data_partial(worker) && !client.caller.is_primary {
        return Err(NotLoaded::Failed(Error::LOADING));
    }
    let context = client.context();
    let keys = context.keys(worker.keyspace_mut(), None);
    let scan = scan.get_or_insert_with(|| Scan::new(query, &keys));
    scan.find(&keys, locked);
    if worker.cold_reads().is_some() {
        let names = scan.cold(&context.keys(worker.keyspace_mut(), None), locked);
        worker.load(|keyspace| {
            let keys = context.keys(keyspace, None);
            names.iter().filter_map(|name| cold::value_of(&keys, name)).collect()
        })?;
    }
    let mut found = Vec::new();
    scan.read(&context.keys(worker.keyspace_mut(), None), locked, &mut found);
    Ok(found)
}
