//! A simulated data node: its log and disk, its orders, and its crashes and restarts.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ringfort_replication::identity::{Identity, Replid};
use ringfort_replication::synchronous::{Address, Facts, Machine, Membership, State};

use super::clients::HeldReply;
use super::driver::Call;
use super::links::{Feed, Link};
use super::{EntryId, NodeIndex, Shard, address};

/// `min-sync-replicas-timeout`.
const TIMEOUT_MS: u64 = 1500;

/// A node's situation according to the cluster or sentinel simulation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Orders {
    /// The node's address, while its process runs.
    pub(crate) running_at: Option<IpAddr>,
    pub(crate) primary: Option<IpAddr>,
    /// The node hands over to its `primary` with FAILOVER.
    pub(crate) asks_takeover: bool,
    pub(crate) is_frozen: bool,
    pub(crate) is_paused: bool,
    pub(crate) may_lead: bool,
    /// Whether clients are sent to this node while it is a primary.
    pub(crate) is_routed: bool,
}

pub(crate) struct Node {
    pub(super) machine: Option<Machine>,
    pub(super) orders: Orders,
    pub(super) address: Address,
    /// `min-sync-replicas`. It is in the configuration file, so it survives restarts.
    pub(super) k: usize,
    pub(super) state_file: Option<State>,
    /// While the node is down, these two describe its stored data.
    pub(super) log: Vec<EntryId>,
    pub(super) identity: Identity,
    /// The oldest offset from which the node can serve a partial resync.
    pub(super) backlog_start: u64,
    pub(super) has_writes: bool,
    /// Whether the data is all of some primary's data at some time.
    pub(crate) is_whole: bool,
    pub(super) is_replica: bool,
    /// Whether replies wait for the commit offset.
    pub(super) is_leading: bool,
    /// The end of the first record of the term that the node leads.
    pub(super) begun_at: u64,
    pub(super) held: Vec<HeldReply>,
    pub(super) link: Link,
    pub(super) feeds: Vec<Feed>,
    pub(super) calls: BTreeMap<u64, Call>,
    pub(super) acknowledged_ms: u64,
    pub(super) timer_ms: u64,
    /// All writes of the state file fail until then.
    pub(super) disk_fails_until_ms: u64,
}

/// The data that a node loses when its process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// The node saves its data and shuts down.
    Nothing,
    LogTail,
    Data,
    /// The data and the state file.
    Disk,
}

impl Node {
    pub(super) fn new(k: usize) -> Node {
        Node {
            machine: None,
            orders: Orders::default(),
            address: Address::unknown(),
            k,
            state_file: None,
            log: Vec::new(),
            identity: Identity::new(Replid::NONE),
            backlog_start: 0,
            has_writes: false,
            is_whole: false,
            is_replica: false,
            is_leading: false,
            begun_at: 0,
            held: Vec::new(),
            link: Link::default(),
            feeds: Vec::new(),
            calls: BTreeMap::new(),
            acknowledged_ms: 0,
            timer_ms: 0,
            disk_fails_until_ms: 0,
        }
    }

    pub(crate) fn offset(&self) -> u64 {
        self.log.len() as u64
    }

    pub(crate) fn is_running(&self) -> bool {
        self.machine.is_some()
    }

    /// Returns the node's primary, which a redirection or a takeover may have changed.
    pub(crate) fn primary(&self) -> Option<IpAddr> {
        self.orders.primary
    }

    pub(crate) fn is_linked(&self) -> bool {
        self.link.is_up
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_running() && !self.orders.is_frozen
    }

    pub(super) fn machine(&mut self) -> &mut Machine {
        self.machine.as_mut().expect("the node is running")
    }

    pub(super) fn facts(&self, now_ms: u64) -> Facts {
        Facts {
            now_ms,
            k: self.k,
            timeout_ms: TIMEOUT_MS,
            replid: self.identity.replid(),
            offset: self.offset(),
            is_empty: !self.has_writes,
            is_linked: self.link.is_up,
            is_stream_held: self.orders.is_paused,
            may_lead: self.orders.may_lead,
            ..Facts::default()
        }
    }

    /// Returns whether the node would know the shard's members after a restart.
    pub(super) fn knows_members(&self) -> bool {
        let membership = self.state_file.as_ref().and_then(|state| state.membership.as_ref());
        membership.is_some_and(Membership::needs_replicas)
    }
}

impl Shard {
    /// Applies the changes in a node's `orders`.
    pub(super) fn update(&mut self, node: NodeIndex, orders: Orders) {
        if orders == self.nodes[node].orders || self.crashed.contains(&node) {
            return;
        }
        let before = std::mem::replace(&mut self.nodes[node].orders, orders);
        match (self.nodes[node].is_running(), orders.running_at) {
            (false, None) => {}
            (false, Some(ip)) => self.start(node, ip),
            (true, None) => {
                let loss = self.choose_loss(node, !before.is_frozen);
                self.stop(node, loss);
            }
            (true, Some(_)) if orders.primary == before.primary => {}
            (true, Some(_)) => match orders.primary {
                Some(primary) => self.follow(node, primary),
                None => self.nominate(node),
            },
        }
        if before.is_frozen && !orders.is_frozen {
            self.release_held_messages();
        }
    }

    pub(super) fn new_replid(&mut self) -> Replid {
        Replid::from_random(self.random.bytes())
    }

    fn start(&mut self, node: NodeIndex, ip: IpAddr) {
        let seed = self.random.next();
        let replid = self.new_replid();
        let has_writes = self.has_writes(&self.nodes[node].log);
        let data = &mut self.nodes[node];
        let primary = data.orders.primary;
        let machine = Machine::new(data.state_file.clone(), primary.map(address), data.k, seed);
        data.address = address(ip);
        data.backlog_start = data.offset();
        data.has_writes = has_writes;
        data.is_whole = !data.log.is_empty();
        data.is_replica = primary.is_some() || machine.is_candidate();
        if data.log.is_empty() {
            data.identity.replace(replid);
        } else if !data.is_replica {
            data.identity.shift(replid, data.offset());
        }
        data.machine = Some(machine);
        self.trace(node, || format!("starts at {ip} with offset {}", self.nodes[node].offset()));
        self.step(node, Machine::handle_loaded);
        if let Some(primary) = primary
            && self.nodes[node].is_running()
        {
            self.follow(node, primary);
        }
    }

    /// Crashes the node with the chance of [`FaultRates::crash`](super::FaultRates). Returns whether
    /// it did.
    pub(super) fn maybe_crash(&mut self, node: NodeIndex) -> bool {
        let crashes = self.losses_left != Some(0) && self.chance(self.faults.crash);
        if crashes {
            self.counts.add("crashes between actions");
            let loss = self.choose_loss(node, false);
            self.stop(node, loss);
            self.crashed.insert(node);
        }
        crashes
    }

    fn choose_loss(&mut self, node: NodeIndex, may_shut_down: bool) -> Loss {
        if self.losses_left == Some(0) {
            return Loss::Nothing;
        }
        let others = || self.nodes.iter().enumerate().filter(|(other, _)| *other != node);
        let is_healthy = |other: &Node| other.machine.as_ref().is_some_and(Machine::is_complete);
        let k = self.lowest_k();
        let is_vital =
            others().filter(|(_, other)| other.knows_members() && !is_healthy(other)).count() >= k;
        // K + 1 nodes that do not know the members can found a new shard, as at the first start.
        let may_wipe = others().filter(|(_, other)| !other.knows_members()).count() < k;
        // Most runs must stay within K faults, or few would have elections to check.
        if may_shut_down && self.chance(if is_vital { 850 } else { 150 }) {
            return Loss::Nothing;
        }
        match self.random.below(3) {
            0 => Loss::LogTail,
            1 if may_wipe => Loss::Disk,
            _ => Loss::Data,
        }
    }

    pub(super) fn lowest_k(&self) -> usize {
        self.nodes.iter().map(|node| node.k).min().unwrap_or(0)
    }

    fn stop(&mut self, node: NodeIndex, loss: Loss) {
        self.trace(node, || format!("stops, and loses: {loss:?}"));
        if loss == Loss::Nothing {
            let crash = std::mem::take(&mut self.faults.crash);
            self.step(node, Machine::handle_shutdown);
            self.faults.crash = crash;
        } else if let Some(left) = &mut self.losses_left {
            *left -= 1;
        }
        self.nodes[node].machine = None;
        self.close_link(node);
        self.close_feeds(node, |_| true);
        let lost = self.random.index(8);
        let data = &mut self.nodes[node];
        match loss {
            Loss::Nothing => {}
            Loss::LogTail => data.log.truncate(data.log.len().saturating_sub(lost)),
            Loss::Data | Loss::Disk => data.log.clear(),
        }
        if loss == Loss::Disk {
            data.state_file = None;
        }
        data.identity.replace(data.identity.replid());
        data.is_leading = false;
        data.is_whole = !data.log.is_empty();
        data.held.clear();
        data.calls.clear();
        self.counts.add(match loss {
            Loss::Nothing => "shutdowns",
            Loss::LogTail | Loss::Data => "crashes",
            Loss::Disk => "wiped disks",
        });
    }
}
