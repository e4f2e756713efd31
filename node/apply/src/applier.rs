//! Applies an AOF, or the log that was buffered during a full sync: in order, without expiring
//! keys, and without replies.
//!
//! Runs of key commands execute while all stripes are locked, or as [`plans`]. A transaction runs
//! only once its EXEC has arrived.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_cluster::slots::SlotSet;
use ringfort_commands::table::{Command, Flags, Handler, OwnedCommand, SessionCommand, lookup};
use ringfort_core::keyspace::guards::ParkedRef;
use ringfort_engine::cold::{ReadSet, wait_for_room};
use ringfort_engine::locks::{lock, lock_all};
use ringfort_engine::{CommandContext, Prepared};
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_resp::{Batch, Limits, Parser};
use ringfort_server::Handle;
use ringfort_server::tasks::next_iteration;

use crate::errors::{FatalError, note_primary_error, take_fatal};
use crate::filter::{Action, classify, unknown_command};
use crate::history::adopt_dialect;
use crate::plans::{self, BATCH_COMMANDS, PLAN_BYTES_MIN};
use crate::{Context, SharedStream};

/// The input's capacity that is kept after a long command.
const INPUT_BYTES_KEPT: usize = 1 << 20;

/// Applies a stream of commands that arrives in pieces, from an AOF or a buffered log.
pub struct Applier {
    /// Set for an AOF, to end [`SharedStream::is_file`] on drop.
    of_file: Option<Arc<SharedStream>>,
    database: usize,
    input: Vec<u8>,
    /// The length of the input's applied commands.
    applied: usize,
    /// The length of the applied commands plus those of the open transaction.
    parsed: usize,
    /// The bytes that were applied before those in `input`.
    applied_before: u64,
    parser: Parser,
    transaction: Option<Vec<OwnedCommand>>,
    reply: Vec<u8>,
    /// The cold values of the next commands.
    reads: Option<ReadSet>,
}

/// A part of the stream that cannot run under the applier's locks.
enum Task {
    Command(OwnedCommand),
    Transaction(Vec<OwnedCommand>),
    DropSlots(SlotSet),
}

/// Handles a REPLCONF in the stream.
pub type Replconf<C> = fn(&mut C, &Args);

impl Applier {
    /// Starts to apply the primary's log, which has selected `database`.
    pub fn of_log(database: usize) -> Applier {
        Applier {
            of_file: None,
            database,
            input: Vec::new(),
            applied: 0,
            parsed: 0,
            applied_before: 0,
            parser: Parser::default(),
            transaction: None,
            reply: Vec::new(),
            reads: None,
        }
    }

    /// Starts to apply an AOF. Until the applier is dropped, all workers treat a failing command as
    /// one from a file.
    pub fn of_file(cx: &impl Context) -> Applier {
        let shared = Arc::clone(&cx.stream().shared);
        shared.is_file.store(true, Relaxed);
        let mut applier = Applier::of_log(0);
        applier.of_file = Some(shared);
        applier
    }

    /// Applies the commands that `bytes` complete, and lets the event loop run. After an error, the
    /// applier must not be used for more.
    pub async fn apply<C: Context>(
        &mut self,
        cx: &Handle<C>,
        bytes: &[u8],
        replconf: Replconf<C>,
    ) -> Result<(), FatalError> {
        adopt_dialect(&mut *cx.borrow_mut());
        let mut input = std::mem::take(&mut self.input);
        input.drain(..self.applied);
        if self.applied > INPUT_BYTES_KEPT {
            input.shrink_to(INPUT_BYTES_KEPT);
        }
        self.applied_before += self.applied as u64;
        self.parsed -= std::mem::take(&mut self.applied);
        input.extend_from_slice(bytes);
        let result = self.run(cx, &input, replconf).await;
        self.input = input;
        self.reads = None;
        next_iteration().await;
        wait_for_room(cx).await;
        result
    }

    /// Returns the commands that the last call has applied.
    pub fn last_applied(&self) -> &[u8] {
        &self.input[..self.applied]
    }

    /// Returns the incomplete command or transaction that follows them.
    pub fn unapplied(&self) -> &[u8] {
        &self.input[self.applied..]
    }

    /// Returns the total length of the commands that all calls have applied.
    pub fn applied_bytes(&self) -> u64 {
        self.applied_before + self.applied as u64
    }

    /// Returns the database that the applied commands have selected.
    pub fn database(&self) -> usize {
        self.database
    }

    async fn run<C: Context>(
        &mut self,
        cx: &Handle<C>,
        input: &[u8],
        replconf: Replconf<C>,
    ) -> Result<(), FatalError> {
        loop {
            while self.run_plan(cx, input).await? {}
            if self.parsed == input.len() {
                return Ok(());
            }
            let locked = lock_all(cx).await;
            let parked_ref = locked.parked_ref();
            let task = parked_ref.with(&mut *cx.borrow_mut(), |cx| {
                self.run_locked(cx, &parked_ref, input, replconf)
            });
            locked.release(cx);
            let Some(task) = task? else { return Ok(()) };
            self.parser.restart();
            self.read_ahead(cx, &input[self.applied..]).await;
            self.run_task(cx, task).await?;
        }
    }

    /// Reads the cold values of the first commands of `input` together, and without locks.
    async fn read_ahead(&mut self, cx: &Handle<impl Context>, input: &[u8]) {
        if cx.borrow().cold_reads().is_none() {
            return;
        }
        wait_for_room(cx).await;
        let context = CommandContext::of_node(self.database, cx.borrow().now().wall_ms);
        let reads = cx.borrow_mut().read_ahead(input, context);
        self.reads.insert(reads).done().await;
    }

    /// Applies the next commands on several workers. Returns false, and applies nothing, if no plan
    /// is worthwhile for them.
    async fn run_plan(
        &mut self,
        cx: &Handle<impl Context>,
        input: &[u8],
    ) -> Result<bool, FatalError> {
        let may_plan = cx.borrow().workers() > 1 && plans::is_order_free(&*cx.borrow());
        if !may_plan || self.transaction.is_some() || input.len() - self.parsed < PLAN_BYTES_MIN {
            return Ok(false);
        }
        let mut planner = plans::new_planner(&*cx.borrow(), self.database);
        planner.extend(&input[self.parsed..]);
        let plan = planner.finish();
        let bytes = plan.bytes;
        let database = plan.database;
        if bytes < PLAN_BYTES_MIN {
            return Ok(false);
        }
        let locked = lock(cx, plan.stripes).await;
        plans::run_plan(cx, plan, &locked).await;
        locked.release(cx);
        self.parser.restart();
        self.parsed += bytes;
        self.end_command(&mut *cx.borrow_mut(), false)?;
        self.database = database;
        Ok(true)
    }

    /// Runs commands up to the end of `input`, or up to one that needs a task.
    fn run_locked<C: Context>(
        &mut self,
        cx: &mut C,
        parked_ref: &ParkedRef,
        input: &[u8],
        replconf: Replconf<C>,
    ) -> Result<Option<Task>, FatalError> {
        let mut batch = Batch::default();
        let mut prepared = Vec::new();
        loop {
            let start = self.parsed;
            let rest = &input[start..];
            batch.clear();
            let (span, syntax) = self.parser.parse(rest, &Limits::NONE, BATCH_COMMANDS, &mut batch);
            cx.look_up(self.database, &batch, rest, &mut prepared);
            for (at, prepared) in prepared.iter().enumerate() {
                self.parsed = start + batch.end(at);
                let is_exec = self.transaction.is_some();
                let task =
                    self.take_command(cx, parked_ref, batch.args(at, rest), prepared, replconf)?;
                if task.is_some() {
                    return Ok(task);
                }
                self.end_command(cx, is_exec)?;
            }
            self.parsed = start + span;
            syntax.map_err(|error| error.text())?;
            if batch.is_empty() {
                return Ok(None);
            }
        }
    }

    /// Runs, queues or skips one command, or returns the task that must run it.
    fn take_command<C: Context>(
        &mut self,
        cx: &mut C,
        parked_ref: &ParkedRef,
        args: Args,
        prepared: &Prepared,
        replconf: Replconf<C>,
    ) -> Result<Option<Task>, String> {
        use SessionCommand::{Discard, Exec, Multi, Replconf, Select};
        let is_file = self.of_file.is_some();
        let in_transaction = self.transaction.is_some();
        match classify(cx, &args, prepared.spec, is_file, in_transaction)? {
            Action::Run => {}
            Action::Skip(_) => return Ok(None),
            Action::DropSlots(slots) => return Ok(Some(Task::DropSlots(slots))),
        }
        let Some(spec) = prepared.spec else {
            let original = cx.original_name(&args).ok_or_else(|| unknown_command(&args))?;
            let args = original.args();
            let spec = Some(lookup::resolve_quietly(&args).ok_or_else(|| unknown_command(&args))?);
            return self.take_command(
                cx,
                parked_ref,
                args,
                &Prepared { spec, ..*prepared },
                replconf,
            );
        };
        let command = Command { spec, args };
        match (spec.handler, &mut self.transaction) {
            (Handler::Keys(_), None) if !Self::try_load(cx, self.database, &command) => {
                return Ok(Some(Task::Command(command.into())));
            }
            (Handler::Keys(_) | Handler::Session(Select), None) => {
                self.run_command(cx, command, prepared)
            }
            (Handler::Session(Multi), None) => self.transaction = Some(Vec::new()),
            (Handler::Session(Exec), Some(_)) => return Ok(self.run_transaction(cx, parked_ref)),
            (Handler::Session(Discard), Some(_)) => self.transaction = None,
            (Handler::Session(Multi), _) => note_primary_error(cx, spec, &Error::NESTED_MULTI),
            (Handler::Session(Exec), _) => note_primary_error(cx, spec, &Error::EXEC_WITHOUT_MULTI),
            (Handler::Session(Replconf), _) => replconf(cx, &args),
            (Handler::Node(_) | Handler::Script(_), None) => {
                return Ok(Some(Task::Command(command.into())));
            }
            (
                Handler::Keys(_) | Handler::Node(_) | Handler::Script(_) | Handler::Session(Select),
                Some(queue),
            ) => queue.push(command.into()),
            // The other commands, such as PING, concern only a connection, and there is none.
            (Handler::Session(_) | Handler::Container, _) => {}
        }
        Ok(None)
    }

    /// Returns whether the values of a key command are in memory now.
    #[inline]
    fn try_load(cx: &mut impl Context, database: usize, command: &Command) -> bool {
        cx.cold_reads().is_none()
            || cx.try_load(CommandContext::of_node(database, cx.now().wall_ms), command)
    }

    /// Runs a key command or a valid SELECT.
    #[inline]
    fn run_command(&mut self, cx: &mut impl Context, command: Command, prepared: &Prepared) {
        if !self.select(cx, &command) {
            let context = CommandContext::of_node(self.database, cx.now().wall_ms);
            cx.apply_command(context, command, prepared, &mut self.reply);
        }
    }

    /// Switches the database if `command` is a SELECT, and returns whether it is one.
    #[inline]
    fn select(&mut self, cx: &impl Context, command: &Command) -> bool {
        let Handler::Session(SessionCommand::Select) = command.spec.handler else { return false };
        self.database = cx.database_named(command.args.at(1)).expect("`classify` has checked it");
        true
    }

    /// Runs the queued transaction, or returns a task for it if one of its commands may have to
    /// wait.
    fn run_transaction(&mut self, cx: &mut impl Context, parked_ref: &ParkedRef) -> Option<Task> {
        let queue = self.transaction.take()?;
        let needs_task = |command: &OwnedCommand| match command.spec.handler {
            Handler::Node(_) | Handler::Script(_) => true,
            // After a SELECT, or with key patterns or links, the keys depend on the earlier commands.
            // Their cold values cannot be loaded in advance.
            Handler::Session(_) => cx.cold_reads().is_some(),
            _ if command.get().has_pattern_keys() => cx.cold_reads().is_some(),
            _ if command.spec.flags.contains(Flags::LINKED_KEYS) => cx.cold_reads().is_some(),
            _ => !Self::try_load(cx, self.database, &command.get()),
        };
        if queue.iter().any(needs_task) {
            return Some(Task::Transaction(queue));
        }
        let unprepared = Prepared::default();
        cx.inside(parked_ref, |cx| {
            for command in &queue {
                self.run_command(cx, command.get(), &unprepared);
            }
        });
        None
    }

    async fn run_task<C: Context>(&mut self, cx: &Handle<C>, task: Task) -> Result<(), FatalError> {
        let context = CommandContext::of_node(self.database, cx.borrow().now().wall_ms);
        let is_exec = matches!(task, Task::Transaction(_));
        match task {
            Task::Command(command) => C::apply_unit(cx, context, vec![command]).await,
            Task::Transaction(queue) => {
                for command in &queue {
                    self.select(&*cx.borrow(), &command.get());
                }
                C::apply_unit(cx, context, queue).await;
            }
            Task::DropSlots(slots) => C::drop_keys(cx, &slots).await,
        }
        self.end_command(&mut *cx.borrow_mut(), is_exec)
    }

    /// Counts the parsed commands as applied, unless the last has failed or a transaction is open.
    #[inline]
    fn end_command(&mut self, cx: &mut impl Context, is_exec: bool) -> Result<(), FatalError> {
        if let Some(error) = take_fatal(cx, self.of_file.is_some(), || is_exec) {
            return Err(error);
        }
        if self.transaction.is_none() {
            self.applied = self.parsed;
        }
        Ok(())
    }
}

impl Drop for Applier {
    fn drop(&mut self) {
        if let Some(shared) = &self.of_file {
            shared.is_file.store(false, Relaxed);
        }
    }
}
