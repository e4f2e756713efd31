//! A connection from one node to another, which can be slow, stall, or break at any byte.

use std::cell::Cell;
use std::rc::Rc;

use ringfort_net::simulation::{Network, PipeId};

use crate::Random;
use crate::host::{Dial, Host};
use crate::node::now_us;
use crate::resp::{Frame, number};

pub struct End {
    pub host: usize,
    network: Network,
    pipe: PipeId,
    /// The bytes that this end has sent and the other has not received.
    in_transit: Vec<u8>,
    /// Its process has ended.
    is_dead: bool,
}

impl End {
    fn new(host: usize, network: &Network, pipe: PipeId) -> End {
        End { host, network: network.clone(), pipe, in_transit: Vec::new(), is_dead: false }
    }

    fn is_closed(&self) -> bool {
        self.is_dead || self.network.is_closed_by_node(self.pipe)
    }
}

pub struct Link {
    /// The node that has connected, such as a replica, and the one that has accepted.
    pub ends: [End; 2],
    pub is_bus: bool,
    /// The bytes that have reached the socket of the connecting node while that was open.
    pub delivered_bytes: Rc<Cell<usize>>,
    /// The size of the socket buffers towards the replica.
    buffer_bytes: usize,
    /// The bytes that the replica still gets before the link breaks.
    pub bytes_left: usize,
    /// Nothing arrives any more, not even the end of the connection.
    is_broken: bool,
    pub stalled_until_us: u64,
    /// The bytes that the replica has sent in its last step.
    last_sent: Vec<u8>,
    random: Random,
}

impl Link {
    /// Completes the connection that the node on host `from` has opened.
    pub fn new(hosts: &[Host], from: usize, dial: Dial, mut random: Random) -> Link {
        let [own, other] =
            [from, dial.host].map(|it| hosts[it].node.as_ref().expect("it is running"));
        let accepted = if dial.is_bus { other.connect_to_bus() } else { other.network.connect() };
        let ends = [
            End::new(from, &own.network, dial.pipe),
            End::new(dial.host, &other.network, accepted),
        ];
        Link {
            ends,
            is_bus: dial.is_bus,
            delivered_bytes: Rc::default(),
            buffer_bytes: random.pick(&[2 << 10, 16 << 10, 256 << 10]),
            bytes_left: usize::MAX,
            is_broken: false,
            stalled_until_us: 0,
            last_sent: Vec::new(),
            random,
        }
    }

    /// Handles the end of the process on `host`. After a power loss the other end is not told.
    pub fn kill(&mut self, host: usize, loses_power: bool) {
        for end in self.ends.iter_mut().filter(|end| end.host == host) {
            end.is_dead = true;
            self.is_broken |= loses_power;
        }
    }

    /// Returns the offset of the last REPLCONF ACK that the replica has sent in its last step.
    pub fn acknowledged(&self) -> Option<u64> {
        const ACK: &[u8] = b"$3\r\nACK\r\n";
        let at = self.last_sent.windows(ACK.len()).rposition(|window| window == ACK)?;
        let Some(Frame::Text(offset)) = Frame::parse(&mut &self.last_sent[at + ACK.len()..]) else {
            panic!("an acknowledgement has no offset");
        };
        Some(number(&offset) as u64)
    }

    pub fn is_over(&self) -> bool {
        self.ends.iter().all(End::is_closed)
    }

    /// Moves some bytes in both directions. Returns whether any moved.
    pub fn step(&mut self) -> bool {
        let [replica, primary] = &mut self.ends;
        let mut has_moved = false;
        self.last_sent.clear();
        if !replica.is_dead {
            has_moved |= replica.network.read(replica.pipe, usize::MAX, &mut self.last_sent) > 0;
            replica.in_transit.extend(&self.last_sent);
        }
        if !primary.is_dead {
            let room = self.buffer_bytes - primary.in_transit.len();
            has_moved |= primary.network.read(primary.pipe, room, &mut primary.in_transit) > 0;
        }
        if self.is_broken || now_us() < self.stalled_until_us {
            return has_moved;
        }
        let room = self.buffer_bytes.saturating_sub(replica.network.unread_bytes(replica.pipe));
        let delivered = deliver(primary, replica, room.min(self.bytes_left), &mut self.random);
        self.bytes_left -= delivered;
        if !replica.is_closed() {
            self.delivered_bytes.update(|bytes| bytes + delivered);
        }
        has_moved |= delivered + deliver(replica, primary, usize::MAX, &mut self.random) > 0;
        if self.bytes_left == 0 {
            self.is_broken = true;
            // An end that is not told must time out, or learn it from a new connection.
            for (end, percent) in [(replica, 85), (primary, 50)] {
                if self.random.percent(percent) {
                    end.network.close(end.pipe);
                }
            }
        }
        has_moved
    }
}

fn deliver(from: &mut End, to: &End, bytes_max: usize, random: &mut Random) -> usize {
    let mut bytes = from.in_transit.len().min(bytes_max);
    if bytes > 0 {
        bytes = if random.percent(20) { bytes.min(random.within(1..=100)) } else { bytes };
        to.network.write(to.pipe, &from.in_transit[..bytes]);
        from.in_transit.drain(..bytes);
    }
    if from.is_closed() && from.in_transit.is_empty() {
        to.network.close(to.pipe);
    }
    bytes
}
