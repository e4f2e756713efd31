//! Handles PSYNC and SYNC: turns a client's connection into a replica's, and starts a partial
//! resynchronization or a full sync. Runs on the worker of that connection.

use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU64};
use std::sync::{Arc, Mutex};

use ringfort_config::RdbCompat;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_persistence::snapshot::rdb_version;
use ringfort_replication::identity::{PsyncDecision, PsyncRequest, Replid};
use ringfort_replication::interleaved::ResumePoint;
use ringfort_replication::log::Reader;
use ringfort_replication::primary::{Admission, Feed, PsyncFacts, SyncKind, readable_versions};
use ringfort_replication::rdb::writer;
use ringfort_resp::args::{Args, OwnedArgs};
use ringfort_resp::error::Error;
use ringfort_server::session::ReplyMode;
use ringfort_server::{Connection, ConnectionId, Flow, lock, start_task};
use ringfort_store::rdb::{NewerVersions, crc64};

use crate::ack::wake_ack_waiters;
use crate::channels::{self, Channel, Offer};
use crate::failover::is_failing_over;
use crate::full_sync::{start_sync_if_due, sync_settings};
use crate::join::check_ticket;
use crate::payload::{WaitingReplica, full_resync_line};
use crate::publish::trim_backlog;
use crate::requests::host_of;
use crate::role::count_good_replicas;
use crate::serve::{add_reader, address_of};
use crate::session::ReplicaSession;
use crate::synchronous::gate;
use crate::transfers::{self, Transfer};
use crate::{Context, Replica, ReplicaStage, missed_ttls, older_replicas, restart};

/// Replicas that announce at least this version accept CLUSTER SETSLOT in the stream.
const READS_OPEN_SLOTS: [u8; 3] = [8, 0, 0];

/// Replicas that announce at least this version accept the command that names the successor of a
/// primary that is shutting down.
const TAKES_SUCCESSORS: [u8; 3] = [9, 0, 0];

/// The maximum bytes of unsent replies, to earlier pipelined commands, that a connection may have
/// when it becomes a replica.
const OUTPUT_MAX: usize = 1 << 16;

/// Handles `PSYNC replid offset [FAILOVER]` and `SYNC`: turns the connection into a replica,
/// and either continues from the backlog or queues it for a full sync. With FAILOVER, this node
/// is promoted first.
pub fn psync<C: Context>(
    cx: &mut C,
    index: ConnectionId,
    connection: &mut Connection<C>,
    args: &Args,
) -> Result<Flow, Error> {
    if connection.kind().is_replica() || connection.kind().link().is_some() {
        return Ok(Flow::Next);
    }
    let session = connection.session();
    if session.subscriptions + session.shard_subscriptions > 0 || session.monitor {
        return Err(Error::new(
            "ERR A client with subscriptions, or in MONITOR, can't be a replica",
        ));
    }
    if cx.server().shared().shutting_down.load(Relaxed) {
        return Err(Error::new("ERR Can't SYNC while the server is shutting down"));
    }
    let shared = &cx.replication().shared;
    let Some(session) = connection.kind_mut().announced() else { return Ok(Flow::Next) };
    // Each lock is taken in its own statement, so that no two are held together.
    let requester = check_ticket(&shared.synchronous.machine(), session);
    let is_failing_over = is_failing_over(cx);
    let is_replica = shared.history.is_replica();
    let replid = shared.history.identity().replid();
    let is_linked = shared.follower().is_up();
    let is_confirmed = cx.feeds_replicas();
    let is_stranger = session.member.is_some() && cx.is_alone_in_cluster_shard();
    // The gate does not hold a replica's output, so replies that still need a commit would be sent
    // too early if the connection became a replica now.
    let has_pending_output = !connection.output().is_empty()
        && (connection.waiting_output_bytes() > OUTPUT_MAX
            || gate::has_undecided_replies(cx, connection));
    let facts = PsyncFacts {
        replid,
        is_replica,
        is_linked,
        is_failing_over,
        is_confirmed,
        is_stranger,
        has_pending_output,
    };
    if facts.admit(requester, args)? == Admission::TakeOver {
        return Ok(take_over(cx, connection, args));
    }
    cx.publish_propagated();
    let asked = if args.len() == 3 { Some(PsyncRequest::parse(args)?) } else { None };
    let host = host_of(connection).to_owned();
    let Some(session) = connection.kind_mut().announced() else { return Ok(Flow::Next) };
    if let Some(asked) = &asked {
        let address = (session.announced_ip.clone().unwrap_or(host), session.port);
        restart::admit_psync(cx, asked, address)?;
    }
    // A snapshot that is followed by a stream (`redis-cli --replica`) must contain all keys, so
    // the filter applies only with `rdb-only`.
    if session.without_keys && session.rdb_only {
        send_functions(cx, connection, asked.is_some());
    } else if let Some(point) = session.resume.take() {
        resume_transfer(cx, connection, point)?;
    } else {
        synchronize(cx, index, connection, asked)?;
    }
    Ok(Flow::Next)
}

/// Starts a partial resynchronization or a full sync. `asked` is `None` for SYNC.
fn synchronize<C: Context>(
    cx: &mut C,
    index: ConnectionId,
    connection: &mut Connection<C>,
    asked: Option<PsyncRequest>,
) -> Result<(), Error> {
    let Some(replica) = describe_replica(cx, connection) else { return Ok(()) };
    channels::remove_offer(cx, replica.id);
    let host = host_of(connection).to_owned();
    let Some(session) = connection.kind_mut().announced() else { return Ok(()) };
    if session.filter_defaults.is_some_and(|named| named != cx.history().filter_defaults()) {
        return Err(Error::new("TRYAGAIN The stream's settings have changed during the handshake"));
    }
    let name = replica.name();
    let channel = session.channel;
    ringfort_server::notice!("Replica {name} requests a sync");
    let reader = match (&asked, channel) {
        (Some(asked), Channel::Joining { snapshot_id }) => {
            Some(channels::join(cx, address_of(cx, index), snapshot_id, asked)?)
        }
        (Some(asked), Channel::Only) if !session.rdb_only => {
            find_in_backlog(cx, asked, &replica, session.dialect)
        }
        _ => None,
    };
    // A replica that asks again will not resume its suspended transfer. But replicas behind one
    // address may have the same name, so the transfer could be another's. A replica that gets a
    // partial resync has received its whole snapshot, so it cancels only a transfer that has ended.
    let is_own = |transfer: &&Arc<Transfer>| {
        transfer.replica.name() == name && (reader.is_none() || transfer.has_ended())
    };
    for transfer in transfers::suspended(cx).iter().filter(is_own) {
        transfers::cancel_because(cx, transfer, "the replica has asked for another sync");
    }
    if let Some(reader) = reader {
        continue_from(cx, index, connection, replica, reader);
        return Ok(());
    }
    let is_negotiable = asked.is_some() && !session.rdb_only && channel == Channel::Only;
    let versions = newer_versions_of(cx, session, &host);
    let offer = Offer { main_id: replica.id, host, listening_port: session.port, versions };
    let framing = match sync_settings(cx).choose(session.capabilities, is_negotiable) {
        SyncKind::Direct(framing) => framing,
        SyncKind::RdbChannel => {
            channels::add_offer(cx, offer);
            let line = format!("+RDBCHANNELSYNC {}\r\n", replica.id);
            channels::await_snapshot_channel(cx, &replica, address_of(cx, index), session);
            attach(cx, connection, replica, true, &line);
            return Ok(());
        }
        SyncKind::DualChannel => {
            channels::add_offer(cx, offer);
            connection.reply().simple("DUALCHANNELSYNC");
            return Ok(());
        }
    };
    session.update(Feed::await_snapshot);
    let waiting = WaitingReplica {
        address: address_of(cx, index),
        replica: Arc::clone(&replica),
        framing,
        channel,
        newer_versions: versions,
        by_sync: asked.is_none(),
        since_ms: cx.now().mono_ms(),
    };
    attach(cx, connection, replica, asked.is_some(), "");
    wait_for_snapshot(cx, waiting);
    Ok(())
}

/// Returns the RDB versions after 10 that a replica is known to read.
fn newer_versions_of(cx: &impl Context, session: &ReplicaSession, host: &str) -> NewerVersions {
    if session.version == [0; 3]
        && let Some(versions) = channels::versions_of_main(cx, session, host)
    {
        return versions;
    }
    let compat = cx.config().persistence.rdb_compat;
    // An older RDB version may lack committed data, so `rdb-compat` does not limit the snapshot for
    // a member of a synchronous shard.
    let is_limited = compat != RdbCompat::Auto && session.ticket.is_none();
    let configured = is_limited.then(|| compat.newer_versions());
    readable_versions(session.version, session.capabilities, configured)
}

/// Creates the state that all workers share of the replica on `connection`.
fn describe_replica<C: Context>(cx: &C, connection: &mut Connection<C>) -> Option<Arc<Replica>> {
    let id = connection.id();
    let host = host_of(connection).to_owned();
    let session = connection.kind_mut().announced()?;
    Some(Arc::new(Replica {
        id,
        history: cx.replication().shared.histories.load(Acquire),
        address: Mutex::new(session.announced_ip.clone().unwrap_or(host)),
        port: AtomicU16::new(session.port),
        stage: AtomicU8::new(ReplicaStage::Announced as u8),
        ack: AtomicU64::new(0),
        synced: AtomicU64::new(0),
        ack_ms: AtomicU64::new(cx.now().mono_ms()),
        position: AtomicU64::new(u64::MAX),
        reads_open_slots: session.version >= READS_OPEN_SLOTS,
        takes_successors: session.version >= TAKES_SUCCESSORS,
        may_lack_field_ttls: older_replicas::may_lack_field_ttls(cx, session),
        awaits_stream_warning: AtomicBool::new(older_replicas::is_other_product(session)),
        has_older_replica: AtomicBool::new(false),
        member: session.member,
        ticket: session.ticket,
        throttle: Mutex::default(),
    }))
}

/// Turns the connection into that of `replica`. After the reply `line`, it gets no more replies.
fn attach<C: Context>(
    cx: &mut C,
    connection: &mut Connection<C>,
    replica: Arc<Replica>,
    is_psync: bool,
    line: &str,
) {
    connection.become_replica(if is_psync { "psync" } else { "sync" });
    connection.session_mut().reply_mode = ReplyMode::Off;
    connection.output_mut().extend_from_slice(line.as_bytes());
    if cx.config().replication.repl_disable_tcp_nodelay
        && let Err(error) = ringfort_net::connect::set_nodelay(connection.file(), false)
    {
        ringfort_server::verbose!("Could not set socket options of a replica: {error}");
    }
    cx.server_mut().mark_dirty(connection.index(), connection);
    let Some(session) = connection.kind_mut().replica_mut() else { return };
    replica.stage.store(session.stage() as u8, Relaxed);
    let mut replicas = cx.replication().shared.replicas();
    // A replica that is listed twice would be counted twice. So skip its snapshot connection, and a
    // replica that resumes before this node has noticed the loss of its old connection.
    if !session.channel.is_snapshot() && replicas.iter().all(|other| other.id != replica.id) {
        replicas.push(Arc::clone(&replica));
    }
    drop(replicas);
    cx.replication().shared.was_backlog_needed.store(true, Relaxed);
    if replica.may_lack_field_ttls {
        older_replicas::note_arrived(cx);
    }
    session.shared = Some(replica);
}

/// Returns a reader at the requested offset, if the backlog has it. The commands from there must be
/// in the `dialect` that the replica expects, if any.
fn find_in_backlog(
    cx: &impl Context,
    asked: &PsyncRequest,
    replica: &Replica,
    dialect: Option<Dialect>,
) -> Option<(Reader, Replid)> {
    let name = replica.name();
    // Trim first, so that the decision does not depend on when the backlog was last trimmed.
    trim_backlog(cx);
    let shared = &cx.replication().shared;
    let log = &shared.history.log;
    let identity = shared.history.identity();
    // A replica that is further behind than its output limit would be disconnected at once, and
    // would ask for the same offset forever.
    let first = match cx.server().settings().output_replica.hard_bytes {
        0 => log.first(),
        limit_bytes => log.first().max(log.end().saturating_sub(limit_bytes as u64)),
    };
    let current = identity.log_dialect();
    let first = match dialect {
        None => first,
        Some(dialect) if dialect == current.dialect => first.max(current.since),
        Some(_) => return None,
    };
    match identity.decide(asked, log.is_active().then(|| first..=log.end())) {
        PsyncDecision::Continue { from } => {
            let accepted = (log.reader_at(from)?, identity.replid());
            // Without the guard, the replica would lose the next such write anyway.
            if !replica.may_lack_field_ttls || !older_replicas::may_guard(cx) {
                return Some(accepted);
            }
            let missed = log.reader_at(from)?;
            // Other workers must not wait for the search.
            drop(identity);
            if !missed_ttls::has_unguarded_write(missed) {
                return Some(accepted);
            }
            ringfort_server::event!(
                Sync,
                Notice,
                "Replica {name} needs a full sync: it may lack hash field TTLs, and has missed a \
                 write that it would then lose"
            );
        }
        PsyncDecision::Full(reason) => {
            ringfort_server::event!(Sync, Notice, "{}", reason.in_words(&name))
        }
    }
    if !asked.is_fresh() {
        shared.counters.sync_partial_err.fetch_add(1, Relaxed);
    }
    None
}

/// Accepts a partial resynchronization of the history `replid` from the position of `reader`.
fn continue_from<C: Context>(
    cx: &mut C,
    index: ConnectionId,
    connection: &mut Connection<C>,
    replica: Arc<Replica>,
    (reader, replid): (Reader, Replid),
) {
    let Some(session) = connection.kind_mut().announced() else { return };
    let shared = &cx.replication().shared;
    let from = reader.offset();
    shared.counters.sync_partial_ok.fetch_add(1, Relaxed);
    ringfort_server::event!(
        Sync,
        Notice,
        "Replica {} gets a partial resync: {} bytes from offset {}",
        replica.name(),
        shared.history.log.end() - from,
        from + 1
    );
    if session.channel == Channel::Only {
        replica.ack.store(from, Relaxed);
        session.update(|feed| feed.handle_continue(reader, cx.now().mono_ms()));
    } else {
        // The replica has none of the data until it has loaded the other connection's snapshot.
        session.channel = Channel::Main;
        session.update(Feed::await_log);
        session.update(|feed| feed.begin_log(reader));
    }
    let line = match session.capabilities.psync2 {
        true => format!("+CONTINUE {replid}\r\n"),
        false => "+CONTINUE\r\n".to_owned(),
    };
    attach(cx, connection, replica, true, &line);
    add_reader(cx, index);
    count_good_replicas(cx);
    wake_ack_waiters(cx);
}

/// Queues a replica for the next full sync.
fn wait_for_snapshot(cx: &mut impl Context, waiting: WaitingReplica) {
    let shared = &cx.replication().shared;
    lock(&shared.waiting).push(waiting);
    let config = &cx.config().replication;
    if shared.persistence.is_snapshot_running() {
        ringfort_server::notice!("The full sync waits for the running snapshot to end");
    } else if config.repl_diskless_sync && config.repl_diskless_sync_delay_seconds > 0 {
        ringfort_server::notice!(
            "The full sync waits for more replicas (repl-diskless-sync-delay)"
        );
    }
    cx.post(0, start_sync_if_due);
}

/// Continues an interleaved sync on `connection`, from the `point` that its replica has named.
fn resume_transfer<C: Context>(
    cx: &mut C,
    connection: &mut Connection<C>,
    point: ResumePoint,
) -> Result<(), Error> {
    let index = connection.index();
    let transfer = transfers::resume(cx, point, address_of(cx, index))?;
    let ResumePoint { token, position } = point;
    let replica = Arc::clone(&transfer.replica);
    ringfort_server::notice!(
        "Resuming the full sync of replica {} at byte {position}",
        replica.name()
    );
    if let Some(session) = connection.kind_mut().announced() {
        session.transfer = Some(transfer);
        session.update(|feed| feed.begin_transfer(cx.now().mono_ms()));
    }
    attach(cx, connection, replica, true, &format!("+RESUME {token} {position}\r\n"));
    add_reader(cx, index);
    Ok(())
}

/// Sends an RDB that contains only the functions, to a client such as
/// `redis-cli --functions-rdb`.
fn send_functions<C: Context>(cx: &C, connection: &mut Connection<C>, is_psync: bool) {
    let mut payload = Vec::new();
    let version = rdb_version(cx, NewerVersions::empty());
    writer::write_header(&mut payload, version);
    cx.functions().current().write_rdb(&mut payload, version);
    let checksum = crc64::checksum(0, &payload);
    writer::write_end(&mut payload, Some(checksum));
    let output = connection.reply_buffer();
    if is_psync {
        let history = &cx.history();
        let line = full_resync_line(&history.identity().replid(), history.log.end());
        output.extend_from_slice(line.as_bytes());
    }
    output.extend_from_slice(format!("${}\r\n", payload.len()).as_bytes());
    output.extend_from_slice(&payload);
    connection.close_after_reply();
}

/// Handles PSYNC ... FAILOVER from this node's primary: promotes this node, then serves the
/// former primary as a replica.
fn take_over<C: Context>(cx: &mut C, connection: &mut Connection<C>, args: &Args) -> Flow {
    let replid = String::from_utf8_lossy(args.at(1)).escape_debug().to_string();
    ringfort_server::notice!(
        "The primary with replication ID {replid} asks this node to take over"
    );
    let own = OwnedArgs::new(args.iter().take(3));
    start_task(cx, connection.index(), connection, move |client| async move {
        super::become_primary(&client.worker).await;
        let answered = client.with_connection(|cx, connection| {
            let sender = ringfort_server::audit::sender(connection);
            ringfort_server::event!(
                Role,
                Notice,
                "This node is now a primary, after a FAILOVER from '{sender}'"
            );
            psync(cx, client.index, connection, &own.args())
        });
        match answered {
            Some(Err(error)) => client.error(error),
            _ => Vec::new(),
        }
    })
}
