//! EXEC: locks all stripes that the transaction needs, then runs its commands in order.
//!
//! Key and session commands run synchronously. When they have taken long, or one of them would, the
//! rest runs as a task. A transaction with a script or a command that involves other workers is a
//! task from the start, and locks all stripes. Either task is a [`Unit`].
//!
//! Permissions are checked again for each command. They may have changed since it was queued, even
//! through an earlier command of the same transaction.

use std::rc::Rc;

use ringfort_commands::table::spec::KeysHandler;
use ringfort_commands::table::{
    Command, Flags, Handler, NodeCommand, OwnedCommand, SessionCommand, Spec,
};
use ringfort_core::clients::watch::Watcher;
use ringfort_core::keyspace::notify::KeyEvent;
use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_net::Ticks;
use ringfort_resp::Reply;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_resp::text::number;
use ringfort_server::access::{Context, Sender, changes_users};
use ringfort_server::session::Transaction;
use ringfort_server::tasks::next_iteration;
use ringfort_server::{ConnectionId, Flow, Role, Service, monitor};
use ringfort_store::number_set::NumberSet;

use crate::admission::{Permit, restriction};
use crate::client::Client;
use crate::locks::{TaskGuard, all_stripes, lock_all};
use crate::long_commands::run_in_unit;
use crate::node::Node;
use crate::unit::Unit;
use crate::worker::{Connection, Worker};
use crate::{execute, node_commands, scripts};

/// Handles EXEC: runs the connection's queued transaction.
pub fn exec<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    command: &Command,
) -> Flow {
    let spec = command.spec;
    let Some(transaction) = connection.session_mut().transaction.take() else {
        worker.server_mut().feed_monitors(connection, command);
        return worker.fail(connection, command, Error::EXEC_WITHOUT_MULTI);
    };
    if transaction.failed {
        worker.unwatch(connection);
        worker.server_mut().feed_monitors(connection, command);
        return worker.fail(connection, command, Error::EXEC_ABORT);
    }
    // The transaction is all-or-nothing, so check memory once, up front.
    let wants_memory = transaction.queued.iter().any(|it| it.spec.flags.contains(Flags::DENYOOM));
    let has_script =
        transaction.queued.iter().any(|it| matches!(it.spec.handler, Handler::Script(_)));
    let room = match wants_memory || has_script {
        true => worker.make_room_for(connection.session().caller),
        false => Ok(()),
    };
    if wants_memory && let Err(error) = &room {
        worker.unwatch(connection);
        worker.server_mut().feed_monitors(connection, command);
        return worker.reject(connection, spec, Error::exec_abort(&error.0));
    }
    if worker.is_clustered()
        && let Err(error) =
            worker.check_slots(commands_of(&transaction), connection.session().caller)
    {
        worker.unwatch(connection);
        return worker.reject(connection, spec, error);
    }
    let is_task = |spec: &Spec| matches!(spec.handler, Handler::Node(_) | Handler::Script(_));
    if transaction.queued.iter().any(|it| is_task(it.spec)) {
        return start(worker, index, connection, command, *transaction, room.is_err());
    }
    let watched = watched_stripes(connection);
    let mut stripes = watched;
    for queued in commands_of(&transaction) {
        if matches!(queued.spec.handler, Handler::Keys(_)) {
            stripes = stripes.union(worker.stripes_of(&queued));
        }
    }
    let Some(mut locked) = worker.lock(&stripes) else {
        connection.session_mut().transaction = Some(transaction);
        return worker.wait_for_stripes(index, &stripes);
    };
    connection.invalidate_before_reply();
    let (database, caller) = (connection.session().database, connection.session().caller);
    let permit = match locked.admit_all(commands_of(&transaction), database, caller) {
        Ok(permit) => permit,
        Err(error) => {
            locked.unwatch(connection);
            return locked.reject(connection, spec, error);
        }
    };
    locked.server_mut().clock_mut().start_timing();
    let started = locked.server().clock().timed_since();
    connection.note_writes(true, writes(&transaction.queued));
    // The transaction may become a task.
    connection.hold_invalidations();
    locked.publish_propagated();
    let mut rest = None;
    // Otherwise a message to another worker would log the first half of the transaction.
    let events = locked.as_part_of_unit(|worker| {
        worker.collect_key_events(|worker| {
            rest = run(worker, index, connection, &transaction.queued, permit, &watched);
        })
    });
    let mut propagated = locked.take_propagated();
    if let Some(progress) = rest {
        let begun = Begun { queue: transaction.queued, progress, propagated, events, started };
        let guard = TaskGuard::park(locked, stripes);
        return continue_as_task(worker, index, connection, command, guard, begun);
    }
    connection.session_mut().watched.clear();
    locked.publish_transaction(&mut propagated);
    locked.publish_events(events);
    drop(locked);
    worker.server_mut().clock_mut().time_since(started);
    worker.count_command(command, connection.id(), false);
    worker.server_mut().feed_monitors(connection, command);
    Flow::Next
}

fn commands_of(transaction: &Transaction) -> impl Iterator<Item = Command<'_>> + Clone {
    transaction.queued.iter().map(OwnedCommand::get)
}

fn writes(queue: &[OwnedCommand]) -> bool {
    queue.iter().any(|it| it.spec.flags.contains(Flags::WRITE))
}

/// Returns the stripes of the keys that a connection watches.
fn watched_stripes<N: Node>(connection: &Connection<N>) -> NumberSet {
    connection.session().watched.keys().map(|key| slot_of(key).stripe()).collect()
}

/// Returns the keys that a connection watches, and makes its session forget them.
fn take_watched<N: Node>(connection: &mut Connection<N>) -> Vec<Box<[u8]>> {
    let keys = connection.session().watched.keys().map(Box::from).collect();
    connection.session_mut().watched.clear();
    keys
}

/// How far a transaction has come.
struct Progress {
    /// The index of the next command, and whether an attempt has found it long.
    next: usize,
    is_long: bool,
    now: i64,
    /// `None` if the cluster checks must be repeated for each command.
    permit: Option<Permit>,
    /// The reply so far: any long parts, followed by `reply`.
    parts: Vec<Vec<u8>>,
    reply: Vec<u8>,
    limit: ReplyLimit,
}

impl Progress {
    fn add_reply<N: Node>(&mut self, client: &Client<N>, answer: Vec<u8>) {
        let mut worker = client.worker.borrow_mut();
        let part_bytes = worker.server().settings().reply_part_bytes();
        if self.reply.len() + answer.len() <= part_bytes {
            self.reply.extend_from_slice(&answer);
        } else {
            self.limit.bytes_max = self.limit.bytes_max.saturating_sub(self.reply.len());
            self.parts.push(std::mem::replace(&mut self.reply, answer));
        }
        self.limit.enforce(&mut worker, client.context(), &mut self.reply);
        if self.limit.is_exceeded {
            self.parts.clear();
        }
    }

    async fn into_reply<N: Node>(self, client: &Client<N>) -> Vec<u8> {
        let long_reply = client.long_reply();
        for part in self.parts {
            long_reply.send(&part).await;
        }
        long_reply.end(self.reply).await
    }
}

/// Runs the commands of a transaction synchronously, or replies with null if a watched key has
/// changed. `watched` holds the stripes of the watched keys. They and the commands' stripes must be
/// locked. Returns its progress if it must continue as a task.
fn run<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    queue: &[OwnedCommand],
    permit: Permit,
    watched: &NumberSet,
) -> Option<Progress> {
    let protocol = connection.session().protocol;
    let (now, started) = (worker.server().now().wall_ms, worker.server().clock().timed_since());
    if !watched.is_empty() && !worker.end_watch(Watcher(connection.id()), watched, now) {
        Reply::new(connection.reply_buffer(), protocol).null_array();
        return None;
    }
    let mut limit = ReplyLimit::new(
        worker.server().settings().reply_bytes_max(connection),
        connection.reply_buffer(),
    );
    Reply::new(connection.reply_buffer(), protocol).array(queue.len());
    for (next, command) in queue.iter().enumerate() {
        let suspend = |connection: &mut Connection<N>, limit: ReplyLimit, is_long| {
            let reply = connection.reply_buffer().split_off(limit.start);
            let (permit, limit) = (Some(permit), ReplyLimit { start: 0, ..limit });
            Some(Progress { next, is_long, now, permit, parts: Vec::new(), reply, limit })
        };
        if next % COMMANDS_PER_CHECK == COMMANDS_PER_CHECK - 1 && is_time_up(worker, started) {
            return suspend(connection, limit, false);
        }
        let command = command.get();
        if let Err(error) =
            worker.server_mut().enforce_permissions(connection, &command, Context::Exec)
        {
            worker.server_mut().command_stats_mut().error(error.0.as_bytes());
            Reply::new(connection.reply_buffer(), protocol).error(&error);
            continue;
        }
        match command.spec.handler {
            Handler::Keys(handler) => {
                let context = execute::Context { now, ..worker.context_of(connection) };
                let admitted = permit.admit(command, handler, context);
                if !worker.run_if_short(&admitted, connection.reply_buffer()) {
                    return suspend(connection, limit, true);
                }
            }
            Handler::Session(which) => {
                worker.session_command_timed(index, connection, which, &command);
            }
            Handler::Node(_) | Handler::Script(_) | Handler::Container => {
                unreachable!("checked by the caller")
            }
        }
        limit.enforce(worker, worker.context_of(connection), connection.reply_buffer());
        worker.server_mut().feed_monitors(connection, &command);
    }
    None
}

/// How often a transaction checks the time. Each command is shorter than a time slice.
const COMMANDS_PER_CHECK: usize = 4;

/// Whether the time slice that began at `since` was over when the last command ended.
fn is_time_up<N: Node>(worker: &Worker<N>, since: Ticks) -> bool {
    let server = worker.server();
    server.clock().timed_since().since_ns(since) > server.settings().long_command_ns as u64
}

/// Applies the output limit to the reply of EXEC as a whole. When the reply exceeds it, the
/// transaction still runs to its end, but the reply is discarded and the client is disconnected.
struct ReplyLimit {
    /// The offset at which the reply to EXEC starts in the output buffer.
    start: usize,
    bytes_max: usize,
    is_exceeded: bool,
}

impl ReplyLimit {
    fn new(bytes_max: usize, buffer: &[u8]) -> ReplyLimit {
        ReplyLimit { start: buffer.len(), bytes_max, is_exceeded: false }
    }

    /// Discards the reply to EXEC and disconnects the client once the reply exceeds the output
    /// buffer limit. Call this after each command's reply.
    fn enforce<N: Node>(
        &mut self,
        worker: &mut Worker<N>,
        context: execute::Context,
        buffer: &mut Vec<u8>,
    ) {
        if !self.is_exceeded && buffer.len().saturating_sub(self.start) > self.bytes_max {
            self.is_exceeded = true;
            worker.close_on_output_limit(context);
        }
        if self.is_exceeded {
            buffer.truncate(self.start);
        }
    }
}

/// A transaction whose first commands have run synchronously.
struct Begun {
    queue: Vec<OwnedCommand>,
    progress: Progress,
    propagated: PropagatedCommands,
    events: Vec<KeyEvent>,
    started: Ticks,
}

#[cold]
fn continue_as_task<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    exec: &Command,
    guard: TaskGuard,
    Begun { queue, progress, propagated, events, started }: Begun,
) -> Flow {
    let watched = take_watched(connection);
    spawn(worker, index, connection, exec, started, async move |client, feed| {
        client.add_all_propagated(propagated);
        client.worker.borrow_mut().as_part_of_unit(|worker| worker.publish_events(events));
        let queue: Rc<[_]> = queue.into();
        let mut unit = Unit::new(&client.worker, guard, Rc::clone(&queue)).watching(watched);
        unit.narrow();
        run_rest(client, &queue, unit, progress, feed, false).await
    })
}

/// Starts a task for a transaction whose commands may take long or involve other workers.
/// `out_of_memory` tells its scripts that the node is over `maxmemory`.
fn start<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    exec: &Command,
    transaction: Transaction,
    out_of_memory: bool,
) -> Flow {
    let watched = take_watched(connection);
    connection.note_writes(true, writes(&transaction.queued));
    spawn(worker, index, connection, exec, Ticks::now(), async move |client, feed| {
        let queue = transaction.queued;
        let may_write = |worker: &Worker<N>| queue.iter().any(|it| worker.may_write(&it.get()));
        // Sentinels begin with REPLICAOF, which must not wait for running commands. The transaction
        // locks all stripes after it.
        let needs_no_locks = queue.first().is_some_and(is_replicaof) && watched.is_empty();
        let stripes = if needs_no_locks { NumberSet::default() } else { all_stripes() };
        match client.enter_late_if(stripes, may_write).await {
            Ok(locked) => run_task(client, queue, locked, watched, feed, out_of_memory).await,
            Err(error) => {
                let (watcher, stripes) = (Watcher(client.id), stripes_of(&watched));
                client.worker.borrow().keyspace().followers.unwatch(watcher, &stripes);
                client.error(Error::exec_abort(&error.0))
            }
        }
    })
}

fn stripes_of(keys: &[Box<[u8]>]) -> NumberSet {
    keys.iter().map(|key| slot_of(key).stripe()).collect()
}

/// Runs `work` as the task of an EXEC that began at `started`, and counts that.
fn spawn<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    exec: &Command,
    started: Ticks,
    work: impl AsyncFnOnce(Client<N>, MonitorFeed) -> Vec<u8> + 'static,
) -> Flow {
    // Messages that the transaction publishes to its own client follow its reply.
    connection.hold_pushes();
    let exec = OwnedCommand::from(*exec);
    let feed = MonitorFeed::new(worker.server().monitor_label(connection), Some(exec.clone()));
    worker.stats_mut().transactions += 1;
    worker.start_task(index, connection, move |client| async move {
        let (worker, id) = (client.worker.clone(), client.id);
        let reply = work(client, feed).await;
        let mut worker = worker.borrow_mut();
        worker.server_mut().clock_mut().time_since(started);
        worker.count_command(&exec.get(), id, false);
        reply
    })
}

/// The MONITOR output of a transaction, in command order.
pub(crate) struct MonitorFeed {
    /// The client's label in MONITOR lines. `None` if there were no monitors when the transaction
    /// began.
    label: Option<Box<str>>,
    lines: Vec<u8>,
    exec: Option<OwnedCommand>,
}

impl MonitorFeed {
    pub(crate) fn new(label: Option<Box<str>>, exec: Option<OwnedCommand>) -> MonitorFeed {
        MonitorFeed { label, lines: Vec::new(), exec }
    }

    fn add(&mut self, database: usize, command: &Command) {
        if let Some(label) = &self.label {
            monitor::write_line(&mut self.lines, database, label, command);
        }
    }

    /// Appends the line for EXEC to the transaction's MONITOR lines and sends them all to the
    /// monitors. Call this before unlocking the stripes.
    async fn tell<N: Node>(mut self, client: &Client<N>) {
        if let Some(exec) = self.exec.take() {
            self.add(client.database, &exec.get());
        }
        if self.label.is_some() {
            let workers = client.worker.borrow().server().workers();
            monitor::feed_alone(&client.worker, 0..workers, &self.lines).await;
        }
    }
}

/// Runs a whole transaction, for which all stripes are `locked`.
pub(crate) async fn run_task<N: Node>(
    mut client: Client<N>,
    queue: Vec<OwnedCommand>,
    locked: TaskGuard,
    watched: Vec<Box<[u8]>>,
    feed: MonitorFeed,
    out_of_memory: bool,
) -> Vec<u8> {
    let worker = client.worker.clone();
    // Other commands ran while the transaction waited, and its time must not be earlier than
    // theirs.
    let (watcher, now) = (Watcher(client.id), worker.borrow().server().now().wall_ms);
    client.renew_user();
    client.hold_invalidations();
    if !locked.with(&worker, |worker| worker.end_watch(watcher, &stripes_of(&watched), now)) {
        feed.tell(&client).await;
        locked.release(&worker);
        return client.reply(|reply| reply.null_array());
    }
    let commands = || queue.iter().map(OwnedCommand::get);
    let (database, caller) = (client.database, client.caller);
    // A cluster redirection takes precedence over READONLY.
    let admitted = locked.with(&worker, |worker| worker.admit_all(commands(), database, caller));
    let admitted = admitted.and_then(|permit| {
        client.check_role(writes(&queue))?;
        Ok(permit)
    });
    let permit = match admitted {
        Ok(permit) => Some(permit),
        Err(error) => {
            locked.release(&worker);
            return client.error(error);
        }
    };
    // A client that has disconnected needs no reply.
    let bytes_max =
        client.with_connection(|worker, it| worker.server().settings().reply_bytes_max(it));
    let limit = ReplyLimit::new(bytes_max.unwrap_or(0), &[]);
    let reply = client.reply(|reply| reply.array(queue.len()));
    let progress =
        Progress { next: 0, is_long: false, now, permit, parts: Vec::new(), reply, limit };
    let queue: Rc<[_]> = queue.into();
    let unit = Unit::new(&worker, locked, Rc::clone(&queue)).watching(watched);
    run_rest(client, &queue, unit, progress, feed, out_of_memory).await
}

/// Runs the remaining commands of a transaction, logs all its writes, and unlocks.
async fn run_rest<N: Node>(
    mut client: Client<N>,
    queue: &Rc<[OwnedCommand]>,
    mut unit: Unit<N>,
    mut progress: Progress,
    mut feed: MonitorFeed,
    out_of_memory: bool,
) -> Vec<u8> {
    let (worker, mut since) = (client.worker.clone(), Ticks::now());
    client.now = progress.now;
    for command in &queue[progress.next..] {
        // See `start`.
        let is_unlocked = is_replicaof(command) && unit.guard().stripes().is_empty();
        if !is_unlocked && is_time_up(&worker.borrow(), since) {
            unit.narrow();
            next_iteration().await;
            since = Ticks::now();
        }
        client.run_inside(unit.guard());
        let is_long = std::mem::take(&mut progress.is_long);
        if let Err(error) = enforce_permissions(&client, &command.get()) {
            progress.add_reply(&client, client.error(error));
            if is_unlocked {
                unit = lock_again(&mut client, queue, &mut progress).await;
            }
            continue;
        }
        let spec = command.spec;
        if !matches!(command.spec.handler, Handler::Session(_)) {
            feed.add(client.database, &command.get());
        }
        let answer = match command.spec.handler {
            Handler::Keys(handler) => {
                let attempt =
                    || run_on_keys(&client, &unit, command.get(), handler, progress.permit);
                match if is_long { None } else { attempt() } {
                    Some(answer) => answer,
                    None => run_long(&client, &mut unit, command.get()).await,
                }
            }
            Handler::Session(which) => {
                let answer = run_session_command(&client, which, &command.get());
                client.database = database_after(&client, which, &command.args);
                feed.add(client.database, &command.get());
                answer
            }
            Handler::Node(
                which @ (NodeCommand::Replicaof | NodeCommand::Failover | NodeCommand::Cluster),
            ) => {
                // A role change waits for in-flight work of the link and the other workers, which
                // needs the locks; cluster orders may too. So split the transaction in two, before
                // and after the change. As in Redis, later writes still run even if the node is now
                // a replica.
                client.leave(unit.into_guard());
                client.run_outside();
                let answer = run_for_node(&client, which, command.clone()).await;
                unit = lock_again(&mut client, queue, &mut progress).await;
                answer
            }
            Handler::Node(which) => run_for_node(&client, which, command.clone()).await,
            Handler::Script(which) => {
                scripts::run_inside(&client, &mut unit, which, &command.get(), out_of_memory).await
            }
            Handler::Container => unreachable!("a container command is never queued"),
        };
        progress.add_reply(&client, answer);
        // Reload the user only after such a command: concurrent ACL changes must not abort the
        // transaction halfway.
        if may_change_permissions(spec) {
            client.renew_user();
        }
        if matches!(
            spec.handler,
            Handler::Session(SessionCommand::ClientCaching)
                | Handler::Node(NodeCommand::ClientTracking)
        ) {
            renew_tracking(&mut client);
        }
    }
    if feed.label.is_some() {
        unit.narrow();
        feed.tell(&client).await;
    }
    let has_written = writes(queue) || !client.propagated.borrow().is_empty();
    client.leave(unit.into_guard());
    if has_written && let Some(error) = client.refuse_to_acknowledge() {
        return error;
    }
    // A replica may have admitted the transaction and then become a candidate, so that ROLE has
    // passed stale data off as a primary's.
    if client.is_unelected() && queue.iter().any(|it| it.spec.uses_data()) {
        return client.close_uncommitted("This node waits for an election");
    }
    progress.into_reply(&client).await
}

fn is_replicaof(command: &OwnedCommand) -> bool {
    matches!(command.spec.handler, Handler::Node(NodeCommand::Replicaof))
}

/// Locks all stripes for the part of a transaction that follows a change of role.
async fn lock_again<N: Node>(
    client: &mut Client<N>,
    queue: &Rc<[OwnedCommand]>,
    progress: &mut Progress,
) -> Unit<N> {
    let worker = client.worker.clone();
    let unit = Unit::new(&worker, lock_all(&worker).await, Rc::clone(queue));
    // The slots may belong to another node by now.
    progress.permit = None;
    client.now = worker.borrow().server().now().wall_ms;
    unit
}

async fn run_long<N: Node>(
    client: &Client<N>,
    unit: &mut Unit<N>,
    command: Command<'_>,
) -> Vec<u8> {
    let finished = run_in_unit(&client.worker, unit, command, client.context()).await;
    unit.with(|worker| {
        let reply = worker.finish_job(&command, client.context(), finished, None);
        client.add_all_propagated(worker.take_propagated());
        reply
    })
}

fn enforce_permissions<N: Node>(client: &Client<N>, command: &Command) -> Result<(), Error> {
    let Some(user) = client.restricted_user() else { return Ok(()) };
    let mut worker = client.worker.borrow_mut();
    let server = worker.server_mut();
    server.enforce(Sender::Client(client.id), user, command, client.database, Context::Exec)
}

/// Copies the connection's current CLIENT TRACKING and CLIENT CACHING state to `client`, for the
/// rest of its transaction. CLIENT CACHING expires with the transaction.
fn renew_tracking<N: Node>(client: &mut Client<N>) {
    let of_session = client.with_connection(|_, connection| {
        let caller = connection.session().caller;
        connection.session_mut().set_opted(false);
        (caller.tracker, caller.caches)
    });
    (client.caller.tracker, client.caller.caches) = of_session.unwrap_or_default();
}

fn may_change_permissions(spec: &Spec) -> bool {
    match spec.handler {
        Handler::Session(which) => matches!(which, SessionCommand::Auth | SessionCommand::Hello),
        Handler::Node(which) => changes_users(which),
        Handler::Keys(_) | Handler::Script(_) | Handler::Container => false,
    }
}

/// Runs a node-wide command, such as INFO or FLUSHALL, inside a transaction or script and returns
/// its encoded reply.
pub async fn run_for_node<N: Node>(
    client: &Client<N>,
    which: NodeCommand,
    command: OwnedCommand,
) -> Vec<u8> {
    node_commands::run(client.clone(), which, command).await
}

/// Returns the client's selected database after a session command such as SELECT.
fn database_after<N: Node>(client: &Client<N>, which: SessionCommand, args: &OwnedArgs) -> usize {
    if let Some(database) = client.with_connection(|_, connection| connection.session().database) {
        return database;
    }
    // The client has disconnected, but the remaining commands must still use the database it
    // selected.
    let chosen = (which == SessionCommand::Select).then(|| number::int32(&args.args()[1]).ok());
    let chosen = chosen.flatten().and_then(|database| usize::try_from(database).ok());
    let databases = client.worker.borrow().settings().databases;
    chosen.filter(|database| *database < databases).unwrap_or(client.database)
}

/// Runs one key command of a transaction that runs as a task and holds its locks, and returns the
/// encoded reply, or `None` if the command is long. Without the transaction's `permit`, the cluster
/// checks are repeated first.
fn run_on_keys<N: Node>(
    client: &Client<N>,
    unit: &Unit<N>,
    command: Command,
    handler: KeysHandler,
    permit: Option<Permit>,
) -> Option<Vec<u8>> {
    let context = client.context();
    let (mut reply, mut has_run) = (Vec::new(), true);
    let propagated = unit.with(|worker| {
        worker.server_mut().clock_mut().start_timing();
        let admitted = match permit {
            Some(permit) => Ok(permit.admit(command, handler, context)),
            None if command.spec.flags.contains(Flags::WRITE)
                && worker.shared().restrictions.has(restriction::MEMBER) =>
            {
                Err(Error::READ_ONLY)
            }
            None => worker.admit(command, handler, context, None),
        };
        match admitted {
            Ok(admitted) => has_run = worker.run_if_short(&admitted, &mut reply),
            Err(error) => {
                worker.server_mut().command_stats_mut().error(error.0.as_bytes());
                reply = client.reply(|reply| reply.error(&error));
            }
        }
        worker.take_propagated()
    });
    client.add_all_propagated(propagated);
    has_run.then_some(reply)
}

/// Runs a connection-level command, such as SELECT or PING, and returns its reply instead of
/// writing it to the connection's output. Without a connection, only a script gets a reply, because
/// its writes may depend on that.
pub fn run_session_command<N: Node>(
    client: &Client<N>,
    which: SessionCommand,
    command: &Command,
) -> Vec<u8> {
    let run = |worker: &mut Worker<N>, connection: &mut Connection<N>| {
        let output = std::mem::take(connection.output_mut());
        worker.server_mut().clock_mut().start_timing();
        worker.session_command_timed(client.index, connection, which, command);
        std::mem::replace(connection.output_mut(), output)
    };
    match client.with_connection(run) {
        Some(reply) => reply,
        None if client.caller.is_script => {
            let mut connection = Connection::detached();
            connection.session_mut().protocol = client.protocol;
            run(&mut client.worker.borrow_mut(), &mut connection)
        }
        None => Vec::new(),
    }
}

impl<N: Node> Worker<N> {
    /// Publishes the keyspace notifications of a finished transaction or script, as returned by
    /// [`Worker::collect_key_events`].
    pub(crate) fn publish_events(&mut self, events: Vec<KeyEvent>) {
        if !events.is_empty() {
            self.keyspace_mut().events.list = events;
            self.publish_key_events();
        }
    }

    /// Removes the watches of `watcher` in `stripes`, which must be locked. Returns true if no
    /// watched key has changed or expired.
    pub(crate) fn end_watch(&mut self, watcher: Watcher, stripes: &NumberSet, now: i64) -> bool {
        let (databases, hasher) = (&self.keyspace().databases, &self.keyspace().hasher);
        let is_clean = self.keyspace().followers.is_clean(watcher, stripes, |database, key| {
            let entry = databases[database].get(&hasher.key(key));
            entry.and_then(|entry| entry.expire_at()).is_some_and(|at| now > at)
        });
        self.keyspace().followers.unwatch(watcher, stripes);
        is_clean
    }

    /// Removes all of the connection's watched keys, as UNWATCH does.
    pub(crate) fn unwatch(&mut self, connection: &mut Connection<N>) {
        let stripes = watched_stripes(connection);
        connection.session_mut().watched.clear();
        self.keyspace().followers.unwatch(Watcher(connection.id()), &stripes);
    }
}
