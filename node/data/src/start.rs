//! Starts the data role's workers from a configuration, and waits for them to stop.

use std::cell::RefCell;
use std::os::fd::OwnedFd;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};

use ringfort_config::{Config, LoadedConfig};
use ringfort_control::SlotMap;
use ringfort_links::restart;
use ringfort_links::role::{begin_as_replica, follow_configured_primary, update_restrictions};
use ringfort_links::synchronous::driver;
use ringfort_links::synchronous::service::restrict_at_start;
use ringfort_net::files::FileExecutor;
use ringfort_net::{Mailbox, Sockets};
use ringfort_persistence::{PersistenceError, stored};
use ringfort_process::{fail, random};
use ringfort_resp::log_text;
use ringfort_server::launch::{Start, launch};
use ringfort_server::listeners::{self, CannotListen, Listen, Listeners};
use ringfort_server::{Message, Scheduler, Server, Settings, WorkerId, reactor};

use crate::cluster::{Control, NodeData, WorkerCluster, report_slots_with_keys};
use crate::maxmemory_warnings;
use crate::settings::engine_settings;
use crate::shared::DataShared;
use crate::usage::update_measuring;
use crate::worker::{DataNode, Worker, WorkerHandle};

/// The number of file descriptors reserved per worker.
const FILES_PER_WORKER: u64 = 24;

/// Starts a data node with this configuration, from its listeners to its workers, and runs it until
/// it is shut down. Returns the process's exit code.
pub fn serve(mut loaded: LoadedConfig) -> ExitCode {
    let layout = match ringfort_process::layout::choose(loaded.config.threading.workers as usize) {
        Ok(layout) => layout,
        Err(error) => {
            return fail(format_args!("Can't get the CPU affinity of the process: {error}"));
        }
    };
    let workers = layout.workers;
    if let Err(error) = validate_workers(workers) {
        eprintln!("ringfort: {error}");
        return ExitCode::FAILURE;
    }
    let reserved = ringfort_process::FILES_RESERVED + workers as u64 * FILES_PER_WORKER;
    let Ok(mut process) = ringfort_process::begin(&loaded, reserved) else {
        return ExitCode::FAILURE;
    };
    let threads = workers + usize::from(loaded.config.cluster.cluster_enabled);
    let Ok(server) = ringfort_process::server_state(&loaded.config, threads) else {
        return ExitCode::FAILURE;
    };
    loaded.config.clients.maxclients = process.maxclients;
    if layout.is_crowded {
        loaded.config.threading.io_spin_us = 0;
    }
    let mode = if loaded.config.cluster.cluster_enabled { "cluster" } else { "standalone" };
    ringfort_process::announce_running(mode, &loaded.config, &layout);
    let opened = ringfort_process::open_listeners(&loaded.config, &server.certificates);
    let opened = opened.and_then(|opened| Ok((opened, open_shard_ports(&loaded.config, workers)?)));
    let Ok(((listeners, listening), mut shard_ports)) = opened else { return ExitCode::FAILURE };
    process.write_pid_file(&loaded.config);
    ringfort_process::announce_initialized();
    ringfort_net::Ticks::calibrate();

    let files = match FileExecutor::start("ringfort-files", &server.drivers) {
        Ok(files) => files,
        Err(error) => return fail(format_args!("Can't start the file writer thread: {error}")),
    };
    let member = match ringfort_control::Member::load(&loaded.config, workers, random::bytes()) {
        Ok(member) => member,
        Err(error) => return fail(format_args!("{error}")),
    };
    let shared = DataShared::new(
        server,
        workers,
        loaded.config.clone(),
        random::seeds(),
        &random::hex(),
        process.signals.clone(),
        files,
    );
    let shared = match shared {
        Ok(shared) => Arc::new(shared),
        Err(error) => return fail(format_args!("{error}")),
    };
    set_initial_role(&shared);
    let (loading, loaded_all) = mpsc::channel();
    let mut listeners = Some(listeners);
    let map = member.as_ref().map(ringfort_control::Member::map);
    let starts = (0..workers).map(|worker| {
        let own_port = shard_ports.get_mut(worker).map(std::mem::take).unwrap_or_default();
        // Worker 0 accepts connections and distributes them.
        start(Arc::clone(&shared), listeners.take(), own_port, map.clone(), loading.clone())
    });
    // The cluster's control thread comes after the workers and holds no data.
    let control = member.map(|member| start_control(Arc::clone(&shared), member));
    let starts = starts.chain(control).collect();
    let running = match launch("ringfort", layout.pinned.cpus(), &shared.server, starts) {
        Ok(running) => running,
        Err(error) => return fail(format_args!("{error}")),
    };
    shared.server.keep_while_serving(layout.pinned);
    let wake = running.waker();
    process.signals.on_shutdown(move |_| wake());
    // Clients can already connect and get LOADING errors. If no result arrives, the workers stopped
    // during the load.
    drop(loading);
    let began = loaded_all.recv().unwrap_or(Ok(()));
    if began.is_ok() && !shared.server.shutting_down.load(Relaxed) {
        process.ready(listening);
    }
    let failures = running.join();
    process.stopping();
    let mut code = ExitCode::SUCCESS;
    if let Err(error) = began {
        ringfort_server::warning!("Can't load {error}");
        advise_check(&loaded.config);
        code = fail(format_args!("{}", log_text::LOAD_FAILED));
    }
    for (worker, error) in failures {
        code = fail(format_args!("Worker {worker} stopped: {error}"));
    }
    process.end();
    code
}

const _: () = assert!(
    ringfort_process::layout::DEFAULT_WORKERS_MAX <= ringfort_store::number_set::NUMBERS_MAX
);

/// Fails if `workers` exceeds the supported maximum. Startup and `ringfort check` both call this.
pub fn validate_workers(workers: usize) -> Result<(), String> {
    let max = ringfort_store::number_set::NUMBERS_MAX;
    if workers > max { Err(format!("at most {max} workers")) } else { Ok(()) }
}

/// Returns the entry point of one worker. The worker with `listeners` loads the saved data and
/// sends the result to `loaded`. `own_port` holds the sockets for clients that want this specific
/// worker.
fn start(
    shared: Arc<DataShared>,
    listeners: Option<Listeners>,
    own_port: Vec<OwnedFd>,
    map: Option<Arc<SlotMap>>,
    loaded: mpsc::Sender<Result<(), PersistenceError>>,
) -> Start {
    Box::new(move |mut sockets, mailbox| {
        let is_first = listeners.is_some();
        listeners.unwrap_or_default().accept_in(&mut sockets);
        own_port.into_iter().for_each(|socket| sockets.listen(listeners::OWN_PORT, socket));
        let worker = create_worker(shared, sockets, mailbox, map, is_first.then_some(loaded));
        if is_first {
            let follow = crate::container_limit::follow(Rc::clone(&worker));
            worker.borrow_mut().server_mut().spawn(follow);
        }
        reactor::run(&worker)
    })
}

/// Sets the node's role. Call it before any worker runs.
pub fn set_initial_role(shared: &DataShared) {
    let config = shared.config.current();
    if let Some((host, port)) = &config.replication.replicaof.0 {
        begin_as_replica(&shared.replication, host.to_string(), *port);
    }
    restrict_at_start(&shared.replication);
}

/// Creates a worker on the current thread. With `loaded`, it loads the saved data and sends the
/// result there.
pub fn create_worker(
    shared: Arc<DataShared>,
    sockets: Sockets,
    mailbox: Mailbox<Message>,
    map: Option<Arc<SlotMap>>,
    loaded: Option<mpsc::Sender<Result<(), PersistenceError>>>,
) -> WorkerHandle {
    let config = shared.config.current();
    let (workers, settings) = (shared.engine.workers.len(), config.server_settings());
    let server = Server::new(workers, Arc::clone(&shared.server), settings, sockets, mailbox);
    let (engine, settings) = (Arc::clone(&shared.engine), engine_settings(&config));
    let cluster = map.map(|map| WorkerCluster::new(WorkerId::new(workers), map));
    let node = DataNode {
        stream: ringfort_apply::Stream::new(Arc::clone(&shared.stream)),
        persistence: ringfort_persistence::Persistence::new(Arc::clone(&shared.persistence)),
        replication: ringfort_links::Replication::new(Arc::clone(&shared.replication)),
        migrations: Default::default(),
        throttle: Default::default(),
        shared,
        config,
        cluster,
        usage: Default::default(),
        search: Default::default(),
        library_changes: Default::default(),
        connection_without_tickets: None,
    };
    let mut worker = Worker::new(server, engine, settings, node);
    ringfort_links::barrier::configure(&mut worker);
    update_measuring(&mut worker);
    let worker = Rc::new(RefCell::new(worker));
    if let Some(loaded) = loaded {
        let begun = begin(Rc::clone(&worker), loaded);
        worker.borrow_mut().server_mut().spawn(begun);
    }
    worker
}

fn start_control(shared: Arc<DataShared>, member: ringfort_control::Member) -> Start {
    Box::new(move |sockets, mailbox| {
        reactor::run(&create_control(&shared, sockets, mailbox, member))
    })
}

pub fn create_control(
    shared: &Arc<DataShared>,
    sockets: Sockets,
    mailbox: Mailbox<Message>,
    member: ringfort_control::Member,
) -> Rc<RefCell<Control>> {
    // The control thread is not latency-critical, and spinning would take CPU time from the
    // workers.
    let settings = Settings { spin_us: 0, ..shared.config.current().server_settings() };
    let (workers, data) = (shared.engine.workers.len(), NodeData::new(Arc::clone(shared)));
    let server = Server::new(workers, Arc::clone(&shared.server), settings, sockets, mailbox);
    Rc::new(RefCell::new(Control::new(server, data, member)))
}

/// Worker 0's startup task: loads the saved data, then connects to the configured primary, if any.
async fn begin(worker: WorkerHandle, loaded: mpsc::Sender<Result<(), PersistenceError>>) {
    update_restrictions(&*worker.borrow());
    let result =
        stored::load_at_start(&worker, async |data| restart::begin(&worker, data).await).await;
    if let Ok(data) = result {
        report_slots_with_keys(&worker).await;
        driver::loaded(&worker, data).await;
        follow_configured_primary(&worker).await;
        worker.borrow_mut().enforce_maxmemory();
        maxmemory_warnings::warn_at_startup(&worker).await;
    } else {
        worker.borrow().shared().server.shutting_down.store(true, Relaxed);
        worker.borrow_mut().post_all(|worker| worker.server_mut().stop());
    }
    // The receiver is gone if the node is shutting down.
    let _ = loaded.send(result.map(drop));
}

/// Logs a hint to run `ringfort check` after a failed load.
fn advise_check(config: &Config) {
    let persistence = &config.persistence;
    // If there is no AOF, the RDB file was loaded, regardless of `appendonly`.
    let names = persistence.appendonly.then_some(&persistence.appenddirname).into_iter();
    let mut paths = names
        .chain([&persistence.dbfilename])
        .map(|name| persistence.dir.as_path().join(name.as_path()));
    if let Some(path) = paths.find(|path| path.exists()) {
        ringfort_server::warning!(
            "Run 'ringfort check {}' to inspect it and see how to repair it",
            path.display()
        );
    }
}

/// Opens the listening sockets of each worker's own port (`cluster-shard-ports`), and returns them
/// by worker. The result is empty if workers have no ports of their own.
fn open_shard_ports(config: &Config, workers: usize) -> Result<Vec<Vec<OwnedFd>>, CannotListen> {
    let ports = ringfort_control::shard_ports(config, config.network.port, workers);
    let ports = ports.filter(|_| config.cluster.cluster_enabled);
    let ports = ports.map_or(0..0, |ports| ports.first()..ports.first() + ports.workers());
    let open = |port: u16| {
        let wanted = Listen { port, ..config.network.listen() };
        listeners::open(&wanted).inspect_err(|_| ringfort_process::failed_listening(port, "tcp"))
    };
    ports.map(open).collect()
}
