//! The interface between the event loop and a role: the callbacks that a role implements, and the
//! services that it gets.

use std::io;

use ringfort_core::clients::pubsub::Subscribers;
use ringfort_core::clients::session::Session;
use ringfort_core::command_table::{Command, ProcessRole, Spec};
use ringfort_core::error::Error;
use ringfort_core::resp::Batch;
use ringfort_core::resp::args::Args;
use ringfort_core::tracking::Tracking;
use ringfort_net::{Stream, Token};
use ringfort_tls::PeerKind;

use crate::connection::Connection;
use crate::dispatch::Flow;
use crate::http::{Description, HttpClient};
use crate::message::Message;
use crate::server::Server;
use crate::tasks::Tasks;

/// One worker's state and behaviour for its kind of process (its role), such as data node, sentinel
/// or proxy. The event loop calls it. One thread owns it: the event loop borrows it for an
/// iteration, and tasks borrow it between awaits.
pub trait Role: Sized + 'static {
    /// The result of looking up a command ahead of running it. The default value means an unknown
    /// command.
    type Prepared: Default + 'static;
    /// The role-specific state of a connection from a replica.
    type Replica: Default + 'static;
    /// The state of a link: a connection whose bytes the role reads and writes itself, such as one
    /// to the primary or on the cluster bus.
    type Link: 'static;

    /// The kind of process, such as data node, sentinel or proxy, which determines the commands
    /// that clients are offered.
    const AUDIENCE: ProcessRole = ProcessRole::OfData;
    /// Returns whether CLIENT LIST and CLIENT KILL include this internal link, such as the
    /// connection to the primary. False by default.
    fn is_listed(_link: &Self::Link) -> bool {
        false
    }

    fn server(&self) -> &Server<Self>;
    fn server_mut(&mut self) -> &mut Server<Self>;

    // --- Commands --------------------------------------------------------------------------------

    /// Looks up the commands of a batch in `buffer`, and stores one result per command in
    /// `prepared`.
    fn prepare(
        &self,
        session: &Session,
        batch: &Batch,
        buffer: &[u8],
        prepared: &mut Vec<Self::Prepared>,
    );

    /// Returns the command's table entry, or `None` if it is unknown or has the wrong number of
    /// arguments.
    fn spec_of(prepared: &Self::Prepared) -> Option<&'static Spec>;

    /// Runs a command that has passed the server's checks, and returns how the connection's input
    /// continues.
    fn route(
        &mut self,
        index: u32,
        connection: &mut Connection<Self>,
        command: &Command,
        prepared: &Self::Prepared,
    ) -> Flow;

    /// Returns whether the role's state, such as loading or read-only, may forbid the command, so
    /// that [`Role::refuse`] must be called. This runs for every command, so it must be cheap.
    #[inline]
    fn may_refuse(&self, _spec: &'static Spec) -> bool {
        false
    }

    /// Replies with an error if the role does not allow the command now. Returns `None` if it may
    /// proceed.
    fn refuse(&mut self, _connection: &mut Connection<Self>, _command: &Command) -> Option<Flow> {
        None
    }

    /// Whether a command may change data or append to the replication log, so that a pause of
    /// writes delays it.
    fn may_write(&self, command: &Command) -> bool {
        command.spec.may_write()
    }

    /// Queues a command for EXEC. By default rejects it, for roles without transactions.
    fn queue(&mut self, connection: &mut Connection<Self>, command: &Command) -> Flow {
        crate::dispatch::reject(self, connection, command.spec, Error::NESTED_MULTI)
    }

    /// Discards the connection's transaction without running it.
    fn discard(&mut self, connection: &mut Connection<Self>) {
        connection.session.transaction = None;
    }

    /// Called when a command from the primary has failed on this node, with its table entry and the
    /// error text.
    fn failed_for_primary(&mut self, _spec: &Spec, _text: &[u8]) {}

    /// Returns the `mode` and `role` fields of the reply to HELLO.
    fn mode(&self) -> (&'static str, Option<&'static str>) {
        ("standalone", Some("master"))
    }

    /// Returns the role's status for metrics and the dashboard. It must not block a worker for
    /// long; see [`Steps`](crate::tasks::Steps).
    fn describe(_http_client: &HttpClient<Self>) -> impl Future<Output = Description> {
        std::future::ready(Description::default())
    }

    // --- An event loop iteration -----------------------------------------------------------------

    /// Called after a connection's input has run as far as it can.
    #[inline]
    fn input_ran(&mut self) {}

    /// Runs the role's background work, once per iteration after sockets and messages. `drained`
    /// says whether the mailbox was emptied.
    fn work(&mut self, _drained: bool) {}

    /// Runs the role's periodic work, about ten times per second.
    fn run_periodic_work(&mut self) {}

    /// Called every few seconds. Frees the spare capacity of the role's reusable buffers, which
    /// would otherwise keep the size of the largest command or burst.
    fn trim_buffers(&mut self) {}

    /// Called before this worker sends replies to clients or a message to another worker, so that
    /// the role can first log its pending writes.
    #[inline]
    fn before_leaving(&mut self) {}

    /// Called before the iteration's output is sent.
    fn before_flush(&mut self) {}

    /// Lets the role reorder the indexes of the connections whose output is about to be sent.
    fn order_output(&self, _dirty: &mut [u32]) {}

    /// Lets the role delay output that may acknowledge a write. Returns the output to send now, or
    /// `None` if the role keeps it and later calls [`Server::send_kept`](crate::Server::send_kept).
    fn keep_output(
        &mut self,
        _connection: &mut Connection<Self>,
        output: Vec<u8>,
    ) -> Option<Vec<u8>> {
        Some(output)
    }

    /// Called after the event loop iteration's output has been handed to the driver.
    fn after_flush(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Returns whether the role has work for another iteration, so that the worker must not sleep.
    #[inline]
    fn has_work(&self) -> bool {
        false
    }

    /// Sleeps until an event arrives or until `until_us` on the monotonic clock. A role with its
    /// own wake-up conditions must recheck them after the worker has announced that it will sleep.
    fn sleep(&mut self, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        self.server_mut().sleep(until_us, tasks, || false)
    }

    /// Called when this worker was frozen for the given milliseconds, because the process or its
    /// machine was stopped. It runs before any input that arrived meanwhile.
    fn on_freeze(&mut self, _ms: u64) {}

    /// Called when a pause of client commands starts or ends, with whether any is still active; see
    /// [`crate::pause::PauseMode`].
    fn paused(&mut self, _is_active: bool) {}

    /// Returns whether clients or other nodes connect to this TLS listener, or `None` if the
    /// listener has no TLS.
    fn tls_callers(&self, listener: usize) -> Option<PeerKind> {
        (listener == crate::listeners::TLS).then_some(PeerKind::Clients)
    }

    /// Handles a new connection. By default it goes to the worker with the fewest connections.
    fn accepted(&mut self, _listener: usize, stream: Stream) {
        crate::accept::deal(self, stream);
    }

    // --- Connections -----------------------------------------------------------------------------

    /// Returns whether the connection can be closed now. If not, the role must have it closed
    /// later.
    fn may_close(&mut self, _index: u32, _connection: &mut Connection<Self>) -> bool {
        true
    }

    /// Releases the role's state for a connection that is closing.
    fn forget_connection(&mut self, _index: u32, _connection: &mut Connection<Self>) {}

    /// Releases the role's state for a session that ends, by a disconnect or RESET.
    fn forget_session(&mut self, _connection: &mut Connection<Self>) {}

    /// Returns the subscriptions of this worker's clients, if the role supports pub/sub.
    fn subscribers(&self) -> Option<&Subscribers> {
        None
    }

    /// Returns the client tracking state, or `None` if the role does not support CLIENT TRACKING.
    #[inline]
    fn tracking(&mut self) -> Option<&mut Tracking> {
        None
    }

    /// Called after ACL users change, to unblock with an error the clients that may no longer run
    /// their commands.
    fn end_forbidden_waits(&mut self) {}

    // --- Replicas and links ----------------------------------------------------------------------

    /// Called with the number of bytes whenever some arrive on an internal link, such as the one to
    /// the primary, even if they are not processed yet.
    fn on_link_input(&mut self, _connection: &mut Connection<Self>, _bytes: usize) {}

    /// Processes bytes received on an internal link, such as the one to the primary. Returns how
    /// many bytes at the end of the data are commands for the server to run.
    fn link_received(
        &mut self,
        _index: u32,
        _connection: &mut Connection<Self>,
        _data: &[u8],
    ) -> usize {
        0
    }

    /// Lets the role intercept a command on an internal link, such as the one to the primary.
    /// Returns how the input continues, or `None` to run the command normally.
    fn link_refuses(
        &mut self,
        _index: u32,
        _connection: &mut Connection<Self>,
        _args: &Args,
        _prepared: &Self::Prepared,
    ) -> Option<Flow> {
        None
    }

    /// Returns whether the commands received on a link, such as the one to the primary, must wait
    /// before they run.
    fn is_link_held(&self, _connection: &Connection<Self>) -> bool {
        false
    }

    /// Returns whether an internal link, such as the one to the primary, delivers data faster than
    /// the role consumes it, so that receiving must pause.
    fn is_link_ahead(&self, _connection: &Connection<Self>) -> bool {
        false
    }

    /// Called after a command from an internal link, such as the one to the primary, has run or
    /// started. The command ends `end` bytes into the current input.
    fn link_ran(&mut self, _connection: &mut Connection<Self>, _end: usize) {}

    /// Called with the input bytes of an internal link, such as the one to the primary, whose
    /// commands have run or started.
    fn link_begun(&mut self, _connection: &mut Connection<Self>, _bytes: &[u8]) {}

    /// Called when an internal link, such as the one to the primary, delivers an unknown command or
    /// invalid RESP.
    fn on_link_error(&mut self, _index: u32, _connection: &mut Connection<Self>, _reason: &str) {}

    /// Called in the output flush, so that the role can send or prepare the output of a replica or
    /// an internal link. Returns false if the connection should be closed.
    fn flush_stream(&mut self, _connection: &mut Connection<Self>) -> bool {
        true
    }

    /// Called when a vectored send that the role started has completed.
    fn pieces_sent(&mut self, _token: Token, _result: io::Result<()>) {}

    /// Returns the bytes retained for a replica, which count against its output limit.
    fn replica_bytes(&self, _connection: &Connection<Self>) -> usize {
        0
    }

    // --- Services that the server provides -------------------------------------------------------

    /// Sends a message to worker `to`, after letting the role log its pending writes.
    fn send(&mut self, to: usize, message: Message) {
        self.before_leaving();
        self.server_mut().mailbox.send(to, message);
    }

    /// Runs `job` on worker `to` without waiting for it. If that is this worker, it runs
    /// immediately.
    fn post(&mut self, to: usize, job: impl FnOnce(&mut Self) + Send + 'static) {
        if to == self.server().id {
            job(self);
        } else {
            self.send(to, Message::post(job));
        }
    }

    /// Runs `job` on every worker that serves clients: immediately on this one, and without waiting
    /// for the others.
    fn post_all(&mut self, job: impl Fn(&mut Self) + Send + Clone + 'static) {
        for to in 0..self.server().workers {
            let job = job.clone();
            self.post(to, move |role| job(role));
        }
    }

    /// Immediately runs the buffered input of a connection whose wait has ended.
    fn run_waiting_input(&mut self, index: u32) {
        crate::input::resumed(self, index);
    }

    /// Processes `bytes` as if they had been received on connection `index`.
    fn feed(&mut self, index: u32, bytes: &[u8]) {
        crate::input::received(self, index, bytes);
    }

    /// Closes a connection immediately and releases its session's state, unless the role defers the
    /// close.
    fn close_connection(&mut self, index: u32) {
        crate::connections::close(self, index);
    }

    /// Records a command that has just run for the client with ID `client` in the statistics and,
    /// if it was slow, in the slow log.
    #[inline]
    fn count_command(&mut self, command: &Command, client: u64, failed: bool) {
        let ns = self.server_mut().end_timing();
        self.server_mut().count(command.spec, ns, failed);
        if self.server().is_slow(ns) {
            crate::slow::note(self, command, client, ns);
        }
    }

    /// Replies with an error instead of running the command, counts it as rejected, and makes an
    /// open transaction fail at EXEC.
    #[cold]
    fn reject(
        &mut self,
        connection: &mut Connection<Self>,
        spec: &'static Spec,
        error: Error,
    ) -> Flow {
        crate::dispatch::reject(self, connection, spec, error)
    }

    /// Replies with the error of a command that ran and failed, and counts it as failed.
    #[cold]
    fn fail(&mut self, connection: &mut Connection<Self>, command: &Command, error: Error) -> Flow {
        self.count_command(command, connection.id, true);
        crate::dispatch::answer_error_of(self, connection, command.spec, error)
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A role without instances, for tests that need only the type.
    pub enum Bare {}

    impl Role for Bare {
        type Prepared = ();
        type Replica = ();
        type Link = ();

        fn server(&self) -> &Server<Self> {
            match *self {}
        }

        fn server_mut(&mut self) -> &mut Server<Self> {
            match *self {}
        }

        fn prepare(&self, _: &Session, _: &Batch, _: &[u8], _: &mut Vec<()>) {}

        fn spec_of(_: &()) -> Option<&'static Spec> {
            None
        }

        fn route(&mut self, _: u32, _: &mut Connection<Self>, _: &Command, _: &()) -> Flow {
            match *self {}
        }
    }
}
