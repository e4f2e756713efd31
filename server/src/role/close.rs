//! Closing a connection, and ending its session.

use crate::connection::id::ConnectionId;
use crate::connection::peer_handler::PeerHandler;
use crate::connection::state::Connection;
use crate::role::operations::Role;
use crate::role::service::ServiceEvent;

/// Closes connection `index` on behalf of client `by`, as for CLIENT KILL. The socket is shut down
/// at once, so `by` can rely on that when it gets its reply. A client that kills itself is closed
/// after its reply.
pub(crate) fn kill<R: Role>(role: &mut R, index: ConnectionId, by: u64) {
    let Some(connection) = role.server_mut().connection(index) else { return };
    if connection.id() == by {
        // A client that kills itself gets its reply first.
        connection.close_after_reply();
        return;
    }
    let slot = connection.slot();
    role.server_mut().sockets_mut().hang_up(slot);
    role.close_connection(index);
}

/// Closes connection `index` immediately and releases its session's state; see
/// [`Role::close_connection`].
pub(crate) fn close<R: Role>(role: &mut R, index: ConnectionId) {
    if let Some(wait) = role.server_mut().end_open_wait(index) {
        role.server_mut().settle_wait(index, wait);
    }
    role.server_mut().name_log_entries();
    let Some(mut connection) = role.server_mut().take_connection(index) else {
        return;
    };
    if !R::PeerHandler::may_close(role, index, &mut connection) {
        role.server_mut().put_connection(index, connection);
        return;
    }
    if let Some(call) = connection.blocked_on() {
        role.server_mut().calls_mut().finish(call, ());
    }
    role.handle(ServiceEvent::ConnectionClosed(index, &mut connection));
    forget_session(role, &mut connection);
    if let Some((tracking, inbox)) = role.tracking().zip(connection.inbox()) {
        tracking.close(inbox);
    }
    role.server_mut().detach(&mut connection);
}

/// Releases the session's state outside the connection: watches, subscriptions, tracking and
/// MONITOR.
pub(crate) fn forget_session<R: Role>(role: &mut R, connection: &mut Connection<R>) {
    if role.server().connections().has_deferred_pushes() {
        let index = connection.index();
        role.server_mut().connections_mut().deliver_deferred_pushes(index, connection);
    }
    role.handle(ServiceEvent::SessionEnded(connection));
    end_tracking(role, connection);
    if connection.session().monitor {
        connection.session_mut().monitor = false;
        role.server_mut().monitors_mut().remove(connection.index());
    }
}

/// Turns CLIENT TRACKING off for a connection. Its inbox for invalidations stays, because other
/// clients may redirect to it.
pub(crate) fn end_tracking<R: Role>(role: &mut R, connection: &mut Connection<R>) {
    let session = connection.session_mut();
    if let Some((tracking, options)) = role.tracking().zip(session.replace_tracking(None)) {
        session.set_opted(false);
        tracking.end(&options);
    }
}
