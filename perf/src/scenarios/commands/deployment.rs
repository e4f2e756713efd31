//! The server configurations that workloads run on, such as cluster mode or a primary with a
//! replica. A [`DeployedServer`] owns its processes, and dropping it stops them.

use std::time::Instant;

use crate::client::info_field;
use crate::compare::Setup;
use crate::error::Failure;
use crate::replication::{replicate, wait_for_link, wait_until_caught_up};
use crate::scenarios::cluster::assign_all_slots;
use crate::scenarios::ranked::Contender;
use crate::server::{Program, Server, free_port};

const FULL_CACHE_OPTIONS: &[&str] = &["--maxmemory", "16mb", "--maxmemory-policy", "allkeys-lru"];
/// Rewrites are off, because the CPU time of a peer's child process would not be counted.
const AOF_OPTIONS: &[&str] =
    &["--appendonly", "yes", "--appendfsync", "everysec", "--auto-aof-rewrite-percentage", "0"];
/// The default output buffer limit could disconnect a replica that falls behind.
const PRIMARY_OPTIONS: &[&str] =
    &["--repl-diskless-sync-delay", "0", "--client-output-buffer-limit", "replica 0 0 0"];

/// How the server under a workload is configured.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Deployment {
    /// The default settings, without persistence.
    Standalone,
    /// A cluster of one node that owns all slots.
    Cluster,
    /// A memory limit of 16 MB with LRU eviction.
    FullCache,
    /// An append-only file (AOF) that is synced every second.
    Aof,
    /// A primary with one replica, which runs on the load generator's CPU.
    Replicated,
}

/// A running server with the configuration of a [`Deployment`].
pub struct DeployedServer {
    deployment: Deployment,
    /// Declared before `server` so that it stops first. A primary's shutdown waits for replicas.
    replica: Option<Server>,
    server: Server,
}

impl Deployment {
    /// Starts the contender's server, and returns once it can serve a workload.
    pub fn start(self, setup: &Setup, contender: &Contender) -> Result<DeployedServer, Failure> {
        let start = |options: &[&str]| contender.start(setup, options);
        let server = match self {
            Deployment::Standalone => start(&[])?,
            Deployment::Cluster => {
                let bus_port = free_port()?.to_string();
                let node = start(&["--cluster-enabled", "yes", "--cluster-port", &bus_port])?;
                assign_all_slots(node)?
            }
            Deployment::FullCache => start(FULL_CACHE_OPTIONS)?,
            Deployment::Aof => start(AOF_OPTIONS)?,
            Deployment::Replicated => start(PRIMARY_OPTIONS)?,
        };
        let mut replica = None;
        if self == Deployment::Replicated {
            replica = Some(start_replica(setup, contender.program, &server)?);
        }
        Ok(DeployedServer { deployment: self, replica, server })
    }
}

impl DeployedServer {
    /// Wraps a server that a test has started with the default settings.
    #[cfg(test)]
    pub fn standalone(server: Server) -> DeployedServer {
        DeployedServer { deployment: Deployment::Standalone, replica: None, server }
    }

    /// The configuration that the server was started with.
    pub fn deployment(&self) -> Deployment {
        self.deployment
    }

    /// The server that receives the load, and whose CPU time is measured.
    pub fn server(&self) -> &Server {
        &self.server
    }

    /// Waits until the replica, if there is one, has applied all writes. The primary's CPU time
    /// then includes sending them.
    pub fn wait_for_replica(&self) -> Result<(), Failure> {
        match &self.replica {
            Some(replica) => wait_until_caught_up(&self.server, replica, Instant::now()),
            None => Ok(()),
        }
    }

    /// Fails if a full cache has evicted no key since its statistics were reset.
    pub fn check_evictions(&self) -> Result<(), Failure> {
        if self.deployment != Deployment::FullCache {
            return Ok(());
        }
        let info = self.server.client()?.info("stats")?;
        match info_field(&info, "evicted_keys") {
            None | Some("0") => Err(Failure::Setup("the full cache evicted no key".into())),
            Some(_) => Ok(()),
        }
    }
}

fn start_replica(setup: &Setup, program: &Program, primary: &Server) -> Result<Server, Failure> {
    // A replica that spins would take CPU time from the load generator.
    let options: &[&str] = if program.is_ringfort { &["--io-spin-us", "0"] } else { &[] };
    let replica = setup.start_on(program, &[setup.load_cpu], 1, options)?;
    replicate(&replica, primary)?;
    wait_for_link(&replica, Instant::now())?;
    Ok(replica)
}
