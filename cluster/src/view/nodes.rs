//! CLUSTER NODES and CLUSTER REPLICAS: one line per node.

use ringfort_resp::Reply;
use ringfort_resp::error::Error;

use super::View;
use super::node_line::NodeLine;
use crate::id::NodeId;
use crate::state::Node;

impl View<'_> {
    /// Writes the reply to CLUSTER NODES.
    pub fn write_nodes(&self, reply: &mut Reply) {
        reply.verbatim("txt", self.nodes());
    }

    /// Returns the text of CLUSTER NODES.
    pub fn nodes(&self) -> String {
        self.state.nodes().map(|node| self.line(node) + "\n").collect()
    }

    /// Writes the reply to CLUSTER REPLICAS. `primary` is the node ID that the client gave.
    pub fn write_replicas(&self, reply: &mut Reply, primary: &[u8]) -> Result<(), Error> {
        let known = NodeId::parse(primary).and_then(|id| self.state.node(&id));
        let Some(node) = known else {
            return Err(Error::text(format!(
                "ERR Unknown node {}",
                String::from_utf8_lossy(primary)
            )));
        };
        if node.is_replica() {
            return Err(Error::new("ERR The specified node is not a master"));
        }
        let lines: Vec<String> =
            self.state.replicas_of(node.id).map(|node| self.line(node)).collect();
        reply.array(lines.len());
        lines.iter().for_each(|line| reply.text(line));
        Ok(())
    }

    fn line(&self, node: &Node) -> String {
        let name = &node.announced.host_name;
        let names = if name.is_empty() { String::new() } else { format!(",{name}") };
        let ip = self.client_ip(node);
        let port = self.port(node);
        NodeLine { state: self.state, node, ip, port, names }.to_string()
    }
}
