//! A sentinel's connections to data nodes and other sentinels. Replies return in command order.

use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::time::Duration;

use ringfort_cluster::sentinel::ConnectionId;
use ringfort_net::{Stream, listen};
use ringfort_resp::{ReplyLimits, ReplyParser};
use ringfort_server::session::Session;
use ringfort_server::{Connection, ConnectionKind, Role, outgoing};

use super::Sentinel;

/// The size and nesting limits on replies that the sentinel reads. They are generous, because even
/// a busy node's INFO is only a few kilobytes.
const LIMITS: ReplyLimits = ReplyLimits { bytes_max: 16 << 20, depth_max: 8 };

pub struct ReplyStream {
    id: ConnectionId,
    parser: ReplyParser,
}

impl ReplyStream {
    pub fn id(&self) -> ConnectionId {
        self.id
    }
}

impl Sentinel {
    pub(super) fn connect(&mut self, id: ConnectionId, ip: String, port: u16) {
        /// The sentinel's timeout for connecting to a monitored process. It is short because a
        /// hanging attempt would only delay the retry.
        const TIMEOUT: Duration = Duration::from_secs(1);
        self.connections.insert(id, None);
        let source = self.config.network.source_ip();
        let is_tls = self.config.tls.tls_replication;
        let handle = self.server.handle();
        self.server.spawn(async move {
            let opened = outgoing::open(&handle, &ip, port, is_tls, source, TIMEOUT).await;
            let mut sentinel = handle.borrow_mut();
            match opened {
                Ok(socket) => sentinel.connection_opened(id, socket),
                Err(_) => sentinel.connection_ended(id),
            }
        });
    }

    fn connection_opened(&mut self, id: ConnectionId, socket: Stream) {
        // The machine may have closed the connection in the meantime.
        if !self.connections.contains_key(&id) {
            return;
        }
        let local_ip = listen::local_ip(socket.as_raw_fd());
        let stream = ReplyStream { id, parser: ReplyParser::new(LIMITS) };
        let kind = ConnectionKind::Link(Box::new(stream));
        let index = self.server.attach_own(socket, Session::own(), kind, Vec::new());
        self.connections.insert(id, Some(index));
        let local_ip = local_ip.unwrap_or(IpAddr::from([127, 0, 0, 1]));
        self.machine.connected(self.now_ms(), id, local_ip);
        self.carry_out();
    }

    /// Tells the sentinel state machine that a connection was closed or could not be opened.
    pub(super) fn connection_ended(&mut self, id: ConnectionId) {
        if self.connections.remove(&id).is_some() {
            self.machine.disconnected(self.now_ms(), id);
        }
    }

    pub(super) fn disconnect(&mut self, id: ConnectionId) {
        if let Some(Some(index)) = self.connections.remove(&id) {
            self.close_connection(index);
        }
    }

    pub(super) fn send_on(&mut self, id: ConnectionId, command: &[Vec<u8>]) {
        let Some(Some(index)) = self.connections.get(&id).copied() else { return };
        let Some(connection) = self.server.connection(index) else { return };
        let bytes = outgoing::encoded(command.iter().map(Vec::as_slice));
        connection.output_mut().extend_from_slice(&bytes);
        self.server.list_dirty(index);
    }

    /// Parses replies from a data node or another sentinel, and queues them until all sockets have
    /// been served. Closes the connection on a protocol error.
    pub(super) fn receive(&mut self, connection: &mut Connection<Sentinel>, mut data: &[u8]) {
        let ConnectionKind::Link(stream) = connection.kind_mut() else { return };
        loop {
            match stream.parser.next(&mut data) {
                Ok(Some(reply)) => self.received.push((stream.id, reply)),
                Ok(None) => return,
                Err(error) => {
                    ringfort_server::warning!(
                        "Closing the connection to {}: {error}",
                        connection.peer()
                    );
                    connection.close_after_reply();
                    self.server.mark_dirty(connection.index(), connection);
                    return;
                }
            }
        }
    }
}
