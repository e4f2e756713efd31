//! A simulated replica, which only records its full sync and the replication stream. An interleaved
//! one uses the real handshake and receiver, and its link breaks at random bytes.

use ringfort_net::simulation::PipeId;
use ringfort_replication::bulk::{BulkReader, PayloadProgress};
use ringfort_replication::handshake::{
    Handshake, HandshakeOutcome, ReplicaCapabilities, ReplicaHandshakeConfig, SyncRequest,
};
use ringfort_replication::interleaved::{Part, Receiver};

use super::Random;
use super::node::Node;
use super::resp::{encode, words};

pub struct Replica {
    pipe: PipeId,
    /// `Some` while the connection's handshake runs.
    handshake: Option<Handshake>,
    framing: Option<Framing>,
    unread: Vec<u8>,
    sync: FullSync,
    is_complete: bool,
    /// The stream after the snapshot point.
    log: Vec<u8>,
    /// The disconnects that are still to come, and the source of their positions.
    disconnects: Option<(usize, Random)>,
}

enum Framing {
    Bulk(BulkReader),
    Interleaved(Receiver),
}

#[derive(Default)]
pub struct FullSync {
    pub offset: u64,
    pub rdb: Vec<u8>,
    /// The offset up to which the stream must be applied to the RDB.
    pub consistent_at: u64,
}

impl Replica {
    /// Connects an interleaved replica if `random` is given. Otherwise it takes the RDB and then
    /// the stream, like Redis 7.
    pub fn connect(node: &Node, random: Option<Random>) -> Replica {
        let mut replica = Replica {
            pipe: node.network.connect(),
            handshake: None,
            framing: None,
            unread: Vec::new(),
            sync: FullSync::default(),
            is_complete: false,
            log: Vec::new(),
            disconnects: random.map(|mut random| (random.within(0..=6), random)),
        };
        replica.begin_handshake(node, SyncRequest::Fresh);
        replica
    }

    fn begin_handshake(&mut self, node: &Node, ask: SyncRequest) {
        let interleaved = self.disconnects.is_some();
        let mut handshake = Handshake::new(ReplicaHandshakeConfig {
            user: None,
            password: None,
            listening_port: interleaved.into(),
            announce_ip: None,
            version: "7.0.0",
            cluster_node_id: None,
            offers: ReplicaCapabilities { interleaved, ..ReplicaCapabilities::default() },
            ask,
            failover: false,
            ticket: None,
        });
        node.network.write(self.pipe, &handshake.poll_send().expect("a PING"));
        self.handshake = Some(handshake);
    }

    fn send(&self, node: &Node, line: &str) {
        let mut bytes = Vec::new();
        encode(&words(line), &mut bytes);
        node.network.write(self.pipe, &bytes);
    }

    /// Reads whatever the node is sending. Returns whether there was anything.
    pub fn step(&mut self, node: &Node) -> bool {
        if node.network.read(self.pipe, usize::MAX, &mut self.unread) == 0 {
            return false;
        }
        self.advance_handshake(node);
        if self.handshake.is_some() {
            return true;
        }
        let mut input = std::mem::take(&mut self.unread);
        let breaks = self.truncate_at_break(&mut input);
        let was_complete = self.is_complete;
        self.receive(node, &input);
        if let (true, Some(Framing::Interleaved(receiver))) = (breaks, &self.framing) {
            let ask = SyncRequest::Resume(receiver.resume_point());
            // Half of the time, the node does not notice.
            if self.disconnects.as_mut().is_some_and(|(_, random)| random.percent(50)) {
                node.network.close(self.pipe);
            }
            self.pipe = node.network.connect();
            self.begin_handshake(node, ask);
        } else if self.is_complete && (!was_complete || self.disconnects.is_some()) {
            // The node takes this as the end of the sync, after which it cannot be resumed.
            self.disconnects = None;
            self.send(node, &format!("REPLCONF ACK {}", self.sync.offset));
        }
        true
    }

    /// Drops the end of `input` if the link breaks now, and returns whether it does.
    fn truncate_at_break(&mut self, input: &mut Vec<u8>) -> bool {
        let Some((left @ 1.., random)) = &mut self.disconnects else { return false };
        if input.is_empty() || !random.percent(20) {
            return false;
        }
        *left -= 1;
        // The last byte is lost, so there is always something to read after the resume.
        input.truncate(random.index(input.len()));
        true
    }

    fn advance_handshake(&mut self, node: &Node) {
        let Some(handshake) = &mut self.handshake else { return };
        self.unread.drain(..handshake.receive(&self.unread).expect("the node accepts the replica"));
        node.network.write(self.pipe, &handshake.poll_send().unwrap_or_default());
        match handshake.poll_outcome() {
            None => return,
            Some(HandshakeOutcome::Resumed(_)) => {}
            Some(HandshakeOutcome::FullResync { offset, .. }) => {
                (self.sync.offset, self.framing) = (offset, Some(Framing::Bulk(BulkReader::new())));
            }
            Some(HandshakeOutcome::Interleaved { offset, token, .. }) => {
                self.sync.offset = offset;
                self.framing = Some(Framing::Interleaved(Receiver::new(token, offset)));
            }
            Some(outcome) => panic!("the handshake ends with {outcome:?}"),
        }
        self.handshake = None;
    }

    fn receive(&mut self, node: &Node, mut input: &[u8]) {
        match self.framing.as_mut().expect("the handshake has ended") {
            Framing::Bulk(bulk) => {
                let progress = bulk.push(input, &mut |bytes| self.sync.rdb.extend(bytes)).unwrap();
                if let PayloadProgress::Done { consumed } = progress {
                    (self.sync.consistent_at, self.is_complete) = (self.sync.offset, true);
                    self.log.extend(&input[consumed..]);
                }
            }
            Framing::Interleaved(receiver) => {
                while let Some(part) = receiver.next(&mut input).expect("the stream is valid") {
                    match part {
                        Part::Snapshot(bytes) => self.sync.rdb.extend(bytes),
                        Part::Log(bytes) => self.log.extend(bytes),
                        Part::End { consistent_at } => {
                            (self.sync.consistent_at, self.is_complete) = (consistent_at, true);
                        }
                    }
                }
                if let Some(position) = receiver.poll_confirmation() {
                    self.send(node, &format!("REPLCONF ringfort-received {position}"));
                }
            }
        }
    }

    /// Returns whether the full sync has yet to begin.
    pub fn is_connecting(&self) -> bool {
        self.framing.is_none()
    }

    /// Returns the full sync, once all of it has arrived.
    pub fn full_sync(&self) -> Option<&FullSync> {
        self.is_complete.then_some(&self.sync)
    }

    /// Returns the stream from the snapshot point to `offset`, if it has arrived.
    pub fn stream_until(&self, offset: u64) -> Option<&[u8]> {
        self.log.get(..(offset - self.full_sync()?.offset) as usize)
    }
}
