//! EXEC: locks the transaction's keys, then runs its commands in order ([`execution`]).
//!
//! Most commands and scripts run at once. If they take long, or a command needs a task, the rest
//! runs as a [`Unit`]. A transaction with a command that concerns the whole node is a task from the
//! start, and locks all stripes.
//!
//! A change of the node's role or cluster waits for work that needs those locks, so the transaction
//! must unlock for it. No other client writes meanwhile. Such a command never runs between two
//! commands on data, which therefore stay atomic: it is postponed until after the last. A promotion
//! that follows only reads runs at once instead, and the transaction then starts again.

mod execution;

use execution::{Execution, Step, TimeSlice};
use ringfort_commands::table::{Command, Flags, Handler, Needs, NodeCommand, OwnedCommand};
use ringfort_core::keyspace::effects::Effects;
use ringfort_core::keyspace::extensions::LinkedKeys;
use ringfort_net::Ticks;
use ringfort_resp::error::Error;
use ringfort_server::access::changes_users;
use ringfort_server::holds::{self, Cause, FOREVER};
use ringfort_server::session::Transaction;
use ringfort_server::tasks::on_all_workers;
use ringfort_server::{ConnectionId, Flow, Role, Service, monitor};
use ringfort_store::number_set::NumberSet;

use crate::client::Client;
use crate::conflicts::INTERRUPTED;
use crate::execute::CommandContext;
use crate::locks::{TaskGuard, all_stripes, any_own_stripe, lock_all, stripes_of_keys};
use crate::node::Node;
use crate::unit::{Locks, Unit};
use crate::worker::{Connection, Worker};
use crate::{links, long_commands, node_commands, scripts};

/// Handles EXEC: runs the connection's queued transaction.
pub fn exec<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    command: &Command,
) -> Flow {
    let Some(transaction) = connection.session_mut().transaction.take() else {
        worker.server_mut().feed_monitors(connection, command);
        return worker.fail(connection, command, Error::EXEC_WITHOUT_MULTI);
    };
    if transaction.failed {
        worker.unwatch(connection);
        worker.server_mut().feed_monitors(connection, command);
        return worker.fail(connection, command, Error::EXEC_ABORT);
    }
    let retry = worker.take_retry();
    let contents = Contents::of(&transaction.queued);
    // The transaction is all-or-nothing, so check memory once, up front.
    let wants_memory = contents.flags.contains(Flags::DENYOOM);
    let may_write = |worker: &Worker<N>| {
        transaction.queued.iter().any(|queued| worker.may_write(&queued.get()))
    };
    let room = match wants_memory || contents.has_script {
        true => worker.make_room_if(connection.session().caller, may_write),
        false => Ok(()),
    };
    if let Err(error) = &room
        && transaction.queued.iter().any(|queued| worker.needs_memory(&queued.get()))
    {
        worker.unwatch(connection);
        worker.server_mut().feed_monitors(connection, command);
        return worker.reject(connection, command.spec, Error::exec_abort(&error.0));
    }
    let commands = transaction.queued.iter().map(OwnedCommand::get);
    if worker.is_clustered()
        && let Err(error) = worker.check_slots(commands.clone(), connection.session().caller)
    {
        worker.unwatch(connection);
        return worker.reject(connection, command.spec, error);
    }
    match worker.read_for_unit(index, commands.clone(), worker.context_of(connection)) {
        Ok(None) => {}
        Ok(Some(wait)) => {
            connection.session_mut().transaction = Some(transaction);
            return wait;
        }
        Err(error) => {
            worker.unwatch(connection);
            return worker.reject(connection, command.spec, Error::exec_abort(&error.0));
        }
    }
    let needs_node =
        contents.needs_node || contents.has_script && follows_hint(worker, commands.clone());
    let contents = Contents { is_out_of_memory: room.is_err(), needs_node, ..contents };
    let keys = || {
        let named = commands.clone().flat_map(|command| command.keys());
        named.chain(connection.session().watched.keys())
    };
    if contents.needs_node {
        return start_with_all(worker, index, connection, command, *transaction, contents);
    }
    let mut stripes = stripes_of_keys(keys());
    if stripes.is_empty() && contents.needs_stripe {
        stripes = any_own_stripe(worker.keyspace());
    }
    let Some(mut locked) = worker.lock_unit(&stripes, keys) else {
        connection.session_mut().transaction = Some(transaction);
        return worker.wait_as_unit(index, &stripes);
    };
    let mut linked = LinkedKeys::new();
    if contents.flags.contains(Flags::LINKED_KEYS) {
        let database = connection.session().database;
        commands.clone().for_each(|it| linked.append(&mut locked.linked_keys(&it, database, None)));
        let all = stripes.union(stripes_of_keys(links::names(&linked)));
        if !locked.admits_unit(&all) || locked.lock_linked(&linked).is_err() {
            drop(locked);
            connection.session_mut().transaction = Some(transaction);
            return worker.wait_as_unit(index, &all);
        }
    }
    // A transaction has no undo log, so its scripts cannot be rolled back.
    let exclusive = if contents.has_script { locked.try_exclusive() } else { None };
    if contents.has_script && exclusive.is_none() {
        drop(locked);
        if retry.is_starving {
            return start_with_all(worker, index, connection, command, *transaction, contents);
        }
        connection.session_mut().transaction = Some(transaction);
        return worker.wait_as_exclusive_unit(index, &stripes);
    }
    connection.invalidate_before_reply();
    // The transaction may become a task.
    connection.hold_invalidations();
    let mut execution = Execution::new(&locked, connection, command, *transaction, contents);
    execution.linked = linked;
    if let Err(error) = execution.begin(&mut locked, connection.session(), Ok(())) {
        drop(exclusive);
        return locked.reject(connection, command.spec, error);
    }
    execution.allow_inline_scripts();
    let started = locked.server().clock().timed_since();
    let mut effects = Effects::default();
    let slice = TimeSlice::new(started, 0);
    let step =
        locked.record(&mut effects, |worker| execution.run(worker, index, connection, slice));
    if step != Step::Done {
        let keys = execution.key_set(&locked);
        let locks = Locks::keep(locked, keys, command.spec.name);
        return spawn(worker, index, connection, command, started, async move |client| {
            *client.effects() = effects;
            finish(execution.unit_with(&client, locks, exclusive), execution, step).await
        });
    }
    if let Some(lines) = execution.monitor_lines(connection.session().database) {
        locked.server_mut().tell_monitors(&lines);
    }
    locked.commit_unit(effects, exclusive);
    drop(locked);
    worker.server_mut().clock_mut().time_since(started);
    worker.count_command(command, connection.id(), false);
    worker.deliver_to_subscriber(index, connection);
    Flow::Next
}

/// Returns whether one of a transaction's scripts is likely to need the whole node.
fn follows_hint<'c, N: Node>(
    worker: &mut Worker<N>,
    commands: impl Iterator<Item = Command<'c>>,
) -> bool {
    let hints = &mut worker.scripts_mut().hints;
    let mut scripts = commands.filter(|command| matches!(command.spec.handler, Handler::Script(_)));
    let Some(hinted) = scripts.find(|script| hints.needs_node(script)) else { return false };
    hints.count_call(&hinted);
    true
}

/// A summary of a transaction's commands, which decides its locks and checks.
#[derive(Clone, Copy, Default)]
struct Contents {
    /// The union of their flags.
    flags: Flags,
    has_script: bool,
    /// Whether one needs all stripes.
    needs_node: bool,
    /// Whether a holder of all stripes must wait for one, even if it has no keys.
    needs_stripe: bool,
    /// Whether the node has stayed over `maxmemory` after evicting for the transaction.
    is_out_of_memory: bool,
}

impl Contents {
    fn of(queue: &[OwnedCommand]) -> Contents {
        let mut contents = Contents::default();
        for command in queue {
            contents.flags |= command.spec.flags;
            contents.has_script |= matches!(command.spec.handler, Handler::Script(_));
            contents.needs_stripe |=
                matches!(command.spec.handler, Handler::Script(_) | Handler::Node(_));
            contents.needs_node |= command.get().needs() == Needs::WholeNode;
        }
        if contents.flags.contains(Flags::LINKED_KEYS) {
            contents.needs_node |= queue.iter().any(may_bring_links);
        }
        contents
    }

    fn writes(&self) -> bool {
        self.flags.contains(Flags::WRITE)
    }
}

/// Whether a later command of a transaction may find links that were unknown at its start. Any other
/// command links only keys that it names, or that those link to.
fn may_bring_links(command: &OwnedCommand) -> bool {
    matches!(command.spec.handler, Handler::Script(_))
        || matches!(command.spec.name, "select" | "restore" | "restore-asking")
}

/// Starts a task that locks all stripes and then runs the transaction.
#[cold]
fn start_with_all<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    exec: &Command,
    transaction: Transaction,
    contents: Contents,
) -> Flow {
    // Sentinels begin with REPLICAOF, which must not wait for running commands. The transaction
    // locks all stripes after it.
    let session = connection.session();
    let is_allowed = |command: Command| {
        let check = |user| worker.server().check_permissions(user, &command, session.database);
        session.restricted_user().is_none_or(|user| check(user).is_ok())
    };
    let needs_no_locks = session.watched.is_empty()
        && !transaction.queued.iter().any(|command| command.spec.uses_data())
        && transaction.queued.first().is_some_and(|first| {
            matches!(first.spec.handler, Handler::Node(NodeCommand::Replicaof))
                && is_allowed(first.get())
        });
    let stripes = if needs_no_locks { NumberSet::default() } else { all_stripes() };
    worker.note_collision(index, &stripes);
    let mut execution = Execution::new(worker, connection, exec, transaction, contents);
    spawn(worker, index, connection, exec, Ticks::now(), async move |mut client| {
        let may_write =
            |worker: &Worker<N>| execution.commands().any(|command| worker.may_write(&command));
        let locked = match client.enter_late_if(stripes, may_write).await {
            Ok(locked) => locked,
            Err(error) => {
                client.worker.borrow().end_watches(client.id, &execution.watched);
                return client.error(Error::exec_abort(&error.0));
            }
        };
        if !needs_no_locks {
            execution.renew_user(&mut client);
        }
        run_locked(client, execution, locked).await
    })
}

/// Runs the commands of a transaction from a primary or an AOF, which belong to no connection.
pub(crate) async fn apply<N: Node>(
    client: Client<N>,
    queue: Vec<OwnedCommand>,
    monitor_label: Option<Box<str>>,
) {
    let execution = Execution::without_connection(queue, client.id, monitor_label);
    let locked = lock_all(&client.worker).await;
    run_locked(client, execution, locked).await;
}

/// Runs `work` as the task of an EXEC that began at `started`, and counts that.
#[cold]
fn spawn<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    exec: &Command,
    started: Ticks,
    work: impl AsyncFnOnce(Client<N>) -> Vec<u8> + 'static,
) -> Flow {
    let exec = OwnedCommand::from(*exec);
    let has_opted = connection.session().has_opted();
    worker.stats_mut().transactions += 1;
    worker.start_unit(index, connection, move |client| async move {
        // ASKING and CLIENT CACHING last until the end of the transaction, but the dispatch of EXEC
        // has ended them.
        let set_flags = |is_asking, has_opted| {
            client.with_connection(|_, connection| {
                connection.session_mut().caller.asking = is_asking;
                connection.session_mut().set_opted(has_opted);
            });
        };
        set_flags(client.caller.asking, has_opted);
        let reply = work(client.clone()).await;
        set_flags(false, false);
        let mut worker = client.worker.borrow_mut();
        worker.server_mut().clock_mut().time_since(started);
        worker.count_command(&exec.get(), client.id, false);
        reply
    })
}

/// Runs a whole transaction, whose stripes are `locked`.
async fn run_locked<N: Node>(
    mut client: Client<N>,
    mut execution: Execution,
    locked: TaskGuard,
) -> Vec<u8> {
    client.hold_later_pushes();
    // Its linked keys have not been looked up, so it cannot narrow its locks to its keys.
    execution.contents.needs_node |= execution.contents.flags.contains(Flags::LINKED_KEYS);
    let mut unit = execution.unit_of(&client, locked);
    let role = client.check_role(execution.contents.writes());
    let begun = client.with_session(|worker, _, connection| {
        unit.enter(worker, |worker| execution.begin(worker, connection.session(), role))
    });
    if let Err(error) = begun {
        unit.commit();
        return client.error(error);
    }
    let step = execution.resume(&mut unit, TimeSlice::new(Ticks::now(), 0));
    finish(unit, execution, step).await
}

/// Why a transaction that has not written cannot continue.
enum Stop {
    /// It is interrupted, or one of its scripts needs the whole node.
    RolledBack,
    /// One of its scripts has been killed, so its later writes would be only a part of it.
    Killed,
}

/// Runs the rest of a transaction that has stopped with `step`, commits it, and returns its reply.
async fn finish<N: Node>(mut unit: Unit<N>, mut execution: Execution, mut step: Step) -> Vec<u8> {
    let handle = unit.client.worker.clone();
    let mut slice = TimeSlice::new(Ticks::now(), 0);
    execution.report_progress(&unit);
    while step != Step::Done {
        let must_unlock = step == Step::NeedsTask && must_unlock(&unit, execution.stopped_at());
        let is_replica = handle.borrow().keyspace().settings.is_replica;
        if must_unlock && is_replica && execution.starts_again_after_promotion(unit.progress()) {
            let command = execution.stopped_at().clone();
            (unit, _) = run_in_task(unit, &mut execution, command).await;
            execution.rewind(&mut unit.client);
        } else if step == Step::NeedsTask && !execution.postpone(must_unlock, is_replica) {
            let command = execution.stopped_at().clone();
            let answer;
            (unit, answer) = run_in_task(unit, &mut execution, command).await;
            match answer {
                Ok(answer) => {
                    execution.add_reply(&mut handle.borrow_mut(), unit.client.context(), answer)
                }
                Err(stop) => return Box::pin(abandon(unit, execution, stop)).await,
            }
        }
        if step == Step::TimeIsUp || slice.is_over(&handle.borrow()) {
            let earned_ns = unit.end_slice().await;
            slice = TimeSlice::new(Ticks::now(), earned_ns);
        }
        step = execution.resume(&mut unit, slice);
        execution.report_progress(&unit);
    }
    for (command, part) in execution.take_postponed() {
        let answer;
        (unit, answer) = run_in_task(unit, &mut execution, command).await;
        execution.set_postponed_reply(part, answer.ok().expect("only a script stops"));
    }
    let client = unit.client.clone();
    if let Some(lines) = execution.monitor_lines(client.database) {
        unit.narrow();
        let workers = handle.borrow().server().workers();
        monitor::feed_alone(&handle, 0..workers, &lines).await;
    }
    if execution.has_written() {
        client.note_write();
    }
    unit.commit();
    // A replica may have admitted the transaction and then become a candidate, so that ROLE has
    // passed stale data off as a primary's.
    if execution.commands().any(|command| command.spec.uses_data()) {
        client.doubt_if_unelected();
    }
    match client.uncommitted_error() {
        Some(error) => error,
        None => execution.into_reply(&client).await,
    }
}

/// Ends the attempt of a transaction, starts it again if possible, and returns its reply.
async fn abandon<N: Node>(unit: Unit<N>, mut execution: Execution, stop: Stop) -> Vec<u8> {
    let mut client = unit.client.clone();
    let error = match stop {
        Stop::Killed => Some(Error::new("ERR A script was killed before the first write")),
        Stop::RolledBack => unit.is_interrupted().then_some(INTERRUPTED),
    };
    unit.commit();
    execution.rewind(&mut client);
    if let Some(error) = error {
        return client.error(Error::exec_abort(&error.0));
    }
    execution.contents.needs_node = true;
    match client.enter_again(execution.commands()).await {
        Ok(locked) => {
            execution.renew_user(&mut client);
            run_locked(client, execution, locked).await
        }
        Err(error) => client.error(error),
    }
}

/// Whether `command` changes the node's role or its cluster, and so waits for work that needs
/// locks.
fn must_unlock<N: Node>(unit: &Unit<N>, command: &OwnedCommand) -> bool {
    let spec = command.spec;
    match spec.handler {
        Handler::Node(NodeCommand::Replicaof | NodeCommand::Failover) => true,
        // CLUSTER subcommands that come from the primary wait for nothing.
        Handler::Node(NodeCommand::Cluster) => {
            spec.flags.contains(Flags::ADMIN) && !spec.uses_data() && !unit.client.caller.is_primary
        }
        _ => false,
    }
}

/// Runs a command that [must unlock](must_unlock), and returns the next unit of the transaction.
async fn run_unlocked<N: Node>(
    unit: Unit<N>,
    execution: &mut Execution,
    which: NodeCommand,
    command: OwnedCommand,
) -> (Unit<N>, Vec<u8>) {
    let mut client = unit.client.clone();
    let handle = client.worker.clone();
    // A transaction that begins here has shown nothing yet, and may have to wait for long.
    let has_begun = !unit.stripes().is_empty();
    let progress = unit.progress();
    if has_begun {
        on_all_workers(&handle, |worker| holds::start(worker, Cause::Transaction, FOREVER)).await;
    }
    unit.commit();
    client.pinned = None;
    let answer = node_commands::run(client.clone(), which, command).await;
    let unit = execution.unit_of(&client, lock_all(&handle).await);
    unit.note_progress(progress);
    if has_begun {
        on_all_workers(&handle, |worker| holds::end(worker, Cause::Transaction)).await;
    }
    execution.begin_second_part(&handle.borrow(), client.caller);
    (unit, answer)
}

/// As in Redis, the transaction of a deleted user runs to its end before its connection closes.
fn is_user_deleted<N: Node>(client: &Client<N>) -> bool {
    let worker = client.worker.borrow();
    let users = &worker.server().settings().users;
    client.user.as_ref().is_some_and(|user| users.named(user.name()).is_none())
}

/// Runs a command of the transaction that needs a task, and returns its reply.
async fn run_in_task<N: Node>(
    mut unit: Unit<N>,
    execution: &mut Execution,
    command: OwnedCommand,
) -> (Unit<N>, Result<Vec<u8>, Stop>) {
    unit.client.now = execution.now;
    unit.client.pinned = execution.pinned.clone();
    let client = unit.client.clone();
    let answer = match command.spec.handler {
        Handler::Keys(_) => {
            let context = CommandContext { must_run: true, ..client.context() };
            long_commands::run_in_unit(&mut unit, command.get(), context, None).await
        }
        Handler::Script(which) => {
            let is_out_of_memory = execution.contents.is_out_of_memory;
            let ended = match execution.take_suspended_script() {
                Some(scripts) => scripts.finish(&mut unit, &command.get()).await,
                None => {
                    scripts::run_inside(&mut unit, which, &command.get(), is_out_of_memory).await
                }
            };
            let may_write = |command: Command| client.worker.borrow().may_write(&command);
            match ended {
                None => return (unit, Err(Stop::RolledBack)),
                Some(ended) if ended.is_killed && execution.remaining().any(may_write) => {
                    return (unit, Err(Stop::Killed));
                }
                Some(ended) => ended.reply,
            }
        }
        Handler::Node(which) if must_unlock(&unit, &command) => {
            let answer;
            (unit, answer) = run_unlocked(unit, execution, which, command).await;
            answer
        }
        Handler::Node(which) => {
            let answer = unit.run_node_command(client.clone(), which, command).await;
            // Another client's change of users or settings could fail the transaction halfway, so
            // it adopts only its own.
            if changes_users(which) && !is_user_deleted(&client) {
                execution.renew_user(&mut unit.client);
            } else if which == NodeCommand::ConfigSet {
                let worker = client.worker.borrow();
                execution.pinned = Some(worker.pin_state(client.caller, false));
                unit.client.renew_settings(&worker.keyspace().settings);
            }
            answer
        }
        Handler::Session(_) | Handler::Container => unreachable!("it needs no task"),
    };
    (unit, Ok(answer))
}
