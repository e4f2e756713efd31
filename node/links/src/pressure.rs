//! Measures how far replicas and the AOF are behind the log. The rules for replicas are in
//! [`ringfort_replication::throttle`].

use std::sync::atomic::Ordering::Relaxed;

use ringfort_replication::throttle::{Pressure, Produced};
use ringfort_server::conditions::{until, wake_all};
use ringfort_server::{Handle, lock};

use crate::Context;

/// Returns the log's end, and the bytes of old values that writes have handed to a snapshot.
pub(crate) fn produced(cx: &impl Context) -> Produced {
    let workers = cx.counters().iter();
    Produced {
        log_end: cx.history().log.readable_end(),
        old_value_bytes: workers.map(|worker| worker.handed_over_bytes.load(Relaxed) as u64).sum(),
    }
}

fn pressure(cx: &impl Context) -> Pressure {
    if cx.persistence().aof().delays_writes() {
        return Pressure::Full;
    }
    let replication = &cx.replication().shared;
    if !replication.may_throttle.load(Relaxed) {
        return Pressure::None;
    }
    let produced = produced(cx);
    let now_ms = cx.now().mono_ms();
    let replicas = replication.replicas();
    let pressures =
        replicas.iter().map(|replica| lock(&replica.throttle).pressure(produced, now_ms));
    pressures.max().unwrap_or(Pressure::None)
}

/// Wakes the workers that delay writes, if the readers of the log have caught up enough. Call it
/// after a send to a replica.
pub(crate) fn wake_writers(cx: &mut impl Context) {
    let is_delaying = cx.replication().shared.throttled_workers.load(Relaxed) > 0;
    if is_delaying && pressure(cx) != Pressure::Full {
        wake_all(cx);
    }
}

/// Measures the pressure after this worker has appended to the log.
pub fn update(cx: &mut impl Context) -> Pressure {
    let found = pressure(cx);
    cx.replication_mut().is_pressured = found != Pressure::None;
    found
}

/// Waits until writes need not be delayed.
pub async fn wait_for_relief<C: Context>(cx: &Handle<C>) {
    cx.borrow().replication().shared.throttled_workers.fetch_add(1, Relaxed);
    // A stalled replica sends no event, but periodic work makes the worker check this.
    until(cx, |cx| pressure(cx) != Pressure::Full).await;
    cx.borrow().replication().shared.throttled_workers.fetch_sub(1, Relaxed);
}
