//! The primary's side of a full sync over two connections, for Redis 8 and Valkey replicas.
//!
//! The *snapshot* connection gets the RDB, like `redis-cli --rdb`. Meanwhile the *main* connection
//! gets the log from the snapshot point, and the replica buffers it. Its first acknowledgement ends
//! the sync. The two connections may be on different workers.
//!
//! | | Redis 8 | Valkey |
//! | --- | --- | --- |
//! | reply to the main PSYNC | `+RDBCHANNELSYNC <main ID>` | `+DUALCHANNELSYNC` |
//! | the snapshot connection sends | `main-ch-client-id <main ID>`, PSYNC | SYNC |
//! | and gets, before the RDB | `+FULLRESYNC …` | `$ENDOFF:<offset> <replid> <database> <snapshot ID>` |
//! | the log starts | at the snapshot point | after `set-rdb-client-id <snapshot ID>`, PSYNC |
//!
//! Source: captures of Redis 8.0 and 8.8, and Valkey's `src/replication.c`.

use std::sync::Arc;

use ringfort_persistence::ReplicaAddress;
use ringfort_replication::handshake::ReplconfOption;
use ringfort_replication::identity::{Identity, PsyncDecision, PsyncRequest, Replid};
use ringfort_replication::log::Reader;
use ringfort_replication::primary::Feed;
use ringfort_resp::error::Error;
use ringfort_server::lock;
use ringfort_store::garbage;
use ringfort_store::rdb::NewerVersions;

use crate::serve::add_reader;
use crate::session::{ReplicaSession, close_at, session_at};
use crate::{Context, Replica};

/// How long the log is kept for a Valkey replica's main connection, as in Valkey.
const RESERVATION_MS: u64 = 60_000;

/// The purpose of a replica's connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Channel {
    /// The replica's only connection, for both the snapshot and the log.
    #[default]
    Only,
    /// The connection for the log.
    Main,
    /// Valkey's main connection, before its second PSYNC.
    Joining { snapshot_id: u64 },
    /// The connection for the RDB. Only Redis 8 names its main connection.
    Snapshot { main_id: Option<u64> },
}

impl Channel {
    /// Returns whether the connection receives only the RDB.
    pub fn is_snapshot(self) -> bool {
        matches!(self, Channel::Snapshot { .. })
    }
}

/// The state by which the two connections of a sync find each other.
#[derive(Default)]
pub struct Channels {
    /// The main connections: Redis 8's by their client ID, Valkey's by that of the other
    /// connection.
    mains: Vec<(u64, ReplicaAddress)>,
    reservations: Vec<Reservation>,
    offers: Vec<Offer>,
}

/// A main connection that was told to open a snapshot connection. Some replicas, such as Valkey
/// 9.0, announce their version only on the main connection, but the snapshot connection needs it to
/// choose an RDB version.
pub struct Offer {
    pub main_id: u64,
    pub host: String,
    pub listening_port: u16,
    pub versions: NewerVersions,
}

/// The log from the snapshot point, kept for Valkey's main connection.
struct Reservation {
    snapshot_id: u64,
    replid: Replid,
    reader: Reader,
    since_ms: u64,
}

/// Applies a REPLCONF option that concerns the second connection, and ignores any other.
pub fn announce(
    cx: &impl Context,
    channel: &mut Channel,
    option: ReplconfOption,
) -> Result<(), Error> {
    let channels = lock(&cx.replication().shared.channels);
    *channel = match option {
        ReplconfOption::RdbChannel(true) if !channel.is_snapshot() => {
            Channel::Snapshot { main_id: None }
        }
        ReplconfOption::RdbChannel(false) => Channel::Only,
        ReplconfOption::MainChannelClientId(id) => {
            let main = channels.mains.iter().find(|(main_id, _)| *main_id as i64 == id);
            let unknown = || Error::text(format!("ERR Unrecognized RDB client id: {id}"));
            Channel::Snapshot { main_id: Some(main.ok_or_else(unknown)?.0) }
        }
        ReplconfOption::SetRdbClientId(id) => {
            let reserved =
                channels.reservations.iter().find(|reserved| reserved.snapshot_id as i64 == id);
            let unknown = || Error::text(format!("ERR Unrecognized RDB client id {id}"));
            Channel::Joining { snapshot_id: reserved.ok_or_else(unknown)?.snapshot_id }
        }
        _ => *channel,
    };
    Ok(())
}

/// Records that a main connection was told to open a snapshot connection.
pub fn add_offer(cx: &impl Context, offer: Offer) {
    lock(&cx.replication().shared.channels).offers.push(offer);
}

/// Removes the offer of the main connection with client ID `main_id`, if it has one.
pub fn remove_offer(cx: &impl Context, main_id: u64) {
    lock(&cx.replication().shared.channels).offers.retain(|offer| offer.main_id != main_id);
}

/// Returns the RDB versions that the main connection has announced, if `session` is a snapshot
/// connection from `host`. Valkey does not name its main connection, so the result suits every
/// replica that it may belong to.
pub fn versions_of_main(
    cx: &impl Context,
    session: &ReplicaSession,
    host: &str,
) -> Option<NewerVersions> {
    let Channel::Snapshot { main_id } = session.channel else { return None };
    let offers = &lock(&cx.replication().shared.channels).offers;
    let candidates = offers.iter().filter(|offer| {
        main_id.map_or(offer.listening_port == session.port, |id| offer.main_id == id)
    });
    // Address translation can give the two connections different hosts.
    let is_host_known = candidates.clone().any(|offer| offer.host == host);
    let candidates = candidates.filter(|offer| !is_host_known || offer.host == host);
    candidates.map(|offer| offer.versions).reduce(NewerVersions::intersection)
}

/// Makes the connection at `address` the main one of a Redis 8 replica.
pub fn await_snapshot_channel(
    cx: &impl Context,
    replica: &Arc<Replica>,
    address: ReplicaAddress,
    session: &mut ReplicaSession,
) {
    session.channel = Channel::Main;
    session.update(Feed::await_log);
    lock(&cx.replication().shared.channels).mains.push((replica.id, address));
}

/// Passes the log from the snapshot point to the main connection `main_id`. Without one, reserves
/// it for the connection that names `snapshot_id`.
pub fn begin_log(
    cx: &mut impl Context,
    snapshot_id: u64,
    main_id: Option<u64>,
    replid: Replid,
    reader: Reader,
) {
    let since_ms = cx.now().mono_ms();
    let mut channels = lock(&cx.replication().shared.channels);
    let Some(main_id) = main_id else {
        return channels.reservations.push(Reservation { snapshot_id, replid, reader, since_ms });
    };
    let Some(&(_, main)) = channels.mains.iter().find(|(id, _)| *id == main_id) else { return };
    drop(channels);
    cx.post(main.worker, move |cx| {
        if session_at(cx, main).is_some_and(|session| session.update(|feed| feed.begin_log(reader)))
        {
            add_reader(cx, main.index);
            cx.server_mut().list_dirty(main.index);
        }
    });
}

/// Takes the log that is reserved for the main connection of `snapshot_id`. That connection is at
/// `address`, and `asked` is its PSYNC.
pub fn join(
    cx: &impl Context,
    address: ReplicaAddress,
    snapshot_id: u64,
    asked: &PsyncRequest,
) -> Result<(Reader, Replid), Error> {
    let Channels { mains, reservations, .. } = &mut *lock(&cx.replication().shared.channels);
    let at = reservations.iter().position(|reserved| {
        let from = reserved.reader.offset();
        let decision = Identity::new(reserved.replid).decide(asked, Some(from..=from));
        reserved.snapshot_id == snapshot_id && matches!(decision, PsyncDecision::Continue { .. })
    });
    let at = at.ok_or(Error::new("TRYAGAIN The log of that snapshot is no longer available"))?;
    let Reservation { reader, replid, .. } = reservations.swap_remove(at);
    mains.push((snapshot_id, address));
    Ok((reader, replid))
}

/// Handles the closing of the connection of `session`, which has `address` and the client ID `id`.
/// If a snapshot connection closes before the whole RDB is sent, the replica cannot use the log, so
/// its main connection is closed too.
pub fn forget(cx: &mut impl Context, session: &ReplicaSession, address: ReplicaAddress, id: u64) {
    let mut channels = lock(&cx.replication().shared.channels);
    channels.mains.retain(|(_, main)| *main != address);
    let Channel::Snapshot { main_id } = session.channel else { return };
    if session.feed().has_sent_snapshot() {
        return;
    }
    let main = channels.mains.iter().find(|(key, _)| *key == main_id.unwrap_or(id)).copied();
    drop(channels);
    drop_reservations_if(cx, |reserved| reserved.snapshot_id == id);
    if let Some((_, main)) = main {
        close_at(cx, main);
    }
}

/// Returns whether a part of the log is kept for a main connection that has not asked for it yet.
pub fn has_reservations(cx: &impl Context) -> bool {
    !lock(&cx.replication().shared.channels).reservations.is_empty()
}

/// Frees all reserved logs, because the history has changed.
pub fn drop_reservations(cx: &impl Context) {
    drop_reservations_if(cx, |_| true);
}

/// Frees the reserved logs that are too old or too long. Runs periodically on worker 0.
pub fn watch_channels(cx: &impl Context) {
    let now_ms = cx.now().mono_ms();
    let log_end = cx.history().log.end();
    let limit_bytes = cx.server().settings().output_replica.hard_bytes as u64;
    drop_reservations_if(cx, |reserved| {
        now_ms.saturating_sub(reserved.since_ms) > RESERVATION_MS
            || limit_bytes > 0 && reserved.reader.available(log_end) > limit_bytes
    });
}

fn drop_reservations_if(cx: &impl Context, is_over: impl Fn(&Reservation) -> bool) {
    let reservations = &mut lock(&cx.replication().shared.channels).reservations;
    for reserved in reservations.extract_if(.., |reserved| is_over(reserved)) {
        garbage::discard(reserved.reader);
    }
}
