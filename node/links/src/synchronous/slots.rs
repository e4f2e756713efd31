//! Keeps the cluster slots of the shard in its log. `period` is that of the election after which the
//! cluster has reported them.

use ringfort_replication::synchronous::Slots;
use ringfort_resp::error::Error;
use ringfort_server::Handle;

use crate::Context;
use crate::synchronous::commit;
use crate::synchronous::driver::step;

/// Logs `slots` if they have changed. Call it before the workers use them.
pub async fn log(cx: &Handle<impl Context>, period: u64, slots: Slots) {
    let is_current = || commit::period(&*cx.borrow()) == period;
    let synchronous = cx.borrow().replication().shared.synchronous.clone();
    if is_current() && synchronous.machine().slots() != Some(&slots) {
        step(cx, |machine, _| is_current().then(|| machine.handle_slots(slots))).await;
    }
}

/// Lets a newly elected primary serve, because the workers use the slots of its log.
pub async fn note_in_force(cx: &Handle<impl Context>, period: u64) {
    let is_current = || commit::period(&*cx.borrow()) == period;
    let synchronous = cx.borrow().replication().shared.synchronous.clone();
    if is_current() && synchronous.machine().awaits_slots() {
        step(cx, |machine, _| is_current().then(|| machine.handle_slots_in_force())).await;
    }
}

/// Waits until the slots that the workers use are committed.
pub async fn confirm(cx: &Handle<impl Context>, period: u64) -> Result<(), Error> {
    let synchronous = cx.borrow().replication().shared.synchronous.clone();
    let is_committed = synchronous.commit.slots_end() <= synchronous.commit.offset();
    match is_committed && synchronous.period() == period {
        true => Ok(()),
        false => commit::confirm(cx, period).await,
    }
}
