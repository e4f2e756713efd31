//! Lets a task wait until a condition on its worker's state holds, without polling on a timer.
//!
//! A worker's own state changes only in its event loop iterations, so the loop checks the
//! conditions at the end of each. Code that changes state which the workers share calls
//! [`wake_all`] to cause such an iteration.

use std::rc::Rc;

pub use ringfort_core::signal::Signal;

use crate::role::operations::Role;
use crate::role::scheduler::Scheduler;
use crate::role::server::Condition;
use crate::role::tasks::{Handle, task_on_worker};

/// Waits until `condition` holds. It still holds when the caller continues.
pub async fn until<R: Scheduler>(worker: &Handle<R>, condition: impl Fn(&mut R) -> bool + 'static) {
    wait(worker, None, Rc::new(condition)).await;
}

/// Like [`until`], but gives up at `deadline_us` on the monotonic clock. Returns whether the
/// condition holds.
pub async fn until_or_deadline<R: Scheduler>(
    worker: &Handle<R>,
    deadline_us: u64,
    condition: impl Fn(&mut R) -> bool + 'static,
) -> bool {
    wait(worker, Some(deadline_us), Rc::new(condition)).await
}

/// Waits until `condition` has held on worker `to`.
pub async fn until_on<R: Scheduler>(
    worker: &Handle<R>,
    to: usize,
    condition: impl Fn(&mut R) -> bool + Send + 'static,
) {
    let wait = async move |worker: Handle<R>| until(&worker, condition).await;
    task_on_worker(worker, to, wait).await;
}

/// Makes all workers check their conditions.
pub fn wake_all<R: Scheduler>(role: &mut R) {
    role.post_all(|_| {});
}

async fn wait<R: Scheduler>(
    worker: &Handle<R>,
    deadline_us: Option<u64>,
    holds: Condition<R>,
) -> bool {
    loop {
        let answer = {
            let role = &mut *worker.borrow_mut();
            if holds(role) {
                return true;
            }
            let (call, answer) = role.calls().expect();
            if let Some(at_us) = deadline_us {
                role.calls().limit(call, at_us);
            }
            role.add_condition(call, Rc::clone(&holds));
            answer
        };
        if answer.await.is_none() {
            return holds(&mut worker.borrow_mut());
        }
    }
}

/// Wakes the tasks whose conditions hold. Called at the end of each iteration.
#[inline]
pub(crate) fn check<R: Role>(role: &mut R) {
    if role.server_mut().conditions_mut().is_empty() {
        return;
    }
    for (call, holds) in std::mem::take(role.server_mut().conditions_mut()) {
        if holds(role) {
            role.server_mut().calls_mut().finish(call, ());
        } else if role.server().calls().is_pending(call) {
            role.server_mut().conditions_mut().push((call, holds));
        }
    }
}
