//! The node's memory by account, for INFO, MEMORY STATS, the metrics and the dashboard.

use ringfort_store::Database;

use super::gather::Summary;
use crate::worker::Worker;

pub(super) struct Balance {
    pub name: &'static str,
    pub bytes: u64,
    /// Whether it counts against `maxmemory`.
    pub is_counted: bool,
}

pub(super) struct Accounts {
    pub all: Vec<Balance>,
    pub counted_bytes: u64,
    pub allocated_bytes: u64,
    /// The higher of those two, because a copy that shares its memory counts in full.
    pub used_bytes: u64,
}

impl Accounts {
    pub(super) fn of(worker: &Worker, summary: &Summary) -> Accounts {
        worker.measure_slow_accounts();
        let mut ledger = worker.ledger();
        // Without `maxmemory`, the workers do not keep this balance.
        ledger.clients = summary.client_charge.own_bytes as u64;
        worker.add_referenced(&mut ledger, summary.client_charge.referenced_bytes as u64);
        let allocated_bytes = worker.memory_bytes();
        let counted_bytes = ledger.counted_bytes();
        let used_bytes = allocated_bytes.max(counted_bytes);
        let directory_bytes: usize =
            worker.keyspace().databases.iter().map(Database::directory_bytes).sum();
        let directory_bytes = ledger.keys.min(directory_bytes as u64);
        let counted = [
            ("keys", ledger.keys - directory_bytes),
            ("indexes", ledger.indexes),
            ("backlog", ledger.backlog),
            ("clients", ledger.clients),
            ("caches", ledger.caches),
            ("overhead", ledger.overhead + directory_bytes),
        ];
        let queries = &worker.node().shared.queries;
        let lua_bytes = summary.scripts_bytes + worker.shared().stateful_libraries.memory_bytes();
        let tier_bytes = worker.tier().map_or(0, |tier| tier.shared().tier().buffer_bytes());
        let uncounted = [
            ("lagging_log", ledger.lagging_log),
            ("commands", worker.reserved_bytes()),
            ("queries", queries.running_bytes() + queries.cursors.memory_bytes() as u64),
            ("lua", lua_bytes as u64),
            ("tier_buffers", tier_bytes + summary.tier_read_bytes as u64),
        ];
        let mut all = Vec::new();
        all.extend(counted.map(|(name, bytes)| Balance { name, bytes, is_counted: true }));
        all.extend(uncounted.map(|(name, bytes)| Balance { name, bytes, is_counted: false }));
        let explained_bytes = all.iter().map(|account| account.bytes).sum();
        let bytes = used_bytes.saturating_sub(explained_bytes);
        all.push(Balance { name: "other", bytes, is_counted: false });
        Accounts { all, counted_bytes, allocated_bytes, used_bytes }
    }
}
