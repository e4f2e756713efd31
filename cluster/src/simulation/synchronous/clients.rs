//! Clients that write and read on every node that lets them, and the replies that a primary holds
//! until they are committed (rules 3 and 4).

use ringfort_replication::synchronous::Service;

use super::{Entry, Event, NodeIndex, Shard};

const KEYS: u64 = 3;
const PAUSE_MS_MAX: u64 = 200;

#[derive(Clone, Copy, Debug)]
pub(super) struct HeldReply {
    /// The end of the client's write, or of the last write that its read has seen.
    offset: u64,
    is_write: bool,
    sent_ms: u64,
}

impl Shard {
    pub(super) fn run_clients(&mut self) {
        for node in 0..self.nodes.len() {
            let data = &self.nodes[node];
            // A synchronous node must be safe even if a client reaches it by mistake.
            let is_reached = data.is_active() && (data.orders.is_routed || data.k > 0);
            if !is_reached || data.is_replica {
                continue;
            }
            let service = self.nodes[node].machine().service();
            if service == Service::Everything && !self.nodes[node].orders.is_paused {
                let key = self.random.below(KEYS);
                self.append(node, Entry::Write { key });
                self.hold(node, self.nodes[node].offset(), true);
            }
            if service != Service::Nothing {
                self.read(node);
            }
            self.release_replies(node);
        }
        self.clock.after(self.random.below(PAUSE_MS_MAX), Event::Client);
    }

    fn read(&mut self, node: NodeIndex) {
        let wanted = self.random.below(KEYS);
        let is_wanted =
            |id: &u32| matches!(self.entries[*id as usize], Entry::Write { key } if key == wanted);
        let last = self.nodes[node].log.iter().rposition(is_wanted);
        self.hold(node, last.map_or(0, |at| at as u64 + 1), false);
    }

    fn hold(&mut self, node: NodeIndex, offset: u64, is_write: bool) {
        self.nodes[node].held.push(HeldReply { offset, is_write, sent_ms: self.clock.now_ms });
    }

    /// Sends the replies that are committed. Returns whether there were any.
    pub(super) fn release_replies(&mut self, node: NodeIndex) -> bool {
        let data = &mut self.nodes[node];
        let (commit, begun_at) = match data.is_leading {
            true => (data.machine().commit_offset().unwrap_or(0), data.begun_at),
            false => (u64::MAX, 0),
        };
        let mut revealed = None;
        for reply in data.held.extract_if(.., |reply| reply.offset <= commit) {
            revealed = revealed.max(Some(reply.offset));
            if reply.is_write && data.orders.is_routed {
                self.rules.last_write_ms = reply.sent_ms;
            }
        }
        // Any reply also reveals that the inherited log has nothing else (rule 5).
        let Some(end) = revealed.map(|end| end.max(begun_at)) else { return false };
        self.rules.check_revealed(node, &data.log[..end as usize], &self.entries);
        true
    }
}
