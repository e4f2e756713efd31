//! Starts and ends a worker's pauses of client commands, and tells its role about them.

use ringfort_commands::table::Command;

use crate::connection::id::ConnectionId;
use crate::connection::state::{Connection, Wait};
use crate::role::operations::Role;
use crate::role::service::{Flow, ServiceEvent};
pub use crate::state::pauses::{Pause, PauseBy, PauseMode};

/// Pauses commands on this worker until `until_ms` on the monotonic clock.
pub fn start<R: Role>(role: &mut R, by: PauseBy, until_ms: u64, mode: PauseMode) {
    let now_ms = ringfort_net::clock::monotonic_us() / 1000;
    role.server_mut().pause_mut().start(by, until_ms, mode, now_ms);
    role.handle(ServiceEvent::PauseChanged { is_active: true });
}

/// Ends this worker's pause of client commands with the cause `by`, and resumes the waiting
/// connections.
pub fn end<R: Role>(role: &mut R, by: PauseBy) {
    let waiters = role.server_mut().pause_mut().end(by);
    ended(role, waiters.unwrap_or_default());
}

/// Makes the paused connections repeat their checks, which may now refuse their commands.
pub fn retry_waiters<R: Role>(role: &mut R) {
    for index in role.server_mut().pause_mut().take_waiters() {
        role.server_mut().end_wait(index, Wait::Paused);
    }
}

pub(crate) fn end_if_due<R: Role>(role: &mut R) {
    let now_ms = role.server().now().mono_ms();
    if let Some(waiters) = role.server_mut().pause_mut().end_due(now_ms) {
        ended(role, waiters);
    }
}

/// Returns whether a pause delays this command of this connection.
pub fn holds<R: Role>(role: &R, command: &Command, connection: &Connection<R>) -> bool {
    let (pause, now_ms) = (role.server().pause(), role.server().now().mono_ms());
    pause.holds(command, connection, now_ms, &|command| role.may_write(command))
}

/// Makes connection `index` retry its command when an active pause ends.
pub fn wait<R: Role>(role: &mut R, index: ConnectionId) -> Flow {
    role.server_mut().pause_mut().add_waiter(index);
    Flow::Wait(Wait::Paused)
}

/// Resumes the paused connections after a pause has ended. If another pause is active, some of them
/// wait again.
fn ended<R: Role>(role: &mut R, waiters: Vec<ConnectionId>) {
    waiters.into_iter().for_each(|index| role.server_mut().end_wait(index, Wait::Paused));
    let is_active = role.server().pause().is_active();
    role.handle(ServiceEvent::PauseChanged { is_active });
}
