//! Runs EVAL, EVALSHA and FCALL: locks the stripes that a script needs and drives it to completion.
//!
//! 1. A script runs on the worker that received it, with the stripes of its declared keys locked
//!    ([`start`]).
//! 2. It may turn out to need more. When it calls a command that needs other stripes or other
//!    workers, it is rolled back ([`undo`](super::undo)) and restarted with all stripes locked.
//!    A function of a stateful library locks all stripes before it starts.
//! 3. A script that runs for longer than a time slice becomes a task. It yields after each slice,
//!    so that its worker can serve other connections, and keeps its keys locked ([`Unit`]).
//! 4. That task also runs the commands that are long, involve other workers or need the client's
//!    connection, while the script is suspended.

use std::rc::Rc;

use ringfort_commands::table::{Command, Handler, OwnedCommand, ScriptCommand};
use ringfort_net::Ticks;
use ringfort_server::tasks::next_iteration;
use ringfort_server::{ConnectionId, Flow, Role, Service};
use ringfort_store::number_set::NumberSet;

use super::effects::EffectCounts;
use super::host::{Asked, DeferredCommand, ScriptState, TURN_NS};
use super::time_slices::{Request, ScriptRun, SliceOutcome};
use crate::client::Client;
use crate::execute::Context;
use crate::locks::{Locked, TaskGuard, all_stripes};
use crate::long_commands::run_in_unit;
use crate::node::Node;
use crate::transaction::{run_for_node, run_session_command};
use crate::unit::Unit;
use crate::worker::WorkerHandle;
use crate::worker::{Connection, Worker};

impl<N: Node> Worker<N> {
    /// Returns the stripes that a script locks initially: those of its declared keys, and at least
    /// one, so that whoever locks all stripes waits for it.
    fn stripes_of_script(&self, command: &Command) -> NumberSet {
        let (locks, own) = (self.keyspace().lock_set(), self.keyspace().own);
        // On a single worker all stripes are free of charge, and spare the script its undo log.
        // Without a free interpreter, they make it wait for the suspended scripts.
        if locks.has_everything() || self.scripts().is_full() {
            return all_stripes();
        }
        match self.stripes_of(command) {
            stripes if !stripes.is_empty() => stripes,
            _ => NumberSet::of(own.iter().find(|it| !locks.is_parked(*it)).unwrap_or(own.at(0))),
        }
    }
}

/// Runs a connection's EVAL, EVALSHA or FCALL command with the stripes of its declared keys locked.
/// It continues as a task if it outlasts one time slice or must restart with all stripes locked.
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
    let out_of_memory = worker.make_room_for(connection.session().caller).is_err();
    let stripes = worker.stripes_of_script(command);
    let Some(mut locked) = worker.lock(&stripes) else {
        return worker.wait_for_stripes(index, &stripes);
    };
    connection.invalidate_before_reply();
    // The script may become a task.
    connection.hold_invalidations();
    locked.server_mut().feed_monitors(connection, command);
    let context = locked.context_of(connection);
    let user = connection.session().restricted_user();
    let is_exclusive = stripes == all_stripes();
    let request =
        Request { which, command: *command, context, user, stripes, is_exclusive, out_of_memory };
    let mut run = match locked.begin_script(&request) {
        Ok(Some(run)) => run,
        Ok(None) => {
            let before = Restart { out_of_memory, published: EffectCounts::default() };
            return restart(locked, index, connection, which, command, before);
        }
        Err(error) => return locked.fail(connection, command, error),
    };
    let step = locked.step(&mut run, command, None);
    if run.progress.was_denied {
        locked.server().complete_acl_log_entries(connection);
    }
    match step {
        SliceOutcome::Ended(outcome) => {
            locked.count_script(&run, command, &outcome);
            let progress = locked.finish_script(run);
            connection.note_writes(false, progress.has_written || !progress.propagated.is_empty());
            locked.publish_script(progress);
            drop(locked);
            connection.reply_buffer().extend_from_slice(&outcome.reply);
            Flow::Next
        }
        SliceOutcome::NeedsAllStripes => {
            let progress = locked.finish_script(run);
            let before = Restart { out_of_memory, published: progress.effects.published() };
            locked.publish_script(progress);
            restart(locked, index, connection, which, command, before)
        }
        SliceOutcome::Yielded => {
            let (command, locked) = (owned(command), TaskGuard::park(locked, stripes));
            worker.start_task(index, connection, move |client| async move {
                let unit = Unit::new(&client.worker, locked, Rc::clone(&command));
                match resume_as_task(&client, unit, run, &command[0].get()).await {
                    Ok(reply) => reply,
                    Err(published) => {
                        let before = Restart { out_of_memory, published };
                        run_with_all(client, which, command, before).await
                    }
                }
            })
        }
    }
}

fn owned(command: &Command) -> Rc<[OwnedCommand]> {
    Rc::new([OwnedCommand::from(*command)])
}

/// The state that a script keeps when it restarts with all stripes locked.
#[derive(Clone, Copy)]
struct Restart {
    /// Whether the node stayed over `maxmemory` after evicting for the script.
    out_of_memory: bool,
    /// The effects that its first attempt has published.
    published: EffectCounts,
}

/// Unlocks a script's stripes, and starts a task that runs it with all stripes locked.
fn restart<N: Node>(
    mut worker: Locked<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    which: ScriptCommand,
    command: &Command,
    before: Restart,
) -> Flow {
    let command = owned(command);
    worker.start_task(index, connection, move |client| async move {
        run_with_all(client, which, command, before).await
    })
}

/// Runs a script to completion after its first time slice, and returns its reply. If it was rolled
/// back and must restart, returns the effects that it has published.
async fn resume_as_task<N: Node>(
    client: &Client<N>,
    mut unit: Unit<N>,
    mut run: ScriptRun,
    command: &Command<'_>,
) -> Result<Vec<u8>, EffectCounts> {
    let reply = resume(client, &mut unit, &mut run, command).await;
    let locked = unit.into_guard();
    let reply = reply.ok_or(run.progress.effects.published());
    let mut progress = client.worker.borrow_mut().finish_script(run);
    // The writes of commands that the task ran come first, in order.
    end_propagated(client, &mut progress);
    progress.propagated = client.propagated.take();
    let has_written = progress.has_written;
    client.worker.borrow_mut().publish_script(progress);
    locked.release(&client.worker);
    reply.map(|reply| client.acknowledge(has_written, reply))
}

/// Adds the last propagated commands of a script that runs as a task to the client's. If there are
/// any, or the script has called a write command, its reply is marked as acknowledging a write.
fn end_propagated<N: Node>(client: &Client<N>, progress: &mut ScriptState) {
    client.add_all_propagated(std::mem::take(&mut progress.propagated));
    if progress.has_written || !client.propagated.borrow().is_empty() {
        client.with_connection(|_, connection| connection.note_writes(false, true));
    }
}

/// Locks all stripes, runs a script, and returns its reply.
async fn run_with_all<N: Node>(
    mut client: Client<N>,
    which: ScriptCommand,
    commands: Rc<[OwnedCommand]>,
    before: Restart,
) -> Vec<u8> {
    let command = &commands[0].get();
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
    let mut unit = Unit::new(&client.worker, locked, Rc::clone(&commands));
    let reply = run_locked(&client, &mut unit, which, command, before).await;
    let has_written = !client.propagated.borrow().is_empty();
    client.leave(unit.into_guard());
    client.acknowledge(has_written, reply)
}

/// Runs a script inside an exclusive unit, such as a transaction, and returns its
/// reply. `out_of_memory` says whether the node stayed over `maxmemory` after evicting.
pub async fn run_inside<N: Node>(
    client: &Client<N>,
    unit: &mut Unit<N>,
    which: ScriptCommand,
    command: &Command<'_>,
    out_of_memory: bool,
) -> Vec<u8> {
    let before = Restart { out_of_memory, published: EffectCounts::default() };
    run_locked(client, unit, which, command, before).await
}

async fn run_locked<N: Node>(
    client: &Client<N>,
    unit: &mut Unit<N>,
    which: ScriptCommand,
    command: &Command<'_>,
    Restart { out_of_memory, published }: Restart,
) -> Vec<u8> {
    let worker = &client.worker;
    let (context, stripes) = (client.context(), unit.guard().stripes());
    let (user, is_exclusive) = (client.restricted_user(), unit.is_exclusive());
    let request =
        Request { which, command: *command, context, user, stripes, is_exclusive, out_of_memory };
    // The wait for the locks is not part of a refused script's duration.
    worker.borrow_mut().server_mut().clock_mut().start_timing();
    let begun = unit.with(|worker| worker.begin_script(&request));
    let mut run = match begun {
        Ok(run) => run.expect("the unit is exclusive"),
        Err(error) => {
            if client.caller.is_primary {
                worker.borrow_mut().note_primary_error(command.spec, &error);
            }
            worker.borrow_mut().count_command(command, client.id, true);
            return client.error(error);
        }
    };
    run.progress.effects.skip(published);
    let reply = match step(worker, unit, &mut run, command) {
        SliceOutcome::Ended(outcome) => {
            worker.borrow_mut().count_script(&run, command, &outcome);
            outcome.reply
        }
        _ => resume(client, unit, &mut run, command)
            .await
            .expect("a script with all stripes locked never restarts"),
    };
    let mut progress = worker.borrow_mut().finish_script(run);
    end_propagated(client, &mut progress);
    // The caller logs the script's writes.
    worker.borrow_mut().as_part_of_unit(|worker| worker.publish_events(progress.events));
    reply
}

/// Runs one time slice of a script in `unit`.
fn step<N: Node>(
    worker: &WorkerHandle<N>,
    unit: &mut Unit<N>,
    run: &mut ScriptRun,
    command: &Command,
) -> SliceOutcome {
    if unit.is_narrowed() {
        let worker = &mut *worker.borrow_mut();
        worker.publish_propagated();
        return worker.step(run, command, Some(unit));
    }
    let outcome = unit.with(|worker| worker.step(run, command, None));
    if run.progress.uses_other_keys {
        unit.note_undeclared_key();
    }
    outcome
}

/// Resumes a script until it ends, and returns its reply. Yields to the event loop after each time
/// slice, and runs the commands that the script hands over. Returns `None` if the script was rolled
/// back and must restart.
async fn resume<N: Node>(
    client: &Client<N>,
    unit: &mut Unit<N>,
    run: &mut ScriptRun,
    command: &Command<'_>,
) -> Option<Vec<u8>> {
    let worker = &client.worker;
    let narrow = |unit: &mut Unit<N>, run: &mut ScriptRun| {
        unit.narrow();
        worker.borrow_mut().announce(run, &command.args, unit.guard().stripes());
    };
    if run.progress.uses_other_keys && !unit.is_narrowed() {
        unit.note_undeclared_key();
    }
    let mut iteration_began = Ticks::now();
    loop {
        let asked = run.progress.asked.take();
        let is_slice_over = asked.is_none();
        match asked {
            None => {}
            Some(Asked::AllStripes) => unit.widen().await,
            Some(Asked::Command(asked))
                if matches!(asked.command.spec.handler, Handler::Keys(_)) =>
            {
                narrow(unit, run);
                run_long(worker, unit, &mut run.progress, asked).await;
            }
            Some(Asked::Command(asked)) => {
                client.add_all_propagated(run.progress.propagated.take());
                run.progress.answer = answer(client, unit.guard(), run, asked).await;
            }
        }
        // A reply may be immediate, so a script that calls only such commands would otherwise never
        // yield.
        if is_slice_over || Ticks::now().since_ns(iteration_began) > TURN_NS.into() {
            narrow(unit, run);
            next_iteration().await;
            iteration_began = Ticks::now();
        }
        match step(worker, unit, run, command) {
            SliceOutcome::Yielded => {}
            SliceOutcome::NeedsAllStripes => return None,
            SliceOutcome::Ended(outcome) => {
                let mut worker = worker.borrow_mut();
                worker.count_script(run, command, &outcome);
                if unit.has_stopped_node() {
                    worker.note_stopped_node(run);
                }
                return Some(outcome.reply);
            }
        }
    }
}

/// Runs a long key command for a suspended script.
async fn run_long<N: Node>(
    worker: &WorkerHandle<N>,
    unit: &mut Unit<N>,
    progress: &mut ScriptState,
    DeferredCommand { command, protocol }: DeferredCommand,
) {
    let (command, context) = (command.get(), Context { protocol, ..progress.context }.for_script());
    let finished = run_in_unit(worker, unit, command, context).await;
    unit.with(|worker| {
        worker.as_part_of_script(progress, |worker, progress| {
            progress.answer =
                worker.finish_job(&command, context, finished, Some(&mut progress.effects));
            worker.keyspace_mut().propagated.restrict_from(0, progress.targets);
            progress.propagated.append_all(worker.take_propagated());
        });
    });
}

/// Runs a command for a suspended script and returns the reply. Such a command involves other
/// workers or needs the client's connection.
async fn answer<N: Node>(
    client: &Client<N>,
    locked: &TaskGuard,
    run: &ScriptRun,
    asked: DeferredCommand,
) -> Vec<u8> {
    let DeferredCommand { command, protocol } = asked;
    let context = run.progress.context;
    let mut client = client.clone();
    client.run_inside(locked);
    client.caller.is_script = true;
    (client.database, client.protocol, client.now) = (context.database, protocol, context.now);
    let first = client.propagated.borrow().len();
    let reply = match command.spec.handler {
        Handler::Session(which) => {
            let set = |database, protocol| {
                client.with_connection(|_, connection| {
                    let session = connection.session_mut();
                    let before = (session.database, session.protocol);
                    (session.database, session.protocol) = (database, protocol);
                    before
                })
            };
            let before = set(client.database, protocol);
            let reply = run_session_command(&client, which, &command.get());
            if let Some((database, protocol)) = before {
                set(database, protocol);
            }
            reply
        }
        Handler::Node(which) => run_for_node(&client, which, command).await,
        Handler::Keys(_) | Handler::Script(_) | Handler::Container => {
            unreachable!("this command runs synchronously, restarts the script, or is not allowed")
        }
    };
    client.propagated.borrow_mut().restrict_from(first, run.progress.targets);
    // A node command has no reply if the client has disconnected meanwhile.
    if reply.is_empty() { client.reply(|reply| reply.null()) } else { reply }
}
