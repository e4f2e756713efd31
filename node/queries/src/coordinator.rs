//! Runs the `FT.*` commands on all shards, for a cluster node or a proxy.
//!
//! [`ringfort_search::shards`] has the rules for queries. For the catalog, the greatest one among
//! the shards that own slots is valid, and **reconciling** installs it on the others. That happens
//! before a change, and when a shard turns out to have another catalog, as a new one does.
//!
//! A change is installed on the first shard before the others, and only if its version is new there.
//! Of two concurrent changes, one therefore starts again from the other's result.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use ringfort_commands::table::SearchCommand;
use ringfort_net::clock::monotonic_us;
use ringfort_resp::Value;
use ringfort_resp::error::Error;
use ringfort_search::catalog::Catalog;
use ringfort_search::shards::{self, Coverage, Header, OTHER_CATALOG, ShardReply, Slots};
use ringfort_server::outgoing::{self, Target};
use ringfort_server::tasks::{join_all, sleep_ms};
use ringfort_server::{Handle, Role};

use crate::Call;

const UNSETTLED: Error = Error::new("TRYAGAIN not all slots have one shard that answers queries");

/// How long a command is retried while slots or catalogs change, and the pause before each retry.
const PATIENCE_US: u64 = 5_000_000;
const PAUSE_MS: u64 = 20;

/// How long a shard may take to answer, beyond the timeout of a query.
const ANSWER_MS: u64 = 10_000;
const NO_TIMEOUT_MS: u64 = 24 * 3600 * 1000;

/// The shards as the coordinator knows them.
#[derive(Clone, PartialEq)]
pub struct Layout {
    /// Each primary as `host:port`. All coordinators have them in the same order.
    pub addresses: BTreeSet<String>,
    pub placement: Placement,
}

#[derive(Clone, PartialEq)]
pub enum Placement {
    /// Each shard says which slots it has.
    Cluster,
    /// The shards do not know about each other. No key moves while this version stays the same.
    Fixed(String),
    Moving,
}

/// What the node or proxy `N` knows about the shards.
pub trait Shards<N>: Role {
    fn layout(&self) -> Result<Layout, Error>;

    fn target(&self, host: &str, port: u16) -> Target;

    /// Returns the catalog that the shards probably have.
    fn catalog(&self) -> Arc<Catalog>;

    /// Called with the catalog that all shards have just had.
    fn note_catalog(&self, _catalog: &Arc<Catalog>) {}

    /// Called before a retry, because the layout may be outdated.
    fn note_outdated(&mut self) {}
}

type Answers = Vec<Result<Value, Error>>;

/// The use of one of a worker's connections to each shard. A shard answers a connection's commands
/// in order, so a slow query would delay all others on a single one.
struct Lane(usize);

thread_local! {
    static LANE_USERS: RefCell<[usize; 16]> = RefCell::default();
}

impl Lane {
    fn least_used() -> Lane {
        LANE_USERS.with_borrow_mut(|users| {
            let lane = (0..users.len()).min_by_key(|lane| users[*lane]).unwrap_or(0);
            users[lane] += 1;
            Lane(lane)
        })
    }
}

impl Drop for Lane {
    fn drop(&mut self) {
        LANE_USERS.with_borrow_mut(|users| users[self.0] -= 1);
    }
}

async fn ask<N, R: Shards<N>>(
    worker: &Handle<R>,
    address: &str,
    lane: usize,
    words: &[&[u8]],
    timeout_ms: u64,
) -> Result<Value, Error> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or(UNSETTLED)?;
    let target =
        Target { is_for_clients: true, lane: 1 + lane, ..worker.borrow().target(host, port) };
    match outgoing::ask(worker, &target, words.iter().copied(), timeout_ms).await {
        Ok(Value::Error(text)) => Err(Error::text(match String::from_utf8_lossy(&text) {
            text if text.starts_with("TRYAGAIN") || text.starts_with("Timeout") => {
                text.into_owned()
            }
            text => format!("ERR the shard {address} has answered: {text}"),
        })),
        Ok(value) => Ok(value),
        Err(error) => Err(Error::text(format!("ERR the shard {address} is unreachable: {error}"))),
    }
}

async fn ask_each<'a, N, R: Shards<N>>(
    worker: &Handle<R>,
    addresses: impl IntoIterator<Item = &'a String>,
    words: &[&[u8]],
    timeout_ms: u64,
) -> Answers {
    let lane = Lane::least_used();
    join_all(addresses.into_iter().map(|address| ask(worker, address, lane.0, words, timeout_ms)))
        .await
}

/// Returns whether all of these shards have taken the catalog.
async fn install<'a, N, R: Shards<N>>(
    worker: &Handle<R>,
    addresses: impl IntoIterator<Item = &'a String>,
    catalog: &Catalog,
    options: &[&[u8]],
) -> Result<bool, Error> {
    let encoded = catalog.encode();
    let words = [&[b"_FT.INSTALL", &encoded[..]], options].concat();
    let mut answers = ask_each(worker, addresses, &words, ANSWER_MS).await.into_iter();
    answers.try_fold(true, |all, answer| Ok(answer? == Value::Integer(1) && all))
}

/// Gives all shards the valid catalog. Returns it, and the first shard that owns slots.
pub async fn reconcile<N, R: Shards<N>>(
    worker: &Handle<R>,
) -> Result<(Arc<Catalog>, String), Error> {
    let addresses = worker.borrow().layout()?.addresses;
    let mut found = Vec::new();
    for (answer, address) in
        ask_each(worker, &addresses, &[b"_FT.CATALOG"], ANSWER_MS).await.into_iter().zip(&addresses)
    {
        let answer = answer?;
        let [Value::Integer(slots), Value::Bulk(encoded)] = answer.members() else {
            return Err(UNSETTLED);
        };
        found.push((address, *slots > 0, Catalog::decode(encoded)?));
    }
    let owners = || found.iter().filter(|it| it.1);
    let ((first, ..), (.., valid)) =
        owners().next().zip(owners().max_by_key(|it| it.2.stamp())).ok_or(UNSETTLED)?;
    install(
        worker,
        found.iter().filter(|it| it.2.stamp() != valid.stamp()).map(|it| it.0),
        valid,
        &[],
    )
    .await?;
    let valid = Arc::new(valid.clone());
    worker.borrow().note_catalog(&valid);
    Ok((valid, first.to_string()))
}

/// Runs a command that concerns indexes.
pub async fn run<N, R: Shards<N>>(
    mut call: Call<'_, R>,
    which: SearchCommand,
) -> Result<Vec<u8>, Error> {
    let (worker, until_us) = (&call.client.worker, monotonic_us() + PATIENCE_US);
    // Only a query is worth trying with the known catalog, as each shard then checks it.
    let mut known = matches!(which, SearchCommand::Query | SearchCommand::Info)
        .then(|| worker.borrow().catalog());
    known.take_if(|catalog| catalog.find(call.args.args().at(1)).is_err());
    loop {
        let was_known = known.is_some();
        let result = match known.take() {
            Some(catalog) => query(&mut call, which, &catalog).await,
            None => match reconcile(worker).await {
                Ok((catalog, first)) if which == SearchCommand::Define => {
                    define(&call, &catalog, &first).await
                }
                Ok((catalog, _)) if which == SearchCommand::Describe => {
                    call.describe(catalog).await
                }
                Ok((catalog, _)) => query(&mut call, which, &catalog).await,
                Err(error) => Err(error),
            },
        };
        let Err(error) = &result else { return result };
        // A query that seems invalid may be valid for a newer definition.
        let may_be_outdated = was_known && error.kind() == ringfort_resp::error::ErrorKind::Syntax;
        if !may_be_outdated && !error.0.starts_with("TRYAGAIN")
            || monotonic_us() > until_us
            || call.budget.is_over()
        {
            return result;
        }
        if !was_known {
            worker.borrow_mut().note_outdated();
            sleep_ms(worker, PAUSE_MS).await;
        }
    }
}

async fn define<N, R: Shards<N>>(
    call: &Call<'_, R>,
    catalog: &Catalog,
    first: &str,
) -> Result<Vec<u8>, Error> {
    let (worker, (changed, outcome)) = (&call.client.worker, call.changed(catalog)?);
    let addresses = worker.borrow().layout()?.addresses;
    if let Some(definition) = &outcome.deletes {
        let answers = ask_each(
            worker,
            &addresses,
            &[b"_FT.PURGE", definition.name.as_bytes()],
            NO_TIMEOUT_MS,
        )
        .await;
        answers.into_iter().try_for_each(|answer| answer.map(drop))?;
    }
    let options = Vec::from_iter(outcome.skips_scan.then_some(&b"SKIPINITIALSCAN"[..]));
    let (firsts, others): (Vec<_>, Vec<_>) = addresses.iter().partition(|it| *it == first);
    let only_if_next = [&options[..], &[b"NEXT"]].concat();
    if firsts.is_empty() || !install(worker, firsts, &changed, &only_if_next).await? {
        return Err(OTHER_CATALOG);
    }
    install(worker, others, &changed, &options).await.map_err(|error| {
        Error::text(format!(
            "ERR the change has been made, but has not reached all shards yet: {}",
            error.0
        ))
    })?;
    worker.borrow().note_catalog(&Arc::new(changed));
    Ok(call.client.reply(|reply| outcome.write(reply)))
}

async fn query<N, R: Shards<N>>(
    call: &mut Call<'_, R>,
    which: SearchCommand,
    catalog: &Arc<Catalog>,
) -> Result<Vec<u8>, Error> {
    let definition = Arc::clone(&catalog.find(call.args.args().at(1))?.definition);
    call.check_access(&definition)?;
    let header = Header { stamp: catalog.stamp(), defaults: call.defaults, open: Slots::new() };
    if which == SearchCommand::Info {
        let state = shards::merge_info(&gather(call, header, ANSWER_MS).await?.0)?;
        return Ok(call.client.reply(|reply| state.write_info(reply, &definition)));
    }
    let (request, protocol) = (call.parse(0, catalog).await?, call.client.protocol);
    let timeout_ms = if request.timeout_ms == 0 {
        NO_TIMEOUT_MS
    } else {
        request.timeout_ms.min(NO_TIMEOUT_MS) + ANSWER_MS
    };
    let (last, earlier) = gather(call, header, timeout_ms).await?;
    call.reply(
        call.compute(move |budget| shards::merge(&request, &last, &earlier, protocol, budget))
            .await?,
    )
}

/// Sends the command to all shards until their replies are complete. Returns those of the last
/// round, and those of the one before it if any slots are open.
async fn gather<N, R: Shards<N>>(
    call: &Call<'_, R>,
    mut header: Header,
    timeout_ms: u64,
) -> Result<(Vec<ShardReply>, Vec<ShardReply>), Error> {
    let worker = &call.client.worker;
    let Layout { mut addresses, placement } = worker.borrow().layout()?;
    if placement == Placement::Moving {
        header.open = shards::all_slots();
    }
    let mut earlier = None;
    loop {
        let front = header.words();
        let words = [&b"_FT.SHARD"[..]]
            .into_iter()
            .chain(front.iter().map(String::as_bytes))
            .chain(call.words());
        let (mut replies, mut failure) = (Vec::new(), None);
        for answer in ask_each(worker, &addresses, &words.collect::<Vec<_>>(), timeout_ms).await {
            match answer.and_then(ShardReply::parse) {
                Ok(reply) => replies.push(reply),
                Err(error) => failure = Some(error),
            }
        }
        // The target of a migration may have no slots yet, and so be unknown to a proxy.
        addresses.extend(replies.iter().flat_map(|reply| reply.holdings.targets.iter().cloned()));
        let coverage = match placement {
            Placement::Cluster => shards::coverage(&replies, &header.open),
            Placement::Fixed(_) if worker.borrow().layout()?.placement != placement => {
                Coverage::Incomplete
            }
            _ if failure.is_some() => Coverage::Incomplete,
            // A backend that has become a replica answers for no slot.
            _ if replies.iter().any(|it| it.holdings.whole != shards::all_slots()) => {
                Coverage::Incomplete
            }
            _ => Coverage::Complete,
        };
        match coverage {
            Coverage::Incomplete => return Err(failure.unwrap_or(UNSETTLED)),
            Coverage::Opened(_) if call.budget.is_over() => return Err(UNSETTLED),
            Coverage::Opened(open) => (header.open, earlier) = (open, None),
            Coverage::Complete if header.open.is_empty() || earlier.is_some() => {
                return Ok((replies, earlier.unwrap_or_default()));
            }
            Coverage::Complete => earlier = Some(replies),
        }
    }
}
