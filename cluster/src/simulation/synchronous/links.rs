//! Replication links: the join request, PSYNC, the stream and its acknowledgements.
//!
//! A snapshot is a copy of the whole log. The real `Identity` chooses between that and a partial
//! resync, so a misused replication ID corrupts the replica's log here too.

use ringfort_replication::identity::{PsyncDecision, PsyncRequest, Replid};
use ringfort_replication::synchronous::{Address, Join, LogSummary, Reply, Ticket};

use super::driver::Call;
use super::network::Message;
use super::{Entry, EntryId, Event, NodeIndex, Shard};

const BACKLOG_ENTRIES: u64 = 40;
const RECONNECT_MS: u64 = 200;
const SNAPSHOT_MS_MAX: u64 = 200;

/// A node's link to its primary, or to the member whose log it fetches.
#[derive(Debug, Default)]
pub(super) struct Link {
    target: Option<Address>,
    /// Identifies the current attempt to connect, and then its connection.
    attempt: u64,
    /// The node to which PSYNC was sent.
    source: Option<NodeIndex>,
    is_invited: bool,
    pub(super) is_up: bool,
}

/// A connection on which a node sends its log.
#[derive(Debug)]
pub(super) struct Feed {
    replica: NodeIndex,
    attempt: u64,
    /// Higher for later connections, like a client ID.
    id: u64,
    ticket: Option<Ticket>,
}

#[derive(Debug)]
pub(super) enum ToSource {
    Psync(Option<Ticket>, PsyncRequest),
    Ack(u64),
    Close,
}

#[derive(Debug)]
pub(super) enum ToReplica {
    Invitation,
    Continue(Replid, Vec<EntryId>),
    Snapshot(Replid, Vec<EntryId>, Option<LogSummary>),
    Stream(Vec<EntryId>),
    Close,
}

impl Shard {
    pub(super) fn open_link(&mut self, node: NodeIndex, target: Address) {
        self.nodes[node].link.target = Some(target);
        self.reconnect(node, 0);
    }

    pub(super) fn close_link(&mut self, node: NodeIndex) {
        let link = std::mem::take(&mut self.nodes[node].link);
        if let Some(source) = link.source {
            self.send(node, source, Message::ToSource(link.attempt, ToSource::Close));
        }
    }

    /// Ends the node's connection or attempt, if it has one, and starts another after `pause_ms`.
    pub(super) fn reconnect(&mut self, node: NodeIndex, pause_ms: u64) {
        let Some(target) = self.nodes[node].link.target.take() else { return };
        self.close_link(node);
        let attempt = self.clock.next_serial();
        self.nodes[node].link = Link { target: Some(target), attempt, ..Link::default() };
        self.clock.after(pause_ms, Event::Connect(node, attempt));
    }

    pub(super) fn connect(&mut self, node: NodeIndex, attempt: u64) {
        let data = &self.nodes[node];
        let (Some(machine), Some(target)) = (&data.machine, &data.link.target) else { return };
        if data.link.attempt != attempt {
            return;
        }
        let ticket = machine.fetch_ticket();
        if ticket.is_some() || !(data.link.is_invited || machine.has_shard()) {
            return self.send_psync(node, ticket);
        }
        let request = machine.join_request(data.address.clone(), data.orders.asks_takeover);
        let request = request.expect("a candidate has no link, except to fetch");
        self.call(node, &target.clone(), request, Call::Join { attempt });
    }

    pub(super) fn handle_join_reply(
        &mut self,
        node: NodeIndex,
        attempt: u64,
        reply: Option<Reply>,
    ) {
        if self.nodes[node].link.attempt != attempt {
            return;
        }
        let Some(reply) = reply else { return self.reconnect(node, RECONNECT_MS) };
        let Some(join) = self.step(node, |machine, _| machine.handle_join_reply(reply)) else {
            return;
        };
        match self.nodes[node].machine().confirm_join(join) {
            Join::Proceed(ticket) => self.send_psync(node, ticket),
            Join::Retry { after_ms } => self.clock.after(after_ms, Event::Connect(node, attempt)),
            Join::Redirect(other)
                if self.network.follows_redirects && !self.nodes[node].orders.asks_takeover =>
            {
                self.follow(node, other.host().parse().expect("an IP address"))
            }
            Join::Redirect(_) => self.clock.after(RECONNECT_MS, Event::Connect(node, attempt)),
            Join::Refuse(reason) => {
                self.trace(node, || format!("cannot join: {reason}"));
                self.reconnect(node, RECONNECT_MS)
            }
        }
    }

    fn send_psync(&mut self, node: NodeIndex, ticket: Option<Ticket>) {
        let data = &self.nodes[node];
        let Some(source) = data.link.target.as_ref().and_then(|target| self.node_at(target)) else {
            return self.reconnect(node, RECONNECT_MS);
        };
        let replid = data.identity.replid().to_string();
        let next = data.offset() as i64 + 1;
        let psync = ToSource::Psync(ticket, PsyncRequest { replid, next, failover: false });
        self.send(node, source, Message::ToSource(data.link.attempt, psync));
        self.nodes[node].link.source = Some(source);
    }

    pub(super) fn handle_as_source(
        &mut self,
        node: NodeIndex,
        replica: NodeIndex,
        attempt: u64,
        message: ToSource,
    ) {
        match message {
            ToSource::Psync(ticket, request) => {
                let feed = Feed { replica, attempt, id: self.clock.next_serial(), ticket };
                let answer = self.serve_psync(node, feed, &request);
                if matches!(answer, ToReplica::Snapshot(..)) {
                    let transfer_ms = self.random.below(SNAPSHOT_MS_MAX);
                    self.network.delay(node, replica, self.clock.now_ms + transfer_ms);
                }
                self.send(node, replica, Message::ToReplica(attempt, answer));
            }
            ToSource::Ack(offset) => {
                let data = &mut self.nodes[node];
                let feed = data.feeds.iter().find(|feed| feed.attempt == attempt);
                let Some(&Feed { id, ticket: Some(ticket), .. }) = feed else { return };
                let is_tick_due = data.machine().handle_ack(&ticket, id, offset, self.clock.now_ms);
                // The moment after a reply is the most dangerous one for a crash.
                let has_crashed = self.release_replies(node) && self.maybe_crash(node);
                if is_tick_due && !has_crashed {
                    self.tick(node);
                }
            }
            ToSource::Close => {
                self.close_feeds(node, |feed| feed.attempt == attempt);
                self.tick(node);
            }
        }
    }

    fn serve_psync(&mut self, node: NodeIndex, feed: Feed, request: &PsyncRequest) -> ToReplica {
        let data = &mut self.nodes[node];
        let Some(machine) = &data.machine else { return ToReplica::Close };
        let has_data = if data.is_replica { data.link.is_up } else { data.orders.may_lead };
        match &feed.ticket {
            Some(ticket) if machine.admits(ticket) => {}
            None if machine.invites_replicas() => return ToReplica::Invitation,
            None if has_data => {}
            _ => return ToReplica::Close,
        }
        data.feeds.push(feed);
        let replid = data.identity.replid();
        let end = data.offset();
        let first = data.backlog_start.max(end.saturating_sub(BACKLOG_ENTRIES));
        match data.identity.decide(request, Some(first..=end)) {
            PsyncDecision::Continue { from } => {
                ToReplica::Continue(replid, data.log[from as usize..].to_vec())
            }
            PsyncDecision::Full(_) => {
                ToReplica::Snapshot(replid, data.log.clone(), machine.log_summary())
            }
        }
    }

    pub(super) fn close_feeds(&mut self, node: NodeIndex, is_closed: impl Fn(&Feed) -> bool) {
        let closed: Vec<_> =
            self.nodes[node].feeds.extract_if(.., |feed| is_closed(feed)).collect();
        for feed in closed {
            if let (Some(machine), Some(ticket)) = (&mut self.nodes[node].machine, &feed.ticket) {
                machine.handle_link_closed(ticket, feed.id);
            }
            self.send(node, feed.replica, Message::ToReplica(feed.attempt, ToReplica::Close));
        }
    }

    pub(super) fn handle_as_replica(&mut self, node: NodeIndex, attempt: u64, message: ToReplica) {
        if self.nodes[node].link.attempt != attempt {
            return;
        }
        match message {
            ToReplica::Close => return self.reconnect(node, RECONNECT_MS),
            ToReplica::Invitation => {
                self.reconnect(node, 0);
                self.nodes[node].link.is_invited = true;
                return;
            }
            ToReplica::Continue(replid, entries) => {
                self.trace(node, || format!("continues with {} entries", entries.len()));
                let offset = self.nodes[node].offset();
                if self.nodes[node].identity.adopt(replid, offset) {
                    self.close_feeds(node, |_| true);
                }
                self.apply(node, entries);
            }
            ToReplica::Snapshot(replid, log, summary) => {
                self.trace(node, || format!("loads a snapshot at offset {}", log.len()));
                if self.chance(self.faults.disk) {
                    let replid = self.new_replid();
                    self.replace_log(node, replid, Vec::new(), None);
                    return self.reconnect(node, RECONNECT_MS);
                }
                self.replace_log(node, replid, log, summary);
            }
            ToReplica::Stream(entries) => self.apply(node, entries),
        }
        self.nodes[node].link.is_up = true;
        self.nodes[node].is_whole = true;
        self.acknowledge(node);
    }

    /// Replaces the node's data. Its machine does not see the records that a snapshot covers.
    fn replace_log(
        &mut self,
        node: NodeIndex,
        replid: Replid,
        log: Vec<EntryId>,
        summary: Option<LogSummary>,
    ) {
        self.close_feeds(node, |_| true);
        let has_writes = self.has_writes(&log);
        let data = &mut self.nodes[node];
        let old_end = data.offset();
        data.machine().handle_replacing(old_end);
        data.machine().handle_replaced(summary, log.len() as u64);
        data.identity.replace(replid);
        data.backlog_start = log.len() as u64;
        data.has_writes = has_writes;
        data.is_whole = false;
        data.log = log;
    }

    fn apply(&mut self, node: NodeIndex, entries: Vec<EntryId>) {
        for id in &entries {
            if let Entry::Record(record) = &self.entries[*id as usize] {
                self.nodes[node].machine().handle_record(record.clone());
            }
        }
        self.extend_log(node, &entries);
    }

    /// Appends a new entry to a primary's log.
    pub(super) fn append(&mut self, node: NodeIndex, entry: Entry) {
        self.entries.push(entry);
        self.extend_log(node, &[self.entries.len() as EntryId - 1]);
    }

    fn extend_log(&mut self, node: NodeIndex, entries: &[EntryId]) {
        self.nodes[node].has_writes |= self.has_writes(entries);
        self.nodes[node].log.extend(entries);
        for at in 0..self.nodes[node].feeds.len() {
            let Feed { replica, attempt, .. } = self.nodes[node].feeds[at];
            let stream = ToReplica::Stream(entries.to_vec());
            self.send(node, replica, Message::ToReplica(attempt, stream));
        }
    }

    pub(super) fn has_writes(&self, entries: &[EntryId]) -> bool {
        entries.iter().any(|id| matches!(self.entries[*id as usize], Entry::Write { .. }))
    }

    pub(super) fn acknowledge(&mut self, node: NodeIndex) {
        let data = &mut self.nodes[node];
        let Link { source: Some(source), attempt, is_up: true, .. } = data.link else { return };
        data.acknowledged_ms = self.clock.now_ms;
        let ack = ToSource::Ack(data.offset());
        self.send(node, source, Message::ToSource(attempt, ack));
    }
}
