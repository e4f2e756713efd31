//! EXEC: locks all stripes that the transaction needs, then runs its commands in order.
//!
//! Key and session commands run synchronously. If a command involves other workers or may take
//! long, the transaction becomes a task that locks all stripes.
//!
//! Permissions are checked again for each command. They may have changed since it was queued, even
//! through an earlier command of the same transaction.

use ringfort_core::clients::session::Transaction;
use ringfort_core::clients::watch::Watcher;
use ringfort_core::command_table::spec::KeysHandler;
use ringfort_core::command_table::{
    Command, Flags, Handler, NodeCommand, OwnedCommand, SessionCommand, Spec,
};
use ringfort_core::error::Error;
use ringfort_core::keyspace::notify::KeyEvent;
use ringfort_core::resp::Reply;
use ringfort_core::resp::args::OwnedArgs;
use ringfort_core::slot::slot_of;
use ringfort_core::store::number_set::NumberSet;
use ringfort_core::text::number;
use ringfort_net::Ticks;
use ringfort_server::access::{Context, Sender};
use ringfort_server::{Flow, Role, monitor};

use crate::data::admission::Permit;
use crate::data::claims::{StripeGuard, all_blocks, claim_all};
use crate::data::client::Client;
use crate::data::core::{Connection, Core};
use crate::data::{commands, execute, scripts};

/// Handles EXEC: runs the connection's queued transaction.
pub fn exec(core: &mut Core, index: u32, connection: &mut Connection, command: &Command) -> Flow {
    let spec = command.spec;
    let Some(transaction) = connection.session.transaction.take() else {
        core.server.feed_monitors(connection, command);
        return core.fail(connection, command, Error::EXEC_WITHOUT_MULTI);
    };
    if transaction.failed {
        core.unwatch(connection);
        core.server.feed_monitors(connection, command);
        return core.fail(connection, command, Error::EXEC_ABORT);
    }
    // The transaction is all-or-nothing, so check memory once, up front.
    let wants_memory = transaction.queued.iter().any(|it| it.spec.flags.has(Flags::DENYOOM));
    let has_script =
        transaction.queued.iter().any(|it| matches!(it.spec.handler, Handler::Script(_)));
    let room = match wants_memory || has_script {
        true => core.make_room_for(connection.session.caller),
        false => Ok(()),
    };
    if wants_memory && let Err(error) = &room {
        core.unwatch(connection);
        core.server.feed_monitors(connection, command);
        let text = format!("EXECABORT Transaction discarded because of: {}", error.0);
        return core.reject(connection, spec, Error::text(text));
    }
    if core.cluster.is_some()
        && let Err(error) = core.check_slots(commands_of(&transaction), connection.session.caller)
    {
        core.unwatch(connection);
        return core.reject(connection, spec, error);
    }
    let is_task = |spec: &Spec| matches!(spec.handler, Handler::Node(_) | Handler::Script(_));
    if transaction.queued.iter().any(|it| is_task(it.spec)) {
        return start(core, index, connection, command, transaction, room.is_err());
    }
    let watched = watched_blocks(connection);
    let mut blocks = watched;
    for queued in commands_of(&transaction) {
        if matches!(queued.spec.handler, Handler::Keys(_)) {
            blocks = blocks.union(core.blocks_of(&queued));
        }
    }
    if !core.claim(&blocks) {
        connection.session.transaction = Some(transaction);
        return core.wait_for_blocks(index, &blocks);
    }
    connection.invalidate_before_reply();
    let (database, caller) = (connection.session.database, connection.session.caller);
    let permit = match core.admit_all(commands_of(&transaction), database, caller) {
        Ok(permit) => permit,
        Err(error) => {
            core.unwatch(connection);
            core.end_unit();
            return core.reject(connection, spec, error);
        }
    };
    core.server.start_timing();
    let started = core.server.timed_until;
    connection.wrote = true;
    connection.acknowledges_writes |= writes(&transaction.queued);
    core.run_whole(|core| run(core, index, connection, transaction.queued, permit, &watched));
    core.end_unit();
    core.server.timed_until = started;
    core.count_command(command, connection.id, false);
    core.server.feed_monitors(connection, command);
    Flow::Next
}

fn commands_of(transaction: &Transaction) -> impl Iterator<Item = Command<'_>> + Clone {
    transaction.queued.iter().map(OwnedCommand::get)
}

fn writes(queue: &[OwnedCommand]) -> bool {
    queue.iter().any(|it| it.spec.flags.has(Flags::WRITE))
}

/// Returns the stripes of the keys that a connection watches.
fn watched_blocks(connection: &Connection) -> NumberSet {
    connection.session.watched.keys().map(|key| slot_of(key).block()).collect()
}

/// Runs a transaction synchronously. Its stripes must be locked.
fn run(
    core: &mut Core,
    index: u32,
    connection: &mut Connection,
    queue: Vec<OwnedCommand>,
    permit: Permit,
    watched: &NumberSet,
) {
    connection.session.watched.clear();
    let protocol = connection.session.protocol;
    let now = core.server.now.wall_ms;
    if !watched.is_empty() && !core.end_watch(Watcher(connection.id), watched, now) {
        Reply::new(connection.reply_buffer(), protocol).null_array();
        return;
    }
    let mut limit =
        ReplyLimit::new(core.server.reply_bytes_max(connection), connection.reply_buffer());
    Reply::new(connection.reply_buffer(), protocol).array(queue.len());
    for command in &queue {
        let command = command.get();
        if let Err(error) = core.server.enforce_rights(connection, &command, Context::Exec) {
            core.server.command_stats.error(error.0.as_bytes());
            Reply::new(connection.reply_buffer(), protocol).error(&error);
            continue;
        }
        match command.spec.handler {
            Handler::Keys(handler) => {
                let context = execute::Context { now, ..core.context_of(connection) };
                let admitted = permit.admit(command, handler, context);
                core.run_admitted(&admitted, connection.reply_buffer());
            }
            Handler::Session(which) => {
                core.session_command_timed(index, connection, which, &command);
            }
            Handler::Node(_) | Handler::Script(_) | Handler::Container => {
                unreachable!("checked by the caller")
            }
        }
        limit.enforce(core, core.context_of(connection), connection.reply_buffer());
        core.server.feed_monitors(connection, &command);
    }
}

/// Applies the output limit to the reply of EXEC as a whole. When the reply exceeds it, the
/// transaction still runs to its end, but the reply is discarded and the client is disconnected.
struct ReplyLimit {
    /// The offset of the reply in its buffer.
    start: usize,
    bytes_max: usize,
    is_exceeded: bool,
}

impl ReplyLimit {
    fn new(bytes_max: usize, buffer: &[u8]) -> ReplyLimit {
        ReplyLimit { start: buffer.len(), bytes_max, is_exceeded: false }
    }

    /// Discards the reply and disconnects the client once the limit is exceeded. Call this after
    /// each command's reply.
    fn enforce(&mut self, core: &mut Core, context: execute::Context, buffer: &mut Vec<u8>) {
        if !self.is_exceeded && buffer.len().saturating_sub(self.start) > self.bytes_max {
            self.is_exceeded = true;
            core.close_on_output_limit(context);
        }
        if self.is_exceeded {
            buffer.truncate(self.start);
        }
    }
}

/// Starts a task for a transaction whose commands may take long or involve other workers.
fn start(
    core: &mut Core,
    index: u32,
    connection: &mut Connection,
    exec: &Command,
    transaction: Transaction,
    out_of_memory: bool,
) -> Flow {
    let watched = watched_blocks(connection);
    connection.wrote = true;
    connection.acknowledges_writes |= writes(&transaction.queued);
    connection.session.watched.clear();
    // Messages that the transaction publishes to its own client follow its reply.
    connection.hold_pushes();
    let exec = OwnedCommand::from(*exec);
    let label = core.server.monitor_label(connection);
    let feed = MonitorFeed { label, lines: Vec::new(), exec: exec.clone() };
    core.stats.transactions += 1;
    core.start_task(index, connection, move |client| async move {
        let (core, id, started) = (client.core.clone(), client.id, Ticks::now());
        let queue = transaction.queued;
        let may_write = |core: &Core| queue.iter().any(|it| core.may_write(&it.get()));
        let reply = match client.enter_late_if(all_blocks(), may_write).await {
            Ok(claimed) => {
                run_task(client.clone(), queue, claimed, watched, feed, out_of_memory).await
            }
            Err(error) => {
                core.borrow().shard.followers.unwatch(Watcher(id), &watched);
                client.error(Error::text(format!(
                    "EXECABORT Transaction discarded because of: {}",
                    error.0
                )))
            }
        };
        let mut core = core.borrow_mut();
        core.server.timed_until = started;
        core.count_command(&exec.get(), id, false);
        reply
    })
}

/// The MONITOR output of a transaction, in command order.
struct MonitorFeed {
    /// The client's label in MONITOR lines. `None` if there were no monitors when the transaction
    /// began.
    label: Option<Box<str>>,
    lines: Vec<u8>,
    exec: OwnedCommand,
}

impl MonitorFeed {
    fn add(&mut self, database: usize, command: &Command) {
        if let Some(label) = &self.label {
            monitor::write_line(&mut self.lines, database, label, command);
        }
    }

    /// Appends EXEC itself and sends the lines to the monitors. Call this before unlocking the
    /// stripes.
    async fn tell(mut self, client: &Client) {
        if let Some(label) = &self.label {
            monitor::write_line(&mut self.lines, client.database, label, &self.exec.get());
            let cores = client.core.borrow().server.cores;
            monitor::feed_alone(&client.core, 0..cores, &self.lines).await;
        }
    }
}

async fn run_task(
    mut client: Client,
    queue: Vec<OwnedCommand>,
    mut claimed: StripeGuard,
    watched: NumberSet,
    mut feed: MonitorFeed,
    out_of_memory: bool,
) -> Vec<u8> {
    let core = client.core.clone();
    client.inside = true;
    client.effects = Default::default();
    // Other commands ran while the transaction waited, and its time must not be earlier than
    // theirs.
    client.now = core.borrow().server.now.wall_ms;
    client.renew_user();
    client.hold_invalidations();
    let (watcher, now) = (Watcher(client.id), client.now);
    if !claimed.with(&core, |core| core.end_watch(watcher, &watched, now)) {
        feed.tell(&client).await;
        claimed.release(&core);
        return client.reply(|reply| reply.null_array());
    }
    let commands = || queue.iter().map(OwnedCommand::get);
    let (database, caller) = (client.database, client.caller);
    let admitted = client
        .check_role(writes(&queue))
        .and_then(|()| claimed.with(&core, |core| core.admit_all(commands(), database, caller)));
    let mut permit = match admitted {
        Ok(permit) => Some(permit),
        Err(error) => {
            claimed.release(&core);
            return client.error(error);
        }
    };
    // A client that has disconnected needs no reply.
    let bytes_max = client.with_connection(|core, it| core.server.reply_bytes_max(it));
    let mut limit = ReplyLimit::new(bytes_max.unwrap_or(0), &[]);
    let mut reply = client.reply(|reply| reply.array(queue.len()));
    for command in queue {
        if let Err(error) = enforce_rights(&client, &command.get()) {
            reply.extend(client.error(error));
            continue;
        }
        let spec = command.spec;
        if !matches!(command.spec.handler, Handler::Session(_)) {
            feed.add(client.database, &command.get());
        }
        let answer = match command.spec.handler {
            Handler::Keys(handler) => {
                run_on_keys(&client, &claimed, command.get(), handler, permit)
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
                claimed.release_with(&core, &mut client.effects.borrow_mut());
                client.inside = false;
                let answer = run_for_node(&client, which, command).await;
                client.inside = true;
                claimed = claim_all(&core).await;
                // The slots may belong to another node by now.
                permit = None;
                client.now = core.borrow().server.now.wall_ms;
                answer
            }
            Handler::Node(which) => run_for_node(&client, which, command).await,
            Handler::Script(which) => {
                scripts::run_inside(&client, &claimed, which, &command.get(), out_of_memory).await
            }
            Handler::Container => unreachable!("a container command is never queued"),
        };
        reply.extend_from_slice(&answer);
        limit.enforce(&mut core.borrow_mut(), client.context(), &mut reply);
        // Reload the user only after such a command: concurrent ACL changes must not abort the
        // transaction halfway.
        if may_change_rights(spec) {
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
    feed.tell(&client).await;
    claimed.release_with(&core, &mut client.effects.borrow_mut());
    reply
}

fn enforce_rights(client: &Client, command: &Command) -> Result<(), Error> {
    let Some(user) = client.restricted_user() else { return Ok(()) };
    let server = &mut client.core.borrow_mut().server;
    server.enforce(Sender::Client(client.id), user, command, client.database, Context::Exec)
}

/// Applies the session's current tracking state to the rest of the transaction. CLIENT CACHING
/// expires with the transaction.
fn renew_tracking(client: &mut Client) {
    let of_session = client.with_connection(|_, connection| {
        let caller = connection.session.caller;
        connection.session.set_opted(false);
        (caller.tracker, caller.caches)
    });
    (client.caller.tracker, client.caller.caches) = of_session.unwrap_or_default();
}

fn may_change_rights(spec: &Spec) -> bool {
    match spec.handler {
        Handler::Session(which) => matches!(which, SessionCommand::Auth | SessionCommand::Hello),
        Handler::Node(which) => crate::acl::changes_users(which),
        Handler::Keys(_) | Handler::Script(_) | Handler::Container => false,
    }
}

/// Runs a node command inside a transaction or script and returns its encoded reply.
pub async fn run_for_node(client: &Client, which: NodeCommand, command: OwnedCommand) -> Vec<u8> {
    commands::run(client.clone(), which, command).await
}

/// Returns the client's selected database after a session command such as SELECT.
fn database_after(client: &Client, which: SessionCommand, args: &OwnedArgs) -> usize {
    if let Some(database) = client.with_connection(|_, connection| connection.session.database) {
        return database;
    }
    // The client has disconnected, but the remaining commands must still use the database it
    // selected.
    let chosen = (which == SessionCommand::Select).then(|| number::int32(&args.args()[1]).ok());
    let chosen = chosen.flatten().and_then(|database| usize::try_from(database).ok());
    let databases = client.core.borrow().settings.databases;
    chosen.filter(|database| *database < databases).unwrap_or(client.database)
}

/// Runs a key command inside a task that holds its locks, and returns the reply. `permit` is the
/// transaction's permit, if still valid.
fn run_on_keys(
    client: &Client,
    claimed: &StripeGuard,
    command: Command,
    handler: KeysHandler,
    permit: Option<Permit>,
) -> Vec<u8> {
    let context = client.context();
    let mut reply = Vec::new();
    let effects = claimed.with(&client.core, |core| {
        core.server.start_timing();
        let admitted = match permit {
            Some(permit) => Ok(permit.admit(command, handler, context)),
            None => core.admit(command, handler, context, None),
        };
        match admitted {
            Ok(admitted) => core.run_admitted(&admitted, &mut reply),
            Err(error) => reply = client.error(error),
        }
        core.take_effects()
    });
    client.add_effects(effects);
    reply
}

/// Runs a session command and returns its reply instead of writing it to the connection's output.
pub fn run_session_command(client: &Client, which: SessionCommand, command: &Command) -> Vec<u8> {
    client
        .with_connection(|core, connection| {
            let output = std::mem::take(&mut connection.output);
            core.server.start_timing();
            core.session_command_timed(client.index, connection, which, command);
            std::mem::replace(&mut connection.output, output)
        })
        .unwrap_or_default()
}

impl Core {
    /// Runs a transaction whose stripes are locked. Its writes are logged atomically, and its
    /// keyspace events are published afterwards.
    fn run_whole(&mut self, run: impl FnOnce(&mut Core)) {
        self.publish_effects();
        // Otherwise a message to another worker would log the first half of the transaction.
        self.is_inside = true;
        let events = self.collect_key_events(run);
        self.is_inside = false;
        let mut effects = self.take_effects();
        self.publish_transaction(&mut effects);
        self.publish_events(events);
    }

    /// Publishes the events returned by [`Core::collect_key_events`].
    pub fn publish_events(&mut self, events: Vec<KeyEvent>) {
        if !events.is_empty() {
            self.shard.events.list = events;
            self.publish_key_events();
        }
    }

    /// Removes the watches of `watcher` in `blocks`, which must be locked. Returns true if no
    /// watched key has changed or expired.
    pub fn end_watch(&mut self, watcher: Watcher, blocks: &NumberSet, now: i64) -> bool {
        let (databases, hasher) = (&self.shard.databases, &self.shard.hasher);
        let is_clean = self.shard.followers.is_clean(watcher, blocks, |database, key| {
            let entry = databases[database].get(&hasher.key(key));
            entry.and_then(|entry| entry.expire_at()).is_some_and(|at| now > at)
        });
        self.shard.followers.unwatch(watcher, blocks);
        is_clean
    }

    /// Removes all of the connection's watches.
    pub fn unwatch(&mut self, connection: &mut Connection) {
        let blocks = watched_blocks(connection);
        connection.session.watched.clear();
        self.shard.followers.unwatch(Watcher(connection.id), &blocks);
    }
}
