//! The state machine of one cluster node: membership, slot ownership, failure detection and
//! failover.
//!
//! Inputs are messages, links that open and close, the time, facts about the data, and CLUSTER
//! commands. Outputs are [`Action`]s, which the caller takes from [`Machine::poll_action`] and
//! carries out in order. The "data side" is the rest of the node, which stores and replicates keys.
//!
//! These terms are used throughout:
//!
//! | Term | Meaning |
//! | --- | --- |
//! | voter | A primary with slots. Failures and elections need a majority of the voters |
//! | claim | A primary's statement in its heartbeats that it owns slots under a config epoch |
//! | open slot | A slot that SETSLOT has marked as MIGRATING or IMPORTING |
//! | move | An atomic slot migration (CLUSTER MIGRATESLOTS). Its `name` is its ID |
//! | grant | The permission that a migration's source gives the target to claim the slots |
//! | heir | The node that has taken the last slots of this node's shard |
//!
//! Each module below implements one part of the protocol, as methods of [`Machine`]:
//!
//! | Module | Part |
//! | --- | --- |
//! | `links`, `heartbeat`, `gossip` | connections, pings, gossip about other nodes |
//! | `handshake`, `addresses` | how nodes become members, and how they are found after they move |
//! | `failure`, `voters` | failure detection |
//! | `health` | whether the cluster can serve clients (`cluster_state`) |
//! | `claims`, `epochs` | slot ownership and config epochs |
//! | `roles`, `succession` | primaries and replicas, and when a node follows another |
//! | `copy` | whether a replica has a complete copy of its primary's data |
//! | `election`, `voting` | automatic failover, at the candidate and at the voters |
//! | `manual_failover` | CLUSTER FAILOVER |
//! | `confirmation` | a returning primary accepts no writes until a majority confirms it |
//! | `migration` | replica migration |
//! | `slot_moves` | CLUSTER MIGRATESLOTS |
//! | `slot_grants`, `slot_claims` | its handover, at the source and at the target |
//! | `unreplicated` | migrated keys that have not reached this primary's replicas |
//! | `awaited_keys` | migrated slots whose keys have not reached this replica, or successor |
//! | `draining` | keys of a slot that changes owner during a key-by-key migration |
//! | `strays` | keys on this node whose slots another node owns |
//! | `logged_slots`, `slot_record` | the slots in the log of a synchronous shard, which its elected primary adopts |
//! | `streamed` | cluster commands in the primary's replication stream |
//! | `admin` | CLUSTER subcommands that change state |
//!
//! One thread owns the machine. It has no sockets, files or clocks, and no randomness other than
//! from the seed.
//!
//! Source: the cluster specification on redis.io, and Valkey 9.1 `src/cluster_legacy.c`. Redis,
//! Valkey and Ringfort nodes can be members of one cluster. Where this code differs from theirs,
//! the module says so and why.

mod action;
mod addresses;
mod admin;
mod awaited_keys;
mod claims;
mod config;
mod confirmation;
mod copy;
mod data_facts;
mod draining;
mod election;
mod epochs;
mod failure;
mod gossip;
mod handshake;
mod health;
mod heartbeat;
mod links;
mod logged_slots;
mod manual_failover;
mod migration;
mod roles;
mod slot_claims;
mod slot_grants;
mod slot_moves;
mod slot_record;
mod strays;
mod streamed;
mod succession;
mod unreplicated;
mod voters;
mod voting;

use std::collections::{BTreeMap, VecDeque};

pub use action::{Action, Level};
pub use admin::{KeyspaceInfo, Reply};
use awaited_keys::InheritedImports;
pub use config::Config;
use confirmation::PendingConfirmation;
pub use confirmation::missed_after_ms;
pub use data_facts::DataFacts;
use election::{Ballot, Candidacy};
use gossip::MembershipEvent;
pub use health::Service;
use heartbeat::HeartbeatKind::{Meet, Ping, Pong};
use links::Link;
pub use links::{LinkId, number_of};
use manual_failover::ManualFailover;
use ringfort_resp::slot::Slot;
use slot_claims::ClaimedMove;
pub use slot_moves::{MigrationStage, SlotMove};
use slot_record::{Decisions, SlotRecord};
use strays::StrayKeys;
use voters::FailureReports;

use crate::id::NodeId;
use crate::message::{Body, Message, NodeFlags};
use crate::random::Random;
use crate::slots::SlotSet;
use crate::state::{ClusterState, FailReason, Health, Node};

/// The interval between periodic checks of the other nodes, unless something is due earlier.
const TICK_MS: u64 = 100;

/// The state machine of one cluster node. After each input, the caller must carry out all actions
/// from [`Machine::poll_action`].
pub struct Machine {
    state: ClusterState,
    config: Config,
    facts: DataFacts,
    /// When this replica was last in sync with its primary, or with an earlier primary of its
    /// shard. `None` if it has not been.
    in_step_ms: Option<u64>,
    now_ms: u64,
    random: Random,
    links: BTreeMap<LinkId, Link>,
    /// The local link and heartbeat state for each known cluster node, including this node.
    peers: BTreeMap<NodeId, Peer>,
    /// The bit indexes (in sets of voters) that removed cluster nodes had, available for reuse.
    spare_numbers: Vec<u16>,
    /// For each bit index in sets of voters, the cluster node that has it or last had it.
    numbered: Vec<NodeId>,
    /// The number of primaries with slots at the last count. Decisions need a majority of them.
    voters_len: usize,
    /// The failure reports about each node. Reports are dropped once a node is marked as failed.
    reports: BTreeMap<NodeId, FailureReports>,
    /// The number of cluster nodes that this node suspects of having failed (`PFAIL`, the
    /// `MAYBE_FAILED` flag).
    suspects_len: usize,
    /// Slots that their recorded owner no longer claims in its heartbeats. Clients are still sent
    /// to it until another node claims them, but UPDATE messages omit these slots.
    disclaimed: SlotSet,
    strays: StrayKeys,
    /// The node from which each slot was last imported key by key.
    import_sources: BTreeMap<Slot, NodeId>,
    /// The slots that were last imported atomically, by source.
    migrated_from: BTreeMap<NodeId, SlotSet>,
    /// The node that took the last slots of this node's shard, and whose replica this node may
    /// become. `None` if there is none.
    heir: Option<NodeId>,
    /// The primary from which this node has taken over without inheriting a slot, for as long as
    /// this node is a primary and has none.
    empty_predecessor: Option<NodeId>,
    candidacy: Candidacy,
    /// When this node last voted for one of its own replicas.
    voted_for_own_replica_ms: Option<u64>,
    /// The elections in which this node has requested votes, by epoch.
    ballots: BTreeMap<u64, Ballot>,
    manual_failover: ManualFailover,
    /// Set while this primary refuses writes because it may have been replaced.
    pending_confirmation: Option<PendingConfirmation>,
    /// The running and recently finished slot migrations (CLUSTER MIGRATESLOTS) to or from this
    /// node, newest first.
    slot_moves: Vec<SlotMove>,
    /// When this node claimed migrated slots, while a majority of primaries has yet to confirm the
    /// claim. `None` if no claim is pending.
    claimed_ms: Option<u64>,
    claimed_move: Option<ClaimedMove>,
    /// Since when this primary has waited for its replicas to get migrated keys. `None` if it is
    /// not waiting, or has restarted and not loaded its data yet.
    unreplicated_ms: Option<u64>,
    inherited: InheritedImports,
    /// The last migrations that this shard has accepted and refused, in case a source asks again.
    decisions: Decisions,
    /// Whether this node has learned its own IP address since it started. The address in nodes.conf
    /// may be outdated.
    has_learnt_ip: bool,
    /// Whether this node's primary has announced that it restarted with less data than this node
    /// has.
    primary_lost_data: bool,
    /// Since when [`DataFacts::needs_primary`] has been true.
    needs_primary_ms: Option<u64>,
    /// The [`DataFacts::period`] of the last synchronous election that this node has won.
    elected_in: Option<u64>,
    /// The last slots that have been committed since that election.
    committed: Option<SlotRecord>,
    /// This node has claimed its primary's slots without a vote, so its view may have been outdated.
    has_taken_over: bool,
    /// The nodes that were recently removed by CLUSTER FORGET or readmitted by CLUSTER MEET.
    /// Heartbeats gossip these events for a while.
    membership_events: BTreeMap<NodeId, MembershipEvent>,
    last_link: u64,
    /// When the warning about too many cluster bus links from unidentified senders was last logged,
    /// if ever.
    links_warned_ms: Option<u64>,
    next_tick_ms: u64,
    ticks: u64,
    /// Whether a random node is pinged each second. Tests clear it, so that only silent nodes are
    /// pinged.
    pub pings_at_random: bool,
    todo: DeferredWork,
    actions: VecDeque<Action>,
    #[cfg(test)]
    fault: Option<InjectedBug>,
}

/// State about another node that is local to this one and is not gossiped or persisted.
#[derive(Debug, Default)]
struct Peer {
    /// The outbound cluster bus link on which this node pings the peer, or `None` if there is none.
    link: Option<LinkId>,
    /// The cluster bus link that the peer opened to this node, or `None` if there is none.
    inbound: Option<LinkId>,
    /// When the peer was added to this node's table of cluster nodes. Its handshake timeout counts
    /// from here.
    since_ms: u64,
    connect_tried_ms: Option<u64>,
    looked_up_ms: Option<u64>,
    /// When any cluster bus message from the peer last arrived.
    heard_ms: u64,
    /// When the oldest ping that the cluster peer has not answered was sent.
    asked_ms: u64,
    /// The send time of the ping that the cluster peer most recently answered (the earliest, if
    /// several were pending). `None` if it has answered none.
    answered_ms: Option<u64>,
    /// When this node first sent the cluster peer a pong, which told it this node's ID. `None`
    /// until then.
    greeted_ms: Option<u64>,
    /// Since when the node has been a primary that had replicas and has no healthy one, or `None`
    /// if it is not. Used for replica migration.
    orphaned_ms: Option<u64>,
    /// The cluster peer's bit index in the bitmaps that record which voters report a failure.
    number: u16,
    /// How much earlier than necessary we ping this node if it runs Ringfort, in 256ths of a
    /// quarter of the node timeout.
    eagerness: u8,
    is_ringfort: bool,
    /// Whether the cluster peer supports no heartbeat extension but the host name, like Redis 7.0.
    reads_names_only: bool,
    /// Whether this cluster handshake only probes an address for an existing member, and is dropped
    /// if the node there turns out to be unknown.
    is_search: bool,
}

/// Work, such as saving nodes.conf, that the cluster state machine defers while it handles an input
/// and does once at the end.
#[derive(Default)]
struct DeferredWork {
    /// nodes.conf must be written and fsynced before any further action.
    persist: bool,
    /// Whether nodes.conf must be written without later actions waiting for the fsync, so a power
    /// loss may undo the change. During resharding, tools open and close thousands of slots in a
    /// row, and fsyncs would take most of the time.
    write: bool,
    /// nodes.conf should be persisted at the next tick.
    save: bool,
    health: bool,
    election: bool,
    slots_changed: bool,
    /// Whether the cluster state machine must review its slot migrations, because some may have
    /// finished.
    moves: bool,
    /// Whether a heartbeat must be broadcast to all cluster members once the current input has been
    /// handled.
    broadcast: bool,
}

impl DeferredWork {
    /// Notes a change of a node that clients may see at once and that is saved at the next tick.
    fn note_node_change(&mut self) {
        self.slots_changed = true;
        self.save = true;
    }

    /// Notes a change of the slot map that must be on disk before any further action.
    fn persist_slot_map(&mut self) {
        self.persist = true;
        self.health = true;
        self.slots_changed = true;
    }
}

/// Deliberately injected bugs that the simulation must detect.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InjectedBug {
    VoteSentBeforePersisted,
    CollisionsStay,
    StaleUpdateBelieved,
    SlotsTakenWithoutKeys,
    GrantForgotten,
    EmptyReplicaStands,
    KeysRemovedAtClaim,
}

impl Machine {
    /// Creates a cluster node's state machine from a new `state` or one read from nodes.conf.
    /// [`ClusterState::unix_zero_ms`] defines time zero, and `now_ms` may be 0. Equal seeds and
    /// inputs produce equal actions. Two nodes must not share a seed.
    pub fn new(
        mut state: ClusterState,
        config: Config,
        facts: DataFacts,
        seed: u64,
        now_ms: u64,
    ) -> Machine {
        let ids: Vec<NodeId> = state.nodes().map(|node| node.id).collect();
        for id in &ids {
            // Discard the liveness information from before the restart.
            let node = state.node_mut(id).expect("listed");
            node.flags -=
                NodeFlags::MAYBE_FAILED | NodeFlags::FAILED | NodeFlags::MY_PRIMARY_FAILED;
            node.is_connected = false;
            node.ping_sent_ms = None;
            node.pong_received_ms = None;
            node.failed_ms = None;
        }
        state.health = Health::Failed(FailReason::Starting);
        let is_known = state.taken.as_ref().is_some_and(|(from, _)| state.node(from).is_some());
        if !is_known {
            state.taken = None;
        }
        if state.myself().is_replica() {
            // Redis and earlier releases let ADDSLOTS give a replica slots, which it cannot serve.
            let slots = state.myself().slots().clone();
            state.assign_all(&slots, None);
        }
        let mut strays = StrayKeys::default();
        if let Some((from, slots)) = state.taken.clone() {
            // No majority confirmed this claim, so return the slots to their previous owner, which
            // still has the keys.
            state.assign_all(&slots, Some(from));
            strays.add_leftovers(&slots);
            // The claim may still be in flight. A newer config epoch will supersede it.
            state.gives_slots = true;
        }
        unreplicated::await_keys_at_start(&mut state);
        let given = state.given.without(state.myself().slots());
        // nodes.conf does not have the config epoch of the grant, so use 0: any confirmed claim
        // counts as newer.
        strays.add_lost(&given, 0);
        let heir = match given.iter().next() {
            Some(slot) if state.myself().slots_len() == 0 => {
                state.owner(slot).map(|owner| owner.id)
            }
            _ => None,
        };
        let mut random = Random::new(seed);
        let numbered = ids.iter().zip(0..);
        let peers = numbered.map(|(id, number)| {
            let eagerness = random.next() as u8;
            (*id, Peer { number, eagerness, since_ms: now_ms, ..Peer::default() })
        });
        let peers = peers.collect();
        let import_sources = draining::stored_import_sources(&state);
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
            strays,
            import_sources,
            migrated_from: BTreeMap::new(),
            heir,
            empty_predecessor: None,
            candidacy: Candidacy::None,
            voted_for_own_replica_ms: None,
            ballots: BTreeMap::new(),
            manual_failover: ManualFailover::None,
            pending_confirmation: PendingConfirmation::at_start(&state, now_ms),
            slot_moves: Vec::new(),
            claimed_ms: None,
            claimed_move: None,
            unreplicated_ms: None,
            inherited: InheritedImports::default(),
            decisions: Decisions::default(),
            has_learnt_ip: false,
            primary_lost_data: false,
            needs_primary_ms: None,
            elected_in: None,
            committed: None,
            has_taken_over: false,
            membership_events: BTreeMap::new(),
            last_link: 0,
            links_warned_ms: None,
            next_tick_ms: now_ms,
            ticks: 0,
            pings_at_random: true,
            todo: DeferredWork { health: true, slots_changed: true, ..DeferredWork::default() },
            actions: VecDeque::new(),
            state,
            #[cfg(test)]
            fault: None,
        };
        machine.set_config(config);
        match machine.state.myself().primary {
            Some(primary) => machine.follow_at_its_address(primary),
            None => machine.push(Action::BecomePrimary),
        }
        machine
    }

    /// Returns this node's view of the cluster, from which CLUSTER replies and nodes.conf are
    /// generated.
    pub fn state(&self) -> &ClusterState {
        &self.state
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Applies new cluster settings. May be called at any time.
    pub fn set_config(&mut self, config: Config) {
        let is_to_be_learnt = config.ip.is_none() && self.config.ip.is_some();
        let myself = self.state.myself_mut();
        let before = myself.clone();
        if is_to_be_learnt {
            myself.ip = None;
            self.has_learnt_ip = false;
        }
        myself.ip = config.ip.or(myself.ip);
        myself.ports = config.ports;
        if *myself.announced != config.announced {
            myself.announced = config.announced.clone().into();
        }
        myself.flags.set(NodeFlags::NO_FAILOVER, config.replica_no_failover);
        myself.flags.set(NodeFlags::EXTENSIONS.union(NodeFlags::LIGHT_PUBLISH), true);
        self.todo.save |= *myself != before;
        self.todo.health = true;
        if config.tls_replication != self.config.tls_replication
            && let Some(primary) = before.primary
        {
            self.follow_at_its_address(primary);
        }
        self.config = config;
        self.forget_old_moves();
    }

    /// Gives the cluster state machine the node's current replication offset and sync status. Call
    /// it before any other input if they have changed, and when a replica reaches the offset that a
    /// manual failover is waiting for.
    pub fn set_facts(&mut self, now_ms: u64, facts: DataFacts) {
        self.advance_to(now_ms);
        let had_data = self.offset() > 0;
        let was_elected = self.is_elected();
        self.facts = facts;
        self.needs_primary_ms =
            facts.needs_primary.then(|| self.needs_primary_ms.unwrap_or(now_ms));
        self.note_copy();
        self.note_streamed_offset();
        if !had_data && self.offset() > 0 {
            self.note_loaded();
        }
        // Nodes hide a replica without data from clients, so tell them as soon as it has some.
        let has_first_data = !had_data && self.myself().is_replica() && self.offset() > 0;
        self.todo.broadcast |= has_first_data;
        let is_newly_elected = self.is_elected() && !was_elected;
        self.todo.slots_changed |= is_newly_elected;
        if self.pursue_manual_failover() || has_first_data || is_newly_elected {
            self.settle();
        }
    }

    /// Handles a cluster bus message received on `link`. Messages on closed links are ignored, and
    /// so is everything but heartbeats from non-members.
    pub fn handle_message(&mut self, now_ms: u64, link: LinkId, message: Message) {
        self.advance_to(now_ms);
        let Some(known) = self.links.get_mut(&link) else { return };
        known.reads_extensions |= message.header.reads_extensions;
        let Message { header, body } = message;
        self.state.traffic.received[links::number_of(&body)] += 1;
        let sender = self.sender_of(link, &header);
        if let Some(sender) = sender {
            self.update_from_header(sender, &header);
        }
        match (body, sender) {
            (Body::Ping(gossip), _) => self.handle_heartbeat(link, Ping, &header, gossip),
            (Body::Pong(gossip), _) => self.handle_heartbeat(link, Pong, &header, gossip),
            (Body::Meet(gossip), _) => self.handle_heartbeat(link, Meet, &header, gossip),
            // Only members may send other messages.
            (_, None) => {}
            (Body::Fail(failed), Some(sender)) => self.handle_fail(sender, failed),
            (Body::Update { config_epoch, id, slots }, Some(_)) => {
                self.handle_update(id, config_epoch, &slots)
            }
            (Body::AuthRequest, Some(sender)) => self.handle_auth_request(link, sender, &header),
            (Body::AuthAck, Some(sender)) => self.handle_auth_ack(sender, header.current_epoch),
            (Body::AuthNack { epoch, .. }, Some(sender)) => self.stop_awaiting(sender, epoch),
            (Body::ManualFailoverStart, Some(sender)) => self.handle_manual_failover_start(sender),
            (Body::GrantSlots { name, epoch }, Some(_)) => {
                self.handle_grant(link, &header, name, epoch)
            }
            (Body::EndMove { name, epoch }, Some(_)) => {
                self.handle_end_of_move(&header, name, epoch)
            }
            (body @ (Body::Publish { .. } | Body::PublishShard { .. }), Some(_)) => {
                self.deliver(body)
            }
        }
        self.settle();
    }

    /// Runs the cluster state machine's timers. Call it at [`Machine::next_timeout_ms`]; calling it
    /// earlier is harmless.
    pub fn tick(&mut self, now_ms: u64) {
        self.advance_to(now_ms);
        if self.now_ms >= self.next_tick_ms {
            self.ticks += 1;
            self.next_tick_ms = self.now_ms + TICK_MS;
            self.check_nodes();
            self.check_manual_failover_timeout();
            self.check_replica_migration();
            self.check_slot_moves();
            self.check_awaited_keys();
            self.warn_of_unserved_strays();
            self.todo.health |=
                self.state.health != Health::Ok || self.pending_confirmation.is_some();
            self.todo.persist |= std::mem::take(&mut self.todo.save);
        }
        self.todo.election = true;
        self.settle();
    }

    /// Returns the time at which [`Machine::tick`] should next be called.
    pub fn next_timeout_ms(&self) -> u64 {
        self.next_tick_ms.min(self.election_due_ms().unwrap_or(u64::MAX))
    }

    /// Returns the cluster state machine's next action, if any. Each action must be carried out
    /// before the next.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Advances the cluster state machine's clock. Timestamps may come from several threads, so
    /// earlier ones are ignored. After a jump that suggests a freeze, a primary must have its role
    /// confirmed again.
    fn advance_to(&mut self, now_ms: u64) {
        let frozen_ms = now_ms.saturating_sub(self.now_ms);
        self.now_ms = self.now_ms.max(now_ms);
        self.note_freeze(frozen_ms);
    }

    /// Performs the work that the cluster state machine deferred while handling an input: reviews
    /// health, elections and slot migrations, broadcasts changes, and saves nodes.conf.
    fn settle(&mut self) {
        self.review_claim();
        self.review_unreplicated_import();
        // Health comes first, because elections use the voter count that it computes.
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
            self.review_empty_takeover();
            self.push(Action::SlotsChanged);
            self.todo.moves = true;
        }
        if std::mem::take(&mut self.todo.moves) {
            self.review_slot_moves();
        }
        if std::mem::take(&mut self.todo.broadcast) {
            // An unconfirmed claim needs answers, so send pings instead of pongs.
            let kind = if self.is_unconfirmed() { Ping } else { Pong };
            let members = self.connected_members();
            members.into_iter().for_each(|id| self.send_heartbeat_to(id, kind));
        }
        self.persist_if_due();
    }

    fn persist_if_due(&mut self) {
        let synced = std::mem::take(&mut self.todo.persist);
        if std::mem::take(&mut self.todo.write) || synced {
            self.store_import_sources();
            self.actions.push_back(Action::Persist { synced });
        }
    }

    /// Queues a cluster action after any pending write of nodes.conf, so that decisions are on disk
    /// before they are visible.
    fn push(&mut self, action: Action) {
        self.persist_if_due();
        self.actions.push_back(action);
    }

    fn log(&mut self, level: Level, text: String) {
        self.actions.push_back(Action::Log { level, text });
    }

    fn notice(&mut self, text: String) {
        self.log(Level::Notice, text);
    }

    fn warning(&mut self, text: String) {
        self.log(Level::Warning, text);
    }

    /// Formats a node's ID, its human-readable name and its address for the log.
    fn named(&self, id: NodeId) -> String {
        let Some(node) = self.state.node(&id) else { return id.to_string() };
        let mut text = id.to_string();
        if !node.announced.human_name.is_empty() {
            text += &format!(" ({})", node.announced.human_name);
        }
        if let Some(ip) = node.ip {
            text += &format!(" at {ip}:{}", node.ports.for_clients(self.config.tls_bus));
        }
        text
    }

    fn myself(&self) -> &Node {
        self.state.myself()
    }

    /// Returns this node's primary, if it has one and knows it.
    fn my_primary(&self) -> Option<&Node> {
        self.state.node(&self.myself().primary?)
    }

    fn is_in_own_shard(&self, id: NodeId) -> bool {
        self.state.node(&id).is_some_and(|node| node.shard_id == self.myself().shard_id)
    }

    fn my_id(&self) -> NodeId {
        self.state.myself().id
    }

    fn peer_mut(&mut self, id: NodeId) -> &mut Peer {
        self.peers.get_mut(&id).expect("each node has a peer entry")
    }

    /// Returns how many primaries with slots make a majority of the cluster.
    fn quorum(&self) -> usize {
        self.voters_len / 2 + 1
    }

    fn insert_node(&mut self, node: Node) {
        // Reuse numbers to keep them small, because they index bit sets.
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

    /// Returns the ID of a uniformly random cluster node, possibly a removed one, at which to start
    /// iterating. So all nodes are covered however their IDs are distributed.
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
        self.suspects_len -= usize::from(node.flags.contains(NodeFlags::MAYBE_FAILED));
        self.todo.slots_changed |= !node.is_in_handshake();
        self.todo.save = true;
        self.todo.health = true;
    }

    #[cfg(test)]
    pub(crate) fn plant(&mut self, fault: Option<InjectedBug>) {
        self.fault = fault;
    }

    /// Whether the slot's recorded owner has stopped claiming it in its heartbeats.
    #[cfg(test)]
    pub(crate) fn is_disclaimed(&self, slot: ringfort_resp::slot::Slot) -> bool {
        self.disclaimed.contains(slot)
    }

    #[cfg(test)]
    fn has_fault(&self, fault: InjectedBug) -> bool {
        self.fault == Some(fault)
    }
}
