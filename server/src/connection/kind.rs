//! The kinds of connection: clients, replicas, links and outgoing connections.

use crate::connection::outgoing_peer::Peer;
use crate::connection::peer_handler::Peers;

/// The kind of a connection, with the state specific to that kind.
pub enum ConnectionKind<R: Peers> {
    /// A client, whose commands are run and answered.
    Client,
    /// A client that has announced itself as a replica (REPLCONF). Its commands are still run and
    /// answered.
    Announced(Box<R::Replica>),
    /// A replica of this node. It receives the replication stream instead of replies.
    Replica(Box<R::Replica>),
    /// A link, whose bytes the role reads and writes itself: to the primary, on the cluster bus, or
    /// from a sentinel or proxy.
    Link(Box<R::Link>),
    /// An outgoing connection on which this process is the client of another server; see
    /// [`crate::outgoing`].
    Peer(Box<Peer>),
}

impl<R: Peers> ConnectionKind<R> {
    #[inline]
    pub fn is_replica(&self) -> bool {
        matches!(self, ConnectionKind::Replica(_))
    }

    #[inline]
    pub fn is_peer(&self) -> bool {
        matches!(self, ConnectionKind::Peer(_))
    }

    /// Returns whether the peer is a client, which expects replies to its commands.
    #[inline]
    pub fn is_client(&self) -> bool {
        matches!(self, ConnectionKind::Client | ConnectionKind::Announced(_))
    }

    pub fn link(&self) -> Option<&R::Link> {
        match self {
            ConnectionKind::Link(link) => Some(link),
            _ => None,
        }
    }

    pub fn link_mut(&mut self) -> Option<&mut R::Link> {
        match self {
            ConnectionKind::Link(link) => Some(link),
            _ => None,
        }
    }

    pub fn replica(&self) -> Option<&R::Replica> {
        match self {
            ConnectionKind::Replica(replica) => Some(replica),
            _ => None,
        }
    }

    pub fn replica_mut(&mut self) -> Option<&mut R::Replica> {
        match self {
            ConnectionKind::Replica(replica) => Some(replica),
            _ => None,
        }
    }

    /// Turns a replica back into a plain client and returns its replica state. Returns `None` for
    /// other connections.
    pub fn take_replica(&mut self) -> Option<Box<R::Replica>> {
        match std::mem::replace(self, ConnectionKind::Client) {
            ConnectionKind::Replica(replica) => Some(replica),
            other => {
                *self = other;
                None
            }
        }
    }

    /// Turns an internal link, such as the one to the primary, into a plain client and returns its
    /// link state. Returns `None` for other connections.
    pub fn take_link(&mut self) -> Option<Box<R::Link>> {
        match std::mem::replace(self, ConnectionKind::Client) {
            ConnectionKind::Link(link) => Some(link),
            other => {
                *self = other;
                None
            }
        }
    }

    /// Returns the replica state that a client builds up with REPLCONF, creating it on first use.
    /// Returns `None` if the connection is not a client.
    pub fn announced(&mut self) -> Option<&mut R::Replica> {
        if matches!(self, ConnectionKind::Client) {
            *self = ConnectionKind::Announced(Box::default());
        }
        match self {
            ConnectionKind::Announced(replica) => Some(replica),
            _ => None,
        }
    }

    /// Turns a client into a replica, keeping what it announced with REPLCONF.
    pub fn become_replica(&mut self) {
        if let ConnectionKind::Client | ConnectionKind::Announced(_) = self {
            *self = match std::mem::replace(self, ConnectionKind::Client) {
                ConnectionKind::Announced(replica) => ConnectionKind::Replica(replica),
                _ => ConnectionKind::Replica(Box::default()),
            };
        }
    }
}
