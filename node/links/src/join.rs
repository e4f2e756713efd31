//! A replica's request to join its primary's term, which precedes each handshake in a synchronous
//! shard, the primary's check of the resulting ticket, and the records that the replica then gets.
//!
//! A replica with neither a shard nor `min-sync-replicas` sends an ordinary PSYNC. A synchronous
//! primary answers that with an invitation, so other primaries see nothing new.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_replication::primary::Requester;
use ringfort_replication::synchronous::{Address, Join, Machine, Ticket};
use ringfort_server::Handle;
use ringfort_server::tasks::sleep_ms;

use crate::link::update_follower;
use crate::synchronous::driver::{request_tick, step_locked};
use crate::synchronous::members;
use crate::{Context, ReplicaSession, failover, role};

/// The pause before a cluster node asks a primary again that is still a replica.
const REDIRECTED_MS: u64 = 20;

/// The attempt to connect has failed or is obsolete.
pub struct NotJoined;

/// Returns the ticket for the follower's `attempt`, or `None` if this node replicates
/// asynchronously.
pub async fn obtain_ticket(
    cx: &Handle<impl Context>,
    attempt: u64,
) -> Result<Option<Ticket>, NotJoined> {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let synchronous = &shared.synchronous;
    let follower = || shared.follower();
    let is_invited = synchronous.is_invited.swap(false, Relaxed);
    let fetch_ticket = synchronous.machine().fetch_ticket();
    let is_configured = cx.borrow().config().replication.min_sync_replicas > 0;
    if fetch_ticket.is_some() || !(is_invited || is_configured || synchronous.is_member()) {
        return Ok(fetch_ticket);
    }
    while follower().is_connecting(attempt) {
        let (asks_takeover, link) = {
            let follower = follower();
            (follower.asks_takeover(), follower.report().clone())
        };
        let primary = Address::new(&link.host, link.port);
        let own = members::own_address(cx.borrow().config());
        let request = synchronous.machine().join_request(own, asks_takeover);
        let reply = members::send(cx, &primary, &request.ok_or(NotJoined)?).await;
        let role_lock = shared.role_changes.lock().await;
        if !follower().is_connecting(attempt) {
            break;
        }
        let reply = reply.map_err(|error| fail_join(cx, format!("{primary}: {error}")))?;
        let join = step_locked(cx, |machine, _| machine.handle_join_reply(reply)).await;
        let join = synchronous.machine().confirm_join(join);
        let pause_ms = match join {
            Join::Proceed(ticket) => {
                if ticket.is_some() && shared.history.has_diverged() {
                    // Only a full sync makes the data match the log again.
                    shared.history.update(|history| {
                        history.require_full_sync(ringfort_process::random::replid())
                    });
                }
                return Ok(ticket);
            }
            Join::Retry { after_ms } => after_ms,
            Join::Redirect(other)
                if !cx.borrow().config().cluster.cluster_enabled && !asks_takeover =>
            {
                ringfort_server::event!(
                    Role,
                    Notice,
                    "{primary} is a replica. Following its primary {other} instead"
                );
                role::follow_locked(cx, other.host().to_owned(), other.port(), role::Follow::Plain)
                    .await;
                break;
            }
            Join::Redirect(_) => REDIRECTED_MS,
            Join::Refuse(reason) => {
                if asks_takeover {
                    failover::answered(&mut *cx.borrow_mut(), false);
                }
                return Err(fail_join(cx, reason));
            }
        };
        drop(role_lock);
        sleep_ms(cx, pause_ms).await;
    }
    Err(NotJoined)
}

fn fail_join(cx: &Handle<impl Context>, reason: String) -> NotJoined {
    ringfort_server::warning!("Cannot join the MASTER's term: {reason}");
    update_follower(&mut *cx.borrow_mut(), |follower, _| follower.handle_handshake_error(reason));
    NotJoined
}

/// Handles the primary's invitation, which has ended a handshake.
pub fn accept_invitation(cx: &mut impl Context) {
    ringfort_server::notice!("The MASTER replicates synchronously. Joining its shard");
    cx.replication().shared.synchronous.is_invited.store(true, Relaxed);
    update_follower(cx, |follower, _| follower.reconnect_at_once());
}

/// Classifies the sender of a PSYNC by its ticket, and warns about one that cannot obtain any.
pub fn check_ticket(machine: &Machine, session: &ReplicaSession) -> Requester {
    match &session.ticket {
        Some(ticket) if !machine.admits(ticket) => Requester::Outdated,
        Some(ticket) if ticket.is_fetch => Requester::Candidate,
        Some(_) => Requester::Member,
        None if !machine.invites_replicas() || session.rdb_only => Requester::Asynchronous,
        None if session.capabilities.quorum => Requester::Invited,
        None => {
            ringfort_server::warning!(
                "A replica that does not count towards min-sync-replicas is connecting. Promoting \
                 it can lose committed writes: set replica-priority 0 or \
                 cluster-replica-no-failover yes on it"
            );
            Requester::Asynchronous
        }
    }
}

/// Appends applied `bytes` to a replica's log, and passes the records among them to the machine.
/// Both happen under the machine's lock, or another worker could read a log end that does not match
/// the machine's records.
pub fn log_with_records(cx: &mut impl Context, bytes: &[u8]) {
    let records = std::mem::take(&mut cx.replication_mut().records);
    let mut machine = cx.replication().shared.synchronous.machine();
    cx.history().log.append_raw(bytes);
    for record in records {
        machine.handle_record(record);
    }
    drop(machine);
    request_tick(cx);
}
