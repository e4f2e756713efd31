//! Lets a connection wait for the disk without a lock, and reads ahead for its later commands.

use std::sync::Arc;

use ahash::{HashMap, HashSet};
use futures_util::FutureExt;
use ringfort_commands::cold;
use ringfort_commands::table::{Command, Handler, SessionCommand};
use ringfort_core::clients::waiters::Waiter;
use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_resp::{Batch, Limits, Parser};
use ringfort_server::conditions::{until, until_or_deadline};
use ringfort_server::{ConnectionId, Flow, Scheduler, Wait, input};

use super::budget::{LARGE_BYTES, ReadBudget, Share};
use super::read_set::ReadSet;
use crate::execute::Context;
use crate::node::Node;
use crate::worker::{Worker, WorkerHandle};

/// Reading ahead stops after this many commands, or this many bytes of their input or their values.
const AHEAD_COMMANDS_MAX: usize = 64;
const AHEAD_INPUT_BYTES_MAX: usize = 16 << 10;
const AHEAD_VALUE_BYTES_MAX: usize = 256 << 10;

/// How long finished reads are kept for a command that waits for neither a lock nor a turn.
const HOLD_MS: u64 = 1000;

/// What needs a connection's reads. This decides when they stop counting against the read budget.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadsFor {
    /// A key command, which has loaded its values by the time it becomes a task.
    Command,
    /// A transaction or script, whose task loads them.
    Unit,
}

/// The reads that blocked clients will ask for again, and until when they are kept.
#[derive(Default)]
pub(super) struct Holds(HashMap<Waiter, (Box<ReadSet>, u64)>);

impl Holds {
    pub(super) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|_, (_, until_ms)| *until_ms > now_ms);
    }
}

impl<N: Node> Worker<N> {
    /// Makes a connection repeat its command once `reads` are done.
    #[cold]
    pub(crate) fn wait_for_reads(
        &mut self,
        index: ConnectionId,
        reads: Box<ReadSet>,
        purpose: ReadsFor,
    ) -> Flow {
        let generation = self.server().generation(index);
        let share = self.own_tier().offered_share.take();
        self.spawn(resume_when_read(self.task_handle(), index, generation, reads, purpose, share));
        Flow::Wait(Wait::Disk)
    }

    /// Starts the reads of a blocked client, and keeps them for its next attempt.
    pub(crate) fn hold_for_waiter(&mut self, waiter: Waiter, mut reads: Box<ReadSet>) {
        if reads.advance() {
            // No read will end, and cause the iteration for that attempt.
            self.spawn(async {});
        }
        let until_ms = self.now().mono_ms() + HOLD_MS;
        self.own_tier().holds.0.insert(waiter, (reads, until_ms));
    }

    fn resume_from_disk(&mut self, index: ConnectionId, generation: u32) {
        if let Some(connection) = self.server_mut().connection_of(index, generation) {
            connection.set_wait(Wait::None);
            input::resumed(self, index);
        }
    }

    fn wait_of(&mut self, index: ConnectionId, generation: u32) -> Wait {
        self.server_mut().connection_of(index, generation).map_or(Wait::None, |it| it.wait())
    }

    /// Makes a connection wait until the values of a transaction or script have been read, so that
    /// it rarely waits for the disk while it holds locks. Returns `None` if it may start now. Fails
    /// if a value is unreadable, which would otherwise stop it halfway. What exceeds
    /// [`LARGE_BYTES`] is read when it is needed.
    pub(crate) fn read_for_unit<'c>(
        &mut self,
        index: ConnectionId,
        commands: impl Iterator<Item = Command<'c>> + Clone,
        context: Context,
    ) -> Result<Option<Flow>, Error> {
        if self.tier().is_none() {
            return Ok(None);
        }
        let may_write = commands.clone().any(|command| command.spec.may_write());
        let mut reads = self.reads_for(commands, context, LARGE_BYTES);
        if !reads.is_ready() {
            return Ok(Some(self.wait_for_reads(index, Box::new(reads), ReadsFor::Unit)));
        }
        // The primary's stream learns of the error from the command itself.
        if context.caller.is_primary {
            return Ok(None);
        }
        if may_write && !reads.list().is_empty() {
            self.check_tier_disk()?;
        }
        reads.list().iter().try_for_each(|read| read.with_record(|_| Ok(())))?;
        Ok(None)
    }

    /// Returns the reads that the first commands in `input` will need.
    pub fn read_ahead(&mut self, input: &[u8], context: Context) -> ReadSet {
        let input = &input[..input.len().min(AHEAD_INPUT_BYTES_MAX)];
        let mut batch = Batch::default();
        // An error is reported when its command's turn comes.
        let _ = Parser::default().parse(input, &Limits::NONE, AHEAD_COMMANDS_MAX, &mut batch);
        let commands = (0..batch.len()).filter_map(|at| Command::of(batch.args(at, input)).ok());
        self.reads_for(commands, context, AHEAD_VALUE_BYTES_MAX)
    }

    /// Returns the reads for `commands`, until they would exceed `bytes_max`. It skips the keys
    /// whose stripes are locked, or that an earlier command deletes or overwrites.
    fn reads_for<'c>(
        &mut self,
        commands: impl Iterator<Item = Command<'c>>,
        mut context: Context,
        bytes_max: usize,
    ) -> ReadSet {
        let mut reads = ReadSet::new(&self.own_tier().reads);
        let mut replaced = HashSet::default();
        for command in commands {
            if let Handler::Session(SessionCommand::Select) = command.spec.handler {
                context.database =
                    self.database_named(command.args.at(1)).unwrap_or(context.database);
            }
            for name in cold::value_keys(&command) {
                if replaced.contains(&(context.database, name)) {
                    continue;
                }
                let Some(mut locked) = self.lock_one(slot_of(name).stripe()) else { continue };
                let keys = context.keys(locked.keyspace_mut(), None);
                let Some(value) = cold::value_of(&keys, name) else { continue };
                if reads.bytes() + value.extent.id().bytes() > bytes_max {
                    return reads;
                }
                reads.add(&value.extent);
            }
            replaced.extend(cold::replaced_keys(&command).map(|name| (context.database, name)));
        }
        reads
    }

    /// Returns the reads for the commands in the input of a connection that waits.
    fn read_ahead_for(&mut self, index: ConnectionId, generation: u32) -> Option<ReadSet> {
        self.server_mut().connection_of(index, generation)?;
        let connection = self.server_mut().take_connection(index)?;
        let reads = self.read_ahead(connection.input(), self.context_of(&connection));
        self.server_mut().put_connection(index, connection);
        Some(reads)
    }
}

/// `previous_share` is that of the connection's last reads, if those have only just ended.
async fn resume_when_read<N: Node>(
    worker: WorkerHandle<N>,
    index: ConnectionId,
    generation: u32,
    mut reads: Box<ReadSet>,
    purpose: ReadsFor,
    previous_share: Option<Share>,
) {
    // The connection has its remaining input only now.
    let Some(mut ahead) = worker.borrow_mut().read_ahead_for(index, generation) else { return };
    let shared = Arc::clone(&worker.borrow_mut().own_tier().shared);
    // A command that has most of its values needs the few that were demoted while it waited. In a
    // second wait, the same could happen again.
    let is_completing = 2 * reads.unbegun_bytes() < reads.bytes();
    let mut share = previous_share;
    if !is_completing {
        share = None;
    }
    if share.is_none() {
        share = take_share(shared.read_budget(), &mut reads, &mut ahead).await;
    }
    if worker.borrow_mut().wait_of(index, generation) != Wait::Disk {
        return;
    }
    reads.advance();
    ahead.done().await;
    reads.done().await;
    worker.borrow_mut().own_tier().offered_share = share;
    worker.borrow_mut().resume_from_disk(index, generation);
    let share = worker.borrow_mut().own_tier().offered_share.take();
    wait_until_run(&worker, index, generation, purpose, share).await;
}

/// Waits until the budget has room for both sets. The command's values count even if another one is
/// reading them, because that may end first.
async fn take_share(
    budget: &ReadBudget,
    reads: &mut ReadSet,
    ahead: &mut ReadSet,
) -> Option<Share> {
    let bytes = reads.bytes() + ahead.unbegun_bytes();
    if let Some(share) = budget.share(bytes).now_or_never() {
        return share;
    }
    reads.release_during(ahead.release_during(budget.share(bytes))).await
}

/// Waits until a resumed command has run, or has passed its reads to another task.
async fn wait_until_run<N: Node>(
    worker: &WorkerHandle<N>,
    index: ConnectionId,
    generation: u32,
    purpose: ReadsFor,
    share: Option<Share>,
) {
    let wait_of = move |worker: &mut Worker<N>| worker.wait_of(index, generation);
    let has_run = move |worker: &mut Worker<N>| match wait_of(worker) {
        Wait::None | Wait::Output | Wait::Disk => true,
        // It may be blocked, or have a client that does not read. Other reads must not wait for that.
        Wait::Task => purpose == ReadsFor::Command,
        _ => false,
    };
    if has_run(&mut worker.borrow_mut()) {
        return;
    }
    let deadline_us = worker.borrow().now().mono_us + HOLD_MS * 1000;
    until_or_deadline(worker, deadline_us, has_run).await;
    drop(share);
    // Or a command could lose each of its turns, for a lock or to compute, to the disk.
    until(worker, move |worker| !matches!(wait_of(worker), Wait::Stripes | Wait::Executor)).await;
}
