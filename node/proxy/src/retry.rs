//! Retries: a command is resent if its keys have moved (MOVED, ASK), after a failover, or if its
//! node could not be reached.
//!
//! - A command that a node may already have run is resent only if it is read-only, or if it blocks
//!   and an asynchronous node has taken over its keys (see `blocked`).
//! - All attempts together take no longer than `backend timeout`.

use ringfort_commands::table::{Handler, NodeCommand, OwnedCommand};
use ringfort_resp::error::Error;
use ringfort_resp::remote_error::{RemoteError, has_refusal_message};
use ringfort_routing::cluster_slots::redirection;
use ringfort_routing::groups::Group;

use super::Proxy;
use super::answer::{any_command, each_command};
use super::routing::{KeyPartition, NodeNumber, RoutingTable};
use super::scripts::ScriptSafety;
use super::upstream::{Exclusivity, Origin, PendingCommand, Upstream, UpstreamKind};

/// The delay before the proxy retries sending a command to a backend, in microseconds.
pub const PAUSE_US: u64 = 10_000;

/// The end of the error for a write that a node has received but not answered.
pub const UNKNOWN_OUTCOME: &str = "the command may or may not have run";

const PATTERNS_WHILE_MOVING: &str = "ERR SORT cannot use patterns while its slot is moving. Try \
                                     again when PROXY SLOTS shows that the move has ended";

const SCRIPT_WHILE_MOVING: &str = "ERR a script that may use undeclared keys cannot run while its \
                                   slot is moving. Try again when PROXY SLOTS shows that the move \
                                   has ended. If all scripts declare their keys, set 'backend \
                                   trust-scripts yes'";

/// Makes a client send the source of its script. Some clients compare the whole text.
const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

pub struct PendingRetry {
    pub due_us: u64,
    pub kind: UpstreamKind,
    pub command: Vec<u8>,
    pub waiting: PendingCommand,
    pub to: RetryTarget,
    /// Why the proxy's last attempt to run this command at a backend failed.
    pub reason: String,
    /// The keys of a moving slot that the command's keys are known to link to (see `linked_keys`).
    pub linked: Vec<Vec<u8>>,
}

impl PendingRetry {
    /// Returns the keys that must be at one group for the command to run there.
    pub fn keys(&self) -> Vec<Vec<u8>> {
        let mut keys = keys_in(&self.command);
        keys.extend_from_slice(&self.linked);
        keys
    }

    /// Whether this is a blocking pop that a node may have served without delivering its reply.
    pub fn may_have_popped(&self) -> bool {
        self.waiting.is_write && matches!(self.to, RetryTarget::Successor(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryTarget {
    /// Retry the command at whichever backend node now has its keys.
    Reroute,
    /// Like `Reroute`, for a command that has not been sent yet.
    First,
    /// Send the command to this node, preceded by ASKING, after an ASK redirection.
    Asked(NodeNumber),
    /// Send the retried command to the second backend group, to which its keys have just been
    /// migrated from the first.
    Moved(Group, Group),
    /// Route the retried command by its keys, but if its slot is moving, migrate only the key at
    /// this position next.
    MoveKey(usize),
    /// Route the retried read by its keys, but if its slot is moving, serve it from the move's
    /// source group (see `source_reads`).
    Source,
    /// Route the blocking command by its keys, once they are no longer at this node.
    Successor(NodeNumber),
}

/// The routing decision for a command that is due for a retry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RouteDecision {
    Send(NodeNumber),
    /// The command's keys must first be migrated from the first group to the second.
    Move(Group, Group),
    /// The command's slot is moving from the first backend group to the second, which is
    /// unreachable. Only reads can be served, by the first.
    SourceOnly(Group, Group),
    /// No single node has the command's keys any more.
    Apart,
    Wait,
}

impl Proxy {
    /// Schedules a retry if a backend's `error`, such as MOVED, ASK or LOADING, means that the
    /// command did not run and can run elsewhere or later. Learns a slot's new owner from MOVED.
    /// Returns `false` for other errors, or if the command has timed out.
    #[cold]
    pub(super) fn retry_on_error(
        &mut self,
        upstream: &Upstream,
        waiting: &PendingCommand,
        error: &[u8],
    ) -> bool {
        use RemoteError::{ClusterDown, Loading, PrimaryDown, ReadOnly, RoleChanged, TryAgain};
        if matches!(waiting.origin, Origin::Nobody | Origin::Mover(_)) {
            return false;
        }
        let code = RemoteError::of(&error[1..]);
        let is_refusal = match self.places {
            // READONLY means that there is a new primary. A cluster node of an earlier release can
            // reply so just before it starts to redirect.
            RoutingTable::Cluster { .. } => {
                matches!(
                    code,
                    TryAgain | ClusterDown | ReadOnly | Loading | PrimaryDown | RoleChanged
                )
            }
            RoutingTable::Groups(..) => {
                matches!(code, ReadOnly | Loading | PrimaryDown | RoleChanged)
            }
            RoutingTable::Unknown | RoutingTable::Ring(..) => return false,
        };
        let asked = self.nodes[usize::from(upstream.kind.node)].address.clone();
        let moved = redirection(error, RemoteError::Moved, &asked);
        let ask = redirection(error, RemoteError::Ask, &asked);
        let reason = String::from_utf8_lossy(&error[1..]).trim_end().to_owned();
        // A task sends only the proxy's own scripts, which forge no errors.
        let is_script = !matches!(waiting.origin, Origin::Task { .. })
            && is_script(upstream.answered_command(waiting));
        let (to, wait_us) = match (moved, ask) {
            // Otherwise a script could make the proxy send its password to any address.
            (Some((_, address)), _) | (_, Some((_, address)))
                if is_script && !self.nodes.iter().any(|node| node.address == address) =>
            {
                self.look_again();
                (RetryTarget::Reroute, PAUSE_US)
            }
            (Some((slot, address)), _) => {
                let node = self.node_at(&address);
                if self.places.learn(slot, node) {
                    // The slot's other in-flight commands will be redirected too.
                    self.hold_all();
                }
                self.look_again();
                (RetryTarget::Reroute, 0)
            }
            (_, Some((_, address))) => (RetryTarget::Asked(self.node_at(&address)), 0),
            _ if is_refusal && (!is_script || has_refusal_message(&reason)) => {
                self.look_again();
                (RetryTarget::Reroute, PAUSE_US)
            }
            _ => return false,
        };
        let waiting = waiting.for_retry(self.server.now().mono_us);
        if self.is_over(&waiting) {
            // The client gets the node's error.
            return false;
        }
        let command = upstream.answered_command(&waiting).to_vec();
        self.keep(wait_us, upstream.kind, command, waiting, to, reason);
        true
    }

    fn is_over(&self, waiting: &PendingCommand) -> bool {
        self.has_timed_out(waiting.began_us)
    }

    /// Whether `backend timeout` has passed since `began_us`.
    pub(super) fn has_timed_out(&self, began_us: u64) -> bool {
        self.server.now().mono_us >= began_us + self.shared.backends.timeout_ms * 1000
    }

    /// Queues a command for the proxy to resend to `to` after `wait_us` microseconds, and holds
    /// back its client's later commands so that they cannot overtake it. `reason` says why the last
    /// attempt failed.
    pub(super) fn keep(
        &mut self,
        wait_us: u64,
        kind: UpstreamKind,
        command: Vec<u8>,
        waiting: PendingCommand,
        to: RetryTarget,
        reason: String,
    ) {
        self.hold_client(waiting.origin);
        let due_us = self.server.now().mono_us + wait_us;
        let kind = UpstreamKind { reads_replicas: false, ..kind };
        let linked = Vec::new();
        self.again.push(PendingRetry { due_us, kind, command, waiting, to, reason, linked });
    }

    /// Makes the next command of the proxy client behind `origin` wait until its outstanding
    /// commands have been answered.
    pub(super) fn hold_client(&mut self, origin: Origin) {
        if let Some(Origin::Client { index, .. }) = self.gathers.whole(origin) {
            self.held.insert(index);
        }
    }

    /// Retries a proxied command whose backend connection was lost or could not be opened. It fails
    /// with `reason` instead if it is a write that may have run (`was_sent`), has timed out, or no
    /// other node can take over.
    #[cold]
    pub(super) fn lose(
        &mut self,
        kind: UpstreamKind,
        command: Vec<u8>,
        waiting: PendingCommand,
        was_sent: bool,
        reason: &str,
    ) {
        let address = &self.nodes[usize::from(kind.node)].address;
        let reason = format!("ERR the node {address} {reason}");
        match waiting.origin {
            Origin::Nobody => return,
            Origin::Mover(number) => return self.mover_failed(number, reason),
            Origin::Client { .. } | Origin::Part { .. } | Origin::Task { .. } => {}
        }
        let waiting = waiting.for_retry(self.server.now().mono_us);
        let may_have_run = was_sent && !waiting.is_read;
        if may_have_run {
            let text = format!("{reason}; {UNKNOWN_OUTCOME}");
            // A sentinel disconnects the clients of a primary that it demotes.
            if waiting.alone == Exclusivity::Blocked && self.shared.backends.has_failovers() {
                return self.keep(
                    0,
                    kind,
                    command,
                    waiting,
                    RetryTarget::Successor(kind.node),
                    text,
                );
            }
            return self.fail_waiting(&waiting, &text);
        }
        if !self.shared.backends.replaces_nodes() || self.is_over(&waiting) {
            return self.fail_waiting(&waiting, &reason);
        }
        self.keep(PAUSE_US, kind, command, waiting, RetryTarget::Reroute, reason);
    }

    /// Queues a retry of a command whose `place` has no backend node, and requests a topology
    /// refresh. The client is told so if the retries time out.
    #[cold]
    pub(super) fn retry_unroutable(
        &mut self,
        kind: UpstreamKind,
        command: Vec<u8>,
        waiting: PendingCommand,
        place: KeyPartition,
    ) {
        let error = self.no_node_error(place);
        self.look_again();
        // Retry without delay, because keys in a moving slot can be migrated right away.
        self.keep(0, kind, command, waiting, RetryTarget::Reroute, error.0.into_owned());
    }

    /// Routes and resends the proxy's queued retries that are due, migrating their keys first if
    /// their slot is moving. Fails those that have timed out.
    pub(super) fn send_due_retries(&mut self) {
        let now_us = self.server.now().mono_us;
        let all = std::mem::take(&mut self.again).into_iter();
        let (due, later): (Vec<PendingRetry>, _) = all.partition(|again| again.due_us <= now_us);
        self.again = later;
        for again in due {
            let is_clients = matches!(again.waiting.origin, Origin::Client { .. });
            if is_clients && self.waiting_client(&again.waiting).is_none() {
                continue;
            }
            let has_lost_taker = match again.waiting.origin {
                Origin::Task { taker: Some((index, generation)), .. } => self
                    .server
                    .connection_of(index, generation)
                    .is_none_or(|client| client.has_ended()),
                _ => false,
            };
            if has_lost_taker || self.is_over(&again.waiting) {
                match again.waiting.origin {
                    Origin::Mover(number) => self.mover_failed(number, again.reason),
                    _ => self.fail_waiting(&again.waiting, &again.reason),
                }
                continue;
            }
            let turn = match again.to {
                RetryTarget::Asked(node) => RouteDecision::Send(node),
                RetryTarget::Moved(from, to) => self.turn_of(&again.command, Some((from, to))),
                _ => self.turn_of(&again.command, None),
            };
            if let RetryTarget::Successor(lost) = again.to
                && [RouteDecision::Send(lost), RouteDecision::Wait].contains(&turn)
            {
                self.look_again();
                self.again.push(PendingRetry { due_us: now_us + PAUSE_US, ..again });
                continue;
            }
            if again.may_have_popped() {
                match self.may_repeat_pop(turn) {
                    Some(true) => {}
                    Some(false) => {
                        self.fail_waiting(&again.waiting, &again.reason);
                        continue;
                    }
                    None => {
                        self.again.push(PendingRetry { due_us: now_us + PAUSE_US, ..again });
                        continue;
                    }
                }
            }
            // The proxy's own scripts declare their keys.
            let is_own = matches!(again.waiting.origin, Origin::Task { .. });
            let safety = match turn {
                RouteDecision::Move(from, to) | RouteDecision::SourceOnly(from, to) if !is_own => {
                    self.script_safety(&again.command, from, to)
                }
                _ => ScriptSafety::Safe,
            };
            match turn {
                RouteDecision::Apart => self.retry_apart(again),
                RouteDecision::Send(node) => self.send_to(node, again),
                // The keys that a pattern names are unknown, and may be at either group.
                RouteDecision::Move(..) | RouteDecision::SourceOnly(..)
                    if any_command(&again.command, |command| command.has_pattern_keys()) =>
                {
                    let reason = PATTERNS_WHILE_MOVING.to_owned();
                    self.retry_later(PendingRetry { reason, ..again });
                }
                _ if safety == ScriptSafety::LacksSource => {
                    self.fail_waiting(&again.waiting, NO_SCRIPT)
                }
                _ if safety == ScriptSafety::MayMissKeys => {
                    let reason = SCRIPT_WHILE_MOVING.to_owned();
                    self.retry_later(PendingRetry { reason, ..again });
                }
                RouteDecision::Move(from, to) if again.to == RetryTarget::Source => {
                    self.read_at_source(again, from, to);
                }
                RouteDecision::Move(from, to) => self.migrate_keys_first(again, from, to),
                RouteDecision::SourceOnly(from, to) if again.may_read_at_source() => {
                    self.read_at_source(again, from, to);
                }
                RouteDecision::SourceOnly(..) | RouteDecision::Wait => self.retry_later(again),
            }
        }
    }

    /// Queues a proxied command to be routed and sent again after a short delay.
    pub(super) fn retry_later(&mut self, again: PendingRetry) {
        let due_us = self.server.now().mono_us + PAUSE_US;
        self.again.push(PendingRetry { due_us, to: RetryTarget::Reroute, ..again });
    }

    /// Retries a command whose keys have turned out to be on several nodes.
    fn retry_apart(&mut self, again: PendingRetry) {
        let PendingRetry { waiting, kind, .. } = again;
        if self.retry_each_key(&again, RetryTarget::Reroute) {
            return;
        }
        let resent = self.resend_blocked(waiting.origin);
        let mut commands = Vec::new();
        each_command(resent.as_ref().unwrap_or(&again.command), |command| {
            commands.push(OwnedCommand::from(command))
        });
        let error = self.keys_apart("Keys in request don't hash to the same slot");
        match <[_; 1]>::try_from(commands) {
            Ok([command]) if Self::runs_across(&command.get()) => {
                if waiting.alone != Exclusivity::No {
                    self.own_upstream_answered(&waiting, false);
                }
                self.run_across(command, kind, waiting.origin);
            }
            Ok(_) => self.fail_waiting(&waiting, &error.0),
            Err(_) => self.fail_waiting(&waiting, &Error::exec_abort(&error.0).0),
        }
    }

    fn send_to(&mut self, node: NodeNumber, again: PendingRetry) {
        let PendingRetry { kind, mut command, waiting, to, .. } = again;
        if waiting.alone == Exclusivity::Blocked {
            command = self.resend_blocked(waiting.origin).unwrap_or(command);
        }
        let kind = UpstreamKind { node, ..kind };
        if to != RetryTarget::First {
            self.stats.sent_again += 1;
        }
        let upstream = match waiting.origin {
            Origin::Client { index, .. } if waiting.alone != Exclusivity::No => {
                match self.own_upstream_again(index, kind, &waiting) {
                    Some(upstream) => upstream,
                    None => return,
                }
            }
            _ => self.shared_upstream(kind),
        };
        if let RetryTarget::Asked(_) = to {
            // ASKING applies only to the next command.
            self.load_scripts(upstream, &command);
            let asking = PendingCommand { origin: Origin::Nobody, before: 0, ..waiting };
            self.submit(upstream, b"*1\r\n$6\r\nASKING\r\n", asking);
        }
        self.submit(upstream, &command, waiting);
    }

    /// Decides to which backend node the proxy sends the RESP-encoded `commands`, based on their
    /// Pub/Sub channel or their keys. `moved` gives the source and target groups between which
    /// the keys were just migrated, if any.
    pub(super) fn turn_of(&self, commands: &[u8], moved: Option<(Group, Group)>) -> RouteDecision {
        if let Some(channel) = channel_in(commands) {
            return self.channel_node(&channel).map_or(RouteDecision::Wait, RouteDecision::Send);
        }
        let keys = keys_in(commands);
        let turns = keys.iter().map(|key| self.turn(self.places.place_of(key), moved));
        let turn = turns.reduce(|one, other| self.combine(one, other));
        turn.unwrap_or_else(|| self.turn(self.places.any(), moved))
    }

    /// Returns the decision for a command with two keys, given the decision for each.
    fn combine(&self, one: RouteDecision, other: RouteDecision) -> RouteDecision {
        use RouteDecision::{Apart, Move, Send, Wait};
        match (one, other) {
            _ if one == other => one,
            (Wait, _) | (_, Wait) => Wait,
            (Move(from, to), Send(node)) | (Send(node), Move(from, to))
                if self.primary_of(to) == Some(node) =>
            {
                Move(from, to)
            }
            _ => Apart,
        }
    }

    fn fail_waiting(&mut self, waiting: &PendingCommand, text: &str) {
        self.note_latency(waiting, || b"");
        if waiting.alone != Exclusivity::No {
            self.own_upstream_answered(waiting, true);
        }
        self.answer_error(waiting.origin, text);
    }

    /// Makes every client that has a command in flight wait for its replies before its next command
    /// is forwarded. Called when keys may have moved, so that retries are not overtaken.
    pub(super) fn hold_all(&mut self) {
        let connections = self.server.connections().iter();
        let busy =
            connections.filter(|(_, connection)| connection.pending_replies().outstanding() > 0);
        self.held.extend(busy.map(|(index, _)| index));
    }
}

fn is_script(commands: &[u8]) -> bool {
    any_command(commands, |command| matches!(command.spec.handler, Handler::Script(_)))
}

/// Returns all keys of the encoded `commands`.
pub fn keys_in(commands: &[u8]) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    each_command(commands, |command| keys.extend(command.keys().map(<[u8]>::to_vec)));
    keys
}

/// Returns the channel of a PUBLISH or SPUBLISH in the encoded `commands`, unless they also
/// have keys.
fn channel_in(commands: &[u8]) -> Option<Vec<u8>> {
    use NodeCommand::{Publish, Spublish};
    let mut channel = None;
    each_command(commands, |command| {
        if matches!(command.spec.handler, Handler::Node(Publish | Spublish)) {
            channel = Some(command.args.at(1).to_vec());
        }
    });
    let channel = channel?;
    keys_in(commands).is_empty().then_some(channel)
}
