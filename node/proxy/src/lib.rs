//! The proxy role: many Redis nodes behind one address, for clients without cluster support.
//!
//! - Connection pooling: each worker sends the commands of all its clients over a few connections
//!   to each node, called *upstreams* (`upstream`).
//! - Routing: worker 0 discovers the topology and passes it to the other workers (`topology`).
//!
//! A proxy stores no data and does not replicate, so any number of proxies can serve the same
//! nodes. The logic that needs no sockets is in the crate `ringfort-proxy`.

mod across;
mod all_keys;
mod answer;
mod audience;
mod backends;
mod blocked;
mod commands;
mod config;
mod connect;
mod event_setting;
mod forward;
mod group_commands;
mod groups;
mod info;
mod linked_keys;
mod own_upstreams;
mod queries;
mod reply_order;
mod retry;
mod routing;
mod scan;
mod scatter_gather;
mod scripts;
mod search;
mod source_reads;
mod start;
mod stop;
mod stream_start;
mod subscriptions;
mod topology;
mod tracking;
mod transactions;
mod undeclared_keys;
mod upstream;
mod upstreams;
mod wait;
mod warnings;

use std::collections::HashSet;
use std::io;
use std::sync::{Arc, Mutex};

use backends::Backends;
pub use backends::{BackendTopology as BackendKind, read as read_backends};
use reply_order::{DelayedOutput, ReplyOrder};
use ringfort_commands::table::{self, Command, Flags, ProcessRole, Spec};
use ringfort_config::Config;
use ringfort_core::account::Account;
use ringfort_core::clients::pubsub::Subscribers;
use ringfort_core::tracking::{SharedTracking, Tracking};
use ringfort_process::Signals;
use ringfort_process::reconfigure::Reconfigure;
use ringfort_resp::Batch;
use ringfort_server::facts::{Fact, Version};
use ringfort_server::http::{Description, Observer};
use ringfort_server::session::Session;
use ringfort_server::tasks::Tasks;
use ringfort_server::{ConnectionId, Flow, PeerHandler, Peers, Server, Service, ServiceEvent};
use ringfort_store::Hasher;
use routing::{RoutingTable, TopologyView};
pub use start::serve;
use upstream::Upstream;

type Connection = ringfort_server::Connection<Proxy>;
type Client = ringfort_server::Client<Proxy>;
type Handle = ringfort_server::Handle<Proxy>;

/// The state that all workers of the proxy share.
struct ProxyShared {
    backends: Backends,
    config: Arc<Fact<Config>>,
    view: Arc<Fact<TopologyView>>,
    signals: Signals,
    /// The CLIENT SETNAME name of this proxy's backend connections, by which slot moves recognize
    /// them. `None` unless the backends are groups with movable slots.
    connection_name: Option<String>,
    scripts: Mutex<scripts::Scripts>,
    audience: Mutex<audience::Audience>,
    unblockings: Mutex<Vec<Arc<own_upstreams::Unblocking>>>,
    recent_warnings: Mutex<warnings::RecentWarnings>,
    /// The values that have been fetched for commands that the proxy computes.
    fetched: Account,
    tracking: Arc<SharedTracking>,
    hasher: Hasher,
    search: search::Search,
}

struct Proxy {
    server: Server<Proxy>,
    delayed: DelayedOutput,
    shared: Arc<ProxyShared>,
    config: Arc<Version<Config>>,
    places: RoutingTable,
    /// All backend nodes that this proxy worker has ever known, indexed by node number.
    nodes: Vec<upstreams::Node>,
    /// This proxy worker's backend connections (upstreams), by number. An entry is `None` while its
    /// replies are being processed.
    upstreams: Vec<Option<Box<Upstream>>>,
    /// The numbers of the proxy's backend connections (upstreams) that have queued commands to
    /// flush.
    listed: Vec<usize>,
    /// The connection index and generation of each of the proxy's backend connections that must be
    /// closed, because it failed or is no longer used.
    faulty: Vec<(ConnectionId, u32)>,
    lost: Vec<upstreams::UnsentCommand>,
    /// The multi-key commands that the proxy has split across backends and that are waiting for
    /// replies.
    gathers: answer::Gathers,
    /// The client commands that the proxy is waiting to resend to a backend.
    again: Vec<retry::PendingRetry>,
    /// The connection indexes of clients with a command that may be retried. Their next command
    /// waits until all earlier ones are answered, so that it cannot overtake them.
    held: HashSet<ConnectionId>,
    own_upstreams: own_upstreams::OwnUpstreams,
    subscriptions: subscriptions::Subscriptions,
    across: across::Across,
    tracking: Tracking,
    feeds: tracking::Feeds,
    look: topology::RefreshState,
    /// The proxy's state machine for backend groups and slot moves. Set only on worker 0, and only
    /// if the backends are groups.
    groups: Option<groups::Groups>,
    moves: groups::Moves,
    stats: Stats,
}

#[derive(Clone, Copy, Debug, Default)]
struct Stats {
    /// The number of client commands that this proxy worker has forwarded to backend nodes, not
    /// counting retries.
    forwarded: u64,
    sent_again: u64,
    failed: u64,
}

impl Proxy {
    fn work(&mut self) {
        self.close_faulty();
        if self.shared.connection_name.is_some() {
            self.tick_groups();
        }
        for lost in std::mem::take(&mut self.lost) {
            self.lose(lost.kind, lost.command, lost.waiting, false, &lost.reason);
        }
        if !self.again.is_empty() {
            self.send_due_retries();
        }
    }

    fn run_periodic_work(&mut self) {
        if self.server.id() == 0 && self.shared.signals.take().is_some() {
            self.stop();
        }
        if self.server.id() == 0 {
            Arc::clone(&self.shared).search.queries.drop_obsolete_cursors(self, |_| true);
        }
        self.time_out_silent_nodes();
        self.check_blocked();
        self.check_feeds();
        self.close_unused_upstreams();
    }

    fn forget_connection(&mut self, index: ConnectionId, connection: &mut Connection) {
        match connection.kind().link() {
            Some(upstreams::Link::Upstream(number)) => self.upstream_ended(*number, None),
            Some(upstreams::Link::Publisher(publisher)) => self.publisher_ended(publisher.node),
            Some(upstreams::Link::Feed(feed)) => self.feed_ended(index, feed),
            None => self.forget_client(index),
        }
    }
}

impl Service for Proxy {
    type Prepared = Option<&'static Spec>;
    type PeerHandler = Self;

    const AUDIENCE: ProcessRole = ProcessRole::OfProxy;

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
            // Try the ordinary command table first, because it is faster and has nearly all
            // commands.
            table::resolve(&args).or_else(|_| table::resolve_for(Self::AUDIENCE, &args)).ok()
        };
        prepared.extend((0..batch.len()).map(resolve));
    }

    #[inline]
    fn route(
        &mut self,
        _: ConnectionId,
        connection: &mut Connection,
        command: &Command,
        _: &Option<&'static Spec>,
    ) -> Flow {
        self.run(connection, command)
    }

    fn queue(&mut self, connection: &mut Connection, command: &Command) -> Flow {
        self.queue_command(connection, command)
    }

    async fn describe(observer: &impl Observer<Self>) -> Description {
        Description {
            info: info::for_http_client(observer.client()).await,
            ..Description::default()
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
        let delayed_us = self.delayed.next_due_us(&mut self.server).unwrap_or(u64::MAX);
        self.server.sleep(until_us.min(delayed_us), tasks, || false)
    }

    #[inline]
    fn tracking(&mut self) -> Option<&mut Tracking> {
        Some(&mut self.tracking)
    }

    fn subscribers(&self) -> Option<&Subscribers> {
        Some(&self.subscriptions.listeners)
    }

    #[inline(always)]
    fn handle(&mut self, event: ServiceEvent<Self>) {
        match event {
            ServiceEvent::PeriodicWork => self.run_periodic_work(),
            ServiceEvent::Work => self.work(),
            ServiceEvent::BeforeFlush => {
                if !self.listed.is_empty() {
                    self.flush_upstreams();
                }
                self.delayed.release_due(&mut self.server);
            }
            ServiceEvent::UsersChanged => self.unblock_forbidden(),
            ServiceEvent::TransactionDiscarded(connection) => self.end_watching(connection),
            ServiceEvent::ConnectionClosed(index, connection) => {
                self.forget_connection(index, connection)
            }
            ServiceEvent::SessionEnded(connection) => {
                self.end_watching(connection);
                self.end_subscriptions(connection);
            }
            _ => {}
        }
    }
}

impl Peers for Proxy {
    type Replica = ();
    type Link = upstreams::Link;
    type PendingReplies = ReplyOrder;
}

impl PeerHandler<Self> for Proxy {
    fn link_received(proxy: &mut Self, _: ConnectionId, connection: &mut Connection, data: &[u8]) {
        match connection.kind().link() {
            Some(upstreams::Link::Upstream(number)) => proxy.upstream_received(*number, data),
            Some(upstreams::Link::Publisher(_)) => proxy.publisher_received(connection, data),
            Some(upstreams::Link::Feed(_)) => proxy.feed_received(connection, data),
            None => {}
        }
    }

    fn delays_output(proxy: &mut Self, index: ConnectionId, connection: &mut Connection) -> bool {
        proxy.server.workers() > 1
            && proxy.delayed.delays(index, connection, proxy.server.now().mono_us)
    }
}

/// Returns the server settings for a proxy. They ignore `cluster-enabled`, which must not hide
/// databases from ACL rules here.
fn settings(config: &Config) -> ringfort_server::Settings {
    ringfort_server::Settings {
        databases: config.process.databases as usize,
        ..config.server_settings()
    }
}

impl Reconfigure for Proxy {
    fn config(&self) -> Arc<Fact<Config>> {
        Arc::clone(&self.shared.config)
    }

    fn configure(&mut self, config: Arc<Version<Config>>) {
        self.server.configure(settings(&config));
        self.tracking.set_limit(config.clients.tracking_table_max_keys as usize);
        self.config = config;
    }

    fn reset_statistics(&mut self) {
        self.server.reset_statistics();
        self.stats = Stats::default();
    }
}

impl Proxy {
    /// Whether the command is read-only, and so safe to run twice.
    fn only_reads(spec: &Spec) -> bool {
        spec.flags.contains(Flags::READONLY)
    }
}
