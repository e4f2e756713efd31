//! Starts a proxy from its configuration, and waits for it to shut down.

use std::cell::RefCell;
use std::collections::HashSet;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::{Arc, mpsc};

use ringfort_config::{ConfigError, LoadedConfig};
use ringfort_core::tracking::Tracking;
use ringfort_process::{fail, layout, random};
use ringfort_server::facts::Fact;
use ringfort_server::launch::{Start, launch};
use ringfort_server::listeners::Listeners;
use ringfort_server::{Server, reactor};

use super::backends::{self, BackendTopology};
use super::groups::{Groups, Moves};
use super::routing::{RoutingTable, TopologyView};
use super::{Proxy, ProxyShared, Stats, answer, own_upstreams, subscriptions, topology};

/// The number of file descriptors that a proxy reserves for the backend connections that its
/// configuration does not predict: to discovered nodes, for other databases, and for single clients.
const FILES_FOR_NODES: u64 = 4096;

/// The number of file descriptors reserved for a worker's driver, mailbox and pinned CPU.
const FILES_PER_WORKER: usize = 4;

/// Runs the proxy until it is shut down.
pub fn serve(mut loaded: LoadedConfig) -> ExitCode {
    let backends = match backends::read(&loaded.own_lines) {
        Ok(backends) => backends,
        Err(bad) => {
            match bad.at {
                Some(at) => {
                    let place = loaded.own_lines[at].place.clone();
                    eprint!("{}", ConfigError::Line { place, reason: bad.reason.into() });
                }
                None => eprintln!("ringfort: {}", bad.reason),
            }
            return ExitCode::FAILURE;
        }
    };
    let layout = match layout::choose(loaded.config.threading.workers as usize) {
        Ok(layout) => layout,
        Err(error) => return fail(format_args!("Can't get the CPU affinity: {error}")),
    };
    let workers = layout.workers;
    let reserved = reserved_files(&backends, workers);
    let Ok(mut process) = ringfort_process::begin(&loaded, reserved) else {
        return ExitCode::FAILURE;
    };
    let Ok(server) = ringfort_process::server_state(&loaded.config, workers) else {
        return ExitCode::FAILURE;
    };
    let config = &mut loaded.config;
    config.clients.maxclients = process.maxclients;
    if layout.is_crowded {
        config.threading.io_spin_us = 0;
    }
    ringfort_process::announce_running("proxy", config, &layout);
    let Ok((listeners, listening)) = ringfort_process::open_listeners(config, &server.certificates)
    else {
        return ExitCode::FAILURE;
    };
    process.write_pid_file(config);
    ringfort_net::Ticks::calibrate();
    let groups = match &backends.kind {
        BackendTopology::Groups { groups, .. } => {
            let now_ms = ringfort_net::clock::monotonic_us() / 1000;
            Some(Groups::new(groups, random::hex(), workers, now_ms))
        }
        BackendTopology::Cluster(_) | BackendTopology::Ring { .. } => None,
    };
    let shared = Arc::new(ProxyShared {
        search: super::search::Search::default(),
        connection_name: groups.as_ref().map(Groups::connection_name),
        backends,
        config: Arc::new(Fact::new(config.clone())),
        view: Arc::new(Fact::new(TopologyView::Unknown)),
        signals: process.signals.clone(),
        scripts: Default::default(),
        audience: Default::default(),
        unblockings: Default::default(),
        recent_warnings: Default::default(),
        fetched: Default::default(),
        tracking: Arc::default(),
        hasher: ringfort_store::Hasher::new(random::seeds()),
    });
    let (looked, began) = mpsc::channel();
    // Worker 0 accepts connections and distributes them.
    let mut first = Some((listeners, groups));
    let starts = (0..workers)
        .map(|_| start(Arc::clone(&server), Arc::clone(&shared), first.take(), looked.clone()));
    let running = match launch("ringfort", layout.pinned.cpus(), &server, starts.collect()) {
        Ok(running) => running,
        Err(error) => return fail(format_args!("{error}")),
    };
    server.keep_while_serving(layout.pinned);
    let wake = running.waker();
    process.signals.on_shutdown(move |_| wake());
    drop(looked);
    // Wait for the first topology refresh. Clients that connect earlier are served slightly later.
    let _ = began.recv();
    if **shared.view.current() == TopologyView::Unknown {
        ringfort_server::warning!("None of the nodes behind this proxy has answered yet");
    }
    process.ready(listening);
    let failures = running.join();
    process.stopping();
    let mut code = ExitCode::SUCCESS;
    for (worker, error) in failures {
        code = fail(format_args!("Worker {worker} stopped: {error}"));
    }
    process.end();
    code
}

/// Returns the entry point of one proxy worker. `first` is set only for the first worker, which
/// gets the listeners and any resharding state. It also discovers the topology, and signals
/// `looked` after its first attempt.
fn start(
    server: Arc<ringfort_server::ServerShared>,
    shared: Arc<ProxyShared>,
    first: Option<(Listeners, Option<Groups>)>,
    looked: mpsc::Sender<()>,
) -> Start {
    Box::new(move |mut sockets, mailbox| {
        let is_first = first.is_some();
        let (listeners, groups) = first.unwrap_or_default();
        listeners.accept_in(&mut sockets);
        let config = shared.config.current();
        let workers = server.workers.len();
        let server = Server::new(workers, server, super::settings(&config), sockets, mailbox);
        let mut tracking = Tracking::new(Arc::clone(&shared.tracking), server.id());
        tracking.set_limit(config.clients.tracking_table_max_keys as usize);
        let mut proxy = Proxy {
            across: Default::default(),
            tracking,
            feeds: Default::default(),
            delayed: Default::default(),
            server,
            config,
            places: RoutingTable::Unknown,
            nodes: Vec::new(),
            upstreams: Vec::new(),
            listed: Vec::new(),
            faulty: Vec::new(),
            lost: Vec::new(),
            gathers: answer::Gathers::default(),
            again: Vec::new(),
            held: HashSet::new(),
            own_upstreams: own_upstreams::OwnUpstreams::default(),
            subscriptions: subscriptions::Subscriptions::default(),
            look: topology::RefreshState::default(),
            groups,
            moves: Moves::default(),
            stats: Stats::default(),
            shared,
        };
        if let BackendTopology::Ring { servers, .. } = &proxy.shared.clone().backends.kind {
            // Add the servers in order, so that their node numbers equal their ring indexes.
            for server in servers {
                proxy.add_node(topology::server_address(server));
            }
        }
        let proxy = Rc::new(RefCell::new(proxy));
        if is_first {
            let watch = topology::watch(Rc::clone(&proxy), move || {
                // The main thread is waiting for this, unless the process is exiting.
                let _ = looked.send(());
            });
            proxy.borrow_mut().server.spawn(watch);
            let events = super::event_setting::watch(Rc::clone(&proxy));
            proxy.borrow_mut().server.spawn(events);
        } else {
            drop(looked);
        }
        reactor::run(&proxy)
    })
}

/// Returns the number of file descriptors that the proxy needs in addition to its clients.
fn reserved_files(backends: &backends::Backends, workers: usize) -> u64 {
    let nodes = match &backends.kind {
        BackendTopology::Cluster(seeds) => seeds.len(),
        BackendTopology::Ring { servers, .. } => servers.len(),
        BackendTopology::Groups { groups, .. } => groups.len(),
    };
    // Pub/Sub has a connection of its own to each node.
    let per_worker = FILES_PER_WORKER + nodes * (backends.connections + 1);
    ringfort_process::FILES_RESERVED + FILES_FOR_NODES + (workers * per_worker) as u64
}
