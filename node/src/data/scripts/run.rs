//! Runs EVAL, EVALSHA and FCALL: claims the blocks of slots that a script needs, and drives it to its end.
//!
//! 1. A script runs on the core that received it, with the blocks of the keys that it names ([`start`]).
//! 2. Whether it will use more than that cannot be known beforehand. When it calls a command that needs other blocks or other
//!    cores, it is rolled back ([`undo`](super::undo)) and begins again with all blocks claimed.
//! 3. A script that runs for longer than a time slice becomes a task. It yields after each slice, so that its core can serve
//!    other connections, and keeps its blocks until it ends.
//! 4. A command that other cores take part in, or that needs the client's connection, is run by that task while the script is
//!    suspended.

use ringfort_core::command_table::{Command, Handler, OwnedCommand, ScriptCommand};
use ringfort_core::propagation::commands::Effects;
use ringfort_core::store::number_set::NumberSet;
use ringfort_net::Ticks;
use ringfort_server::tasks::next_round;
use ringfort_server::{Flow, Role};

use super::host::{Asked, TURN_NS};
use super::turns::{Request, Run, Step};
use crate::data::claims::{Claimed, all_blocks};
use crate::data::client::Client;
use crate::data::core::{Connection, Core};
use crate::data::exec::{run_for_node, run_session_command};

impl Core {
    /// The blocks that a script begins with: those of the keys that it names, and this core's first block. That one guards the
    /// core's only Lua interpreter: while a script is suspended, no other script can claim the block and begin.
    fn blocks_of_script(&self, command: &Command) -> NumberSet {
        // No other core is locked out by that, and with all blocks no rollback is needed.
        if self.server.cores == 1 {
            return all_blocks();
        }
        let mut blocks = self.blocks_of(command);
        blocks.insert(self.shard.own.at(0));
        blocks
    }
}

/// Runs the script of a connection's command.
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
    // It may become a task.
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
        core.server.name_refusals(connection);
    }
    match step {
        Step::Ended(outcome) => {
            core.count_script(&run, command, &outcome);
            let progress = core.put_away(run);
            connection.tells_of_writes |= !progress.effects.is_empty();
            core.publish_script(progress);
            core.end_unit();
            connection.reply_buffer().extend_from_slice(&outcome.reply);
            Flow::Next
        }
        Step::Spreads => {
            let progress = core.put_away(run);
            core.publish_script(progress);
            core.end_unit();
            let command = OwnedCommand::from(*command);
            core.start_task(index, connection, move |client| async move {
                run_with_all(client, which, &command.get(), out_of_memory).await
            })
        }
        Step::GoesOn => {
            core.shard.park(&blocks);
            let (command, claimed) = (OwnedCommand::from(*command), Claimed::parked(blocks));
            core.start_task(index, connection, move |client| async move {
                match go_on_parked(&client, claimed, run, &command.get()).await {
                    Some(reply) => reply,
                    None => run_with_all(client, which, &command.get(), out_of_memory).await,
                }
            })
        }
    }
}

/// Drives a script to its end whose first time slice is over; `None`: it was rolled back, and has to begin again.
async fn go_on_parked(
    client: &Client,
    claimed: Claimed,
    mut run: Run,
    command: &Command<'_>,
) -> Option<Vec<u8>> {
    let reply = go_on(client, &claimed, &mut run, command).await;
    let mut progress = client.core.borrow_mut().put_away(run);
    // The effects of commands that the task ran come first, in their order.
    end_effects(client, std::mem::take(&mut progress.effects));
    progress.effects = client.effects.take();
    client.core.borrow_mut().publish_script(progress);
    claimed.release(&client.core);
    reply
}

/// The last effects of a script that is a task. Only now is it known whether it has written.
fn end_effects(client: &Client, effects: Effects) {
    client.add_effects(effects);
    if !client.effects.borrow().is_empty() {
        client.with_connection(|_, connection| connection.tells_of_writes = true);
    }
}

/// Runs a script with all blocks claimed.
async fn run_with_all(
    mut client: Client,
    which: ScriptCommand,
    command: &Command<'_>,
    out_of_memory: bool,
) -> Vec<u8> {
    client.core.borrow_mut().stats.transactions += 1;
    // It may have run for long before it had to begin again.
    let entered = client.enter_late_if(all_blocks(), |core| core.may_write(command)).await;
    let claimed = match entered {
        Ok(claimed) => claimed,
        Err(error) => return client.error(error),
    };
    // Others ran while it waited: its time must not be before theirs.
    let now = client.core.borrow().server.now.wall_ms;
    client.now = now;
    client.renew_user();
    client.hold_invalidations();
    let reply = run_inside(&client, &claimed, which, command, out_of_memory).await;
    client.leave(claimed);
    reply
}

/// Runs a script in a task that has claimed all blocks, such as a transaction.
pub async fn run_inside(
    client: &Client,
    claimed: &Claimed,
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
        Step::Ended(outcome) => {
            core.borrow_mut().count_script(&run, command, &outcome);
            outcome.reply
        }
        _ => go_on(client, claimed, &mut run, command).await.expect("it has all there is"),
    };
    let progress = core.borrow_mut().put_away(run);
    end_effects(client, progress.effects);
    core.borrow_mut().publish_events(progress.events);
    reply
}

/// Resumes a script until it has ended, with a round of the core's loop after each time slice, and runs the commands that it
/// cannot run itself; `None`: it was rolled back, and has to begin again.
async fn go_on(
    client: &Client,
    claimed: &Claimed,
    run: &mut Run,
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
            // A reply may be there at once: a script that only calls such commands would never give the core up.
            is_time_up = Ticks::now().since_ns(round_began) > TURN_NS;
        }
        if is_time_up {
            core.borrow_mut().announce(run, &command.args);
            next_round().await;
            round_began = Ticks::now();
        }
        let step = claimed.with(core, |core| core.step(run));
        match step {
            Step::GoesOn => {}
            Step::Spreads => return None,
            Step::Ended(outcome) => {
                core.borrow_mut().count_script(run, command, &outcome);
                return Some(outcome.reply);
            }
        }
    }
}

/// Runs a command for a suspended script: one that other cores take part in, or that needs the client's connection.
async fn answer(client: &Client, run: &Run, asked: Asked) -> Vec<u8> {
    let Asked { command, protocol } = asked;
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
            unreachable!("it runs at once, or begins again, or is not allowed")
        }
    };
    // The client may have gone meanwhile.
    if reply.is_empty() { client.reply(|reply| reply.null()) } else { reply }
}
