//! What a data node and a proxy both do for the `FT.*` commands: they check permissions, choose the
//! thread that a query runs on, keep cursors, and [coordinate](coordinator) several shards.

#![forbid(unsafe_code)]

pub mod coordinator;
pub mod settings;

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use futures_util::future::{Either, select};
use ringfort_commands::table::spec::KeyFlags;
use ringfort_commands::table::{Command, Spec};
use ringfort_config::Config;
use ringfort_net::clock::{monotonic_us, wall_clock_ms};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_search::budget::{Budget, TIMED_OUT};
use ringfort_search::catalog::{Catalog, Origin, Outcome};
use ringfort_search::cursors::{Cursors, Page};
use ringfort_search::request::{Answer, Defaults, Request, describe};
use ringfort_search::schema::Definition;
use ringfort_search::words::Words;
use ringfort_server::compute::{ComputePermit, Work};
use ringfort_server::tasks::{blocking, executor, sleep_ms};
use ringfort_server::{Client, Role};

const NO_PERMISSION: Error =
    Error::new("NOPERM User does not have the required permissions to query the index");

fn no_thread(error: std::io::Error) -> Error {
    Error::text(format!("ERR the query cannot start a thread: {error}"))
}

/// The state that the workers of a process share.
pub struct Queries {
    pub cursors: Cursors,
    next_cursor: AtomicU64,
}

impl Default for Queries {
    fn default() -> Queries {
        // A cursor's number is unlikely to be one from before a restart, and is exact as a double.
        let next_cursor = AtomicU64::new((wall_clock_ms() as u64) << 10 | 1);
        Queries { cursors: Cursors::default(), next_cursor }
    }
}

impl Queries {
    /// Frees the cursors that have been idle for too long, or whose index is not `is_defined`.
    pub fn drop_obsolete_cursors<R: Role>(
        &self,
        role: &mut R,
        is_defined: impl Fn(&Definition) -> bool,
    ) {
        let obsolete = self.cursors.take_obsolete(role.server().now().mono_ms(), is_defined);
        if !obsolete.is_empty() {
            let worker = role.server().handle();
            role.server_mut()
                .spawn(async move { _ = blocking(&worker, move || drop(obsolete)).await });
        }
    }
}

/// One `FT.*` command of a client.
pub struct Call<'a, R: Role> {
    pub client: &'a Client<R>,
    pub args: Arc<OwnedArgs>,
    pub defaults: Defaults,
    pub budget: Budget,
    /// While this has a further strong reference, the values that a query keeps after their keys
    /// have changed do not count against `maxmemory`. Eviction could not free them.
    pub retention: Weak<()>,
    spec: &'static Spec,
    queries: &'a Queries,
}

impl<R: Role> Clone for Call<'_, R> {
    fn clone(&self) -> Self {
        Call { args: Arc::clone(&self.args), retention: self.retention.clone(), ..*self }
    }
}

impl<'a, R: Role> Call<'a, R> {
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
        let (spec, budget) = (
            Command::of(args.args())?.spec,
            Budget::new(monotonic_us).with_timeout(defaults.timeout_ms),
        );
        let (args, retention) = (Arc::new(args.clone()), Weak::new());
        Ok(Call { client, args, defaults, budget, retention, spec, queries })
    }

    pub fn words(&self) -> Vec<&[u8]> {
        self.args.args().iter().collect()
    }

    /// Fails unless the client may read all keys that the index can cover.
    pub fn check_access(&self, definition: &Definition) -> Result<(), Error> {
        self.check(&definition.prefixes, KeyFlags::ACCESS)
    }

    /// Fails unless the client has this `access` to all keys with these prefixes.
    pub fn check(&self, prefixes: &[Box<[u8]>], access: KeyFlags) -> Result<(), Error> {
        let Some(user) = self.client.restricted_user() else { return Ok(()) };
        let is_allowed =
            prefixes.iter().all(|prefix| user.may_use_prefix(self.spec, prefix, access));
        if is_allowed { Ok(()) } else { Err(NO_PERMISSION) }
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
        // A transaction or script must not wait for other queries, as it holds all locks.
        let _turn = if self.client.inside { None } else { Some(self.wait_for_turn().await?) };
        let (_retention, mut budget) = (self.retention.upgrade(), self.budget);
        let result = blocking(&self.client.worker, move || work(&mut budget)).await;
        result.map_err(no_thread)?
    }

    async fn wait_for_turn(&self) -> Result<ComputePermit, Error> {
        const CHECK_MS: u64 = 50;
        let executor = executor(&self.client.worker);
        let mut acquired = pin!(executor.turn(Work::Query));
        while !self.budget.is_over() {
            let pause = pin!(sleep_ms(&self.client.worker, CHECK_MS));
            if let Either::Left((turn, _)) = select(&mut acquired, pause).await {
                return Ok(turn);
            }
        }
        Err(TIMED_OUT)
    }

    /// Parses the arguments from `first` on as a query, and applies its timeout.
    pub async fn parse(
        &mut self,
        first: usize,
        catalog: &Arc<Catalog>,
    ) -> Result<Arc<Request>, Error> {
        let (args, catalog, defaults) =
            (Arc::clone(&self.args), Arc::clone(catalog), self.defaults);
        let parse = move |budget: &mut Budget| {
            Request::parse(
                &args.args().from(first).iter().collect::<Vec<_>>(),
                &catalog,
                defaults,
                budget,
            )
        };
        let request = self.compute(parse).await?;
        self.budget = self.budget.with_timeout(request.timeout_ms);
        Ok(Arc::new(request))
    }

    /// Answers a command that reads only the catalog.
    pub async fn describe(&self, catalog: Arc<Catalog>) -> Result<Vec<u8>, Error> {
        let denied = catalog.definitions().filter(|it| self.check_access(it).is_err());
        let denied: Vec<_> = denied.map(|it| it.name.clone()).collect();
        let (args, defaults, protocol) =
            (Arc::clone(&self.args), self.defaults, self.client.protocol);
        let write = move |budget: &mut Budget| {
            let check = |it: &Definition| {
                if denied.contains(&it.name) { Err(NO_PERMISSION) } else { Ok(()) }
            };
            let (words, mut out) = (args.args().iter().collect::<Vec<_>>(), Vec::new());
            budget.spend(args.args().bytes(), 100)?;
            describe::write(
                &mut ringfort_resp::Reply::new(&mut out, protocol),
                &words,
                &catalog,
                defaults,
                &check,
            )?;
            Ok(out)
        };
        self.compute(write).await
    }

    /// Returns `catalog` after the client's command.
    pub fn changed(&self, catalog: &Catalog) -> Result<(Catalog, Outcome), Error> {
        let (mut changed, check) =
            (catalog.clone(), |definition: &Definition| self.check_access(definition));
        let origin =
            if self.client.caller.is_primary { Origin::Trusted } else { Origin::Client(&check) };
        let outcome = changed.change(&self.words(), &origin)?;
        outcome
            .deletes
            .as_ref()
            .map(|it| self.check(&it.prefixes, KeyFlags::DELETE))
            .transpose()?;
        Ok((changed, outcome))
    }

    /// Returns the reply, and keeps its cursor if it has one.
    pub fn reply(&self, answer: Answer) -> Result<Vec<u8>, Error> {
        match answer {
            Answer::Complete(reply) => Ok(reply),
            Answer::Page(page) => {
                let id = self.queries.next_cursor.fetch_add(1, Ordering::Relaxed);
                self.keep(page, id)
            }
        }
    }

    fn keep(&self, page: Page, id: u64) -> Result<Vec<u8>, Error> {
        self.queries.cursors.keep(page, id, monotonic_us() / 1000, self.retention.upgrade())
    }

    /// Runs FT.CURSOR.
    pub async fn cursor(mut self) -> Result<Vec<u8>, Error> {
        let args = Arc::clone(&self.args);
        let all: Vec<_> = args.args().iter().collect();
        let mut words = Words::new(&all[1..]);
        let reads = words.choice("FT.CURSOR", &[("READ", true), ("DEL", false)])?;
        let id = words
            .bytes("the index")
            .and_then(|_| words.count("the cursor"))
            .map_err(|_| Error::new("Bad cursor ID"))? as u64;
        let count = words.accept("COUNT").then(|| words.count("COUNT")).transpose()?;
        words.end()?;
        let Some(cursor) =
            self.queries.cursors.take(id, |definition| self.check_access(definition))?
        else {
            return Err(if reads {
                Error::text(format!("Cursor not found, id: {id}"))
            } else {
                Error::new("Cursor does not exist")
            });
        };
        let protocol = self.client.protocol;
        self.budget = self.budget.with_timeout(cursor.timeout_ms);
        // A cursor cannot go back, so its work is never begun on the worker.
        match self
            .compute_apart(move |budget| {
                reads.then(|| cursor.read(count, protocol, budget)).transpose()
            })
            .await?
        {
            Some(page) => self.keep(page, id),
            None => Ok(self.client.reply(|reply| reply.ok())),
        }
    }
}
