//! Routes a command by its kind: checks whether it may run now, locks its stripes, and runs it or
//! starts its task.

use ringfort_commands::table::spec::KeysHandler;
use ringfort_commands::table::{Command, Flags, Handler, Needs, NodeCommand, SessionCommand};
use ringfort_resp::error::Error;
use ringfort_server::session::ReplyMode;
use ringfort_server::{ConnectionId, Flow, Role, Service};

use crate::cold::ReadsFor;
use crate::execute::Attempted;
use crate::locks::{Locked, all_stripes, end_command};
use crate::node::Node;
use crate::point_read::Attempt;
use crate::prepare::Prepared;
use crate::worker::{Connection, Worker};
use crate::{key_wait, long_commands, node_commands, scripts, transaction};

impl<N: Node> Worker<N> {
    #[inline(always)]
    pub(crate) fn run_or_wait(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        command: &Command,
        prepared: &Prepared,
    ) -> Flow {
        let spec = command.spec;
        if self.pubsub().are_events_backlogged()
            && let Some(flow) = self.delay_event_source(index, connection, command)
        {
            return flow;
        }
        if let Some(flow) = N::before_command(self, index, connection, command, prepared) {
            return flow;
        }
        if let Handler::Keys(handler) = spec.handler {
            return self.route_keys(index, connection, command, prepared, handler);
        }
        // Log and unlock first, so that this command's messages are ordered after the preceding
        // commands.
        self.unlock_kept();
        connection.invalidate_before_reply();
        match spec.handler {
            Handler::Keys(_) => unreachable!("key commands were routed above"),
            Handler::Session(SessionCommand::Exec) => {
                transaction::exec(self, index, connection, command)
            }
            Handler::Session(which) => {
                let flow = self.session_command_timed(index, connection, which, command);
                if !matches!(flow, Flow::Wait(_)) {
                    self.server_mut().feed_monitors(connection, command);
                }
                flow
            }
            Handler::Node(which) => self.route_node_command(index, connection, command, which),
            Handler::Script(which) => scripts::start(self, index, connection, which, command),
            Handler::Container => self.reject(connection, spec, Error::arity(spec.name)),
        }
    }

    #[inline(never)]
    fn route_node_command(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        command: &Command,
        which: NodeCommand,
    ) -> Flow {
        let spec = command.spec;
        if spec.flags.contains(Flags::PROTECTED)
            && let Err(error) = self.check_protected(connection, spec)
        {
            return self.reject(connection, spec, error);
        }
        if !connection.session().caller.is_primary
            && let Err(error) = self.check_memory(spec)
        {
            return self.reject(connection, spec, error);
        }
        if spec.needs == Needs::Channel {
            return self.run_publish(index, connection, command);
        }
        self.server_mut().feed_monitors(connection, command);
        if N::answer_at_once(self, connection, which, &command.args) {
            self.count_command(command, connection.id(), false);
            return Flow::Next;
        }
        node_commands::start(self, index, connection, which, command)
    }

    /// Runs a key command immediately, or makes the connection wait if another worker holds its
    /// locks. First rejects it if its slot is served elsewhere or the node is out of memory. A
    /// command such as BLPOP may block the client.
    #[inline]
    fn route_keys(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        command: &Command,
        prepared: &Prepared,
        handler: KeysHandler,
    ) -> Flow {
        let spec = command.spec;
        let caller = connection.session().caller;
        if !self.serves_only_key(command, Some(prepared.slot))
            && let Err(error) = self.check_slots(std::iter::once(*command), caller)
        {
            return self.reject(connection, spec, error);
        }
        if !caller.is_primary {
            if let Err(error) = self.check_memory(spec) {
                return self.reject(connection, spec, error);
            }
        } else if spec.flags.contains(Flags::DENYOOM) {
            // This never fails for a primary.
            let _ = self.make_room_for(caller);
        }
        let worker = if self.keyspace().lock_set().has_everything() {
            self.guard()
        } else if self.run_unlocked(connection, command, prepared, Attempt::BeforeLocking) {
            return Flow::Next;
        } else {
            let Some(worker) = self.lock_stripes_of(command, prepared) else {
                return self.run_unlocked_or_wait(index, connection, command, prepared, handler);
            };
            worker
        };
        run_locked(worker, index, connection, command, prepared, handler)
    }

    #[inline]
    fn lock_stripes_of(&mut self, command: &Command, prepared: &Prepared) -> Option<Locked<'_, N>> {
        match command.spec.only_key() {
            Some(_) => self.lock_one(prepared.slot.stripe()),
            None if command.has_pattern_keys() => self.lock_node_for(command),
            None => self.lock(&self.stripes_of(command)),
        }
    }

    #[cold]
    fn lock_node_for(&mut self, command: &Command) -> Option<Locked<'_, N>> {
        let mut worker = self.lock(&all_stripes())?;
        worker.count_node_lock(command.spec.name);
        Some(worker)
    }

    /// Handles a command whose stripes are not available.
    #[cold]
    fn run_unlocked_or_wait(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        command: &Command,
        prepared: &Prepared,
        handler: KeysHandler,
    ) -> Flow {
        if self.run_unlocked(connection, command, prepared, Attempt::InsteadOfWaiting) {
            return Flow::Next;
        }
        let stripes = self.stripes_of(command);
        if self.keyspace().lock_set().is_any_parked(&stripes)
            && !command.has_pattern_keys()
            && let Some(worker) = self.lock_keys(&stripes, || command.keys())
        {
            return run_locked(worker, index, connection, command, prepared, handler);
        }
        self.wait_for_stripes(index, &stripes)
    }

    /// Adds the linked keys of a command to the guard of its own keys.
    #[inline(never)]
    fn lock_links_or_wait(
        &mut self,
        index: ConnectionId,
        connection: &Connection<N>,
        command: &Command,
        prepared: &Prepared,
    ) -> Result<(), Flow> {
        if self.keyspace().lock_set().holds_node() {
            return Ok(());
        }
        let database = connection.session().database;
        let linked = self.linked_keys(command, database, prepared.first_key_of(command));
        let locked = self.lock_linked(&linked);
        locked.map_err(|more| self.wait_for_stripes(index, &self.stripes_of(command).union(more)))
    }

    /// Queues a command for EXEC and replies QUEUED. Rejects it if it is not allowed, needs memory
    /// that the node lacks, or fails the cluster checks.
    pub fn queue_command(&mut self, connection: &mut Connection<N>, command: &Command) -> Flow {
        let spec = command.spec;
        if spec.flags.contains(Flags::NO_MULTI) {
            let error = Error::new("ERR Command not allowed inside a transaction");
            return self.reject(connection, spec, error);
        }
        // Queueing takes memory, whatever the command, but `client-query-buffer-limit` bounds that.
        // A full node must still take deletions, and the transactions by which sentinels change
        // its role.
        let may_write = |worker: &Self| worker.may_write(command);
        let room = self.make_room_if(connection.session().caller, may_write);
        if let Err(error) = room
            && self.needs_memory(command)
        {
            return self.reject(connection, spec, error);
        }
        if spec.flags.contains(Flags::PROTECTED)
            && let Err(error) = self.check_protected(connection, spec)
        {
            return self.reject(connection, spec, error);
        }
        if self.is_clustered()
            && let Err(error) = self.check_queued(command, connection.session().caller)
        {
            return self.reject(connection, spec, error);
        }
        let transaction =
            connection.session_mut().transaction.as_mut().expect("checked by the caller");
        transaction.push((*command).into());
        let silent = connection.session().reply_mode != ReplyMode::On;
        if !silent {
            connection.reply_buffer().extend_from_slice(b"+QUEUED\r\n");
        }
        Flow::Next
    }
}

/// Admits and runs a key command whose keys are locked.
#[inline(always)]
fn run_locked<N: Node>(
    mut worker: Locked<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    command: &Command,
    prepared: &Prepared,
    handler: KeysHandler,
) -> Flow {
    if command.spec.flags.contains(Flags::LINKED_KEYS)
        && let Err(flow) = worker.lock_links_or_wait(index, connection, command, prepared)
    {
        return flow;
    }
    connection.invalidate_before_reply();
    // A unit on these keys may have sent its messages while the command waited for the locks.
    worker.deliver_to_subscriber(index, connection);
    let context = worker.context_of(connection);
    let admitted = match worker.admit(*command, handler, context, prepared.first_key_of(command)) {
        Ok(admitted) => admitted,
        Err(error) => return worker.reject(connection, command.spec, error),
    };
    match worker.attempt_for(&admitted, connection) {
        Attempted::Done => {}
        Attempted::Long(loaded) => {
            return long_commands::start(worker, index, connection, &admitted, loaded);
        }
        Attempted::Cold(reads) => return worker.wait_for_reads(index, *reads, ReadsFor::Command),
        Attempted::Blocked(wait) => {
            return key_wait::block(worker, index, connection, &admitted, wait);
        }
    }
    worker.server_mut().feed_monitors(connection, command);
    end_command(worker);
    Flow::Next
}
