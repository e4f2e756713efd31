//! The facts about a node's data that the cluster state machine needs. The machine cannot read the
//! data, so the caller reports them with [`Machine::set_facts`](super::Machine::set_facts).

/// The node's replication offset and sync status, which the data workers report to the cluster
/// state machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataFacts {
    /// The replication offset of the data: bytes written as a primary, applied as a replica, or
    /// loaded from a file after a restart.
    pub offset: u64,
    /// When this replica last received data from its primary's stream. `None` if it has received
    /// none since startup or since it began following that primary.
    pub in_step_ms: Option<u64>,
    /// Whether the data is a complete copy of a primary's at some point in time, from a finished
    /// sync or from a file. It is false while the data is being replaced.
    pub is_whole: bool,
    /// In a synchronous shard, a number that changes whenever this node starts or stops leading it.
    pub period: Option<u64>,
    /// This replica's synchronous shard has no available primary, and could elect this node.
    pub needs_primary: bool,
    /// This replica is not applying its primary's stream, so its promotion would have to wait.
    pub is_stalled: bool,
}

impl DataFacts {
    pub(super) fn is_synchronous(&self) -> bool {
        self.period.is_some()
    }
}
