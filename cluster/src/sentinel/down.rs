//! Failure detection: a process is subjectively down for this sentinel (`+sdown`), or a primary is
//! objectively down by quorum (`+odown`).
//!
//! Pings are more frequent when `down-after-milliseconds` is short. The other sentinels are asked
//! immediately, and their answers count as soon as they arrive.

use super::action::Level;
use super::info::Role;
use super::lineage::Standing;
use super::link::{NO_CANDIDATE, Renames, Request};
use super::own::{LocalSentinel, PeerSentinel, Periods};
use super::primary::Primary;

/// Returns the sentinel's ping interval for a process whose failure must be detected after
/// `down_after_ms`: a tenth of that, between 20 ms and the configured ping period.
pub(super) fn ping_period_ms(periods: &Periods, down_after_ms: u64) -> u64 {
    const PERIOD_MS_MIN: u64 = 20;
    (down_after_ms / 10).max(PERIOD_MS_MIN).min(periods.ping)
}

impl Primary {
    /// Updates the subjectively-down state of this primary, its replicas and its other sentinels.
    pub fn check_all(&mut self, own: &mut LocalSentinel) {
        self.check_primary(own);
        for at in 0..self.replicas.len() {
            self.check_replica(own, at);
        }
        self.check_peers(own);
    }

    /// Whether `silent_ms` exceeds `down-after-milliseconds`. If not, schedules a wakeup for when
    /// it will.
    fn is_silent(&self, own: &mut LocalSentinel, silent_ms: u64) -> bool {
        let down_after_ms = self.settings.down_after_ms;
        if silent_ms > 0 && silent_ms <= down_after_ms {
            let now_ms = own.now_ms();
            own.out.wake_at(now_ms + down_after_ms - silent_ms + 1);
        }
        silent_ms > down_after_ms
    }

    fn check_primary(&mut self, own: &mut LocalSentinel) {
        let now_ms = own.now_ms();
        let down_after_ms = self.settings.down_after_ms;
        self.process.link.close_hung(&mut own.out, &own.periods, down_after_ms);
        let silent_ms = self.process.link.silent_ms(now_ms);
        // A primary that keeps reporting that it is a replica counts as down. Its role may be
        // outdated, so allow time for two INFO requests.
        let patience_ms = down_after_ms + own.periods.info * 2;
        let is_replica =
            self.process.role == Role::Replica && now_ms > self.process.role_ms + patience_ms;
        let reboot_ms = self.settings.reboot_down_after_ms;
        let loads_too_long = self.rebooted_ms.is_some_and(|ms| now_ms > ms + reboot_ms);
        let has_successor = self.has_successor();
        let is_down =
            self.is_silent(own, silent_ms) || is_replica || loads_too_long || has_successor;
        match (is_down, self.process.down_ms) {
            (true, None) => {
                self.process.down_ms = Some(now_ms);
                if has_successor {
                    let more = " #it has restarted with less data than a replica";
                    self.event(own, Level::Warning, "+data-loss-failover", more);
                    self.shorten_back_off(own);
                }
                self.event(own, Level::Warning, "+sdown", "");
                // Ask the replicas for their offsets now, so that the best one is known when it
                // must be chosen.
                for replica in &mut self.replicas {
                    replica.process.ask_info(&mut own.out, &self.settings.renames);
                }
                self.ask_peers(own, true);
            }
            (false, Some(_)) => {
                self.process.down_ms = None;
                self.process.was_told_to_kill = false;
                self.event(own, Level::Warning, "-sdown", "");
            }
            _ => {}
        }
    }

    fn check_replica(&mut self, own: &mut LocalSentinel, at: usize) {
        let now_ms = own.now_ms();
        let down_after_ms = self.settings.down_after_ms;
        let link = &mut self.replicas[at].process.link;
        link.close_hung(&mut own.out, &own.periods, down_after_ms);
        let silent_ms = link.silent_ms(now_ms);
        // The group's node is not at its address, and clients must not read from the stranger.
        let is_stranger = self.replicas[at].process.standing == Standing::Stranger;
        let is_down = self.is_silent(own, silent_ms) || is_stranger;
        let process = &mut self.replicas[at].process;
        if is_down == process.down_ms.is_some() {
            return;
        }
        process.down_ms = is_down.then_some(now_ms);
        process.was_told_to_kill = false;
        let kind = if is_down { "+sdown" } else { "-sdown" };
        self.event_of_replica(own, Level::Warning, kind, at);
    }

    fn check_peers(&mut self, own: &mut LocalSentinel) {
        let now_ms = own.now_ms();
        let down_after_ms = self.settings.down_after_ms;
        let mut changed = Vec::new();
        for (id, view) in &mut self.peer_views {
            let Some(PeerSentinel { link, .. }) = own.peer_sentinels.get_mut(id) else { continue };
            link.close_hung(&mut own.out, &own.periods, down_after_ms);
            let is_down = link.silent_ms(now_ms) > down_after_ms;
            if is_down != view.down_ms.is_some() {
                view.down_ms = is_down.then_some(now_ms);
                changed.push((id.clone(), if is_down { "+sdown" } else { "-sdown" }));
            }
            if view.answered_ms.is_none_or(|ms| now_ms > ms + own.periods.ask * 5) {
                view.says_down = false;
                view.vote = None;
            }
        }
        for (id, kind) in changed {
            self.peer_event(own, Level::Warning, kind, &id);
        }
    }

    /// Updates the objectively-down state, which requires a quorum of sentinels to see the primary
    /// as down.
    pub fn check_agreement(&mut self, own: &mut LocalSentinel) {
        let quorum = self.settings.quorum as usize;
        let others = self.peer_views.values().filter(|view| view.says_down).count();
        let is_agreed = others + 1 >= quorum;
        #[cfg(test)]
        let is_agreed = is_agreed || own.fault == Some(super::InjectedBug::NeedsNoQuorum);
        let is_agreed = is_agreed && self.process.down_ms.is_some();
        match (is_agreed, self.agreed_down_ms) {
            (true, None) => {
                self.agreed_down_ms = Some(own.now_ms());
                let more = format!(" #quorum {}/{quorum}", others + 1);
                self.event(own, Level::Warning, "+odown", &more);
            }
            (false, Some(_)) => {
                self.agreed_down_ms = None;
                self.event(own, Level::Warning, "-odown", "");
            }
            _ => {}
        }
    }

    /// Asks the other sentinels whether they see the primary as down and, in an election, for their
    /// votes. Does nothing unless this sentinel sees it as down or is a candidate. If `now` is set,
    /// also asks those that were asked recently.
    pub fn ask_peers(&mut self, own: &mut LocalSentinel, now: bool) {
        /// The interval between SENTINEL IS-MASTER-DOWN-BY-ADDR requests to another sentinel while
        /// its answer is urgent. Urgency lasts at most `URGENT_MS_MAX`.
        const URGENT_PERIOD_MS: u64 = 100;
        const URGENT_MS_MAX: u64 = 10_000;
        let is_candidate = self.failover.is_election();
        let Some(since_ms) =
            self.process.down_ms.or(is_candidate.then_some(self.failover.since_ms))
        else {
            return;
        };
        let now_ms = own.now_ms();
        let is_urgent =
            (self.agreed_down_ms.is_none() || is_candidate) && now_ms < since_ms + URGENT_MS_MAX;
        let period_ms =
            if is_urgent { URGENT_PERIOD_MS.min(own.periods.ask) } else { own.periods.ask };
        let address = &self.process.address;
        let host = own.names.shown(address).to_owned();
        let port = address.port.to_string();
        let epoch = if is_candidate { self.failover.epoch } else { own.current_epoch }.to_string();
        let id = if is_candidate { own.id.as_str() } else { NO_CANDIDATE };
        let command = ["SENTINEL", "is-master-down-by-addr", &host, &port, &epoch, id];
        for (id, view) in &mut self.peer_views {
            let Some(PeerSentinel { link, .. }) = own.peer_sentinels.get_mut(id) else { continue };
            if now || view.asked_ms.is_none_or(|ms| now_ms >= ms + period_ms) {
                let primary = self.name.clone();
                let number = self.process.number;
                let request = Request::IsDown { primary, number };
                let is_asked = link.ask(&mut own.out, &Renames::new(), &command, request);
                view.asked_ms = is_asked.then_some(now_ms);
            }
        }
    }
}
