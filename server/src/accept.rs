//! New connections. Worker 0 accepts each one and assigns it to the worker with the fewest
//! connections, which admits or rejects it.

use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::clients::session::Session;
use ringfort_net::{Stream, listen};

use crate::connection::{Connection, ConnectionId, ConnectionKind};
use crate::message::Message;
use crate::role::Role;
use crate::server::Server;
use crate::tls::begin_handshake;

/// Handles a newly accepted socket: starts its TLS handshake, or passes it to the role if the
/// listener has no TLS. Then aborts handshakes that are too old or too many.
pub fn came<R: Role>(role: &mut R, listener: usize, socket: OwnedFd) {
    match role.tls_callers(listener) {
        Some(callers) => begin_handshake(role.server_mut(), listener, socket, callers),
        None => role.accepted(listener, socket.into()),
    }
    role.server_mut().limit_handshakes();
}

/// Assigns a new connection to the worker with the fewest connections.
pub fn deal<R: Role>(role: &mut R, stream: Stream) {
    let server = role.server_mut();
    let load = |worker: &usize| server.shared.workers[*worker].connections.load(Relaxed);
    // Break ties round-robin, so that short-lived connections are spread too.
    let (next, workers) = (server.next_worker, server.workers);
    let to = (0..workers).map(|step| (next + step) % workers).min_by_key(load).expect("one worker");
    server.next_worker = (to + 1) % workers;
    server.shared.workers[to].connections.fetch_add(1, Relaxed);
    if to == server.id {
        server.admit_connection(stream);
    } else {
        role.send(to, Message::Connection(stream));
    }
}

impl<R: Role> Server<R> {
    /// Admits a new connection on this worker, without load balancing.
    pub fn keep_connection(&mut self, stream: Stream) {
        self.shared.workers[self.id].connections.fetch_add(1, Relaxed);
        self.admit_connection(stream);
    }

    /// Registers a client connection assigned to this worker, or rejects it because of `maxclients`
    /// or protected mode.
    pub fn admit_connection(&mut self, mut stream: Stream) {
        let fd = stream.as_raw_fd();
        let refusal = if !self.shared.admit_client(self.settings.maxclients) {
            Some(&b"-ERR max number of clients reached\r\n"[..])
        } else if self.is_refused_by_protected_mode(fd) {
            self.shared.clients.fetch_sub(1, Relaxed);
            Some(PROTECTED_MODE_REFUSAL)
        } else {
            None
        };
        if let Some(text) = refusal {
            self.stats.connections_rejected += 1;
            self.shared.workers[self.id].connections.fetch_sub(1, Relaxed);
            return stream.refuse(text);
        }
        self.stats.connections_received += 1;
        let mut session = Session::of_client(self.settings.users.default_user());
        session.caller.is_tls = stream.is_tls();
        let certificate = stream.take_certificate();
        let (index, mut connection) = self.attach(stream, session, ConnectionKind::Client);
        if let Some(certificate) = certificate {
            self.log_in_by(&certificate, &mut connection);
        }
        self.insert_connection(index, connection);
    }

    /// Creates the connection for a socket that this process has opened itself, and returns it with
    /// its index, at which the caller must insert it. It counts towards the number of clients.
    pub fn attach_own(
        &mut self,
        stream: Stream,
        session: Session,
        purpose: ConnectionKind<R>,
    ) -> (ConnectionId, Box<Connection<R>>) {
        self.shared.clients.fetch_add(1, Relaxed);
        self.shared.workers[self.id].connections.fetch_add(1, Relaxed);
        self.attach(stream, session, purpose)
    }

    /// Registers the socket with the worker's driver and creates its connection. The caller must
    /// still insert that in the connection table, at the returned index.
    fn attach(
        &mut self,
        stream: Stream,
        session: Session,
        purpose: ConnectionKind<R>,
    ) -> (ConnectionId, Box<Connection<R>>) {
        let file = stream.as_raw_fd();
        if let Err(error) = listen::configure_connection(file, self.settings.tcp_keepalive_s) {
            crate::verbose!("Could not set socket options: {error}");
        }
        let (peer, local) = (listen::peer_address(file), listen::local_address(file));
        let id = self.shared.next_client.fetch_add(1, Relaxed);
        let (index, token) = self.reserve_connection();
        let slot = self.sockets.attach(token, stream);
        let now_ms = self.now.mono_ms();
        let mut connection = Connection::new(id, token, slot, session, file, peer, local, now_ms);
        connection.purpose = purpose;
        (index, Box::new(connection))
    }

    /// Returns whether protected mode rejects this socket: while the default user has no password,
    /// only local clients may connect.
    fn is_refused_by_protected_mode(&self, fd: i32) -> bool {
        self.settings.protected_mode
            && self.settings.users.default_user().takes_any_password()
            && !listen::is_unix(fd)
            && listen::peer_ip(fd).is_some_and(|ip| !ip.to_canonical().is_loopback())
    }
}

pub fn note_accept_failed(errno: i32) {
    let error = std::io::Error::from_raw_os_error(errno);
    crate::warning!("Accepting client connection: {error}");
}

const PROTECTED_MODE_REFUSAL: &[u8] = b"-DENIED This node runs in protected mode: no password is set for the \
default user, so it accepts connections only from the loopback interface. To connect from other hosts, either set a \
password with requirepass, or choose the listening addresses with bind and disable protected mode: run 'CONFIG SET \
protected-mode no' from this machine, or start the node with '--protected-mode no'.\r\n";
