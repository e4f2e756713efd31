//! Runs EVAL, EVALSHA and FCALL: locks what a script needs and drives it to completion.
//!
//! 1. A script runs on the worker that received it, with its declared keys locked ([`start`]). It
//!    locks other keys as it uses them.
//! 2. If it needs a key that it cannot lock now, it is rolled back ([`undo`](super::undo)), waits
//!    for that key and starts again. If it needs the whole node, or keeps failing, it starts again
//!    with all stripes locked, and its next calls begin that way ([`hints`](super::hints)).
//! 3. A script that runs for longer than a time slice becomes a task ([`Unit`]). It yields after
//!    each slice, so that its worker can serve other connections.
//! 4. That task also runs the commands that are long, involve other workers or need the client's
//!    connection, while the script is suspended.

use ringfort_commands::table::{
    Command, Handler, NodeCommand, OwnedCommand, ScriptCommand, SearchCommand, SessionCommand,
};
use ringfort_core::keyspace::effects::Effects;
use ringfort_net::Ticks;
use ringfort_resp::Reply;
use ringfort_resp::error::Error;
use ringfort_server::WaitCause;
use ringfort_server::conditions::until;
use ringfort_server::{ConnectionId, Flow, Role, Service};
use ringfort_store::number_set::NumberSet;

use super::hints::Hint;
use super::host::{Asked, DeferredCommand, Restart, SLICE_NS};
use super::reports::ReportCounts;
use super::time_slices::{Request, ScriptRun, SliceOutcome};
use super::undo::Undo;
use crate::client::Client;
use crate::conflicts::{INTERRUPTED, Progress};
use crate::execute::CommandContext;
use crate::locks::{Locked, TaskGuard, all_stripes, any_own_stripe};
use crate::long_commands::run_in_unit;
use crate::node::Node;
use crate::unit::{Locks, Unit};
use crate::worker::{Connection, Worker};

/// The state that carries over from one attempt to run a script to the next.
#[derive(Clone, Copy)]
struct Attempt {
    which: ScriptCommand,
    /// Whether the node stayed over `maxmemory` after evicting for the script.
    out_of_memory: bool,
    /// The monitor lines and statistics of earlier attempts, which must not be reported twice.
    published: ReportCounts,
}

impl Attempt {
    fn new(which: ScriptCommand, out_of_memory: bool) -> Attempt {
        Attempt { which, out_of_memory, published: ReportCounts::default() }
    }
}

/// The end of an attempt that has left no writes, with the reports that it has published.
pub(super) struct RolledBack(ReportCounts);

/// The end of a script that need not start again.
pub struct Ended {
    pub reply: Vec<u8>,
    pub is_killed: bool,
}

impl<N: Node> Worker<N> {
    /// Returns the stripes that a script locks initially: those of its declared keys, and at least
    /// one, so that whoever locks all stripes waits for it.
    fn stripes_of_script(&self, command: &Command) -> NumberSet {
        match self.stripes_of(command) {
            stripes if !stripes.is_empty() => stripes,
            _ => any_own_stripe(self.keyspace()),
        }
    }

    /// Counts a script that fails before it begins, in a transaction or task.
    pub(super) fn count_refused_script(
        &mut self,
        command: &Command,
        context: CommandContext,
        error: &Error,
    ) {
        if context.caller.is_primary {
            self.note_primary_error(command.spec, error);
        }
        self.count_command(command, context.client, true);
    }
}

/// Runs a connection's EVAL, EVALSHA or FCALL command. It continues as a task if it outlasts one
/// time slice or must start again with all stripes locked.
pub fn start<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    which: ScriptCommand,
    command: &Command,
) -> Flow {
    if let Err(error) = worker.check_slots(std::iter::once(*command), connection.session().caller) {
        return worker.reject(connection, command.spec, error);
    }
    match worker.read_for_unit(index, std::iter::once(*command), worker.context_of(connection)) {
        Ok(None) => {}
        Ok(Some(wait)) => return wait,
        Err(error) => return worker.reject(connection, command.spec, error),
    }
    let retry = worker.take_retry();
    let caller = connection.session().caller;
    let out_of_memory = worker.make_room_if(caller, |worker| worker.may_write(command)).is_err();
    let mut attempt = Attempt::new(which, out_of_memory);
    // On a single worker, locking all stripes costs nothing and spares the script its undo log.
    let hint = worker.scripts().hints.get(command);
    let is_hinted = hint == Some(Hint::WholeNode);
    let is_exclusive = is_hinted || worker.keyspace().lock_set().has_everything();
    if !is_exclusive && worker.scripts().is_full() {
        // All interpreters are in use. Locking all stripes waits for the suspended scripts.
        worker.server_mut().feed_monitors(connection, command);
        return restart_in_task(worker, index, connection, command, attempt);
    }
    let stripes = if is_exclusive { all_stripes() } else { worker.stripes_of_script(command) };
    let Some(mut locked) = (match is_exclusive {
        true => worker.lock(&stripes),
        false => worker.lock_unit(&stripes, || command.keys()),
    }) else {
        return worker.wait_as_unit(index, &stripes);
    };
    connection.invalidate_before_reply();
    let request = Request {
        which,
        command: *command,
        context: locked.context_of(connection),
        user: connection.session().restricted_user(),
        pinned: None,
        is_exclusive,
        wants_exclusive: retry.needs_exclusive,
        out_of_memory,
    };
    let begun = locked.begin_script(&request);
    if matches!(begun, Ok(None)) && !retry.is_starving {
        drop(locked);
        return worker.wait_as_exclusive_unit(index, &stripes);
    }
    // The script may become a task.
    connection.hold_invalidations();
    locked.server_mut().feed_monitors(connection, command);
    let mut run = match begun {
        Ok(Some(run)) => run,
        Ok(None) => return restart_in_task(&mut locked, index, connection, command, attempt),
        Err(error) => return locked.fail(connection, command, error),
    };

    if let Some(hint) = hint {
        follow_hint(&mut locked, &mut run, command, hint);
    }

    let mut effects = Effects::default();
    let outcome = locked.record(&mut effects, |worker| worker.step(&mut run, command, None));
    if !is_exclusive {
        review_undo(&mut locked, &run, command, &outcome);
    }
    if run.progress.was_denied {
        locked.server().complete_acl_log_entries(connection);
    }
    match outcome {
        SliceOutcome::Ended(outcome) => {
            locked.count_script(&run, command, &outcome);
            let has_written = run.progress.has_written || !effects.propagated.is_empty();
            connection.note_writes(false, has_written);
            commit_script(locked, run, effects);
            connection.reply_buffer().extend_from_slice(&outcome.reply);
            worker.deliver_to_subscriber(index, connection);
            Flow::Next
        }
        SliceOutcome::Restart(restart) => {
            attempt.published = run.progress.reports.published();
            commit_script(locked, run, effects);
            // A connection that waits repeats its command, which would show it to monitors again.
            let may_wait = attempt.published.is_empty()
                && !worker.server().has_monitors()
                && !retry.is_starving;
            match restart {
                Restart::Keys(more) if may_wait => worker.wait_as_unit(index, &stripes.union(more)),
                Restart::Exclusive if may_wait => worker.wait_as_exclusive_unit(index, &stripes),
                _ => restart_in_task(worker, index, connection, command, attempt),
            }
        }
        SliceOutcome::Yielded => {
            attempt.published = run.progress.reports.published();
            let locks = match is_hinted {
                true => Locks::Stripes(TaskGuard::park(locked, all_stripes()), None),
                false => keep_locks(locked, &mut run, command, is_exclusive),
            };
            let command = OwnedCommand::from(*command);
            worker.start_unit(index, connection, move |client| {
                *client.effects() = effects;
                continue_in_task(client, locks, run, command, attempt)
            })
        }
    }
}

fn follow_hint<N: Node>(
    worker: &mut Worker<N>,
    run: &mut ScriptRun,
    command: &Command,
    hint: Hint,
) {
    worker.scripts_mut().hints.count_call(command);
    let progress = &mut run.progress;
    match hint {
        Hint::WholeNode => {
            worker.count_node_lock(command.spec.name);
            progress.other_keys = None;
        }
        // An undo log costs less than spinning for the lock.
        Hint::NoUndo if worker.keyspace().lock_set().is_exclusive_held() => {}
        Hint::NoUndo if progress.undo.is_none() || progress.uses_copied_library => {}
        Hint::NoUndo => {
            progress.exclusive = worker.try_exclusive();
            progress.undo.take_if(|_| progress.exclusive.is_some());
        }
    }
}

/// Decides from a script's first time slice whether its next calls try to do without an undo log.
#[inline]
fn review_undo<N: Node>(
    worker: &mut Worker<N>,
    run: &ScriptRun,
    command: &Command,
    outcome: &SliceOutcome,
) {
    let hints = &mut worker.scripts_mut().hints;
    if !matches!(outcome, SliceOutcome::Ended(_)) || !run.stays_within_keys() {
        hints.remove(command, Hint::NoUndo);
    } else if run.progress.undo.as_ref().is_some_and(Undo::is_costly) {
        hints.add(command, Hint::NoUndo);
    }
}

/// Commits and unlocks for a script that has ended or was rolled back in its first time slice.
#[inline]
fn commit_script<N: Node>(mut locked: Locked<N>, mut run: ScriptRun, effects: Effects) {
    let exclusive = run.progress.exclusive.take();
    locked.finish_script(run);
    locked.commit_unit(effects, exclusive);
}

/// Returns the locks that a script keeps while it is suspended.
fn keep_locks<N: Node>(
    locked: Locked<N>,
    run: &mut ScriptRun,
    command: &Command,
    has_all_stripes: bool,
) -> Locks {
    if has_all_stripes && !run.stays_within_keys() {
        run.progress.other_keys = None;
    } else if has_all_stripes && !run.allow_restart() {
        run.progress.exclusive = Some(locked.exclusive_with_all_stripes());
    }
    let keys = run.progress.other_keys.as_mut().map(|other_keys| {
        let mut keys = locked.key_set(command.keys());
        keys.extend(other_keys.drain(..));
        keys
    });
    Locks::keep(locked, keys, command.spec.name)
}

/// Runs the rest of a script that has yielded after its first time slice, and returns its reply.
async fn continue_in_task<N: Node>(
    client: Client<N>,
    locks: Locks,
    run: ScriptRun,
    command: OwnedCommand,
    mut attempt: Attempt,
) -> Vec<u8> {
    let mut unit = Unit::new(&client, locks, Progress::Repeatable);
    let ended = finish(&mut unit, run, &command.get(), SliceOutcome::Yielded).await;
    match end_attempt(unit, ended, &command.get(), &mut attempt) {
        Some(reply) => reply,
        None => run_again(client, command, attempt).await,
    }
}

/// Starts a task that locks all stripes, and runs the script from its beginning.
#[cold]
fn restart_in_task<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    command: &Command,
    attempt: Attempt,
) -> Flow {
    let command = OwnedCommand::from(*command);
    worker.start_unit(index, connection, |client| run_again(client, command, attempt))
}

/// Ends the unit of a script, and returns its reply, or `None` if it must start again.
fn end_attempt<N: Node>(
    unit: Unit<N>,
    ended: Result<Ended, RolledBack>,
    command: &Command,
    attempt: &mut Attempt,
) -> Option<Vec<u8>> {
    let client = unit.client.clone();
    match ended {
        Ok(ended) => {
            unit.commit();
            Some(client.uncommitted_error().unwrap_or(ended.reply))
        }
        Err(RolledBack(published)) => {
            attempt.published = published;
            let is_interrupted = unit.is_interrupted();
            unit.commit();
            if !is_interrupted {
                return None;
            }
            let worker = &client.worker;
            worker.borrow_mut().server_mut().clock_mut().start_timing();
            worker.borrow_mut().count_command(command, client.id, true);
            Some(client.error(INTERRUPTED))
        }
    }
}

/// Runs a script again with all stripes locked, and returns its reply.
async fn run_again<N: Node>(
    mut client: Client<N>,
    command: OwnedCommand,
    mut attempt: Attempt,
) -> Vec<u8> {
    let command = &command.get();
    client.worker.borrow_mut().stats_mut().transactions += 1;
    // A script that has only waited too long for its locks may still narrow them.
    let mut needs_node = client.worker.borrow().scripts().hints.needs_node(command);
    loop {
        let locked = match client.enter_again(std::iter::once(*command)).await {
            Ok(locked) => locked,
            Err(error) => return client.error(error),
        };
        // Other commands ran while the script waited, and its time must not be earlier than theirs.
        let now = client.worker.borrow().server().now().wall_ms;
        client.now = now;
        client.renew_user();
        client.hold_later_pushes();
        let keys = (!needs_node).then(|| client.worker.borrow().key_set(command.keys()));
        let mut unit = Unit::new(&client, Locks::Stripes(locked, keys), Progress::Repeatable);
        unit.keep_exclusive(Some(client.worker.borrow().exclusive_with_all_stripes()));
        let ended = run_in_task(&mut unit, command, attempt).await;
        if let Some(reply) = end_attempt(unit, ended, command, &mut attempt) {
            return reply;
        }
        needs_node = true;
    }
}

/// Runs a script inside a transaction. Returns `None` if the transaction is interrupted, or must
/// start again with all stripes. `out_of_memory` says whether the node stayed over `maxmemory`
/// after evicting.
pub async fn run_inside<N: Node>(
    unit: &mut Unit<N>,
    which: ScriptCommand,
    command: &Command<'_>,
    out_of_memory: bool,
) -> Option<Ended> {
    let attempt = Attempt::new(which, out_of_memory);
    run_in_task(unit, command, attempt).await.ok()
}

async fn run_in_task<N: Node>(
    unit: &mut Unit<N>,
    command: &Command<'_>,
    Attempt { which, out_of_memory, published }: Attempt,
) -> Result<Ended, RolledBack> {
    let client = &unit.client;
    let request = Request {
        which,
        command: *command,
        context: client.context(),
        user: client.restricted_user(),
        pinned: client.pinned.as_ref(),
        is_exclusive: true,
        wants_exclusive: false,
        out_of_memory,
    };
    // The wait for the locks is not part of a refused script's duration.
    client.worker.borrow_mut().server_mut().clock_mut().start_timing();
    let mut run = match unit.with(|worker| worker.begin_script(&request)) {
        Ok(run) => run.expect("the unit is exclusive"),
        Err(error) => {
            client.worker.borrow_mut().count_refused_script(command, client.context(), &error);
            return Ok(Ended { reply: client.error(error), is_killed: false });
        }
    };
    run.progress.reports.skip(published);
    run.progress.done = run.progress.done.max(unit.progress());
    let outcome = step(unit, &mut run, command);
    finish(unit, run, command, outcome).await
}

/// Runs one time slice of a script in `unit`.
fn step<N: Node>(unit: &mut Unit<N>, run: &mut ScriptRun, command: &Command) -> SliceOutcome {
    let progress = &mut run.progress;
    if unit.is_interrupted() {
        progress.restart = Some(Restart::AllStripes);
    }
    progress.first_stripes = unit.first_stripes();
    let worker = &unit.client.worker;
    let outcome =
        unit.record(&mut worker.borrow_mut(), |worker, keys| worker.step(run, command, keys));
    if !run.stays_within_keys() {
        // The script would soon need all stripes again, so the unit keeps those that it holds.
        run.progress.other_keys = None;
        unit.keep_stripes();
    }
    outcome
}

/// Tells `unit` what its script has done.
fn report<N: Node>(unit: &Unit<N>, run: &mut ScriptRun) {
    unit.keep_exclusive(run.progress.exclusive.take());
    unit.note_progress(run.progress.done);
}

/// Registers a script that is about to wait, with the stripes that its unit holds.
fn announce<N: Node>(unit: &Unit<N>, run: &mut ScriptRun, command: &Command) {
    let stripes = unit.stripes();
    unit.client.worker.borrow_mut().announce(run, &command.args, stripes, unit.take_waited_ns());
}

/// Gets all stripes for a script without an undo log. Its clock is frozen, so a wait for another
/// suspended unit would shorten its TTLs. A unit that has only read therefore starts again instead.
async fn widen<N: Node>(unit: &Unit<N>, run: &mut ScriptRun) {
    let must_wait = unit.client.worker.borrow().keyspace().lock_set().key_lock_count() > 1;
    if must_wait && unit.progress() == Progress::Repeatable {
        run.progress.restart = Some(Restart::AllStripes);
    } else {
        unit.widen().await;
    }
}

/// Runs the rest of a script whose last time slice has ended with `outcome`.
pub(super) async fn finish<N: Node>(
    unit: &mut Unit<N>,
    mut run: ScriptRun,
    command: &Command<'_>,
    mut outcome: SliceOutcome,
) -> Result<Ended, RolledBack> {
    let worker = unit.client.worker.clone();
    let mut iteration_began = Ticks::now();
    report(unit, &mut run);
    while matches!(outcome, SliceOutcome::Yielded) {
        let asked = run.progress.asked.take();
        let is_slice_over = asked.is_none();
        match asked {
            None => {}
            Some(Asked::AllStripes) => widen(unit, &mut run).await,
            Some(Asked::SendMessages) => {
                unit.send_effects_early();
                let has_room = |worker: &mut Worker<N>| !worker.is_publishing_backlogged();
                unit.wait_for(WaitCause::Throttle, until(&worker, has_room)).await;
            }
            Some(Asked::Command(asked)) => {
                if matches!(asked.command.spec.handler, Handler::Keys(_)) {
                    unit.narrow();
                    announce(unit, &mut run, command);
                } else if is_query(asked.command.spec.handler) {
                    // SCRIPT KILL must find the script while it waits.
                    announce(unit, &mut run, command);
                }
                run.progress.answer = answer(unit, &mut run, asked).await;
            }
        }
        // A reply may be immediate, so a script that calls only such commands would otherwise never
        // yield.
        if is_slice_over || Ticks::now().since_ns(iteration_began) > run.progress.slice_ns.into() {
            unit.narrow();
            announce(unit, &mut run, command);
            run.progress.slice_ns = SLICE_NS.max(unit.end_slice().await as u32);
            iteration_began = Ticks::now();
        }
        outcome = step(unit, &mut run, command);
        report(unit, &mut run);
    }
    let mut worker = worker.borrow_mut();
    let ended = match outcome {
        SliceOutcome::Ended(outcome) => {
            worker.count_script(&run, command, &outcome);
            if run.progress.has_written {
                unit.client.note_write();
            }
            if unit.has_stopped_node() {
                worker.note_stopped_node(&run);
            }
            let is_killed =
                run.progress.running.as_ref().is_some_and(|running| running.is_killed());
            Ok(Ended { reply: outcome.reply, is_killed })
        }
        SliceOutcome::Restart(_) => Err(RolledBack(run.progress.reports.published())),
        SliceOutcome::Yielded => unreachable!("the loop has ended"),
    };
    worker.finish_script(run);
    ended
}

/// Runs a command for a suspended script and returns the reply. Such a command is long, involves
/// other workers or needs the client's connection.
async fn answer<N: Node>(
    unit: &mut Unit<N>,
    run: &mut ScriptRun,
    DeferredCommand { command, protocol }: DeferredCommand,
) -> Vec<u8> {
    let progress = &mut run.progress;
    let context = CommandContext { protocol, ..progress.context }.for_script();
    let first = unit.client.effects().propagated.len();
    let mut reply = match command.spec.handler {
        Handler::Keys(_) => {
            run_in_unit(unit, command.get(), context, Some(&mut progress.reports)).await
        }
        Handler::Session(which) => run_session_command(&unit.client, which, &command, context),
        Handler::Node(which) => {
            let mut client = unit.client.clone();
            client.caller = context.caller;
            client.database = context.database;
            client.protocol = protocol;
            client.now = context.now;
            client.pinned = progress.pinned.clone();
            unit.run_node_command(client, which, command).await
        }
        Handler::Script(_) | Handler::Container => unreachable!("a script may not call it"),
    };
    unit.client.effects().propagated.restrict_from(first, progress.targets);
    // A node command has no reply if the client has disconnected meanwhile.
    if reply.is_empty() {
        Reply::new(&mut reply, protocol).null();
    }
    reply
}

/// Runs a command such as PING with the script's database and protocol, and returns its reply.
fn run_session_command<N: Node>(
    client: &Client<N>,
    which: SessionCommand,
    command: &OwnedCommand,
    context: CommandContext,
) -> Vec<u8> {
    client.clone().with_session(|worker, index, connection| {
        let session = connection.session_mut();
        let database = std::mem::replace(&mut session.database, context.database);
        let protocol = std::mem::replace(&mut session.protocol, context.protocol);
        let start = connection.reply_buffer().len();
        worker.server_mut().clock_mut().start_timing();
        worker.session_command_timed(index, connection, which, &command.get());
        connection.session_mut().database = database;
        connection.session_mut().protocol = protocol;
        connection.reply_buffer().split_off(start)
    })
}

fn is_query(handler: Handler) -> bool {
    matches!(
        handler,
        Handler::Node(NodeCommand::Search(SearchCommand::Query) | NodeCommand::LabelQuery)
    )
}
