//! The state machine of one cluster node: membership, slot ownership, failure detection and failover.
//!
//! Inputs are messages, links that open and close, the clock, facts about the data, and CLUSTER commands. Outputs are
//! [`Action`]s. The caller takes them from [`Machine::poll_action`] and carries them out in order.
//!
//! Each module below implements one part of the protocol, as methods of [`Machine`]:
//!
//! | Module | Part |
//! | --- | --- |
//! | `links`, `heartbeat`, `gossip` | connections, pings and handshakes, news of third nodes |
//! | `failure`, `voters` | failure detection |
//! | `health` | whether the cluster can serve (`cluster_state`) |
//! | `claims` | roles, slot ownership and config epochs |
//! | `copy` | whether a replica has a complete copy of its primary's data |
//! | `election`, `manual_failover` | automatic failover, CLUSTER FAILOVER |
//! | `doubt` | a primary that returns takes no writes until a majority confirms it |
//! | `migration` | replica migration |
//! | `slot_moves`, `slot_claims` | CLUSTER MIGRATESLOTS, at the source and at the target |
//! | `strays` | keys on this node whose slots another node owns |
//! | `streamed` | what a replica learns of the cluster from its primary's stream |
//! | `admin` | CLUSTER subcommands that change something |
//!
//! One thread owns the machine. Absent: sockets, files, clocks, and randomness other than from the seed.
//!
//! Source: the cluster specification on redis.io, and Valkey 9.1 `src/cluster_legacy.c`. Redis, Valkey and Ringfort nodes can
//! be members of one cluster. Where this code differs from theirs, the module says so and why.

mod action;
mod admin;
mod claims;
mod copy;
mod doubt;
mod election;
mod failure;
mod gossip;
mod health;
mod heartbeat;
mod links;
mod manual_failover;
mod migration;
mod slot_claims;
mod slot_moves;
mod strays;
mod streamed;
mod voters;

use std::collections::{BTreeMap, VecDeque};

pub use action::{Action, Level};
pub use admin::{Data, Reply};
pub use doubt::missed_after_ms;
pub use health::Service;
pub use links::{LinkId, number_of};
pub use slot_moves::{SlotMove, Stage};

use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::message::{Body, Message, NodeFlags, Ports};
use crate::random::Random;
use crate::slots::SlotSet;
use crate::state::{Announced, FailReason, Health, Node, State};

use doubt::Doubt;
use election::{Ballot, Candidacy};
use heartbeat::Kind;
use links::Link;
use manual_failover::ManualFailover;
use strays::Strays;
use voters::Voters;

/// How often a node looks after the others, unless something falls due before.
const TICK_MS: u64 = 100;

pub struct Machine {
    state: State,
    config: Config,
    facts: Facts,
    /// When the data were last those of this replica's primary, or of the one before in its group.
    in_step_ms: Option<u64>,
    now_ms: u64,
    random: Random,
    links: BTreeMap<LinkId, Link>,
    /// One for each node of the state, itself included.
    peers: BTreeMap<NodeId, Peer>,
    /// Of nodes that were removed.
    spare_numbers: Vec<u16>,
    /// The node that has each number, or had it last.
    numbered: Vec<NodeId>,
    /// Primaries with slots, as last counted: a majority of them decides.
    voters_len: usize,
    /// Failure reports about each node. A node that is marked as failed needs none.
    reports: BTreeMap<NodeId, Voters>,
    /// Nodes with the flag MAYBE_FAILED.
    suspects_len: usize,
    /// Slots that their owner no longer claims. It stays their owner until another node claims them, but other nodes are not
    /// told so.
    disclaimed: SlotSet,
    strays: Strays,
    /// The node that took the last slots of this node's group.
    heir: Option<NodeId>,
    candidacy: Candidacy,
    /// When this node last voted for one of its own replicas.
    gave_way_ms: Option<u64>,
    /// Elections in which this node has asked for votes, by epoch.
    ballots: BTreeMap<u64, Ballot>,
    manual_failover: ManualFailover,
    doubt: Option<Doubt>,
    /// Of whole slots, the newest first.
    slot_moves: Vec<SlotMove>,
    /// When this node claimed slots that it was granted, until a majority has heard of it.
    claimed_ms: Option<u64>,
    /// In this life; nodes.conf may have an address of an earlier one.
    has_learnt_ip: bool,
    /// Our primary has restarted with less data than we have, and announces that.
    primary_lost_data: bool,
    /// Nodes that were lately forgotten (`true`) or met again, and when: heartbeats pass it on for a while.
    news_of_members: BTreeMap<NodeId, (bool, i64)>,
    last_link: u64,
    /// When the log last heard of too many strangers.
    crowd_told_ms: Option<u64>,
    next_tick_ms: u64,
    ticks: u64,
    /// Else nodes are pinged only when they have been silent for long. For tests.
    pub pings_at_random: bool,
    todo: Todo,
    actions: VecDeque<Action>,
    #[cfg(test)]
    fault: Option<Fault>,
}

/// The settings, by the names that `cluster-…` has for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub node_timeout_ms: u64,
    pub require_full_coverage: bool,
    pub allow_reads_when_down: bool,
    /// 0: a replica stands however old its data is.
    pub replica_validity_factor: u64,
    pub replica_no_failover: bool,
    pub allow_replica_migration: bool,
    pub migration_barrier: usize,
    /// Moves of slots that have ended are forgotten when there are so many newer ones.
    pub moves_remembered: usize,
    pub manual_failover_timeout_ms: u64,
    /// `repl-ping-replica-period`, by which a replica's data may be older.
    pub ping_replica_period_ms: u64,
    /// `cluster-announce-ip`; else it is learnt from the links of others.
    pub ip: Option<IpOrName>,
    pub ports: Ports,
    /// `tls-cluster` and `tls-replication`: which port of a node MEET names, and at which it is followed.
    pub tls_bus: bool,
    pub tls_replication: bool,
    pub announced: Announced,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            node_timeout_ms: 15_000,
            require_full_coverage: true,
            allow_reads_when_down: false,
            replica_validity_factor: 10,
            replica_no_failover: false,
            allow_replica_migration: true,
            migration_barrier: 1,
            moves_remembered: 1000,
            manual_failover_timeout_ms: 5000,
            ping_replica_period_ms: 10_000,
            ip: None,
            ports: Ports::default(),
            tls_bus: false,
            tls_replication: false,
            announced: Announced::default(),
        }
    }
}

/// What the data side knows of itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// Bytes of the replication stream that the data holds: written as a primary, applied as a replica, loaded from a
    /// file after a restart.
    pub offset: u64,
    /// When a replica last received something of its primary's stream. `None`: not since it started, or since it follows.
    pub in_step_ms: Option<u64>,
    /// The data are a whole copy of what a primary had at some time: from a sync that is over, or from a file. Not while they
    /// make way for others.
    pub is_whole: bool,
}

/// What only this node needs to know of another.
#[derive(Debug, Default)]
struct Peer {
    /// The link that we opened, on which we ping it.
    link: Option<LinkId>,
    /// The link that it opened.
    inbound: Option<LinkId>,
    /// When we came to know it.
    since_ms: u64,
    connect_tried_ms: Option<u64>,
    looked_up_ms: Option<u64>,
    /// When it last said anything at all.
    heard_ms: u64,
    pinged_ms: u64,
    /// When the oldest ping was sent that it had not answered.
    asked_ms: u64,
    /// The answers that have come are to pings that were sent by then, if not later.
    answered_ms: Option<u64>,
    /// When it first had an answer of ours: from then on it knows our name.
    greeted_ms: Option<u64>,
    /// Since when it is a primary that had replicas and has none that works.
    orphaned_ms: Option<u64>,
    /// Its place in sets of voters.
    number: u16,
    /// How much earlier than we must do we ping it, if it is one of ours: 256 would be a quarter of the timeout.
    eagerness: u8,
    is_ringfort: bool,
    /// Of all extensions it knows host names only.
    reads_names_only: bool,
    /// A handshake that ends if the node turns out to be a stranger.
    is_search: bool,
}

/// What follows from the input that is being handled. It is done once, at the end.
#[derive(Default)]
struct Todo {
    /// Must be on disk before anything else is said or done.
    persist: bool,
    /// To be written, but the next actions need not wait for the disk: a loss of power may undo it. (During resharding, tools
    /// open and close thousands of slots one after the other. Waiting for the disk would take most of the time.)
    write: bool,
    /// Ought to be on disk soon.
    save: bool,
    health: bool,
    election: bool,
    slots_changed: bool,
    /// Moves of slots may have come to their end.
    moves: bool,
    /// Everybody is to hear of it now.
    tell_all: bool,
}

/// Mistakes that the simulation must find.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    VoteSentBeforePersisted,
    CollisionsStay,
    StaleUpdateBelieved,
    SlotsTakenWithoutKeys,
    GrantForgotten,
    EmptyReplicaStands,
    KeysRemovedAtClaim,
}

impl Machine {
    /// `state` is new, or as nodes.conf had it; its [`State::unix_zero_ms`] says which time zero is. `now_ms` may be 0.
    /// Equal seeds and inputs give equal actions; two nodes must not share a seed.
    pub fn new(mut state: State, config: Config, facts: Facts, seed: u64, now_ms: u64) -> Machine {
        let ids: Vec<NodeId> = state.nodes().map(|node| node.id).collect();
        for id in &ids {
            // What was true of the others when this node stopped is found out anew.
            let node = state.node_mut(id).expect("listed");
            let stale =
                NodeFlags::MAYBE_FAILED.with(NodeFlags::FAILED).with(NodeFlags::MY_PRIMARY_FAILED);
            node.flags = node.flags.without(stale);
            node.is_connected = false;
            (node.ping_sent_ms, node.pong_received_ms, node.failed_ms) = (None, None, None);
        }
        state.health = Health::Failed(FailReason::Starting);
        let is_known = state.taken.as_ref().is_some_and(|(from, _)| state.node(from).is_some());
        state.taken.take_if(|_| !is_known);
        if let Some((from, slots)) = state.taken.clone() {
            // No majority has heard of it: they go back, and their owner still has the keys.
            state.assign_all(&slots, Some(from));
            // What this node has said of them may still be on its way: a newer epoch makes it old.
            state.gives_slots = true;
        }
        let mut random = Random::new(seed);
        let numbered = ids.iter().zip(0..);
        let peers = numbered.map(|(id, number)| {
            let eagerness = random.next() as u8;
            (*id, Peer { number, eagerness, since_ms: now_ms, ..Peer::default() })
        });
        let peers = peers.collect();
        let mut machine = Machine {
            peers,
            spare_numbers: Vec::new(),
            numbered: ids,
            config: config.clone(),
            facts,
            in_step_ms: None,
            now_ms,
            random,
            links: BTreeMap::new(),
            voters_len: 0,
            reports: BTreeMap::new(),
            suspects_len: 0,
            disclaimed: SlotSet::default(),
            strays: Strays::default(),
            heir: None,
            candidacy: Candidacy::None,
            gave_way_ms: None,
            ballots: BTreeMap::new(),
            manual_failover: ManualFailover::None,
            doubt: Doubt::at_start(&state, now_ms),
            slot_moves: Vec::new(),
            claimed_ms: None,
            has_learnt_ip: false,
            primary_lost_data: false,
            news_of_members: BTreeMap::new(),
            last_link: 0,
            crowd_told_ms: None,
            next_tick_ms: now_ms,
            ticks: 0,
            pings_at_random: true,
            todo: Todo { health: true, slots_changed: true, ..Todo::default() },
            actions: VecDeque::new(),
            state,
            #[cfg(test)]
            fault: None,
        };
        machine.set_config(config);
        match machine.state.myself().primary {
            Some(primary) => machine.follow_at_its_address(primary, true),
            None => machine.push(Action::BecomePrimary),
        }
        machine
    }

    /// What CLUSTER's answers and nodes.conf are written from.
    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Settings may change at any time.
    pub fn set_config(&mut self, config: Config) {
        let is_to_be_learnt = config.ip.is_none() && self.config.ip.is_some();
        let myself = self.state.myself_mut();
        let before = myself.clone();
        if is_to_be_learnt {
            (myself.ip, self.has_learnt_ip) = (None, false);
        }
        myself.ip = config.ip.or(myself.ip);
        myself.ports = config.ports;
        if *myself.announced != config.announced {
            myself.announced = config.announced.clone().into();
        }
        myself.flags.set(NodeFlags::NO_FAILOVER, config.replica_no_failover);
        myself.flags.set(NodeFlags::EXTENSIONS.with(NodeFlags::LIGHT_PUBLISH), true);
        self.todo.save |= *myself != before;
        self.todo.health = true;
        if config.tls_replication != self.config.tls_replication
            && let Some(primary) = before.primary
        {
            self.follow_at_its_address(primary, true);
        }
        self.config = config;
        self.forget_old_moves();
    }

    /// To be told before every other input, as far as it has changed, and when a replica has applied what a manual
    /// failover waits for.
    pub fn set_facts(&mut self, now_ms: u64, facts: Facts) {
        self.advance_to(now_ms);
        let had_data = self.offset() > 0;
        self.facts = facts;
        self.note_copy();
        // Nodes do not tell clients of a replica without data, so they have to hear when it has some.
        let has_come_by_data = !had_data && self.myself().is_replica() && self.offset() > 0;
        self.todo.tell_all |= has_come_by_data;
        if self.pursue_manual_failover() || has_come_by_data {
            self.settle();
        }
    }

    /// A message has arrived on a link. One for a link that has ended is passed over.
    pub fn handle_message(&mut self, now_ms: u64, link: LinkId, message: Message) {
        self.advance_to(now_ms);
        let Some(known) = self.links.get_mut(&link) else { return };
        known.reads_extensions |= message.header.reads_extensions;
        let Message { header, body } = message;
        self.state.traffic.received[links::number_of(&body)] += 1;
        let sender = self.sender_of(link, &header);
        if let Some(sender) = sender {
            self.hear_of_itself(sender, &header);
        }
        match (body, sender) {
            (Body::Ping(gossip), _) => self.handle_heartbeat(link, Kind::Ping, &header, gossip),
            (Body::Pong(gossip), _) => self.handle_heartbeat(link, Kind::Pong, &header, gossip),
            (Body::Meet(gossip), _) => self.handle_heartbeat(link, Kind::Meet, &header, gossip),
            // Only members may send other messages.
            (_, None) => {}
            (Body::Fail(failed), Some(sender)) => self.handle_fail(sender, failed),
            (Body::Update { config_epoch, id, slots }, Some(_)) => {
                self.handle_update(id, config_epoch, &slots)
            }
            (Body::AuthRequest, Some(sender)) => self.handle_auth_request(link, sender, &header),
            (Body::AuthAck, Some(sender)) => self.handle_auth_ack(sender, header.current_epoch),
            (Body::AuthNack { epoch, .. }, Some(sender)) => self.handle_auth_nack(sender, epoch),
            (Body::ManualFailoverStart, Some(sender)) => self.handle_manual_failover_start(sender),
            (Body::GrantSlots { name, epoch }, Some(sender)) => {
                self.handle_grant(link, sender, name, epoch)
            }
            (Body::EndMove { name, epoch }, Some(sender)) => {
                self.handle_end_of_move(sender, name, epoch)
            }
            (body @ (Body::Publish { .. } | Body::PublishShard { .. }), Some(_)) => {
                self.deliver(body)
            }
        }
        self.settle();
    }

    /// To be called when [`Machine::next_timeout_ms`] has come; earlier does no harm.
    pub fn tick(&mut self, now_ms: u64) {
        self.advance_to(now_ms);
        if self.now_ms >= self.next_tick_ms {
            self.ticks += 1;
            self.next_tick_ms = self.now_ms + TICK_MS;
            self.look_after_nodes();
            self.look_after_manual_failover();
            self.look_after_replicas();
            self.look_after_slot_moves();
            self.todo.health |= self.state.health != Health::Ok || self.doubt.is_some();
            self.todo.persist |= std::mem::take(&mut self.todo.save);
        }
        self.todo.election = true;
        self.settle();
    }

    pub fn next_timeout_ms(&self) -> u64 {
        self.next_tick_ms.min(self.election_due_ms().unwrap_or(u64::MAX))
    }

    /// What to do next. Each is carried out before the one behind it.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// The clock may come from several threads, and must not go back here.
    fn advance_to(&mut self, now_ms: u64) {
        let still_ms = now_ms.saturating_sub(self.now_ms);
        self.now_ms = self.now_ms.max(now_ms);
        self.note_stand_still(still_ms);
    }

    /// Does what the input has brought up, once.
    fn settle(&mut self) {
        self.review_claim();
        // Health first: elections count the voters that it finds.
        if std::mem::take(&mut self.todo.health) {
            self.review_health();
        }
        if std::mem::take(&mut self.todo.election) {
            self.pursue_election();
        }
        if std::mem::take(&mut self.todo.health) {
            self.review_health();
        }
        if std::mem::take(&mut self.todo.slots_changed) {
            self.push(Action::SlotsChanged);
            self.todo.moves = true;
        }
        if std::mem::take(&mut self.todo.moves) {
            self.review_slot_moves();
        }
        if std::mem::take(&mut self.todo.tell_all) {
            // Where it matters who has heard, they are to answer.
            let kind = if self.is_unconfirmed() { Kind::Ping } else { Kind::Pong };
            let members = self.connected_members();
            members.into_iter().for_each(|id| self.send_heartbeat_to(id, kind));
        }
        self.persist_if_due();
    }

    fn persist_if_due(&mut self) {
        let synced = std::mem::take(&mut self.todo.persist);
        if std::mem::take(&mut self.todo.write) || synced {
            self.actions.push_back(Action::Persist { synced });
        }
    }

    /// Whatever has been decided is on disk before anybody can see it.
    fn push(&mut self, action: Action) {
        self.persist_if_due();
        self.actions.push_back(action);
    }

    fn log(&mut self, level: Level, text: String) {
        self.actions.push_back(Action::Log { level, text });
    }

    /// A node as Redis's log names it.
    fn named(&self, id: NodeId) -> String {
        let name = self.state.node(&id).map_or("", |node| &node.announced.human_name);
        format!("{id} ({name})")
    }

    fn myself(&self) -> &Node {
        self.state.myself()
    }

    fn my_id(&self) -> NodeId {
        self.state.myself().id
    }

    fn peer_mut(&mut self, id: NodeId) -> &mut Peer {
        self.peers.get_mut(&id).expect("each node has one")
    }

    /// How many voters are more than half of them.
    fn quorum(&self) -> usize {
        self.voters_len / 2 + 1
    }

    fn insert_node(&mut self, node: Node) {
        // Numbers stay small, because they are places in sets of bits.
        let number = self.spare_numbers.pop().unwrap_or(self.peers.len() as u16);
        let eagerness = self.random.next() as u8;
        let peer = Peer {
            number,
            eagerness,
            since_ms: self.now_ms,
            heard_ms: self.now_ms,
            ..Peer::default()
        };
        self.peers.insert(node.id, peer);
        self.note_number(number, node.id);
        self.state.insert(node);
    }

    fn note_number(&mut self, number: u16, id: NodeId) {
        match self.numbered.get_mut(usize::from(number)) {
            Some(place) => *place = id,
            None => self.numbered.push(id),
        }
    }

    /// Where a look at some nodes begins, so that all have their turn whatever their ids are.
    fn random_start(&mut self) -> NodeId {
        self.numbered[self.random.below(self.numbered.len() as u64) as usize]
    }

    fn remove_node(&mut self, id: NodeId) {
        let Some(peer) = self.peers.remove(&id) else { return };
        self.spare_numbers.push(peer.number);
        [peer.link, peer.inbound].into_iter().flatten().for_each(|link| self.disconnect(link));
        self.reports.remove(&id);
        self.reports.values_mut().for_each(|reports| reports.remove(peer.number));
        let replicas: Vec<NodeId> = self.state.replicas_of(id).map(|replica| replica.id).collect();
        for replica in replicas {
            self.state.node_mut(&replica).expect("listed").primary = None;
        }
        self.state.migrating.retain(|_, to| *to != id);
        self.state.importing.retain(|_, from| *from != id);
        self.state.taken.take_if(|(from, _)| *from == id);
        let node = self.state.remove(&id).expect("each peer is a node");
        self.suspects_len -= usize::from(node.flags.has(NodeFlags::MAYBE_FAILED));
        self.todo.slots_changed |= !node.is_in_handshake();
        self.todo.save = true;
        self.todo.health = true;
    }

    #[cfg(test)]
    pub(crate) fn plant(&mut self, fault: Option<Fault>) {
        self.fault = fault;
    }

    /// See `disclaimed`.
    #[cfg(test)]
    pub(crate) fn is_disclaimed(&self, slot: ringfort_core::slot::Slot) -> bool {
        self.disclaimed.contains(slot)
    }

    #[cfg(test)]
    fn has_fault(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }
}
