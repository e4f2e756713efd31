//! `ringfort pod`: the decisions that a server needs from its supervisor when it starts and stops.
//!
//! The Helm chart runs it next to each node and sentinel. It knows only host names, which outlive
//! a pod's address and volume, and asks the other servers for everything else. Each decision is a
//! function of their answers, without I/O: see [`succession`] and [`replacement`].

mod cluster;
mod data_time;
mod guess;
mod readiness;
mod replacement;
mod replicated;
mod sentinels;
mod succession;

use std::ffi::OsStr;
use std::net::ToSocketAddrs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use ringfort_client::{Access, AccessOptions, Address, Endpoint};

use crate::arguments::ConnectionArguments;
use crate::error::{Error, Result};
use crate::progress::{note, report};
use crate::server::Server;

/// A server that takes longer to answer counts as down, until it is asked again.
const TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_secs(1);

/// Decide when a node or sentinel of the Helm chart starts, is ready, and can stop
#[derive(Args)]
#[command(arg_required_else_help = true)]
pub struct PodArguments {
    /// This pod's server, as HOST:PORT with the name that the others know it by
    #[arg(value_parser = parse_address)]
    name: Address,
    /// All nodes of this shard
    #[arg(long, value_name = "NODE,…", value_delimiter = ',', value_parser = parse_address)]
    members: Vec<Address>,
    /// The sentinels that watch the shard under the name 'main'
    #[arg(long, value_name = "NODE,…", value_delimiter = ',', value_parser = parse_address)]
    sentinels: Vec<Address>,
    /// In a cluster, nodes of several shards
    #[arg(long, value_name = "NODE,…", value_delimiter = ',', value_parser = parse_address, conflicts_with = "sentinels")]
    seeds: Vec<Address>,
    /// The node's directory, if that keeps an AOF across restarts
    #[arg(long, value_name = "DIRECTORY")]
    volume: Option<PathBuf>,
    /// The shard replicates synchronously
    #[arg(long)]
    synchronous: bool,
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Subcommand)]
enum Action {
    /// Wait until the server may start under sentinels, and print the primary's host, port and epoch.
    /// A second line has a directive for a sentinel that can only guess those, or for a synchronous
    /// primary that has lost its files
    Start,
    /// Run next to a server that has started, until it is a full member of its shard
    Join,
    /// Fail unless the next pod may be stopped
    Ready,
    /// Wait until the server can stop, and have a replica take over from a primary
    Stop {
        /// Give up if this name no longer resolves, because then no successor will come
        #[arg(long, value_name = "HOST")]
        service: Option<String>,
    },
}

/// One server, and the others that it works with.
struct Pod<'a> {
    arguments: &'a PodArguments,
    access: Access,
    /// The reason for the current wait.
    logged: String,
}

fn parse_address(text: &str) -> Result<Address, String> {
    Ok(Endpoint::parse(OsStr::new(text), &AccessOptions::default())?.address)
}

pub fn run(arguments: &PodArguments) -> Result<()> {
    let endpoint = arguments.connection.endpoint(arguments.name.to_string().as_ref())?;
    let access = endpoint.access.with_timeout(TIMEOUT);
    let mut pod = Pod { arguments, access, logged: String::new() };
    match &arguments.action {
        Action::Start if arguments.sentinels.is_empty() => {
            Err(Error::new("start needs --sentinels"))
        }
        Action::Start => {
            let (primary, directive) = if pod.is_sentinel() {
                let (primary, is_guess) = pod.insist(sentinels::discover_primary);
                (primary, is_guess.then(|| format!("user {} off", guess::USER)))
            } else {
                let primary = replicated::await_start(&mut pod)?;
                let is_forbidden = replicated::forbids_new_shard(&mut pod, &primary);
                (primary, is_forbidden.then(|| "quorum-allow-new-shard no".to_owned()))
            };
            report(format!("{} {} {}", primary.address.host, primary.address.port, primary.epoch));
            directive.into_iter().for_each(report);
            Ok(())
        }
        Action::Join if pod.is_sentinel() => {
            pod.insist(guess::confirm);
            Ok(())
        }
        Action::Join if pod.is_in_cluster() => {
            pod.insist(cluster::rejoin);
            Ok(())
        }
        Action::Join => {
            replicated::await_sync(&mut pod);
            Ok(())
        }
        Action::Ready => readiness::check(&pod),
        Action::Stop { service } => {
            await_handover(&mut pod, service.as_deref());
            Ok(())
        }
    }
}

/// Gives up after `--wait`, because the pod is killed at the end of its grace period.
fn await_handover(pod: &mut Pod, service: Option<&str>) {
    /// A name server can fail now and then.
    const FAILED_LOOKUPS_MAX: u32 = 5;
    let began = Instant::now();
    let wait = pod.arguments.connection.wait();
    let mut cluster_handover = cluster::Handover::default();
    let mut replicated_handover = replicated::Handover::default();
    let mut failed_lookups = 0;
    while failed_lookups < FAILED_LOOKUPS_MAX {
        let can_stop = if pod.is_sentinel() {
            !sentinels::is_failing_over(pod)
        } else if pod.is_in_cluster() {
            cluster_handover.advance(pod)
        } else {
            replicated_handover.advance(pod)
        };
        if can_stop {
            return;
        }
        if began.elapsed() >= wait {
            let seconds = wait.as_secs();
            return note(format!(
                "Stopping although no failover has completed in {seconds} seconds"
            ));
        }
        let resolves = service.is_none_or(|name| (name, 0).to_socket_addrs().is_ok());
        failed_lookups = if resolves { 0 } else { failed_lookups + 1 };
        pod.wait_because("a failover must complete before this pod stops".to_owned());
    }
}

impl Pod<'_> {
    fn is_sentinel(&self) -> bool {
        self.arguments.sentinels.contains(&self.arguments.name)
    }

    fn is_in_cluster(&self) -> bool {
        !self.arguments.seeds.is_empty()
    }

    /// The pod's own name may not resolve yet, or still lead to its predecessor.
    fn own_server(&self) -> Server {
        self.server(&Address { host: "127.0.0.1".to_owned(), port: self.arguments.name.port })
    }

    fn server(&self, address: &Address) -> Server {
        Server::new(address, &self.access)
    }

    fn other_members(&self) -> impl Iterator<Item = &Address> {
        self.arguments.members.iter().filter(|it| **it != self.arguments.name)
    }

    /// Repeats `attempt` until it succeeds. Nobody is there to act on an error, and most pass.
    fn insist<T>(&mut self, mut attempt: impl FnMut(&Pod) -> Result<T>) -> T {
        loop {
            match attempt(self) {
                Ok(result) => return result,
                Err(reason) => self.wait_because(reason.to_string()),
            }
        }
    }

    fn wait_because(&mut self, reason: String) {
        if reason != self.logged {
            note(format!("Waiting: {reason}"));
            self.logged = reason;
        }
        std::thread::sleep(PAUSE);
    }
}
