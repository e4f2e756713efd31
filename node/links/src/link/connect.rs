//! Connects this replica to its primary: the socket, the handshake, and acting on its outcome.

use std::sync::Arc;
use std::time::Duration;

use ringfort_apply::history::{History, replace_file_doubts, set_primary_doubts};
use ringfort_core::propagation::doubts::Doubts;
use ringfort_net::Stream;
use ringfort_replication::bulk::BulkReader;
use ringfort_replication::handshake::{
    Handshake, HandshakeError, HandshakeOutcome, PrimaryFacts, ReplicaCapabilities,
    ReplicaHandshakeConfig, SyncRequest,
};
use ringfort_replication::identity::Replid;
use ringfort_replication::interleaved::Receiver;
use ringfort_replication::replica::LinkRequest;
use ringfort_replication::synchronous::Ticket;
use ringfort_resp::log_text;
use ringfort_server::conditions::until;
use ringfort_server::session::Session;
use ringfort_server::{Connection, ConnectionId, ConnectionKind, Handle, outgoing};

use crate::link::follower::{primary_address, update_follower};
use crate::link::incoming::{
    Framing, begin_sync, incoming, link_resumed, receive_sync, resume_receiving,
};
use crate::link::{LinkPhase, PrimaryLink, become_streaming, close_link, main_link, protection};
use crate::serve::close_replicas;
use crate::{Context, failover, join};

/// The version announced to the primary: the newest release whose RDB format this node reads.
/// Valkey and Ringfort check it. Given an older version, Valkey would abort a snapshot at the first
/// newer type, without telling the replica why.
const ANNOUNCED_VERSION: &str = "9.2.0";

/// A handshake, with the start of a reply line whose end has not arrived.
pub(super) struct PendingHandshake {
    handshake: Handshake,
    partial: Vec<u8>,
    /// The primary has asked for a second connection, and this is one of the two.
    has_two_channels: bool,
    /// The snapshot point from which this connection has asked Valkey for the log.
    joined: Option<(Replid, u64)>,
}

impl PendingHandshake {
    /// Returns false if the connection has asked for the log of a snapshot that was not installed.
    fn is_at_joined_point(&self, history: &History) -> bool {
        self.joined.is_none_or(|point| point == (history.identity().replid(), history.log.end()))
    }

    pub(super) fn awaits_settings(&self) -> bool {
        self.handshake.awaits_settings()
    }

    /// Returns how many bytes of `data` belong to the handshake.
    fn receive(&mut self, data: &[u8]) -> Result<usize, HandshakeError> {
        let end = data.iter().position(|byte| *byte == b'\n').map_or(data.len(), |at| at + 1);
        self.partial.extend_from_slice(&data[..end]);
        let used = self.handshake.receive(&self.partial)?;
        self.partial.drain(..used);
        Ok(end)
    }
}

async fn open_socket(cx: &Handle<impl Context>) -> Option<Stream> {
    let config = cx.borrow().config().clone();
    let timeout = Duration::from_secs(config.replication.repl_timeout_seconds.into());
    let source = config.network.source_ip();
    let (host, port) = primary_address(&*cx.borrow());
    let is_tls = config.tls.tls_replication;
    let socket = outgoing::open(cx, &host, port, is_tls, source, timeout).await;
    let text = ringfort_server::os_error_text;
    socket
        .map_err(|error| {
            ringfort_server::warning!("Cannot connect to the primary: {}", text(&error))
        })
        .ok()
}

/// Returns the configuration of a handshake that asks for `ask`, and offers nothing optional.
fn handshake_config(cx: &impl Context, ask: SyncRequest) -> ReplicaHandshakeConfig {
    let config = &cx.config();
    let settings = &config.replication;
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    ReplicaHandshakeConfig {
        user: settings.masteruser.as_option().map(<[u8]>::to_vec),
        password: settings.masterauth.as_option().map(<[u8]>::to_vec),
        listening_port: match settings.replica_announce_port {
            0 => config.port_or_other(config.tls.tls_replication),
            port => port,
        },
        announce_ip: text(&settings.replica_announce_ip.to_string()),
        version: ANNOUNCED_VERSION,
        cluster_node_id: None,
        offers: ReplicaCapabilities {
            rdb_14: true,
            redis_dialects: true,
            ..ReplicaCapabilities::default()
        },
        ask,
        failover: false,
        ticket: None,
    }
}

/// Connects to the primary for the follower's `attempt`, and starts the handshake.
pub(super) async fn connect<C: Context>(cx: Handle<C>, attempt: u64) {
    if !cx.borrow().replication().shared.follower().is_following() {
        return;
    }
    let cx = &cx;
    // A cluster names the primary while the node still loads its files. The primary would take a
    // snapshot for each request, which this node could not accept.
    until(cx, |cx| cx.replication().shared.persistence.has_started()).await;
    let (host, port) = primary_address(&*cx.borrow());
    ringfort_server::notice!("Connecting to the primary at {host}:{port}");
    ringfort_server::notice!("Starting the replication handshake");
    let opened = match join::obtain_ticket(cx, attempt).await {
        Ok(ticket) => open_socket(cx).await.map(|socket| (socket, ticket)),
        Err(join::NotJoined) => None,
    };
    let Some((socket, ticket)) = opened else {
        return update_follower(&mut *cx.borrow_mut(), |follower, now_ms| {
            follower.handle_connect_failed(attempt, now_ms);
        });
    };
    let cluster_node_id = C::cluster_node_id(cx).await.map(|id| id.to_string());
    let cx = &mut *cx.borrow_mut();
    if let Some(request) = update_follower(cx, |follower, _| follower.handle_connected(attempt)) {
        let config = ReplicaHandshakeConfig { cluster_node_id, ..main_config(cx, request, ticket) };
        cx.replication_mut().link_index = Some(attach(cx, socket, config, false));
    }
}

/// Returns the configuration of the main connection's handshake.
fn main_config(
    cx: &mut impl Context,
    request: LinkRequest,
    ticket: Option<Ticket>,
) -> ReplicaHandshakeConfig {
    let shared = Arc::clone(&cx.replication().shared);
    let suspended = if request.resumes { incoming(cx) } else { None };
    let ask = match suspended.and_then(|sync| sync.resume_point()) {
        Some(point) => SyncRequest::Resume(point),
        None if request.wants_snapshot => {
            ringfort_server::warning!(
                "Asking the primary for a full sync, to get past the command that cannot be applied"
            );
            SyncRequest::Fresh
        }
        None => {
            // The ID stays locked while the offset is read, so that both belong to one history.
            let identity = shared.history.identity();
            let replid = identity.replid();
            let offset = shared.history.log.end();
            drop(identity);
            ringfort_server::notice!(
                "Asking the primary for a partial resync from {replid}:{}",
                offset + 1
            );
            SyncRequest::Continue { replid, offset }
        }
    };
    let config = &cx.config();
    let offers = ReplicaCapabilities {
        interleaved: config.replication.repl_interleaved_sync && request.accepts_omissions,
        // A ticket is valid for one connection, so a synchronous replica offers no sync over two.
        rdb_channel_repl: config.replication.repl_rdb_channel && ticket.is_none(),
        dual_channel: config.valkey.dual_channel_replication && ticket.is_none(),
        rdb_14: true,
        quorum: true,
        redis_dialects: true,
        filter_defaults: true,
        ..ReplicaCapabilities::default()
    };
    ReplicaHandshakeConfig {
        offers,
        // The other node issues a ticket only as a primary, so it need not be asked to take over.
        failover: request.asks_takeover && ticket.is_none(),
        ticket,
        ..handshake_config(cx, ask)
    }
}

/// Opens the connection for the snapshot, on behalf of the main connection `main` with this
/// `generation`.
async fn open_channel(
    cx: Handle<impl Context>,
    main: ConnectionId,
    generation: u32,
    ask: SyncRequest,
) {
    let socket = open_socket(&cx).await;
    let mut cx = cx.borrow_mut();
    if cx.server_mut().connection_of(main, generation).is_none() {
        return;
    }
    let Some(socket) = socket else { return close_link(&mut *cx) };
    let config = handshake_config(&*cx, ask);
    let index = attach(&mut *cx, socket, config, true);
    cx.replication_mut().channel_index = Some(index);
}

/// Starts a handshake on `socket`. `is_channel` if it is the second connection.
fn attach(
    cx: &mut impl Context,
    socket: Stream,
    config: ReplicaHandshakeConfig,
    is_channel: bool,
) -> ConnectionId {
    let mut session = Session::own();
    session.caller.is_primary = true;
    let is_synchronous = config.ticket.is_some();
    let mut handshake = Handshake::new(config);
    if cx.replication().skips_settings() {
        handshake.skip_settings();
    }
    let output = handshake.poll_send().unwrap_or_default();
    let pending = PendingHandshake {
        handshake,
        partial: Vec::new(),
        has_two_channels: is_channel,
        joined: None,
    };
    let phase = LinkPhase::Handshake(Box::new(pending));
    let now_ms = cx.now().mono_ms();
    let link = PrimaryLink { output, is_synchronous, ..PrimaryLink::new(phase, now_ms) };
    let server = cx.server_mut();
    let index = server.attach_own(socket, session, ConnectionKind::Link(link.into()), Vec::new());
    server.list_dirty(index);
    index
}

/// Feeds up to one line of `data` to the handshake, queues its next requests, and acts on its
/// outcome. Returns the number of bytes consumed, or `None` if the connection must close.
pub(super) fn advance_handshake<C: Context>(
    cx: &mut C,
    connection: &mut Connection<C>,
    data: &[u8],
) -> Option<usize> {
    let index = connection.index();
    let link = connection.kind_mut().link_mut()?;
    let LinkPhase::Handshake(pending) = &mut link.phase else { return Some(0) };
    if pending.handshake.awaits().is_none() {
        ringfort_server::warning!("The primary has sent a reply that this replica did not ask for");
        return None;
    }
    let used = pending.receive(data).map_err(|error| note_failure(cx, &error)).ok()?;
    link.output.extend(pending.handshake.poll_send().unwrap_or_default());
    let Some(outcome) = pending.handshake.poll_outcome() else { return Some(used) };
    update_follower(cx, |follower, _| follower.handle_accepted());
    if outcome.offer().is_some_and(|offer| !protection::accepts(cx, offer)) {
        return None;
    }
    note_primary(cx, pending.handshake.primary());
    let bulk = || Framing::Bulk(BulkReader::new());
    link.phase = match outcome {
        // The main connection gets the log while the second one gets the snapshot. A small snapshot
        // may have been installed already, which the next arm handles.
        HandshakeOutcome::Continue { replid } if incoming(cx).is_some() => {
            let snapshot_replid = incoming(cx)?.replid();
            if replid.is_some_and(|replid| replid != snapshot_replid) {
                return None;
            }
            LinkPhase::Buffering
        }
        HandshakeOutcome::Continue { replid } if pending.is_at_joined_point(cx.history()) => {
            continue_history(cx, replid);
            become_streaming(cx, connection);
            return Some(used);
        }
        // A primary without PSYNC has no replication ID either.
        HandshakeOutcome::Sync if !pending.has_two_channels => {
            ringfort_server::notice!("Falling back to SYNC, because the primary lacks PSYNC");
            begin_sync(cx, (ringfort_process::random::replid(), 0), bulk(), false)?;
            LinkPhase::Snapshot
        }
        HandshakeOutcome::FullResync { replid, offset } if !pending.has_two_channels => {
            begin_sync(cx, (replid, offset), bulk(), false)?;
            LinkPhase::Snapshot
        }
        HandshakeOutcome::Interleaved { replid, offset, token } if !pending.has_two_channels => {
            let framing = Framing::Interleaved(Receiver::new(token, offset));
            begin_sync(cx, (replid, offset), framing, true)?;
            LinkPhase::Interleaved
        }
        HandshakeOutcome::Resumed(point) => {
            // A sync that was installed meanwhile continues with a partial resynchronization.
            if link_resumed(cx, point).is_none() {
                update_follower(cx, |follower, _| follower.reconnect_at_once());
                return None;
            }
            LinkPhase::Interleaved
        }
        HandshakeOutcome::ResumeRefused => {
            update_follower(cx, |follower, _| follower.handle_resume_refused());
            return None;
        }
        HandshakeOutcome::SecondChannel(ask) if !pending.has_two_channels => {
            ringfort_server::notice!("Full sync: opening a second connection for the snapshot");
            pending.has_two_channels = true;
            let handle = cx.task_handle();
            let generation = cx.server().generation(index);
            cx.spawn(open_channel(handle, index, generation, ask));
            if ask == SyncRequest::DualChannel {
                return Some(used);
            }
            LinkPhase::Buffering
        }
        HandshakeOutcome::FullResync { replid, offset } if is_channel(cx, index) => {
            begin_sync(cx, (replid, offset), bulk(), true)?;
            let early = std::mem::take(&mut main_link(cx)?.early_log);
            receive_sync(cx, true, &early)?;
            resume_receiving(cx);
            LinkPhase::Snapshot
        }
        HandshakeOutcome::DualChannelSnapshot { replid, offset, client_id } => {
            begin_sync(cx, (replid, offset), bulk(), true)?;
            join_main(cx, replid, offset, client_id)?;
            LinkPhase::Snapshot
        }
        _ => {
            ringfort_server::warning!(
                "The primary does not continue the log from the snapshot point"
            );
            return None;
        }
    };
    Some(used)
}

fn note_primary(cx: &mut impl Context, primary: PrimaryFacts) {
    cx.replication_mut().primary = primary;
    set_primary_doubts(cx, primary.doubts);
    if primary.hides_discarded_writes {
        ringfort_server::warning!(
            "The target of the FAILOVER does not answer INFO, so it may have discarded writes \
             unnoticed. Search its log for CRITICAL, and grant masteruser +info there"
        );
    }
    if primary.hides_filter_defaults {
        let remedy = if cx.replication().skips_settings() {
            "make the primary, or a proxy in front of it, answer instead of dropping the connection"
        } else {
            "grant the replica's user +config|get"
        };
        ringfort_server::warning!(
            "The primary does not answer CONFIG GET. If it sets a bf- or cf- directive, new Bloom \
             and cuckoo filters may differ on this replica: {remedy}"
        );
    }
}

fn is_channel(cx: &impl Context, index: ConnectionId) -> bool {
    cx.replication().channel_index == Some(index)
}

fn note_failure(cx: &mut impl Context, error: &HandshakeError) {
    match error {
        HandshakeError::Invited => return join::accept_invitation(cx),
        HandshakeError::FailoverRefused(_) | HandshakeError::TargetLacksWrites(_) => {
            ringfort_server::event!(Role, Warning, "{error}");
            failover::answered(cx, false);
        }
        _ => ringfort_server::warning!("{error}"),
    }
    update_follower(cx, |follower, _| follower.handle_handshake_error(error.to_string()));
}

/// Makes the main connection of a dual-channel sync ask for the log from the snapshot point.
fn join_main(cx: &mut impl Context, replid: Replid, offset: u64, client_id: u64) -> Option<()> {
    let index = cx.replication().link_index?;
    let link = main_link(cx)?;
    let LinkPhase::Handshake(pending) = &mut link.phase else { return None };
    pending.joined = Some((replid, offset));
    pending.handshake.join(replid, offset, client_id);
    link.output.extend(pending.handshake.poll_send()?);
    cx.server_mut().list_dirty(index);
    Some(())
}

/// Handles an accepted partial resynchronization. `replid` is the primary's current ID.
fn continue_history(cx: &mut impl Context, replid: Option<Replid>) {
    ringfort_server::event!(Sync, Notice, "{}", log_text::PARTIAL_RESYNC);
    let shared = Arc::clone(&cx.replication().shared);
    let primary = cx.replication().primary;
    let changes = shared.history.update(|history| history.continue_stream(replid, primary.dialect));
    let has_new_defaults = primary.filter_defaults.is_some_and(|defaults| {
        shared.history.update(|history| history.continue_with_filter_defaults(defaults))
    });
    // The primary may have restarted as another release since its snapshot. It then has a new ID,
    // so the snapshot's release is trusted only if the ID is the same.
    let current = shared.history.identity().replid();
    let writer = cx.replication().snapshot_writer.filter(|(replid, _)| *replid == current);
    set_primary_doubts(cx, primary.doubts_given(writer.map(|(_, release)| release)));
    // Doubts about the writer of the AOF's base would make the next load refuse writes that this
    // link accepts. So they are cleared, and the AOF records the dialect again.
    if !replace_file_doubts(cx, Doubts::empty()).is_empty() {
        shared.history.log.annotate_aof(shared.history.dialect().annotation());
    }
    if let Some(replid) = changes.replid {
        ringfort_server::notice!("The primary has the new replication ID {replid}");
    }
    if changes.dialect.is_some() || changes.replid.is_some() || has_new_defaults {
        shared.note_new_history();
        cx.post_all(close_replicas);
    }
    ringfort_server::notice!(
        "The primary continues the replication stream from this replica's offset"
    );
}
