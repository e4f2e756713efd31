//! Gives the follower the facts by which it refuses a full sync that would discard this replica's
//! data (`repl-protect-data`).

use std::sync::atomic::Ordering::Relaxed;

use ringfort_cluster::sentinel::{Info, RESTART_PATIENCE_MS, Role};
use ringfort_config::ProtectData;
use ringfort_replication::replica::{Protection, SyncOffer};
use ringfort_server::lock;

use crate::Context;
use crate::link::follower::update_follower;
use crate::restart::is_asynchronous;

/// In a cluster, a replica that has more data stands for election at once. A sync during that time
/// would make it an empty primary.
const ELECTION_MS: u64 = 3000;

fn protection(cx: &impl Context) -> Protection {
    let shared = &cx.replication().shared;
    if !is_asynchronous(cx) || !shared.history.is_whole() {
        return Protection::Off;
    }
    match cx.config().replication.repl_protect_data {
        ProtectData::Yes | ProtectData::Auto if cx.config().cluster.cluster_enabled => {
            Protection::Bounded(ELECTION_MS)
        }
        ProtectData::Yes => Protection::UntilConsent,
        ProtectData::Auto if shared.monitoring.is_monitored() => {
            Protection::Bounded(RESTART_PATIENCE_MS)
        }
        ProtectData::Auto | ProtectData::No => Protection::Off,
    }
}

/// Returns whether the full sync may begin. If not, the caller closes the link.
pub(super) fn accepts(cx: &mut impl Context, offer: SyncOffer) -> bool {
    if offer.replid == cx.history().identity().replid() {
        return true;
    }
    let protection = protection(cx);
    let accepts =
        update_follower(cx, |follower, now_ms| follower.handle_offer(offer, protection, now_ms));
    if !accepts {
        ringfort_server::notice!(
            "The primary has another history. Comparing its data before a full sync"
        );
    }
    accepts
}

/// Compares this replica with the primary whose offer it has declined, if any. `info` is `None` if
/// the primary denies INFO.
pub(super) fn compare(cx: &mut impl Context, info: Option<&Info>) {
    const REFUSAL: &str = "The primary has restarted with less data than this replica has, so its \
        full sync is refused. Promote a replica, or repeat REPLICAOF to discard this replica's data";
    let Some(offer) = cx.replication().shared.follower().declined_offer() else { return };
    let protection = protection(cx);
    let yields = protection != Protection::UntilConsent;
    let keys = cx.counters().iter().map(|worker| worker.keys.load(Relaxed)).sum();
    let mut offset = cx.history().log.end();
    // A primary's log begins with its first replica, so offset 0 can represent any amount of data.
    // Sentinels and clusters promote by offset, so a refusal that they are to end would not help.
    if keys > 0 && !yields {
        offset = offset.max(1);
    }
    let lacks_data = match info {
        Some(info) if yields && info.has_overtaken(offset) => false,
        Some(info) => lacks_data(cx, info, offset, keys),
        None => offer.offset < offset,
    };
    let is_accepted = update_follower(cx, |follower, now_ms| {
        follower.handle_comparison(lacks_data.then_some(REFUSAL), protection, now_ms)
    });
    if !lacks_data {
        return;
    }
    if is_accepted {
        ringfort_server::event!(
            Sync,
            Warning,
            "Accepting a full sync from a primary that has less data than this replica"
        );
    } else if lock(&cx.replication().shared.sync_warnings).should_warn(REFUSAL, cx.now().mono_ms())
    {
        ringfort_server::event!(Sync, Warning, "{REFUSAL}");
    }
}

/// Whether `primary` has restarted with less data than this replica, which is at `offset` and
/// has `keys`.
fn lacks_data(cx: &impl Context, primary: &Info, offset: u64, keys: u64) -> bool {
    /// If both nodes have restarted, the primary may have been the first by this much.
    const START_MARGIN_S: u64 = 60;
    let down_since_ms = cx.replication().shared.follower().report().down_since_ms;
    let down_s = cx.now().mono_ms().saturating_sub(down_since_ms) / 1000;
    let has_restarted = primary.uptime_s.is_none_or(|uptime_s| uptime_s <= down_s + START_MARGIN_S);
    // A replica in a chain has judged its own primary.
    primary.is_loading
        || has_restarted && primary.role != Some(Role::Replica) && primary.lacks_data(offset, keys)
}
