//! Lets a connection wait for the disk without a lock, and reads ahead for its later commands.

use std::sync::Arc;

use ahash::HashSet;
use ringfort_commands::cold;
use ringfort_commands::table::{Command, Handler, SessionCommand};
use ringfort_core::account::{Account, Reservation};
use ringfort_core::keyspace::extensions::LinkedKeys;
use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_resp::{Batch, Limits, Parser};
use ringfort_server::{ConnectionId, Flow, Held, Scheduler, Wait};

use super::budget::{LARGE_BYTES, ReadBudget};
use super::read_set::ReadSet;
use crate::execute::CommandContext;
use crate::links;
use crate::node::Node;
use crate::worker::{Worker, WorkerHandle};

/// Reading ahead stops after this many commands, or this many bytes of their input or their values.
const AHEAD_COMMANDS_MAX: usize = 64;
const AHEAD_INPUT_BYTES_MAX: usize = 16 << 10;
const AHEAD_VALUE_BYTES_MAX: usize = 256 << 10;

/// The user of a connection's reads. This decides when they stop counting against the read budget.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadsFor {
    /// A key command, which has loaded its values by the time it becomes a task.
    Command,
    /// A transaction or script, whose task loads them.
    Unit,
}

/// The finished reads of a connection's next commands.
struct HeldReads {
    _sets: [ReadSet; 2],
    reservation: Option<Reservation>,
    /// The account to which the reservation has yet to move, if the command waits again.
    waiting: Option<Account>,
    /// If they are for a transaction or script, its number among the connection's commands.
    unit: Option<u64>,
}

impl Held for HeldReads {
    fn outlasts(&mut self, wait: Wait, commands: u64) -> bool {
        match wait {
            Wait::NextIteration => true,
            // If the values were dropped, the command would have to wait for the disk again each
            // time it got its permit.
            Wait::Executor => {
                self.leave_read_budget();
                true
            }
            Wait::Stripes | Wait::Backlog => self.leave_read_budget(),
            Wait::Task => self.unit == Some(commands) && self.leave_read_budget(),
            _ => false,
        }
    }
}

impl HeldReads {
    /// Lets other commands read while this one waits. Returns `false` if there is no room for that.
    fn leave_read_budget(&mut self) -> bool {
        let (Some(reservation), Some(waiting)) = (&mut self.reservation, &self.waiting) else {
            return true;
        };
        let Some(moved) = waiting.try_reserve(reservation.bytes() as usize, LARGE_BYTES) else {
            return false;
        };
        *reservation = moved;
        self.waiting = None;
        true
    }
}

impl<N: Node> Worker<N> {
    /// Makes a connection repeat its command once `reads` are done.
    #[cold]
    pub(crate) fn wait_for_reads(
        &mut self,
        index: ConnectionId,
        reads: ReadSet,
        purpose: ReadsFor,
    ) -> Flow {
        let previous = self.server_mut().connections_mut().held_mut().take::<HeldReads>(index);
        // A few more of the command's values may have been demoted while it waited. If it queued
        // for the budget again, that could repeat for ever. So it keeps its reservation if it has
        // most of its values.
        let is_completing = 2 * reads.unbegun_bytes() < reads.bytes();
        let reservation = match previous {
            Some(held) if is_completing => held.reservation,
            _ => None,
        };
        let done = read(self.task_handle(), index, reads, purpose, reservation);
        self.server_mut().suspend(index, Wait::Disk, done)
    }

    /// Starts the reads of a blocked client, and keeps them for the next attempt to serve it.
    pub(crate) fn hold_for_waiter(&mut self, mut reads: ReadSet) {
        if reads.advance() {
            // No read will end, and cause the iteration for that attempt.
            self.spawn(async {});
        }
        self.own_tier().waiter_reads.push(reads);
    }

    /// Returns the reads of earlier attempts to serve blocked clients. Keep them during the next.
    pub(crate) fn take_waiter_reads(&mut self) -> Option<Vec<ReadSet>> {
        Some(std::mem::take(&mut self.tier_mut()?.waiter_reads))
    }

    /// Makes a connection wait until the values of a transaction or script have been read, so that
    /// it rarely waits for the disk while it holds locks. Returns `None` if it may start now. Fails
    /// if a value is unreadable, which would otherwise stop it halfway. What exceeds
    /// [`LARGE_BYTES`] is read when it is needed.
    pub(crate) fn read_for_unit<'c>(
        &mut self,
        index: ConnectionId,
        commands: impl Iterator<Item = Command<'c>> + Clone,
        context: CommandContext,
    ) -> Result<Option<Flow>, Error> {
        if self.tier().is_none() {
            return Ok(None);
        }
        let may_write = commands.clone().any(|command| command.spec.may_write());
        let mut reads = self.reads_for(commands, context, LARGE_BYTES);
        if !reads.is_ready() {
            return Ok(Some(self.wait_for_reads(index, reads, ReadsFor::Unit)));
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
    pub fn read_ahead(&mut self, input: &[u8], context: CommandContext) -> ReadSet {
        let input = &input[..input.len().min(AHEAD_INPUT_BYTES_MAX)];
        let mut batch = Batch::default();
        // An error is reported when the connection reaches that command.
        let _ = Parser::default().parse(input, &Limits::NONE, AHEAD_COMMANDS_MAX, &mut batch);
        let commands = (0..batch.len()).filter_map(|at| Command::of(batch.args(at, input)).ok());
        self.reads_for(commands, context, AHEAD_VALUE_BYTES_MAX)
    }

    /// Returns the reads for `commands`, until they would exceed `bytes_max`. It skips the keys
    /// whose stripes are locked, or that an earlier command deletes or overwrites.
    fn reads_for<'c>(
        &mut self,
        commands: impl Iterator<Item = Command<'c>>,
        mut context: CommandContext,
        bytes_max: usize,
    ) -> ReadSet {
        let mut reads = ReadSet::new(&self.own_tier().reads);
        let mut replaced = HashSet::default();
        for command in commands {
            if let Handler::Session(SessionCommand::Select) = command.spec.handler {
                context.database =
                    self.database_named(command.args.at(1)).unwrap_or(context.database);
            }
            let linked = self.peek_links(&command, context);
            for name in cold::value_keys(&command).chain(links::names(&linked)) {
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

    /// Returns the keys that `command` may reach through links, except from stripes that are locked.
    fn peek_links(&mut self, command: &Command, context: CommandContext) -> LinkedKeys {
        let mut linked = LinkedKeys::new();
        if !command.may_follow_links() {
            return linked;
        }
        for name in command.keys() {
            if let Some(mut locked) = self.lock_one(slot_of(name).stripe()) {
                context.keys(locked.keyspace_mut(), None).add_links(name, &mut linked);
            }
        }
        linked
    }

    /// Returns the reads for the commands in the input of a connection that waits.
    fn read_ahead_for(&mut self, index: ConnectionId) -> ReadSet {
        let connection = self.server_mut().take_connection(index).expect("closing ends the wait");
        let reads = self.read_ahead(connection.input(), self.context_of(&connection));
        self.server_mut().put_connection(index, connection);
        reads
    }
}

async fn read<N: Node>(
    worker: WorkerHandle<N>,
    index: ConnectionId,
    mut reads: ReadSet,
    purpose: ReadsFor,
    mut reservation: Option<Reservation>,
) -> HeldReads {
    // The connection gets its unprocessed input back only after it is suspended, so reading ahead
    // cannot start any earlier.
    let mut ahead = worker.borrow_mut().read_ahead_for(index);
    let shared = Arc::clone(&worker.borrow_mut().own_tier().shared);
    if reservation.is_none() {
        reservation = reserve(shared.read_budget(), &mut reads, &mut ahead).await;
    }
    reads.advance();
    ahead.done().await;
    reads.done().await;
    let waiting = reservation.as_ref().map(|_| shared.read_budget().waiting.clone());
    let started = worker
        .borrow_mut()
        .server_mut()
        .connection(index)
        .map(|connection| connection.started_commands());
    let unit = match purpose {
        ReadsFor::Unit => started.map(|started| started + 1),
        ReadsFor::Command => None,
    };
    HeldReads { _sets: [reads, ahead], reservation, waiting, unit }
}

/// Waits until the budget has room for both sets. The command's values count even if another one is
/// reading them, because that may end first.
async fn reserve(
    budget: &ReadBudget,
    reads: &mut ReadSet,
    ahead: &mut ReadSet,
) -> Option<Reservation> {
    let bytes = reads.bytes() + ahead.unbegun_bytes();
    let account = budget.account_for(bytes)?;
    if let Some(reservation) = account.try_reserve(bytes, LARGE_BYTES) {
        return Some(reservation);
    }
    let reservation = account.reserve(bytes, LARGE_BYTES);
    Some(reads.release_during(ahead.release_during(reservation)).await)
}
