//! The loop over a transaction's commands. It can stop after any command, and continue in a task.
//!
//! Permissions are checked again for each command. They may have changed since it was queued, even
//! through an earlier command of the same transaction.

use std::rc::Rc;
use std::sync::Arc;

use ringfort_acl::User;
use ringfort_commands::table::{
    Command, Flags, Handler, Needs, NodeCommand, OwnedCommand, SessionCommand,
};
use ringfort_core::clients::watch::{Presence, Watcher};
use ringfort_core::keyspace::extensions::LinkedKeys;
use ringfort_core::keyspace::keys::{Caller, presence};
use ringfort_net::Ticks;
use ringfort_resp::error::Error;
use ringfort_server::access::{self, Sender};
use ringfort_server::holds::Actions;
use ringfort_server::session::{Session, Transaction, WatchedKeys};
use ringfort_server::{ConnectionId, Role, monitor};
use ringfort_store::{Exclusive, KeySet};

use super::Contents;
use crate::admission::{Permit, PinnedState};
use crate::client::Client;
use crate::conflicts::Progress;
use crate::execute::CommandContext;
use crate::frozen_clock::FrozenTime;
use crate::links;
use crate::locks::{TaskGuard, stripes_of_keys};
use crate::node::Node;
use crate::scripts::InlineScripts;
use crate::unit::{Locks, Unit};
use crate::worker::{Connection, Worker};

/// How often a transaction checks the time. Each command is shorter than a time slice.
const COMMANDS_PER_CHECK: usize = 4;

/// Why the loop has stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Done,
    TimeIsUp,
    /// The command [`Execution::stopped_at`] is long, or one that concerns the node. In a task, it
    /// may also be any script.
    NeedsTask,
}

/// A transaction that is running, or waits for its locks.
#[derive(Default)]
pub(super) struct Execution {
    queue: Vec<OwnedCommand>,
    pub contents: Contents,
    /// The index of the next command.
    next: usize,
    /// The client's ID, and its user if that is restricted.
    client: u64,
    user: Option<Arc<User>>,
    pub watched: WatchedKeys,
    /// The keys that its commands may use through links.
    pub linked: LinkedKeys,
    is_aborted: bool,
    has_promoted: bool,
    pub now: i64,
    time: FrozenTime,
    /// `None` if the cluster checks must be repeated for each command.
    permit: Option<Permit>,
    /// Set if a command may check the node's state itself.
    pub pinned: Option<Rc<PinnedState>>,
    /// Set while its scripts can run at once, and afterwards while one of those is suspended.
    inline_scripts: Option<Box<InlineScripts>>,
    /// The database that was selected when it began.
    database: usize,
    /// The number of commands whose progress its unit knows.
    reported: usize,
    /// The commands that run after all others.
    postponed: Vec<Postponed>,
    /// The reply before the last stop, in parts of a size that can be sent at once.
    parts: Vec<Vec<u8>>,
    /// How much the reply may still grow under the client's output limit. Once it has exceeded
    /// that, the transaction runs to its end without a reply, and the client is disconnected.
    room_bytes: Option<usize>,
    /// `None` if there were no monitors when the transaction began.
    feed: Option<Box<MonitorFeed>>,
}

struct Postponed {
    /// The command's index in the queue.
    index: usize,
    /// The index of the part that takes its reply.
    part: usize,
}

/// The MONITOR output of a transaction, which is sent before each of its scripts and at its end.
struct MonitorFeed {
    label: Box<str>,
    lines: Vec<u8>,
    exec: Option<OwnedCommand>,
}

impl MonitorFeed {
    fn new(label: Box<str>, exec: Option<OwnedCommand>) -> Box<MonitorFeed> {
        Box::new(MonitorFeed { label, lines: Vec::new(), exec })
    }
}

/// A transaction's turn on its worker.
#[derive(Clone, Copy)]
pub(super) struct TimeSlice {
    began: Ticks,
    /// Its length, if that exceeds `long-command-threshold`.
    earned_ns: u64,
}

impl TimeSlice {
    pub fn new(began: Ticks, earned_ns: u64) -> TimeSlice {
        TimeSlice { began, earned_ns }
    }

    /// Whether it was over when the last command ended.
    pub fn is_over<N: Node>(self, worker: &Worker<N>) -> bool {
        let server = worker.server();
        let length_ns = self.earned_ns.max(server.settings().long_command_ns as u64);
        server.clock().timed_since().since_ns(self.began) > length_ns
    }
}

impl Execution {
    /// Takes over the transaction and the watches of `connection`.
    #[inline]
    pub fn new<N: Node>(
        worker: &Worker<N>,
        connection: &mut Connection<N>,
        exec: &Command,
        transaction: Transaction,
        contents: Contents,
    ) -> Execution {
        connection.note_writes(true, contents.writes());
        let label = worker.server().monitor_label(connection);
        Execution {
            queue: transaction.queued,
            contents,
            client: connection.id(),
            user: connection.session().restricted_user().cloned(),
            watched: std::mem::take(&mut connection.session_mut().watched),
            room_bytes: Some(worker.server().settings().reply_bytes_max(connection)),
            feed: label.map(|label| MonitorFeed::new(label, Some((*exec).into()))),
            ..Execution::default()
        }
    }

    pub fn without_connection(
        queue: Vec<OwnedCommand>,
        client: u64,
        label: Option<Box<str>>,
    ) -> Execution {
        let contents = Contents::of(&queue);
        let feed = label.map(|label| MonitorFeed::new(label, None));
        Execution { queue, contents, client, feed, ..Execution::default() }
    }

    pub fn commands(&self) -> impl Iterator<Item = Command<'_>> + Clone {
        self.queue.iter().map(OwnedCommand::get)
    }

    pub fn stopped_at(&self) -> &OwnedCommand {
        &self.queue[self.next - 1]
    }

    /// Returns the commands after the one at which it has stopped.
    pub fn remaining(&self) -> impl Iterator<Item = Command<'_>> {
        self.commands().skip(self.next)
    }

    /// Tells `unit` about the commands that have started since the last call.
    pub fn report_progress<N: Node>(&mut self, unit: &Unit<N>) {
        let started = &self.queue[std::mem::replace(&mut self.reported, self.next)..self.next];
        let progress = started.iter().map(|command| Progress::after(command.spec)).max();
        unit.note_progress(progress.unwrap_or(Progress::Repeatable));
    }

    /// Takes back everything that a transaction without effects has done.
    pub fn rewind<N: Node>(&mut self, client: &mut Client<N>) {
        let reply_bytes: usize = self.parts.drain(..).map(|part| part.len()).sum();
        self.room_bytes = self.room_bytes.map(|room| room.saturating_add(reply_bytes));
        self.next = 0;
        self.reported = 0;
        self.time = FrozenTime::default();
        if let Some(feed) = &mut self.feed {
            feed.lines.clear();
        }
        client.pinned = None;
        client.with_session(|_, _, connection| connection.session_mut().database = self.database);
    }

    /// Whether the transaction has stopped at a promotion between commands on data, and can start
    /// again after it. Later writes would fail if the promotion were postponed.
    pub fn starts_again_after_promotion(&mut self, progress: Progress) -> bool {
        let command = self.stopped_at().get();
        let is_promotion = matches!(command.spec.handler, Handler::Node(NodeCommand::Replicaof))
            && command.args.is(1, "no");
        let earlier = self.commands().take(self.next - 1);
        // A script may have published, or changed its library's variables.
        let is_repeatable = |command: Command| {
            Progress::after(command.spec) == Progress::Repeatable
                && !matches!(command.spec.handler, Handler::Script(_))
        };
        let uses_data = |command: Command| command.spec.uses_data();
        let starts_again = is_promotion
            && progress != Progress::Written
            && self.watched.is_empty()
            && earlier.clone().all(is_repeatable)
            && earlier.clone().any(uses_data)
            && self.remaining().any(uses_data);
        drop(earlier);
        // A promotion that has failed is not tried again here.
        starts_again && !std::mem::replace(&mut self.has_promoted, true)
    }

    /// Postpones the command at which the transaction has stopped, if it would otherwise separate
    /// two commands on data, or demote a primary before one. Returns whether it has.
    pub fn postpone(&mut self, must_unlock: bool, is_replica: bool) -> bool {
        use NodeCommand::{ClientKill, Cluster, ConfigRewrite, Failover, Info, Replicaof, Role};
        let spec = self.stopped_at().spec;
        let Handler::Node(which) = spec.handler else { return false };
        let uses_data = |command: Command| command.spec.uses_data();
        // A later write would reach neither the log nor the AOF.
        let demotes = !is_replica && matches!(which, Replicaof | Failover);
        let precedes_data = must_unlock
            && (demotes || self.commands().take(self.next).any(uses_data))
            && self.remaining().any(uses_data);
        // These commands must see the effect of a postponed one, so they are postponed too. Others
        // keep their place, because commands on data may depend on them.
        let follows_one = !self.postponed.is_empty()
            && matches!(
                which,
                ClientKill | Cluster | ConfigRewrite | Failover | Info | Replicaof | Role
            )
            && !spec.uses_data();
        if precedes_data || follows_one {
            self.postponed.push(Postponed { index: self.next - 1, part: self.parts.len() });
            // The second part takes the following replies.
            self.parts.extend([Vec::new(), Vec::new()]);
        }
        precedes_data || follows_one
    }

    /// Takes the postponed commands, each with the index of the part for its reply.
    pub fn take_postponed(&mut self) -> Vec<(OwnedCommand, usize)> {
        let postponed = std::mem::take(&mut self.postponed);
        postponed
            .into_iter()
            .map(|Postponed { index, part }| (self.queue[index].clone(), part))
            .collect()
    }

    pub fn set_postponed_reply(&mut self, part: usize, reply: Vec<u8>) {
        // The replies are gone if they have exceeded the output limit.
        if self.room_bytes.is_some() {
            self.parts[part] = reply;
        }
    }

    pub fn has_written(&self) -> bool {
        self.contents.writes() && !self.is_aborted
    }

    /// Returns the keys that the transaction keeps while it is suspended, or `None` for all
    /// stripes.
    pub fn key_set<N: Node>(&self, worker: &Worker<N>) -> Option<KeySet> {
        let keys = self.commands().flat_map(|command| command.keys()).chain(self.watched.keys());
        let keys = keys.chain(links::names(&self.linked));
        let keys = (!self.contents.needs_node).then(|| worker.key_set(keys))?;
        match &self.inline_scripts {
            Some(scripts) => scripts.add_keys(keys),
            None => Some(keys),
        }
    }

    /// Returns the unit of a transaction that has waited for its stripes.
    pub fn unit_of<N: Node>(&mut self, client: &Client<N>, locked: TaskGuard) -> Unit<N> {
        let keys = self.key_set(&client.worker.borrow());
        let is_exclusive = self.contents.has_script && !locked.stripes().is_empty();
        let exclusive = is_exclusive.then(|| client.worker.borrow().exclusive_with_all_stripes());
        self.unit_with(client, Locks::Stripes(locked, keys), exclusive)
    }

    /// Returns the unit of a transaction that has `locks`, and is `exclusive` if it has a script.
    pub fn unit_with<N: Node>(
        &mut self,
        client: &Client<N>,
        locks: Locks,
        exclusive: Option<Exclusive>,
    ) -> Unit<N> {
        // The watches end when the transaction begins, so a second attempt would miss a change.
        let progress =
            if self.watched.is_empty() { Progress::Repeatable } else { Progress::Unrepeatable };
        let unit = Unit::new(client, locks, progress);
        unit.keep_exclusive(exclusive);
        self.inline_scripts.iter().for_each(|scripts| scripts.report(&unit));
        self.inline_scripts.take_if(|scripts| !scripts.has_suspended());
        unit
    }

    /// Lets a transaction that has begun under its guard run scripts there.
    pub fn allow_inline_scripts(&mut self) {
        if self.contents.has_script {
            let pinned = self.pinned.clone().expect("the transaction has begun");
            self.inline_scripts =
                Some(Box::new(InlineScripts::new(pinned, self.contents.is_out_of_memory)));
        }
    }

    pub fn take_suspended_script(&mut self) -> Option<Box<InlineScripts>> {
        self.inline_scripts.take()
    }

    pub fn renew_user<N: Node>(&mut self, client: &mut Client<N>) {
        client.renew_user();
        self.user = client.restricted_user().cloned();
    }

    /// Admits the transaction, whose keys are locked, and ends its watches. `role` is the result of
    /// a check over which a cluster redirection takes precedence.
    #[inline]
    pub fn begin<N: Node>(
        &mut self,
        worker: &mut Worker<N>,
        session: &Session,
        role: Result<(), Error>,
    ) -> Result<(), Error> {
        worker.server_mut().clock_mut().start_timing();
        self.now = worker.server().now().wall_ms;
        self.database = session.database;
        if !self.watched.is_empty() {
            self.is_aborted = self.has_watch_failed(worker);
            worker.end_watches(self.client, &self.watched);
        }
        self.permit = Some(worker.admit_all(self.commands(), session.database, session.caller)?);
        if self.contents.has_script || self.contents.needs_node {
            self.pinned = Some(worker.pin_state(session.caller, self.contents.writes()));
        }
        role
    }

    /// Continues after a change of role, for which the transaction has unlocked. The slots may
    /// belong to another node by now.
    pub fn begin_second_part<N: Node>(&mut self, worker: &Worker<N>, caller: Caller) {
        self.now = worker.server().now().wall_ms;
        self.permit = None;
        self.pinned = Some(worker.pin_state(caller, false));
    }

    /// Whether a watched key has changed or expired.
    fn has_watch_failed<N: Node>(&self, worker: &Worker<N>) -> bool {
        let keyspace = worker.keyspace();
        let has_expired = |database: usize, key: &[u8]| {
            let key = keyspace.hasher.key(key);
            presence(&keyspace.databases[database], &key, self.now) == Presence::Expired
        };
        let stripes = stripes_of_keys(self.watched.keys());
        !keyspace.followers.is_clean(Watcher(self.client), &stripes, has_expired)
    }

    /// Like [`Execution::run`], in a task.
    pub fn resume<N: Node>(&mut self, unit: &mut Unit<N>, slice: TimeSlice) -> Step {
        let mut client = unit.client.clone();
        let step = client.with_session(|worker, index, connection| {
            let start = connection.reply_buffer().len();
            worker.server_mut().clock_mut().start_timing();
            let step = unit.enter(worker, |worker| self.run(worker, index, connection, slice));
            self.keep_reply(worker, connection.reply_buffer().split_off(start));
            step
        });
        unit.client = client;
        step
    }

    /// Runs commands until the time `slice` is over, or one needs a task. Their
    /// replies stay in the connection's buffer only if the transaction is done.
    pub fn run<N: Node>(
        &mut self,
        worker: &mut Worker<N>,
        index: ConnectionId,
        connection: &mut Connection<N>,
        slice: TimeSlice,
    ) -> Step {
        let start = connection.reply_buffer().len();
        if self.is_aborted {
            connection.reply().null_array();
            return Step::Done;
        }
        if self.next == 0 {
            connection.reply().array(self.queue.len());
        }
        while self.next < self.queue.len() {
            let context = CommandContext {
                now: self.now,
                client: self.client,
                must_run: true,
                ..worker.context_of(connection)
            };
            let has_run = self.run_next(worker, index, connection, context);
            if self.room_bytes.is_none_or(|room| connection.reply_buffer().len() - start > room) {
                self.discard_reply(worker, context);
                connection.reply_buffer().truncate(start);
            }
            let step = match has_run {
                false => Step::NeedsTask,
                true if self.next == self.queue.len() => break,
                true if !self.contents.has_script
                    && !self.next.is_multiple_of(COMMANDS_PER_CHECK) =>
                {
                    continue;
                }
                true if !slice.is_over(worker) => continue,
                true => Step::TimeIsUp,
            };
            self.keep_reply(worker, connection.reply_buffer().split_off(start));
            return step;
        }
        Step::Done
    }

    /// Checks the next command, and runs it unless it needs a task. Returns whether it has replied.
    #[inline]
    fn run_next<N: Node>(
        &mut self,
        worker: &mut Worker<N>,
        index: ConnectionId,
        connection: &mut Connection<N>,
        context: CommandContext,
    ) -> bool {
        let command = self.queue[self.next].get();
        self.next += 1;
        let permit = match self.admit(worker, connection, command, context) {
            Ok(permit) => permit,
            Err(error) => {
                worker.server_mut().command_stats_mut().error(error.0.as_bytes());
                connection.reply().error(&error);
                return true;
            }
        };
        // A script sends the lines of its own commands, which must follow the earlier ones.
        let is_script = matches!(command.spec.handler, Handler::Script(_));
        if is_script && let Some(feed) = &mut self.feed {
            monitor::write_line(&mut feed.lines, context.database, &feed.label, &command);
            worker.server_mut().tell_monitors(&std::mem::take(&mut feed.lines));
        }
        let has_run = match command.spec.handler {
            Handler::Keys(handler) => {
                let admitted = permit.admit(command, handler, context);
                worker.run_if_short(&admitted, connection.reply_buffer(), None)
            }
            // Without a connection, REPLCONF would register a replica that is gone, so it is
            // skipped.
            Handler::Session(SessionCommand::Replconf) if index == ConnectionId::NONE => true,
            Handler::Session(SessionCommand::Time) => {
                self.time.reply(&mut connection.reply());
                worker.count_command(&command, context.client, false);
                true
            }
            Handler::Session(which) => {
                worker.session_command_timed(index, connection, which, &command);
                if matches!(which, SessionCommand::Auth | SessionCommand::Hello) {
                    self.user = connection.session().restricted_user().cloned();
                }
                true
            }
            Handler::Node(_) if command.spec.needs == Needs::Channel => {
                let receivers = worker.hold_message(&command, context.database);
                worker.answer_publish(connection, &command, context.client, receivers);
                true
            }
            Handler::Script(_) => self
                .inline_scripts
                .as_mut()
                .is_some_and(|scripts| scripts.run(worker, connection, &command, context)),
            Handler::Node(_) | Handler::Container => false,
        };
        if !is_script && let Some(feed) = &mut self.feed {
            let database = connection.session().database;
            monitor::write_line(&mut feed.lines, database, &feed.label, &command);
        }
        has_run
    }

    #[inline]
    fn admit<N: Node>(
        &self,
        worker: &mut Worker<N>,
        connection: &Connection<N>,
        command: Command,
        context: CommandContext,
    ) -> Result<Permit, Error> {
        let CommandContext { database, caller, .. } = context;
        if let Some(user) = &self.user {
            let sender = Sender::Here(connection);
            worker.server_mut().enforce(
                sender,
                user,
                &command,
                database,
                access::CallSite::Exec,
            )?;
        }
        match (self.permit, command.spec.handler) {
            (Some(permit), _) => Ok(permit),
            (None, Handler::Keys(_))
                if command.spec.flags.contains(Flags::WRITE)
                    && worker.shared().restrictions.forbid(Actions::LOCAL_WRITE) =>
            {
                Err(Error::READ_ONLY)
            }
            (None, Handler::Keys(_)) => {
                worker.admit_all(std::iter::once(command), database, caller)
            }
            (None, _) => Ok(Permit::OF_NODE),
        }
    }

    /// Adds the reply of a command that the task has run.
    pub fn add_reply<N: Node>(
        &mut self,
        worker: &mut Worker<N>,
        context: CommandContext,
        reply: Vec<u8>,
    ) {
        match self.room_bytes {
            Some(room) if reply.len() <= room => self.keep_reply(worker, reply),
            _ => self.discard_reply(worker, context),
        }
    }

    #[cold]
    fn keep_reply<N: Node>(&mut self, worker: &Worker<N>, reply: Vec<u8>) {
        self.room_bytes = self.room_bytes.map(|room| room.saturating_sub(reply.len()));
        let part_bytes = worker.server().settings().reply_part_bytes();
        match self.parts.last_mut() {
            Some(last) if last.len() + reply.len() <= part_bytes => last.extend_from_slice(&reply),
            _ => self.parts.push(reply),
        }
    }

    #[cold]
    fn discard_reply<N: Node>(&mut self, worker: &mut Worker<N>, context: CommandContext) {
        if self.room_bytes.take().is_some() {
            self.parts.clear();
            worker.close_on_output_limit(context);
        }
    }

    pub async fn into_reply<N: Node>(mut self, client: &Client<N>) -> Vec<u8> {
        let long_reply = client.long_reply();
        let last = self.parts.pop().unwrap_or_default();
        for part in self.parts {
            long_reply.send(&part).await;
        }
        long_reply.end(last).await
    }

    /// Returns the transaction's MONITOR lines, if it has any. Send them before unlocking.
    #[inline]
    pub fn monitor_lines(&mut self, database: usize) -> Option<Vec<u8>> {
        let mut feed = self.feed.take()?;
        if let Some(exec) = &feed.exec {
            monitor::write_line(&mut feed.lines, database, &feed.label, &exec.get());
        }
        Some(feed.lines)
    }
}
