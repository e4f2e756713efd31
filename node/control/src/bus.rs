//! Cluster bus links: connections that carry bus messages in both directions.
//!
//! Pub/Sub messages have low priority, so heartbeats and votes are sent first. Their queue is
//! bounded. A node that cannot keep up misses some Pub/Sub messages, like a slow subscriber, but
//! still learns that its primary has failed.

use std::collections::VecDeque;
use std::os::fd::AsRawFd;

use ringfort_cluster::id::NodeId;
use ringfort_cluster::machine::LinkId;
use ringfort_cluster::message::{Body, Message, NodeFlags};
use ringfort_cluster::view::Link;
use ringfort_cluster::wire::{Frames, Received, encode};
use ringfort_net::{Stream, listen};
use ringfort_server::session::Session;
use ringfort_server::{Connection, ConnectionKind, Role, input};
use ringfort_sort::ColdSort;
use ringfort_tls::looks_like_tls;

use super::{Control, Data};

/// The maximum size of a received cluster bus message. It covers the largest Pub/Sub message and a
/// heartbeat in a cluster of a thousand nodes.
const MESSAGE_BYTES_MAX: usize = 512 << 20;

/// The buffer limit for a cluster bus link whose peer is not a member, applied separately to a
/// partially received message and to unread output. It is about the size of a heartbeat that
/// describes two thousand nodes.
const STRANGER_BYTES_MAX: usize = 256 << 10;

/// The maximum number of bytes of Pub/Sub messages queued on one cluster bus link. Further ones are
/// dropped.
const PUBLISHED_BYTES_MAX: usize = 64 << 20;

pub struct BusLink {
    id: LinkId,
    /// The node at the other end of the cluster bus link, or `None` until it is identified.
    node: Option<NodeId>,
    frames: Frames,
    published: VecDeque<Vec<u8>>,
    published_bytes: usize,
}

impl BusLink {
    pub fn id(&self) -> LinkId {
        self.id
    }
}

/// Whether `body` is a Pub/Sub message, which may be delayed or dropped.
fn is_published(body: &Body) -> bool {
    matches!(body, Body::Publish { .. } | Body::PublishShard { .. })
}

/// Moves a batch of queued Pub/Sub messages to a cluster bus link's output buffer, if it has
/// nothing more urgent to send.
pub fn send_published<D: Data>(connection: &mut Connection<Control<D>>) {
    /// How many bytes of queued Pub/Sub messages are moved to a cluster bus link's output at a
    /// time. It is small because an urgent message may have to queue behind them.
    const BYTES_MAX: usize = 64 << 10;
    if connection.is_sending() || !connection.output().is_empty() {
        return;
    }
    let (ConnectionKind::Link(link), output) = connection.kind_and_output() else { return };
    while output.len() < BYTES_MAX
        && let Some(message) = link.published.pop_front()
    {
        link.published_bytes -= message.len();
        output.extend_from_slice(&message);
    }
}

impl<D: Data> Control<D> {
    /// Registers an inbound cluster bus connection with the state machine and the event loop. Drops
    /// it if its use of TLS does not match `tls-cluster`.
    pub(super) fn accept_link(&mut self, socket: Stream) {
        // `tls-cluster` may have changed during the connection's handshake.
        if socket.is_tls() != self.machine.config().tls_bus {
            return;
        }
        let file = socket.as_raw_fd();
        let (Some(peer), Some(local)) = (listen::peer_ip(file), listen::local_ip(file)) else {
            return;
        };
        let id = self.machine.accept(self.now_ms(), peer.to_canonical(), local.to_canonical());
        self.attach_link(id, None, socket);
    }

    /// Attaches a newly opened outbound bus connection to the link that the cluster state machine
    /// requested.
    pub(super) fn link_opened(&mut self, id: LinkId, node: NodeId, socket: Stream) {
        let local = listen::local_ip(socket.as_raw_fd());
        // The machine may have closed the link in the meantime.
        let (true, Some(local)) = (self.links.contains_key(&id), local) else { return };
        self.attach_link(id, Some(node), socket);
        self.machine.link_up(self.now_ms(), id, local.to_canonical());
    }

    fn attach_link(&mut self, id: LinkId, node: Option<NodeId>, socket: Stream) {
        let link = BusLink {
            id,
            node,
            frames: Frames::new(MESSAGE_BYTES_MAX),
            published: VecDeque::new(),
            published_bytes: 0,
        };
        let kind = ConnectionKind::Link(Box::new(link));
        let index = self.server.attach_own(socket, Session::own(), kind, Vec::new());
        self.links.insert(id, Some(index));
    }

    /// Tells the cluster state machine that a bus link was closed or could not be opened.
    pub(super) fn link_ended(&mut self, id: LinkId) {
        if self.links.remove(&id).is_some() {
            self.machine.link_down(self.now_ms(), id);
        }
    }

    /// Closes all cluster bus links, which the cluster state machine then reopens. Otherwise
    /// existing links would stay in plain text after `tls-cluster yes`.
    pub(super) fn end_all_links(&mut self) {
        for (id, index) in self.links.clone() {
            match index {
                Some(index) => self.close_connection(index),
                None => self.link_ended(id),
            }
        }
    }

    pub(super) fn close_link(&mut self, id: LinkId) {
        if let Some(Some(index)) = self.links.remove(&id) {
            self.close_connection(index);
        }
    }

    /// Decodes bytes received on a cluster bus link, and queues the messages until all sockets have
    /// been served. Closes the link on a protocol error, or if an unknown node sends too much.
    pub(super) fn receive(&mut self, connection: &mut Connection<Control<D>>, data: &[u8]) {
        let is_first = connection.input_bytes() == data.len() as u64;
        let ConnectionKind::Link(link) = connection.kind_mut() else { return };
        self.traffic.bytes_received += data.len() as u64;
        link.frames.push(data);
        let fault = loop {
            match link.frames.take() {
                Ok(Some(mut received)) => {
                    if let Received::Message(message) = &mut received {
                        if self.machine.config().tls_bus {
                            message.swap_ports_for_tls();
                        }
                        link.node = Some(message.header.sender);
                    }
                    let body = match &received {
                        Received::Message(message) => &message.body,
                        Received::Light(body) => body,
                    };
                    if is_published(body) {
                        self.traffic.published_bytes_received +=
                            link.frames.last_message_bytes() as u64;
                    }
                    self.received.push((link.id, received));
                }
                Ok(None) if link.frames.held_bytes() <= STRANGER_BYTES_MAX => return,
                Ok(None) if self.is_member(link.frames.sender().or(link.node)) => return,
                Ok(None) => break "an unknown node sent too much data".to_owned(),
                Err(_) if is_first && looks_like_tls(data) => {
                    break input::TLS_AT_PLAIN_PORT.to_owned();
                }
                Err(error) => break error.to_string(),
            }
        };
        // Discard the buffered input.
        link.frames = Frames::new(MESSAGE_BYTES_MAX);
        self.complain(connection.peer(), &fault);
        connection.close_after_reply();
        self.server.mark_dirty(connection.index(), connection);
    }

    fn is_member(&self, node: Option<NodeId>) -> bool {
        node.is_some_and(|node| self.machine.state().member(&node).is_some())
    }

    /// Logs that the cluster bus link to the address `peer` is being closed for the reason `fault`,
    /// at most once a minute so that unknown senders cannot fill the disk.
    fn complain(&mut self, peer: &str, fault: &str) {
        let now_ms = self.now_ms();
        if self.complained_ms.is_none_or(|told_ms| now_ms >= told_ms + 60_000) {
            self.complained_ms = Some(now_ms);
            ringfort_server::warning!("Closing the cluster link to {peer}: {fault}");
        }
    }

    /// Encodes a cluster bus message in the format that the link's peer supports, and queues it for
    /// sending. Drops a Pub/Sub message if its queue is full, and closes the link of an unknown
    /// node that does not read.
    pub(super) fn send_on(&mut self, id: LinkId, mut message: Message) {
        let Some(Some(index)) = self.links.get(&id).copied() else { return };
        let Some(connection) = self.server.connection(index) else { return };
        let (ConnectionKind::Link(link), output) = connection.kind_and_output() else { return };
        let node = link.node.and_then(|node| self.machine.state().node(&node));
        if output.len() > STRANGER_BYTES_MAX && node.is_none_or(|node| node.is_in_handshake()) {
            let peer = connection.peer().to_owned();
            self.complain(&peer, "an unknown node is not reading its replies");
            return self.close_connection(index);
        }
        let flags = node.map_or(NodeFlags::default(), |node| node.flags);
        let mut flags = link.frames.announced().union(flags);
        if is_published(&message.body) && !self.machine.is_recognised(id) {
            flags = flags.difference(NodeFlags::LIGHT_PUBLISH);
        }
        if self.machine.config().tls_bus {
            message.swap_ports_for_tls();
        }
        let Some(bytes) = encode(&message, flags) else { return };
        self.traffic.bytes_sent += bytes.len() as u64;
        if !is_published(&message.body) {
            connection.output_mut().extend_from_slice(&bytes);
        } else if link.published_bytes + bytes.len() <= PUBLISHED_BYTES_MAX {
            self.traffic.published_bytes_sent += bytes.len() as u64;
            link.published_bytes += bytes.len();
            link.published.push_back(bytes);
        } else {
            self.note_dropped_message();
        }
        self.server.list_dirty(index);
    }

    /// Returns the bytes that wait to be sent on all links, as CLUSTER LINKS reports them.
    pub fn queued_bytes(&mut self) -> u64 {
        self.link_reports().iter().map(|link| link.waiting_bytes).sum()
    }

    /// Returns the description of each link, for CLUSTER LINKS.
    pub(super) fn link_reports(&mut self) -> Vec<Link> {
        let links: Vec<_> = self.machine.links().collect();
        let started_ms = self.machine.state().unix_zero_ms;
        let reports = links.into_iter().filter_map(|(id, node, is_inbound)| {
            let index = self.links.get(&id).copied()??;
            let connection = self.server.connection(index)?;
            let published = connection.kind().link().map_or(0, |link| link.published_bytes);
            Some(Link {
                node,
                is_inbound,
                created_unix_ms: started_ms + connection.created_ms(),
                waiting_bytes: (connection.output().len() + published) as u64,
            })
        });
        let mut reports: Vec<Link> = reports.collect();
        // List the two links of each node together.
        reports.cold_sort_by_key(|link| (link.node, link.is_inbound));
        reports
    }
}
