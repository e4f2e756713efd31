//! `ringfort cluster`: creates a cluster, changes its members and moves its slots.
//!
//! No subcommand keeps any state. Each one compares the cluster with what is asked for and plans
//! the difference, so running it again continues after an interruption.

mod capabilities;
mod check;
mod contents;
mod join;
mod lock;
mod measure;
mod migrate;
mod move_back;
mod placement;
pub mod plan;
mod rebalance;
mod receivers;
mod remove;
pub mod session;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use clap::{Args, Subcommand};
use ringfort_client::{AccessOptions, Address, Endpoint};
use session::Session;

use crate::arguments::ConnectionArguments;
use crate::error::{Error, Result};
use crate::progress::report;

/// Create a cluster, add and remove nodes, and balance its slots
///
/// A node is HOST:PORT. The first one may be a redis:// or rediss:// URL, whose credentials apply to
/// all. After an interruption, run the same command again.
#[derive(Args)]
#[command(arg_required_else_help = true)]
pub struct ClusterArguments {
    #[command(subcommand)]
    action: Action,
    /// Show the plan, and change nothing
    #[arg(long, global = true)]
    dry_run: bool,
    /// Move slots to a shard even if it must evict keys to make room for them
    #[arg(long, global = true)]
    allow_eviction: bool,
    #[command(flatten)]
    connection: ConnectionArguments,
}

#[derive(Subcommand)]
enum Action {
    /// Join empty nodes into a cluster, and assign all slots
    Create(NewNodes),
    /// Add empty nodes to a cluster; `rebalance` then gives slots to new shards
    Add {
        /// Any node of the cluster
        cluster: OsString,
        #[command(flatten)]
        new: NewNodes,
    },
    /// Move the slots off nodes, and take them out of the cluster
    Remove {
        /// Any node of the cluster
        cluster: OsString,
        /// The nodes to remove, by address or ID
        #[arg(required = true)]
        nodes: Vec<OsString>,
        /// Keep the listed nodes, and remove all others
        #[arg(long)]
        except: bool,
        /// With --except, allow nodes in the list that are not members
        #[arg(long, requires = "except")]
        ignore_unknown: bool,
    },
    /// Move slots until the shards have equal shares
    Rebalance {
        /// Any node of the cluster
        cluster: OsString,
        #[command(flatten)]
        goal: rebalance::Goal,
    },
    /// Return the keys of slots that were left open to their owners
    MoveBack {
        /// Any node of the cluster
        cluster: OsString,
        /// Continue although clients use those slots, and do not find a key until it has returned
        #[arg(long)]
        ignore_clients: bool,
    },
    /// Show the shards, and fail if the cluster has a problem
    Check {
        /// Any node of the cluster
        cluster: OsString,
    },
}

#[derive(Args)]
struct NewNodes {
    /// Nodes, or shards such as PRIMARY,REPLICA,REPLICA. A shard may include nodes that are members already
    #[arg(required = true)]
    nodes: Vec<OsString>,
    /// Group the nodes into shards with this many replicas, on different hosts
    #[arg(long, value_name = "COUNT")]
    replicas: Option<u8>,
}

pub fn run(arguments: &ClusterArguments) -> Result<()> {
    let ClusterArguments { action, dry_run, allow_eviction, connection } = arguments;
    let first = match action {
        Action::Create(new) => {
            connection.endpoint(names(&new.nodes[0]).next().unwrap_or_default())?
        }
        Action::Add { cluster, .. }
        | Action::Remove { cluster, .. }
        | Action::Rebalance { cluster, .. }
        | Action::MoveBack { cluster, .. }
        | Action::Check { cluster } => connection.endpoint(cluster)?,
    };
    let mut session = Session::new(&first, connection.wait());
    session.needs_lock = !*dry_run;
    let mut plan = match action {
        Action::Create(new) | Action::Add { new, .. } => {
            let is_new_cluster = matches!(action, Action::Create(_));
            let groups = addresses(&new.nodes)?;
            join::plan(&mut session, &groups, new.replicas.map(usize::from), is_new_cluster)?
        }
        Action::Remove { nodes, except, ignore_unknown, .. } => {
            remove::plan(&mut session, &addresses(nodes)?.concat(), *except, *ignore_unknown)?
        }
        Action::Rebalance { goal, .. } => rebalance::plan(&mut session, goal)?,
        Action::MoveBack { ignore_clients, .. } => {
            move_back::plan(&mut session, *dry_run, *ignore_clients)?
        }
        Action::Check { .. } => return check::run(&mut session),
    };
    receivers::prepare(&mut session, &mut plan, *allow_eviction)?;
    plan::show(&plan);
    if *dry_run {
        report("This was a dry run, so nothing has changed");
        return Ok(());
    }
    plan::carry_out(&mut session, &plan)
}

/// Parses comma-separated lists of nodes.
fn addresses(lists: &[OsString]) -> Result<Vec<Vec<Address>>> {
    lists.iter().map(|list| names(list).map(address).collect()).collect()
}

fn address(name: &OsStr) -> Result<Address> {
    if name.as_bytes().windows(3).filter(|it| it == b"://").count() > 1 {
        return Err(Error::new("only the first node of a list may have credentials"));
    }
    Ok(Endpoint::parse(name, &AccessOptions::default()).map_err(Error::new)?.address)
}

/// Splits a list at its commas, except those in a password.
fn names(list: &OsStr) -> impl Iterator<Item = &OsStr> {
    let (list, mut at) = (list.as_bytes(), 0);
    let credentials_end = list.iter().rposition(|byte| *byte == b'@').unwrap_or(0);
    let is_separator = move |byte: &u8| {
        at += 1;
        *byte == b',' && at > credentials_end
    };
    list.split(is_separator).map(OsStr::from_bytes)
}
