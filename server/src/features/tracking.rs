//! The connection side of client-side caching: starting and ending CLIENT TRACKING, and waking
//! connections with invalidations.
//!
//! See [`ringfort_core::tracking`] for how invalidations are posted and ordered.

use std::sync::Arc;

use ringfort_core::tracking::{Inbox, Tracker, TrackingMode, TrackingOptions, TrackingRequest};
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};

use crate::connection::state::Connection;
use crate::features::eviction;
use crate::role::client::Client;
use crate::role::close::end_tracking;
use crate::role::operations::Role;
use crate::role::tasks::{Handle, on_all_workers};

/// Handles `CLIENT TRACKING ON | OFF [REDIRECT id] [PREFIX prefix …] [BCAST] [OPTIN] [OPTOUT]
/// [NOLOOP]`, which turns client-side caching invalidations on or off.
pub(crate) async fn switch<R: Role>(client: &Client<R>, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let request = TrackingRequest::parse(args)?;
    let redirect = match request.redirect {
        Some(id) => Some(inbox_of(&client.worker, id).await?),
        None => None,
    };
    if args.is(2, "on") {
        client
            .with_connection(|role, connection| begin(role, connection, &request, redirect))
            .transpose()?;
    } else if args.is(2, "off") {
        client.with_connection(end_tracking);
    } else {
        return Err(Error::SYNTAX);
    }
    Ok(client.reply(|reply| reply.ok()))
}

async fn inbox_of<R: Role>(worker: &Handle<R>, client: u64) -> Result<Arc<Inbox>, Error> {
    let open = move |role: &mut R| {
        let here = role.server().id();
        let connections = role.server_mut().connections_mut();
        Some(
            connections
                .client(client)
                .filter(|connection| connection.kind().is_client())?
                .open_inbox(here),
        )
    };
    let found = on_all_workers(worker, open).await.into_iter().flatten().next();
    found.ok_or(Error::new("ERR The client ID you want redirect to does not exist"))
}

fn begin<R: Role>(
    role: &mut R,
    connection: &mut Connection<R>,
    request: &TrackingRequest,
    redirect: Option<Arc<Inbox>>,
) -> CommandResult {
    let mode = request.mode(connection.session().tracking())?;
    let no_loop = request.no_loop;
    let inbox = connection.open_inbox(role.server().id());
    let session = connection.session_mut();
    // The link to a primary has no user, and no cache.
    let Some((tracking, user)) = role.tracking().zip(session.user().cloned()) else {
        return Ok(());
    };
    let tracker =
        Tracker { user, inbox, redirect, no_loop, is_broadcast: mode == TrackingMode::Broadcast };
    let id = tracking.register(session.caller.tracker, tracker);
    let mut prefixes =
        session.replace_tracking(None).map(|former| former.prefixes).unwrap_or_default();
    prefixes.extend(request.prefixes().iter().map(|prefix| tracking.add_prefix(id, prefix)));
    let redirect = request.redirect;
    let options =
        TrackingOptions { id, mode, no_loop, redirect, is_redirect_broken: false, prefixes };
    session.replace_tracking(Some(options));
    Ok(())
}

/// Updates the ACL user that is registered for a CLIENT TRACKING connection, after its user or that
/// user's rules have changed.
pub(crate) fn user_changed<R: Role>(role: &mut R, connection: &Connection<R>) {
    let session = connection.session();
    if let (Some(tracking), Some(id), Some(user)) =
        (role.tracking(), session.caller.tracker, session.user())
    {
        tracking.set_user(id, user);
    }
}

/// Enforces the tracking table's size limit and delivers this iteration's invalidations, with one
/// message per worker.
#[cold]
pub(crate) fn end_iteration<R: Role>(role: &mut R) {
    let Some(tracking) = role.tracking() else { return };
    for of_worker in tracking.end_iteration().chunk_by(|one, other| one.worker == other.worker) {
        let clients: Vec<u64> = of_worker.iter().map(|address| address.client).collect();
        role.post(of_worker[0].worker, move |role| {
            clients.into_iter().for_each(|client| deliver(role, client));
        });
    }
}

#[inline]
pub(crate) fn has_work<R: Role>(role: &mut R) -> bool {
    role.tracking().is_some_and(|tracking| tracking.has_work())
}

/// Removes stale entries from the client tracking table. Called periodically; only worker 0 does
/// the work.
pub(crate) fn sweep<R: Role>(role: &mut R) {
    if role.server().id() == 0
        && let Some(tracking) = role.tracking()
    {
        tracking.sweep();
    }
}

/// Writes the client tracking invalidations posted for the client with this ID, and schedules its
/// flush. May evict clients if that exceeds `maxmemory-clients`.
fn deliver<R: Role>(role: &mut R, client: u64) {
    let server = role.server_mut();
    let Some(index) = server.connections().client_index(client) else { return };
    let Some(mut connection) = server.take_connection(index) else { return };
    connection.write_invalidations();
    server.mark_dirty(index, &mut connection);
    let is_too_much =
        eviction::may_exceed_client_limit(server, &connection, connection.waiting_output_bytes());
    server.put_connection(index, connection);
    if is_too_much {
        eviction::evict_clients(role);
    }
}
