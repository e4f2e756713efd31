//! The REDIRECT error, with which a replica outside a cluster refers a client to its primary.
//!
//! Only clients that have sent CLIENT CAPA redirect get it. Source: the behaviour of Valkey 9.1.

use ringfort_commands::table::{Command, Flags};
use ringfort_core::keyspace::keys::Caller;
use ringfort_resp::error::Error;
use ringfort_resp::{Protocol, Reply};
use ringfort_script::FunctionFlags;
use ringfort_server::conditions::until;
use ringfort_server::holds::{self, Actions};
use ringfort_server::tasks::ReplyTo;
use ringfort_server::{Flow, Role, discard_transaction};

use crate::key_access::KeyAccess;
use crate::node::Node;
use crate::worker::{Connection, Worker};

impl<N: Node> Worker<N> {
    /// Replies with REDIRECT if the client should send the command to this node's primary. Returns
    /// `None` if the command may proceed.
    pub(crate) fn redirect_to_primary(
        &mut self,
        connection: &mut Connection<N>,
        command: &Command,
    ) -> Option<Flow> {
        let session = connection.session();
        if !session.follows_redirects || !connection.kind().is_client() || !self.redirects() {
            return None;
        }
        if !session.runs_any(command, |command| self.needs_primary(command, session.caller)) {
            return None;
        }
        if self.is_handing_over() {
            return Some(holds::wait(self, connection.index()));
        }
        let error = self.redirection()?;
        if command.spec.is_exec() {
            discard_transaction(self, connection);
        }
        Some(self.reject(connection, command.spec, error))
    }

    /// Whether this node is a replica outside a cluster.
    pub(crate) fn redirects(&self) -> bool {
        self.shared().restrictions.is_replica() && !self.is_clustered()
    }

    /// Whether a command writes, or reads data for a client that has not sent READONLY. A script
    /// counts as a write only if it declares flags, and `no-writes` is not among them.
    pub(crate) fn needs_primary(&self, command: &Command, caller: Caller) -> bool {
        let flags = command.spec.flags;
        if flags.contains(Flags::READONLY) {
            return !caller.reads_replicas;
        }
        flags.contains(Flags::WRITE)
            || self
                .declared_flags(command)
                .is_some_and(|declared| !declared.contains(FunctionFlags::NO_WRITES))
    }

    /// Answers a client that was blocked when this node became a replica, as soon as the new
    /// primary is known. `moved` returns the redirection of a cluster.
    pub(crate) fn redirect_later(
        &mut self,
        reply_to: ReplyTo<Vec<u8>>,
        protocol: Protocol,
        moved: impl Fn(&Self) -> Option<Error> + Clone + 'static,
    ) {
        let handle = self.server().handle();
        let answer = move |worker: &Self| match moved(worker) {
            None if worker.is_handing_over() => None,
            None if worker.redirects() => worker.redirection(),
            // An aborted failover makes this node a primary again.
            moved => moved.or(Some(Error::ROLE_CHANGED)),
        };
        self.server_mut().spawn(async move {
            let is_known = answer.clone();
            until(&handle, move |worker: &mut Self| is_known(worker).is_some()).await;
            let worker = &mut *handle.borrow_mut();
            let error = answer(worker).unwrap_or(Error::ROLE_CHANGED);
            worker.server_mut().command_stats_mut().error(error.0.as_bytes());
            let mut reply = Vec::new();
            Reply::new(&mut reply, protocol).error(&error);
            reply_to.send(worker, reply);
        });
    }

    /// Whether a planned failover is running. Its target may still be a replica, which would send
    /// the client back here, so no client is redirected meanwhile.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.holds().forbid(Actions::REDIRECT)
    }

    fn redirection(&self) -> Option<Error> {
        let (host, port) = N::primary_address(self)?;
        if !self.redirects() {
            return None;
        }
        Some(Error::text(format!("REDIRECT {host}:{port}")))
    }
}
