//! The state of the data role that all workers share. Everything else is exchanged by message.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex};

use ringfort_config::Config;
use ringfort_net::files::FileExecutor;
use ringfort_process::Signals;
use ringfort_server::facts::Fact;

use crate::history::History;
use crate::persistence::Persistence;
use crate::replication::Replication;
use crate::replication::synchronous::Synchronous;
use crate::shutdown::Shutdown;
use crate::usage::hot_keys::HotKeySession;

pub struct Shared {
    pub server: Arc<ringfort_server::Shared>,
    pub engine: Arc<ringfort_engine::Shared>,
    pub config: Arc<Fact<Config>>,
    /// The state of a requested shutdown.
    pub shutdown: Mutex<Shutdown>,
    /// Reports the OS signals that request a shutdown: SIGTERM and SIGINT.
    pub signals: Signals,
    /// The background executor that writes files, such as RDB snapshots, for the workers.
    pub files: FileExecutor,
    pub history: History,
    pub replication: Replication,
    pub synchronous: Synchronous,
    pub persistence: Persistence,
    /// The current or last HOTKEYS session.
    pub hot_keys: Mutex<Option<Arc<HotKeySession>>>,
}

impl Shared {
    /// Fails, with a message for the log, if the state of synchronous replication cannot be loaded.
    pub fn new(
        server: Arc<ringfort_server::Shared>,
        workers: usize,
        config: Config,
        hash_seeds: [u64; 4],
        replid: &str,
        signals: Signals,
        files: FileExecutor,
    ) -> Result<Self, String> {
        // Member IDs are public, so they must not reveal a seed of the key hasher.
        let seed = BuildHasherDefault::<DefaultHasher>::default().hash_one(hash_seeds);
        let synchronous = Synchronous::open(&config, workers, seed)?;
        let engine = ringfort_engine::Shared::new(
            Arc::clone(&server),
            workers,
            config.databases(),
            hash_seeds,
        );
        Ok(Shared {
            synchronous,
            history: History::new(replid, &engine),
            replication: Replication::new(workers),
            persistence: Persistence::new(&engine.restrictions, server.started_ms / 1000),
            server,
            engine: Arc::new(engine),
            config: Arc::new(Fact::new(config)),
            shutdown: Mutex::default(),
            hot_keys: Mutex::default(),
            signals,
            files,
        })
    }
}
