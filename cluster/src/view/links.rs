//! CLUSTER LINKS: the bus connections to and from known nodes.

use ringfort_resp::Reply;

use crate::id::NodeId;

/// One entry of CLUSTER LINKS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    pub node: NodeId,
    /// Whether the other node opened the link.
    pub is_inbound: bool,
    /// When the link was created, in milliseconds since the Unix epoch.
    pub created_unix_ms: u64,
    /// The number of bytes waiting to be sent on a cluster bus link, for CLUSTER LINKS.
    pub waiting_bytes: u64,
}

/// Writes the reply to CLUSTER LINKS.
pub fn write_links(reply: &mut Reply, links: &[Link]) {
    reply.array(links.len());
    for link in links {
        reply.map(6);
        reply.field("direction").text(if link.is_inbound { "from" } else { "to" });
        reply.field("node").text(link.node.as_str());
        reply.field("create-time").int(link.created_unix_ms as i64);
        reply.field("events").text(if link.waiting_bytes > 0 { "rw" } else { "r" });
        for name in ["send-buffer-allocated", "send-buffer-used"] {
            reply.field(name).int(link.waiting_bytes as i64);
        }
    }
}
