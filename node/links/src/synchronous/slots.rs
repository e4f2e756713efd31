//! Keeps the cluster slots of the shard in its log. The node may have stopped leading since the
//! cluster reported the slots. So each function takes the [`commit::period`] of that report, and
//! checks that it is still current.

use ringfort_replication::synchronous::Slots;
use ringfort_resp::error::Error;
use ringfort_server::Handle;

use crate::Context;
use crate::ack::next_ack;
use crate::synchronous::commit;
use crate::synchronous::driver::step;

/// Logs `slots` if they have changed. Call it before the workers use them.
pub async fn log(cx: &Handle<impl Context>, period: u64, slots: Slots) {
    let is_current = || commit::period(&*cx.borrow()) == period;
    let synchronous = cx.borrow().replication().shared.synchronous.clone();
    if is_current() && synchronous.machine().slots() != Some(&slots) {
        step(cx, |machine, _| {
            if is_current() {
                machine.handle_slots(slots);
            }
        })
        .await;
    }
}

/// Lets a newly elected primary serve, because the workers use the slots of its log.
pub async fn note_in_force(cx: &Handle<impl Context>, period: u64) {
    let is_current = || commit::period(&*cx.borrow()) == period;
    let synchronous = cx.borrow().replication().shared.synchronous.clone();
    if is_current() && synchronous.machine().awaits_slots() {
        step(cx, |machine, _| {
            if is_current() {
                machine.handle_slots_in_force();
            }
        })
        .await;
    }
}

/// Waits for as long as it takes to commit `slots`, which are logged and in force. Returns false
/// if other slots are logged first, or `period` ends.
pub async fn wait_for_commit(cx: &Handle<impl Context>, period: u64, slots: Slots) -> bool {
    /// If the operator makes this node the only member, no acknowledgement ends the wait. So the
    /// commit offset is also polled at this interval.
    const RECHECK_MS: u64 = 100;
    let synchronous = cx.borrow().replication().shared.synchronous.clone();
    let end = cx.borrow().history().log.end();
    loop {
        let deadline_ms = ringfort_net::clock::monotonic_us() / 1000 + RECHECK_MS;
        let ack = next_ack(cx, Some(deadline_ms));
        // The commit offset of a later term proves nothing about this log. So read the offset
        // first, and then check that the period is the same.
        let is_committed = synchronous.commit.offset() >= end;
        if synchronous.period() != period || synchronous.machine().slots() != Some(&slots) {
            return false;
        }
        if is_committed {
            return true;
        }
        if let Some(ack) = ack {
            ack.arrives().await;
        }
    }
}

/// Waits until the slots that the workers use are committed.
pub async fn confirm(cx: &Handle<impl Context>, period: u64) -> Result<(), Error> {
    let synchronous = cx.borrow().replication().shared.synchronous.clone();
    let is_committed = synchronous.commit.slots_end() <= synchronous.commit.offset();
    // A shutdown has sealed the log, so the record with the slots may be missing from it.
    if cx.borrow().history().log.is_sealed() {
        return Err(Error::new("UNCOMMITTED This node is shutting down"));
    }
    match is_committed && synchronous.period() == period {
        true => Ok(()),
        false => commit::confirm(cx, period).await,
    }
}
