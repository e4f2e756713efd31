//! The state machine of a replica's link to its primary, from one connection to the next.
//!
//! A lost link is reconnected at once, before the primary's backlog is overwritten. After a failed
//! attempt the replica pauses for a second. Each *fault*, which is data from the primary that
//! cannot be applied, doubles that pause.
//!
//! A full sync may outlast its link. An interleaved one is *suspended* until the next link resumes
//! it. One whose RDB has arrived is installed, and the next link waits for that. Any other fails.
//!
//! Some data can never be loaded: an unsupported value type or RDB version, more databases than
//! this node has, or functions that do not load. Each attempt would cost the primary a snapshot, so
//! the replica *refuses* that primary, and only polls its replication ID. A new ID means that it
//! was restarted, perhaps as another version, or replaced. REPLICAOF forces a retry. Damage in
//! transit causes the same errors before the checksum is reached, so only a second failure counts.
//!
//! A command that keeps failing is bypassed with a full sync, as [`ForcedResync`] decides. A
//! primary that has lost data is refused too, as [`SyncGuard`] decides.

use std::collections::VecDeque;

use super::forced_resync::ForcedResync;
use super::sync_guard::{Protection, SyncGuard, SyncOffer};
use crate::identity::Replid;

const PAUSE_MS_MIN: u64 = 1000;
const PAUSE_MS_MAX: u64 = 30_000;

/// The pause after a partial write starts again at its minimum if none has occurred for this long.
const PARTIAL_WRITE_MEMORY_MS: u64 = 3_600_000;

/// The pause between two requests for the replication ID of a refused primary.
const POLL_MS: u64 = 5000;

/// The state of the link to the primary, as ROLE reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    Connect,
    Connecting,
    Handshake,
    Sync,
    Connected,
}

impl LinkState {
    /// Returns the state's name in the reply to ROLE.
    pub fn word(self) -> &'static str {
        match self {
            LinkState::Connect => "connect",
            LinkState::Connecting => "connecting",
            LinkState::Handshake => "handshake",
            LinkState::Sync => "sync",
            LinkState::Connected => "connected",
        }
    }
}

/// The primary and the history of the link, for INFO and ROLE.
#[derive(Clone, Debug, Default)]
pub struct LinkReport {
    pub host: String,
    pub port: u16,
    pub down_since_ms: u64,
    /// The last error that the primary caused, or an empty string.
    pub last_fault: String,
    /// The replication ID of a primary whose data this node cannot load, or does not accept.
    pub refused: Option<Replid>,
}

/// The options of a new link's handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkRequest {
    /// Ask to resume the suspended sync, instead of continuing from the data's offset.
    pub resumes: bool,
    /// Ask for a full sync, although the primary may be able to continue from that offset.
    pub wants_snapshot: bool,
    /// Whether the snapshot of a full sync may omit keys.
    pub accepts_omissions: bool,
    /// This node was the primary, and asks the other to take over (FAILOVER).
    pub asks_takeover: bool,
}

/// An action for the node. The node passes `attempt` back with the result, so that the result of an
/// abandoned attempt is ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowerAction {
    /// Connect to the primary, then call [`Follower::handle_connected`] or
    /// [`Follower::handle_connect_failed`].
    Connect {
        attempt: u64,
    },
    /// Ask for the primary's replication ID, then call [`Follower::handle_replid`].
    AskReplid {
        attempt: u64,
    },
    /// Leave the loading state while the sync is suspended. The old data is intact, and a loading
    /// node would refuse REPLICAOF.
    SuspendLoad,
    ResumeLoad,
    /// Drop everything that the sync has received.
    DiscardSync {
        reason: String,
    },
    /// The other node has accepted the request to take over.
    TakeoverGranted,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Stopped,
    Pausing {
        until_ms: u64,
    },
    AwaitingInstall,
    Polling,
    Connecting,
    /// A connection exists. It may outlast [`Follower::stop`].
    Linked(LinkState),
}

/// How soon the next attempt follows the current one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Retry {
    AtOnce,
    #[default]
    AfterPause,
    AfterFault,
}

#[derive(Clone, Copy, Debug)]
struct Sync {
    /// The whole RDB has arrived.
    is_installing: bool,
    is_resumable: bool,
    /// The RDB is parsed as it arrives.
    is_parsed: bool,
    suspended_since_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct PartialWrite {
    at_ms: u64,
    pause_ms: u64,
}

/// Decides when a replica connects to its primary, and what becomes of an interrupted full sync.
#[derive(Debug, Default)]
pub struct Follower {
    report: LinkReport,
    is_following: bool,
    stage: Stage,
    attempt: u64,
    retry: Retry,
    pause_ms: u64,
    sync: Option<Sync>,
    /// The replication ID of a primary whose data has seemed unsupported since the last good sync.
    suspected: Option<Replid>,
    asks_takeover: bool,
    accepts_omissions: bool,
    /// The connection has ended, but its remaining commands cannot be applied yet.
    is_stranded: bool,
    forced_resync: ForcedResync,
    guard: SyncGuard,
    /// When the last write was applied only in part, and the pause that followed.
    partial_write: Option<PartialWrite>,
    actions: VecDeque<FollowerAction>,
}

/// The inputs about the primary and the connection.
impl Follower {
    pub fn set_primary(&mut self, host: String, port: u16, now_ms: u64) {
        let last_fault = std::mem::take(&mut self.report.last_fault);
        self.report = LinkReport { host, port, down_since_ms: now_ms, last_fault, refused: None };
        self.suspected = None;
    }

    /// Starts to follow the primary. The follower must be [idle](Follower::is_idle).
    pub fn start(&mut self, asks_takeover: bool) {
        self.is_following = true;
        self.asks_takeover = asks_takeover;
        self.retry = Retry::AfterPause;
        self.pause_ms = PAUSE_MS_MIN;
        self.accepts_omissions = true;
        self.forced_resync = ForcedResync::default();
        self.partial_write = None;
        self.guard = SyncGuard::Open;
        self.begin_attempt();
    }

    /// Records that the data has come from the current primary, before this node's own restart.
    pub fn protect_loaded_data(&mut self) {
        self.guard = SyncGuard::Armed;
    }

    /// Stops following. The caller closes the link. A sync that is being installed continues.
    pub fn stop(&mut self) {
        self.is_following = false;
        if !self.is_linked() {
            self.stage = Stage::Stopped;
        }
        self.abort_sync("the node no longer follows this primary");
    }

    pub fn handle_connect_failed(&mut self, attempt: u64, now_ms: u64) {
        if self.is_at(Stage::Connecting, attempt) {
            self.end_attempt(now_ms);
        }
    }

    /// Handles a new connection. Returns `None` if it must be closed without a handshake.
    pub fn handle_connected(&mut self, attempt: u64) -> Option<LinkRequest> {
        if !self.is_at(Stage::Connecting, attempt) {
            return None;
        }
        if self.must_await_install() {
            self.stage = Stage::AwaitingInstall;
            return None;
        }
        self.stage = Stage::Linked(LinkState::Handshake);
        let wants_snapshot = self.forced_resync.is_wanted();
        Some(LinkRequest {
            resumes: self.sync.is_some(),
            wants_snapshot,
            // A snapshot that omits keys needs the log to complete it. A command in that log may
            // fail again, after the old data is gone. So a forced resync needs all keys.
            accepts_omissions: self.accepts_omissions && !wants_snapshot,
            asks_takeover: self.asks_takeover,
        })
    }

    /// Handles any reply to PSYNC other than an error.
    pub fn handle_accepted(&mut self) {
        if std::mem::take(&mut self.asks_takeover) && self.is_following {
            self.actions.push_back(FollowerAction::TakeoverGranted);
        }
    }

    pub fn handle_handshake_error(&mut self, error: String) {
        self.report.last_fault = error;
    }

    /// Skips the pause after this link, because the primary holds data for this node meanwhile.
    pub fn reconnect_at_once(&mut self) {
        if self.retry == Retry::AfterPause {
            self.retry = Retry::AtOnce;
        }
    }

    pub fn handle_streaming(&mut self) {
        self.set_link_state(LinkState::Connected);
        self.guard = SyncGuard::Armed;
        self.reconnect_at_once();
    }

    /// Handles commands of the stream that were applied.
    pub fn handle_applied(&mut self) {
        self.pause_ms = PAUSE_MS_MIN;
        self.forced_resync.handle_applied();
    }

    /// Handles a [fault](Follower::handle_fault) in the stream, which a full sync would bypass.
    pub fn handle_failed_command(&mut self) {
        self.forced_resync.handle_failed_command();
    }

    /// Handles a REPLICAOF that names the current primary. If a command has failed, the operator
    /// may have removed the cause, so a full sync follows without a pause. Returns whether it does.
    /// While the link is down, the command also consents to the next sync.
    pub fn handle_repeated_request(&mut self, now_ms: u64) -> bool {
        if !self.is_up() {
            self.guard = SyncGuard::Open;
        }
        // A tool that keeps repeating REPLICAOF must not disturb a sync.
        if !self.is_following || !self.forced_resync.is_stuck() || self.sync.is_some() {
            return false;
        }
        self.forced_resync.want_now(now_ms);
        self.pause_ms = PAUSE_MS_MIN;
        if matches!(self.stage, Stage::Pausing { .. }) {
            self.begin_attempt();
        }
        true
    }

    /// Handles a [fault](Follower::handle_fault) after which only a full sync can follow. Applied
    /// commands do not reset this pause, or a repeated write would keep the primary taking
    /// snapshots. It stays shorter than a forced resync's, because the replica serves no reads
    /// meanwhile.
    pub fn handle_partial_write(&mut self, now_ms: u64) {
        let is_recent = |last: &PartialWrite| now_ms < last.at_ms + PARTIAL_WRITE_MEMORY_MS;
        let doubled_ms = self.partial_write.filter(is_recent).map_or(0, |last| 2 * last.pause_ms);
        let pause_ms = doubled_ms.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX);
        self.partial_write = Some(PartialWrite { at_ms: now_ms, pause_ms });
    }

    /// Handles data that cannot be applied. The caller closes the link, if there is one.
    pub fn handle_fault(&mut self, reason: &str, now_ms: u64) {
        reason.clone_into(&mut self.report.last_fault);
        self.retry = Retry::AfterFault;
        if !self.is_linked() {
            self.end_attempt(now_ms);
        }
    }

    /// Handles a link that has ended, but cannot close, because its commands must wait.
    pub fn handle_link_stranded(&mut self, now_ms: u64) {
        if self.is_live() {
            self.report.down_since_ms = now_ms;
        }
        self.is_stranded = true;
    }

    pub fn handle_link_closed(&mut self, now_ms: u64) {
        if self.is_live() {
            self.report.down_since_ms = now_ms;
        }
        self.is_stranded = false;
        match &mut self.sync {
            Some(sync) if sync.is_resumable => {
                sync.suspended_since_ms.get_or_insert(now_ms);
                if !sync.is_installing {
                    self.actions.push_back(FollowerAction::SuspendLoad);
                }
            }
            Some(sync) if !sync.is_installing => {
                // A corrupt length makes the parser wait for bytes that never come, which looks
                // like a lost link. So this counts as a fault.
                if sync.is_parsed {
                    self.retry = Retry::AfterFault;
                }
                self.discard_sync("the link to the primary was lost during the snapshot transfer");
            }
            _ => {}
        }
        self.end_attempt(now_ms);
    }

    /// Handles the replication ID of a refused primary, or `None` if it did not answer.
    pub fn handle_replid(&mut self, attempt: u64, replid: Option<Replid>, now_ms: u64) {
        if !self.is_at(Stage::Polling, attempt) {
            return;
        }
        if self.report.refused.is_none() || replid.is_some() && replid != self.report.refused {
            self.report.refused = None;
            self.begin_attempt();
        } else {
            self.stage = Stage::Pausing { until_ms: now_ms + POLL_MS };
        }
    }

    /// Ends a pause, and gives up a sync that has been suspended for longer than `timeout_ms`.
    pub fn tick(&mut self, timeout_ms: u64, now_ms: u64) {
        let since_ms = self.sync.and_then(|sync| sync.suspended_since_ms);
        if since_ms.is_some_and(|since_ms| now_ms.saturating_sub(since_ms) > timeout_ms) {
            self.abort_sync("the link to the primary was not restored within repl-timeout");
        }
        if self.next_timeout_ms().is_some_and(|until_ms| until_ms <= now_ms) {
            if self.sync.is_none() {
                self.forced_resync.tick(now_ms);
            }
            self.begin_attempt();
        }
    }

    fn begin_attempt(&mut self) {
        self.attempt += 1;
        let attempt = self.attempt;
        self.stage = if !self.is_following {
            Stage::Stopped
        } else if self.must_await_install() {
            Stage::AwaitingInstall
        } else if self.report.refused.is_some() {
            self.actions.push_back(FollowerAction::AskReplid { attempt });
            Stage::Polling
        } else {
            self.actions.push_back(FollowerAction::Connect { attempt });
            Stage::Connecting
        };
    }

    fn end_attempt(&mut self, now_ms: u64) {
        let retry = std::mem::take(&mut self.retry);
        if retry == Retry::AtOnce || !self.is_following {
            return self.begin_attempt();
        }
        let mut until_ms = now_ms + self.pause_ms;
        // The pause between links must not add to the one between forced resyncs.
        if let Some(due_at_ms) = self.forced_resync.due_at_ms() {
            until_ms = until_ms.min(due_at_ms.max(now_ms + PAUSE_MS_MIN));
        }
        let resync_at_ms = self.partial_write.map_or(0, |last| last.at_ms + last.pause_ms);
        self.stage = Stage::Pausing { until_ms: resync_at_ms.max(until_ms) };
        if retry == Retry::AfterFault {
            self.pause_ms = (2 * self.pause_ms).min(PAUSE_MS_MAX);
        }
    }

    fn set_link_state(&mut self, state: LinkState) {
        if let Stage::Linked(current) = &mut self.stage {
            *current = state;
        }
    }
}

/// The inputs about a full sync.
impl Follower {
    /// Returns whether to accept a full sync of another history. If not, the caller closes the link.
    pub fn handle_offer(&mut self, offer: SyncOffer, protection: Protection, now_ms: u64) -> bool {
        let accepts = self.guard.handle_offer(offer, protection, now_ms);
        if !accepts {
            self.report.refused = Some(offer.replid);
            self.reconnect_at_once();
        }
        accepts
    }

    /// Handles a comparison with the primary whose offer was declined, before
    /// [`Follower::handle_replid`]. `loss` describes what the sync would discard, if anything.
    /// Returns whether the offer is accepted now.
    pub fn handle_comparison(
        &mut self,
        loss: Option<&str>,
        protection: Protection,
        now_ms: u64,
    ) -> bool {
        let is_accepted = self.guard.handle_comparison(loss.is_some(), protection, now_ms);
        if is_accepted {
            self.report.refused = None;
        } else if let Some(loss) = loss {
            loss.clone_into(&mut self.report.last_fault);
        }
        is_accepted
    }

    pub fn handle_sync_began(&mut self, is_resumable: bool, is_parsed: bool) {
        let is_resumable = is_resumable && self.is_following;
        self.sync =
            Some(Sync { is_installing: false, is_resumable, is_parsed, suspended_since_ms: None });
        self.set_link_state(LinkState::Sync);
        self.forced_resync.handle_sync_began();
    }

    /// Continues the suspended sync on the new link. Returns false if it has ended meanwhile.
    pub fn handle_sync_resumed(&mut self) -> bool {
        let Some(sync) = self.sync.as_mut().filter(|sync| sync.is_resumable) else { return false };
        sync.suspended_since_ms = None;
        if !sync.is_installing {
            self.actions.push_back(FollowerAction::ResumeLoad);
        }
        self.set_link_state(LinkState::Sync);
        true
    }

    pub fn handle_resume_refused(&mut self) {
        // Back off, or a primary that cancels every transfer would never stop taking snapshots.
        self.retry = Retry::AfterFault;
        self.abort_sync("the primary cannot resume the transfer");
    }

    pub fn handle_rdb_received(&mut self) {
        if let Some(sync) = &mut self.sync {
            sync.is_installing = true;
        }
    }

    /// Handles a snapshot with omitted keys that could not be made consistent.
    pub fn refuse_omissions(&mut self) {
        self.accepts_omissions = false;
    }

    /// Gives up a sync whose RDB is incomplete, through no fault of the primary's data. A sync that
    /// is being installed continues, but is no longer resumed.
    pub fn abort_sync(&mut self, reason: &str) {
        match &mut self.sync {
            Some(sync) if sync.is_installing => sync.is_resumable = false,
            _ => self.discard_sync(reason),
        }
    }

    /// Handles a sync that cannot be loaded. `suspected` is the primary's replication ID if its
    /// data seems unsupported.
    pub fn handle_sync_failed(&mut self, reason: &str, suspected: Option<Replid>, now_ms: u64) {
        let refused = suspected.filter(|replid| self.suspected == Some(*replid));
        self.suspected = suspected.or(self.suspected);
        // After a forced resync, the stream may still continue from this node's offset.
        self.report.refused = if self.forced_resync.is_syncing() { None } else { refused };
        self.forced_resync.handle_sync_ended(false, now_ms);
        self.discard_sync(reason);
        self.handle_fault(reason, now_ms);
    }

    /// Handles the end of a sync whose RDB was installed. `fault` is why the log that was buffered
    /// meanwhile could not be applied.
    pub fn handle_sync_installed(&mut self, fault: Option<&str>, now_ms: u64) {
        self.sync = None;
        self.suspected = None;
        self.forced_resync.handle_sync_ended(true, now_ms);
        if let Some(reason) = fault {
            return self.handle_fault(reason, now_ms);
        }
        self.handle_applied();
        if self.stage == Stage::AwaitingInstall {
            self.begin_attempt();
        }
    }

    fn discard_sync(&mut self, reason: &str) {
        if self.sync.take().is_some() {
            reason.clone_into(&mut self.report.last_fault);
            self.actions.push_back(FollowerAction::DiscardSync { reason: reason.to_owned() });
        }
    }
}

/// The outputs.
impl Follower {
    pub fn poll_action(&mut self) -> Option<FollowerAction> {
        self.actions.pop_front()
    }

    /// Returns when the current pause ends, and so [`Follower::tick`] must be called.
    pub fn next_timeout_ms(&self) -> Option<u64> {
        let Stage::Pausing { until_ms } = self.stage else { return None };
        Some(until_ms)
    }

    pub fn report(&self) -> &LinkReport {
        &self.report
    }

    /// Returns the full sync that this replica refuses in order to keep its data.
    pub fn declined_offer(&self) -> Option<SyncOffer> {
        let SyncGuard::Declined { offer, .. } = self.guard else { return None };
        Some(offer)
    }

    pub fn state(&self) -> LinkState {
        match self.stage {
            Stage::Linked(state) => state,
            Stage::Connecting => LinkState::Connecting,
            _ => LinkState::Connect,
        }
    }

    pub fn is_up(&self) -> bool {
        self.state() == LinkState::Connected
    }

    /// Returns whether the link is up and can still receive.
    pub fn is_live(&self) -> bool {
        self.is_up() && !self.is_stranded
    }

    /// Returns whether a handshake or a full sync is under way.
    pub fn awaits_data(&self) -> bool {
        self.sync.is_some() || self.is_linked() && !self.is_up()
    }

    /// Returns whether `attempt` is still wanted, and has no connection yet.
    pub fn is_connecting(&self, attempt: u64) -> bool {
        self.is_at(Stage::Connecting, attempt)
    }

    /// Returns whether `attempt` is still wanted, and asks for the primary's replication ID.
    pub fn is_polling(&self, attempt: u64) -> bool {
        self.is_at(Stage::Polling, attempt)
    }

    pub fn asks_takeover(&self) -> bool {
        self.asks_takeover
    }

    pub fn is_following(&self) -> bool {
        self.is_following
    }

    /// Returns whether nothing from a primary can change the data any more.
    pub fn is_idle(&self) -> bool {
        self.stage == Stage::Stopped && self.sync.is_none()
    }

    pub fn is_sync_suspended(&self) -> bool {
        self.sync.is_some_and(|sync| sync.suspended_since_ms.is_some())
    }

    fn is_linked(&self) -> bool {
        matches!(self.stage, Stage::Linked(_))
    }

    fn is_at(&self, stage: Stage, attempt: u64) -> bool {
        (self.stage, self.attempt) == (stage, attempt)
    }

    fn must_await_install(&self) -> bool {
        self.sync.is_some_and(|sync| !sync.is_resumable)
    }
}

#[cfg(test)]
mod tests;
