//! Opens connections to other nodes. Each attempt occupies a thread until it succeeds or times out,
//! so their number is limited and further attempts are queued.

use std::collections::VecDeque;
use std::time::Duration;

use ringfort_cluster::id::NodeId;
use ringfort_cluster::ip_or_name::IpOrName;
use ringfort_cluster::machine::LinkId;
use ringfort_cluster::message::NodeFlags;
use ringfort_server::outgoing;

use super::{Control, Data};

/// The maximum number of concurrent connection attempts to members and to nodes named in CLUSTER
/// MEET. It is reached only if a large cluster is down.
const MEMBERS_MAX: usize = 500;

/// The maximum number of concurrent connection attempts to unknown senders of MEET. The limit is
/// separate, so that the addresses they announce cannot starve attempts to members.
const STRANGERS_MAX: usize = 30;

pub(super) struct Attempt {
    pub link: LinkId,
    pub node: NodeId,
    pub ip: IpOrName,
    pub bus_port: u16,
}

/// The running and queued attempts to open cluster bus connections, either to members or to unknown
/// senders of MEET.
#[derive(Default)]
pub(super) struct Attempts {
    under_way: usize,
    waiting: VecDeque<Attempt>,
}

impl<D: Data> Control<D> {
    pub(super) fn connect(&mut self, attempt: Attempt) {
        self.links.insert(attempt.link, None);
        let node = self.machine.state().node(&attempt.node);
        let is_stranger =
            node.is_some_and(|it| it.is_in_handshake() && !it.flags.contains(NodeFlags::MEET));
        self.attempts(is_stranger).waiting.push_back(attempt);
        self.make_next_attempts(is_stranger);
    }

    fn attempts(&mut self, is_stranger: bool) -> &mut Attempts {
        &mut self.connecting[usize::from(is_stranger)]
    }

    pub(super) fn make_all_attempts(&mut self) {
        [false, true].into_iter().for_each(|is_stranger| self.make_next_attempts(is_stranger));
    }

    fn make_next_attempts(&mut self, is_stranger: bool) {
        let most = if is_stranger { STRANGERS_MAX } else { MEMBERS_MAX };
        while !self.faults.opens_no_links
            && self.attempts(is_stranger).under_way < most
            && let Some(attempt) = self.attempts(is_stranger).waiting.pop_front()
        {
            // The machine may have closed the link in the meantime.
            if self.links.contains_key(&attempt.link) {
                self.attempts(is_stranger).under_way += 1;
                self.attempt(attempt, is_stranger);
            }
        }
    }

    fn attempt(&mut self, attempt: Attempt, is_stranger: bool) {
        let Attempt { link, node, ip, bus_port } = attempt;
        let timeout = Duration::from_millis(self.machine.config().node_timeout_ms);
        let (control, source) = (self.server.handle(), self.source_ip);
        let is_tls = self.machine.config().tls_bus;
        self.server.spawn(async move {
            let opened =
                outgoing::open(&control, &ip.to_string(), bus_port, is_tls, source, timeout).await;
            let mut control = control.borrow_mut();
            control.attempts(is_stranger).under_way -= 1;
            match opened {
                Ok(socket) => control.link_opened(link, node, socket),
                Err(_) => control.link_ended(link),
            }
            control.make_next_attempts(is_stranger);
            control.carry_out();
        });
    }
}
