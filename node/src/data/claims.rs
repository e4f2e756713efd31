//! Stripe locking, for single commands and for tasks that span several event loop iterations.
//!
//! A command locks the stripes of its keys, runs, and unlocks them ([`Core::claim`],
//! [`Core::end_unit`]). If a lock is not available after a short spin, the connection waits and the
//! worker serves the next one. A task holds a [`StripeGuard`] guard: its stripes stay locked across
//! awaits, and it can lend each stripe to its owner worker. Locking all stripes stops all key
//! access on the node.

use std::rc::Rc;

use ringfort_core::command_table::Command;
use ringfort_core::error::Error;
use ringfort_core::keyspace::keys::Caller;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::propagation::commands::PropagatedCommands;
use ringfort_core::slot::{BLOCKS, slot_of};
use ringfort_core::store::number_set::NumberSet;
use ringfort_server::pause::Pause;
use ringfort_server::tasks::{on_all_cores, on_core, sleep_ms, task_at};
use ringfort_server::{CoreId, Flow, Role, Wait};

use crate::data::core::{Core, CoreHandle};

/// The connections and tasks of one worker that wait for stripe locks.
#[derive(Default)]
pub struct BlockWaits {
    connections: Vec<u32>,
    tasks: Vec<WaitingTask>,
    /// A waiter needs a lock that is held only briefly, so retry in every iteration.
    is_short: bool,
}

struct WaitingTask {
    /// The call that is completed to make the task retry.
    call: u64,
    blocks: NumberSet,
    /// Fail with BUSY instead of waiting for a long script.
    is_refusable: bool,
}

/// Tells a waiting task that a long-running script holds the locks it needs; see
/// [`Core::refuse_waiting`].
struct LockRefused(Error);

impl BlockWaits {
    /// Schedules another attempt to lock `blocks`. A task that holds them signals when it unlocks;
    /// other locks are polled in every iteration.
    pub fn look_again(&mut self, shard: &Keyspace, blocks: &NumberSet) {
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
    /// Returns the stripes that contain a command's keys.
    pub fn blocks_of(&self, command: &Command) -> NumberSet {
        if command.has_pattern_keys() {
            return all_blocks();
        }
        command.keys().map(|key| slot_of(key).block()).collect()
    }

    /// Tries to lock all of `blocks` until [`Core::end_unit`]. Returns false, with none locked, if
    /// any is unavailable.
    #[inline]
    pub fn claim(&mut self, blocks: &NumberSet) -> bool {
        // Never wait for a lock while holding another one: that could deadlock.
        self.unlock_all();
        self.shard.hold().try_lock_all(blocks)
    }

    /// Tries to lock a single stripe until [`Core::end_unit`]. Returns false if it is unavailable.
    #[inline]
    pub fn claim_one(&mut self, block: usize) -> bool {
        if self.commands_together > 0 && !self.shard.hold().try_lock_once(block) {
            self.unlock_all();
        }
        self.shard.hold().try_take(block)
    }

    /// Suspends a connection until the stripes that its next command needs may be free.
    #[cold]
    pub fn wait_for_blocks(&mut self, index: u32, blocks: &NumberSet) -> Flow {
        self.stats.claim_waits += 1;
        self.block_waits.look_again(&self.shard, blocks);
        self.block_waits.connections.push(index);
        Flow::Wait(Wait::Blocks)
    }

    /// Ends an atomic unit: serves clients blocked on its keys, logs its writes, then unlocks its
    /// stripes.
    #[inline]
    pub fn end_unit(&mut self) {
        self.serve_waiters();
        self.unlock_all();
    }

    /// Like [`Core::end_unit`], for a pipelined command. A few consecutive writes are logged
    /// together, which halves the cost; their stripes stay locked until then.
    #[inline]
    pub fn end_command(&mut self) {
        const COMMANDS_TOGETHER: u32 = 8;
        self.serve_waiters();
        if !self.shard.effects.is_empty() && self.commands_together < COMMANDS_TOGETHER {
            self.commands_together += 1;
            return;
        }
        self.unlock_all();
    }

    #[inline]
    pub fn unlock_all(&mut self) {
        /// Bounds the buffer of propagated commands, which keeps its capacity.
        const UNLOGGED_BYTES_MAX: usize = 64 << 10;
        self.commands_together = 0;
        // A single worker logs all writes of an iteration together.
        if self.server.cores > 1 {
            self.publish_effects();
            self.shard.unlock_all();
        } else if self.shard.effects.bytes_len() > UNLOGGED_BYTES_MAX {
            self.publish_effects();
        }
    }

    /// Wakes all connections and tasks that wait for stripe locks, so that they retry.
    pub fn retry_claims(&mut self) {
        self.block_waits.is_short = false;
        for index in std::mem::take(&mut self.block_waits.connections) {
            self.server.end_wait(index, Wait::Blocks);
        }
        for task in std::mem::take(&mut self.block_waits.tasks) {
            self.server.calls.finish(task.call, Box::new(()));
        }
    }

    /// Runs `work` on stripes that a task has locked or lent, as part of a larger atomic unit.
    /// Blocked clients are not served until the unit ends. `work` must take any propagated commands
    /// that are to be logged with the unit.
    pub fn inside<T>(&mut self, blocks: &NumberSet, work: impl FnOnce(&mut Core) -> T) -> T {
        let before = self.shard.enter(blocks);
        let was_inside = std::mem::replace(&mut self.is_inside, true);
        let result = work(self);
        self.is_inside = was_inside;
        self.publish_effects();
        self.shard.leave(&before);
        result
    }

    /// Unlocks a task's stripes after serving the clients blocked on their keys.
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

    /// Fails the client tasks that wait for `blocks` with `error`, because a long-running script
    /// holds those locks.
    pub fn refuse_waiting(&mut self, blocks: NumberSet, error: &Error) {
        let is_refused = |task: &mut WaitingTask| task.is_refusable && task.blocks.meets(&blocks);
        let refused: Vec<_> = self.block_waits.tasks.extract_if(.., is_refused).collect();
        for task in refused {
            self.server.calls.finish(task.call, Box::new(LockRefused(error.clone())));
        }
        self.retry_claims();
    }
}

/// A guard for stripes locked by a task. It must be released explicitly.
#[must_use]
pub struct StripeGuard {
    pub blocks: NumberSet,
    /// False if the locks belong to the enclosing transaction.
    is_own: bool,
}

/// Locks the stripes, waiting as long as necessary.
pub async fn claim(core: &CoreHandle, blocks: NumberSet) -> StripeGuard {
    match claim_or_refuse(core, blocks, false).await {
        Ok(claimed) => claimed,
        Err(_) => unreachable!("a lock request that is not refusable cannot fail"),
    }
}

/// Locks all stripes, waiting as long as necessary.
pub async fn claim_all(core: &CoreHandle) -> StripeGuard {
    claim(core, all_blocks()).await
}

/// Like [`claim`], but fails with BUSY if a long-running script holds one of the locks. Commands
/// from this node's primary wait instead, or the replica would diverge.
pub async fn claim_free(
    core: &CoreHandle,
    blocks: NumberSet,
    caller: Caller,
) -> Result<StripeGuard, Error> {
    claim_or_refuse(core, blocks, !caller.is_primary).await
}

async fn claim_or_refuse(
    core: &CoreHandle,
    blocks: NumberSet,
    is_refusable: bool,
) -> Result<StripeGuard, Error> {
    loop {
        let answer = {
            let mut core = core.borrow_mut();
            if core.claim(&blocks) {
                // Log this worker's earlier writes to these stripes first.
                core.publish_effects();
                core.shard.park(&blocks);
                core.server.refresh_wall_clock();
                return Ok(StripeGuard { blocks, is_own: true });
            }
            // Waiters are refused only once, possibly before this task began to wait.
            if is_refusable && let Some(error) = core.busy_with(&blocks) {
                return Err(error);
            }
            let (call, answer) = core.server.calls.expect();
            let core = &mut *core;
            core.block_waits.look_again(&core.shard, &blocks);
            core.block_waits.tasks.push(WaitingTask { call, blocks, is_refusable });
            answer
        };
        if let Ok(refused) = answer.await.downcast::<LockRefused>() {
            return Err(refused.0);
        }
    }
}

/// Locks `blocks` and runs a write that has not just passed admission. Waits while `is_held`
/// reports that writes are paused, so that no write follows the start of a pause.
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

/// Runs `job` on worker `to`, on imported data that is not in any stripe yet. Waits while all
/// stripes are locked or `is_held` reports a pause; see [`write_with`].
pub async fn write_importing_slots<T: Send + 'static>(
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

impl StripeGuard {
    /// Wraps stripes that the enclosing transaction has locked. Releasing this guard does nothing.
    pub fn of_transaction(blocks: NumberSet) -> StripeGuard {
        StripeGuard { blocks, is_own: false }
    }

    /// Wraps stripes whose locks have already been transferred to the task.
    pub fn parked(blocks: NumberSet) -> StripeGuard {
        StripeGuard { blocks, is_own: true }
    }

    /// Runs `work` on the task's worker with access to the locked stripes.
    pub fn with<T>(&self, core: &CoreHandle, work: impl FnOnce(&mut Core) -> T) -> T {
        core.borrow_mut().inside(&self.blocks, work)
    }

    /// Runs `work` with access to the locked stripes, then unlocks them.
    pub fn use_once<T>(self, core: &CoreHandle, work: impl FnOnce(&mut Core) -> T) -> T {
        let result = self.with(core, work);
        self.release(core);
        result
    }

    /// Runs `job` on worker `to`, lending it the locked stripes that it owns.
    pub async fn on_core<T: Send + 'static>(
        &self,
        core: &CoreHandle,
        to: usize,
        job: impl FnOnce(&mut Core) -> T + Send + 'static,
    ) -> T {
        let blocks = self.blocks;
        on_core(core, to, move |core| core.with_lent(&blocks, job)).await
    }

    /// Runs `job` on every worker, lending each the locked stripes that it owns.
    pub async fn on_all_cores<T: Send + 'static>(
        &self,
        core: &CoreHandle,
        job: impl Fn(&mut Core) -> T + Send + Clone + 'static,
    ) -> Vec<T> {
        let blocks = self.blocks;
        on_all_cores(core, move |core| core.with_lent(&blocks, &job)).await
    }

    /// Logs `effects` as one transaction, then unlocks the stripes, so that later writes follow it
    /// in the log.
    pub fn release_with(self, core: &CoreHandle, effects: &mut PropagatedCommands) {
        if self.is_own {
            core.borrow_mut().publish_transaction(effects);
            self.release(core);
        }
    }

    /// Unlocks the stripes, unless they belong to an enclosing transaction.
    pub fn release(self, core: &CoreHandle) {
        if self.is_own {
            core.borrow_mut().free_blocks(&self.blocks);
        }
    }
}

impl Core {
    /// Runs `work` on the stripes in `blocks` that this worker owns. The task that holds their
    /// locks must wait for it to finish.
    pub fn with_lent<T>(&mut self, blocks: &NumberSet, work: impl FnOnce(&mut Core) -> T) -> T {
        let own = self.shard.own.iter().filter(|block| blocks.contains(*block)).collect();
        self.inside(&own, work)
    }
}
