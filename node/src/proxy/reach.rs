//! How a proxy reaches the nodes behind it: with which login, and whether with TLS.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringfort_net::Stream;
use ringfort_proxy::cluster_slots::Address;
use ringfort_server::outgoing::{self, Target};

use super::{Handle, Shared};

impl Shared {
    /// Whether nodes and sentinels are reached with TLS. By either directive, so that the lines of a fleet serve its proxies too.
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

/// A connection of its own to a node.
pub(super) async fn open(core: &Handle, node: &Address) -> io::Result<Stream> {
    let shared = Arc::clone(&core.borrow().shared);
    let timeout = Duration::from_millis(shared.backends.timeout_ms);
    outgoing::open(core, &node.host, node.port, shared.uses_tls(), None, timeout).await
}
