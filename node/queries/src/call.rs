//! One query or other `FT.*` command: its permissions, the thread that it runs on, and when it ends.

use std::collections::HashSet;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, select};
use ringfort_commands::table::spec::KeyFlags;
use ringfort_commands::table::{Command, Flags, Spec};
use ringfort_config::Config;
use ringfort_net::clock::monotonic_us;
use ringfort_resp::Reply;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_search::budget::{Budget, CANCELLED, TIMED_OUT};
use ringfort_search::catalog::{Catalog, Origin, Outcome, UNKNOWN_INDEX};
use ringfort_search::cursors::Page;
use ringfort_search::index::Index;
use ringfort_search::request::{Answer, Defaults, Request, describe};
use ringfort_search::schema::Definition;
use ringfort_server::compute::{ComputePermit, Work};
use ringfort_server::tasks::{blocking, executor, sleep_ms};
use ringfort_server::{Client, Role};

use crate::memory::{Charge, QueryMemory};
use crate::supervision::Supervision;
use crate::{Queries, libraries, no_thread, now_ms};

const NO_PERMISSION: Error =
    Error::new("NOPERM User does not have the required permissions to query the index");

/// How often a waiting command checks for cancellation.
const CHECK_MS: u64 = 50;

/// A client such as `nc` shuts down its sending side and still reads. That looks like one that has
/// left, so its query gets this long.
const HALF_CLOSED_MS: f64 = 1000.0;

/// The estimated time for a byte of a command, or for a word of the catalog, in a description.
const DESCRIBING_NS: usize = 100;

/// One such command of a client.
pub struct Call<'a, R: Role> {
    pub client: &'a Client<R>,
    pub args: Arc<OwnedArgs>,
    pub defaults: Defaults,
    pub budget: Budget,
    /// The index that the query reads. It ends when that is dropped.
    pub index: Option<Arc<Index>>,
    /// Whether SCRIPT KILL has hit the script that runs the command.
    pub is_script_killed: fn(&R) -> bool,
    /// Returns how many bytes all running queries may take together, if there is a limit.
    pub memory_limit: fn(&R) -> Option<u64>,
    spec: &'static Spec,
    pub(crate) queries: &'a Queries,
    pub(crate) memory: Arc<QueryMemory>,
}

impl<R: Role> Clone for Call<'_, R> {
    fn clone(&self) -> Self {
        Call {
            args: Arc::clone(&self.args),
            budget: self.budget.clone(),
            index: self.index.clone(),
            memory: Arc::clone(&self.memory),
            ..*self
        }
    }
}

impl<'a, R: Role> Call<'a, R> {
    /// Starts the command's time, with the configured timeout.
    pub fn new(
        client: &'a Client<R>,
        args: &OwnedArgs,
        queries: &'a Queries,
        config: &Config,
    ) -> Result<Self, Error> {
        let defaults = Defaults {
            dialect: config.search.default_dialect as usize,
            timeout_ms: config.search.timeout_ms as u64,
        };
        Ok(Call {
            client,
            args: Arc::new(args.clone()),
            defaults,
            budget: Budget::new(monotonic_us).with_timeout(defaults.timeout_ms),
            index: None,
            is_script_killed: |_| false,
            memory_limit: |_| None,
            spec: Command::of(args.args())?.spec,
            queries,
            memory: QueryMemory::new(&queries.running),
        })
    }

    /// Returns the command's name and arguments.
    pub fn words(&self) -> Vec<&[u8]> {
        self.args.args().iter().collect()
    }

    /// Fails unless the client may read all keys that the index can cover.
    pub fn check_access(&self, definition: &Definition) -> Result<(), Error> {
        self.check(&definition.prefixes, KeyFlags::ACCESS)
    }

    pub(crate) fn may_read(&self, key: &[u8]) -> bool {
        let user = self.client.restricted_user();
        user.is_none_or(|user| user.may_read_found(self.spec, key, self.client.database))
    }

    /// Fails unless the client has this `access` to all keys with these prefixes.
    pub fn check(&self, prefixes: &[Box<[u8]>], access: KeyFlags) -> Result<(), Error> {
        let Some(user) = self.client.restricted_user() else { return Ok(()) };
        let is_allowed =
            prefixes.iter().all(|prefix| user.may_use_prefix(self.spec, prefix, access));
        if is_allowed { Ok(()) } else { Err(NO_PERMISSION) }
    }

    /// Fails if the query's index has been dropped, or nobody would get its reply. Call this only
    /// after an await. A write is always completed, and so is a script unless it has been killed.
    pub fn check_wanted(&self) -> Result<(), Error> {
        if self.index.as_ref().is_some_and(|index| index.is_retired()) {
            return Err(UNKNOWN_INDEX);
        }
        let caller = self.client.caller;
        if caller.is_primary || self.spec.flags.contains(Flags::WRITE) {
            return Ok(());
        }
        let is_abandoned = if caller.is_script {
            (self.is_script_killed)(&self.client.worker.borrow())
        } else {
            self.has_client_left()
        };
        if is_abandoned { Err(CANCELLED) } else { Ok(()) }
    }

    fn has_client_left(&self) -> bool {
        let is_late = self.budget.elapsed_ms() > HALF_CLOSED_MS;
        let has_left = self.client.with_connection(|_, connection| {
            connection.is_closing() || connection.has_ended() && is_late
        });
        has_left.unwrap_or(true)
    }

    /// Returns the result of `future`, or `None` when it is time to [check](Call::check_wanted) again.
    pub(crate) async fn wait_briefly<F: Future + Unpin>(
        &self,
        future: &mut F,
    ) -> Option<F::Output> {
        let pause = pin!(sleep_ms(&self.client.worker, CHECK_MS));
        match select(future, pause).await {
            Either::Left((output, _)) => Some(output),
            Either::Right(_) => None,
        }
    }

    /// Runs `work` on the worker if it is short, and otherwise again on another thread.
    pub async fn compute<T: Send + 'static>(
        &self,
        work: impl Fn(&mut Budget) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let slice_ns = self.client.worker.borrow().server().settings().long_command_ns;
        match work(&mut self.budget.with_slice(slice_ns)) {
            Err(error) if error.kind() == ErrorKind::Long => self.compute_apart(work).await,
            result => result,
        }
    }

    /// Runs `work` on another thread.
    pub async fn compute_apart<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Budget) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let _turn = self.wait_for_turn().await?;
        self.run_on_thread(work).await
    }

    /// Returns `None` in a transaction or script, which must not wait for other queries, as it
    /// holds all locks.
    pub(crate) async fn wait_for_turn(&self) -> Result<Option<ComputePermit>, Error> {
        if self.client.inside {
            return Ok(None);
        }
        let executor = executor(&self.client.worker);
        let mut acquired = pin!(executor.permit(Work::Query));
        while !self.budget.is_over() {
            if let Some(turn) = self.wait_briefly(&mut acquired).await {
                return Ok(Some(turn));
            }
            self.check_wanted()?;
        }
        Err(TIMED_OUT)
    }

    /// The caller must have a turn.
    pub(crate) async fn run_on_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Budget) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.update_memory_limit();
        let supervision = Supervision::new(Charge::new(&self.memory));
        let of_thread = Arc::clone(&supervision);
        let budget = self.budget.clone();
        let mut finished =
            pin!(blocking(&self.client.worker, move || of_thread.run(&budget, work)));
        loop {
            if let Some(result) = self.wait_briefly(&mut finished).await {
                return result.map_err(no_thread)?;
            }
            self.update_memory_limit();
            if let Err(reason) = self.check_wanted() {
                supervision.cancel();
                // The thread keeps its turn until it has ended.
                return finished.await.map_err(no_thread)?.map_err(|_| reason);
            }
        }
    }

    /// Has the query's limit follow the node's free memory.
    pub(crate) fn update_memory_limit(&self) {
        self.memory.set_limit(self.all_bytes_max());
    }

    /// A write, such as FT.DROPINDEX with DD, must also work on a full node.
    fn all_bytes_max(&self) -> isize {
        match (self.memory_limit)(&self.client.worker.borrow()) {
            Some(bytes) if !self.spec.flags.contains(Flags::WRITE) => {
                isize::try_from(bytes).unwrap_or(isize::MAX)
            }
            _ => isize::MAX,
        }
    }

    /// Parses the arguments from `first` on as a query, and applies its timeout.
    pub async fn parse(
        &mut self,
        first: usize,
        catalog: &Arc<Catalog>,
    ) -> Result<Arc<Request>, Error> {
        let args = Arc::clone(&self.args);
        let catalog = Arc::clone(catalog);
        let defaults = self.defaults;
        let parse = move |budget: &mut Budget| {
            let words: Vec<_> = args.args().from(first).iter().collect();
            Request::parse(&words, &catalog, defaults, budget)
        };
        let mut request = self.compute(parse).await?;
        if request.is_profiled() && libraries::reads_profile_as_list(self.client) {
            request.profile_as_list();
        }
        self.budget = self.budget.with_timeout(request.timeout_ms);
        Ok(Arc::new(request))
    }

    /// Answers a command that reads only the catalog.
    pub async fn describe(&self, catalog: Arc<Catalog>) -> Result<Vec<u8>, Error> {
        let denied = catalog.definitions().filter(|index| self.check_access(index).is_err());
        let denied: HashSet<_> = denied.map(|index| index.name.clone()).collect();
        let args = Arc::clone(&self.args);
        let defaults = self.defaults;
        let protocol = self.client.protocol;
        let write = move |budget: &mut Budget| {
            let check = |index: &Definition| {
                if denied.contains(&index.name) { Err(NO_PERMISSION) } else { Ok(()) }
            };
            budget.spend(args.args().bytes() + catalog.words_len(), DESCRIBING_NS)?;
            let words: Vec<_> = args.args().iter().collect();
            let mut out = Vec::new();
            let reply = &mut Reply::new(&mut out, protocol);
            describe::write(reply, &words, &catalog, defaults, &check)?;
            Ok(out)
        };
        self.compute(write).await
    }

    /// Returns `catalog` after the client's command.
    pub fn changed(&self, catalog: &Catalog) -> Result<(Catalog, Outcome), Error> {
        let check = |definition: &Definition| self.check_access(definition);
        let origin =
            if self.client.caller.is_primary { Origin::Trusted } else { Origin::Client(&check) };
        let mut changed = catalog.clone();
        let outcome = changed.change(&self.words(), &origin)?;
        if let Some(definition) = &outcome.deletes {
            self.check(&definition.prefixes, KeyFlags::DELETE)?;
        }
        Ok((changed, outcome))
    }

    /// Returns the reply, and keeps its cursor if it has one.
    pub fn reply(&self, answer: Answer) -> Result<Vec<u8>, Error> {
        match answer {
            Answer::Complete(reply) => Ok(reply),
            Answer::Page(page) => self.keep_cursor(page, self.queries.new_cursor_id()),
        }
    }

    /// Sends a long `reply`, which counts as the query's memory until it has left. Returns a short
    /// one unsent.
    pub async fn send_counted(&self, reply: Vec<u8>) -> Result<Vec<u8>, Error> {
        if self.client.inside {
            return Ok(reply);
        }
        self.update_memory_limit();
        let charge = Charge::new(&self.memory);
        charge.set(reply.len() as isize)?;
        Ok(self.client.long_reply().end(reply).await)
    }

    pub(crate) fn keep_cursor(&self, page: Page, id: u64) -> Result<Vec<u8>, Error> {
        self.queries.cursors.keep(page, id, now_ms())
    }
}
