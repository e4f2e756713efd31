//! Passes inputs to a node's machine and performs its actions, as the server does in
//! `node/links/src/synchronous/driver.rs` and `role.rs`.

use std::net::IpAddr;

use ringfort_replication::synchronous::{
    Action, Address, Ask, Facts, Machine, Record, Reply, Request, State, Status,
};

use super::network::Message;
use super::{Entry, Event, Node, NodeIndex, Shard, address};

const REQUEST_TIMEOUT_MS: u64 = 2000;

/// A request that waits for its reply.
#[derive(Debug)]
pub(super) enum Call {
    Election { to: Address, round: u64 },
    Join { attempt: u64 },
}

impl Shard {
    /// Passes one input, and performs all actions that follow. Returns `None` if the node is not
    /// running afterwards.
    pub(super) fn step<T>(
        &mut self,
        node: NodeIndex,
        input: impl FnOnce(&mut Machine, &Facts) -> T,
    ) -> Option<T> {
        let result = self.with_facts(node, input)?;
        self.perform_actions(node)?;
        self.tick(node);
        self.nodes[node].is_running().then_some(result)
    }

    /// Runs a step without an input.
    pub(super) fn tick(&mut self, node: NodeIndex) {
        const TICKS_MAX: usize = 100;
        let is_settled = |_| {
            self.with_facts(node, Machine::tick);
            self.perform_actions(node) != Some(true)
        };
        assert!((0..TICKS_MAX).any(is_settled), "node {node} never runs out of actions");
        let Node { machine, timer_ms, .. } = &mut self.nodes[node];
        if let Some(timeout_ms) = machine.as_ref().and_then(Machine::next_timeout_ms) {
            self.clock.set_timer(timer_ms, timeout_ms, Event::Timer(node));
        }
    }

    fn with_facts<T>(
        &mut self,
        node: NodeIndex,
        input: impl FnOnce(&mut Machine, &Facts) -> T,
    ) -> Option<T> {
        let facts = self.nodes[node].facts(self.clock.now_ms);
        Some(input(self.nodes[node].machine.as_mut()?, &facts))
    }

    /// Returns whether there were any actions, or `None` if the node is not running afterwards.
    fn perform_actions(&mut self, node: NodeIndex) -> Option<bool> {
        let mut has_acted = false;
        while let Some(action) = self.nodes[node].machine.as_mut()?.poll_action() {
            // Probes are frequent and change nothing, so crashes concentrate on the other actions.
            let is_probe = matches!(&action, Action::Send { request, .. } if matches!(request.ask, Ask::Status | Ask::Heartbeat(_)));
            if !is_probe {
                self.trace(node, || describe(&action));
                if self.maybe_crash(node) {
                    return None;
                }
            }
            self.perform(node, action);
            has_acted = true;
        }
        Some(has_acted)
    }

    fn perform(&mut self, node: NodeIndex, action: Action) {
        match action {
            Action::Freeze => self.freeze(node),
            Action::Store(state) => self.store(node, state),
            Action::Send { to, round, request } => {
                self.call(node, &to.clone(), request, Call::Election { to, round })
            }
            Action::Fetch(source) => {
                self.counts.add("fetches");
                self.open_link(node, source);
            }
            Action::Resume => {
                let primary = self.nodes[node].orders.primary.expect("only a replica resumes");
                self.open_link(node, address(primary));
            }
            Action::Configure(k) => self.nodes[node].k = k,
            Action::Lead => {
                let term = self.nodes[node].machine().state().term;
                self.rules.check_leader(node, term);
                self.counts.add("terms");
                self.promote(node);
                self.nodes[node].is_leading = true;
                self.nodes[node].is_whole = true;
            }
            Action::Append(record) => self.append_record(node, record),
            Action::Release => {
                self.stop_leading(node);
                self.promote(node);
            }
            Action::SyncLog | Action::Log(_) => {}
        }
    }

    fn freeze(&mut self, node: NodeIndex) {
        self.close_link(node);
        self.demote(node);
        if self.nodes[node].machine().is_candidate() {
            self.nodes[node].orders.primary = None;
        }
    }

    fn store(&mut self, node: NodeIndex, state: State) {
        let fails = self.clock.now_ms < self.nodes[node].disk_fails_until_ms
            || self.chance(self.faults.disk);
        // Syncing the directory can fail after the file has been replaced.
        if !fails || self.chance(200) {
            self.nodes[node].state_file = Some(state.clone());
        }
        if fails {
            self.trace(node, || "cannot store its state".to_owned());
            self.counts.add("failed stores");
            self.nodes[node].machine().handle_store_failed("no space", self.clock.now_ms);
        } else {
            self.nodes[node].machine().handle_stored(state);
        }
    }

    fn append_record(&mut self, node: NodeIndex, record: Record) {
        if record.membership.next.is_some() && self.rules.is_formed {
            self.counts.add("joint memberships");
        }
        let data = &mut self.nodes[node];
        let offset = data.offset();
        if record.serial == 1 {
            data.begun_at = offset + 1;
        }
        data.machine().handle_appending(&record, offset);
        data.machine().handle_appended(offset + 1, self.clock.now_ms);
        self.append(node, Entry::Record(record));
        self.release_replies(node);
    }

    /// Makes the node a primary, and disconnects its replicas.
    fn promote(&mut self, node: NodeIndex) {
        self.close_link(node);
        if std::mem::take(&mut self.nodes[node].is_replica) {
            let replid = self.new_replid();
            let end = self.nodes[node].offset();
            self.nodes[node].identity.shift(replid, end);
        }
        self.close_feeds(node, |_| true);
    }

    fn demote(&mut self, node: NodeIndex) {
        let data = &mut self.nodes[node];
        if !std::mem::replace(&mut data.is_replica, true) {
            data.is_whole |= data.has_writes;
            self.stop_leading(node);
            self.close_feeds(node, |_| true);
        }
    }

    fn stop_leading(&mut self, node: NodeIndex) {
        self.nodes[node].is_leading = false;
        if !std::mem::take(&mut self.nodes[node].held).is_empty() {
            self.counts.add("uncommitted replies");
        }
    }

    /// Handles REPLICAOF NO ONE, or a cluster election that the node has won.
    pub(super) fn nominate(&mut self, node: NodeIndex) {
        self.trace(node, || "is nominated".to_owned());
        if !self.nodes[node].machine().has_shard() {
            self.close_link(node);
        }
        let is_candidate = self.step(node, Machine::handle_nomination);
        if is_candidate == Some(false) && self.nodes[node].is_replica {
            self.promote(node);
        }
    }

    pub(super) fn follow(&mut self, node: NodeIndex, primary: IpAddr) {
        self.trace(node, || format!("follows {primary}"));
        self.nodes[node].orders.primary = Some(primary);
        if self.step(node, |machine, _| machine.handle_follow(address(primary), false)).is_some() {
            self.demote(node);
            self.open_link(node, address(primary));
        }
    }

    /// Sends a request. [`Shard::end_call`] handles its reply or failure.
    pub(super) fn call(&mut self, node: NodeIndex, to: &Address, request: Request, call: Call) {
        let number = self.clock.next_serial();
        self.nodes[node].calls.insert(number, call);
        self.clock.after(REQUEST_TIMEOUT_MS, Event::Timeout(node, number));
        if let Some(to) = self.node_at(to) {
            self.send(node, to, Message::Request(number, request));
        }
    }

    /// Returns the node's reply, or `None` if it is not running.
    pub(super) fn answer(&mut self, node: NodeIndex, request: &Request) -> Option<Reply> {
        if let Ask::Heartbeat(heartbeat) = &request.ask {
            let follows = self.with_facts(node, |machine, facts| {
                machine.handle_request(request, facts);
                machine.should_follow(request, facts)
            })?;
            let may_follow =
                self.network.follows_redirects && !self.nodes[node].orders.asks_takeover;
            if let (true, Ok(primary)) = (follows && may_follow, heartbeat.address.host().parse()) {
                self.follow(node, primary);
            }
        } else if request.ask != Ask::Status {
            let before = self.nodes[node].machine.as_ref()?;
            let was_leader = before.commit_offset().is_some();
            let shard = before.state().shard;
            let was_replica = before.status() == Status::Replica;
            let (is_candidate, is_in_other_shard) = self.step(node, |machine, facts| {
                machine.handle_request(request, facts);
                (machine.is_candidate(), machine.state().shard != shard)
            })?;
            match () {
                _ if is_in_other_shard => self.counts.add("adoptions"),
                _ if is_candidate && was_leader => self.counts.add("depositions"),
                _ if is_candidate && was_replica => self.counts.add("takeovers"),
                _ => {}
            }
        }
        self.with_facts(node, |machine, facts| machine.reply(request, facts))
    }

    pub(super) fn end_call(&mut self, node: NodeIndex, number: u64, reply: Option<Reply>) {
        match self.nodes[node].calls.remove(&number) {
            Some(Call::Election { to, round }) => {
                self.step(node, |machine, facts| machine.handle_reply(to, round, reply, facts));
            }
            Some(Call::Join { attempt }) => self.handle_join_reply(node, attempt, reply),
            None => {}
        }
    }
}

fn describe(action: &Action) -> String {
    match action {
        Action::Store(state) => format!("stores {}", state.to_file().replace('\n', "; ")),
        Action::Append(record) => format!("appends record {} of {}", record.serial, record.term),
        Action::Send { to, request, .. } => format!("asks {to} for {:?}", request.ask),
        Action::Log(text) => text.clone(),
        action => format!("{action:?}"),
    }
}
