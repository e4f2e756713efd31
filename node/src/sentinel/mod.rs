//! The sentinel role: carries out what the state machine of a sentinel decides ([`ringfort_cluster::sentinel`]).
//!
//! One core does all of it: the commands of its clients are few and short. Looking up names, opening connections and running
//! scripts are tasks, so nothing else waits for them. Absent: the rules.

mod actions;
mod commands;
mod info;
mod links;
mod start;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use ringfort_cluster::sentinel::{Action, ConnectionId, Machine};
use ringfort_core::clients::pubsub::Subscribers;
use ringfort_core::clients::session::Session;
use ringfort_core::command_table::{self, Audience, Command, Spec};
use ringfort_core::resp::{Batch, Value};
use ringfort_core::tracking::Tracking;
use ringfort_server::facts::{Fact, Version};
use ringfort_server::http::{Description, Visitor};
use ringfort_server::tasks::Tasks;
use ringfort_server::{Connection, Flow, Role, Server};

use crate::config::Config;
use crate::reconfigure::Reconfigure;
use crate::startup::Signals;
use links::ReplyStream;

pub use start::{check_file, machine, serve};

/// The configuration file, of which one version is written at a time.
#[derive(Default)]
struct Saving {
    is_under_way: bool,
    /// Versions that the machine wanted, and those that were written or could not be.
    wanted: u64,
    ended: u64,
    has_failed: bool,
    /// Calls that wait for a version: its number, and theirs.
    waiters: Vec<(u64, u64)>,
}

struct Sentinel {
    server: Server<Sentinel>,
    machine: Machine,
    config: Config,
    /// For ACL, which changes the users in it.
    shared_config: Arc<Fact<Config>>,
    signals: Signals,
    /// What the machine wants, from the first that has not been done, each with the version of the file that it stands behind.
    actions: VecDeque<(u64, Action)>,
    saving: Saving,
    /// By the machine's names for them; `None`: it is being made.
    connections: BTreeMap<ConnectionId, Option<u32>>,
    /// What has come in this round.
    received: Vec<(ConnectionId, Value)>,
    /// Clients that listen to events.
    subscribers: Subscribers,
    /// There are no keys to track, but some clients ask for it on every connection.
    tracking: Tracking,
}

impl Sentinel {
    fn now_ms(&self) -> u64 {
        self.server.now.mono_ms()
    }

    /// Passes on to the state machine what has arrived, and carries out its actions.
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
        self.server.configure(config.of_server());
    }

    fn reset_statistics(&mut self) {
        self.server.reset_statistics();
    }
}

impl Role for Sentinel {
    type Prepared = Option<&'static Spec>;
    type Replica = ();
    type Link = ReplyStream;

    const AUDIENCE: Audience = Audience::OfSentinel;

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
        let resolve = |at| command_table::resolve_for(Self::AUDIENCE, &batch.args(at, buffer)).ok();
        prepared.extend((0..batch.len()).map(resolve));
    }

    fn spec_of(prepared: &Option<&'static Spec>) -> Option<&'static Spec> {
        *prepared
    }

    fn route(
        &mut self,
        index: u32,
        connection: &mut Connection<Self>,
        command: &Command,
        _: &Option<&'static Spec>,
    ) -> Flow {
        self.run(index, connection, command)
    }

    fn mode(&self) -> (&'static str, Option<&'static str>) {
        ("sentinel", None)
    }

    async fn describe(visitor: &Visitor<Self>) -> Description {
        Description { info: info::for_visitor(visitor).await, cluster_nodes: None }
    }

    fn work(&mut self, _drained: bool) {
        self.advance();
    }

    fn work_by_the_clock(&mut self) {
        if self.signals.take().is_some() {
            self.stop();
        }
    }

    fn sleep(&mut self, until_us: u64, tasks: &Tasks) -> io::Result<()> {
        let next_us = self.machine.next_timeout_ms().saturating_mul(1000);
        self.server.sleep(until_us.min(next_us), tasks, || false)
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

    fn forget_connection(&mut self, _index: u32, connection: &mut Connection<Self>) {
        if let Some(way) = connection.purpose.link() {
            self.connection_ended(way.id());
        }
    }

    fn subscribers(&self) -> Option<&Subscribers> {
        Some(&self.subscribers)
    }

    fn tracking(&mut self) -> Option<&mut Tracking> {
        Some(&mut self.tracking)
    }

    fn forget_session(&mut self, connection: &mut Connection<Self>) {
        let session = &mut connection.session;
        (session.subscriptions, session.patterns, session.subscription_bytes) = (0, 0, 0);
        self.subscribers.forget(connection.subscriber());
    }
}
