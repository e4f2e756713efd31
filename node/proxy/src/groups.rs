//! Drives the state machine for groups with movable slots ([`ringfort_routing::groups`]), whose
//! documentation lists the requirements on its caller. Also migrates the keys of commands whose
//! slots are moving.
//!
//! Worker 0 owns the state machine. Every worker routes by its latest map, and reports when it has
//! no command in flight for the slots that the map closes.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ringfort_resp::{RemoteError, Value};
use ringfort_routing::cluster_slots::Address;
use ringfort_routing::groups::{Action, Call, Group, GroupsConfig, Machine, Route, RouteMap, Slot};
use ringfort_server::Scheduler;
use ringfort_server::outgoing::{ask, encoded};
use ringfort_server::tasks::{join_all, on_worker};

use super::backends::GroupLine;
use super::retry::{PAUSE_US, PendingRetry, RetryTarget, RouteDecision, keys_in};
use super::routing::{KeyPartition, NOBODY, NodeNumber, RoutingTable, group_slot};
use super::source_reads::SourceRead;
use super::upstream::{Origin, PendingCommand, UpstreamKind};
use super::{Handle, Proxy};

/// How long the proxy waits for a backend node to answer a request of its resharding state machine,
/// such as a lease renewal.
const PATIENCE_MS: u64 = 1000;

/// The proxy's state machine for backend groups and slot moves, with each worker's progress in
/// draining commands for slots about to move. Only worker 0 has it.
pub struct Groups {
    machine: Machine,
    /// For each proxy worker, the serial number of the latest routing map whose closed slots have
    /// no commands in flight on that worker.
    drained: Vec<u64>,
    told: u64,
}

/// One proxy worker's state for backend groups: their primaries, and the key migrations in flight
/// for moving slots.
#[derive(Default)]
pub struct Moves {
    /// The primary of each group, indexed by group number.
    nodes: Vec<NodeNumber>,
    /// The proxy's MIGRATE commands, and its reads at the source of a moving slot, that are in
    /// flight, by number.
    movers: HashMap<u64, Mover>,
    last: u64,
    /// The backends' replies in this event loop iteration to MIGRATE and to reads at the source of
    /// a moving slot, each with its request's number. They are handled later, because that may need
    /// the connection they arrived on.
    answers: Vec<(u64, Vec<u8>)>,
    draining: Option<Draining>,
    /// The group that takes each slot's writes, or took them before the slot was closed.
    writers: BTreeMap<Slot, Group>,
}

/// The purpose of a MIGRATE, or of another command that the proxy sends for a moving slot.
pub enum Mover {
    /// A client's command whose keys are being migrated from the first group to the second.
    Command(PendingRetry, Group, Group),
    /// A client's command whose keys are at the second group, which is being asked for their links.
    Links(PendingRetry, Group, Group),
    Machine(Call),
    SourceRead(SourceRead),
}

/// A new routing map, by `serial`, whose closed slots may still have commands in flight.
/// `upstreams` pairs each busy backend connection's number with the total count of commands that it
/// must have answered first.
struct Draining {
    serial: u64,
    upstreams: Vec<(usize, u64)>,
}

impl Groups {
    /// Creates the proxy's resharding state machine for the configured backend groups. `id`
    /// identifies this proxy process, and must be alphanumeric and never reused.
    pub fn new(groups: &[GroupLine], id: String, workers: usize, now_ms: u64) -> Groups {
        let mut home = BTreeMap::new();
        for line in groups {
            let slots = line.slots.iter().cloned().flatten().filter_map(Slot::new);
            home.extend(slots.map(|slot| (slot, line.group)));
        }
        let groups = groups.iter().map(|line| line.group).collect();
        let machine = Machine::new(now_ms, GroupsConfig { id, groups, home });
        Groups { machine, drained: vec![0; workers], told: 0 }
    }

    pub fn connection_name(&self) -> String {
        self.machine.connection_name()
    }

    pub fn next_timeout_ms(&self) -> u64 {
        self.machine.next_timeout_ms()
    }
}

/// Sends a command to a backend group's primary and returns the reply. Returns `None` if the
/// primary is unknown or does not reply within a second.
async fn ask_group(worker: &Handle, group: Group, command: &[Vec<u8>]) -> Option<Value> {
    let target = {
        let proxy = worker.borrow();
        proxy.shared.target(&proxy.address_of(group)?, 0)
    };
    ask(worker, &target, command.iter().map(Vec::as_slice), PATIENCE_MS).await.ok()
}

/// Writes the slot table back to all backend groups and releases the proxy's leases there, at
/// shutdown. No command may be in flight.
pub async fn leave(worker: &Handle) {
    let last_words = worker.borrow_mut().with_machine(|machine, now_ms| {
        machine.leave(now_ms);
        std::iter::from_fn(|| machine.poll_action()).collect::<Vec<_>>()
    });
    let told = last_words.into_iter().flatten().filter_map(|action| match action {
        Action::Ask { group, command, .. } => {
            Some(async move { ask_group(worker, group, &command).await })
        }
        Action::MoveKeys { .. } | Action::InstallMap(_) | Action::Warn(_) => None,
    });
    join_all(told).await;
}

impl Proxy {
    /// Calls `input` with the proxy's resharding state machine and the current time, then carries
    /// out the resulting actions. Returns `None` if this worker does not own the state machine.
    pub(super) fn with_machine<T>(
        &mut self,
        input: impl FnOnce(&mut Machine, u64) -> T,
    ) -> Option<T> {
        let now_ms = ringfort_net::clock::monotonic_us() / 1000;
        let output = input(&mut self.groups.as_mut()?.machine, now_ms);
        while let Some(action) = self.groups.as_mut()?.machine.poll_action() {
            self.carry_out(action);
        }
        Some(output)
    }

    pub(super) fn tick_groups(&mut self) {
        for (number, reply) in std::mem::take(&mut self.moves.answers) {
            self.continue_with(number, &reply);
        }
        let now_ms = self.server.now().mono_ms();
        if self.groups.as_ref().is_some_and(|groups| now_ms >= groups.next_timeout_ms()) {
            self.with_machine(Machine::tick);
        }
        if self.moves.draining.is_some() {
            self.note_drained();
        }
    }

    fn address_of(&self, group: Group) -> Option<Address> {
        Some(self.nodes[usize::from(self.primary_of(group)?)].address.clone())
    }

    pub(super) fn primary_of(&self, group: Group) -> Option<NodeNumber> {
        self.moves.nodes.get(group.index()).copied().filter(|node| *node != NOBODY)
    }

    fn carry_out(&mut self, action: Action) {
        match action {
            Action::Ask { call, group, command } => {
                let handle = self.server.handle();
                self.server.spawn(async move {
                    let answer = ask_group(&handle, group, &command).await;
                    handle.borrow_mut().with_machine(|machine, now_ms| match &answer {
                        Some(reply) => machine.handle_reply(now_ms, call, reply),
                        None => machine.handle_failure(now_ms, call),
                    });
                });
            }
            Action::MoveKeys { call, from, to, keys } => {
                self.move_keys(Mover::Machine(call), from, to, keys);
            }
            Action::InstallMap(map) => self.post_all(move |proxy| proxy.take_map(map.clone())),
            Action::Warn(text) => ringfort_server::warning!("{text}"),
        }
    }

    /// Whether this proxy worker owns the resharding state machine and does not yet know the
    /// backend group of even one slot.
    pub(super) fn waits_for_groups(&self) -> bool {
        let is_known = |map: &RouteMap| {
            let now_ms = self.server.now().mono_ms();
            Slot::all().any(|slot| !matches!(map.route(slot, now_ms), Route::Nowhere(_)))
        };
        let waits = !matches!(&self.places, RoutingTable::Groups(map, _) if is_known(map));
        self.groups.is_some() && waits
    }

    /// Updates the address of each backend group's primary on this proxy worker, moves
    /// subscriptions accordingly, and makes clients wait for their in-flight commands. `primaries`
    /// is indexed by group number.
    pub(super) fn place_groups(&mut self, primaries: &[Option<Address>]) {
        let nodes = primaries.iter().map(|primary| match primary {
            Some(address) => self.node_at(address),
            None => NOBODY,
        });
        self.moves.nodes = nodes.collect();
        if let RoutingTable::Groups(_, nodes) = &mut self.places {
            nodes.clone_from(&self.moves.nodes);
        }
        self.follow_topology();
    }

    /// Makes this proxy worker route by `map`, and begins draining the in-flight commands of slots
    /// that it closes for a move.
    fn take_map(&mut self, map: RouteMap) {
        let is_new =
            !matches!(&self.places, RoutingTable::Groups(old, _) if old.serial == map.serial);
        let serial = map.serial;
        let has_closed = Slot::all().any(|slot| map.is_closed(slot));
        if is_new {
            self.follow_writers(&map);
        }
        self.places = RoutingTable::Groups(map, self.moves.nodes.clone());
        if !is_new {
            return;
        }
        self.follow_topology();
        // Retry the commands that were waiting for a new map.
        self.again.iter_mut().for_each(|again| again.due_us = 0);
        let mut upstreams = Vec::new();
        if has_closed {
            self.break_all_watches();
            self.end_waits_for_keys();
            let busy = self.upstreams.iter().enumerate().filter_map(|(number, upstream)| {
                let upstream = upstream.as_ref().filter(|upstream| !upstream.is_idle())?;
                // A command that is blocked on other slots may never end.
                let stays = upstream
                    .blocked_command()
                    .is_some_and(|(_, waiting)| !waiting.is_unblocked_for_move);
                (!stays).then(|| (number, upstream.pushed()))
            });
            upstreams.extend(busy);
        }
        self.moves.draining = Some(Draining { serial, upstreams });
        self.note_drained();
    }

    /// Tells WAIT about the slots whose writes go to another group with `map`.
    fn follow_writers(&mut self, map: &RouteMap) {
        let mut handovers = BTreeSet::new();
        for slot in Slot::all() {
            if let Some(target) = map.writer(slot)
                && let Some(source) = self.moves.writers.insert(slot, target)
                && source != target
            {
                handovers.insert((source, target));
            }
        }
        for (source, target) in handovers {
            if let Some((source, target)) = self.primary_of(source).zip(self.primary_of(target)) {
                self.note_moved_writes(source, target);
            }
        }
    }

    /// Unblocks commands such as BLPOP that wait on a slot that is about to move. The proxy then
    /// resends them to the node that gets the slot.
    fn end_waits_for_keys(&mut self) {
        for number in 0..self.upstreams.len() {
            let Some(upstream) = self.upstreams[number].as_deref_mut() else { continue };
            let Some((command, _)) = upstream.blocked_command() else { continue };
            let RoutingTable::Groups(map, _) = &self.places else { return };
            let is_closed = keys_in(command).iter().any(|key| map.is_closed(Slot::of(key)));
            if !is_closed {
                continue;
            }
            let Some(id) = upstream.client_id else { continue };
            upstream.call_back();
            let address = self.nodes[usize::from(upstream.kind.node)].address.clone();
            let handle = self.server.handle();
            let shared = self.shared.clone();
            self.server.spawn(async move {
                let target = shared.target(&address, 0);
                let id = id.to_string();
                let words = [&b"CLIENT"[..], b"UNBLOCK", id.as_bytes()];
                // If this command is lost, closing times out and the slot reopens.
                let _ = ask(&handle, &target, words, PATIENCE_MS).await;
            });
        }
    }

    fn note_drained(&mut self) {
        let Some(draining) = &self.moves.draining else { return };
        let is_under_way = |(number, pushed): &(usize, u64)| {
            let upstream = self.upstreams[*number].as_ref();
            upstream.is_none_or(|upstream| {
                upstream.pushed() - (upstream.waiting_len() as u64) < *pushed
            })
        };
        if draining.upstreams.iter().any(is_under_way) {
            return;
        }
        let worker = self.server.id();
        let serial = draining.serial;
        self.moves.draining = None;
        self.post(0, move |proxy| proxy.worker_drained(worker, serial));
    }

    fn worker_drained(&mut self, worker: usize, serial: u64) {
        let Some(groups) = &mut self.groups else { return };
        groups.drained[worker] = serial;
        let all = groups.drained.iter().copied().min().unwrap_or(0);
        if all > groups.told {
            groups.told = all;
            self.with_machine(|machine, now_ms| machine.drained(now_ms, all));
        }
    }

    /// Tells the proxy's resharding state machine that a connection to `node`, with CLIENT ID
    /// `client`, ended with commands unanswered.
    pub(super) fn give_up(&mut self, node: NodeNumber, client: i64) {
        let Some(at) = self.moves.nodes.iter().position(|own| *own == node) else { return };
        let Some(group) = Group::new(at as u16) else { return };
        self.post(0, move |proxy| {
            proxy.with_machine(|machine, now_ms| machine.given_up(now_ms, group, client));
        });
    }

    /// Whether the proxy holds the lease that it needs to send client commands to the node right
    /// now. Always true unless the backends are groups with movable slots.
    pub(super) fn holds_lease(&self, node: NodeNumber) -> bool {
        let RoutingTable::Groups(map, nodes) = &self.places else { return true };
        let group = nodes.iter().position(|own| *own == node);
        let now_ms = ringfort_net::clock::monotonic_us() / 1000;
        group.and_then(|at| Group::new(at as u16)).is_some_and(|group| map.holds(group, now_ms))
    }

    /// Decides how to route a command for the slot or ring server `place`. `moved` gives the source
    /// and target groups between which its keys were just migrated, if any.
    pub(super) fn turn(&self, place: KeyPartition, moved: Option<(Group, Group)>) -> RouteDecision {
        let RoutingTable::Groups(map, nodes) = &self.places else {
            return self.node_of(place, false).map_or(RouteDecision::Wait, RouteDecision::Send);
        };
        let Some(slot) = group_slot(place) else { return RouteDecision::Wait };
        let now_ms = self.server.now().mono_ms();
        let group = match map.route(slot, now_ms) {
            Route::To(group) => group,
            Route::Through { from, to } if moved == Some((from, to)) => to,
            Route::Through { from, to } => return RouteDecision::Move(from, to),
            Route::Held | Route::Nowhere(_) => {
                let source = map.readable_source(slot, now_ms);
                return source
                    .map_or(RouteDecision::Wait, |(from, to)| RouteDecision::SourceOnly(from, to));
            }
        };
        let node = nodes.get(group.index()).copied().filter(|node| *node != NOBODY);
        node.map_or(RouteDecision::Wait, RouteDecision::Send)
    }

    /// Returns why the proxy cannot route the slot `place` to a backend group, as text for an error
    /// reply. `None` if the backends are not groups.
    pub(super) fn why_no_group(&self, place: KeyPartition) -> Option<&'static str> {
        let RoutingTable::Groups(map, _) = &self.places else { return None };
        match map.route(group_slot(place)?, self.server.now().mono_ms()) {
            Route::Nowhere(reason) => Some(reason.text()),
            _ => Some("its group is not responding"),
        }
    }

    /// Migrates those keys of a command whose slots are moving. The others are at `to` already.
    pub(super) fn migrate_keys_first(&mut self, mut again: PendingRetry, from: Group, to: Group) {
        let mut keys = again.keys();
        let moves = |key: &Vec<u8>| {
            self.turn(self.places.place_of(key), None) == RouteDecision::Move(from, to)
        };
        if let RetryTarget::MoveKey(first) = again.to {
            let Some(position) = (first..keys.len()).find(|at| moves(&keys[*at])) else {
                return self.retry_later(again);
            };
            again.to = RetryTarget::MoveKey(position);
            keys = vec![keys.swap_remove(position)];
        }
        keys.retain(moves);
        if keys.is_empty() {
            return self.follow_links(again, from, to);
        }
        self.move_keys(Mover::Command(again, from, to), from, to, keys);
    }

    fn move_keys(&mut self, mover: Mover, from: Group, to: Group, keys: Vec<Vec<u8>>) {
        let number = self.add_mover(mover);
        let source = self.primary_of(from);
        let target = self.address_of(to);
        let Some((node, target)) = source.zip(target) else {
            return self.mover_failed(number, "ERR a group has no primary".to_owned());
        };
        let may_move = self.primary_of(to).is_some_and(|to| self.holds_lease(to));
        if !may_move || !self.holds_lease(node) {
            return self.mover_failed(number, "ERR a group is not responding".to_owned());
        }
        let backends = &self.shared.backends;
        let port = target.port.to_string();
        let timeout = backends.timeout_ms.to_string();
        let mut words: Vec<&[u8]> = vec![b"MIGRATE", target.host.as_bytes(), port.as_bytes()];
        words.extend([&b""[..], b"0", timeout.as_bytes()]);
        match (&backends.user, &backends.password) {
            (Some(user), Some(password)) => words.extend([&b"AUTH2"[..], user, password]),
            (None, Some(password)) => words.extend([&b"AUTH"[..], password]),
            _ => {}
        }
        words.push(b"KEYS");
        words.extend(keys.iter().map(Vec::as_slice));
        let command = encoded(words);
        let kind = UpstreamKind { node, ..UpstreamKind::default() };
        self.submit_for_mover(number, kind, &command);
    }

    pub(super) fn add_mover(&mut self, mover: Mover) -> u64 {
        self.moves.last += 1;
        self.moves.movers.insert(self.moves.last, mover);
        self.moves.last
    }

    /// Puts the key migration or source read `number` back among those in flight, so that it
    /// receives one more reply from a backend.
    pub(super) fn keep_mover(&mut self, number: u64, mover: Mover) {
        self.moves.movers.insert(number, mover);
    }

    pub(super) fn submit_for_mover(&mut self, number: u64, kind: UpstreamKind, command: &[u8]) {
        let waiting = PendingCommand::new(Origin::Mover(number), self.server.now().mono_us);
        let upstream = self.shared_upstream(kind);
        self.submit(upstream, command, waiting);
    }

    /// Queues a backend's reply to request `number`, a MIGRATE or a read at the source of a moving
    /// slot, to be handled by `tick_groups`.
    pub(super) fn mover_answered(&mut self, number: u64, reply: &[u8]) {
        self.moves.answers.push((number, reply.to_vec()));
    }

    fn continue_with(&mut self, number: u64, reply: &[u8]) {
        match self.moves.movers.remove(&number) {
            Some(Mover::Machine(call)) => {
                let parsed = Value::parse(reply);
                self.with_machine(|machine, now_ms| match &parsed {
                    Some(reply) => machine.handle_reply(now_ms, call, reply),
                    None => machine.handle_failure(now_ms, call),
                });
            }
            Some(Mover::Command(again, from, to)) => self.keys_moved(again, from, to, reply),
            Some(Mover::Links(again, from, to)) => self.links_answered(again, from, to, reply),
            Some(Mover::SourceRead(read)) => self.source_read_answered(number, read, reply),
            None => {}
        }
    }

    /// Handles the reply to the MIGRATE that precedes the client command `again`, and queues that
    /// command to be sent or retried.
    fn keys_moved(&mut self, mut again: PendingRetry, from: Group, to: Group, reply: &[u8]) {
        again.due_us = 0;
        if let Some(error) = reply.strip_prefix(b"-") {
            again.reason = String::from_utf8_lossy(error).trim_end().to_owned();
            if RemoteError::of(error) == RemoteError::BusyKey {
                return self.remove_stale_copy(again, from, to);
            }
            if again.may_read_at_source() {
                again.to = RetryTarget::Source;
            } else {
                again.due_us = self.server.now().mono_us + PAUSE_US;
                again.to = RetryTarget::Reroute;
            }
        } else {
            again.to = match again.to {
                RetryTarget::MoveKey(at) if at + 1 < again.keys().len() => {
                    RetryTarget::MoveKey(at + 1)
                }
                RetryTarget::MoveKey(_) => RetryTarget::Reroute,
                _ => return self.follow_links(again, from, to),
            };
        }
        self.again.push(again);
    }

    pub(super) fn mover_failed(&mut self, number: u64, reason: String) {
        match self.moves.movers.remove(&number) {
            Some(Mover::Machine(call)) => {
                // Defer the call, because the machine's actions may currently be being carried out.
                let handle = self.server.handle();
                self.server.spawn(async move {
                    handle.borrow_mut().with_machine(|machine, now_ms| {
                        machine.handle_failure(now_ms, call);
                    });
                });
            }
            Some(
                Mover::Command(again, ..)
                | Mover::Links(again, ..)
                | Mover::SourceRead(SourceRead { again, .. }),
            ) => {
                self.retry_later(PendingRetry { reason, ..again });
            }
            None => {}
        }
    }

    /// Handles a BUSYKEY reply to the MIGRATE that precedes the client command `again`: the target
    /// group `to` already has one of its keys. Deletes the stale copy at `from`, then retries the
    /// command. BUSYKEY does not name the key, and the others may have failed for another reason,
    /// so several keys are first migrated one at a time.
    fn remove_stale_copy(&mut self, again: PendingRetry, from: Group, to: Group) {
        let mut keys = again.keys();
        let key = match again.to {
            RetryTarget::MoveKey(position) => keys.swap_remove(position),
            _ if keys.len() == 1 => keys.swap_remove(0),
            _ => return self.again.push(PendingRetry { to: RetryTarget::MoveKey(0), ..again }),
        };
        let handle = self.server.handle();
        self.server.spawn(async move {
            let removal = on_worker(&handle, 0, move |proxy| {
                proxy.groups.as_ref().and_then(|groups| groups.machine.removal(&key, from, to))
            });
            let removed = match removal.await {
                Some(command) => ask_group(&handle, from, &command).await,
                None => None,
            };
            // If the removal failed, the next attempt finds the key busy again.
            let pause_us = if removed == Some(Value::Integer(1)) { 0 } else { PAUSE_US };
            let mut proxy = handle.borrow_mut();
            let due_us = proxy.server.now().mono_us + pause_us;
            proxy.again.push(PendingRetry { due_us, to: RetryTarget::Reroute, ..again });
        });
    }
}
