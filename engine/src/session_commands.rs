//! The data role's session commands, which need only their own connection: MULTI, WATCH, SELECT and
//! others.

use ringfort_commands::table::{Command, SessionCommand};
use ringfort_core::clients::watch::Watcher;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_server::commands::run_session_command;
use ringfort_server::session::WatchedKeys;
use ringfort_server::{ConnectionId, Flow, Role};

use crate::locks::stripes_of_keys;
use crate::node::Node;
use crate::worker::{Connection, Worker};

impl<N: Node> Worker<N> {
    /// Runs a connection-level command, such as SELECT or MULTI ([`Worker::session_command`]),
    /// writes any error as the reply, and records the command in the statistics.
    pub(crate) fn session_command_timed(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        which: SessionCommand,
        command: &Command,
    ) -> Flow {
        let reply_start = connection.reply_buffer().len();
        let result = self.session_command(index, connection, which, command);
        let failed = result.is_err();
        let flow = match result {
            Ok(flow) => flow,
            Err(error) => {
                self.server_mut().command_stats_mut().error(error.0.as_bytes());
                if connection.session().caller.is_primary {
                    self.note_primary_error(command.spec, &error);
                }
                connection.reply().error(&error);
                Flow::Next
            }
        };
        if !matches!(flow, Flow::Wait(_)) {
            let reply_bytes = connection.reply_buffer().len().saturating_sub(reply_start);
            self.count_answered(command, connection.id(), failed, reply_bytes);
        }
        flow
    }

    fn session_command(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        which: SessionCommand,
        command: &Command,
    ) -> Result<Flow, Error> {
        use SessionCommand::*;
        if let Some(result) = run_session_command(self, connection, which, command) {
            return result;
        }
        let args = &command.args;
        match which {
            Watch => return self.watch(index, connection, command),
            Replconf | Psync | Sync => {
                return N::run_replica_command(self, index, connection, which, args);
            }
            Unwatch => {
                self.unwatch(connection);
                connection.reply().ok();
            }
            Multi => {
                if connection.session().in_transaction() {
                    return Err(Error::NESTED_MULTI);
                }
                connection.session_mut().transaction = Some(Box::default());
                connection.reply().ok();
            }
            Discard => {
                if connection.session_mut().transaction.take().is_none() {
                    return Err(Error::DISCARD_WITHOUT_MULTI);
                }
                self.unwatch(connection);
                connection.reply().ok();
            }
            Select => {
                connection.session_mut().database = self.database_named(&args[1])?;
                connection.reply().ok();
            }
            Readonly | Readwrite => {
                connection.session_mut().caller.reads_replicas = which == Readonly;
                connection.reply().ok();
            }
            Asking => {
                if self.slot_map().is_none() {
                    return Err(Error::NO_CLUSTER);
                }
                connection.session_mut().caller.asking = true;
                connection.reply().ok();
            }
            _ => unreachable!("dispatched separately or handled by the server crate"),
        }
        Ok(Flow::Next)
    }

    /// Parses SELECT's argument into a valid database index.
    pub fn database_named(&self, name: &[u8]) -> Result<usize, Error> {
        let database = usize::try_from(number::int32(name)?).ok();
        // With a single database, return the same error as Redis Cluster.
        if self.is_clustered() && self.settings().databases == 1 && database != Some(0) {
            return Err(Error::new("ERR SELECT is not allowed in cluster mode"));
        }
        database
            .filter(|database| *database < self.settings().databases)
            .ok_or(Error::DB_OUT_OF_RANGE)
    }

    fn watch(
        &mut self,
        index: ConnectionId,
        connection: &mut Connection<N>,
        command: &Command,
    ) -> Result<Flow, Error> {
        if connection.session().in_transaction() {
            return Err(Error::WATCH_INSIDE_MULTI);
        }
        self.check_slots(std::iter::once(*command), connection.session().caller)?;
        let stripes = self.stripes_of(command);
        let Some(mut worker) = self.lock_keys(&stripes, || command.keys()) else {
            return Ok(self.wait_for_stripes(index, &stripes));
        };
        let context = worker.context_of(connection);
        let keys = context.keys(worker.keyspace_mut(), None);
        let watcher = Watcher(context.client);
        for name in command.keys() {
            if connection.session_mut().watched.insert(context.database, name) {
                let key = keys.key(name);
                keys.keyspace.followers.watch(watcher, keys.database, &key, keys.is_expired(&key));
            }
        }
        connection.reply().ok();
        Ok(Flow::Next)
    }

    /// Removes all of the connection's watched keys, as UNWATCH does.
    pub(crate) fn unwatch(&mut self, connection: &mut Connection<N>) {
        self.end_watches(connection.id(), &connection.session().watched);
        connection.session_mut().watched.clear();
    }

    pub(crate) fn end_watches(&self, client: u64, watched: &WatchedKeys) {
        self.keyspace().followers.unwatch(Watcher(client), &stripes_of_keys(watched.keys()));
    }
}
