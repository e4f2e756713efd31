//! The credentials and TLS settings with which a proxy connects to its nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringfort_net::Stream;
use ringfort_routing::cluster_slots::Address;
use ringfort_server::outgoing::{self, Target};

use super::{Handle, ProxyShared};

impl ProxyShared {
    /// Whether the proxy's connections to nodes and sentinels use TLS. Either `tls-cluster` or
    /// `tls-replication` enables it, so that the nodes' configuration also works for their proxies.
    fn uses_tls(&self) -> bool {
        let tls = &self.config.current().tls;
        tls.tls_replication || tls.tls_cluster
    }

    pub fn target(&self, address: &Address, database: u64) -> Target {
        Target {
            host: address.host.clone(),
            port: address.port,
            is_tls: self.uses_tls(),
            user: self.backends.user.clone(),
            password: self.backends.password.clone(),
            database,
            ..Target::default()
        }
    }
}

/// Opens a TCP or TLS connection from the proxy to a backend node, within `backend timeout`. Does
/// not authenticate.
pub(super) async fn open(worker: &Handle, node: &Address) -> io::Result<Stream> {
    let shared = Arc::clone(&worker.borrow().shared);
    let timeout = Duration::from_millis(shared.backends.timeout_ms);
    outgoing::open(worker, &node.host, node.port, shared.uses_tls(), None, timeout).await
}
