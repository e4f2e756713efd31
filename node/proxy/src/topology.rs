//! Topology discovery. Worker 0 queries the nodes every few seconds, and immediately when a command
//! was misrouted. The result is distributed to every worker as a process-wide fact
//! ([`ringfort_server::facts`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use ringfort_resp::Value;
use ringfort_routing::cluster_slots::{self, Address, SlotRange};
use ringfort_routing::ring::{Ring, Server};
use ringfort_server::conditions::until_or_deadline;
use ringfort_server::facts::{self, Version};
use ringfort_server::outgoing::{Target, ask};
use ringfort_server::tasks::{join_all, sleep_ms};
use ringfort_server::{Scheduler, event, warning};
use ringfort_sort::ColdSort;

use super::backends::{BackendTopology, Backends, Primary, Reads};
use super::routing::{NodeNumber, RoutingTable, TopologyView};
use super::{Handle, Proxy};

/// The normal interval between the proxy's refreshes of its backend topology.
const PERIOD_MS: u64 = 5000;

/// The minimum interval between requested refreshes of the proxy's backend topology.
const PAUSE_MS: u64 = 50;

/// How long the proxy waits for a backend node's reply during a topology refresh.
const PATIENCE_MS: u64 = 1000;

/// The number of consecutive failed probes after which a server is ejected from a ring.
const MISSED_MAX: u32 = 2;

/// A worker's state for requesting topology refreshes.
#[derive(Default)]
pub struct RefreshState {
    /// The call ID with which a request wakes the proxy's topology task while it sleeps between two
    /// refreshes. Used only on worker 0.
    call: Option<u64>,
    /// Whether another refresh of the backend topology was requested while the last one was
    /// running.
    is_wanted: bool,
    /// When this proxy worker last requested a topology refresh, in milliseconds on the monotonic
    /// clock.
    asked_ms: u64,
}

impl Proxy {
    /// Asks worker 0 to refresh the topology, at most once per `PAUSE_MS`.
    #[cold]
    pub(super) fn look_again(&mut self) {
        let now_ms = self.server.now().mono_ms();
        if now_ms < self.look.asked_ms + PAUSE_MS {
            return;
        }
        self.look.asked_ms = now_ms;
        self.post(0, |proxy| {
            proxy.look.is_wanted = true;
            if let Some(call) = proxy.look.call.take() {
                proxy.server.calls_mut().finish(call, ());
            }
        });
    }

    /// Rebuilds this proxy worker's routing table from the backend topology `view`, moves
    /// subscriptions accordingly, and makes clients wait for their in-flight commands.
    fn place(&mut self, view: &TopologyView) {
        let shared = Arc::clone(&self.shared);
        self.places = match (view, &shared.backends.kind) {
            (TopologyView::Cluster { ranges, round_trips_us }, _) => {
                let reads = shared.backends.reads;
                RoutingTable::of_cluster(ranges, round_trips_us, reads, |address| {
                    self.node_at(address)
                })
            }
            (TopologyView::Ring(alive), BackendTopology::Ring { options, servers, .. }) => {
                let ring = Ring::new(*options, servers, &|server| alive[server]);
                let numbers = (0..).zip(alive).filter(|(_, alive)| **alive);
                RoutingTable::Ring(ring, numbers.map(|(number, _)| number as NodeNumber).collect())
            }
            (TopologyView::Groups(primaries), _) => return self.place_groups(primaries),
            _ => RoutingTable::Unknown,
        };
        self.follow_topology();
    }

    pub(super) fn follow_topology(&mut self) {
        self.hold_all();
        self.move_subscriptions();
        self.place_feeds();
    }

    pub(super) fn reads_replicas(&self) -> bool {
        self.shared.backends.reads != Reads::Primary && self.places.has_slots()
    }
}

/// Refreshes the proxy's backend topology periodically and on request, and passes changes to all
/// workers. Runs on worker 0 for the life of the process. Calls `began` after the first refresh.
pub async fn watch(worker: Handle, began: impl FnOnce()) {
    let mut began = Some(began);
    let shared = Arc::clone(&worker.borrow().shared);
    let mut watcher = Watcher { turn: 0, missed: Vec::new() };
    loop {
        worker.borrow_mut().look.is_wanted = false;
        let found = watcher.look(&worker, &shared.backends).await;
        let old = shared.view.current();
        if let Some(view) = found.filter(|view| *view != **old) {
            report_new_primaries(&old, &view);
            let change = facts::begin(&shared.view).await;
            let put = |proxy: &mut Proxy, view: Arc<Version<TopologyView>>| proxy.place(&view);
            change.put(&worker, view, put).await;
        }
        if let Some(began) = began.take() {
            // Reachable groups report their slots within milliseconds.
            let deadline_us = ringfort_net::clock::monotonic_us() + PATIENCE_MS * 1000;
            until_or_deadline(&worker, deadline_us, |proxy| !proxy.waits_for_groups()).await;
            began();
        }
        sleep_ms(&worker, PAUSE_MS).await;
        let pause = {
            let mut proxy = worker.borrow_mut();
            let (call, answer) = proxy.server.calls_mut().expect();
            let pause_ms = if proxy.look.is_wanted { 0 } else { PERIOD_MS };
            let until_us = ringfort_net::clock::monotonic_us() + pause_ms * 1000;
            proxy.server.calls_mut().limit(call, until_us);
            proxy.look.call = Some(call);
            answer
        };
        pause.await;
    }
}

struct Watcher {
    /// The round-robin counter for choosing which cluster node to query.
    turn: usize,
    /// The number of consecutive failed probes of each server in a ring.
    missed: Vec<u32>,
}

fn report_new_primaries(old: &TopologyView, new: &TopologyView) {
    let known = primaries(old);
    if known.is_empty() {
        return;
    }
    for address in primaries(new).difference(&known) {
        event!(Backend, Notice, "Sending commands to the new primary {address}");
    }
}

/// A ring's servers are fixed, so it has none.
fn primaries(view: &TopologyView) -> BTreeSet<&Address> {
    match view {
        TopologyView::Cluster { ranges, .. } => ranges.iter().map(|it| &it.primary).collect(),
        TopologyView::Groups(primaries) => primaries.iter().flatten().collect(),
        TopologyView::Unknown | TopologyView::Ring(_) => BTreeSet::new(),
    }
}

impl Watcher {
    /// Queries the proxy's backends for their topology: a cluster's slots, the groups' primaries,
    /// or which ring servers are alive. Returns `None` if no node of a cluster answers.
    async fn look(&mut self, worker: &Handle, backends: &Backends) -> Option<TopologyView> {
        match &backends.kind {
            BackendTopology::Cluster(seeds) => self.query_cluster(worker, backends, seeds).await,
            BackendTopology::Groups { groups, sentinels } => {
                let last = groups.iter().map(|line| line.group.index()).max().unwrap_or(0);
                let mut primaries = vec![None; last + 1];
                for line in groups {
                    primaries[line.group.index()] = match &line.primary {
                        Primary::At(address) => Some(address.clone()),
                        Primary::Named(name) => ask_sentinels(worker, sentinels, name).await,
                    };
                }
                if let TopologyView::Groups(known) = &**worker.borrow().shared.view.current() {
                    // Keep the last known primary if no sentinel answered.
                    for (primary, known) in primaries.iter_mut().zip(known) {
                        *primary = primary.take().or_else(|| known.clone());
                    }
                }
                Some(TopologyView::Groups(primaries))
            }
            BackendTopology::Ring { servers, ejects, .. } => {
                self.missed.resize(servers.len(), 0);
                if *ejects {
                    self.probe_ring(worker, servers).await;
                }
                let alive = self.missed.iter().map(|missed| *missed < MISSED_MAX);
                Some(TopologyView::Ring(alive.collect()))
            }
        }
    }

    /// Pings the ring's servers, and counts the consecutive failures of each.
    async fn probe_ring(&mut self, worker: &Handle, servers: &[Server]) {
        let nodes: Vec<Address> = servers.iter().map(server_address).collect();
        let times = join_all(nodes.iter().map(|node| time(worker, node))).await;
        for ((missed, time), node) in self.missed.iter_mut().zip(times).zip(&nodes) {
            let was_out = *missed >= MISSED_MAX;
            *missed = if time.is_some() { 0 } else { *missed + 1 };
            match (was_out, *missed >= MISSED_MAX) {
                (false, true) => {
                    event!(Backend, Warning, "{node} is not responding; ejecting it from the ring")
                }
                (true, false) => {
                    event!(Backend, Notice, "{node} is responding again; returning it to the ring")
                }
                _ => {}
            }
        }
        if self.missed.iter().any(|missed| (1..MISSED_MAX).contains(missed)) {
            worker.borrow_mut().look.is_wanted = true;
        }
    }

    async fn query_cluster(
        &mut self,
        worker: &Handle,
        backends: &Backends,
        seeds: &[Address],
    ) -> Option<TopologyView> {
        let known = worker.borrow().shared.view.current();
        let mut nodes: Vec<Address> = match &**known {
            TopologyView::Cluster { ranges, .. } => addresses(ranges),
            _ => Vec::new(),
        };
        nodes
            .extend(seeds.iter().filter(|seed| !nodes.contains(seed)).cloned().collect::<Vec<_>>());
        for _ in 0..nodes.len() {
            self.turn += 1;
            let node = &nodes[self.turn % nodes.len()];
            let target = worker.borrow().shared.target(node, 0);
            let reply = ask(worker, &target, [&b"CLUSTER"[..], b"SLOTS"], PATIENCE_MS).await;
            let ranges = match &reply {
                Ok(Value::Error(error)) => {
                    let error = String::from_utf8_lossy(error);
                    warning!("CLUSTER SLOTS failed on {node}: {error}");
                    None
                }
                Ok(reply) => cluster_slots::read(reply, node).filter(|ranges| !ranges.is_empty()),
                Err(_) => None,
            };
            let Some(ranges) = ranges else { continue };
            let mut round_trips_us = Vec::new();
            if backends.reads != Reads::Primary {
                let nodes = addresses(&ranges);
                let times = join_all(nodes.iter().map(|node| time(worker, node))).await;
                let timed = nodes.into_iter().zip(times);
                round_trips_us.extend(timed.filter_map(|(node, time)| Some((node, time?))));
            }
            return Some(TopologyView::Cluster { ranges, round_trips_us });
        }
        None
    }
}

/// Asks the sentinels, in order, for the address of the primary that they monitor as `name`.
async fn ask_sentinels(worker: &Handle, sentinels: &[Address], name: &[u8]) -> Option<Address> {
    for sentinel in sentinels {
        let (user, password) = worker.borrow().shared.backends.sentinel_login.clone();
        let target = Target { user, password, ..worker.borrow().shared.target(sentinel, 0) };
        let words = [&b"SENTINEL"[..], b"GET-MASTER-ADDR-BY-NAME", name];
        if let Ok(reply) = ask(worker, &target, words, PATIENCE_MS).await
            && let [host, port] = reply.members()
        {
            let text = |value: &Value| String::from_utf8(value.bytes()?.to_vec()).ok();
            return Some(Address { host: text(host)?, port: text(port)?.parse().ok()? });
        }
    }
    None
}

pub fn server_address(server: &Server) -> Address {
    Address { host: server.host.clone(), port: server.port }
}

pub fn addresses(ranges: &[SlotRange]) -> Vec<Address> {
    let nodes =
        ranges.iter().flat_map(|range| std::iter::once(&range.primary).chain(&range.replicas));
    let mut nodes: Vec<Address> = nodes.cloned().collect();
    nodes.cold_sort();
    nodes.dedup();
    nodes
}

/// Measures a node's PING round trip in microseconds, rounded down so that small differences do not
/// matter. Returns `None` if it does not answer.
async fn time(worker: &Handle, node: &Address) -> Option<u64> {
    const STEP_US: u64 = 200;
    let target = worker.borrow().shared.target(node, 0);
    let mut took_us = 0;
    // Time the second PING, because the first may have to connect.
    for _ in 0..2 {
        let began_us = ringfort_net::clock::monotonic_us();
        ask(worker, &target, [&b"PING"[..]], PATIENCE_MS).await.ok()?;
        took_us = ringfort_net::clock::monotonic_us() - began_us;
    }
    Some(took_us / STEP_US * STEP_US)
}
