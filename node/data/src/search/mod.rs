//! A data node's indexes, and its `FT.*` commands.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`feed`] | keeps the indexes up to date |
//! | `scan` | reads the existing keys into them |
//! | `memory` | closes the cursors that would empty the node |
//! | [`define`] | changes which indexes exist |
//! | `query` | answers from this node's indexes |
//! | [`cluster`] | this node's part in a cluster |
//! | `exchange` | lets a coordinator read and change the catalog |
//!
//! Only database 0 has indexes, as in Redis.

pub mod cluster;
pub mod define;
mod exchange;
pub mod feed;
mod memory;
mod query;
mod scan;

use std::sync::Arc;

use ringfort_commands::table::spec::KeyFlags;
use ringfort_commands::table::{NodeCommand, SearchCommand};
use ringfort_core::propagation::dialect::Dialect;
use ringfort_engine::locks::lock_unless_busy;
use ringfort_persistence::load::is_data_partial;
use ringfort_process::reconfigure;
use ringfort_queries::{coordinator, libraries, settings};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_search::catalog::UNKNOWN_INDEX;
use ringfort_search::contents::Statistics;
use ringfort_search::indexes::Indexes;
use ringfort_search::schema::Definition;
use ringfort_server::fields;
use ringfort_store::number_set::NumberSet;

use crate::shared::DataShared;
use crate::worker::{Client, Worker};

type Call<'a> = ringfort_queries::Call<'a, Worker>;

/// One worker's state.
#[derive(Default)]
pub struct WorkerSearch {
    /// It is the same on all workers, except while all stripes are locked.
    pub indexes: Arc<Indexes>,
    /// Whether an index's queue may be full, so that writes must be checked.
    pub is_behind: bool,
    /// Whether the transaction that has replaced `indexes` may still be running.
    is_unsettled: bool,
    has_indexer: bool,
    has_compactor: bool,
    spreading: cluster::Spreading,
}

fn indexes_of(client: &Client) -> Arc<Indexes> {
    Arc::clone(&client.worker.borrow().node().search.indexes)
}

/// Waits for the end of a transaction or load that has replaced the indexes. Queries take no lock
/// otherwise, and would see a part of it.
async fn settle(client: &Client) -> Result<(), Error> {
    let worker = &client.worker;
    if client.inside || !worker.borrow().node().search.is_unsettled {
        return Ok(());
    }
    lock_unless_busy(worker, NumberSet::of(0), client.caller).await?.use_once(worker, |worker| {
        if is_data_partial(worker) && !client.caller.is_primary {
            return Err(Error::LOADING);
        }
        worker.node_mut().search.is_unsettled = false;
        Ok(())
    })
}

fn is_from_valkey(client: &Client) -> bool {
    client.caller.is_primary
        && client.worker.borrow().node().shared.history.dialect() == Dialect::Valkey
}

/// Starts a query with this node's limits.
pub fn new_call<'a>(
    client: &'a Client,
    args: &OwnedArgs,
    shared: &'a DataShared,
) -> Result<Call<'a>, Error> {
    let config = Arc::clone(&client.worker.borrow().node().config);
    let mut call = Call::new(client, args, &shared.queries, &config)?;
    call.is_script_killed = Worker::is_exclusive_script_killed;
    call.memory_limit = memory::limit_of_queries;
    Ok(call)
}

pub async fn run(
    client: &Client,
    which: SearchCommand,
    args: &OwnedArgs,
) -> Result<Vec<u8>, Error> {
    use SearchCommand::*;
    let mut client = client.clone();
    client.protocol = libraries::reply_protocol::<Worker>(&client, &args.args());
    let client = &client;
    let shared = Arc::clone(&client.worker.borrow().node().shared);
    let config = Arc::clone(&client.worker.borrow().node().config);
    let call = new_call(client, args, &shared)?;
    settle(client).await?;
    match which {
        Config if args.args().is(1, "get") => {
            Ok(client.reply(|reply| settings::write(reply, &args.args(), &config)))
        }
        Config => {
            reconfigure::run(
                client,
                NodeCommand::ConfigSet,
                &settings::as_config_set(&args.args())?,
            )
            .await
        }
        // Each database of Valkey has its own indexes, so this must not change those of database 0.
        Define if client.database != 0 && is_from_valkey(client) => {
            ringfort_server::warning!(
                "Ignoring {} of the index \"{}\" in database {}, because only database 0 can have \
                 indexes",
                args.args().at(0).escape_ascii(),
                args.args().at(1).escape_ascii(),
                client.database
            );
            Ok(client.reply(|reply| reply.ok()))
        }
        _ if client.database != 0 && args.args().is(0, "ft.create") => {
            Err(Error::state("Cannot create index on db != 0"))
        }
        Describe if client.database != 0 && args.args().len() == 1 => {
            Ok(client.reply(|reply| reply.set(0)))
        }
        // Redis lets a client of any database drop an index.
        _ if client.database != 0 && !client.caller.is_primary => Err(UNKNOWN_INDEX),
        Cursor => coordinator::cursors::run(call).await,
        Define | Query | Info | Describe if cluster::involves_others(client, which)? => {
            coordinator::run(call, which).await
        }
        Define => define::change(client, call).await,
        Query => query::answer(client, call).await,
        Info => query::info(client, call).await,
        Describe => call.describe(Arc::clone(&indexes_of(client).catalog)).await,
        Shard => {
            // Each worker of each coordinator has several connections, whose replies add up.
            let reply = cluster::answer_as_shard(client, call.clone()).await?;
            call.send_counted(reply).await
        }
        Catalog => exchange::report(client, &call).await,
        Install => exchange::install(client, &call).await,
        Purge => {
            let name = String::from_utf8_lossy(args.args().at(1));
            call.check(&indexes_of(client).get(&name)?.definition.prefixes, KeyFlags::DELETE)?;
            define::delete_documents(client, call, &name)
                .await
                .map(|()| client.reply(|reply| reply.ok()))
        }
    }
}

/// Runs ten times per second on each worker.
pub fn run_periodic_work(worker: &mut Worker) {
    feed::start_indexer(worker);
    if worker.server().id() == 0 {
        let shared = Arc::clone(&worker.node().shared);
        let indexes = Arc::clone(&worker.node().search.indexes);
        indexes.iter().for_each(|index| index.wake());
        // An index that has caught up must not count again when a later scan begins.
        restoring_indexes(worker);
        feed::start_compactor(worker);
        memory::close_large_cursors(worker);
        // A node without slots may lack the catalog of the shards that it has asked.
        let has_catalog = cluster::owns_slots(worker);
        let is_defined = |it: &Definition| !has_catalog || indexes.get(&it.name).is_ok();
        shared.queries.drop_obsolete_cursors(worker, is_defined);
        cluster::spread_catalog(worker);
    }
}

/// Returns the number of indexes that a query would wait for, because the node has loaded its data.
/// An index that a client creates later does not count: it would make all nodes unready at once.
pub fn restoring_indexes(worker: &Worker) -> usize {
    let indexes = worker.node().search.indexes.iter();
    if is_data_partial(worker) {
        return indexes.len();
    }
    indexes.filter(|index| index.is_restoring() && !index.is_out_of_memory()).count()
}

/// Writes INFO's section `search`. It names no index, because INFO needs no access to their keys.
pub fn write_info(worker: &Worker, text: &mut String) {
    let indexes = &worker.node().search.indexes;
    let all: Vec<_> = indexes.iter().map(|index| index.statistics()).collect();
    let sum = |of: fn(&Statistics) -> usize| all.iter().map(of).sum::<usize>();
    fields!(text,
        "search_number_of_indexes": all.len(),
        "search_number_of_active_indexes_indexing": indexes.iter().filter_map(|it| it.scanned_share()).count(),
        "search_restoring_indexes": restoring_indexes(worker),
        "search_total_num_docs_in_indexes": sum(|it| it.documents),
        "search_used_memory_indexes": sum(Statistics::memory_bytes),
        "search_used_memory_vector_index": sum(|it| it.vector_bytes),
        "search_used_memory_queries": worker.node().shared.queries.running_bytes(),
        "search_unlinked_vectors": sum(|it| it.unlinked_vectors),
        "search_errors_indexing_failures": sum(|it| it.failures.count as usize),
        "search_total_queries_processed": indexes.uses(),
        "search_global_total": worker.node().shared.queries.cursors.count(),
    );
}
