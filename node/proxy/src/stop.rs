//! Shutdown of a proxy.
//!
//! With groups, the proxy first closes its client connections, waits for the last replies, and
//! releases its leases. Otherwise slot moves would have to wait for the leases to expire.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_server::conditions::until_or_deadline;
use ringfort_server::tasks::{on_all_workers, tasks_on_all_workers};
use ringfort_server::{ConnectionId, Role, Scheduler};

use super::{Handle, Proxy, groups};

/// How long a proxy that is shutting down waits for the replies to in-flight commands.
const PATIENCE_MS: u64 = 500;

impl Proxy {
    pub(super) fn stop(&mut self) {
        ringfort_server::warning!("Shutting down");
        self.post(0, |proxy| proxy.server.spawn(end(proxy.server.handle())));
    }

    fn close_clients(&mut self) {
        self.server.sockets_mut().unlisten_all();
        let clients = self
            .server
            .connections()
            .iter()
            .filter(|(_, connection)| connection.kind().is_client());
        let clients: Vec<ConnectionId> = clients.map(|(index, _)| index).collect();
        clients.into_iter().for_each(|index| self.close_connection(index));
    }

    fn is_idle(&self) -> bool {
        self.again.is_empty() && self.upstreams.iter().flatten().all(|upstream| upstream.is_idle())
    }
}

async fn end(worker: Handle) {
    if worker.borrow().groups.is_some() {
        on_all_workers(&worker, Proxy::close_clients).await;
        let deadline_us = ringfort_net::clock::monotonic_us() + PATIENCE_MS * 1000;
        let idle = async move |worker: Handle| {
            until_or_deadline(&worker, deadline_us, |proxy| proxy.is_idle()).await
        };
        if !tasks_on_all_workers(&worker, idle).await.contains(&false) {
            groups::leave(&worker).await;
        }
    }
    let mut worker = worker.borrow_mut();
    worker.server.shared().shutting_down.store(true, Relaxed);
    worker.post_all(|proxy| proxy.server.stop());
}
