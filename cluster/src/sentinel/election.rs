//! Leader election, which chooses the sentinel that fails over a primary. The leader needs the
//! votes of a majority, and at least of the quorum. Each sentinel votes once per epoch.
//!
//! - Redis sentinels wait a random time before starting an election. Here they wait by rank,
//!   smallest ID first, so that votes are rarely split.
//! - Redis sentinels retry after twice the failover timeout. Here a new epoch is tried soon if the
//!   votes were split, or if the leader dies, finds no replica to promote, loses the one it
//!   chose, or fails at a coordinated failover.

use std::collections::BTreeMap;

use ringfort_resp::text::utf8::readable;

use super::action::Level;
use super::failover::{FailoverKind, FailoverStep};
use super::own::LocalSentinel;
use super::primary::Primary;

/// A sentinel's vote for the sentinel with the ID `leader` to run the failover of `epoch`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Vote {
    pub leader: String,
    pub epoch: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ElectionOutcome {
    /// This sentinel can still win.
    Open,
    Won,
    /// This sentinel cannot win the failover leader election, but another one has won or still can.
    Lost,
    /// The votes are split: no sentinel can win the failover leader election in this epoch.
    Split,
}

impl Primary {
    /// Returns the size of a majority of the sentinels known for this primary, whether or not they
    /// are reachable.
    pub fn majority(&self) -> usize {
        let sentinels = self.peer_views.len() + 1;
        sentinels / 2 + 1
    }

    /// Votes for the sentinel with ID `candidate` as failover leader, unless this sentinel has
    /// already voted in `epoch` or knows a later one. Returns its latest vote, which may be an
    /// earlier one, or `None` if its candidate is unknown.
    pub fn vote(&mut self, own: &mut LocalSentinel, epoch: u64, candidate: &str) -> Option<Vote> {
        if epoch > own.current_epoch {
            own.current_epoch = epoch;
            own.out.persist();
            self.emit(own, Level::Warning, "+new-epoch", epoch.to_string());
        }
        let has_voted = self.voted_epoch >= epoch;
        #[cfg(test)]
        let has_voted = has_voted && own.fault != Some(super::InjectedBug::VotesTwice);
        if !has_voted && own.current_epoch <= epoch {
            self.voted_epoch = epoch;
            self.voted_for = Some(candidate.to_owned());
            own.out.persist();
            self.emit(own, Level::Warning, "+vote-for-leader", format!("{candidate} {epoch}"));
            if candidate != own.id {
                // Give the candidate time to complete its failover.
                self.failover.attempted_ms = Some(own.now_ms());
                self.failover.retry_ms = None;
            }
        }
        let leader = self.voted_for.clone()?;
        Some(Vote { leader, epoch: self.voted_epoch })
    }

    /// Returns the number of votes needed to become the failover leader: a majority of the
    /// sentinels, and at least the quorum.
    fn votes_needed(&self) -> usize {
        self.majority().max(self.settings.quorum as usize)
    }

    /// Counts the sentinels that monitor this primary and are not down, including this one.
    pub fn usable_sentinels(&self) -> usize {
        self.peer_views.values().filter(|view| view.down_ms.is_none()).count() + 1
    }

    /// Returns the current outcome of the election in which this sentinel is a candidate.
    pub fn outcome(&self, own: &LocalSentinel) -> ElectionOutcome {
        let epoch = self.failover.epoch;
        let needed = self.votes_needed();
        #[cfg(test)]
        let needed =
            if own.fault == Some(super::InjectedBug::NeedsNoMajority) { 1 } else { needed };
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        let mut undecided = 0;
        if self.voted_epoch == epoch
            && let Some(leader) = &self.voted_for
        {
            votes.insert(leader, 1);
        }
        for view in self.peer_views.values() {
            match &view.vote {
                Some(vote) if vote.epoch == epoch => *votes.entry(&vote.leader).or_default() += 1,
                Some(vote) if vote.epoch > epoch => {}
                _ => undecided += usize::from(view.down_ms.is_none()),
            }
        }
        // A sentinel that has just started may not have discovered the others yet.
        let is_early = self.peer_views.len() + 1 < needed;
        let own_votes = votes.remove(own.id.as_str()).unwrap_or(0);
        let others = votes.into_values().max().unwrap_or(0);
        if own_votes >= needed {
            ElectionOutcome::Won
        } else if own_votes + undecided >= needed || is_early {
            ElectionOutcome::Open
        } else if others + undecided >= needed {
            ElectionOutcome::Lost
        } else {
            ElectionOutcome::Split
        }
    }

    /// Counts the connected sentinels with a smaller ID, which start their elections first.
    fn rank(&self, own: &LocalSentinel) -> u64 {
        let goes_first = |id: &String| {
            *id < own.id && own.peer_sentinels.get(id).is_some_and(|peer| peer.link.is_connected())
        };
        self.peer_views.keys().filter(|id| goes_first(id)).count() as u64
    }

    /// Returns the earliest time at which this sentinel may start an election, or `None` if it may
    /// not in the current state.
    fn election_start_ms(&self, own: &LocalSentinel) -> Option<u64> {
        /// How long a sentinel delays its failover election for each connected sentinel with a
        /// smaller ID. It is longer than a vote takes.
        const RANK_MS: u64 = 100;
        let mut from_ms = self.agreed_down_ms?;
        if self.failover.step != FailoverStep::None {
            return None;
        }
        let has_replica = self.has_good_replica(own, FailoverKind::Elected);
        if let Some(attempted_ms) = self.failover.attempted_ms {
            let next_ms = attempted_ms + self.settings.failover_timeout_ms * 2;
            let leader = self.voted_for.as_ref().and_then(|leader| self.peer_views.get(leader));
            let leader_lost_ms = leader.and_then(|leader| leader.down_ms);
            let earlier_ms = self.failover.retry_ms.or(leader_lost_ms);
            // Retry early only if the attempt can succeed, or it would fail the same way
            // repeatedly.
            let may_succeed = self.usable_sentinels() >= self.votes_needed() && has_replica;
            let retry_ms = match earlier_ms {
                Some(earlier_ms) if may_succeed => earlier_ms.min(next_ms),
                _ => next_ms,
            };
            from_ms = from_ms.max(retry_ms);
        }
        // A sentinel without a replica to promote goes after all others. Otherwise it could win
        // every election against a sentinel that has one.
        let behind = if has_replica { 0 } else { self.peer_views.len() as u64 + 1 };
        Some(from_ms + (self.rank(own) + behind) * RANK_MS)
    }

    /// Starts an election if the primary is objectively down and this sentinel's delay has passed.
    pub fn start_failover_if_due(&mut self, own: &mut LocalSentinel) {
        let Some(election_start_ms) = self.election_start_ms(own) else { return };
        if own.now_ms() < election_start_ms {
            own.out.wake_at(election_start_ms);
            if let Some(attempted_ms) = self.failover.attempted_ms
                && self.failover.delay_told_ms != Some(attempted_ms)
            {
                self.failover.delay_told_ms = Some(attempted_ms);
                let text = format!(
                    "The next failover of {} can start in {} ms at the earliest",
                    readable(&self.name),
                    election_start_ms - own.now_ms()
                );
                own.out.log(Level::Notice, text);
            }
            return;
        }
        self.start_failover(own, FailoverKind::Elected);
    }

    /// Starts a failover in a new epoch, with this sentinel as the candidate.
    pub fn start_failover(&mut self, own: &mut LocalSentinel, kind: FailoverKind) {
        own.current_epoch += 1;
        let epoch = own.current_epoch;
        self.failover.begin(own.now_ms(), epoch, kind);
        self.emit(own, Level::Warning, "+new-epoch", epoch.to_string());
        self.event(own, Level::Warning, "+try-failover", "");
        let id = own.id.clone();
        self.vote(own, epoch, &id);
        self.ask_peers(own, true);
    }
}
