//! The sentinel role, which performs the IO for the sentinel state machine
//! ([`ringfort_cluster::sentinel`]).
//!
//! A single worker does everything, because client commands are few and short. Resolving names,
//! opening connections and running scripts are tasks, so nothing else waits for them. The rules of
//! the protocol are in the state machine, not here.

mod actions;
mod commands;
mod info;
mod links;
mod start;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use links::ReplyStream;
use ringfort_cluster::sentinel::{Action, ConnectionId, Machine};
use ringfort_commands::table::{self, Command, ProcessRole, Spec};
use ringfort_config::Config;
use ringfort_core::clients::pubsub::Subscribers;
use ringfort_core::tracking::Tracking;
use ringfort_process::Signals;
use ringfort_process::reconfigure::Reconfigure;
use ringfort_resp::{Batch, Value};
use ringfort_server::facts::{Fact, Version};
use ringfort_server::http::{Description, Observer};
use ringfort_server::session::Session;
use ringfort_server::tasks::Tasks;
use ringfort_server::{Connection, Flow, PeerHandler, Peers, Server, Service, ServiceEvent};
pub use start::{check_file, machine, serve};

/// The state of the sentinel's configuration file writes, which run one at a time.
#[derive(Default)]
struct ConfigWrites {
    is_under_way: bool,
    /// The latest version of its configuration that the sentinel has asked to save. `ended` is the
    /// latest whose write has finished, successfully or not.
    wanted: u64,
    ended: u64,
    /// The latest version that was written successfully.
    succeeded: u64,
}

struct Sentinel {
    server: Server<Sentinel>,
    machine: Machine,
    config: Config,
    /// The shared configuration, in which ACL commands change the users.
    shared_config: Arc<Fact<Config>>,
    signals: Signals,
    /// The sentinel state machine's pending actions, each with the configuration file version that
    /// must be saved first.
    actions: VecDeque<(u64, Action)>,
    saving: ConfigWrites,
    /// The event loop's index of each outgoing connection, by the sentinel state machine's ID for
    /// it. `None` while it is being opened.
    connections: BTreeMap<ConnectionId, Option<ringfort_server::ConnectionId>>,
    /// The replies that the sentinel has received from monitored processes in this event loop
    /// iteration, each with its connection.
    received: Vec<(ConnectionId, Value)>,
    /// The clients that subscribe to the sentinel's events over Pub/Sub.
    subscribers: Subscribers,
    /// The CLIENT TRACKING state. A sentinel has no keys to track, but some clients enable tracking
    /// on every connection.
    tracking: Tracking,
}

impl Sentinel {
    fn now_ms(&self) -> u64 {
        self.server.now().mono_ms()
    }

    /// Feeds received replies and timers to the sentinel state machine, and carries out its
    /// actions.
    fn advance(&mut self) {
        let now_ms = self.now_ms();
        for (connection, reply) in std::mem::take(&mut self.received) {
            self.machine.handle_reply(now_ms, connection, &reply);
        }
        if now_ms >= self.machine.next_timeout_ms() {
            self.machine.tick(now_ms);
        }
        self.carry_out();
    }
}

impl Reconfigure for Sentinel {
    fn config(&self) -> Arc<Fact<Config>> {
        Arc::clone(&self.shared_config)
    }

    fn configure(&mut self, config: Arc<Version<Config>>) {
        self.server.configure(config.server_settings());
    }

    fn reset_statistics(&mut self) {
        self.server.reset_statistics();
    }
}

impl Service for Sentinel {
    type Prepared = Option<&'static Spec>;
    type PeerHandler = Self;

    const AUDIENCE: ProcessRole = ProcessRole::OfSentinel;

    fn server(&self) -> &Server<Self> {
        &self.server
    }

    fn server_mut(&mut self) -> &mut Server<Self> {
        &mut self.server
    }

    fn prepare(
        &self,
        _: &Session,
        batch: &Batch,
        buffer: &[u8],
        prepared: &mut Vec<Option<&'static Spec>>,
    ) {
        prepared.clear();
        let resolve = |at| table::resolve_for(Self::AUDIENCE, &batch.args(at, buffer)).ok();
        prepared.extend((0..batch.len()).map(resolve));
    }

    fn route(
        &mut self,
        _: ringfort_server::ConnectionId,
        connection: &mut Connection<Self>,
        command: &Command,
        _: &Option<&'static Spec>,
    ) -> Flow {
        self.run(connection, command)
    }

    fn mode(&self) -> (&'static str, Option<&'static str>) {
        ("sentinel", None)
    }

    async fn describe(observer: &impl Observer<Self>) -> Description {
        Description { info: info::for_http_client(observer).await, ..Description::default() }
    }

    fn sleep(&mut self, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        let next_us = self.machine.next_timeout_ms().saturating_mul(1000);
        self.server.sleep(until_us.min(next_us), tasks, || false)
    }

    fn subscribers(&self) -> Option<&Subscribers> {
        Some(&self.subscribers)
    }

    fn tracking(&mut self) -> Option<&mut Tracking> {
        Some(&mut self.tracking)
    }

    #[inline(always)]
    fn handle(&mut self, event: ServiceEvent<Self>) {
        match event {
            ServiceEvent::Work => self.advance(),
            ServiceEvent::PeriodicWork if self.signals.take().is_some() => self.stop(),
            ServiceEvent::ConnectionClosed(_, connection) => {
                if let Some(link) = connection.kind().link() {
                    self.connection_ended(link.id());
                }
            }
            ServiceEvent::SessionEnded(connection) => {
                let session = connection.session_mut();
                (session.subscriptions, session.patterns, session.registry_bytes) = (0, 0, 0);
                self.subscribers.forget(connection.subscriber());
            }
            _ => {}
        }
    }
}

impl Peers for Sentinel {
    type Replica = ();
    type Link = ReplyStream;
    type PendingReplies = ();
}

impl PeerHandler<Self> for Sentinel {
    fn link_received(
        sentinel: &mut Self,
        _: ringfort_server::ConnectionId,
        connection: &mut Connection<Self>,
        data: &[u8],
    ) {
        sentinel.receive(connection, data);
    }
}
