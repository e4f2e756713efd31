//! Handles REPLCONF from this node's replicas, each on the worker of its connection: their
//! announcements before a sync, and their acknowledgements.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_cluster::id::NodeId;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_replication::handshake::{ReplconfOption, parse_replconf};
use ringfort_replication::primary::{Feed, FeedAction};
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_server::{Connection, ConnectionId, Flow};

use crate::ack::wake_ack_waiters;
use crate::link::{acknowledge, take_record};
pub use crate::psync::psync;
use crate::serve::{address_of, perform_feed_action};
use crate::session::ReplicaSession;
use crate::synchronous::{commit, members};
use crate::{Context, ReplicaStage, channels, older_replicas, transfers};

/// Handles `REPLCONF option value ...`: stores what a replica announces, processes its ACK, or
/// records a GETACK from the primary. It also carries the requests of synchronous replication.
pub fn replconf<C: Context>(
    cx: &mut C,
    index: ConnectionId,
    connection: &mut Connection<C>,
    args: &Args,
) -> Result<Flow, Error> {
    if connection.kind().link().is_some() {
        // GETACK from the primary requests this node's offset.
        if args.is(1, "getack") {
            acknowledge(connection);
            take_record(cx, args);
        }
        return Ok(Flow::Next);
    }
    if args.len() == 3 && args.is(1, members::OPTION) {
        return members::answer(cx, index, connection, args.at(2));
    }
    let request = parse_replconf(args)?;
    let has_version =
        request.options.iter().any(|option| matches!(option, ReplconfOption::Version(_)));
    let has_older_replica = request.options.contains(&ReplconfOption::OlderReplica);
    for option in request.options {
        match option {
            ReplconfOption::OlderReplica => {}
            ReplconfOption::Ack { offset, fsynced } => {
                if let Some(replica) =
                    connection.kind().replica().and_then(|session| session.shared.as_ref())
                {
                    older_replicas::note_report(cx, replica, has_older_replica);
                }
                acknowledged(cx, connection, offset, fsynced.unwrap_or(0));
            }
            ReplconfOption::Received(_) | ReplconfOption::Cancel => {
                control_transfer(cx, connection, option);
            }
            _ if connection.kind().is_replica() => {}
            _ => {
                if let Some(replica) = connection.kind_mut().announced() {
                    announce(cx, replica, option)?;
                }
            }
        }
    }
    if request.answered {
        let replica = if has_version { connection.kind_mut().announced() } else { None };
        let description = replica.and_then(|replica| describe_stream(replica));
        connection.reply().simple(description.as_deref().unwrap_or("OK"));
    }
    Ok(Flow::Next)
}

/// Returns the dialect to name to a replica, followed by any other filter defaults than the
/// standard ones. Earlier releases of Ringfort would mistake an unknown name for Valkey's dialect,
/// so they get the plain name of Redis's.
fn describe_stream(replica: &ReplicaSession) -> Option<String> {
    let dialect = replica.dialect?;
    let is_unknown = dialect.is_earlier_redis() && !replica.capabilities.redis_dialects;
    let name = if is_unknown { Dialect::Redis.name() } else { dialect.name() };
    Some(match replica.filter_defaults {
        Some(defaults) if !defaults.is_standard() => format!("{name} {defaults}"),
        _ => name.to_owned(),
    })
}

/// Stores an `option` that a replica has sent before its PSYNC.
fn announce(
    cx: &impl Context,
    replica: &mut ReplicaSession,
    option: ReplconfOption,
) -> Result<(), Error> {
    match option {
        ReplconfOption::ListeningPort(port) => replica.port = port,
        ReplconfOption::IpAddress(ip) => replica.announced_ip = Some(ip),
        ReplconfOption::Capabilities(more) => {
            replica.capabilities = replica.capabilities.with(more)
        }
        ReplconfOption::Version(version) => {
            replica.version = version;
            // Only Ringfort announces this capability.
            replica.dialect = replica.capabilities.rdb_14.then(|| cx.history().dialect());
            let reads_defaults = replica.capabilities.filter_defaults;
            replica.filter_defaults = reads_defaults.then(|| cx.history().filter_defaults());
        }
        ReplconfOption::ClusterNodeId(id) => replica.member = NodeId::parse(&id),
        ReplconfOption::Ticket(ticket) => replica.ticket = Some(ticket),
        ReplconfOption::RdbOnly(only) => replica.rdb_only = only,
        ReplconfOption::RdbFilter { .. } => replica.without_keys = true,
        ReplconfOption::Resume(point) => {
            transfers::named(cx, point.token)?;
            replica.resume = Some(point);
        }
        option => channels::announce(cx, &mut replica.channel, option)?,
    }
    Ok(())
}

/// Handles a replica's confirmation or cancellation of its interleaved sync.
fn control_transfer<C: Context>(
    cx: &mut C,
    connection: &mut Connection<C>,
    option: ReplconfOption,
) {
    let index = connection.index();
    let Some(transfer) = connection.kind().replica().and_then(|session| session.transfer.clone())
    else {
        return;
    };
    let ReplconfOption::Received(position) = option else { return transfer.cancel(cx) };
    if let Err(error) = transfer.confirm(cx, address_of(cx, index), position) {
        let name = transfer.replica.name();
        ringfort_server::warning!("Replica {name} confirmed bytes that it cannot have: {error}");
        transfer.cancel(cx);
    }
    cx.server_mut().mark_dirty(index, connection);
}

/// Returns the IP address that `connection` comes from.
pub fn host_of(connection: &Connection<impl Context>) -> &str {
    let peer = connection.peer();
    let host = peer.rsplit_once(':').map_or(peer, |(ip, _)| ip);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Handles a REPLCONF ACK from a replica: records its applied and fsynced offsets, ends its full
/// sync, and wakes waiters such as WAIT. Closes the link if `offset` is past the end of the log.
fn acknowledged<C: Context>(cx: &mut C, connection: &mut Connection<C>, offset: u64, synced: u64) {
    let index = connection.index();
    let Some(session) = connection.kind_mut().replica_mut() else { return };
    let Some(replica) = session.shared.clone() else { return };
    let end = cx.history().log.end();
    if offset > end {
        // The replica has a different history, so its acknowledgement must not count for WAIT.
        ringfort_server::warning!(
            "Replica acknowledged offset {offset}, but this node is only at {end}: closing the link."
        );
        connection.close_after_reply();
        cx.server_mut().mark_dirty(index, connection);
        return;
    }
    replica.ack.fetch_max(offset, Relaxed);
    replica.synced.fetch_max(synced, Relaxed);
    replica.ack_ms.store(cx.now().mono_ms(), Relaxed);
    let action = end_full_sync(cx, index, session);
    if let Some(ticket) = session.ticket
        && session.stage() == ReplicaStage::Online
    {
        commit::acknowledged(cx, &ticket, connection.id(), offset);
    }
    if let Some(action) = action {
        perform_feed_action(cx, connection, action);
        cx.server_mut().mark_dirty(index, connection);
    }
    wake_ack_waiters(cx);
}

/// Switches a connection to the live stream, if its replica can have loaded the snapshot.
fn end_full_sync(
    cx: &impl Context,
    index: ConnectionId,
    session: &mut ReplicaSession,
) -> Option<FeedAction> {
    let Some(transfer) = &session.transfer else { return session.update(Feed::handle_ack) };
    let (unsent, reader) = transfer.finish(cx, address_of(cx, index))?.finish();
    let name = transfer.replica.name();
    ringfort_server::notice!("Sent the snapshot to replica {name}");
    session.transfer = None;
    Some(session.update(|feed| feed.end_transfer(unsent, reader)))
}
