//! Outgoing connections, on which this process sends commands to other servers.
//!
//! - Each worker has one pipelined connection per [`Target`], shared by all its tasks.
//! - A caller sets a timeout. Within that time it gets a reply, or an error that says whether the
//!   command may have run.
//! - After a failed connection attempt, the target is retried with exponential backoff. Until then
//!   callers get an error immediately.
//! - A connection is closed if it receives anything but a valid reply, or if the server is silent
//!   for a caller's whole timeout.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use ringfort_net::os_error::os_error_text;
use ringfort_net::{Stream, Token, connect};

use crate::connection::kind::ConnectionKind;
use crate::connection::outgoing_peer::Answered;
pub use crate::connection::outgoing_peer::{Meter, OutgoingError, Peer, Target, encoded};
use crate::connection::session::Session;
use crate::role::operations::Role;
use crate::role::tasks::{Handle, blocking};
pub use crate::state::targets::Backoff;

/// Connects to another server on a background thread, because name resolution and the TLS handshake
/// block. Connecting and the handshake may each take `timeout`. `source` is the local address to
/// bind, if any.
pub async fn open<R: Role>(
    worker: &Handle<R>,
    host: &str,
    port: u16,
    is_tls: bool,
    source: Option<IpAddr>,
    timeout: Duration,
) -> io::Result<Stream> {
    let context =
        is_tls.then(|| worker.borrow().server().shared().certificates.current()).transpose()?;
    let name = host.to_owned();
    let opened = blocking(worker, move || {
        connect::connect(&name, port, source, timeout).map(|socket| match context {
            Some(context) => connect::perform_handshake(socket, context.connect(&name)?, timeout),
            None => Ok(socket.into()),
        })
    });
    opened.await??.map_err(|fault| {
        // Log TLS errors here, because most callers silently treat a failure as a node that is
        // down.
        worker.borrow_mut().server_mut().log_tls_failure(&format!("{host}:{port}"), &fault);
        io::Error::other(format!("TLS: {fault}"))
    })
}

/// Sends a command to `target` and waits at most `timeout_ms` for its reply. An error reply from
/// the target is returned as a normal value.
pub async fn ask<'a, R: Role>(
    worker: &Handle<R>,
    target: &Target,
    command: impl IntoIterator<Item = &'a [u8]>,
    timeout_ms: u64,
) -> Answered {
    ask_metered(worker, target, encoded(command), timeout_ms, None).await
}

/// Like [`ask`], for an [`encoded`] command, and with a `meter` that can refuse the reply. That does
/// not affect the other requests on the connection.
pub async fn ask_metered<R: Role>(
    worker: &Handle<R>,
    target: &Target,
    bytes: Vec<u8>,
    timeout_ms: u64,
    meter: Option<Meter>,
) -> Answered {
    let (number, answer, connects) = {
        let mut role = worker.borrow_mut();
        let server = role.server_mut();
        let (targets, connections) = server.targets_and_connections();
        let (number, answer) = targets.calls_mut().expect();
        targets.calls_mut().limit(number, ringfort_net::clock::monotonic_us() + timeout_ms * 1000);
        let sent = targets.send(connections, target, bytes, number);
        let connects = sent.inspect_err(|_| targets.calls_mut().forget(number))?;
        if let Some(meter) = meter {
            targets.set_meter(number, meter);
        }
        (number, answer, connects)
    };
    if connects {
        let handle = worker.clone();
        let target = target.clone();
        worker.borrow_mut().server_mut().spawn(connect_target(handle, target, timeout_ms));
    }
    answer.await.unwrap_or_else(|| {
        let mut role = worker.borrow_mut();
        let (targets, connections) = role.server_mut().targets_and_connections();
        let (error, hung) = targets.time_out(connections, target, number);
        if let Some(index) = hung {
            role.close_connection(index);
        }
        Err(error)
    })
}

/// Identifies the open connection to `target`, if there is one. No later connection has its token.
pub fn connection_to<R: Role>(role: &mut R, target: &Target) -> Option<Token> {
    let server = role.server_mut();
    let (targets, connections) = server.targets_and_connections();
    let index = targets.connection_to(connections, target)?;
    Some(server.connection(index)?.token())
}

/// Closes the connection to `target`, so that the server sees that its replies are not wanted. All
/// requests on it fail, and the next one connects again at once.
pub fn hang_up<R: Role>(role: &mut R, target: &Target) {
    let (targets, connections) = role.server_mut().targets_and_connections();
    if let Some(index) = targets.connection_to(connections, target) {
        role.close_connection(index);
        role.server_mut().targets_mut().forget(target);
    }
}

/// Connects and authenticates to `target`, then sends the queued commands.
async fn connect_target<R: Role>(worker: Handle<R>, target: Target, timeout_ms: u64) {
    let timeout = Duration::from_millis(timeout_ms);
    let opened =
        open(&worker, &target.host, target.port, target.is_tls, target.source, timeout).await;
    let mut role = worker.borrow_mut();
    let server = role.server_mut();
    let stream = match opened {
        Ok(stream) => stream,
        Err(error) => return server.targets_mut().failed(&target, &os_error_text(&error)),
    };
    let (peer, output) = server.targets_mut().new_peer(&target);
    let kind = ConnectionKind::Peer(Box::new(peer));
    let index = server.attach_own(stream, Session::own(), kind, output);
    server.list_dirty(index);
    let generation = server.generation(index);
    server.targets_mut().opened(target, index, generation);
}

/// Closes outgoing connections that have been idle for too long. Called periodically.
pub(crate) fn close_unused<R: Role>(role: &mut R) {
    let server = role.server_mut();
    let since_ms = server.now().mono_ms().saturating_sub(server.settings().outgoing_timeout_ms);
    let (targets, connections) = server.targets_and_connections();
    targets.drop_unused_meters();
    for index in targets.unused(connections, since_ms) {
        role.close_connection(index);
    }
}
