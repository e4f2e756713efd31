//! Stops requesting full syncs from a primary whose data this node can never load. Each attempt
//! would cost the primary a snapshot and fail again.
//!
//! Such data has an unsupported value type or RDB version, more databases than this node, or
//! functions that do not load. The link stays down until the primary has a different replid,
//! because it was restarted (perhaps as another version) or replaced. This node polls its INFO
//! every few seconds, which is cheap. A change in the primary's data cannot be detected; REPLICAOF
//! forces a retry.
//!
//! A truncated payload or a checksum mismatch is not such a case. It is retried with backoff.

use ringfort_core::resp::Value;
use ringfort_replication::identity::Replid;
use ringfort_server::outgoing::{Target, ask};
use ringfort_server::tasks::sleep_ms;

use crate::data::replication::link::{Following, current};
use crate::data::worker::WorkerHandle;

/// The milliseconds between requests for the replication ID of a primary whose data this node
/// cannot load. Also the timeout of each request.
const PAUSE_MS: u64 = 5000;

/// Polls the primary until its replication ID differs from the one whose data could not be loaded.
/// Returns at once if there is none, and early if a change of primary supersedes `attempt`.
pub(super) async fn wait_for_new_replid(worker: &WorkerHandle, attempt: u64) {
    let refused = || worker.borrow().node().shared.replication.link().refused;
    while let Some(replid) = refused()
        && let Some(following) = current(worker, attempt)
    {
        if replid_of(worker, &following).await.is_some_and(|found| found != replid) {
            worker.borrow().node().shared.replication.link().refused = None;
            return;
        }
        sleep_ms(worker, PAUSE_MS).await;
    }
}

/// Fetches the primary's replication ID from its INFO. Returns `None` if that fails.
async fn replid_of(worker: &WorkerHandle, following: &Following) -> Option<Replid> {
    let target = {
        let borrowed = worker.borrow();
        let settings = &borrowed.node().config.replication;
        let user = settings.masteruser.to_string();
        Target {
            host: following.host.clone(),
            port: following.port,
            is_tls: worker.borrow().node().config.tls.tls_replication,
            user: (!user.is_empty()).then(|| user.into_bytes()),
            password: settings.masterauth.as_option().map(|password| password.to_vec()),
            ..Target::default()
        }
    };
    let answer = ask(worker, &target, [&b"INFO"[..], b"replication"], PAUSE_MS).await.ok()?;
    let Value::Bulk(text) = answer else { return None };
    let value =
        text.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(b"master_replid:"));
    Replid::parse(value?.trim_ascii_end())
}
