//! Runs EVAL, EVALSHA and FCALL: locks what a script needs and drives it to completion.
//!
//! 1. A script runs on the worker that received it, with its declared keys locked ([`start`]). It
//!    locks other keys as it uses them.
//! 2. If it needs the whole node, or a key that it cannot lock now, it is rolled back
//!    ([`undo`](super::undo)) and restarted with all stripes locked.
//! 3. A script that runs for longer than a time slice becomes a task ([`Unit`]). It yields after each
//!    slice, so that its worker can serve other connections.
//! 4. That task also runs the commands that are long, involve other workers or need the client's
//!    connection, while the script is suspended.

use ringfort_commands::table::{
    Command, Handler, NodeCommand, OwnedCommand, ScriptCommand, SearchCommand, SessionCommand,
};
use ringfort_core::keyspace::effects::Effects;
use ringfort_net::Ticks;
use ringfort_resp::Reply;
use ringfort_server::tasks::next_iteration;
use ringfort_server::{ConnectionId, Flow, Role, Service};
use ringfort_store::number_set::NumberSet;

use super::host::{Asked, DeferredCommand, TURN_NS};
use super::reports::ReportCounts;
use super::time_slices::{Request, ScriptRun, SliceOutcome};
use crate::client::Client;
use crate::execute::Context;
use crate::locks::all_stripes;
use crate::long_commands::run_in_unit;
use crate::node::Node;
use crate::unit::{Locks, Unit};
use crate::worker::{Connection, Worker};

/// What a script keeps when it restarts with all stripes locked.
#[derive(Clone, Copy)]
struct Attempt {
    which: ScriptCommand,
    /// Whether the node stayed over `maxmemory` after evicting for the script.
    out_of_memory: bool,
    /// What its first attempt has reported.
    published: ReportCounts,
}

impl<N: Node> Worker<N> {
    /// Returns the stripes that a script locks initially: those of its declared keys, and at least
    /// one, so that whoever locks all stripes waits for it.
    fn stripes_of_script(&self, command: &Command) -> NumberSet {
        let (locks, own) = (self.keyspace().lock_set(), self.keyspace().own);
        match self.stripes_of(command) {
            stripes if !stripes.is_empty() => stripes,
            _ => NumberSet::of(own.iter().find(|it| !locks.is_parked(*it)).unwrap_or(own.at(0))),
        }
    }
}

/// Runs a connection's EVAL, EVALSHA or FCALL command. It continues as a task if it outlasts one
/// time slice or must restart with all stripes locked.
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
    let out_of_memory = worker.make_room_for(connection.session().caller).is_err();
    // On a single worker all stripes are free of charge, and spare the script its undo log. Without a
    // free interpreter, they make it wait for the suspended scripts.
    let is_exclusive = worker.keyspace().lock_set().has_everything() || worker.scripts().is_full();
    let stripes = if is_exclusive { all_stripes() } else { worker.stripes_of_script(command) };
    let Some(mut locked) = (match is_exclusive {
        true => worker.lock(&stripes),
        false => worker.lock_unit(&stripes, || command.keys()),
    }) else {
        return worker.wait_as_unit(index, &stripes);
    };
    connection.invalidate_before_reply();
    // The script may become a task.
    connection.hold_invalidations();
    locked.server_mut().feed_monitors(connection, command);
    let request = Request {
        which,
        command: *command,
        context: locked.context_of(connection),
        user: connection.session().restricted_user(),
        admission: None,
        is_exclusive,
        out_of_memory,
    };
    let attempt = |published| Attempt { which, out_of_memory, published };
    let mut run = match locked.begin_script(&request) {
        Ok(Some(run)) => run,
        Ok(None) => {
            let command = OwnedCommand::from(*command);
            let attempt = attempt(ReportCounts::default());
            return locked.start_task(index, connection, |it| run_with_all(it, command, attempt));
        }
        Err(error) => return locked.fail(connection, command, error),
    };
    let mut effects = Effects::default();
    let outcome = locked.record(&mut effects, |worker| worker.step(&mut run, command, None));
    if run.progress.was_denied {
        locked.server().complete_acl_log_entries(connection);
    }
    if let SliceOutcome::Ended(outcome) = outcome {
        locked.count_script(&run, command, &outcome);
        connection.note_writes(false, run.progress.has_written || !effects.propagated.is_empty());
        locked.finish_script(run);
        locked.commit_unit(effects);
        drop(locked);
        connection.reply_buffer().extend_from_slice(&outcome.reply);
        return Flow::Next;
    }
    let attempt = attempt(run.progress.reports.published());
    let command = OwnedCommand::from(*command);
    if matches!(outcome, SliceOutcome::NeedsAllStripes) {
        locked.finish_script(run);
        locked.commit_unit(effects);
        return locked.start_task(index, connection, |it| run_with_all(it, command, attempt));
    }
    if is_exclusive && !run.allow_restart() {
        run.progress.exclusive = Some(locked.exclusive_with_all_stripes());
        run.progress.other_keys.take_if(|other_keys| !other_keys.is_empty());
    }
    let keys = run.progress.other_keys.as_mut().map(|other_keys| {
        let mut keys = locked.key_set(command.get().keys());
        keys.extend(other_keys.drain(..));
        keys
    });
    let locks = Locks::keep(locked, keys);
    worker.start_task(index, connection, move |client| async move {
        *client.effects() = effects;
        let mut unit = Unit::new(&client, locks);
        let ended = finish(&mut unit, run, &command.get(), outcome).await;
        unit.commit();
        match ended {
            Ok(reply) => client.uncommitted_error().unwrap_or(reply),
            Err(published) => run_with_all(client, command, Attempt { published, ..attempt }).await,
        }
    })
}

/// Locks all stripes, runs a script, and returns its reply.
async fn run_with_all<N: Node>(
    mut client: Client<N>,
    command: OwnedCommand,
    attempt: Attempt,
) -> Vec<u8> {
    let command = &command.get();
    client.worker.borrow_mut().stats_mut().transactions += 1;
    // Writes may have been paused during the script's first attempt.
    let entered = client.enter_late_if(all_stripes(), |worker| worker.may_write(command)).await;
    let locked = match entered {
        Ok(locked) => locked,
        Err(error) => return client.error(error),
    };
    // Other commands ran while the script waited, and its time must not be earlier than theirs.
    let now = client.worker.borrow().server().now().wall_ms;
    client.now = now;
    client.renew_user();
    client.hold_invalidations();
    let exclusive = client.worker.borrow().exclusive_with_all_stripes();
    let keys = client.worker.borrow().key_set(command.keys());
    let mut unit = Unit::new(&client, Locks::Stripes(locked, Some(keys)));
    let reply = run_exclusive(&mut unit, command, attempt).await;
    drop(exclusive);
    unit.commit();
    client.uncommitted_error().unwrap_or(reply)
}

/// Runs a script inside a transaction, and returns its reply. `out_of_memory` says whether the node
/// stayed over `maxmemory` after evicting.
pub async fn run_inside<N: Node>(
    unit: &mut Unit<N>,
    which: ScriptCommand,
    command: &Command<'_>,
    out_of_memory: bool,
) -> Vec<u8> {
    let published = ReportCounts::default();
    run_exclusive(unit, command, Attempt { which, out_of_memory, published }).await
}

async fn run_exclusive<N: Node>(
    unit: &mut Unit<N>,
    command: &Command<'_>,
    Attempt { which, out_of_memory, published }: Attempt,
) -> Vec<u8> {
    let client = &unit.client;
    let request = Request {
        which,
        command: *command,
        context: client.context(),
        user: client.restricted_user(),
        admission: client.admission.as_ref(),
        is_exclusive: true,
        out_of_memory,
    };
    // The wait for the locks is not part of a refused script's duration.
    client.worker.borrow_mut().server_mut().clock_mut().start_timing();
    let mut run = match unit.with(|worker| worker.begin_script(&request)) {
        Ok(run) => run.expect("the unit is exclusive"),
        Err(error) => {
            if client.caller.is_primary {
                client.worker.borrow_mut().note_primary_error(command.spec, &error);
            }
            client.worker.borrow_mut().count_command(command, client.id, true);
            return client.error(error);
        }
    };
    run.progress.reports.skip(published);
    let outcome = step(unit, &mut run, command);
    finish(unit, run, command, outcome).await.ok().expect("an exclusive script never restarts")
}

/// Runs one time slice of a script in `unit`.
fn step<N: Node>(unit: &mut Unit<N>, run: &mut ScriptRun, command: &Command) -> SliceOutcome {
    let worker = &unit.client.worker;
    let outcome = unit.record(&mut worker.borrow_mut(), |it, keys| it.step(run, command, keys));
    if !run.stays_within_keys() {
        // A script that cannot restart would soon have to wait for all stripes again.
        run.progress.other_keys = None;
        unit.keep_stripes();
    }
    outcome
}

/// Runs the rest of a script whose last time slice has ended with `outcome`, and returns its reply.
/// If it has been rolled back and must restart, returns the counts of its published reports.
async fn finish<N: Node>(
    unit: &mut Unit<N>,
    mut run: ScriptRun,
    command: &Command<'_>,
    mut outcome: SliceOutcome,
) -> Result<Vec<u8>, ReportCounts> {
    let worker = unit.client.worker.clone();
    let narrow = |unit: &mut Unit<N>, run: &mut ScriptRun| {
        unit.narrow();
        let stripes = unit.stripes();
        worker.borrow_mut().announce(run, &command.args, stripes);
    };
    let mut iteration_began = Ticks::now();
    while matches!(outcome, SliceOutcome::Yielded) {
        let asked = run.progress.asked.take();
        let is_slice_over = asked.is_none();
        match asked {
            None => {}
            Some(Asked::AllStripes) => unit.widen().await,
            Some(Asked::Command(asked)) => {
                if matches!(asked.command.spec.handler, Handler::Keys(_)) {
                    narrow(unit, &mut run);
                } else if is_query(asked.command.spec.handler) {
                    // SCRIPT KILL must find the script while it waits.
                    worker.borrow_mut().announce(&mut run, &command.args, all_stripes());
                }
                run.progress.answer = answer(unit, &mut run, asked).await;
            }
        }
        // A reply may be immediate, so a script that calls only such commands would otherwise never
        // yield.
        if is_slice_over || Ticks::now().since_ns(iteration_began) > TURN_NS.into() {
            narrow(unit, &mut run);
            next_iteration().await;
            iteration_began = Ticks::now();
        }
        outcome = step(unit, &mut run, command);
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
            Ok(outcome.reply)
        }
        _ => Err(run.progress.reports.published()),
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
    let context = Context { protocol, ..progress.context }.for_script();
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
            client.admission = progress.admission.clone();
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
    context: Context,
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
    matches!(handler, Handler::Node(NodeCommand::Search(SearchCommand::Query)))
}
