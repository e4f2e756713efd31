//! Supervises blocking commands such as BLPOP. Silence is normal for them, so the check for silent
//! nodes (`upstreams`) does not notice when their node hangs or its host dies.
//!
//! - If another node has taken over the keys, the command is sent there with its remaining timeout.
//! - If no reply has arrived `backend timeout` after the command's own timeout, the command fails.
//!
//! The old node may have popped an element, and failed before it replied. Repeating the pop would
//! hide that loss. An asynchronous failover can lose elements anyway, but a synchronous shard
//! promises not to, so there the pop fails instead.

use ringfort_commands::table::OwnedCommand;
use ringfort_resp::Value;
use ringfort_routing::blocking;
use ringfort_server::outgoing::ask;

use super::Proxy;
use super::queries::{info_field, text};
use super::retry::{RetryTarget, RouteDecision, UNKNOWN_OUTCOME};
use super::routing::NodeNumber;
use super::upstream::{Origin, PendingCommand, UpstreamState};

/// How often the proxy checks whether the keys of blocked commands have a new owner. A command is
/// resent to the new owner at the second check that finds one. Until then, a live old node can
/// redirect the command itself, or deliver an element that it has popped.
const CHECK_PERIOD_MS: u64 = 500;

/// How long a node's answer about its replication is used. The pops of one failover share it.
const MODE_VALID_MS: u64 = 1000;

/// A node's replication mode, as far as this worker knows it.
#[derive(Clone, Copy)]
pub enum ReplicationMode {
    Unknown,
    Requested,
    Known { is_synchronous: bool, until_ms: u64 },
}

/// A blocking command, such as BLPOP, that the proxy has forwarded and that has no reply yet.
pub struct Blocked {
    pub command: OwnedCommand,
    /// The proxy's tracking state of a blocking command, as it was when the command was first
    /// forwarded.
    pub waiting: PendingCommand,
    /// The backend node that owned a blocking command's keys when the proxy last sent it, if any.
    /// After ASK, the command waits at another node.
    pub owner: Option<NodeNumber>,
    /// Whether the proxy's last periodic check found that a blocked command's keys have moved to
    /// another backend node.
    pub is_displaced: bool,
}

impl Blocked {
    /// Returns when the command's own timeout expires, on the monotonic clock, or `None` if it
    /// blocks forever.
    fn deadline_ms(&self) -> Option<u64> {
        let timeout_ms = blocking::timeout_ms(&self.command.get())?;
        Some((self.waiting.began_us / 1000).saturating_add(timeout_ms))
    }
}

impl Proxy {
    /// Resends each proxied blocking command whose keys have moved to another node, and fails those
    /// whose reply is overdue. Runs at most once per `CHECK_PERIOD_MS`.
    pub(super) fn check_blocked(&mut self) {
        let now_ms = self.server.now().mono_ms();
        if now_ms < self.own_upstreams.checked_ms + CHECK_PERIOD_MS {
            return;
        }
        self.own_upstreams.checked_ms = now_ms;
        let mut all = std::mem::take(&mut self.own_upstreams.blocked);
        all.values_mut().for_each(|blocked| self.check_one_blocked(blocked, now_ms));
        self.own_upstreams.blocked = all;
    }

    fn check_one_blocked(&mut self, blocked: &mut Blocked, now_ms: u64) {
        let Some(number) = self.upstream_of_client(blocked.waiting.origin) else { return };
        let owner = self.owner_of(blocked);
        let timeout_ms = self.shared.backends.timeout_ms;
        let upstream = self.upstream(number);
        let UpstreamState::Open { index, generation } = upstream.state else { return };
        let Some((command, waiting)) = upstream.blocked_command() else { return };
        if waiting.origin != blocked.waiting.origin || upstream.fault.is_some() {
            return;
        }
        let connection = (index, generation);
        let kind = upstream.kind;
        let is_displaced = owner.is_some_and(|owner| owner != kind.node) && owner != blocked.owner;
        let is_overdue = blocked.deadline_ms().is_some_and(|deadline_ms| {
            now_ms >= deadline_ms.max(upstream.quiet_since_ms).saturating_add(timeout_ms)
        });
        if std::mem::replace(&mut blocked.is_displaced, is_displaced) && is_displaced {
            let command = command.to_vec();
            upstream.forget_waiting();
            upstream.fault = Some("no longer has the keys".to_owned());
            let waiting = waiting.for_retry(self.server.now().mono_us);
            if waiting.is_write && self.shared.backends.has_failovers() {
                let address = &self.nodes[usize::from(kind.node)].address;
                let reason = format!("ERR the node {address} was replaced; {UNKNOWN_OUTCOME}");
                self.keep(0, kind, command, waiting, RetryTarget::Successor(kind.node), reason);
            } else {
                let reason = "ERR the node that took over the keys cannot be reached".to_owned();
                self.keep(0, kind, command, waiting, RetryTarget::Reroute, reason);
            }
        } else if is_overdue && !is_displaced {
            upstream.fault =
                Some(format!("did not answer within {timeout_ms} ms after the timeout"));
        } else {
            return;
        }
        self.faulty.push(connection);
    }

    /// Returns whether a pop with an unknown outcome may be repeated where its keys are now, or
    /// `None` until that node has said how it replicates.
    pub(super) fn may_repeat_pop(&mut self, route: RouteDecision) -> Option<bool> {
        let RouteDecision::Send(node) = route else { return Some(false) };
        let now_ms = self.server.now().mono_ms();
        match self.nodes[usize::from(node)].replication {
            ReplicationMode::Known { is_synchronous, until_ms } if now_ms < until_ms => {
                return Some(!is_synchronous);
            }
            ReplicationMode::Requested => {}
            _ => self.request_replication_mode(usize::from(node)),
        }
        None
    }

    fn request_replication_mode(&mut self, node: usize) {
        self.nodes[node].replication = ReplicationMode::Requested;
        let target = self.shared.target(&self.nodes[node].address, 0);
        let timeout_ms = self.shared.backends.timeout_ms;
        let worker = self.server.handle();
        self.server.spawn(async move {
            let answer = ask(&worker, &target, [&b"INFO"[..], b"replication"], timeout_ms).await;
            let proxy = &mut *worker.borrow_mut();
            proxy.nodes[node].replication = match answer {
                Ok(info @ Value::Bulk(_)) => ReplicationMode::Known {
                    is_synchronous: info_field(&text(&info), "quorum_status").is_some(),
                    until_ms: proxy.server.now().mono_ms() + MODE_VALID_MS,
                },
                _ => ReplicationMode::Unknown,
            };
        });
    }

    fn owner_of(&self, blocked: &Blocked) -> Option<NodeNumber> {
        let owner = |key| self.node_of(self.places.place_of(key), false);
        // In a ring, a change may concern only some of the keys.
        let mut owners = blocked.command.get().keys().map(owner);
        owners.find(|node| *node != blocked.owner).unwrap_or(blocked.owner)
    }

    /// Records that a client's blocking command is being resent. If it has a timeout, returns the
    /// command re-encoded with the remaining time, otherwise `None`.
    pub(super) fn resend_blocked(&mut self, origin: Origin) -> Option<Vec<u8>> {
        let Origin::Client { index, generation, .. } = origin else { return None };
        let call = self.server.connection_of(index, generation)?.blocked_on()?;
        let owner = self.owner_of(self.own_upstreams.blocked.get(&call)?);
        let blocked = self.own_upstreams.blocked.get_mut(&call)?;
        blocked.owner = owner;
        blocked.is_displaced = false;
        let remaining_ms = blocked.deadline_ms()?.saturating_sub(self.server.now().mono_ms());
        blocking::with_timeout(&blocked.command.get(), remaining_ms)
    }
}
