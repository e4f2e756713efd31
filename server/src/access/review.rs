//! Applies ACL changes to existing connections, and ends the subscriptions, streams and waits that
//! are no longer permitted.

use std::sync::Arc;

use ringfort_acl::CheckContext;
use ringfort_commands::table::{Command, Handler, ProcessRole, lookup};
use ringfort_core::clients::pubsub::SubscriptionKind;
use ringfort_resp::args::OwnedArgs;

use crate::connection::id::ConnectionId;
use crate::connection::session::Session;
use crate::connection::state::{Connection, Unblock};
use crate::connection::subscription::{Change, word};
use crate::features::tracking;
use crate::role::close::kill;
use crate::role::operations::Role;
use crate::role::server::Server;
use crate::role::service::ServiceEvent;

/// Updates this worker's connections to the current ACL definitions of their users. Closes those
/// whose user was deleted or may no longer have their subscriptions or streams, and ends blocking
/// commands that are now forbidden. `by` is the ID of the client that made the change.
pub fn review<R: Role>(role: &mut R, by: u64) {
    let mut has_changed = false;
    let mut closing = Vec::new();
    for index in (0..role.server().connections().capacity()).map(ConnectionId) {
        let Some(mut connection) = role.server_mut().take_connection(index) else { continue };
        let server = role.server_mut();
        if let Some(old) = connection.session().user()
            && let new = server.settings().current_user(old)
            && !Arc::ptr_eq(old, &new)
        {
            has_changed = true;
            let is_gone = server.settings().users.named(new.name()).is_none();
            // If the user now needs no password, a new connection would start authenticated, so
            // this one counts as authenticated too.
            connection.session_mut().authenticated |= new.is_open();
            connection.session_mut().set_user(new);
            end_wait_for_replicas(server, &mut connection);
            tracking::user_changed(role, &connection);
            if is_gone || has_forbidden_feed(role, &connection) {
                closing.push(index);
            }
        }
        role.server_mut().put_connection(index, connection);
    }
    if has_changed {
        role.handle(ServiceEvent::UsersChanged);
    }
    closing.into_iter().for_each(|index| kill(role, index, by));
}

/// Returns whether the connection has a subscription, MONITOR feed or replication stream that its
/// user may not request. Closing is the only way to tell the client that it has ended.
pub(super) fn has_forbidden_feed<R: Role>(role: &R, connection: &Connection<R>) -> bool {
    let session = connection.session();
    if session.restricted_user().is_none() {
        return false;
    }
    let has_forbidden_subscription = |kind| {
        let names = role.subscribers().map(|all| all.names_of(connection.subscriber(), kind));
        names.iter().flatten().any(|name| !may_listen(session, kind, name))
    };
    session.monitor && !may_run(session, "monitor")
        || connection.kind().is_replica() && !may_run(session, connection.synced_by())
        || [SubscriptionKind::Channel, SubscriptionKind::Pattern, SubscriptionKind::ShardChannel]
            .into_iter()
            .any(has_forbidden_subscription)
}

/// Returns whether the session's user may subscribe to the channel or pattern `name`.
pub(crate) fn may_listen(session: &Session, kind: SubscriptionKind, name: &[u8]) -> bool {
    let Some(user) = session.restricted_user() else { return true };
    let args = OwnedArgs::new([word(kind, Change::Join).as_bytes(), name]);
    // Channels belong to no database, and all roles check a subscription alike.
    let scope = CheckContext { database: 0, databases: 0, role: ProcessRole::OfData };
    Command::of(args.args()).is_ok_and(|command| user.check(&command, scope).is_ok())
}

/// Returns whether the session's user may run the command `name`, regardless of its arguments.
pub(crate) fn may_run(session: &Session, name: &str) -> bool {
    session
        .restricted_user()
        .is_none_or(|user| lookup(name.as_bytes()).is_some_and(|spec| user.may_run(spec)))
}

/// Ends a WAIT or WAITAOF that is no longer permitted, as CLIENT UNBLOCK would. The role handles
/// clients blocked on keys.
fn end_wait_for_replicas<R: Role>(server: &mut Server<R>, connection: &mut Connection<R>) {
    let name = connection.last_command();
    let is_of_node =
        lookup(name.as_bytes()).is_some_and(|spec| matches!(spec.handler, Handler::Node(_)));
    if is_of_node
        && !may_run(connection.session(), name)
        && let Some(call) = connection.unblock(Unblock::Error)
    {
        server.calls_mut().finish(call, ());
    }
}
