//! Blocked clients: BLPOP and similar commands, from the first attempt to the reply.
//!
//! 1. **Attempt.** The command runs like any other. If none of its keys has data, it changes
//!    nothing and asks to wait ([`ringfort_commands::handlers::context::Cx::wait`]).
//! 2. **Block.** The client becomes a task on its *home* worker and joins the queue of each key
//!    ([`ringfort_core::clients::observers`]). The keys' stripes stay locked from the attempt until
//!    then, so no write can intervene.
//! 3. **Serve.** A command that changes a key with waiters records that key. After the command, and
//!    before unlocking, its worker runs the commands of the waiters that can be served, in FIFO
//!    order ([`Worker::serve_waiters`]). Each is propagated in its non-blocking form, such as LPOP
//!    for BLPOP. The reply is sent to the home worker. If a waiter needs another key that is
//!    locked, its stripes stay reserved until it is served, so that no later command takes its
//!    data.
//! 4. **End.** The wait ends without data on a timeout, CLIENT UNBLOCK, a change of role or
//!    permissions, the loss of the slot, or a disconnect.
//!
//! XREADGROUP with CLAIM can also become ready as time passes, so its task checks it periodically.
//! A command that replies with a part of the data at its timeout is served by its task in the same way.
//!
//! Several workers may try to serve a client that waits for several keys while its home worker ends
//! the wait. Only one of them succeeds ([`Blocked::claim`]).
//!
//! Commands never block in a transaction, a script or the replication stream; they reply as if they
//! had timed out.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use futures_util::future::{Either, FutureExt, select};
use ringfort_commands::cold;
use ringfort_commands::handlers::context::Wait as KeyWait;
use ringfort_commands::table::spec::KeysHandler;
use ringfort_commands::table::{Command, OwnedCommand, WaitsFor};
use ringfort_core::clients::waiters::Waiter;
use ringfort_core::clients::watch::Presence;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::tracking::Inbox;
use ringfort_net::clock::monotonic_us;
use ringfort_resp::Reply;
use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_server::access::{self, Sender};
use ringfort_server::calls::Answer;
use ringfort_server::tasks::{Reply as Served, ReplyTo, sleep_ms};
use ringfort_server::{ConnectionId, Flow, Role, Unblock, lock};
use ringfort_store::Key;
use ringfort_store::number_set::NumberSet;

use crate::admission::{Admitted, Permit};
use crate::client::Client;
use crate::cold::NotLoaded;
use crate::execute::CommandContext;
use crate::locks::Locked;
use crate::node::Node;
use crate::worker::{Connection, Worker};

/// The interval at which a blocked client checks whether pending stream entries have become idle.
const RECHECK_MS: u64 = 100;

/// The state of a blocked client that all workers share.
struct Blocked {
    waiter: Waiter,
    /// Where the client's reply goes. `None` once a worker has taken it; see [`Blocked::claim`].
    reply_to: Mutex<Option<ReplyTo<Vec<u8>>>>,
    /// Whether its timeout has passed, and it must reply with what there is.
    is_due: AtomicBool,
    home: usize,
    command: OwnedCommand,
    handler: KeysHandler,
    context: CommandContext,
    permit: Permit,
    inbox: Option<Arc<Inbox>>,
}

impl Blocked {
    /// Takes the exclusive right to end this client's wait. Call this before popping anything for
    /// the client or ending its wait. Returns `None` if another worker was first; the caller must
    /// then change nothing.
    fn claim(&self) -> Option<ReplyTo<Vec<u8>>> {
        lock(&self.reply_to).take()
    }

    /// Estimates the memory of the wait: its task, the command, and a place in each key's queue.
    fn memory_bytes(&self) -> usize {
        const TASK_BYTES: usize = 1024;
        const PLACE_BYTES: usize = 96;
        let place_bytes: usize = self.sources().map(|key| PLACE_BYTES + key.len()).sum();
        TASK_BYTES + self.command.get().args.frame_bytes_max() + place_bytes
    }

    /// Returns the keys that the client waits for. This excludes the destination of commands such
    /// as BLMOVE.
    fn sources(&self) -> impl Iterator<Item = &[u8]> {
        let moves = self.command.spec.waits_for == WaitsFor::ListToMove;
        self.command.get().keys().take(if moves { 1 } else { usize::MAX })
    }
}

/// The node-wide registry of clients that are blocked on keys, for example in BLPOP.
#[derive(Default)]
pub struct KeyWaits {
    blocked: Mutex<HashMap<Waiter, Arc<Blocked>>>,
    next: AtomicU64,
}

impl KeyWaits {
    fn all(&self) -> Vec<Arc<Blocked>> {
        lock(&self.blocked).values().cloned().collect()
    }

    /// Counts the keys whose deletion would unblock a client. These are the keys of XREADGROUP,
    /// whose group is deleted with the key.
    pub fn keys_of_groups(&self) -> usize {
        let all = self.all();
        let readers = all
            .iter()
            .filter(|blocked| blocked.command.spec.waits_for == WaitsFor::EntriesForGroup);
        let keys = readers.flat_map(|blocked| {
            blocked.sources().map(|key| (blocked.context.database, key)).collect::<Vec<_>>()
        });
        keys.collect::<HashSet<_>>().len()
    }
}

/// The state of a client blocked on keys, kept by the worker that has its connection.
struct Parked {
    blocked: Arc<Blocked>,
    wait: KeyWait,
    /// The ID of the one-shot wait that is completed when a blocked client is unblocked without
    /// data, such as on a timeout or CLIENT UNBLOCK. Completing it [claims](Blocked::claim) the
    /// client.
    ended_call: u64,
    served: Served<Vec<u8>>,
    ended: Answer,
}

/// Blocks the client of a command such as BLPOP, which has found no data under its locks.
#[cold]
pub fn block<N: Node>(
    mut worker: Locked<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    admitted: &Admitted,
    wait_for: KeyWait,
) -> Flow {
    let Admitted { command, context, .. } = admitted;
    worker.server_mut().feed_monitors(connection, command);
    if context.caller.is_primary {
        worker.time_out(admitted, wait_for, connection.reply_buffer(), None);
        return Flow::Next;
    }
    let parked = worker.park_client(admitted, wait_for, connection.inbox().cloned());
    // A timeout reply reflects the keys' current state, so track them for client-side caching.
    worker.remember_keys(command, context, None);
    // XREADGROUP may have created its consumer.
    worker.publish_key_events();
    connection.block_on(parked.ended_call);
    connection.session_mut().registry_bytes += parked.blocked.memory_bytes();
    worker.start_task(index, connection, move |client| wait(client, parked))
}

/// Waits until a client blocked on keys is served, times out or is unblocked. Returns its encoded
/// reply.
///
/// A node may have tens of thousands of these tasks, so they keep little: an `async fn` would store
/// its arguments twice, and only the rare command that is checked periodically needs all of `client`.
fn wait<N: Node>(client: Client<N>, mut parked: Parked) -> impl Future<Output = Vec<u8>> {
    let plain = ringfort_server::Client::clone(&client);
    let command = parked.blocked.command.get();
    let is_served_at_timeout = command.spec.waits_for.is_served_at_timeout();
    let deadline = parked.wait.deadline.take_if(|_| is_served_at_timeout);
    let mut checks = match deadline.is_some() || command.becomes_ready_over_time() {
        true => serve_when_due(client, Arc::clone(&parked.blocked), deadline).boxed_local(),
        false => std::future::pending().boxed_local(),
    };
    async move {
        let client = &plain;
        if let Some(deadline) = parked.wait.deadline {
            let limit_us = monotonic_us().saturating_add(ms_until(deadline) * 1000);
            client.worker.borrow_mut().server_mut().calls_mut().limit(parked.ended_call, limit_us);
        }
        client.close_if_ended();
        let reply = match select(&mut parked.served, select(&mut parked.ended, &mut checks)).await {
            Either::Left((reply, _)) => reply,
            Either::Right(_) => {
                let reply = ended_reply(client, &parked.blocked);
                client.worker.borrow_mut().remove_waiter(&parked.blocked);
                reply
            }
        };
        client.with_connection(|_, connection| {
            connection.end_blocking();
            connection.take_unblocked();
            connection.session_mut().registry_bytes -= parked.blocked.memory_bytes();
        });
        client.worker.borrow_mut().server_mut().calls_mut().forget(parked.ended_call);
        reply
    }
}

/// Returns the time until a deadline in Unix milliseconds, but at most some centuries.
fn ms_until(deadline: i64) -> u64 {
    (deadline - ringfort_net::clock::wall_clock_ms()).clamp(0, 1 << 44) as u64
}

/// Periodically tries to serve a client whose command can become ready without a write, or must
/// reply from `deadline` on. Never returns.
async fn serve_when_due<N: Node>(client: Client<N>, blocked: Arc<Blocked>, deadline: Option<i64>) {
    let command = blocked.command.get();
    let mut pause_ms = deadline.map_or(RECHECK_MS, ms_until);
    loop {
        sleep_ms(&client.worker, std::mem::replace(&mut pause_ms, RECHECK_MS)).await;
        blocked.is_due.store(deadline.is_some(), Relaxed);
        if command.spec.may_write() {
            client.wait_for_write_pause().await;
        }
        let mut worker = client.worker.borrow_mut();
        let stripes = worker.stripes_of(&command);
        // If a stripe is locked, the next check tries again.
        if let Some(mut worker) = worker.lock_keys(&stripes, || command.keys()) {
            let unserved = blocked.sources().find(|name| worker.serve(&blocked, name).is_err());
            if let Some(name) = unserved {
                worker.keyspace_mut().note_touched(blocked.context.database, name);
            }
        }
    }
}

/// Builds the reply for a client whose wait ended without data, and counts its command in the
/// statistics.
fn ended_reply<N: Node>(client: &ringfort_server::Client<Worker<N>>, blocked: &Blocked) -> Vec<u8> {
    let unblocked = client.with_connection(|_, connection| {
        let unblocked = connection.take_unblocked();
        // As in Redis, disconnect the client so that it looks for the new primary.
        if unblocked == Some(Unblock::RoleChanged) {
            connection.close_after_reply();
        }
        unblocked
    });
    let unblocked = unblocked.flatten();
    {
        let mut worker = client.worker.borrow_mut();
        worker.server_mut().clock_mut().start_timing();
        let has_failed = matches!(unblocked, Some(Unblock::Error | Unblock::RoleChanged));
        worker.count_command(&blocked.command.get(), client.id, has_failed);
    }
    match unblocked {
        Some(Unblock::Error) => client.error(Error::UNBLOCKED),
        Some(Unblock::RoleChanged) => client.error(Error::ROLE_CHANGED),
        _ if blocked.command.spec.waits_for.is_served_at_timeout() => {
            client.reply(|reply| reply.array(0))
        }
        // As in Redis, all others reply with a null array, even those that return a null string in a
        // transaction.
        Some(Unblock::Timeout) | None => client.reply(|reply| reply.null_array()),
    }
}

impl<N: Node> Worker<N> {
    /// Adds a client to the wait queues of its keys, whose stripes must be locked. The command is
    /// stored in its [`Command::settled`] form.
    fn park_client(
        &mut self,
        admitted: &Admitted,
        wait: KeyWait,
        inbox: Option<Arc<Inbox>>,
    ) -> Parked {
        let Admitted { command, handler, context, .. } = *admitted;
        let command = command.settled(&mut context.keys(self.keyspace_mut(), None));
        let (reply_to, served) = ReplyTo::new(self.server().id());
        let (ended_call, ended) = self.server_mut().calls_mut().expect();
        let waits = &self.shared().key_waits;
        let awaits_deletion = command.spec.waits_for.ends_with_deletion();
        let blocked = Arc::new(Blocked {
            waiter: Waiter::new(waits.next.fetch_add(1, Relaxed), awaits_deletion),
            reply_to: Mutex::new(Some(reply_to)),
            is_due: AtomicBool::new(false),
            home: self.server().id(),
            command,
            handler,
            context,
            permit: admitted.permit(),
            inbox,
        });
        lock(&waits.blocked).insert(blocked.waiter, Arc::clone(&blocked));
        for key in blocked.sources() {
            self.keyspace().followers.add_waiter(context.database, key, blocked.waiter);
        }
        // The claim must precede the reply to CLIENT KILL or UNBLOCK, or a write that follows that
        // reply could still serve the client.
        let ending = Arc::clone(&blocked);
        self.server_mut().calls_mut().end_only_if(ended_call, move || ending.claim().is_some());
        Parked { blocked, wait, ended_call, served, ended }
    }

    fn remove_waiter(&mut self, blocked: &Blocked) {
        lock(&self.shared().key_waits.blocked).remove(&blocked.waiter);
        for key in blocked.sources() {
            self.keyspace().followers.remove_waiter(blocked.context.database, key, blocked.waiter);
        }
    }

    /// Serves the clients blocked on changed keys, including keys changed by serving them, until
    /// none is left.
    ///
    /// This runs only after a command, transaction or script has completed. So a list that is
    /// pushed to and emptied in one transaction serves no client.
    #[inline]
    pub(crate) fn serve_waiters(&mut self) {
        if self.keyspace().has_touched() && !self.is_inside() {
            self.serve_touched();
        }
    }

    #[cold]
    fn serve_touched(&mut self) {
        let started_us = (self.server().settings().latency_ms > 0).then(monotonic_us);
        let _reads = self.take_waiter_reads();
        let mut left = Vec::new();
        let mut needed = NumberSet::default();
        while self.keyspace().has_touched() {
            for (database, name) in self.keyspace_mut().take_touched() {
                if let Err(stripes) = self.serve_key(database, &name) {
                    needed = needed.union(stripes);
                    left.push((database, name));
                }
            }
        }
        for (database, name) in left {
            self.keyspace_mut().note_touched(database, &name);
        }
        self.reserve_for_blocked_clients(needed);
        if let Some(started_us) = started_us {
            self.server_mut().note_latency("command-unblocking", monotonic_us() - started_us);
        }
    }

    /// Serves the clients blocked on one key, in order. If a lock is unavailable, such as that of
    /// BLMOVE's destination, stops and returns the stripes that the next client needs.
    fn serve_key(&mut self, database: usize, name: &[u8]) -> Result<(), NumberSet> {
        let stripe = NumberSet::of(slot_of(name).stripe());
        self.add_keys(&stripe, std::iter::once(name)).map_err(|_| stripe)?;
        let key = self.keyspace().hasher.key(name);
        let mut is_missing = false;
        for waiter in self.keyspace().followers.waiters_of(database, name) {
            // A key that a served client creates again is touched, so its waiters are tried again.
            is_missing = is_missing || self.keyspace().databases[database].get(&key).is_none();
            if is_missing && !waiter.awaits_deletion() {
                continue;
            }
            let blocked = lock(&self.shared().key_waits.blocked).get(&waiter).cloned();
            if let Some(blocked) = blocked {
                self.serve(&blocked, name)?;
            }
        }
        Ok(())
    }

    /// Serves a blocked client if key `name` has data for it or it is due, and no other worker
    /// was first. Fails with the stripes of its command if one of them is unavailable.
    fn serve(&mut self, blocked: &Arc<Blocked>, name: &[u8]) -> Result<(), NumberSet> {
        let context = CommandContext { now: self.server().now().wall_ms, ..blocked.context };
        let command = blocked.command.get();
        let key: Key = self.keyspace().hasher.key(name);
        let find = |keyspace: &mut Keyspace| {
            Vec::from_iter(cold::value_of(&context.keys(keyspace, None), name))
        };
        let loaded = self.load(find);
        let loaded = self.hold_if_reading(blocked, loaded)?;
        let mut keys = context.keys(self.keyspace_mut(), None);
        // An expired key cannot serve the client. Do not delete it, since no command has accessed
        // it.
        let is_ready = blocked.is_due.load(Relaxed)
            || keys.presence(&key) != Presence::Expired
                && (loaded.is_err() || command.is_ready(&mut keys, &key));
        if !is_ready {
            return Ok(());
        }
        let without_wait = command.without_wait();
        let command = without_wait.as_ref().map_or(command, OwnedCommand::get);
        if self.check_slots(std::iter::once(command), context.caller).is_err() {
            // The home worker is about to redirect the client.
            return Ok(());
        }
        let stripes = self.stripes_of(&command);
        self.add_keys(&stripes, command.keys()).map_err(|_| stripes)?;
        let loaded = self.load_for(&command, context);
        let loaded = self.hold_if_reading(blocked, loaded)?;
        let Some(reply_to) = blocked.claim() else { return Ok(()) };
        self.remove_waiter(blocked);
        if let Some(inbox) = &blocked.inbox {
            inbox.hold();
        }
        let mut reply = Vec::new();
        self.server_mut().clock_mut().start_timing();
        let admitted = blocked.permit.admit(command, blocked.handler, context);
        match loaded {
            Ok(()) => self.run_admitted(&admitted, &mut reply),
            Err(error) => self.fail_unloaded(&command, &context, &error, &mut reply, None),
        }
        reply_to.send(self, reply);
        Ok(())
    }

    /// Returns the result of loading a blocked client's values. While they are being read, fails
    /// with its stripes, as for a lock. The end of a read causes an iteration, and so another
    /// attempt.
    fn hold_if_reading(
        &mut self,
        blocked: &Blocked,
        loaded: Result<(), NotLoaded>,
    ) -> Result<Result<(), Error>, NumberSet> {
        match loaded {
            Ok(()) => Ok(Ok(())),
            Err(NotLoaded::Failed(error)) => Ok(Err(error)),
            Err(NotLoaded::Reading(reads)) => {
                self.hold_for_waiter(*reads);
                Err(self.stripes_of(&blocked.command.get()))
            }
        }
    }

    /// Redirects blocked clients whose keys now belong to another node. Call this after the slot
    /// map changes.
    pub fn redirect_waiters(&mut self) {
        // Clients stay blocked while their slot is being migrated.
        self.refuse_waiters(|worker, command, context| {
            worker.check_slots(std::iter::once(command), context.caller)
        });
    }

    /// Unblocks clients that have lost the permission for their command, with an error. Call this
    /// after ACL users change.
    pub(crate) fn refuse_forbidden_waiters(&mut self) {
        self.refuse_waiters(|worker, command, context| {
            let server = worker.server_mut();
            let connection = server.connections_mut().client(context.client);
            let user =
                connection.and_then(|connection| connection.session().restricted_user().cloned());
            let Some(user) = user else { return Ok(()) };
            let sender = Sender::Client(context.client);
            let place = access::CallSite::TopLevel;
            let allowed = server.enforce(sender, &user, &command, context.database, place);
            allowed.inspect_err(|error| {
                server.command_stats_mut().rejected(command.spec);
                server.command_stats_mut().error(error.0.as_bytes());
            })
        });
    }

    /// Unblocks this worker's blocked clients for which `check` fails, replying with its error.
    fn refuse_waiters(
        &mut self,
        check: impl Fn(&mut Worker<N>, Command, CommandContext) -> Result<(), Error>,
    ) {
        let mut waiting = self.shared().key_waits.all();
        let home = self.server().id();
        waiting.retain(|blocked| blocked.home == home);
        for blocked in waiting {
            let refused = check(self, blocked.command.get(), blocked.context);
            if let Err(error) = refused
                && let Some(reply_to) = blocked.claim()
            {
                self.remove_waiter(&blocked);
                let mut reply = Vec::new();
                Reply::new(&mut reply, blocked.context.protocol).error(&error);
                reply_to.send(self, reply);
            }
        }
    }

    /// Unblocks this worker's blocked clients with an UNBLOCKED error, after which their
    /// connections close, as Redis does when it becomes a replica. Clients that follow redirections
    /// stay connected.
    pub fn unblock_key_waits(&mut self) {
        let kept = self.redirect_waiters_to_primary();
        let connections = self.server_mut().connections_mut().iter_mut();
        let connections = connections.filter(|connection| !kept.contains(&connection.id()));
        let ended: Vec<_> =
            connections.filter_map(|connection| connection.unblock(Unblock::RoleChanged)).collect();
        for call in ended {
            self.server_mut().calls_mut().finish(call, ());
        }
    }

    /// Ends the waits of this worker's clients that follow redirections, if their commands need the
    /// primary. Returns the IDs of all blocked clients that follow redirections.
    fn redirect_waiters_to_primary(&mut self) -> HashSet<u64> {
        let mut clients = HashSet::new();
        // A synchronous successor's election can arrive before its slot map.
        let awaits_map = self.is_clustered() && self.is_handing_over();
        for blocked in self.shared().key_waits.all() {
            let redirects = self.redirects();
            let CommandContext { client, caller, protocol, .. } = blocked.context;
            let connection = self.server_mut().connections_mut().client(client);
            if !connection.is_some_and(|connection| {
                awaits_map || redirects && connection.session().follows_redirects
            }) {
                continue;
            }
            clients.insert(client);
            // The client leaves the queues now, so that it cannot pop what the new primary pushes.
            if (awaits_map || self.needs_primary(&blocked.command.get(), caller))
                && let Some(reply_to) = blocked.claim()
            {
                self.remove_waiter(&blocked);
                self.redirect_later(reply_to, protocol, move |worker| {
                    worker.check_slots(std::iter::once(blocked.command.get()), caller).err()
                });
            }
        }
        clients
    }
}
