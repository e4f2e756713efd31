//! Runs the `FT.*` commands and queries by labels on all shards, for a cluster node or a proxy.

mod asking;
mod catalogs;
pub mod cursors;
mod gathering;
mod received;
pub mod series;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use catalogs::{merge, reconcile};
use ringfort_commands::table::SearchCommand;
use ringfort_net::clock::monotonic_us;
use ringfort_resp::RemoteError;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_search::catalog::Catalog;
use ringfort_server::Role;
use ringfort_server::outgoing::Target;
use ringfort_server::tasks::sleep_ms;

use crate::Call;

const UNSETTLED: Error = Error::new("TRYAGAIN not all slots have one shard that answers queries");

/// The error of a command that would wait for other nodes while it holds all locks.
pub const SEVERAL_SHARDS_INSIDE: Error =
    Error::new("ERR a transaction or script cannot use the indexes of several shards");

/// How long a command is retried while slots or catalogs change, and the pause before each retry.
const PATIENCE_US: u64 = 5_000_000;
const PAUSE_MS: u64 = 20;

/// The shards as the coordinator knows them.
#[derive(Clone, PartialEq)]
pub struct Layout {
    /// Each primary as `host:port`. All coordinators have them in the same order.
    pub addresses: BTreeSet<String>,
    pub placement: Placement,
}

/// How the keys are distributed over the shards.
#[derive(Clone, PartialEq)]
pub enum Placement {
    /// Each shard says which slots it has.
    Cluster,
    /// The shards do not know about each other. No key moves while this version stays the same.
    Fixed(String),
    /// Like `Fixed`, while keys are being moved.
    Moving,
}

/// The view of the shards that the node or proxy `N` provides.
pub trait Shards<N>: Role {
    /// How long the layout may take to change after [`Shards::note_outdated`].
    const REFRESH_MS: u64 = 0;

    /// Fails with TRYAGAIN if some shards are unknown.
    fn layout(&self) -> Result<Layout, Error>;

    /// Returns how to connect to a shard.
    fn target(&self, host: &str, port: u16) -> Target;

    /// Returns the catalog that the shards probably have.
    fn catalog(&self) -> Arc<Catalog>;

    /// Called with the catalog that all shards have just had.
    fn note_catalog(&self, _catalog: &Arc<Catalog>) {}

    /// Called before a retry, because the layout may be outdated.
    fn note_outdated(&mut self) {}
}

/// Runs a command that concerns indexes.
pub async fn run<N, R: Shards<N>>(
    mut call: Call<'_, R>,
    which: SearchCommand,
) -> Result<Vec<u8>, Error> {
    let worker = &call.client.worker;
    let patience = Patience::begin();
    let known = worker.borrow().catalog();
    // Only a query is worth trying with the known catalog, as each shard then checks it.
    if matches!(which, SearchCommand::Query | SearchCommand::Info)
        && known.find(call.args.args().at(1)).is_ok()
        && known.check_undisputed(call.args.args().at(1)).is_ok()
    {
        match gathering::query(&mut call, which, &known).await {
            // A query that seems invalid may be valid for a newer definition.
            Err(error) if is_temporary(&error) || error.kind() == ErrorKind::Syntax => {}
            result => return result,
        }
    }
    loop {
        match run_reconciled(&mut call, which).await {
            Err(error) if is_temporary(&error) => patience.pause(&call, error).await?,
            result => return result,
        }
    }
}

/// The time for which a command is retried.
struct Patience {
    until_us: u64,
}

impl Patience {
    fn begin() -> Patience {
        Patience { until_us: monotonic_us() + PATIENCE_US }
    }

    /// Waits before the next attempt, or fails with the `error` of the last one.
    async fn pause<N, R: Shards<N>>(&self, call: &Call<'_, R>, error: Error) -> Result<(), Error> {
        if monotonic_us() > self.until_us || call.budget.is_over() {
            return Err(error);
        }
        let worker = &call.client.worker;
        worker.borrow_mut().note_outdated();
        sleep_ms(worker, PAUSE_MS).await;
        call.check_wanted()
    }
}

async fn run_reconciled<N, R: Shards<N>>(
    call: &mut Call<'_, R>,
    which: SearchCommand,
) -> Result<Vec<u8>, Error> {
    let agreement = reconcile(&call.client.worker).await?;
    match which {
        SearchCommand::Define => catalogs::define(call, agreement).await,
        SearchCommand::Describe => call.describe(agreement.catalog).await,
        _ => {
            agreement.catalog.check_undisputed(call.args.args().at(1))?;
            gathering::query(call, which, &agreement.catalog).await
        }
    }
}

fn is_temporary(error: &Error) -> bool {
    RemoteError::of(error.0.as_bytes()) == RemoteError::TryAgain
}
