//! The proxy role: many Redis nodes behind one address, for clients that know nothing of clusters.
//!
//! - Connection pooling: each core sends the commands of all its clients over a few connections to each node, called *lanes*
//!   (`lane`).
//! - Routing: core 0 finds out where keys live, and tells the other cores (`watch`).
//!
//! A proxy keeps no data, so there may be any number of proxies in front of the same nodes. Absent: keys, shards,
//! replication. What needs no sockets is in the crate `ringfort-proxy`.

mod again;
mod answer;
mod backends;
mod blocked;
mod commands;
mod everywhere;
mod forward;
mod groups;
mod info;
mod lane;
mod lanes;
mod own_lanes;
mod places;
mod reach;
mod source_reads;
mod start;
mod stop;
mod subscriptions;
mod transactions;
mod watch;

use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use ringfort_core::clients::pubsub::Subscribers;
use ringfort_core::clients::session::Session;
use ringfort_core::command_table::{self, Audience, Command, Flags, Spec};
use ringfort_core::resp::Batch;
use ringfort_server::facts::{Fact, Version};
use ringfort_server::http::{Description, Visitor};
use ringfort_server::tasks::Tasks;
use ringfort_server::{Flow, Role, Server};

use crate::config::Config;
use crate::reconfigure::Reconfigure;
use crate::startup::Signals;
use backends::Backends;
use lane::Lane;
use places::{Places, View};

pub use backends::{Kind as BackendKind, read as read_backends};
pub use start::serve;

type Connection = ringfort_server::Connection<Proxy>;
type Client = ringfort_server::Client<Proxy>;
type Handle = ringfort_server::Handle<Proxy>;

/// What all cores share.
struct Shared {
    backends: Backends,
    config: Arc<Fact<Config>>,
    view: Arc<Fact<View>>,
    signals: Signals,
    /// Of connections to nodes that are in groups, which know a proxy by it.
    connection_name: Option<String>,
}

struct Proxy {
    server: Server<Proxy>,
    shared: Arc<Shared>,
    config: Arc<Version<Config>>,
    places: Places,
    /// All nodes that this core has ever heard of.
    nodes: Vec<lanes::Node>,
    /// `None`: its replies are being looked at.
    lanes: Vec<Option<Box<Lane>>>,
    /// Lanes with something to send.
    listed: Vec<usize>,
    /// Connections of lanes whose node misbehaves, and their generations.
    faulty: Vec<(u32, u32)>,
    lost: Vec<lanes::Lost>,
    /// Commands that were taken apart.
    gathers: answer::Gathers,
    /// Commands to be sent once more.
    again: Vec<again::Again>,
    /// Clients with a command that is being sent again. Their next command waits until all earlier ones are answered, so that
    /// it cannot overtake them.
    held: HashSet<u32>,
    own_lanes: own_lanes::OwnLanes,
    subscriptions: subscriptions::Subscriptions,
    look: watch::Look,
    /// Of core 0, where nodes are in groups.
    groups: Option<groups::Groups>,
    moves: groups::Moves,
    stats: Stats,
}

#[derive(Clone, Copy, Debug, Default)]
struct Stats {
    /// Commands that were sent to nodes, those of them that were sent again, and those whose node could not be reached.
    forwarded: u64,
    sent_again: u64,
    failed: u64,
}

impl Role for Proxy {
    type Prepared = Option<&'static Spec>;
    type Replica = ();
    /// The number of its lane, or the node whose published messages come.
    type Link = lanes::Link;

    const AUDIENCE: Audience = Audience::OfProxy;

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
        let resolve = |at| {
            let args = batch.args(at, buffer);
            // Nearly all commands are those of nodes, which are found faster.
            command_table::resolve(&args)
                .or_else(|_| command_table::resolve_for(Self::AUDIENCE, &args))
                .ok()
        };
        prepared.extend((0..batch.len()).map(resolve));
    }

    #[inline]
    fn spec_of(prepared: &Option<&'static Spec>) -> Option<&'static Spec> {
        *prepared
    }

    #[inline]
    fn route(
        &mut self,
        index: u32,
        connection: &mut Connection,
        command: &Command,
        _: &Option<&'static Spec>,
    ) -> Flow {
        self.run(index, connection, command)
    }

    fn queue(&mut self, connection: &mut Connection, command: &Command) -> Flow {
        self.queue_command(connection, command)
    }

    fn discard(&mut self, connection: &mut Connection) {
        connection.session.transaction = None;
        self.end_watching(connection);
    }

    async fn describe(visitor: &Visitor<Self>) -> Description {
        Description { info: info::for_visitor(&visitor.client).await, cluster_nodes: None }
    }

    fn work(&mut self, _drained: bool) {
        self.close_faulty();
        if self.shared.connection_name.is_some() {
            self.tick_groups();
        }
        for lost in std::mem::take(&mut self.lost) {
            self.lose(lost.kind, lost.command, lost.waiting, false, &lost.reason);
        }
        if !self.again.is_empty() {
            self.send_again();
        }
    }

    fn work_by_the_clock(&mut self) {
        if self.server.id == 0 && self.shared.signals.take().is_some() {
            self.stop();
        }
        self.give_up_on_silent_nodes();
        self.check_blocked();
        self.close_unused_lanes();
    }

    fn before_flush(&mut self) {
        if !self.listed.is_empty() {
            self.flush_lanes();
        }
    }

    #[inline]
    fn has_work(&self) -> bool {
        !self.faulty.is_empty() || !self.lost.is_empty()
    }

    fn sleep(&mut self, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        let again_us = self.again.iter().map(|again| again.due_us).min().unwrap_or(u64::MAX);
        let groups_ms = self.groups.as_ref().map_or(u64::MAX, groups::Groups::next_timeout_ms);
        let until_us = until_us.min(again_us).min(groups_ms.saturating_mul(1000));
        self.server.sleep(until_us, tasks, || false)
    }

    fn link_received(&mut self, _: u32, connection: &mut Connection, data: &[u8]) -> usize {
        match connection.purpose.link() {
            Some(lanes::Link::Lane(number)) => self.lane_received(*number, data),
            Some(lanes::Link::Publisher(_)) => self.publisher_received(connection, data),
            None => {}
        }
        0
    }

    fn forget_connection(&mut self, index: u32, connection: &mut Connection) {
        match connection.purpose.link() {
            Some(lanes::Link::Lane(number)) => self.lane_ended(*number, None),
            Some(lanes::Link::Publisher(publisher)) => {
                let node = publisher.node;
                self.publisher_ended(node);
            }
            None => self.forget_client(index),
        }
    }

    fn subscribers(&self) -> Option<&Subscribers> {
        Some(&self.subscriptions.listeners)
    }

    fn end_forbidden_waits(&mut self) {
        self.unblock_forbidden();
    }

    fn forget_session(&mut self, connection: &mut Connection) {
        self.end_watching(connection);
        self.end_subscriptions(connection);
    }
}

/// `cluster-enabled` means nothing to a proxy, and must not hide databases from the rules of its users.
fn settings(config: &Config) -> ringfort_server::Settings {
    ringfort_server::Settings { databases: config.process.databases as usize, ..config.of_server() }
}

impl Reconfigure for Proxy {
    fn config(&self) -> Arc<Fact<Config>> {
        Arc::clone(&self.shared.config)
    }

    fn configure(&mut self, config: Arc<Version<Config>>) {
        self.server.configure(settings(&config));
        self.config = config;
    }

    fn reset_statistics(&mut self) {
        self.server.reset_statistics();
        self.stats = Stats::default();
    }
}

impl Proxy {
    /// It may be run twice without harm.
    fn only_reads(spec: &Spec) -> bool {
        spec.flags.has(Flags::READONLY)
    }
}
