//! The state of the data role that all workers share. Everything else is exchanged by message.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex};

use ringfort_apply::SharedStream;
use ringfort_apply::history::History;
use ringfort_config::Config;
use ringfort_net::files::FileExecutor;
use ringfort_process::Signals;
use ringfort_queries::Queries;
use ringfort_server::facts::Fact;

use crate::routing::Announcements;
use crate::shutdown::Shutdown;
use crate::usage::hot_keys::HotKeySession;

pub struct DataShared {
    pub server: Arc<ringfort_server::ServerShared>,
    pub engine: Arc<ringfort_engine::EngineShared>,
    pub config: Arc<Fact<Config>>,
    /// The state of a requested shutdown.
    pub shutdown: Mutex<Shutdown>,
    /// Reports the OS signals that request a shutdown: SIGTERM and SIGINT.
    pub signals: Signals,
    pub history: Arc<History>,
    pub stream: Arc<SharedStream>,
    pub persistence: Arc<ringfort_persistence::PersistenceShared>,
    pub replication: Arc<ringfort_links::LinksShared>,
    /// The current or last HOTKEYS session.
    pub hot_keys: Mutex<Option<Arc<HotKeySession>>>,
    pub queries: Queries,
    pub announcements: Announcements,
}

impl DataShared {
    /// Fails, with a message for the log, if the tier cannot be created, or the state of synchronous
    /// replication cannot be loaded.
    pub fn new(
        server: Arc<ringfort_server::ServerShared>,
        workers: usize,
        config: Config,
        hash_seeds: [u64; 4],
        replid: &str,
        signals: Signals,
        files: FileExecutor,
    ) -> Result<Self, String> {
        // Member IDs are public, so they must not reveal a seed of the key hasher.
        let seed = BuildHasherDefault::<DefaultHasher>::default().hash_one(hash_seeds);
        let engine = ringfort_engine::EngineShared::new(
            Arc::clone(&server),
            workers,
            config.databases(),
            hash_seeds,
            crate::tier::create(&config)?,
        );
        let (history, config) =
            (Arc::new(History::new(replid, &engine)), Arc::new(Fact::new(config)));
        let now_s = server.started_ms / 1000;
        let persistence = Arc::new(ringfort_persistence::PersistenceShared::new(
            history.clone(),
            config.clone(),
            files,
            now_s,
        ));
        let replication = ringfort_links::LinksShared::open(
            history.clone(),
            config.clone(),
            persistence.clone(),
            workers,
            seed,
        )?;
        Ok(DataShared {
            history,
            stream: Arc::default(),
            persistence,
            replication: Arc::new(replication),
            server,
            engine: Arc::new(engine),
            config,
            shutdown: Mutex::default(),
            hot_keys: Mutex::default(),
            queries: Queries::default(),
            signals,
            announcements: Announcements::default(),
        })
    }
}
