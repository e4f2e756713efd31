//! New connections. Worker 0 accepts each one and assigns it to the worker with the fewest
//! connections, which admits or rejects it.

use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::Ordering::Relaxed;

use ringfort_net::{Stream, listen};
use ringfort_tls::{PeerKind, TlsError};

use crate::connection::id::ConnectionId;
use crate::connection::kind::ConnectionKind;
use crate::connection::peer_handler::PeerHandler;
use crate::connection::session::Session;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::support::listeners;
use crate::support::message::Message;

/// Handles a newly accepted socket: starts its TLS handshake, or passes it to the role if the
/// listener has no TLS. Then aborts handshakes that are too old or too many.
pub fn accepted<R: Role>(role: &mut R, listener: usize, socket: OwnedFd) {
    match R::PeerHandler::tls_callers(role, listener) {
        Some(callers) => begin_handshake(role.server_mut(), listener, socket, callers),
        None => offer(role, listener, socket.into()),
    }
    role.server_mut().limit_handshakes();
}

/// Offers a new connection to the role, and otherwise serves it as a client.
fn offer<R: Role>(role: &mut R, listener: usize, stream: Stream) {
    if listener == listeners::OWN_PORT {
        role.server_mut().keep_connection(stream);
    } else if let Some(stream) = R::PeerHandler::accepted(role, listener, stream) {
        assign_to_worker(role, stream);
    }
}

/// Starts the TLS handshake of an accepted socket. On success, the connection is passed to the
/// role.
fn begin_handshake<R: Role>(
    server: &mut Server<R>,
    listener: usize,
    socket: OwnedFd,
    callers: PeerKind,
) {
    let peer = listen::peer_address(socket.as_raw_fd());
    let (number, outcome) = match server.begin_handshake(socket, callers) {
        Ok(begun) => begun,
        Err(fault) => return server.log_tls_failure(&peer, &fault),
    };
    let worker = server.handle();
    server.spawn(async move {
        let outcome = outcome.await;
        let mut role = worker.borrow_mut();
        role.server_mut().end_handshake(number);
        match outcome {
            Ok(stream) => offer(&mut *role, listener, stream),
            Err(TlsError::Silent) => {
                crate::verbose!("{peer} disconnected before the TLS handshake")
            }
            Err(fault) => role.server_mut().log_tls_failure(&peer, &fault),
        }
    });
}

/// Assigns a new connection to the worker with the fewest connections.
fn assign_to_worker<R: Role>(role: &mut R, stream: Stream) {
    let server = role.server_mut();
    let to = server.least_loaded_worker();
    server.shared().workers[to].connections.fetch_add(1, Relaxed);
    if to == server.id() {
        server.admit_connection(stream);
    } else {
        role.send(to, Message::Connection(stream));
    }
}

impl<R: Role> Server<R> {
    /// Admits a new connection on this worker, where it stays whatever the load.
    pub fn keep_connection(&mut self, stream: Stream) {
        self.shared().workers[self.id()].connections.fetch_add(1, Relaxed);
        if let Some(connection) =
            self.admit_connection(stream).and_then(|index| self.connection(index))
        {
            connection.forbid_moves();
        }
    }

    /// Registers a client connection assigned to this worker, or rejects it because of `maxclients`
    /// or protected mode. Returns its index unless it was rejected.
    pub fn admit_connection(&mut self, mut stream: Stream) -> Option<ConnectionId> {
        let fd = stream.as_raw_fd();
        let refusal = if !self.shared().admit_client(self.settings().maxclients) {
            Some(&b"-ERR max number of clients reached\r\n"[..])
        } else if self.is_refused_by_protected_mode(fd) {
            self.shared().clients.fetch_sub(1, Relaxed);
            Some(PROTECTED_MODE_REFUSAL)
        } else {
            None
        };
        if let Some(text) = refusal {
            self.stats_mut().connections_rejected += 1;
            self.shared().workers[self.id()].connections.fetch_sub(1, Relaxed);
            stream.refuse(text);
            return None;
        }
        self.stats_mut().connections_received += 1;
        let mut session = Session::of_client(self.settings().users.default_user());
        session.caller.is_tls = stream.is_tls();
        let certificate = stream.take_certificate();
        let (index, mut connection) = self.attach(stream, session, ConnectionKind::Client);
        let is_ipv6 = connection.peer().starts_with('[');
        connection.session_mut().caller.is_ipv6 = is_ipv6;
        if let Some(certificate) = certificate {
            self.log_in_by(&certificate, &mut connection);
        }
        self.insert_connection(index, connection);
        Some(index)
    }

    /// Returns whether protected mode rejects this socket: while the default user has no password,
    /// only local clients may connect.
    fn is_refused_by_protected_mode(&self, fd: i32) -> bool {
        self.settings().protected_mode
            && self.settings().users.default_user().takes_any_password()
            && listen::peer_ip(fd).is_some_and(|ip| !ip.to_canonical().is_loopback())
    }
}

pub fn note_accept_failed(errno: i32) {
    let error = std::io::Error::from_raw_os_error(errno);
    crate::warning!("Cannot accept a connection: {error}");
}

const PROTECTED_MODE_REFUSAL: &[u8] = b"-DENIED This node runs in protected mode: no password is set for the \
default user, so it accepts connections only from the loopback interface. To connect from other hosts, either set a \
password with requirepass, or choose the listening addresses with bind and disable protected mode: run 'CONFIG SET \
protected-mode no' from this machine, or start the node with '--protected-mode no'.\r\n";
