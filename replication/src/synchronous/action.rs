//! The [`Machine`](super::Machine)'s view of its node, and the actions that it asks for.

use super::membership::Address;
use super::message::{Record, Request, Ticket};
use super::state::State;
use crate::identity::Replid;

/// The node's current state, passed with each input that may cause actions.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    pub now_ms: u64,
    /// `min-sync-replicas`.
    pub k: usize,
    /// How long a replica may fail to advance before it no longer counts as connected.
    pub timeout_ms: u64,
    /// The replication ID and the end of the log.
    pub replid: Replid,
    pub offset: u64,
    /// Whether the data matches the log exactly.
    pub is_exact: bool,
    pub is_empty: bool,
    /// Whether the node applies the live stream of another node.
    pub is_linked: bool,
    /// Whether a pause forbids advancing the replication offset.
    pub is_stream_held: bool,
    /// False while the cluster has not confirmed that this node is a primary.
    pub may_lead: bool,
    pub is_in_cluster: bool,
    /// Whether the cluster knows no other node of this node's shard. The members of a synchronous
    /// shard are then in another cluster, or in another of its shards.
    pub is_alone_in_cluster_shard: bool,
    /// False while a failing disk makes the node refuse writes.
    pub can_write: bool,
    /// Whether a member is waiting for a full sync from this node, or is loading it.
    pub is_sending_snapshot: bool,
    /// Whether this node has asked another for its data, and has not installed it yet.
    pub is_receiving_snapshot: bool,
    /// Whether the last attempt to replicate from another node has failed.
    pub has_link_failed: bool,
    /// Whether the node is configured to sync each write to its AOF.
    pub syncs_each_write: bool,
    /// The offset up to which the AOF is synced, if a restart would load it.
    pub synced: Option<u64>,
    /// `quorum-allow-stale-reads`.
    pub allows_stale_reads: bool,
    /// `quorum-allow-new-shard`.
    pub allows_new_shard: bool,
}

/// A node with data but no AOF, `min-sync-replicas 1`, and otherwise the default configuration.
impl Default for Facts {
    fn default() -> Facts {
        Facts {
            now_ms: 0,
            k: 1,
            timeout_ms: 5000,
            replid: Replid::NONE,
            offset: 0,
            is_exact: true,
            is_empty: false,
            is_linked: false,
            is_stream_held: false,
            may_lead: true,
            is_in_cluster: false,
            is_alone_in_cluster_shard: false,
            can_write: true,
            is_sending_snapshot: false,
            is_receiving_snapshot: false,
            has_link_failed: false,
            syncs_each_write: false,
            synced: None,
            allows_stale_reads: false,
            allows_new_shard: true,
        }
    }
}

/// The node performs each action to its end before the next, and before any further input with
/// [`Facts`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Stop changing the data: end the role of primary, fail the replies that are not committed, and
    /// disconnect the replicas; or else close the link and wait for its running commands.
    Freeze,
    /// Write and sync the AOF. The result does not matter.
    SyncLog,
    /// Write and sync the state file. Then call `handle_stored` or `handle_store_failed`.
    Store(State),
    /// Send a request, and pass its reply or failure to `handle_reply`. Do not wait for that.
    Send { to: Address, round: u64, request: Request },
    /// Replicate from this member with the ticket that `fetch_ticket` returns.
    Fetch(Address),
    /// Connect to the node's primary again, after [`Action::Freeze`].
    Resume,
    /// Set `min-sync-replicas`, so that a node without the setting does not end the guarantee by
    /// being promoted.
    Configure(usize),
    /// Become a primary whose replies wait for `commit_offset`. Disconnect all replicas that could
    /// join. In a cluster, adopt `slots`, and then call `handle_slots` and `handle_slots_in_force`.
    Lead,
    /// Call `handle_appending`, publish `commit_offset`, append the record to the log, and then call
    /// `handle_appended`.
    Append(Record),
    /// Become an asynchronous primary, and disconnect the members.
    Release,
    /// Write this line to the server log.
    Log(String),
}

/// How a replica's attempt to connect continues, after its primary has answered its join request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Join {
    /// Start the handshake. There is no ticket if the node now replicates asynchronously.
    Proceed(Option<Ticket>),
    Retry {
        after_ms: u64,
    },
    /// Follow this address instead, if the node may choose its primary. Otherwise retry.
    Redirect(Address),
    /// Give up this attempt, for this reason.
    Refuse(String),
}

/// A node's part in synchronous replication, for INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Off,
    Replica,
    /// The node was told to be the primary, and is being elected.
    Candidate,
    /// The node was told to be the primary, but cannot be elected now.
    Waiting,
    /// The node is the elected primary, but too few members are connected.
    NoQuorum,
    Ok,
    /// An operator has made the node serve without a quorum.
    Forced,
}

impl Status {
    pub fn name(self) -> &'static str {
        match self {
            Status::Off => "off",
            Status::Replica => "replica",
            Status::Candidate => "candidate",
            Status::Waiting => "waiting",
            Status::NoQuorum => "no-quorum",
            Status::Ok => "ok",
            Status::Forced => "forced",
        }
    }
}

/// Which commands on the dataset synchronous replication allows, from the most to the fewest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    #[default]
    Everything,
    Reads,
    Nothing,
}
