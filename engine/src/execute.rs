//! Runs key commands whose stripes are locked.

use ringfort_commands::handlers::context::{Cx, Wait};
use ringfort_commands::omission;
use ringfort_core::keyspace::keys::{Caller, Keys};
use ringfort_core::keyspace::view::Keyspace;
use ringfort_heap::Scope;
use ringfort_resp::{Protocol, Reply};
use ringfort_server::Role;
use ringfort_store::Key;

use crate::admission::Admitted;
use crate::node::Node;
use crate::scripts::Effects;
use crate::worker::{Connection, Worker};

/// The client state and time that a command runs with.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    pub database: usize,
    pub protocol: Protocol,
    pub caller: Caller,
    /// The client ID, for the slow log.
    pub client: u64,
    /// The time that the command runs with, in milliseconds since the Unix epoch.
    pub now: i64,
}

impl Context {
    /// Returns the context of a command that the node runs itself, with its primary's privileges.
    pub fn of_node(database: usize, now: i64) -> Context {
        let caller = Caller { is_primary: true, ..Caller::default() };
        Context { database, protocol: Protocol::Resp2, caller, client: 0, now }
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
    pub(crate) fn context_of(&self, connection: &Connection<N>) -> Context {
        Context {
            database: connection.session().database,
            protocol: connection.session().protocol,
            caller: connection.session().caller,
            client: connection.id(),
            now: self.server().now().wall_ms,
        }
    }

    /// Runs a command and appends its reply to `out`. A command that would block replies as if it
    /// had timed out.
    #[inline(always)]
    pub fn run_admitted(&mut self, admitted: &Admitted, out: &mut Vec<u8>) {
        if let Some(wait) = self.attempt_recording(admitted, out, None) {
            let context = &admitted.context;
            wait.timeout_reply.write(&mut Reply::new(out, context.protocol));
            self.count_command(&admitted.command, context.client, false);
        }
    }

    /// Runs a command like [`Worker::run_admitted`], and appends its reply to the output of
    /// `connection`. Long strings are sent from the store, without a copy.
    #[inline(always)]
    pub(crate) fn run_for_connection(
        &mut self,
        admitted: &Admitted,
        connection: &mut Connection<N>,
    ) {
        self.keyspace_mut().allows_insertions = true;
        self.run_admitted(admitted, connection.reply_buffer());
        let keyspace = self.keyspace_mut();
        keyspace.allows_insertions = false;
        if !keyspace.insertions.is_empty() {
            connection.take_insertions(&mut keyspace.insertions);
        }
    }

    /// Runs a script's command like [`Worker::run_admitted`], but records it in `effects` instead
    /// of the statistics.
    pub(crate) fn run_for_script(
        &mut self,
        admitted: &Admitted,
        out: &mut Vec<u8>,
        effects: &mut Effects,
    ) {
        if let Some(wait) = self.attempt_recording(admitted, out, Some(effects)) {
            wait.timeout_reply.write(&mut Reply::new(out, admitted.context.protocol));
            effects.ran(self, &admitted.command, false);
        }
    }

    /// Runs a key command and appends its reply to `out`. Also updates the statistics and client
    /// tracking, and publishes its keyspace events. If it would block, returns what it waits for,
    /// without replying or counting the command.
    #[inline]
    pub fn attempt(&mut self, admitted: &Admitted, out: &mut Vec<u8>) -> Option<Wait> {
        self.attempt_recording(admitted, out, None)
    }

    /// Always inlined, so that commands outside scripts do not test `effects`.
    #[inline(always)]
    fn attempt_recording(
        &mut self,
        admitted: &Admitted,
        out: &mut Vec<u8>,
        mut effects: Option<&mut Effects>,
    ) -> Option<Wait> {
        let Admitted { command, handler, context, first, .. } = admitted;
        let (_, server, keyspace) = self.parts();
        let writes = command.spec.may_write();
        let may_omit = writes && keyspace.snapshot_omits;
        if may_omit {
            omission::begin_write(keyspace, context.database, command, context.caller);
        }
        let reply_start = out.len();
        let keys = context.keys(keyspace, *first);
        let mut cx = Cx::new(keys, Reply::new(out, context.protocol));
        let scope = Scope::data_if(writes);
        let result = handler(&mut cx, &command.args);
        drop(scope);
        if may_omit {
            omission::end_write(cx.keys.keyspace, context.database, command);
        }
        if cx.wait.is_some() {
            return cx.wait;
        }
        let is_cut = cx.reply.is_cut();
        let failed = match result {
            Ok(()) => false,
            Err(error) => {
                cx.reply.error(&error);
                let text = error.0.as_bytes();
                match &mut effects {
                    Some(effects) => effects.error(text),
                    None => server.command_stats_mut().error(text),
                }
                // A script may expect the error, which also occurred on the primary.
                if context.caller.is_primary && !context.caller.is_script {
                    N::on_primary_key_error(self, command, context, &error);
                }
                true
            }
        };
        // Testing `caches` here makes the compiler unpack the flags bit by bit, which costs 160
        // instructions per command.
        if context.caller.tracker.is_some() {
            self.remember_keys(admitted);
        }
        if is_cut {
            self.close_on_output_limit(*context);
        }
        match effects {
            Some(effects) => effects.ran(self, command, failed),
            None => {
                let reply_bytes = out.len() - reply_start + self.keyspace().insertions.bytes();
                self.count_answered(command, context.client, failed, reply_bytes);
            }
        }
        if !self.keyspace().events.list.is_empty() {
            self.publish_key_events();
        }
        None
    }

    /// Disconnects the client whose reply was truncated at the output buffer limit. Does nothing if
    /// the reply was for the primary or a script.
    #[cold]
    pub(crate) fn close_on_output_limit(&mut self, context: Context) {
        // Replies to the primary are discarded, and a script detects the truncation itself.
        if !context.caller.is_primary && !context.caller.is_script {
            ringfort_server::close_on_output_limit(self, context.client);
        }
    }
}
