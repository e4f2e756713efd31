//! The control core of a cluster node. It runs the state machine of the cluster ([`ringfort_cluster::machine`]) and has the
//! links of the cluster bus. It holds no data, so that no slow command can delay heartbeats and votes.
//!
//! An action of the state machine is either carried out here, or becomes an [`Order`] to the data. The trait [`Data`] hides
//! which cores hold the data. Absent: the rules of the protocol.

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

use ringfort_cluster::id::NodeId;
use ringfort_cluster::machine::{Action, Facts, LinkId, Machine};
use ringfort_cluster::slots::SlotSet;
use ringfort_cluster::view::{Bus, Client, Endpoint, View};
use ringfort_cluster::wire::Received;
use ringfort_core::clients::session::Session;
use ringfort_core::command_table::{Command, Spec};
use ringfort_core::resp::Batch;
use ringfort_net::Stream;
use ringfort_server::tasks::Tasks;
use ringfort_server::{Connection, Flow, Role, Server, Settings};
use ringfort_tls::Callers;

use crate::config::Config;
use bus::BusLink;

pub use commands::{Keys, answer};
use config::{endpoint, machine_config, source_ip};
pub use config::{shard_ports, validate_ports};
use connecting::Attempts;
pub use faults::FAULTS;
use faults::Faults;
pub use map::SlotMap;
pub use member::Member;
pub use state_file::StateFile;

/// What the cluster wants the data side to do. Orders are carried out one after the other.
#[derive(Debug)]
pub enum Order {
    /// Every core that holds data must check commands against this map. The answer is [`Control::map_in_force`].
    Map(Arc<SlotMap>),
    /// The answer is [`Control::follows`].
    Follow {
        host: String,
        port: u16,
    },
    BecomePrimary,
    /// The answer is [`Control::writes_paused`], with the offset of the replication stream.
    PauseWrites {
        for_ms: u64,
    },
    ResumeWrites,
    DropKeys(SlotSet),
    DropAllKeys,
    /// See [`Control::copy_goes_on`], [`Control::slots_copied`] and [`Control::copy_failed`].
    CopySlots {
        name: NodeId,
        slots: SlotSet,
        host: String,
        port: u16,
    },
    EndCopy(NodeId),
    DropReceived(NodeId),
}

/// The data of this node, on other cores.
pub trait Data: Sized + 'static {
    fn facts(&self) -> Facts;

    fn order(control: &mut Control<Self>, order: Order);

    /// A message for those who have subscribed at this node.
    fn deliver(control: &mut Control<Self>, channel: Vec<u8>, message: Vec<u8>, is_sharded: bool);
}

/// The writes of nodes.conf: one at a time.
#[derive(Default)]
struct Writing {
    is_under_way: bool,
    /// What has changed since has to be written too, and synced or not.
    next: Option<bool>,
    /// Actions wait until something is on the disk.
    holds_actions: bool,
}

impl Writing {
    fn is_done(&self) -> bool {
        !self.is_under_way && self.next.is_none()
    }
}

pub struct Control<D: Data> {
    server: Server<Control<D>>,
    pub data: D,
    machine: Machine,
    file: StateFile,
    /// What the machine wants, from the first that has not been done.
    actions: VecDeque<Action>,
    writing: Writing,
    /// What was written will be brought to the disk.
    will_sync: bool,
    /// Connections by the machine's names for them; `None`: it is being opened.
    links: BTreeMap<LinkId, Option<u32>>,
    /// Those that are being opened: to members, and to strangers.
    connecting: [Attempts; 2],
    /// What has come over links in this round.
    received: Vec<(LinkId, Received)>,
    /// When the log was last told why a link is being closed.
    complained_ms: Option<u64>,
    /// How clients are told where nodes are.
    endpoint: Endpoint,
    /// Other nodes see links come from here. `None`: from wherever the way to them begins.
    source_ip: Option<IpAddr>,
    /// Where it listens. That does not move with the ports for clients.
    bus_port: u16,
    /// What has gone over the links.
    traffic: Bus,
    /// Maps ordered, and those in force on all cores.
    maps: (u64, u64),
    /// Orders to follow another primary that have not been carried out: until then the data are in step with the one before.
    follows_ordered: usize,
    /// Calls that wait until a change is written to nodes.conf and in force.
    settled_waiters: Vec<u64>,
    faults: Faults,
}

impl<D: Data> Control<D> {
    /// The member's machine keeps Unix time by the monotonic clock: its zero is the machine's.
    pub fn new(mut server: Server<Control<D>>, data: D, member: Member) -> Control<D> {
        let Member { machine, file, endpoint, source_ip, listeners, bus_port } = member;
        listeners.into_iter().for_each(|socket| server.ring.listen(0, socket));
        Control {
            server,
            data,
            machine,
            file,
            actions: VecDeque::new(),
            writing: Writing::default(),
            will_sync: false,
            links: BTreeMap::new(),
            connecting: Default::default(),
            received: Vec::new(),
            complained_ms: None,
            endpoint,
            source_ip,
            bus_port,
            traffic: Bus::default(),
            maps: (0, 0),
            follows_ordered: 0,
            settled_waiters: Vec::new(),
            faults: Faults::default(),
        }
    }

    /// What the machine knows, as clients are told it.
    fn view(&self) -> View<'_> {
        View {
            state: self.machine.state(),
            offset: self.data.facts().offset,
            endpoint: self.endpoint,
            client: Client::default(),
        }
    }

    pub fn configure(&mut self, config: &Config) {
        let was_told = std::mem::replace(&mut self.endpoint, endpoint(config));
        self.source_ip = source_ip(config);
        self.server
            .configure(Settings { spin_us: self.server.settings.spin_us, ..config.of_server() });
        let had_tls = self.machine.config().tls_bus;
        self.machine.set_config(machine_config(config, self.server.cores, self.bus_port));
        if had_tls != config.tls.tls_cluster {
            self.end_all_links();
        }
        self.advance();
        if self.endpoint != was_told {
            // Redirections are in the map.
            self.order_map();
        }
    }

    fn now_ms(&self) -> u64 {
        self.server.now.mono_ms()
    }

    /// Passes on to the state machine what has arrived, and carries out its actions.
    fn advance(&mut self) {
        let now_ms = self.now_ms();
        let mut facts = self.data.facts();
        facts.in_step_ms = facts.in_step_ms.filter(|_| self.follows_ordered == 0);
        self.machine.set_facts(now_ms, facts);
        for (link, message) in std::mem::take(&mut self.received) {
            if self.loses(link, &message) {
                continue;
            }
            match message {
                Received::Message(message) => self.machine.handle_message(now_ms, link, *message),
                Received::Light(body) => self.machine.handle_published(now_ms, link, body),
            }
        }
        if now_ms >= self.machine.next_timeout_ms() {
            self.machine.tick(now_ms);
        }
        self.carry_out();
    }
}

impl<D: Data> Role for Control<D> {
    type Prepared = ();
    type Replica = ();
    type Link = BusLink;

    fn server(&self) -> &Server<Self> {
        &self.server
    }

    fn server_mut(&mut self) -> &mut Server<Self> {
        &mut self.server
    }

    fn prepare(&self, _: &Session, _: &Batch, _: &[u8], _: &mut Vec<()>) {}

    fn spec_of(_: &()) -> Option<&'static Spec> {
        None
    }

    fn route(&mut self, _: u32, _: &mut Connection<Self>, _: &Command, _: &()) -> Flow {
        unreachable!("it has no clients")
    }

    fn work(&mut self, _drained: bool) {
        self.advance();
    }

    fn sleep(&mut self, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        let next_us = self.machine.next_timeout_ms().saturating_mul(1000);
        self.server.sleep(until_us.min(next_us), tasks, || false)
    }

    fn tls_callers(&self, _listener: usize) -> Option<Callers> {
        self.machine.config().tls_bus.then_some(Callers::Nodes)
    }

    fn accepted(&mut self, _listener: usize, socket: Stream) {
        self.accept_link(socket);
    }

    fn link_received(
        &mut self,
        index: u32,
        connection: &mut Connection<Self>,
        data: &[u8],
    ) -> usize {
        self.receive(index, connection, data);
        0
    }

    fn flush_stream(&mut self, connection: &mut Connection<Self>) -> bool {
        bus::send_published(connection);
        true
    }

    fn forget_connection(&mut self, _index: u32, connection: &mut Connection<Self>) {
        if let Some(link) = connection.purpose.link() {
            self.link_ended(link.id());
        }
    }
}
