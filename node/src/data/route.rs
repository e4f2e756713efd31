//! Routes a command by its kind: checks whether it may run now, locks its stripes, and runs it or
//! starts its task.

use ringfort_core::clients::session::ReplyMode;
use ringfort_core::command_table::spec::KeysHandler;
use ringfort_core::command_table::{Command, Flags, Handler, NodeCommand, SessionCommand, Spec};
use ringfort_core::error::Error;
use ringfort_core::slot::Slot;
use ringfort_core::store::Key;
use ringfort_core::store::number_set::NumberSet;
use ringfort_server::{Flow, Role, Wait};

use super::worker::{Connection, Worker};
use super::{commands as node_commands, exec, key_wait, scripts};

/// The results of looking up and hashing a command ahead of running it.
#[derive(Clone, Copy, Default)]
pub struct Prepared {
    /// The command's entry in the command table. `None` if it is unknown or has the wrong number of
    /// arguments.
    pub spec: Option<&'static Spec>,
    /// The argument index of the first key, or 0 if there is none. `slot` and `hash` belong to that
    /// key.
    pub first_key: u8,
    pub slot: Slot,
    pub hash: u64,
}

impl Prepared {
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        Key { bytes, slot: self.slot, hash: self.hash }
    }
}

impl Worker {
    #[inline]
    pub fn run_or_wait(
        &mut self,
        index: u32,
        connection: &mut Connection,
        command: &Command,
        prepared: &Prepared,
    ) -> Flow {
        let spec = command.spec;
        if self.gives_slots()
            && let Some(flow) = self.throttle_for_export(index, connection, command)
        {
            return flow;
        }
        if let Handler::Keys(handler) = spec.handler {
            return self.route_keys(index, connection, command, prepared, handler);
        }
        // Log and unlock first, so that this command's messages are ordered after the preceding
        // commands.
        self.unlock_all();
        connection.invalidate_before_reply();
        match spec.handler {
            Handler::Keys(_) => unreachable!("key commands were routed above"),
            Handler::Session(SessionCommand::Exec) => exec::exec(self, index, connection, command),
            Handler::Session(which) => {
                let flow = self.session_command_timed(index, connection, which, command);
                if !matches!(flow, Flow::Wait(_)) {
                    self.server.feed_monitors(connection, command);
                }
                flow
            }
            Handler::Node(which) => {
                if spec.flags.contains(Flags::PROTECTED)
                    && let Err(error) = self.check_protected(connection, spec)
                {
                    return self.reject(connection, spec, error);
                }
                if !connection.session.caller.is_primary
                    && let Err(error) = self.check_memory(spec)
                {
                    return self.reject(connection, spec, error);
                }
                if matches!(which, NodeCommand::Publish | NodeCommand::Spublish)
                    && let Some(flow) = self.publish_here(index, connection, which, command)
                {
                    return flow;
                }
                self.server.feed_monitors(connection, command);
                node_commands::start(self, index, connection, which, command)
            }
            Handler::Script(which) => scripts::start(self, index, connection, which, command),
            Handler::Container => self.reject(connection, spec, Error::arity(spec.name)),
        }
    }

    /// Runs a key command immediately, or makes the connection wait if another worker holds its
    /// locks. First rejects it if its slot is served elsewhere or the node is out of memory. A
    /// command such as BLPOP may block the client.
    #[inline]
    fn route_keys(
        &mut self,
        index: u32,
        connection: &mut Connection,
        command: &Command,
        prepared: &Prepared,
        handler: KeysHandler,
    ) -> Flow {
        let spec = command.spec;
        let caller = connection.session.caller;
        if !self.serves_only_key(command, Some(prepared.slot))
            && let Err(error) = self.check_slots(std::iter::once(*command), caller)
        {
            return self.reject(connection, spec, error);
        }
        if !caller.is_primary {
            if let Err(error) = self.check_memory(spec) {
                return self.reject(connection, spec, error);
            }
            if command.waits_for_keys() {
                return key_wait::start(self, index, connection, command, handler);
            }
        } else if spec.flags.contains(Flags::DENYOOM) {
            // This never fails for a primary.
            let _ = self.make_room_for(caller);
        }
        if let Err(stripes) = self.lock_keys(command, prepared) {
            return self.wait_for_stripes(index, &stripes);
        }
        connection.invalidate_before_reply();
        let context = self.context_of(connection);
        let first = (prepared.first_key > 0)
            .then(|| prepared.key(command.args.at(prepared.first_key.into())));
        match self.admit(*command, handler, context, first) {
            Ok(admitted) => {
                self.server.feed_monitors(connection, command);
                self.run_admitted(&admitted, connection.reply_buffer());
                self.end_command();
                Flow::Next
            }
            Err(error) => {
                self.end_command();
                self.reject(connection, spec, error)
            }
        }
    }

    /// Tries to lock the stripes of a command's keys. On failure, returns the stripes to wait for.
    #[inline]
    fn lock_keys(&mut self, command: &Command, prepared: &Prepared) -> Result<(), NumberSet> {
        if self.keyspace.lock_set().has_everything() {
            return Ok(());
        }
        if command.spec.only_key().is_some() {
            let stripe = prepared.slot.stripe();
            return match self.lock_one(stripe) {
                true => Ok(()),
                false => Err(NumberSet::of(stripe)),
            };
        }
        let stripes = self.stripes_of(command);
        if self.lock(&stripes) { Ok(()) } else { Err(stripes) }
    }

    /// Resumes the clients whose PUBLISH waits under backpressure, once the mailboxes of all
    /// workers have room. Until then they are not scheduled at all: retrying in every iteration
    /// would keep this worker spinning.
    #[cold]
    pub fn end_backlog_waits(&mut self) {
        if !self.is_publishing_backlogged() {
            for index in std::mem::take(&mut self.backlogged) {
                self.server.end_wait(index, Wait::Backlog);
            }
        }
    }

    /// Queues a command for EXEC and replies QUEUED. Rejects it if it is not allowed, the node is
    /// out of memory, or the cluster checks fail.
    pub fn queue_command(&mut self, connection: &mut Connection, command: &Command) -> Flow {
        let spec = command.spec;
        if spec.flags.contains(Flags::NO_MULTI) {
            let error = Error::new("ERR Command not allowed inside a transaction");
            return self.reject(connection, spec, error);
        }
        // Queueing takes memory, whatever the command.
        if let Err(error) = self.make_room_for(connection.session.caller) {
            return self.reject(connection, spec, error);
        }
        if spec.flags.contains(Flags::PROTECTED)
            && let Err(error) = self.check_protected(connection, spec)
        {
            return self.reject(connection, spec, error);
        }
        if self.cluster.is_some()
            && let Err(error) = self.check_queued(command, connection.session.caller)
        {
            return self.reject(connection, spec, error);
        }
        let transaction = connection.session.transaction.as_mut().expect("checked by the caller");
        transaction.push((*command).into());
        let silent = connection.session.reply_mode != ReplyMode::On;
        if !silent {
            connection.reply_buffer().extend_from_slice(b"+QUEUED\r\n");
        }
        Flow::Next
    }
}
