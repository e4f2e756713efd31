//! What the loop asks of a role, and what it does for it.

use std::io;

use ringfort_core::clients::pubsub::Subscribers;
use ringfort_core::clients::session::Session;
use ringfort_core::command_table::{Audience, Command, Spec};
use ringfort_core::error::Error;
use ringfort_core::resp::Batch;
use ringfort_core::resp::args::Args;
use ringfort_core::tracking::Tracking;
use ringfort_net::{Stream, Token};
use ringfort_tls::Callers;

use crate::connection::Connection;
use crate::dispatch::Flow;
use crate::http::{Description, Visitor};
use crate::message::Message;
use crate::server::Server;
use crate::tasks::Tasks;

/// What one core of the process is for. One thread owns it: the loop borrows it for a round, tasks between two awaits.
pub trait Role: Sized + 'static {
    /// What is found out about a command before its turn. The default is that of an unknown one.
    type Prepared: Default + 'static;
    /// The state of a connection that is a replica.
    type Replica: Default + 'static;
    /// The state of a connection whose bytes the role reads and writes itself.
    type Link: 'static;

    /// Which commands its clients are told of.
    const AUDIENCE: Audience = Audience::OfData;
    /// Whether CLIENT LIST and its kin see a link.
    fn is_listed(_link: &Self::Link) -> bool {
        false
    }

    fn server(&self) -> &Server<Self>;
    fn server_mut(&mut self) -> &mut Server<Self>;

    // --- Commands ---------------------------------------------------------------------------------------

    /// Looks up the commands of a batch that lies in `buffer`, in their order.
    fn prepare(
        &self,
        session: &Session,
        batch: &Batch,
        buffer: &[u8],
        prepared: &mut Vec<Self::Prepared>,
    );

    /// `None`: there is no such command, or the number of arguments is wrong.
    fn spec_of(prepared: &Self::Prepared) -> Option<&'static Spec>;

    /// Runs a command that nothing stands in front of, or says what it waits for.
    fn route(
        &mut self,
        index: u32,
        connection: &mut Connection<Self>,
        command: &Command,
        prepared: &Self::Prepared,
    ) -> Flow;

    /// Whether [`Role::refuse`] has to be asked. Asked for every command.
    #[inline]
    fn may_refuse(&self, _spec: &'static Spec) -> bool {
        false
    }

    /// Answers a command that may not run now, or not by this client.
    fn refuse(&mut self, _connection: &mut Connection<Self>, _command: &Command) -> Option<Flow> {
        None
    }

    /// Whether a command may change data or append to the replication log, so that a pause of
    /// writes delays it.
    fn may_write(&self, command: &Command) -> bool {
        command.spec.may_write()
    }

    /// Keeps a command for EXEC.
    fn queue(&mut self, connection: &mut Connection<Self>, command: &Command) -> Flow {
        crate::dispatch::reject(self, connection, command.spec, Error::NESTED_MULTI)
    }

    /// A transaction ends without having run.
    fn discard(&mut self, connection: &mut Connection<Self>) {
        connection.session.transaction = None;
    }

    /// A command of a primary came to an error here.
    fn failed_for_primary(&mut self, _spec: &Spec, _text: &[u8]) {}

    /// The words for the process and for its part in replication in HELLO.
    fn mode(&self) -> (&'static str, Option<&'static str>) {
        ("standalone", Some("master"))
    }

    /// For metrics and the page. It keeps no core from its commands for long: see [`Steps`](crate::tasks::Steps).
    fn describe(_visitor: &Visitor<Self>) -> impl Future<Output = Description> {
        std::future::ready(Description::default())
    }

    // --- A round ----------------------------------------------------------------------------------------

    /// The commands that a connection has sent have run, as far as they can.
    #[inline]
    fn input_ran(&mut self) {}

    /// Sockets and the mailbox have been served. `drained`: the mailbox was emptied.
    fn work(&mut self, _drained: bool) {}

    /// Some ten times a second.
    fn work_by_the_clock(&mut self) {}

    /// Called every few seconds. Frees the spare capacity of the role's reusable buffers, which
    /// would otherwise keep the size of the largest command or burst.
    fn trim_buffers(&mut self) {}

    /// Something is about to leave this core: a reply or a message.
    #[inline]
    fn before_leaving(&mut self) {}

    /// The round's output is about to be sent.
    fn before_flush(&mut self) {}

    /// Puts the connections that are about to be sent something into another order.
    fn order_output(&self, _dirty: &mut [u32]) {}

    /// What a connection is about to be sent may tell of something that it wrote. `None`: that waits, and the role sends it later, by
    /// [`Server::send_kept`](crate::Server::send_kept).
    fn keep_output(
        &mut self,
        _connection: &mut Connection<Self>,
        output: Vec<u8>,
    ) -> Option<Vec<u8>> {
        Some(output)
    }

    /// The round's output has been handed to the ring.
    fn after_flush(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Whether a round would do something, for all the role knows.
    #[inline]
    fn has_work(&self) -> bool {
        false
    }

    /// Sleeps until something comes, or until a time of the monotonic clock. A role that is woken for reasons of its own
    /// looks for them once more when others know that it is about to sleep.
    fn sleep(&mut self, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        self.server_mut().sleep(until_us, tasks, || false)
    }

    /// This core has done nothing for so many milliseconds, though it had to: the process was stopped, or its machine. Called
    /// before anything that has come meanwhile.
    fn stood_still(&mut self, _ms: u64) {}

    /// Commands are held back, or no longer; see [`crate::PauseMode`].
    fn paused(&mut self, _is_active: bool) {}

    /// Who comes to a listener with TLS. `None`: it has none.
    fn tls_callers(&self, listener: usize) -> Option<Callers> {
        (listener == crate::listeners::TLS).then_some(Callers::Clients)
    }

    /// A connection came in: the core with the fewest gets it.
    fn accepted(&mut self, _listener: usize, stream: Stream) {
        crate::accept::deal(self, stream);
    }

    // --- Connections --------------------------------------------------------------------------------------

    /// `false`: the connection cannot be closed yet; it will be when it can.
    fn may_close(&mut self, _index: u32, _connection: &mut Connection<Self>) -> bool {
        true
    }

    /// A connection goes, with what the role keeps for it.
    fn forget_connection(&mut self, _index: u32, _connection: &mut Connection<Self>) {}

    /// A session ends: its connection goes, or it is RESET.
    fn forget_session(&mut self, _connection: &mut Connection<Self>) {}

    /// What this core's clients listen to.
    fn subscribers(&self) -> Option<&Subscribers> {
        None
    }

    /// `None`: it refuses CLIENT TRACKING.
    #[inline]
    fn tracking(&mut self) -> Option<&mut Tracking> {
        None
    }

    /// Users of connections have changed: blocked commands that they may not run any more get their error.
    fn end_forbidden_waits(&mut self) {}

    // --- Replicas and links -------------------------------------------------------------------------------

    /// Something came over a link, whether or not it is looked at now.
    fn link_heard(&mut self, _connection: &mut Connection<Self>, _bytes: usize) {}

    /// Bytes that came over a link, to be looked at. Returns how many of them, at the end, are commands to be run.
    fn link_received(
        &mut self,
        _index: u32,
        _connection: &mut Connection<Self>,
        _data: &[u8],
    ) -> usize {
        0
    }

    /// How the input of a link goes on without a command that is not to be run. `None`: it is.
    fn link_refuses(
        &mut self,
        _index: u32,
        _connection: &mut Connection<Self>,
        _args: &Args,
        _prepared: &Self::Prepared,
    ) -> Option<Flow> {
        None
    }

    /// Whether the commands that come over a link wait.
    fn is_link_held(&self, _connection: &Connection<Self>) -> bool {
        false
    }

    /// A link sends more than is taken.
    fn is_link_ahead(&self, _connection: &Connection<Self>) -> bool {
        false
    }

    /// A command that came over a link ended `end` bytes into the input that is being run.
    fn link_ran(&mut self, _connection: &mut Connection<Self>, _end: usize) {}

    /// So much of a link's input has been run or begun.
    fn link_begun(&mut self, _connection: &mut Connection<Self>, _bytes: &[u8]) {}

    /// What came over a link cannot be run.
    fn link_misread(&mut self, _index: u32, _connection: &mut Connection<Self>, _reason: &str) {}

    /// The output of a replica or a link is due. `false`: the connection is done with.
    fn flush_stream(&mut self, _connection: &mut Connection<Self>) -> bool {
        true
    }

    /// Pieces that the role sent itself have left.
    fn pieces_sent(&mut self, _token: Token, _result: io::Result<()>) {}

    /// Bytes that the process keeps for a replica.
    fn replica_bytes(&self, _connection: &Connection<Self>) -> usize {
        0
    }

    // --- What the server does for a role --------------------------------------------------------------------

    /// Sends a message to another core.
    fn send(&mut self, to: usize, message: Message) {
        self.before_leaving();
        self.server_mut().mailbox.send(to, message);
    }

    /// Runs `job` on core `to`; on this core at once.
    fn post(&mut self, to: usize, job: impl FnOnce(&mut Self) + Send + 'static) {
        if to == self.server().id {
            job(self);
        } else {
            self.send(to, Message::post(job));
        }
    }

    /// Runs `job` on every core that serves clients, this one included.
    fn post_all(&mut self, job: impl Fn(&mut Self) + Send + Clone + 'static) {
        for to in 0..self.server().cores {
            let job = job.clone();
            self.post(to, move |role| job(role));
        }
    }

    /// Runs the commands of a connection whose wait is over, before anything else is done.
    fn run_waiting_input(&mut self, index: u32) {
        crate::input::resumed(self, index);
    }

    /// Runs bytes as if they had come over connection `index`.
    fn feed(&mut self, index: u32, bytes: &[u8]) {
        crate::input::received(self, index, bytes);
    }

    /// Closes the connection at once, undoing what its session holds elsewhere.
    fn close_connection(&mut self, index: u32) {
        crate::connections::close(self, index);
    }

    /// Counts a command that has just run.
    #[inline]
    fn count_command(&mut self, command: &Command, client: u64, failed: bool) {
        let ns = self.server_mut().count(command.spec, failed);
        if ns >= self.server().settings.slow_ns {
            crate::slow::note(self, command, client, ns);
        }
    }

    /// Answers with an error in place of running the command.
    #[cold]
    fn reject(
        &mut self,
        connection: &mut Connection<Self>,
        spec: &'static Spec,
        error: Error,
    ) -> Flow {
        crate::dispatch::reject(self, connection, spec, error)
    }

    /// Answers with the error that running the command came to.
    #[cold]
    fn fail(&mut self, connection: &mut Connection<Self>, command: &Command, error: Error) -> Flow {
        self.count_command(command, connection.id, true);
        crate::dispatch::answer_error_of(self, connection, command.spec, error)
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A role for tests of what needs none.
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
