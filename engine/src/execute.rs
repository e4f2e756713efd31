//! Runs key commands whose stripes are locked.

use ringfort_commands::cost;
use ringfort_commands::handlers::context::{Cx, Wait};
use ringfort_commands::job::Job;
use ringfort_commands::omission;
use ringfort_commands::table::Command;
use ringfort_core::command::growth;
use ringfort_core::keyspace::keys::{Caller, Keys};
use ringfort_core::keyspace::notify::EventClasses;
use ringfort_core::keyspace::view::{Keyspace, KeyspaceStats};
use ringfort_heap::Scope;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_resp::{Protocol, Reply};
use ringfort_server::Role;
use ringfort_store::Key;

use crate::admission::Admitted;
use crate::cold::{LoadedValues, ReadSet};
use crate::frozen_clock;
use crate::node::Node;
use crate::scripts::Reports;
use crate::worker::{Connection, Worker};

/// The client state and time that a command runs with.
#[derive(Clone, Copy, Debug)]
pub struct CommandContext {
    pub database: usize,
    pub protocol: Protocol,
    pub caller: Caller,
    /// The client ID, for the slow log.
    pub client: u64,
    /// The time that the command runs with, in milliseconds since the Unix epoch.
    pub now: i64,
    /// Whether it must not be refused for its size, because that would leave its transaction or
    /// script half done.
    pub must_run: bool,
}

/// How the attempt to run a command has ended. Unless it is done, it has no reply and is not
/// counted.
pub(crate) enum Attempted {
    Done,
    Blocked(Wait),
    /// It has changed nothing, and is left to [`long_commands`](crate::long_commands).
    Long(LoadedValues),
    /// It has not started, because it needs values that are being read.
    Cold(Box<ReadSet>),
}

impl CommandContext {
    /// Returns the context of a command that the node runs itself, with its primary's privileges.
    pub fn of_node(database: usize, now: i64) -> CommandContext {
        let caller = Caller { is_primary: true, ..Caller::default() };
        CommandContext {
            database,
            protocol: Protocol::Resp2,
            caller,
            client: 0,
            now,
            must_run: false,
        }
    }

    /// Marks the context as that of a command whose reply goes to a script; see
    /// [`Caller::is_script`].
    pub fn for_script(mut self) -> Self {
        self.caller.is_script = true;
        self
    }

    /// Returns a view of `keyspace` for a command with this context's database, time and client.
    /// `first` is the command's first key, if already hashed.
    #[inline]
    pub fn keys<'a>(&self, keyspace: &'a mut Keyspace, first: Option<Key<'a>>) -> Keys<'a> {
        Keys { keyspace, database: self.database, now: self.now, caller: self.caller, first }
    }
}

impl<N: Node> Worker<N> {
    /// Returns the context for a command that `connection` runs now.
    #[inline]
    pub(crate) fn context_of(&self, connection: &Connection<N>) -> CommandContext {
        CommandContext {
            database: connection.session().database,
            protocol: connection.session().protocol,
            caller: connection.session().caller,
            client: connection.id(),
            now: self.server().now().wall_ms,
            must_run: false,
        }
    }

    /// Runs a command, however long it takes, and appends its reply to `out`. A command that would
    /// block replies as if it had timed out. Its values must be [loaded](Worker::load_for).
    #[inline(always)]
    pub fn run_admitted(&mut self, admitted: &Admitted, out: &mut Vec<u8>) {
        let attempted = cost::unlimited(|| self.attempt_in_memory(admitted, out, None));
        if let Attempted::Blocked(wait) = attempted {
            self.time_out(admitted, wait, out, None);
        }
    }

    /// Like [`Worker::run_admitted`], but returns `false` instead of running a long command, or one
    /// whose values have yet to be read.
    #[inline(always)]
    #[must_use]
    pub(crate) fn run_if_short(
        &mut self,
        admitted: &Admitted,
        out: &mut Vec<u8>,
        reports: Option<&mut Reports>,
    ) -> bool {
        match self.attempt_in_unit(admitted, out, reports) {
            Attempted::Done => true,
            Attempted::Long(loaded) => {
                self.release_loaded(loaded, &admitted.context);
                false
            }
            Attempted::Blocked(_) | Attempted::Cold(_) => false,
        }
    }

    /// Like [`Worker::attempt`], but a command that would block replies as if it had timed out.
    #[inline(always)]
    pub(crate) fn attempt_in_unit(
        &mut self,
        admitted: &Admitted,
        out: &mut Vec<u8>,
        mut reports: Option<&mut Reports>,
    ) -> Attempted {
        let only_reads = frozen_clock::only_reads(admitted.command.spec);
        let attempt = |worker: &mut Self| worker.attempt(admitted, out, reports.as_deref_mut());
        match self.sparing_expired(only_reads, attempt) {
            Attempted::Blocked(wait) => {
                self.time_out(admitted, wait, out, reports);
                Attempted::Done
            }
            attempted => attempted,
        }
    }

    /// Ends a command that would block, but may not.
    #[cold]
    pub(crate) fn time_out(
        &mut self,
        admitted: &Admitted,
        wait: Wait,
        out: &mut Vec<u8>,
        reports: Option<&mut Reports>,
    ) {
        wait.timeout_reply.write(&mut Reply::new(out, admitted.context.protocol));
        self.conclude(&admitted.command, &admitted.context, false, 0, reports);
    }

    /// Like [`Worker::attempt`], but appends the reply to the output of `connection`. Long strings
    /// are sent from the store, without a copy.
    #[inline(always)]
    pub(crate) fn attempt_for(
        &mut self,
        admitted: &Admitted,
        connection: &mut Connection<N>,
    ) -> Attempted {
        self.keyspace_mut().allows_insertions = true;
        let attempted = self.attempt(admitted, connection.reply_buffer(), None);
        let keyspace = self.keyspace_mut();
        keyspace.allows_insertions = false;
        let Attempted::Done = attempted else { return attempted };
        if !keyspace.insertions.is_empty() {
            connection.take_insertions(&mut keyspace.insertions);
        }
        Attempted::Done
    }

    /// Loads the values that a key command needs, and runs it like [`Worker::attempt_in_memory`].
    #[inline(always)]
    pub(crate) fn attempt(
        &mut self,
        admitted: &Admitted,
        out: &mut Vec<u8>,
        reports: Option<&mut Reports>,
    ) -> Attempted {
        if self.tier().is_some() {
            return self.attempt_with_tier(admitted, out, reports);
        }
        self.attempt_in_memory(admitted, out, reports)
    }

    /// Runs a key command and appends its reply to `out`. Also updates client tracking and the
    /// statistics, or else a script's `reports`, and publishes its keyspace events. Always inlined,
    /// so that commands outside scripts do not test `reports`.
    #[inline(always)]
    pub(crate) fn attempt_in_memory(
        &mut self,
        admitted: &Admitted,
        out: &mut Vec<u8>,
        mut reports: Option<&mut Reports>,
    ) -> Attempted {
        let Admitted { command, handler, context, first, .. } = admitted;
        let keyspace = self.keyspace_mut();
        let writes = command.spec.may_write();
        let may_omit = writes && keyspace.snapshot_omits;
        if may_omit {
            omission::begin_write(keyspace, context.database, command, context.caller);
        }
        let reply_start = out.len();
        let keys = context.keys(keyspace, *first);
        let mut cx = Cx::new(keys, Reply::new(out, context.protocol));
        let scope = Scope::data_if(writes);
        let result = cx.run(*handler, &command.args);
        drop(scope);
        if may_omit {
            omission::end_write(cx.keys.keyspace, context.database, command);
        }
        if let Some(wait) = cx.wait {
            return Attempted::Blocked(wait);
        }
        let is_cut = cx.reply.is_cut();
        let failed = match result {
            Ok(()) => false,
            Err(error) if error.kind() == ErrorKind::Long => {
                out.truncate(reply_start);
                return self.give_up(admitted, &error, out, reports);
            }
            Err(error) => {
                cx.reply.error(&error);
                self.count_error(command, context, &error, reports.as_deref_mut());
                true
            }
        };
        // Testing `caches` here makes the compiler unpack the flags bit by bit, which costs 160
        // instructions per command.
        if context.caller.tracker.is_some() {
            self.remember_keys(command, context, *first);
        }
        if is_cut {
            self.close_on_output_limit(*context);
        }
        let reply_bytes = out.len() - reply_start + self.keyspace().insertions.bytes();
        self.conclude(command, context, failed, reply_bytes, reports);
        Attempted::Done
    }

    /// Ends the attempt of a long command, or repeats it if it cannot become a job or has only
    /// asked for a limit on its [`growth`].
    #[cold]
    fn give_up(
        &mut self,
        admitted: &Admitted,
        error: &Error,
        out: &mut Vec<u8>,
        reports: Option<&mut Reports>,
    ) -> Attempted {
        let Admitted { command, context, .. } = admitted;
        // The attempt's reply is dropped. It may have found expired or missing keys.
        std::mem::take(&mut self.keyspace_mut().insertions);
        self.publish_key_events();
        if *error == growth::NEEDS_LIMIT {
            return self.repeat_with_growth_limit(admitted, out, reports);
        }
        if !command.spec.may_write()
            || Job::may_write(&context.keys(self.keyspace_mut(), None), command)
        {
            return Attempted::Long(LoadedValues::default());
        }
        cost::unlimited(|| self.attempt_in_memory(admitted, out, reports))
    }

    /// Runs a command again, with a limit on what it adds. The first attempt has counted and
    /// reported its hits and misses, so this one must not do so again.
    fn repeat_with_growth_limit(
        &mut self,
        admitted: &Admitted,
        out: &mut Vec<u8>,
        reports: Option<&mut Reports>,
    ) -> Attempted {
        let KeyspaceStats { keyspace_hits, keyspace_misses, .. } = self.keyspace().stats;
        let notify = self.keyspace().settings.notify;
        self.keyspace_mut().settings.notify.remove(EventClasses::KEY_MISS);
        let limit = self.growth_limit(&admitted.context);
        let (attempted, _) = limit.apply(|| self.attempt_in_memory(admitted, out, reports));
        let keyspace = self.keyspace_mut();
        keyspace.settings.notify = notify;
        keyspace.stats = KeyspaceStats { keyspace_hits, keyspace_misses, ..keyspace.stats };
        attempted
    }

    #[cold]
    pub(crate) fn count_error(
        &mut self,
        command: &Command,
        context: &CommandContext,
        error: &Error,
        reports: Option<&mut Reports>,
    ) {
        let text = error.0.as_bytes();
        match reports {
            Some(reports) => reports.error(text),
            None => self.server_mut().command_stats_mut().error(text),
        }
        // A script may expect the error, which also occurred on the primary.
        let is_expected = context.caller.is_script && error.kind() != ErrorKind::UnreadableValue;
        if context.caller.is_primary && !is_expected {
            N::on_primary_key_error(self, command, context, error);
        }
    }

    /// Counts a command that has run, and publishes its keyspace events.
    #[inline(always)]
    pub(crate) fn conclude(
        &mut self,
        command: &Command,
        context: &CommandContext,
        failed: bool,
        reply_bytes: usize,
        reports: Option<&mut Reports>,
    ) {
        match reports {
            Some(reports) => reports.ran(self, command, failed),
            None => self.count_answered(command, context.client, failed, reply_bytes),
        }
        self.publish_key_events();
    }

    /// Disconnects the client whose reply was truncated at the output buffer limit. Does nothing if
    /// the reply was for the primary or a script.
    #[cold]
    pub(crate) fn close_on_output_limit(&mut self, context: CommandContext) {
        // Replies to the primary are discarded, and a script detects the truncation itself.
        if !context.caller.is_primary && !context.caller.is_script {
            ringfort_server::close_on_output_limit(self, context.client);
        }
    }
}
