//! Refuses the commands that the node's state forbids, such as writes on a replica or most commands
//! during a load.

use ringfort_commands::table::{Command, Handler, NodeCommand, SessionCommand, Spec};
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_server::holds::{self, Actions};
use ringfort_server::{Flow, Role, abort_exec, discard_transaction};

use crate::key_access::KeyAccess;
use crate::node::Node;
use crate::worker::{Connection, Worker};

impl<N: Node> Worker<N> {
    /// Replies with an error if the node's state forbids the command. Returns `None` if it may
    /// proceed, or is to wait with the paused clients.
    #[cold]
    pub(crate) fn refuse_restricted(
        &mut self,
        connection: &mut Connection<N>,
        command: &Command,
    ) -> Option<Flow> {
        if connection.kind().is_replica() && !is_for_replicas(command.spec) {
            ringfort_server::warning!(
                "Replica {} sent '{}': closing the link.",
                connection.peer(),
                command.spec.name
            );
            return Some(Flow::Close);
        }
        let checked = self.check_busy(connection, command);
        let error = checked.and_then(|()| self.check_state(connection, command)).err()?;
        // A load or an election may finish in a moment, and then the client is better off waiting.
        let is_temporary =
            error.kind() == ErrorKind::Loading || self.holds().forbid(Actions::REFUSAL);
        if is_temporary && holds::delays(self, command, connection) {
            return None;
        }
        Some(self.refuse(connection, command, error))
    }

    /// Fails with BUSY if a script that has run for too long is in the command's way.
    fn check_busy(&mut self, connection: &Connection<N>, command: &Command) -> Result<(), Error> {
        let session = connection.session();
        if session.caller.is_primary {
            return Ok(());
        }
        let Some(error) = self.busy_with_script(command) else { return Ok(()) };
        if session.is_sentinel() {
            self.note_busy_for_sentinels();
        }
        Err(error)
    }

    /// Checks the command against the node's holds. For EXEC, it checks the queued commands too, so
    /// that the transaction cannot fail halfway.
    fn check_state(&self, connection: &Connection<N>, command: &Command) -> Result<(), Error> {
        let spec = command.spec;
        let session = connection.session();
        let is_ping = matches!(spec.handler, Handler::Session(SessionCommand::Ping));
        if is_ping && self.shared().restrictions.looks_failed_to(session, connection.created_ms()) {
            return Err(Error::new("NOREPLICAS This node is not a primary with a quorum"));
        }
        let queued = session.queued_for(spec);
        let queued_specs = queued.clone().map(|command| command.spec);
        N::check_restrictions(self, session.caller, spec, queued_specs)?;
        for flags in queued.filter_map(|command| self.declared_flags(&command)) {
            N::check_restrictions_of_script(self, flags, session.caller)?;
        }
        Ok(())
    }

    /// Replies with `error`, unless another cluster node serves the keys: the client then needs the
    /// redirection instead. A refused EXEC ends its transaction either way.
    fn refuse(&mut self, connection: &mut Connection<N>, command: &Command, error: Error) -> Flow {
        let spec = command.spec;
        let session = connection.session();
        let commands = std::iter::once(*command).chain(session.queued_for(spec));
        let redirection = self.check_slots(commands, session.caller).err();
        let closes = error.kind() == ErrorKind::Unavailable;
        let flow = match redirection {
            None if spec.is_exec() => abort_exec(self, connection, &error),
            None => self.reject(connection, spec, error),
            Some(redirection) => {
                if spec.is_exec() {
                    discard_transaction(self, connection);
                }
                self.reject(connection, spec, redirection)
            }
        };
        if closes { Flow::Close } else { flow }
    }

    /// Rejects DEBUG unless `enable-debug-command` allows it for this connection.
    pub(crate) fn check_protected(
        &self,
        connection: &Connection<N>,
        spec: &Spec,
    ) -> Result<(), Error> {
        if !matches!(spec.handler, Handler::Node(NodeCommand::Debug))
            || self.settings().allows_debug_remotely
            || self.settings().allows_debug_locally && connection.is_local()
        {
            return Ok(());
        }
        let option = format!("enable-{}-command", spec.name);
        Err(Error::text(format!(
            "ERR {} command not allowed. If the {option} option is set to \"local\", you can run it from a local \
             connection, otherwise you need to set this option in the configuration file, and then restart the \
             server.",
            spec.name.to_uppercase()
        )))
    }
}

/// Returns whether a connected replica may send this command, such as REPLCONF ACK or QUIT. Replies
/// to other commands would corrupt the replication stream, so they close the link, as in Redis.
fn is_for_replicas(spec: &Spec) -> bool {
    use SessionCommand::{Ping, Psync, Quit, Replconf, Sync};
    matches!(spec.handler, Handler::Session(Ping | Psync | Quit | Replconf | Sync))
}
