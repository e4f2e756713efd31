//! Starts and ends a worker's holds, and makes its clients wait for them. A hold is a temporary ban
//! on some [`Actions`], such as that of CLIENT PAUSE on writes.

use ringfort_commands::table::Command;

use crate::connection::id::ConnectionId;
use crate::connection::state::{Connection, Wait};
use crate::role::operations::Role;
use crate::role::service::{Flow, ServiceEvent};
pub use crate::state::holds::{Actions, Cause, Causes, Holds, Throttle};

/// The end of a hold that has no time limit.
pub const FOREVER: u64 = u64::MAX;

/// Starts a hold on this worker that lasts until `until_ms` on the monotonic clock.
pub fn start<R: Role>(role: &mut R, cause: Cause, until_ms: u64) {
    // Otherwise the new hold could inherit the mode of an expired one.
    end_due(role);
    role.server_mut().holds_mut().start(cause, until_ms);
    role.handle(ServiceEvent::HoldsChanged);
}

/// Ends one hold with this cause on this worker, if there is one.
pub fn end<R: Role>(role: &mut R, cause: Cause) {
    end_where(role, |own, _| own == cause);
}

/// Ends the holds whose time limit has passed.
pub(crate) fn end_due<R: Role>(role: &mut R) {
    let now_ms = role.server().now().mono_ms();
    while end_where(role, |_, end_ms| end_ms <= now_ms) {}
}

fn end_where<R: Role>(role: &mut R, is_over: impl Fn(Cause, u64) -> bool) -> bool {
    let holds = role.server_mut().holds_mut();
    let paused = holds.paused();
    if !holds.end(is_over) {
        return false;
    }
    // After a failover, a retried write would fail with READONLY. A sentinel prevents that with a
    // pause of its own, which lasts until it has disconnected the clients. So clients retry only if
    // the set of paused actions has changed.
    if holds.paused() != paused {
        retry_waiters(role);
    }
    role.handle(ServiceEvent::HoldsChanged);
    true
}

/// Makes the paused connections repeat their checks, which may now refuse their commands.
pub fn retry_waiters<R: Role>(role: &mut R) {
    role.server().holds().changed.raise();
}

/// Returns whether a hold delays this command. The primary and replicas are never delayed.
pub fn delays<R: Role>(role: &R, command: &Command, connection: &Connection<R>) -> bool {
    let session = connection.session();
    let mut commands = session.with_queued(command);
    let causes = role.server().holds().causes();
    !session.caller.is_primary
        && connection.kind().is_client()
        && commands
            .any(|command| causes.forbid(Actions::of(command.spec, role.may_write(&command))))
}

/// Makes connection `index` retry its command when a hold ends.
pub fn wait<R: Role>(role: &mut R, index: ConnectionId) -> Flow {
    let changed = role.server().holds().changed.next();
    role.server_mut().suspend(index, Wait::Paused, changed)
}

/// Closes the paused clients that have disconnected, or their commands would run long after they
/// have given up. The event loop notices a disconnect only while it receives from the client, and
/// receiving pauses once much input is waiting.
pub(crate) fn close_departed<R: Role>(role: &mut R) {
    let server = role.server();
    if server.holds().paused().is_empty() {
        return;
    }
    let mut departed = Vec::new();
    for (index, connection) in server.connections().iter() {
        if connection.wait() == Wait::Paused
            && connection.is_receiving_paused()
            && !connection.session().caller.is_primary
            && server.sockets().has_peer_ended(connection.slot())
        {
            departed.push(index);
        }
    }
    for index in departed {
        role.close_connection(index);
    }
}
