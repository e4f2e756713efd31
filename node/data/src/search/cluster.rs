//! A node's part in search across shards: as a [coordinator], and as
//! a shard that a coordinator asks.

use std::collections::BTreeSet;
use std::sync::Arc;

use ringfort_cluster::slots::SlotSet;
use ringfort_commands::table::SearchCommand;
use ringfort_links::link;
use ringfort_persistence::load::is_data_partial;
use ringfort_queries::coordinator::{self, Layout, Placement, Shards};
use ringfort_resp::error::Error;
use ringfort_resp::value::Value;
use ringfort_search::budget::Budget;
use ringfort_search::catalog::installation::{Installation, Payload};
use ringfort_search::catalog::reconcile::Report;
use ringfort_search::catalog::{Catalog, Stamp};
use ringfort_search::contents::Contents;
use ringfort_search::shards::{self, Header, Holdings, OTHER_CATALOG, Slots};
use ringfort_search::words::Words;
use ringfort_server::outgoing::Target;
use ringfort_server::tasks::sleep_ms;

use super::{Call, indexes_of, query};
use crate::worker::{Client, DataNode, Worker, WorkerHandle};

/// The error of a query that must start again, on the shards that now have the slots.
pub const SLOTS_CHANGED: Error =
    Error::new("TRYAGAIN the shard's slots have changed during the query");

/// Worker 0's state of giving the catalog to new shards.
#[derive(Default)]
pub struct Spreading {
    /// The primaries that the last attempt was for.
    addresses: BTreeSet<String>,
    /// The catalog that this node had then.
    stamp: Stamp,
    is_running: bool,
}

impl Shards<DataNode> for Worker {
    fn layout(&self) -> Result<Layout, Error> {
        let primaries = self.node().cluster.iter().flat_map(|cluster| &cluster.map().primaries);
        let is_tls = self.node().config.tls.tls_replication;
        Ok(Layout {
            addresses: primaries.map(|it| it.address(is_tls)).collect(),
            placement: Placement::Cluster,
        })
    }

    fn target(&self, host: &str, port: u16) -> Target {
        link::target_of(self, host.to_owned(), port)
    }

    fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.node().search.indexes.catalog)
    }
}

/// Returns whether a client's command needs other nodes.
pub fn involves_others(client: &Client, which: SearchCommand) -> Result<bool, Error> {
    let worker = client.worker.borrow();
    let Some(cluster) = worker.node().cluster.as_ref().filter(|_| !client.caller.is_primary) else {
        return Ok(false);
    };
    let is_alone = cluster.map().reads_all_slots()
        && (which != SearchCommand::Define || cluster.map().primaries.len() == 1);
    if !is_alone && client.inside {
        return Err(coordinator::SEVERAL_SHARDS_INSIDE);
    }
    Ok(!is_alone)
}

pub fn holdings(worker: &Worker) -> Holdings {
    let Some(cluster) = &worker.node().cluster else {
        let whole = if worker.node().shared.history.is_replica() {
            Slots::new()
        } else {
            shards::all_slots()
        };
        return Holdings { whole, ..Holdings::default() };
    };
    let [whole, leaving, arriving] = cluster.map().holdings().map(|set: SlotSet| {
        let mut slots = Slots::new();
        set.ranges().for_each(|(first, last)| {
            _ = slots.insert_range(u32::from(first.number())..=last.number().into())
        });
        slots
    });
    let primaries = cluster.map().primaries.iter().filter(|it| it.is_importing);
    let targets =
        primaries.map(|it| it.address(worker.node().config.tls.tls_replication)).collect();
    Holdings { whole, leaving, arriving, targets }
}

/// Runs _FT.SHARD.
pub async fn answer_as_shard(client: &Client, mut call: Call<'_>) -> Result<Vec<u8>, Error> {
    let args = Arc::clone(&call.args);
    let all: Vec<_> = args.args().iter().collect();
    let mut words = Words::new(&all[1..]);
    let header = Header::parse(&mut words)?;
    if words.accept("FT.CURSOR") {
        return coordinator::cursors::run_as_shard(call, words).await;
    }
    let indexes = indexes_of(client);
    let before = holdings(&client.worker.borrow());
    if header.stamp != indexes.catalog.stamp() {
        return Err(OTHER_CATALOG);
    }
    let first = all.len() - words.rest().len();
    let is_info = words.keyword().is_some_and(|name| name == "FT.INFO");
    let name = words.bytes("the index")?;
    // A coordinator of an earlier release does not check this.
    indexes.catalog.check_undisputed(name)?;
    let index = indexes.get(&indexes.catalog.find(name)?.definition.name)?;
    call.check_access(&index.definition)?;
    if is_info {
        return Ok(shards::answer_info(query::state(client, call, index).await, &before));
    }
    call.defaults = header.defaults;
    let request = call.parse(first, &indexes.catalog).await?;
    let prepare = |worker: &Worker| {
        // The keys of a slot that has left meanwhile may be partly deleted.
        let holdings = holdings(worker);
        if holdings != before {
            return Err(SLOTS_CHANGED);
        }
        let request = Arc::clone(&request);
        let header = header.clone();
        Ok(move |contents: &Arc<Contents>, now, budget: &mut Budget| {
            shards::answer(&request, contents, now, &holdings, &header, budget)
        })
    };
    match query::run_on(client, &mut call, index, prepare).await {
        Ok(answer) => call.reply(answer),
        Err(_) if index.is_retired() => Err(OTHER_CATALOG),
        Err(error) => Err(error),
    }
}

/// Whether this node serves any slot, which one outside a cluster always does.
pub fn owns_slots(worker: &Worker) -> bool {
    worker.node().cluster.as_ref().is_none_or(|cluster| cluster.map().owns_any())
}

/// Returns the number of keys that indexes can cover, or `None` if this node has no slots.
pub fn served_keys(worker: &Worker) -> Option<usize> {
    if owns_slots(worker) { Some(worker.keyspace().databases[0].total_len()) } else { None }
}

/// Gives the catalog to the primaries that have joined the cluster. A query would do so too, but the
/// shards that have it might leave before one comes.
pub fn spread_catalog(worker: &mut Worker) {
    const ATTEMPTS: usize = 30;
    let search = &worker.node().search;
    if search.spreading.is_running || !owns_slots(worker) || is_data_partial(worker) {
        return;
    }
    let Ok(Layout { addresses, .. }) = worker.layout() else { return };
    // Only this node may know of a target that has no slots yet, so changes do not reach that.
    let mut primaries = worker.node().cluster.iter().flat_map(|it| &it.map().primaries);
    let has_target = primaries.any(|primary| primary.is_importing);
    let stamp = search.indexes.catalog.stamp();
    let spreading = &mut worker.node_mut().search.spreading;
    let has_new = !addresses.is_subset(&spreading.addresses) && addresses.len() > 1
        || has_target && stamp != spreading.stamp;
    // The primaries are noted even without a catalog. A needless attempt after the first FT.CREATE
    // could fall between the flushes of two shards, and keep the index.
    let is_due = has_new && stamp.version > 0;
    *spreading = Spreading { addresses, stamp, is_running: is_due };
    if is_due {
        let handle = worker.server().handle();
        worker.server_mut().spawn(async move {
            for _ in 0..ATTEMPTS {
                match coordinator::reconcile(&handle).await {
                    Ok(_) => break,
                    Err(_) => sleep_ms(&handle, 1000).await,
                }
            }
            handle.borrow_mut().node_mut().search.spreading.is_running = false;
        });
    }
}

/// Gives the catalog to the target of a slot migration. [`spread_catalog`] would be too late if the
/// target is to get all slots, since a node without slots is not asked for its catalog.
pub async fn give_catalog(worker: &WorkerHandle, host: &str, port: u16) -> Result<(), String> {
    /// [`spread_catalog`] and clients can change the target's catalog meanwhile.
    const ATTEMPTS: usize = 10;
    let catalog = worker.borrow().catalog();
    if catalog.stamp().version == 0 {
        return Ok(());
    }
    for _ in 0..ATTEMPTS {
        match try_to_give_catalog(worker, host, port).await {
            Ok(false) => {}
            // Another server can take the slots once the indexes are gone.
            Err(_) if catalog.is_empty() => return Ok(()),
            result => return result.map(drop),
        }
    }
    Err("its indexes keep changing".to_owned())
}

/// Returns whether the target has taken the merge of its catalog and this node's.
async fn try_to_give_catalog(worker: &WorkerHandle, host: &str, port: u16) -> Result<bool, String> {
    let reply = ask_target(worker, host, port, &[b"_FT.CATALOG"]).await?;
    let of_target = Report::parse(&reply).ok_or("its reply to _FT.CATALOG is invalid")?;
    let own = worker.borrow().catalog();
    let is_only_shard = worker.borrow().layout().is_ok_and(|layout| layout.addresses.len() == 1);
    // The only shard's drops leave no tombstones, so a merge would undo those during the migration.
    let replaces_all = is_only_shard && !of_target.owns_slots();
    let reports = vec![Report::new(&own, served_keys(&worker.borrow())), of_target];
    let merged = coordinator::merge(worker, reports).await.map_err(|error| error.0)?;
    let replaced = merged.stamps[1];
    let (given, encoded) = if replaces_all {
        (own.stamp(), own.encode())
    } else {
        (merged.catalog.stamp(), merged.encoded_for(1).to_vec())
    };
    if replaced == given {
        return Ok(true);
    }
    let command = Installation::replacing(replaced).command(Payload::Catalog(&encoded));
    let words: Vec<_> = command.args().iter().collect();
    Ok(ask_target(worker, host, port, &words).await? == Value::Integer(1))
}

async fn ask_target(
    worker: &WorkerHandle,
    host: &str,
    port: u16,
    words: &[&[u8]],
) -> Result<Value, String> {
    match <Worker as ringfort_migration::Host<_>>::ask(worker, host, port, words).await {
        Ok(Value::Error(text)) => {
            Err(format!("it does not take the indexes: {:.80}", String::from_utf8_lossy(&text)))
        }
        answer => answer.map_err(|error| error.to_string()),
    }
}
