//! Runs EVAL, EVALSHA and FCALL: locks the stripes that a script needs and drives it to completion.
//!
//! 1. A script runs on the worker that received it, with the stripes of its declared keys locked
//!    ([`start`]).
//! 2. It may turn out to need more. When it calls a command that needs other stripes or other
//!    workers, it is rolled back ([`undo`](super::undo)) and restarted with all stripes locked.
//! 3. A script that runs for longer than a time slice becomes a task. It yields after each slice,
//!    so that its worker can serve other connections, and keeps its locks until it ends.
//! 4. That task also runs the commands that involve other workers or need the client's connection,
//!    while the script is suspended.

use ringfort_core::command_table::{Command, Handler, OwnedCommand, ScriptCommand};
use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_core::store::number_set::NumberSet;
use ringfort_net::Ticks;
use ringfort_server::tasks::next_round;
use ringfort_server::{Flow, Role};

use super::host::{DeferredCommand, TURN_NS};
use super::time_slices::{Request, ScriptRun, SliceOutcome};
use crate::data::claims::{StripeGuard, all_blocks};
use crate::data::client::Client;
use crate::data::core::{Connection, Core};
use crate::data::exec::{run_for_node, run_session_command};

impl Core {
    /// Returns the stripes that a script locks initially: those of its declared keys, plus this
    /// worker's first stripe. The latter guards the worker's only Lua interpreter, so that no other
    /// script can start while one is suspended.
    fn blocks_of_script(&self, command: &Command) -> NumberSet {
        // With a single worker this blocks nobody, and a script with all stripes needs no rollback.
        if self.server.cores == 1 {
            return all_blocks();
        }
        let mut blocks = self.blocks_of(command);
        blocks.insert(self.shard.own.at(0));
        blocks
    }
}

/// Runs a connection's EVAL, EVALSHA or FCALL command.
pub fn start(
    core: &mut Core,
    index: u32,
    connection: &mut Connection,
    which: ScriptCommand,
    command: &Command,
) -> Flow {
    if let Err(error) = core.check_slots(std::iter::once(*command), connection.session.caller) {
        return core.reject(connection, command.spec, error);
    }
    let out_of_memory = core.make_room_for(connection.session.caller).is_err();
    let blocks = core.blocks_of_script(command);
    if !core.claim(&blocks) {
        return core.wait_for_blocks(index, &blocks);
    }
    connection.invalidate_before_reply();
    // The script may become a task.
    connection.hold_invalidations();
    core.server.feed_monitors(connection, command);
    let context = core.context_of(connection);
    let user = connection.session.restricted_user();
    let request = Request { which, command: *command, context, user, blocks, out_of_memory };
    let mut run = match core.begin_script(&request) {
        Ok(run) => run,
        Err(error) => {
            core.end_unit();
            return core.fail(connection, command, error);
        }
    };
    let step = core.step(&mut run);
    if run.progress.was_denied {
        core.server.complete_acl_log_entries(connection);
    }
    match step {
        SliceOutcome::Ended(outcome) => {
            core.count_script(&run, command, &outcome);
            let progress = core.finish_script(run);
            connection.acknowledges_writes |= !progress.effects.is_empty();
            core.publish_script(progress);
            core.end_unit();
            connection.reply_buffer().extend_from_slice(&outcome.reply);
            Flow::Next
        }
        SliceOutcome::NeedsAllStripes => {
            let progress = core.finish_script(run);
            core.publish_script(progress);
            core.end_unit();
            let command = OwnedCommand::from(*command);
            core.start_task(index, connection, move |client| async move {
                run_with_all(client, which, &command.get(), out_of_memory).await
            })
        }
        SliceOutcome::Yielded => {
            core.shard.park(&blocks);
            let (command, claimed) = (OwnedCommand::from(*command), StripeGuard::parked(blocks));
            core.start_task(index, connection, move |client| async move {
                match resume_as_task(&client, claimed, run, &command.get()).await {
                    Some(reply) => reply,
                    None => run_with_all(client, which, &command.get(), out_of_memory).await,
                }
            })
        }
    }
}

/// Runs a script to completion after its first time slice, and returns its reply. Returns `None` if
/// it was rolled back and must restart.
async fn resume_as_task(
    client: &Client,
    claimed: StripeGuard,
    mut run: ScriptRun,
    command: &Command<'_>,
) -> Option<Vec<u8>> {
    let reply = go_on(client, &claimed, &mut run, command).await;
    let mut progress = client.core.borrow_mut().finish_script(run);
    // The writes of commands that the task ran come first, in order.
    end_effects(client, std::mem::take(&mut progress.effects));
    progress.effects = client.effects.take();
    client.core.borrow_mut().publish_script(progress);
    claimed.release(&client.core);
    reply
}

/// Adds the last propagated commands of a script that runs as a task, and marks the connection if
/// the script has written.
fn end_effects(client: &Client, effects: PropagatedCommands) {
    client.add_effects(effects);
    if !client.effects.borrow().is_empty() {
        client.with_connection(|_, connection| connection.acknowledges_writes = true);
    }
}

/// Locks all stripes, runs a script, and returns its reply.
async fn run_with_all(
    mut client: Client,
    which: ScriptCommand,
    command: &Command<'_>,
    out_of_memory: bool,
) -> Vec<u8> {
    client.core.borrow_mut().stats.transactions += 1;
    // Writes may have been paused during the script's first attempt.
    let entered = client.enter_late_if(all_blocks(), |core| core.may_write(command)).await;
    let claimed = match entered {
        Ok(claimed) => claimed,
        Err(error) => return client.error(error),
    };
    // Other commands ran while the script waited, and its time must not be earlier than theirs.
    let now = client.core.borrow().server.now.wall_ms;
    client.now = now;
    client.renew_user();
    client.hold_invalidations();
    let reply = run_inside(&client, &claimed, which, command, out_of_memory).await;
    client.leave(claimed);
    reply
}

/// Runs a script inside a task that has locked all stripes, such as a transaction, and returns its
/// reply.
pub async fn run_inside(
    client: &Client,
    claimed: &StripeGuard,
    which: ScriptCommand,
    command: &Command<'_>,
    out_of_memory: bool,
) -> Vec<u8> {
    let core = &client.core;
    let (context, blocks) = (client.context(), claimed.blocks);
    let user = client.restricted_user();
    let request = Request { which, command: *command, context, user, blocks, out_of_memory };
    let begun = claimed.with(core, |core| core.begin_script(&request));
    let mut run = match begun {
        Ok(run) => run,
        Err(error) => {
            core.borrow_mut().count_command(command, client.id, true);
            return client.error(error);
        }
    };
    let step = claimed.with(core, |core| core.step(&mut run));
    let reply = match step {
        SliceOutcome::Ended(outcome) => {
            core.borrow_mut().count_script(&run, command, &outcome);
            outcome.reply
        }
        _ => go_on(client, claimed, &mut run, command)
            .await
            .expect("a script with all stripes locked never restarts"),
    };
    let progress = core.borrow_mut().finish_script(run);
    end_effects(client, progress.effects);
    core.borrow_mut().publish_events(progress.events);
    reply
}

/// Resumes a script until it ends, and returns its reply. Yields to the event loop after each time
/// slice, and runs the commands that the script hands over. Returns `None` if the script was rolled
/// back and must restart.
async fn go_on(
    client: &Client,
    claimed: &StripeGuard,
    run: &mut ScriptRun,
    command: &Command<'_>,
) -> Option<Vec<u8>> {
    let core = &client.core;
    let mut round_began = Ticks::now();
    loop {
        let asked = run.progress.asked.take();
        let mut is_time_up = asked.is_none();
        if let Some(asked) = asked {
            client.add_effects(run.progress.effects.take());
            run.progress.answer = answer(client, run, asked).await;
            // The reply may be immediate, so a script that calls only such commands would otherwise
            // never yield.
            is_time_up = Ticks::now().since_ns(round_began) > TURN_NS;
        }
        if is_time_up {
            core.borrow_mut().announce(run, &command.args);
            next_round().await;
            round_began = Ticks::now();
        }
        let step = claimed.with(core, |core| core.step(run));
        match step {
            SliceOutcome::Yielded => {}
            SliceOutcome::NeedsAllStripes => return None,
            SliceOutcome::Ended(outcome) => {
                core.borrow_mut().count_script(run, command, &outcome);
                return Some(outcome.reply);
            }
        }
    }
}

/// Runs a command for a suspended script and returns the reply. Such a command involves other
/// workers or needs the client's connection.
async fn answer(client: &Client, run: &ScriptRun, asked: DeferredCommand) -> Vec<u8> {
    let DeferredCommand { command, protocol } = asked;
    let context = run.progress.context;
    let mut client = client.clone();
    client.inside = true;
    client.caller.is_script = true;
    (client.database, client.protocol, client.now) = (context.database, protocol, context.now);
    if !run.progress.is_replicated {
        client.effects = Default::default();
    }
    let reply = match command.spec.handler {
        Handler::Session(which) => {
            let set = |database, protocol| {
                client.with_connection(|_, connection| {
                    let session = &mut connection.session;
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
    // The client may have disconnected meanwhile.
    if reply.is_empty() { client.reply(|reply| reply.null()) } else { reply }
}
