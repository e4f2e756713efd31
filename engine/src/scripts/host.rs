//! The [`Host`] of running scripts: looks up, checks and runs the commands that they call, and
//! tells them when to yield or abort.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use ringfort_acl::{DenialReason, User};
use ringfort_commands::cold;
use ringfort_commands::table::{
    Command, Flags, Handler, Needs, NodeCommand, OwnedCommand, ProcessRole, SessionCommand,
};
use ringfort_core::keyspace::guards::LockedKeys;
use ringfort_core::propagation::commands::Targets;
use ringfort_net::Ticks;
use ringfort_resp::args::Args;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_resp::slot::{Slot, slot_of};
use ringfort_resp::{Protocol, Reply};
use ringfort_script::{FunctionFlags, Host, HostCallStatus, LogLevel, TickAction};
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Exclusive, Fingerprint};

use super::hints::Hint;
use super::reports::Reports;
use super::running::RunningScript;
use super::undo::Undo;
use crate::admission::{Permit, PinnedState};
use crate::conflicts::Progress;
use crate::execute::CommandContext;
use crate::frozen_clock::FrozenTime;
use crate::links;
use crate::locks::stripes_of_keys;
use crate::node::Node;
use crate::worker::Worker;

/// A script's first time slice, in nanoseconds. It is long enough that few scripts become tasks.
pub const FIRST_SLICE_NS: u32 = 1_000_000;
/// The shortest later time slice. Another client's command waits for up to two of them.
pub const SLICE_NS: u32 = 200_000;

/// A script whose held messages exceed this size locks all stripes, and then sends them.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

const NON_LOCAL_KEY: Error =
    Error::new("ERR Script attempted to access a non local key in a cluster node");

/// The state of a running script, kept across time slices.
pub struct ScriptState {
    pub context: CommandContext,
    /// The user whose permissions apply to the script's commands. `None` if it is unrestricted.
    pub user: Option<Arc<User>>,
    /// One of the script's commands was denied and recorded in ACL LOG.
    pub was_denied: bool,
    /// The flags that the running script or function declares, or `None` for a script without a
    /// shebang line; see [`ringfort_script::Script::flags`].
    pub flags: Option<FunctionFlags>,
    pub reads_only: bool,
    pub has_written: bool,
    /// What the script and its transaction have done so far.
    pub done: Progress,
    /// See [`Unit::first_stripes`](crate::unit::Unit::first_stripes).
    pub first_stripes: Option<NumberSet>,
    /// The slots outside those stripes that it has used, and whose handover therefore waits for it.
    pub later_slots: BTreeSet<Slot>,
    /// The reply of a script that is being aborted because its slot has moved.
    pub redirection: Option<Error>,
    /// Set for a script in a transaction, and for one that has written and been suspended since.
    pub pinned: Option<Rc<PinnedState>>,
    /// Where the script's next writes go (`redis.set_repl`).
    pub targets: Targets,
    /// `maxmemory` was exceeded when the script started, so commands that may allocate are
    /// rejected.
    pub out_of_memory: bool,
    /// The hash slot of the script's first key, declared or not, for scripts whose keys must all be
    /// in one slot. `None` until there is a key.
    pub slot: Option<Slot>,
    pub(crate) time: FrozenTime,
    /// The length of the current or next time slice, and when the current one ends.
    pub slice_ns: u32,
    pub slice_ends: Ticks,
    /// The undo log for rolling back the script's writes. `None` if the script or its transaction
    /// holds all stripes or is [`Exclusive`].
    pub undo: Option<Undo>,
    pub exclusive: Option<Exclusive>,
    /// Whether it runs in a worker's copy of a library with tables. It must then stay able to
    /// restart.
    pub uses_copied_library: bool,
    /// Set while the script is being aborted and rolled back.
    pub restart: Option<Restart>,
    /// The undeclared keys that it has used while it held whole stripes. `None` if it needs the
    /// whole node.
    pub other_keys: Option<Vec<Fingerprint>>,
    /// The index of the declared key that it has used last.
    pub last_key: usize,
    /// The suspended script's request to its task.
    pub asked: Option<Asked>,
    /// The encoded reply to the command that was run for the script while it was suspended.
    pub answer: Vec<u8>,
    /// The script's shared state for SCRIPT KILL and BUSY errors. `None` until it has run for
    /// longer than a time slice.
    pub running: Option<Arc<RunningScript>>,
    pub reports: Reports,
}

impl ScriptState {
    /// Whether a write that does not fit may still fail, as it would outside a script.
    fn may_fail_for_size(&self) -> bool {
        let allows_oom = self.flags.is_some_and(|flags| flags.contains(FunctionFlags::ALLOW_OOM));
        !self.has_written && self.pinned.is_none() && !allows_oom
    }

    /// Has a function that has just ended start again, if it has used an outdated copy of its
    /// library.
    pub(super) fn note_library_stateful(&mut self) {
        let is_killed = self.running.as_ref().is_some_and(|running| running.is_killed());
        if self.uses_copied_library && !is_killed {
            self.restart.get_or_insert(Restart::Exclusive);
        }
    }
}

/// The locks that a script lacked, and must wait for before it starts again.
#[derive(Clone, Copy)]
pub enum Restart {
    /// The stripes of undeclared keys that were locked.
    Keys(NumberSet),
    Exclusive,
    /// It needs the whole node, or has been interrupted.
    AllStripes,
}

pub enum Asked {
    Command(DeferredCommand),
    /// See [`Unit::widen`](crate::unit::Unit::widen).
    AllStripes,
    /// See [`MESSAGE_BYTES_MAX`].
    SendMessages,
}

/// A command that a script cannot run synchronously, and hands to its task.
pub struct DeferredCommand {
    pub command: OwnedCommand,
    pub protocol: Protocol,
}

/// The environment that runs a Lua script's Redis commands during one time slice.
pub struct ScriptHost<'t, N: Node> {
    pub worker: &'t mut Worker<N>,
    pub progress: &'t mut ScriptState,
    /// The command that has started the script, and its declared keys.
    pub script: &'t Command<'t>,
    pub keys: Args<'t>,
    /// The script's locks, if it holds only keys. It then latches their stripes for each command.
    pub narrowed: Option<&'t LockedKeys>,
}

/// Why a script's command has not run.
enum NotRun {
    /// It could not be rolled back, and another unit is exclusive.
    NotExclusive,
    /// It is long, or needs other workers or the client's connection.
    NeedsTask,
}

impl<N: Node> ScriptHost<'_, N> {
    /// Whether `command` needs nothing but the script's declared keys.
    fn stays_within_keys(&mut self, command: &Command) -> bool {
        let keys = self.keys;
        let last = &mut self.progress.last_key;
        // Scripts with many keys mostly use them in order.
        let mut is_declared = |name: &[u8]| {
            let found = (*last..keys.len()).chain(0..*last).find(|at| keys.at(*at) == name);
            found.inspect(|at| *last = *at).is_some()
        };
        match (command.spec.handler, command.spec.only_key()) {
            _ if !command.spec.takes(command.args.len()) => true,
            (Handler::Keys(_), Some(at)) => is_declared(command.args.at(at)),
            (Handler::Keys(_), None) => {
                !command.has_pattern_keys() && command.keys().all(is_declared)
            }
            (Handler::Node(_), _) => match command.needs() {
                Needs::Channel => !self.has_many_messages(),
                needs => needs == Needs::Nothing,
            },
            (Handler::Session(_) | Handler::Script(_) | Handler::Container, _) => true,
        }
    }

    fn has_many_messages(&self) -> bool {
        self.worker.keyspace().events.message_bytes() > MESSAGE_BYTES_MAX
    }

    /// Locks what `command` needs beyond the declared keys, or else returns how the script continues.
    fn lock_more(&mut self, command: &Command) -> Result<(), HostCallStatus> {
        if matches!(command.spec.handler, Handler::Keys(_)) && !command.has_pattern_keys() {
            return self.lock_undeclared(|| command.keys());
        }
        if !self.holds_node() {
            return Err(self.ask_for_node());
        }
        self.progress.other_keys = None;
        if command.spec.needs == Needs::Channel {
            self.progress.asked = Some(Asked::SendMessages);
            return Err(HostCallStatus::Again);
        }
        Ok(())
    }

    /// Like [`Self::lock_more`], for the keys that those of `command` link to.
    #[cold]
    fn lock_linked(&mut self, command: &Command) -> Result<(), HostCallStatus> {
        let mut linked = self.worker.linked_keys(command, self.progress.context.database, None);
        linked.retain(|name| !self.keys.iter().any(|declared| *declared == **name));
        if linked.is_empty() { Ok(()) } else { self.lock_undeclared(|| links::names(&linked)) }
    }

    fn lock_undeclared<'k, I: Iterator<Item = &'k [u8]>>(
        &mut self,
        keys: impl Fn() -> I,
    ) -> Result<(), HostCallStatus> {
        if !self.holds_node() {
            // While a script was suspended, other clients have written the keys that it has not
            // locked. Their expiry times and stream IDs could be later than the script's clock.
            if self.narrowed.is_some() {
                return Err(self.ask_for_node());
            }
            let stripes = stripes_of_keys(keys());
            let is_locked = self.worker.add_keys(&stripes, keys()).is_ok();
            if !is_locked || self.worker.is_kept_for_blocked(&stripes) {
                return Err(self.restart_or_widen(Restart::Keys(stripes)));
            }
        }
        if let Some(other_keys) = &mut self.progress.other_keys {
            let hasher = &self.worker.keyspace().hasher;
            other_keys.extend(keys().map(|name| hasher.key(name).fingerprint()));
        }
        Ok(())
    }

    fn holds_node(&self) -> bool {
        self.progress.undo.is_none() && self.worker.keyspace().lock_set().holds_node()
    }

    fn ask_for_node(&mut self) -> HostCallStatus {
        self.worker.scripts_mut().hints.add(self.script, Hint::WholeNode);
        self.restart_or_widen(Restart::AllStripes)
    }

    /// Whether an undeclared key of `command` is in a slot that has been handed over while the
    /// script ran. A handover waits only for the units that have locked its slots.
    fn has_lost_slot(&self, command: &Command) -> bool {
        let Some(kept) = self.progress.first_stripes else { return false };
        let is_lost = |slot: Slot| {
            let is_locked =
                kept.contains(slot.stripe()) || self.progress.later_slots.contains(&slot);
            !is_locked && N::has_handed_over(self.worker, slot)
        };
        self.worker.is_clustered() && command.keys().map(slot_of).any(is_lost)
    }

    /// Ends a script that has changed nothing, if its own slot has moved since it began. An error
    /// of one of its commands would reach the application, whereas clients follow a redirection.
    #[cold]
    fn redirect(&mut self) -> bool {
        let progress = &mut *self.progress;
        if progress.done == Progress::Repeatable && progress.pinned.is_none() {
            let CommandContext { database, caller, .. } = progress.context;
            progress.redirection =
                self.worker.admit_under(None, *self.script, database, caller).err();
        }
        progress.redirection.is_some()
    }

    /// Restarts the script, or has it wait for all stripes if it cannot be rolled back.
    fn restart_or_widen(&mut self, restart: Restart) -> HostCallStatus {
        if self.progress.undo.is_some() {
            return self.restart(restart);
        }
        self.progress.asked = Some(Asked::AllStripes);
        HostCallStatus::Again
    }

    /// Checks that a script may run the command `found`, which is `None` if unknown: its arity and
    /// flags, ACL permissions, memory, the node's state and cluster slots. Returns it with a
    /// permit.
    fn admit<'a>(&mut self, found: Option<Command<'a>>) -> Result<(Command<'a>, Permit), Error> {
        let Some(command @ Command { spec, args }) = found else {
            return Err(Error::new("ERR Unknown Redis command called from script"));
        };
        if !spec.takes(args.len()) {
            return Err(Error::new("ERR Wrong number of args calling Redis command from script"));
        }
        // A cluster change may wait for locks that the script holds, which would deadlock.
        let changes_cluster = matches!(spec.handler, Handler::Node(NodeCommand::Cluster))
            && spec.flags.contains(Flags::ADMIN);
        let is_allowed_by_debug = || {
            matches!(spec.handler, Handler::Node(NodeCommand::Debug | NodeCommand::ClientList))
                && self.worker.scripts().may_debug
        };
        if spec.flags.contains(Flags::NOSCRIPT) && !is_allowed_by_debug()
            || spec.is_container()
            || changes_cluster
        {
            return Err(Error::new("ERR This Redis command is not allowed from script"));
        }
        let worker = &mut *self.worker;
        let progress = &mut *self.progress;
        if let Some(user) = &progress.user
            && let Err(denial) =
                worker.server().check_permissions(user, &command, progress.context.database)
        {
            progress.reports.denied(&command, progress.context.database);
            return Err(match denial.reason {
                DenialReason::SortPattern => denial.error(user, &command),
                _ => denial.error_in_script(user, &command),
            });
        }
        // A proxy runs its clients' scripts as its own user, and an administrator may call a
        // function that another user has loaded. So no permission lets a script publish a hello.
        if command.publishes_hello() {
            return Err(Error::new("ERR Scripts cannot publish on __sentinel__:hello"));
        }
        let writes = spec.flags.contains(Flags::WRITE);
        if progress.reads_only && (writes || spec.flags.contains(Flags::MAY_REPLICATE)) {
            return Err(Error::new("ERR Write commands are not allowed from read-only scripts."));
        }
        let CommandContext { database, caller, .. } = progress.context;
        // Once a script has written, it must not be rejected, or it would be left half done.
        if !progress.has_written {
            if progress.out_of_memory && spec.flags.contains(Flags::DENYOOM) {
                return Err(Error::OUT_OF_MEMORY);
            }
            // Any write takes memory if its value is cold. Only the declared keys have been
            // checked.
            if progress.out_of_memory && writes && cold::value_keys(&command).next().is_some() {
                worker.check_tier_disk()?;
            }
            let allowed = N::check_restrictions(worker, caller, spec, std::iter::empty());
            let is_loading =
                allowed.as_ref().is_err_and(|error| error.kind() == ErrorKind::Loading);
            let has_waited = progress.running.is_some() || progress.pinned.is_some();
            let allowed = match &progress.pinned {
                Some(pinned) if pinned.writes.is_ok() => Ok(()),
                Some(pinned) if writes => allowed.and(pinned.writes.clone()),
                // A load that has begun since waits for the script's keys.
                _ if is_loading && !writes && has_waited => Ok(()),
                _ => allowed,
            };
            allowed.map_err(|error| match error.kind() {
                ErrorKind::PrimaryDown => {
                    Error::new("ERR Can not execute the command on a stale replica")
                }
                _ => error,
            })?;
        }
        let admitted = worker.admit_under(progress.pinned.as_deref(), command, database, caller);
        let permit = admitted.map_err(|error| match error.kind() {
            ErrorKind::ClusterDown => {
                Error::new("ERR Script attempted to execute a command while the cluster is down")
            }
            _ => NON_LOCAL_KEY,
        })?;
        if worker.is_clustered() {
            if self.has_lost_slot(&command) {
                return Err(NON_LOCAL_KEY);
            }
            self.check_cross_slot(&command)?;
            if let Some(kept) = self.progress.first_stripes {
                let slots =
                    command.keys().map(slot_of).filter(|slot| !kept.contains(slot.stripe()));
                self.progress.later_slots.extend(slots);
            }
        }
        self.progress.context.must_run = !writes || !self.progress.may_fail_for_size();
        if writes {
            self.progress.has_written = true;
            self.progress.done = Progress::Written;
        }
        Ok((command, permit))
    }

    /// Publishes the script's reports early if they take too much memory.
    fn limit_reports(&mut self) {
        if self.progress.reports.is_full() {
            self.worker.publish_reports(self.progress);
        }
    }

    #[cold]
    fn check_cross_slot(&mut self, command: &Command) -> Result<(), Error> {
        let progress = &mut *self.progress;
        if progress.flags.is_some_and(|flags| !flags.contains(FunctionFlags::ALLOW_CROSS_SLOT)) {
            for slot in command.keys().map(slot_of) {
                if *progress.slot.get_or_insert(slot) != slot {
                    return Err(Error::new(
                        "ERR Script attempted to access keys that do not hash to the same slot",
                    ));
                }
            }
        }
        Ok(())
    }

    /// Runs a script's command, appending to `reply`, if it needs only this worker and the script's
    /// locks, and is short.
    fn run(
        &mut self,
        command: &Command,
        permit: Permit,
        protocol: Protocol,
        reply: &mut Vec<u8>,
    ) -> Result<(), NotRun> {
        let args = &command.args;
        let worker = &mut *self.worker;
        let progress = &mut *self.progress;
        let context = CommandContext { protocol, ..progress.context }.for_script();
        let mut failed = false;
        match command.spec.handler {
            Handler::Keys(handler) => {
                if progress
                    .undo
                    .as_mut()
                    .is_some_and(|undo| !undo.prepare(worker, command, context))
                {
                    if progress.uses_copied_library {
                        return Err(NotRun::NotExclusive);
                    }
                    progress.exclusive = Some(worker.try_exclusive().ok_or(NotRun::NotExclusive)?);
                    progress.undo = None;
                }
                worker.server_mut().clock_mut().start_timing();
                let propagated = worker.keyspace().propagated.len();
                let admitted = permit.admit(*command, handler, context);
                let has_run = worker.run_if_short(&admitted, reply, Some(&mut progress.reports));
                worker.keyspace_mut().propagated.restrict_from(propagated, progress.targets);
                return if has_run { Ok(()) } else { Err(NotRun::NeedsTask) };
            }
            Handler::Session(SessionCommand::Select) => {
                let mut reply = Reply::new(reply, protocol);
                match worker.database_named(&args[1]) {
                    Ok(database) => {
                        progress.context.database = database;
                        reply.ok();
                    }
                    Err(error) => {
                        progress.reports.error(error.0.as_bytes());
                        failed = true;
                        reply.error(&error);
                    }
                }
            }
            Handler::Session(SessionCommand::Time) => {
                progress.time.reply(&mut Reply::new(reply, protocol));
            }
            Handler::Session(SessionCommand::Ping) if args.len() == 1 => {
                Reply::new(reply, protocol).simple("PONG");
            }
            Handler::Session(SessionCommand::Ping | SessionCommand::Echo) if args.len() == 2 => {
                Reply::new(reply, protocol).bulk(&args[1]);
            }
            Handler::Node(_) if command.spec.needs == Needs::Channel => {
                progress.done = progress.done.max(Progress::Unrepeatable);
                progress.undo.iter_mut().for_each(|undo| undo.note_effect(worker));
                let propagated = worker.keyspace().propagated.len();
                let receivers = worker.hold_message(command, context.database);
                worker.keyspace_mut().propagated.restrict_from(propagated, progress.targets);
                Reply::new(reply, protocol).int(receivers as i64);
            }
            _ => return Err(NotRun::NeedsTask),
        }
        worker.server_mut().clock_mut().start_timing();
        progress.reports.ran(worker, command, failed);
        Ok(())
    }

    fn restart(&mut self, restart: Restart) -> HostCallStatus {
        self.progress.restart = Some(restart);
        HostCallStatus::Never
    }

    /// Checks and runs a command, or hands it to the script's task. The script's keys are
    /// accessible.
    #[inline(always)]
    fn admit_and_run(
        &mut self,
        found: Option<Command>,
        protocol: Protocol,
        reply: &mut Vec<u8>,
    ) -> HostCallStatus {
        if let Some(command) = &found
            && !self.stays_within_keys(command)
            && let Err(status) = self.lock_more(command)
        {
            return status;
        }
        if let Some(command) = &found
            && command.spec.flags.contains(Flags::LINKED_KEYS)
            && command.spec.takes(command.args.len())
            && let Err(status) = self.lock_linked(command)
        {
            return status;
        }
        let (command, permit) = match self.admit(found) {
            Ok(admitted) => admitted,
            Err(_) if self.redirect() => return HostCallStatus::Never,
            Err(error) => {
                if let Some(Command { spec, .. }) = found {
                    self.progress.reports.rejected(spec);
                }
                self.progress.reports.error(error.0.as_bytes());
                Reply::new(reply, protocol).error(&error);
                return HostCallStatus::Done;
            }
        };
        if let Some(running) = &self.progress.running
            && (running.is_killed()
                || command.spec.flags.contains(Flags::WRITE) && !running.may_write())
        {
            return HostCallStatus::Never;
        }
        let database = self.progress.context.database;
        if let Some(line) = self.worker.server().monitor_line_of_script(database, &command) {
            self.progress.reports.monitor(line);
        }
        match self.run(&command, permit, protocol, reply) {
            Ok(()) => HostCallStatus::Done,
            Err(NotRun::NotExclusive) => self.restart(Restart::Exclusive),
            Err(NotRun::NeedsTask) => {
                self.progress.done = self.progress.done.max(Progress::after(command.spec));
                let command = DeferredCommand { command: command.into(), protocol };
                self.progress.asked = Some(Asked::Command(command));
                HostCallStatus::Later
            }
        }
    }

    #[cold]
    fn call_narrowed(
        &mut self,
        own: &LockedKeys,
        found: Option<Command>,
        protocol: Protocol,
        reply: &mut Vec<u8>,
    ) -> HostCallStatus {
        let ScriptHost { worker, progress, script, keys, .. } = self;
        own.with(*worker, |worker| {
            ScriptHost { worker, progress, script, keys: *keys, narrowed: Some(own) }
                .admit_and_run(found, protocol, reply)
        })
    }
}

impl<N: Node> Host for ScriptHost<'_, N> {
    fn call(&mut self, args: &Args, protocol: Protocol, reply: &mut Vec<u8>) -> HostCallStatus {
        if self.progress.restart.is_some() {
            return HostCallStatus::Never;
        }
        // A script can call a thousand commands between two ticks.
        if self.worker.server().clock().timed_since() >= self.progress.slice_ends {
            return HostCallStatus::Again;
        }
        self.limit_reports();
        let meant = self.worker.server().settings().resolve_rename(args);
        let found = meant.command(ProcessRole::OfData, *args);
        match self.narrowed {
            None => self.admit_and_run(found, protocol, reply),
            Some(own) => self.call_narrowed(own, found, protocol, reply),
        }
    }

    fn take_reply(&mut self, reply: &mut Vec<u8>) {
        *reply = std::mem::take(&mut self.progress.answer);
    }

    fn tick(&mut self) -> TickAction {
        // In a simulation, a short loop is enough for a script to outlast its time slice.
        #[cfg(feature = "simulation")]
        ringfort_net::simulation::advance_us((self.progress.slice_ns / 2000).into());
        let progress = &self.progress;
        if progress.restart.is_some() || progress.redirection.is_some() {
            return TickAction::End("Script is being aborted".to_owned());
        }
        if let Some(running) = &progress.running
            && running.is_killed()
        {
            let name = if running.is_function { "FUNCTION KILL" } else { "SCRIPT KILL" };
            return TickAction::End(format!("Script killed by user with {name}."));
        }
        match Ticks::now() >= progress.slice_ends {
            true => TickAction::Leave,
            false => TickAction::Continue,
        }
    }

    fn set_targets(&mut self, flags: u8) {
        // A failover or a restart would take back a write that is not propagated.
        self.progress.targets = match N::is_synchronous_primary(self.worker) {
            true => Targets::BOTH,
            false => Targets::from_bits_retain(flags),
        };
    }

    fn allows(&self, args: &Args) -> Option<bool> {
        let server = self.worker.server();
        let database = self.progress.context.database;
        let meant = server.settings().resolve_rename(args);
        let command = meant
            .command(ProcessRole::OfData, *args)
            .filter(|command| command.spec.takes(args.len()))?;
        let user = self.progress.user.as_ref();
        Some(user.is_none_or(|user| server.check_permissions(user, &command, database).is_ok()))
    }

    fn log(&mut self, level: LogLevel, text: &str) {
        self.limit_reports();
        self.progress.reports.log(level, text);
    }
}
