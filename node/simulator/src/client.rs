//! A simulated client: sends operations in pipelines, at random times and in random pieces, and
//! records each with its replies and its place in time.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use ringfort_net::simulation::PipeId;

use super::Random;
use super::node::{Node, now_us};
use super::resp::{Frame, encode};
use super::workload::Operation;

/// The longest that a client may wait for its next reply, in simulated microseconds.
const WAIT_US_MAX: u64 = 3_000_000;

/// A point in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Moment {
    pub time_us: u64,
    pub log_end: u64,
}

impl Moment {
    pub fn now(node: &Node) -> Moment {
        Moment { time_us: now_us(), log_end: node.log_end() }
    }
}

pub struct Record {
    pub operation: Operation,
    pub sent: Moment,
    pub answered: Moment,
    pub replies: Vec<Frame>,
    requests: usize,
}

pub struct Client {
    pipe: PipeId,
    random: Random,
    pub database: usize,
    /// The most operations that the client sends without waiting for their replies.
    depth: usize,
    planned: VecDeque<Operation>,
    unsent: Vec<u8>,
    received: Vec<u8>,
    pending: VecDeque<Record>,
    waiting_since_us: u64,
    wait_us_max: u64,
    /// The last value of [`Node::scanned_shares`].
    scanned_shares: f64,
    pub finished: Vec<Record>,
    /// The replies to GET that have not been invalidated. `None` without client tracking.
    pub cache: Option<BTreeMap<Bytes, Frame>>,
}

impl Client {
    pub fn connect(node: &Node, database: usize, random: Random) -> Client {
        Client::over(node.network.connect(), database, random)
    }

    pub fn over(pipe: PipeId, database: usize, mut random: Random) -> Client {
        Client {
            pipe,
            database,
            depth: random.pick(&[1, 1, 3, 12]),
            random,
            planned: [Operation::administration(&format!("SELECT {database}"))].into(),
            unsent: Vec::new(),
            received: Vec::new(),
            pending: VecDeque::new(),
            waiting_since_us: 0,
            wait_us_max: WAIT_US_MAX,
            scanned_shares: 0.0,
            finished: Vec::new(),
            cache: None,
        }
    }

    /// Lets the client wait for as long as faults may delay a reply.
    pub fn patient(self) -> Client {
        Client { wait_us_max: 50 * WAIT_US_MAX, ..self }
    }

    pub fn is_closed(&self, node: &Node) -> bool {
        node.network.is_closed_by_node(self.pipe)
    }

    /// Like [`Client::step`], but drops the remaining operations if the node has disconnected.
    pub fn step_if_open(&mut self, node: &Node) -> bool {
        if self.is_closed(node) {
            node.network.read(self.pipe, usize::MAX, &mut self.received);
            self.parse_replies(node);
            self.planned.clear();
            self.pending.clear();
        }
        self.step(node)
    }

    pub fn plan(&mut self, operations: impl IntoIterator<Item = Operation>) {
        self.planned.extend(operations);
    }

    pub fn administer(&mut self, line: &str) {
        self.plan([Operation::administration(line)]);
    }

    pub fn start_caching(&mut self) {
        self.plan(["HELLO 3", "CLIENT TRACKING ON"].map(Operation::administration));
        self.cache = Some(BTreeMap::new());
    }

    pub fn planned_len(&self) -> usize {
        self.planned.len()
    }

    pub fn is_done(&self) -> bool {
        self.planned.is_empty() && self.pending.is_empty()
    }

    pub fn disconnect(self, node: &Node) {
        node.network.close(self.pipe);
    }

    /// Sends and receives some bytes. Returns whether any moved.
    pub fn step(&mut self, node: &Node) -> bool {
        // A transaction is checked against the time at which its WATCH was answered.
        while self.pending.len() < self.depth
            && !matches!(self.pending.back(), Some(Record { operation: Operation::Watch(_), .. }))
            && let Some(operation) = self.planned.pop_front()
        {
            self.begin(node, operation);
        }
        let sent_bytes = self.unsent.len().min(self.piece_bytes());
        node.network.write(self.pipe, &self.unsent[..sent_bytes]);
        self.unsent.drain(..sent_bytes);
        let bytes_max = self.piece_bytes();
        let received_bytes = node.network.read(self.pipe, bytes_max, &mut self.received);
        if received_bytes > 0 {
            self.parse_replies(node);
        }
        if let Some(Record { operation, .. }) = self.pending.front() {
            // A query waits for its index's scan, which locks all stripes in turn. So the limit
            // applies to each step of that.
            let scanned = node.scanned_shares();
            let has_advanced = std::mem::replace(&mut self.scanned_shares, scanned) != scanned;
            if has_advanced && operation.to_string().starts_with("FT.SEARCH") {
                self.waiting_since_us = now_us();
            }
            assert!(now_us() - self.waiting_since_us < self.wait_us_max, "no reply to {operation}");
        }
        sent_bytes + received_bytes > 0
    }

    fn piece_bytes(&mut self) -> usize {
        if self.random.percent(15) { self.random.within(1..=100) } else { 1 << 20 }
    }

    fn begin(&mut self, node: &Node, operation: Operation) {
        let (requests, sent) = (operation.requests(), Moment::now(node));
        requests.iter().for_each(|request| encode(request, &mut self.unsent));
        if self.pending.is_empty() {
            self.waiting_since_us = sent.time_us;
        }
        let (requests, replies) = (requests.len(), Vec::new());
        self.pending.push_back(Record { operation, sent, answered: sent, replies, requests });
    }

    fn parse_replies(&mut self, node: &Node) {
        let received = std::mem::take(&mut self.received);
        let mut rest = &received[..];
        while let Some(frame) = Frame::parse(&mut rest) {
            match frame {
                Frame::Push(items) => self.invalidate(items),
                reply => self.add_reply(node, reply),
            }
        }
        self.received = rest.to_vec();
    }

    fn invalidate(&mut self, mut push: Vec<Frame>) {
        let cache = self.cache.as_mut().expect("only a tracking client gets pushes");
        match push.pop().expect("an invalidation has keys") {
            Frame::Null => cache.clear(),
            keys => keys.into_words().iter().for_each(|key| drop(cache.remove(key))),
        }
    }

    fn add_reply(&mut self, node: &Node, reply: Frame) {
        let record = self.pending.front_mut().expect("a reply has a request");
        if let (Some(cache), Operation::Command(command)) = (&mut self.cache, &record.operation)
            && command[0] == "GET"
        {
            cache.insert(command[1].clone(), reply.clone());
        }
        record.replies.push(reply);
        record.answered = Moment::now(node);
        self.waiting_since_us = now_us();
        if record.replies.len() == record.requests {
            self.finished.extend(self.pending.pop_front());
        }
    }
}
