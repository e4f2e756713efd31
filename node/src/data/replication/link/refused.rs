//! Stops full syncs from a primary whose data this node can never load: each would cost the primary a snapshot and change
//! nothing.
//!
//! Such data has a type of value that this node does not have, an RDB version that is not read, more databases than there are
//! here, or functions that do not load. The link stays down until the primary has another replid: it was started again, perhaps
//! as another version, or another node has taken its place. This node asks for its INFO every few seconds, which costs the
//! primary nothing. Nothing tells when the primary's data has changed; REPLICAOF has this node try again.
//!
//! A payload that was cut short or has a wrong checksum is no such case. It is asked for again, after growing pauses.

use ringfort_core::resp::Value;
use ringfort_replication::identity::Replid;
use ringfort_server::outgoing::{Target, ask};
use ringfort_server::tasks::sleep_ms;

use super::{Following, current};
use crate::data::core::CoreHandle;

/// Between two questions for the primary's replid.
const PAUSE_MS: u64 = 5000;

/// Waits while the primary has the history that was refused.
pub(super) async fn wait_for_another(core: &CoreHandle, attempt: u64) {
    let refused = || core.borrow().shared.replication.link().refused;
    while let Some(replid) = refused()
        && let Some(following) = current(core, attempt)
    {
        if replid_of(core, &following).await.is_some_and(|found| found != replid) {
            core.borrow().shared.replication.link().refused = None;
            return;
        }
        sleep_ms(core, PAUSE_MS).await;
    }
}

/// `None`: it does not say.
async fn replid_of(core: &CoreHandle, following: &Following) -> Option<Replid> {
    let target = {
        let settings = &core.borrow().config.replication;
        let user = settings.masteruser.to_string();
        Target {
            host: following.host.clone(),
            port: following.port,
            is_tls: core.borrow().config.tls.tls_replication,
            user: (!user.is_empty()).then(|| user.into_bytes()),
            password: settings.masterauth.as_option().map(|password| password.to_vec()),
            ..Target::default()
        }
    };
    let answer = ask(core, &target, [&b"INFO"[..], b"replication"], PAUSE_MS).await.ok()?;
    let Value::Bulk(text) = answer else { return None };
    let value =
        text.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(b"master_replid:"));
    Replid::parse(value?.trim_ascii_end())
}
