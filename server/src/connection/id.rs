//! The ID of a connection on its worker.

use ringfort_net::Token;

/// Identifies a connection among the open ones of its worker. A later connection may get the same
/// ID, so anything that can outlive the connection keeps its generation or token too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionId(pub(crate) u32);

impl ConnectionId {
    /// The ID of no connection.
    pub const NONE: ConnectionId = ConnectionId(u32::MAX);

    /// Returns the connection's position in its worker's table, for example to spread connections
    /// over several upstreams.
    pub fn number(self) -> usize {
        self.0 as usize
    }

    pub(crate) fn token(self, generation: u32) -> Token {
        Token(u64::from(generation) << 32 | u64::from(self.0))
    }
}
