//! Limits the warnings about backends, which every worker and every client could otherwise repeat.

use std::collections::HashMap;

use ringfort_routing::cluster_slots::Address;
use ringfort_server::{lock, warning};

use super::Proxy;
use super::routing::NodeNumber;

const INTERVAL_MS: u64 = 60_000;

/// When each warning was last logged for each node, in milliseconds on the monotonic clock.
pub type RecentWarnings = HashMap<(Address, &'static str), u64>;

impl Proxy {
    /// Logs the address of `node` followed by `problem`, at most once per minute for all workers.
    pub(super) fn warn_about(&self, node: NodeNumber, problem: &'static str) {
        let address = &self.nodes[usize::from(node)].address;
        let now_ms = self.server.now().mono_ms();
        let key = (address.clone(), problem);
        let mut recent = lock(&self.shared.recent_warnings);
        recent.retain(|_, logged_ms| now_ms < *logged_ms + INTERVAL_MS);
        if recent.contains_key(&key) {
            return;
        }
        recent.insert(key, now_ms);
        drop(recent);
        warning!("{address} {problem}");
    }
}
