//! The steps of a failover: win the election, choose a replica, promote it, and reconfigure the
//! other replicas to follow it.
//!
//! Each step ends as soon as its condition is met. A data node's INFO shows whether it has carried
//! out a command, so INFO is requested right after the command, and then frequently until it shows
//! the change.
//!
//! In a coordinated failover (SENTINEL FAILOVER … COORDINATED) the old primary pauses its clients'
//! writes. To keep that pause short:
//!
//! - Once the new primary is in place, the old one is told to release its clients. The failover
//!   waits for the reply, because ending the failover closes the connection.
//! - A failed handover is rolled back immediately. It fails if the replica is lost, or if the
//!   primary refuses or gives up.
//!
//! Source: the steps, their timeouts and their events match Valkey 9.1 `src/sentinel.c`.

use std::cmp::Reverse;

use ringfort_resp::Value;
use ringfort_resp::text::utf8::readable;

use super::action::{Action, Level};
use super::address::Address;
use super::election::ElectionOutcome;
use super::info::{DEFAULT_PRIORITY, Role};
use super::link::Request;
use super::own::LocalSentinel;
use super::primary::{Primary, ReconfProgress};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FailoverStep {
    #[default]
    None,
    Election,
    Selection,
    /// The failover step in which the sentinel sends the command that promotes the chosen replica.
    Order,
    /// Waiting for the chosen replica to report that it is a primary.
    Promotion,
    Reconfiguration,
    /// The last failover step, in which the sentinel starts monitoring the promoted replica as the
    /// primary.
    Switch,
}

impl FailoverStep {
    /// Returns the name of this failover step as shown by SENTINEL MASTER.
    pub fn word(self) -> &'static str {
        match self {
            FailoverStep::None => "none",
            FailoverStep::Election => "wait_start",
            FailoverStep::Selection => "select_slave",
            FailoverStep::Order => "send_slaveof_noone",
            FailoverStep::Promotion => "wait_promotion",
            FailoverStep::Reconfiguration => "reconf_slaves",
            FailoverStep::Switch => "update_config",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FailoverKind {
    #[default]
    Elected,
    /// SENTINEL FAILOVER: no agreement from other sentinels is needed.
    Forced,
    /// SENTINEL FAILOVER … COORDINATED: the primary itself hands over, so that no write is lost.
    Coordinated,
}

/// The state of this sentinel's failover of one primary, and of its last attempt.
#[derive(Clone, Debug, Default)]
pub(super) struct Failover {
    pub step: FailoverStep,
    /// When the current step of the sentinel's failover began.
    pub since_ms: u64,
    pub epoch: u64,
    pub kind: FailoverKind,
    /// The sentinel's internal ID of the replica chosen for promotion, or `None` if none has been
    /// chosen.
    promoted: Option<u64>,
    /// When this sentinel, or one that it voted for, last started a failover.
    pub attempted_ms: Option<u64>,
    /// When the sentinel may retry after a failed failover attempt, or `None` if no early retry is
    /// scheduled.
    pub retry_ms: Option<u64>,
    /// The start time of the failover attempt whose retry delay was already logged, if any,
    /// so that it is logged only once.
    pub delay_told_ms: Option<u64>,
}

impl Failover {
    pub fn begin(&mut self, now_ms: u64, epoch: u64, kind: FailoverKind) {
        *self = Failover {
            step: FailoverStep::Election,
            since_ms: now_ms,
            epoch,
            kind,
            attempted_ms: Some(now_ms),
            ..Failover::default()
        };
    }

    fn enter(&mut self, now_ms: u64, step: FailoverStep) {
        self.step = step;
        self.since_ms = now_ms;
    }

    pub fn is_under_way(&self) -> bool {
        self.step != FailoverStep::None
    }

    /// Whether this sentinel is waiting for votes.
    pub fn is_election(&self) -> bool {
        self.step == FailoverStep::Election && self.kind != FailoverKind::Forced
    }

    /// Whether the replica with this internal ID has been chosen, even if it is not a primary yet.
    pub fn is_promoted(&self, number: u64) -> bool {
        self.promoted == Some(number)
    }

    /// Returns the sentinel's internal ID of the promoted replica, or `None` until it has become
    /// the primary.
    pub fn promoted_in_force(&self) -> Option<u64> {
        if self.step >= FailoverStep::Reconfiguration { self.promoted } else { None }
    }

    /// Whether a coordinated failover is waiting for the primary, which pauses its writes meanwhile.
    pub fn depends_on_primary(&self) -> bool {
        self.kind == FailoverKind::Coordinated
            && (FailoverStep::Order..=FailoverStep::Promotion).contains(&self.step)
    }

    /// Whether the primary has been sent FAILOVER, and the promotion is pending.
    fn is_handing_over(&self) -> bool {
        self.kind == FailoverKind::Coordinated && self.step == FailoverStep::Promotion
    }
}

impl Primary {
    /// Advances the failover by as many steps as currently possible.
    pub fn advance_failover(&mut self, own: &mut LocalSentinel) {
        loop {
            let step = self.failover.step;
            match step {
                FailoverStep::None | FailoverStep::Switch => {}
                FailoverStep::Election => self.await_votes(own),
                FailoverStep::Selection => self.select_replica(own),
                // A primary that is down cannot hand over, so an ordinary failover must replace it.
                _ if self.failover.depends_on_primary() && self.agreed_down_ms.is_some() => {
                    self.abort_and_retry(own, "-failover-abort-master-timeout")
                }
                FailoverStep::Order if self.failover.kind == FailoverKind::Coordinated => {
                    self.order_hand_over(own)
                }
                FailoverStep::Order => self.order_promotion(own),
                FailoverStep::Promotion => self.await_promotion(own),
                FailoverStep::Reconfiguration => self.reconfigure_replicas(own),
            }
            if self.failover.step == step {
                return;
            }
        }
    }

    fn abort_failover(&mut self, own: &mut LocalSentinel, kind: &'static str) {
        self.event(own, Level::Warning, kind, "");
        if self.failover.is_handing_over() {
            self.process.abort_hand_over(&mut own.out, &self.settings.renames);
        }
        self.failover.promoted = None;
        self.failover.kind = FailoverKind::Elected;
        self.failover.enter(own.now_ms(), FailoverStep::None);
    }

    /// Aborts the failover and schedules this sentinel's retry after a short random delay, because
    /// the other sentinels wait a long time before they try. The retry starts only if the primary
    /// is down, then or later.
    fn abort_and_retry(&mut self, own: &mut LocalSentinel, kind: &'static str) {
        /// Long enough for the other sentinels to notice that the attempt has failed.
        const DELAY_MS: u64 = 200;
        /// Without jitter, sentinels that have split the votes would collide again.
        const JITTER_MS: u64 = 500;
        self.abort_failover(own, kind);
        let retry_ms = own.now_ms() + DELAY_MS + own.random.below(JITTER_MS);
        self.failover.retry_ms = Some(retry_ms);
        own.out.wake_at(retry_ms);
    }

    /// Aborts this sentinel's failover if the primary's config epoch has reached the failover's
    /// epoch, unless a replica has already been promoted.
    pub fn give_up_if_outdated(&mut self, own: &mut LocalSentinel) {
        let is_decided = self.failover.promoted_in_force().is_some();
        if self.failover.is_under_way() && !is_decided && self.failover.epoch <= self.config_epoch {
            self.abort_failover(own, "-failover-abort-not-elected");
        }
    }

    fn await_votes(&mut self, own: &mut LocalSentinel) {
        let outcome = match self.failover.kind {
            FailoverKind::Forced => ElectionOutcome::Won,
            _ => self.outcome(own),
        };
        let now_ms = own.now_ms();
        let patience_ms = own.periods.election_timeout.min(self.settings.failover_timeout_ms);
        let is_late = now_ms > self.failover.since_ms + patience_ms;
        match outcome {
            ElectionOutcome::Won => {
                self.event(own, Level::Warning, "+elected-leader", "");
                if own.crash_after_election {
                    own.out.push(Action::Crash);
                }
                self.failover.enter(now_ms, FailoverStep::Selection);
                self.event(own, Level::Warning, "+failover-state-select-slave", "");
            }
            ElectionOutcome::Split => {
                self.abort_and_retry(own, "-failover-abort-not-elected");
            }
            ElectionOutcome::Open | ElectionOutcome::Lost if is_late => {
                self.abort_failover(own, "-failover-abort-not-elected");
            }
            ElectionOutcome::Open | ElectionOutcome::Lost => {}
        }
    }

    fn select_replica(&mut self, own: &mut LocalSentinel) {
        /// How long a failover waits, before it picks a replica, for the replicas' INFO replies
        /// from after the primary went down.
        const PATIENCE_MS: u64 = 500;
        /// After the primary's restart, a slow replica may be the one with the most data.
        const PATIENCE_AFTER_RESTART_MS: u64 = 3000;
        let down_ms = self.process.down_ms.unwrap_or(0);
        let is_waited_for = |at: usize| {
            let process = &self.replicas[at].process;
            process.link.is_connected()
                && process.down_ms.is_none()
                && process.informed_ms.is_none_or(|ms| ms < down_ms)
        };
        let waited_ms = own.now_ms() - self.failover.since_ms;
        let patience_ms =
            if self.restart.is_some() { PATIENCE_AFTER_RESTART_MS } else { PATIENCE_MS };
        // All replicas count, because an outdated INFO can keep the best one from looking good.
        if (0..self.replicas.len()).any(is_waited_for) && waited_ms < patience_ms {
            return;
        }
        let good = self.good_replicas(own, self.failover.kind);
        let Some(at) = self.best_of(good) else {
            self.abort_and_retry(own, "-failover-abort-no-good-slave");
            return;
        };
        self.event_of_replica(own, Level::Warning, "+selected-slave", at);
        self.failover.promoted = Some(self.replicas[at].process.number);
        self.failover.enter(own.now_ms(), FailoverStep::Order);
        self.event_of_replica(own, Level::Notice, "+failover-state-send-slaveof-noone", at);
    }

    /// Whether any replica is eligible for promotion.
    pub fn has_good_replica(&self, own: &LocalSentinel, kind: FailoverKind) -> bool {
        !self.good_replicas(own, kind).is_empty()
    }

    /// Returns the indexes of the replicas eligible for promotion: they are reachable, have a
    /// nonzero priority, and lost the primary not much earlier than this sentinel did. A
    /// coordinated failover also requires a live replication link.
    fn good_replicas(&self, own: &LocalSentinel, kind: FailoverKind) -> Vec<usize> {
        let now_ms = own.now_ms();
        let periods = &own.periods;
        // SDOWN is not set in TILT mode, so it can be much later than the last valid reply. A
        // primary that has become a replica still replies, and did so up to one INFO period before
        // this sentinel noticed.
        let lost_ms = match self.process.role {
            Role::Primary => self.process.link.valid_ping_ms,
            Role::Replica => self.process.role_ms.saturating_sub(periods.info),
        };
        let down_for_ms = self.process.down_ms.map_or(0, |ms| now_ms - ms.min(lost_ms));
        let cut_off_ms_max = down_for_ms + self.settings.down_after_ms * 10;
        let info_ms_max = match self.process.down_ms {
            Some(_) => periods.ping * 5,
            None => periods.info * 3,
        };
        // Any other replica would make the group lose the data that the failover is to save.
        let is_outranked = self.restart.is_some() && self.process.info.is_outranked;
        let needs_successor = is_outranked || self.has_successor();
        let is_good = |at: &usize| {
            let process = &self.replicas[*at].process;
            let has_data = match needs_successor {
                true => self.is_successor(*at),
                false => process.info.link_down_ms <= cut_off_ms_max,
            };
            process.down_ms.is_none()
                && process.standing.is_trusted()
                && process.link.is_connected()
                && now_ms <= process.link.alive_ms + periods.ping * 5
                && process.info.priority != Some(0)
                && process.informed_ms.is_some_and(|ms| now_ms <= ms + info_ms_max)
                && has_data
                && (kind != FailoverKind::Coordinated || process.info.is_linked)
        };
        (0..self.replicas.len()).filter(is_good).collect()
    }

    /// Returns the best of `replicas`, which are indexes, for promotion: the lowest priority
    /// number, then the highest replication offset, then the smallest run ID. Data comes before
    /// priority if the primary has lost some, or a replica has none.
    fn best_of(&self, replicas: Vec<usize>) -> Option<usize> {
        replicas.into_iter().min_by_key(|at| {
            let process = &self.replicas[*at].process;
            let info = &process.info;
            let id = process.run_id.as_ref();
            let offset = Reverse(info.offset.unwrap_or(0));
            let data = Reverse(match self.is_successor(*at) {
                true => info.log_offset,
                // Redis reports 1 before its first sync.
                false => u64::from(info.offset.is_some_and(|offset| offset > 1)),
            });
            (data, info.priority.unwrap_or(DEFAULT_PRIORITY), offset, id.is_none(), id)
        })
    }

    /// Returns the index of the replica that has been chosen for promotion.
    fn chosen(&self) -> Option<usize> {
        self.replica(self.failover.promoted?)
    }

    fn order_promotion(&mut self, own: &mut LocalSentinel) {
        let Some(at) = self.chosen() else {
            self.abort_failover(own, "-failover-abort-no-good-slave");
            return;
        };
        let renames = &self.settings.renames;
        if self.replicas[at].process.replicate(&mut own.out, renames, None) {
            self.event_of_replica(own, Level::Notice, "+failover-state-wait-promotion", at);
            self.failover.enter(own.now_ms(), FailoverStep::Promotion);
        } else {
            self.await_promotion(own);
        }
    }

    /// Sends FAILOVER to the live primary, which waits for the replica to catch up and then swaps
    /// roles with it.
    fn order_hand_over(&mut self, own: &mut LocalSentinel) {
        /// The minimum timeout that a sentinel gives the FAILOVER command. With less time left, it
        /// aborts the coordinated failover.
        const TIMEOUT_MS_MIN: u64 = 1000;
        let passed_ms = own.now_ms() - self.failover.since_ms;
        let left_ms = self.settings.failover_timeout_ms.saturating_sub(passed_ms);
        let chosen = if left_ms >= TIMEOUT_MS_MIN { self.chosen() } else { None };
        let Some(at) = chosen else {
            self.abort_and_retry(own, "-failover-abort-master-timeout");
            return;
        };
        let address = &self.replicas[at].process.address;
        let is_chosen = |(host, port): &&(String, u16)| {
            own.names.are_same(&Address::new(host.as_str(), *port), address)
        };
        // FAILOVER TO needs the host exactly as the primary itself reports it.
        let named = self.process.info.replicas.iter().find(is_chosen);
        let host = named.map_or(own.names.shown(address), |(host, _)| host).to_owned();
        let renames = &self.settings.renames;
        let to = (host.as_str(), address.port);
        if self.process.hand_over(&mut own.out, renames, to, left_ms) {
            self.event_of_replica(own, Level::Notice, "+failover-state-wait-promotion", at);
            self.failover.enter(own.now_ms(), FailoverStep::Promotion);
        }
    }

    /// Handles the primary's reply to FAILOVER, and aborts the failover if it refused.
    pub fn handle_hand_over(&mut self, own: &mut LocalSentinel, reply: &Value) {
        let all = std::iter::once(reply).chain(reply.members());
        let Some(refusal) = all.into_iter().find(|reply| reply.is_error()) else { return };
        if !self.failover.is_handing_over() {
            return;
        }
        let text = String::from_utf8_lossy(refusal.bytes().unwrap_or_default());
        let name = readable(&self.name);
        let text = format!("The primary {name} refused the coordinated failover: {text}");
        own.out.log(Level::Warning, text);
        self.abort_and_retry(own, "-failover-abort-slave-timeout");
    }

    /// Aborts a coordinated failover if the primary's latest INFO shows that it accepted FAILOVER
    /// but is no longer running it: the replica has refused or did not catch up. Also aborts a
    /// FAILOVER that has hung for longer than the failover timeout.
    pub fn check_hand_over(&mut self, own: &mut LocalSentinel) {
        let info = &self.process.info;
        let stays = info.role == Some(Role::Primary) && info.fails_over == Some(false);
        // Ignore INFO from before the FAILOVER command was answered.
        let is_told = !self.process.link.awaits(&Request::HandOver);
        if stays && is_told && self.failover.is_handing_over() {
            self.abort_and_retry(own, "-failover-abort-slave-timeout");
        }
        // The primary is waiting indefinitely for a replica to take over. The sentinel that ordered
        // this may have died.
        let hangs = self.process.info.role == Some(Role::Replica)
            && self.process.info.fails_over == Some(true)
            && own.now_ms() > self.process.fails_over_ms + self.settings.failover_timeout_ms;
        if hangs && !self.failover.is_under_way() {
            self.process.abort_hand_over(&mut own.out, &self.settings.renames);
        }
    }

    fn await_promotion(&mut self, own: &mut LocalSentinel) {
        let is_late = own.now_ms() > self.failover.since_ms + self.settings.failover_timeout_ms;
        // Another replica may work, and a primary that is handing over keeps its clients paused
        // while it waits for this one.
        let is_lost = self.chosen().is_none_or(|at| self.replicas[at].process.down_ms.is_some());
        if is_late || is_lost {
            self.abort_and_retry(own, "-failover-abort-slave-timeout");
        }
    }

    /// Advances the sentinel's failover after the chosen replica, at index `at`, has reported that
    /// it is a primary: adopts the new config epoch, announces it, and starts reconfiguring the
    /// other replicas. From now on clients are directed to it, whatever else happens.
    pub fn promoted(&mut self, own: &mut LocalSentinel, at: usize) {
        self.config_epoch = self.failover.epoch;
        self.failover.enter(own.now_ms(), FailoverStep::Reconfiguration);
        own.out.persist();
        self.event_of_replica(own, Level::Warning, "+promoted-slave", at);
        if own.crash_after_promotion {
            own.out.push(Action::Crash);
        }
        let renames = &self.settings.renames;
        if self.failover.kind == FailoverKind::Coordinated {
            self.process.release_clients(&mut own.out, renames);
            self.replicas[at].process.release_clients(&mut own.out, renames);
        }
        self.event(own, Level::Warning, "+failover-state-reconf-slaves", "");
        let from = &self.process.address;
        let to = &self.replicas[at].process.address;
        self.run_reconfig_script(own, "leader", from, to);
        self.publish_soon();
        self.publish_if_due(own);
    }

    /// Points the other replicas at the new primary, at most `parallel-syncs` at a time. Ends the
    /// failover when they are done or it times out.
    fn reconfigure_replicas(&mut self, own: &mut LocalSentinel) {
        let Some(promoted) = self.chosen() else {
            self.failover.enter(own.now_ms(), FailoverStep::Switch);
            return;
        };
        let to = self.replicas[promoted].process.address.clone();
        let is_busy =
            |progress| matches!(progress, ReconfProgress::Told(_) | ReconfProgress::Syncing);
        let mut busy = self.replicas.iter().filter(|replica| is_busy(replica.progress)).count();
        for at in 0..self.replicas.len() {
            let timeout_ms = own.periods.replica_reconf_timeout;
            if let ReconfProgress::Told(ms) = self.replicas[at].progress
                && own.now_ms() > ms + timeout_ms
            {
                // The command is repeated when a later INFO shows that the replica follows the
                // wrong node.
                self.event_of_replica(own, Level::Notice, "-slave-reconf-sent-timeout", at);
                self.replicas[at].progress = ReconfProgress::Done;
                busy -= 1;
            }
            if at != promoted
                && busy < self.settings.parallel_syncs as usize
                && self.replicas[at].progress == ReconfProgress::None
                && self.tell_replica(own, at, &to)
            {
                self.event_of_replica(own, Level::Notice, "+slave-reconf-sent", at);
                busy += 1;
            }
        }
        self.end_if_done(own, promoted, &to);
    }

    fn tell_replica(&mut self, own: &mut LocalSentinel, at: usize, to: &Address) -> bool {
        let is_told = self.order_to_follow(own, at, to);
        if is_told {
            self.replicas[at].progress = ReconfProgress::Told(own.now_ms());
        }
        is_told
    }

    fn end_if_done(&mut self, own: &mut LocalSentinel, promoted: usize, to: &Address) {
        let is_left = |at: usize| {
            let replica = &self.replicas[at];
            at != promoted
                && replica.progress != ReconfProgress::Done
                && replica.process.down_ms.is_none()
        };
        let is_late = own.now_ms() > self.failover.since_ms + self.settings.failover_timeout_ms;
        // If the promoted replica is down, it must be replaced in turn, which cannot begin until
        // this failover has ended.
        let is_lost = self.replicas[promoted].process.down_ms.is_some();
        let is_cut_short = is_late || is_lost;
        // Ending the failover closes the connection, losing commands that the old primary has not
        // read.
        let holds_clients =
            self.process.link.awaits(&Request::Release) && self.process.down_ms.is_none();
        if (holds_clients || (0..self.replicas.len()).any(is_left)) && !is_cut_short {
            return;
        }
        if is_late {
            self.event(own, Level::Warning, "+failover-end-for-timeout", "");
        }
        if is_cut_short {
            for at in 0..self.replicas.len() {
                let is_left = self.replicas[at].progress == ReconfProgress::None && at != promoted;
                if is_left && self.tell_replica(own, at, to) {
                    self.event_of_replica(own, Level::Notice, "+slave-reconf-sent-be", at);
                }
            }
        }
        self.event(own, Level::Warning, "+failover-end", "");
        self.failover.enter(own.now_ms(), FailoverStep::Switch);
    }

    /// Completes a finished failover by making the promoted replica the monitored primary.
    pub fn finish_failover(&mut self, own: &mut LocalSentinel) {
        if self.failover.step != FailoverStep::Switch {
            return;
        }
        let to = self.chosen().map(|at| self.replicas[at].process.address.clone());
        let from = self.process.address.clone();
        let to = to.unwrap_or(from.clone());
        self.announce_switch(own, &from, &to);
        self.switch_to(own, to);
    }

    /// Emits the event that tells clients the new primary's address: `+switch-master mymaster
    /// 127.0.0.1 6379 127.0.0.1 6380`.
    pub fn announce_switch(&self, own: &mut LocalSentinel, from: &Address, to: &Address) {
        let names = &own.names;
        let addresses =
            format!(" {} {} {} {}", names.shown(from), from.port, names.shown(to), to.port);
        let text = [self.name.as_slice(), addresses.as_bytes()].concat();
        self.emit(own, Level::Warning, "+switch-master", text);
    }
}
