//! Requests to the simulated nodes, each on a new connection.

use std::rc::Rc;

use ringfort_net::simulation::PipeId;

use crate::node::{Node, now_us};
use crate::resp::{Frame, encode, words};

/// The time after which a client abandons a request.
const REQUEST_US_MAX: u64 = 2_000_000;

/// Commands that wait for their replies. Dropping it closes the connection.
pub struct Request {
    node: Rc<Node>,
    pipe: PipeId,
    commands: usize,
    received: Vec<u8>,
    deadline_us: u64,
}

impl Request {
    pub fn send(node: Rc<Node>, lines: &[&str]) -> Request {
        let (pipe, deadline_us) = (node.network.connect(), now_us() + REQUEST_US_MAX);
        let mut bytes = Vec::new();
        lines.iter().for_each(|line| encode(&words(line), &mut bytes));
        node.network.write(pipe, &bytes);
        Request { node, pipe, commands: lines.len(), received: Vec::new(), deadline_us }
    }

    /// Returns the reply to the last command, or an error if none will arrive in time.
    pub fn poll(&mut self) -> Option<Frame> {
        self.node.network.read(self.pipe, usize::MAX, &mut self.received);
        let mut rest = &self.received[..];
        let reply = std::iter::from_fn(|| Frame::parse(&mut rest)).nth(self.commands - 1);
        let is_lost = now_us() > self.deadline_us || self.node.network.is_closed_by_node(self.pipe);
        reply.or_else(|| is_lost.then(|| Frame::Error("no reply".to_owned())))
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.node.network.close(self.pipe);
    }
}
