//! Claiming blocks of slots: for a command at once, or for a task that uses them over several rounds.
//!
//! A command takes the blocks of its keys, runs, and lets them go ([`Core::claim`], [`Core::end_unit`]). If others have them for
//! longer than a moment, its connection waits and the core goes on with the next one. A task has a [`Claimed`]: its blocks stay
//! claimed between its turns, and it can lend each core those that the core looks after. Whoever has all blocks has the node
//! standing still, as far as keys go.

use std::rc::Rc;

use ringfort_core::command_table::Command;
use ringfort_core::error::Error;
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::keyspace::shard::Shard;
use ringfort_core::propagation::commands::Effects;
use ringfort_core::slot::{BLOCKS, slot_of};
use ringfort_core::store::number_set::NumberSet;
use ringfort_server::pause::Pause;
use ringfort_server::tasks::{on_all_cores, on_core, sleep_ms, task_at};
use ringfort_server::{CoreId, Flow, Role, Wait};

use crate::data::core::{Core, CoreHandle};

/// Who waits on a core for blocks that others have.
#[derive(Default)]
pub struct BlockWaits {
    connections: Vec<u32>,
    tasks: Vec<WaitingTask>,
    /// Somebody waits for what is held for a moment only, so it is worth looking every round.
    is_short: bool,
}

struct WaitingTask {
    /// Finished when it is worth another look.
    call: u64,
    blocks: NumberSet,
    /// It takes no for an answer, should that last.
    is_refusable: bool,
}

/// What a task waited for, a script has had for long; see [`Core::refuse_waiting`].
struct Refused(Error);

impl BlockWaits {
    /// Somebody waits for `blocks`. If a task has them, it tells when it has not.
    pub fn look_again(&mut self, shard: &Shard, blocks: &NumberSet) {
        self.is_short |= !shard.hold().want(blocks);
    }

    pub fn has_work(&self) -> bool {
        self.is_short
    }
}

pub fn all_blocks() -> NumberSet {
    NumberSet::all(BLOCKS)
}

impl Core {
    /// The blocks that have the keys of a command.
    pub fn blocks_of(&self, command: &Command) -> NumberSet {
        if command.has_keys_beside_args() {
            return all_blocks();
        }
        command.keys().map(|key| slot_of(key).block()).collect()
    }

    /// Takes blocks for what runs now, all or none; until [`Core::end_unit`].
    #[inline]
    pub fn claim(&mut self, blocks: &NumberSet) -> bool {
        // Who waits for some must have none.
        self.let_go();
        self.shard.hold().try_take_all(blocks)
    }

    /// The same of one block.
    #[inline]
    pub fn claim_one(&mut self, block: usize) -> bool {
        if self.commands_together > 0 && !self.shard.hold().take_if_free(block) {
            self.let_go();
        }
        self.shard.hold().try_take(block)
    }

    /// Has the next command of a connection wait for blocks that others have.
    #[cold]
    pub fn wait_for_blocks(&mut self, index: u32, blocks: &NumberSet) -> Flow {
        self.stats.claim_waits += 1;
        self.block_waits.look_again(&self.shard, blocks);
        self.block_waits.connections.push(index);
        Flow::Wait(Wait::Blocks)
    }

    /// Something is through. Who waits for its keys is served, what it did goes into the log, and then others may use its blocks.
    #[inline]
    pub fn end_unit(&mut self) {
        self.serve_waiters();
        self.let_go();
    }

    /// [`Core::end_unit`] of a command of a pipeline. If it is to be logged, a few go into the log together, which costs half as
    /// much; their blocks stay claimed for so long.
    #[inline]
    pub fn end_command(&mut self) {
        const COMMANDS_TOGETHER: u32 = 8;
        self.serve_waiters();
        if !self.shard.effects.is_empty() && self.commands_together < COMMANDS_TOGETHER {
            self.commands_together += 1;
            return;
        }
        self.let_go();
    }

    #[inline]
    pub fn let_go(&mut self) {
        /// Bounds the buffer of propagated commands, which keeps its capacity.
        const UNLOGGED_BYTES_MAX: usize = 64 << 10;
        self.commands_together = 0;
        // A core that is alone logs all of a round together.
        if self.server.cores > 1 {
            self.publish_effects();
            self.shard.let_go();
        } else if self.shard.effects.bytes_len() > UNLOGGED_BYTES_MAX {
            self.publish_effects();
        }
    }

    /// Whoever waits for blocks looks again.
    pub fn retry_claims(&mut self) {
        self.block_waits.is_short = false;
        for index in std::mem::take(&mut self.block_waits.connections) {
            self.server.end_wait(index, Wait::Blocks);
        }
        for task in std::mem::take(&mut self.block_waits.tasks) {
            self.server.calls.finish(task.call, Box::new(()));
        }
    }

    /// Works with blocks that a task has claimed, or lends. What is done is part of something larger: nobody is served before
    /// that is through, and who works takes the effects that are to go into the log as one.
    pub fn inside<T>(&mut self, blocks: &NumberSet, work: impl FnOnce(&mut Core) -> T) -> T {
        let before = self.shard.enter(blocks);
        let was_inside = std::mem::replace(&mut self.is_inside, true);
        let result = work(self);
        self.is_inside = was_inside;
        self.publish_effects();
        self.shard.leave(&before);
        result
    }

    /// A task has no more use for blocks.
    fn free_blocks(&mut self, blocks: &NumberSet) {
        if self.shard.has_touched() {
            let before = self.shard.enter(blocks);
            self.serve_waiters();
            self.publish_effects();
            self.shard.leave(&before);
        }
        if self.shard.free(blocks) {
            self.post_all(Core::retry_claims);
        }
    }

    /// A script has had `blocks` for so long that clients who wait for them are told `error` instead.
    pub fn refuse_waiting(&mut self, blocks: NumberSet, error: &Error) {
        let is_refused = |task: &mut WaitingTask| task.is_refusable && task.blocks.meets(&blocks);
        let refused: Vec<_> = self.block_waits.tasks.extract_if(.., is_refused).collect();
        for task in refused {
            self.server.calls.finish(task.call, Box::new(Refused(error.clone())));
        }
        self.retry_claims();
    }
}

/// Blocks that a task has claimed. Must be released.
#[must_use]
pub struct Claimed {
    pub blocks: NumberSet,
    /// `false`: they are those of the transaction that the task is part of.
    is_own: bool,
}

/// Claims blocks, however long others have them.
pub async fn claim(core: &CoreHandle, blocks: NumberSet) -> Claimed {
    match claim_or_refuse(core, blocks, false).await {
        Ok(claimed) => claimed,
        Err(_) => unreachable!("it does not take no for an answer"),
    }
}

/// Claims all blocks.
pub async fn claim_all(core: &CoreHandle) -> Claimed {
    claim(core, all_blocks()).await
}

/// [`claim`] for a client, who is not to wait for a script that runs for long; this node's primary does, or its data would be
/// others. Error: one does.
pub async fn claim_free(
    core: &CoreHandle,
    blocks: NumberSet,
    caller: Caller,
) -> Result<Claimed, Error> {
    claim_or_refuse(core, blocks, !caller.is_primary).await
}

async fn claim_or_refuse(
    core: &CoreHandle,
    blocks: NumberSet,
    is_refusable: bool,
) -> Result<Claimed, Error> {
    loop {
        let answer = {
            let mut core = core.borrow_mut();
            if core.claim(&blocks) {
                // What this core did with them so far comes before.
                core.publish_effects();
                core.shard.park(&blocks);
                core.server.refresh_wall_clock();
                return Ok(Claimed { blocks, is_own: true });
            }
            // Those who wait are told once, which may have been before.
            if is_refusable && let Some(error) = core.busy_with(&blocks) {
                return Err(error);
            }
            let (call, answer) = core.server.calls.expect();
            let core = &mut *core;
            core.block_waits.look_again(&core.shard, &blocks);
            core.block_waits.tasks.push(WaitingTask { call, blocks, is_refusable });
            answer
        };
        if let Ok(refused) = answer.await.downcast::<Refused>() {
            return Err(refused.0);
        }
    }
}

/// Does something that writes although no command has just been let in for it: it waits while `is_held` says that writes are held
/// back. Whoever holds them has seen the last one.
pub async fn write_with<T>(
    core: &CoreHandle,
    blocks: NumberSet,
    is_held: fn(&Pause) -> bool,
    work: impl FnOnce(&mut Core) -> T,
) -> T {
    loop {
        let claimed = claim(core, blocks).await;
        if !is_held(&core.borrow().server.pause) {
            return claimed.use_once(core, work);
        }
        claimed.release(core);
        sleep_ms(core, 1).await;
    }
}

/// Runs `job` on core `to`, on data that has no blocks yet: not while somebody has all, and not while `is_held`; see
/// [`write_with`].
pub async fn while_it_moves<T: Send + 'static>(
    core: &CoreHandle,
    to: usize,
    is_held: fn(&Pause) -> bool,
    job: impl FnOnce(&mut Core) -> T + Send + 'static,
) -> T {
    let run = async move |core: CoreHandle| {
        let first = core.borrow().shard.own.at(0);
        write_with(&core, NumberSet::of(first), is_held, job).await
    };
    let is_here = core.borrow().server.id == to;
    match is_here {
        true => run(Rc::clone(core)).await,
        false => task_at(core, CoreId::new(to), run).await,
    }
}

impl Claimed {
    /// Of a transaction that has claimed them.
    pub fn of_transaction(blocks: NumberSet) -> Claimed {
        Claimed { blocks, is_own: false }
    }

    /// Blocks that were parked for a task.
    pub fn parked(blocks: NumberSet) -> Claimed {
        Claimed { blocks, is_own: true }
    }

    /// Works with them on the task's core.
    pub fn with<T>(&self, core: &CoreHandle, work: impl FnOnce(&mut Core) -> T) -> T {
        core.borrow_mut().inside(&self.blocks, work)
    }

    /// The same, and releases them.
    pub fn use_once<T>(self, core: &CoreHandle, work: impl FnOnce(&mut Core) -> T) -> T {
        let result = self.with(core, work);
        self.release(core);
        result
    }

    /// Runs `job` on core `to`, which is lent the blocks that it looks after.
    pub async fn on_core<T: Send + 'static>(
        &self,
        core: &CoreHandle,
        to: usize,
        job: impl FnOnce(&mut Core) -> T + Send + 'static,
    ) -> T {
        let blocks = self.blocks;
        on_core(core, to, move |core| core.with_lent(&blocks, job)).await
    }

    /// Runs `job` on every core, each of which is lent the blocks that it looks after.
    pub async fn on_all_cores<T: Send + 'static>(
        &self,
        core: &CoreHandle,
        job: impl Fn(&mut Core) -> T + Send + Clone + 'static,
    ) -> Vec<T> {
        let blocks = self.blocks;
        on_all_cores(core, move |core| core.with_lent(&blocks, &job)).await
    }

    /// Publishes what was done as one piece, then lets others have the blocks: what they do next comes behind it.
    pub fn release_with(self, core: &CoreHandle, effects: &mut Effects) {
        if self.is_own {
            core.borrow_mut().publish_transaction(effects);
            self.release(core);
        }
    }

    /// Lets others have the blocks.
    pub fn release(self, core: &CoreHandle) {
        if self.is_own {
            core.borrow_mut().free_blocks(&self.blocks);
        }
    }
}

impl Core {
    /// Works with those of `blocks` that this core looks after. Whoever has claimed them waits for it.
    pub fn with_lent<T>(&mut self, blocks: &NumberSet, work: impl FnOnce(&mut Core) -> T) -> T {
        let own = self.shard.own.iter().filter(|block| blocks.contains(*block)).collect();
        self.inside(&own, work)
    }
}
