//! The control worker of a cluster node. It runs the cluster state machine
//! ([`ringfort_cluster::machine`]) and owns the cluster bus links. It holds no data, so that no
//! slow command can delay heartbeats and votes.
//!
//! Each action of the state machine is either carried out here or becomes an [`Order`] to the data
//! workers, which the trait [`Data`] abstracts. The rules of the protocol are in the state machine,
//! not here.

#![forbid(unsafe_code)]

mod actions;
mod bus;
mod commands;
mod config;
mod connecting;
mod faults;
mod map;
mod member;
mod slot_moves;
mod state_file;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use bus::BusLink;
pub use commands::{ClusterReply, KeyCounts, answer};
use config::{endpoint, machine_config};
pub use config::{shard_ports, validate_ports};
use connecting::Attempts;
pub use faults::FAULTS;
use faults::Faults;
pub use map::{SlotMap, client_of};
pub use member::Member;
use ringfort_cluster::id::NodeId;
use ringfort_cluster::machine::{Action, DataFacts, LinkId, Machine};
use ringfort_cluster::slots::SlotSet;
use ringfort_cluster::view::{BusStats, Client, Endpoint, View};
use ringfort_cluster::wire::Received;
use ringfort_commands::table::{Command, Spec};
use ringfort_config::Config;
use ringfort_net::Stream;
use ringfort_resp::Batch;
use ringfort_server::session::Session;
use ringfort_server::tasks::Tasks;
use ringfort_server::{
    Connection, ConnectionId, Flow, PeerHandler, Peers, Server, Service, ServiceEvent, Settings,
};
use ringfort_tls::PeerKind;
pub use state_file::StateFile;

/// A request from the cluster control worker, which runs the bus, to the data workers. Orders are
/// carried out one at a time.
#[derive(Debug)]
pub enum Order {
    /// Make every data worker check commands against this cluster slot map, then call
    /// [`Control::map_in_force`].
    Map(Arc<SlotMap>),
    /// Start replicating from this primary, then call [`Control::follows`].
    Follow {
        host: String,
        port: u16,
        /// Whether the primary is in another shard than this node has been in.
        changes_shard: bool,
    },
    BecomePrimary,
    /// Pause writes for a manual failover, for at most `for_ms`. Then call
    /// [`Control::writes_paused`] with `number` and the replication offset.
    PauseWrites {
        number: u64,
        for_ms: u64,
    },
    ResumeWrites,
    /// Pause writes until the next [`Order::Map`], because this node may be replaced meanwhile.
    HoldWrites,
    DropKeys(SlotSet),
    DropAllKeys,
    /// Send the keys of these slots to a node, for the slot migration whose ID is `name`. Report
    /// with [`Control::report_copy_progress`], [`Control::slots_copied`] and
    /// [`Control::copy_failed`].
    CopySlots {
        name: NodeId,
        slots: SlotSet,
        host: String,
        port: u16,
    },
    EndCopy(NodeId),
    KeepReceived(NodeId),
    DropReceived(NodeId),
}

/// The interface through which the cluster control worker, which runs the bus, reaches this node's
/// data workers.
pub trait Data: Sized + 'static {
    fn facts(&self) -> DataFacts;

    fn order(control: &mut Control<Self>, order: Order);

    /// Makes every data worker refuse what `map` forbids, without waiting for earlier orders. An
    /// [`Order::Map`] with the same number follows.
    fn announce(control: &mut Control<Self>, map: &Arc<SlotMap>);

    /// Delivers a Pub/Sub message from another node to this node's subscribers.
    fn deliver(control: &mut Control<Self>, channel: Vec<u8>, message: Vec<u8>, is_sharded: bool);
}

/// The state of nodes.conf writes, which run one at a time.
#[derive(Default)]
struct StateFileWrites {
    is_under_way: bool,
    /// Set if nodes.conf must be written again after the current write. The value says whether that
    /// write must be fsynced.
    next: Option<bool>,
    /// Whether the cluster state machine's actions are blocked until an fsynced write of nodes.conf
    /// completes.
    holds_actions: bool,
    /// Since when they have been blocked. `None` once that has paused the node's writes.
    held_since_ms: Option<u64>,
}

impl StateFileWrites {
    fn is_done(&self) -> bool {
        !self.is_under_way && self.next.is_none()
    }
}

pub struct Control<D: Data> {
    server: Server<Control<D>>,
    pub data: D,
    machine: Machine,
    file: StateFile,
    /// The cluster state machine's actions that have not been carried out yet.
    actions: VecDeque<Action>,
    writing: StateFileWrites,
    /// Whether a delayed fsync of nodes.conf is scheduled.
    will_sync: bool,
    /// The connection index of each cluster bus link, or `None` while it is being opened.
    links: BTreeMap<LinkId, Option<ConnectionId>>,
    /// The attempts to open cluster bus connections to members (index 0) and to unknown senders of
    /// MEET (index 1).
    connecting: [Attempts; 2],
    /// The cluster bus messages received in this event loop iteration, each with its link.
    received: Vec<(LinkId, Received)>,
    /// When the reason for closing a cluster bus link was last logged, if ever, to rate-limit that
    /// message.
    complained_ms: Option<u64>,
    /// The kind of node address that clients are given: `cluster-preferred-endpoint-type`.
    endpoint: Endpoint,
    /// The source address for outbound links, or `None` to let the kernel choose.
    source_ip: Option<IpAddr>,
    /// The port on which the bus listens. It does not change with the client ports.
    bus_port: u16,
    /// The counters of bytes sent and received on the cluster bus.
    traffic: BusStats,
    /// The sequence numbers of the latest slot map sent to the data workers, and of the latest in
    /// effect on all of them.
    maps: (u64, u64),
    /// The number of queued or running requests to the data workers to replicate from another
    /// primary. Until they are done, the reported sync state refers to the previous primary.
    follows_ordered: usize,
    /// The number of pauses for a manual failover that have been ordered.
    pauses_ordered: u64,
    /// Whether the slot map has changed since the data workers were last told.
    has_new_map: bool,
    /// The size of the published messages in `actions`.
    held_message_bytes: usize,
    next_drop_warning_ms: u64,
    /// The call IDs of tasks that are waiting for a cluster state change to be written to
    /// nodes.conf and to take effect.
    settled_waiters: Vec<u64>,
    /// Dropping it outdates the replies that data workers have kept.
    reply_validity: Option<Arc<()>>,
    faults: Faults,
}

impl<D: Data> Control<D> {
    /// Creates the state of the control worker, which runs the cluster bus. The cluster state
    /// machine in `member` runs on the system's monotonic clock, from which it derives Unix time.
    pub fn new(mut server: Server<Control<D>>, data: D, member: Member) -> Control<D> {
        let Member { machine, file, endpoint, source_ip, listeners, bus_port } = member;
        listeners.into_iter().for_each(|socket| server.sockets_mut().listen(0, socket));
        Control {
            server,
            data,
            machine,
            file,
            actions: VecDeque::new(),
            writing: StateFileWrites::default(),
            will_sync: false,
            links: BTreeMap::new(),
            connecting: Default::default(),
            received: Vec::new(),
            complained_ms: None,
            endpoint,
            source_ip,
            bus_port,
            traffic: BusStats::default(),
            maps: (0, 0),
            follows_ordered: 0,
            pauses_ordered: 0,
            has_new_map: false,
            held_message_bytes: 0,
            next_drop_warning_ms: 0,
            settled_waiters: Vec::new(),
            reply_validity: None,
            faults: Faults::default(),
        }
    }

    /// Returns the cluster state, replication offset and endpoint type from which read-only CLUSTER
    /// replies are built.
    fn view(&self) -> View<'_> {
        View {
            state: self.machine.state(),
            offset: self.data.facts().offset,
            endpoint: self.endpoint,
            client: Client::default(),
        }
    }

    pub fn configure(&mut self, config: &Config) {
        self.reply_validity = None;
        let was_told = std::mem::replace(&mut self.endpoint, endpoint(config));
        self.source_ip = config.network.source_ip();
        self.server.configure(Settings {
            spin_us: self.server.settings().spin_us,
            ..config.server_settings()
        });
        let had_tls = self.machine.config().tls_bus;
        self.machine.set_config(machine_config(config, self.server.workers(), self.bus_port));
        if had_tls != config.tls.tls_cluster {
            self.end_all_links();
        }
        self.advance();
        if self.endpoint != was_told {
            // The slot map contains the redirection addresses.
            self.confirm_map();
        }
    }

    fn now_ms(&self) -> u64 {
        self.server.now().mono_ms()
    }

    fn update_facts(&mut self, now_ms: u64) {
        self.queue_actions();
        let mut facts = self.data.facts();
        facts.in_step_ms = facts.in_step_ms.filter(|_| self.follows_ordered == 0);
        self.machine.set_facts(now_ms, facts);
    }

    /// Feeds received bus messages and timers to the cluster state machine, and carries out its
    /// actions.
    fn advance(&mut self) {
        let now_ms = self.now_ms();
        self.update_facts(now_ms);
        for (link, message) in std::mem::take(&mut self.received) {
            if self.loses(link, &message) {
                continue;
            }
            self.reply_validity = None;
            match message {
                Received::Message(message) => self.machine.handle_message(now_ms, link, *message),
                Received::Light(body) => self.machine.handle_published(now_ms, link, body),
            }
        }
        if now_ms >= self.machine.next_timeout_ms() {
            self.reply_validity = None;
            self.machine.tick(now_ms);
        }
        self.carry_out();
    }
}

impl<D: Data> Service for Control<D> {
    type Prepared = Option<&'static Spec>;
    type PeerHandler = Self;

    fn server(&self) -> &Server<Self> {
        &self.server
    }

    fn server_mut(&mut self) -> &mut Server<Self> {
        &mut self.server
    }

    fn prepare(&self, _: &Session, _: &Batch, _: &[u8], _: &mut Vec<Self::Prepared>) {}

    fn route(
        &mut self,
        _: ConnectionId,
        _: &mut Connection<Self>,
        _: &Command,
        _: &Self::Prepared,
    ) -> Flow {
        unreachable!("the control worker has no clients")
    }

    fn sleep(&mut self, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        let next_us = self.machine.next_timeout_ms().saturating_mul(1000);
        self.server.sleep(until_us.min(next_us), tasks, || false)
    }

    #[inline(always)]
    fn handle(&mut self, event: ServiceEvent<Self>) {
        match event {
            ServiceEvent::Work => self.advance(),
            ServiceEvent::ConnectionClosed(_, connection) => {
                if let Some(link) = connection.kind().link() {
                    self.link_ended(link.id());
                }
            }
            _ => {}
        }
    }
}

impl<D: Data> Peers for Control<D> {
    type Replica = ();
    type Link = BusLink;
    type PendingReplies = ();
}

impl<D: Data> PeerHandler<Self> for Control<D> {
    fn tls_callers(control: &Self, _listener: usize) -> Option<PeerKind> {
        control.machine.config().tls_bus.then_some(PeerKind::Nodes)
    }

    fn accepted(control: &mut Self, _listener: usize, socket: Stream) -> Option<Stream> {
        control.accept_link(socket);
        None
    }

    fn link_received(
        control: &mut Self,
        _: ConnectionId,
        connection: &mut Connection<Self>,
        data: &[u8],
    ) {
        control.receive(connection, data);
    }

    fn flush_peer(_: &mut Self, connection: &mut Connection<Self>) -> bool {
        bus::send_published(connection);
        true
    }
}
