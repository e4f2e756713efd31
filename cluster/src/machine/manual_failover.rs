//! CLUSTER FAILOVER: a replica takes over from a healthy primary without losing writes.
//!
//! 1. The replica asks the primary to pause its writes.
//! 2. The primary does so, and reports its final replication offset.
//! 3. When the replica has reached that offset, it starts an election. Voters grant their vote even
//!    though the primary has not failed.

use ringfort_resp::log_text;

use super::{Action, Machine};
use crate::id::NodeId;
use crate::message::{Body, Header};

/// This node's part in a CLUSTER FAILOVER, which is abandoned after `end_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ManualFailover {
    None,
    /// This node is the primary in a manual failover, and is handing over to `replica`.
    Giving {
        replica: NodeId,
        end_ms: u64,
        is_paused: bool,
    },
    /// This node is the replica that is taking over in a manual failover.
    Taking {
        end_ms: u64,
        stage: TakeoverStage,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TakeoverStage {
    /// The replica in a manual failover has not finished its first sync yet. The primary need not
    /// pause writes during that sync.
    Syncing,
    /// The replica in a manual failover is waiting for the primary to pause writes and report its
    /// offset.
    Asked,
    /// The replica in a manual failover is waiting for replication to reach this offset, at which
    /// the primary paused writes.
    Behind(u64),
    /// The replica has caught up, or the failover is forced, so it may ask for votes.
    Election,
}

/// In a manual failover, how much longer the primary pauses writes than the replica has to win the
/// election, so that no write is lost in between.
const MARGIN_MS: u64 = 1000;

/// How long a replica that is to take over has to finish its first sync. Clients are not paused
/// meanwhile.
const SYNC_MS: u64 = 60_000;

impl Machine {
    /// Reports that the data workers have paused all writes for a manual failover, and sends the
    /// replica `offset`, at which the replication stream ends.
    pub fn writes_paused(&mut self, now_ms: u64, offset: u64) {
        self.advance_to(now_ms);
        self.facts.offset = offset;
        if let ManualFailover::Giving { replica, is_paused, .. } = &mut self.manual_failover {
            *is_paused = true;
            let replica = *replica;
            self.send_heartbeat_to(replica, super::heartbeat::HeartbeatKind::Ping);
        }
        self.settle();
    }

    pub(super) fn has_paused_writes(&self) -> bool {
        matches!(self.manual_failover, ManualFailover::Giving { is_paused: true, .. })
    }

    /// Whether writes are paused for a manual failover to replica `id`. It is then pinged
    /// continually, in case it missed the paused offset.
    pub(super) fn is_paused_for(&self, id: NodeId) -> bool {
        matches!(self.manual_failover, ManualFailover::Giving { replica, is_paused: true, .. } if replica == id)
    }

    pub(super) fn is_taking_over(&self) -> bool {
        // After `end_ms` the primary accepts writes again. A replica that was frozen until then
        // must not win with votes that it finds queued.
        matches!(self.manual_failover, ManualFailover::Taking { stage: TakeoverStage::Election, end_ms }
            if self.now_ms <= end_ms)
    }

    /// Starts a manual failover at this replica. A forced one does not wait for the primary.
    pub(super) fn start_taking_over(&mut self, is_forced: bool) {
        self.end_manual_failover();
        self.end_election();
        let (stage, timeout_ms) = match is_forced {
            true => (TakeoverStage::Election, self.config.manual_failover_timeout_ms),
            false => (TakeoverStage::Syncing, SYNC_MS),
        };
        let end_ms = self.now_ms + timeout_ms;
        self.manual_failover = ManualFailover::Taking { end_ms, stage };
        self.pursue_manual_failover();
        self.todo.election = true;
    }

    /// Pauses this primary's writes at the request of one of its replicas.
    pub(super) fn handle_manual_failover_start(&mut self, replica: NodeId) {
        if self.state.node(&replica).is_none_or(|node| node.primary != Some(self.my_id())) {
            return;
        }
        // The replica may still receive the offset of an earlier request, and writes after that
        // offset would be lost. So a repeated request does not resume writes.
        let named = self.named(replica);
        self.notice(format!("{} {named}.", log_text::MANUAL_FAILOVER_REQUESTED));
        let timeout_ms = self.config.manual_failover_timeout_ms;
        let end_ms = self.now_ms + timeout_ms + MARGIN_MS;
        self.manual_failover = ManualFailover::Giving { replica, end_ms, is_paused: false };
        // The pause expires by itself at this time. It outlasts the failover timeout, in case this
        // worker is frozen then or does not yet know which node has won.
        self.push(Action::PauseWrites { until_ms: end_ms.max(self.now_ms + 2 * timeout_ms) });
    }

    /// Learns the offset that this replica must reach, if its primary's `header` reports the pause.
    pub(super) fn handle_paused_offset(&mut self, header: &Header) {
        if let ManualFailover::Taking { stage: stage @ TakeoverStage::Asked, .. } =
            &mut self.manual_failover
            && header.is_paused
        {
            *stage = TakeoverStage::Behind(header.offset);
            self.pursue_manual_failover();
        }
    }

    /// Advances this replica's manual failover: asks the primary to pause writes once in sync, and
    /// allows the election once caught up. Returns whether its stage changed.
    pub(super) fn pursue_manual_failover(&mut self) -> bool {
        let has_copy = self.has_copy();
        let offset = self.offset();
        let is_linked = has_copy && self.facts.in_step_ms.is_some();
        let asked_end_ms = self.now_ms + self.config.manual_failover_timeout_ms;
        let ManualFailover::Taking { stage, end_ms } = &mut self.manual_failover else {
            return false;
        };
        match stage {
            TakeoverStage::Syncing if is_linked => {
                *stage = TakeoverStage::Asked;
                *end_ms = asked_end_ms;
                if let Some(primary) = self.myself().primary {
                    self.send_to(primary, Body::ManualFailoverStart);
                }
                true
            }
            TakeoverStage::Behind(paused) if has_copy && offset >= *paused => {
                *stage = TakeoverStage::Election;
                self.todo.election = true;
                let text = "This replica has caught up with its paused primary, so the failover \
                     proceeds";
                self.notice(text.to_owned());
                true
            }
            _ => false,
        }
    }

    pub(super) fn check_manual_failover_timeout(&mut self) {
        let end_ms = match self.manual_failover {
            ManualFailover::None => return,
            ManualFailover::Giving { end_ms, .. } | ManualFailover::Taking { end_ms, .. } => end_ms,
        };
        if self.now_ms > end_ms {
            self.warning(log_text::MANUAL_FAILOVER_TIMED_OUT.to_owned());
            self.end_manual_failover();
        }
    }

    pub(super) fn end_manual_failover(&mut self) {
        let ended = std::mem::replace(&mut self.manual_failover, ManualFailover::None);
        if matches!(ended, ManualFailover::Giving { .. }) {
            self.push(Action::ResumeWrites);
        }
    }
}

#[cfg(test)]
mod tests {
    use ringfort_resp::slot::Slot;

    use super::*;
    use crate::machine::{Config, DataFacts};
    use crate::message::{Message, NodeFlags};
    use crate::state::{ClusterState, Node};

    const END_MS: u64 = 5000;
    const FACTS: DataFacts = DataFacts {
        offset: 0,
        in_step_ms: Some(0),
        is_whole: true,
        period: None,
        needs_primary: false,
        is_stalled: false,
    };

    fn primary() -> Node {
        Node::new(NodeId::from_random([2; 20]), NodeFlags::PRIMARY)
    }

    /// Returns the cluster state machine of a test replica whose primary is the only one in the
    /// cluster.
    fn replica() -> Machine {
        let mut myself = Node::new(NodeId::from_random([1; 20]), NodeFlags::REPLICA);
        myself.primary = Some(primary().id);
        let mut state = ClusterState::new(myself);
        state.insert(primary());
        state.assign(Slot::new(0).unwrap(), Some(primary().id));
        let config = Config { manual_failover_timeout_ms: END_MS, ..Config::default() };
        let mut machine = Machine::new(state, config, FACTS, 1, 0);
        machine.tick(0);
        machine
    }

    /// Whether a test replica that started a forced failover at time 0 becomes a primary if it
    /// receives the deciding vote at `now_ms`.
    fn is_won_at(now_ms: u64) -> bool {
        let mut machine = replica();
        machine.start_taking_over(true);
        machine.settle();
        let mut voter = ClusterState::new(primary());
        voter.current_epoch = machine.state.current_epoch;
        let header = Machine::new(voter, Config::default(), DataFacts::default(), 2, 0).header();
        let link = machine.accept(now_ms, [127, 0, 0, 1].into(), [127, 0, 0, 1].into());
        machine.handle_message(now_ms, link, Message { header, body: Body::AuthAck });
        machine.myself().is_primary()
    }

    /// Regression: a replica that was frozen past the failover timeout does not win with queued
    /// votes, because the primary has resumed writes that would be lost.
    #[test]
    fn frozen_replica_does_not_win_with_old_votes() {
        assert!(is_won_at(10));
        assert!(!is_won_at(END_MS + 2000));
    }

    /// In a manual failover, the primary's write pause is set to twice the failover timeout as in
    /// Redis, but at least the timeout plus a margin. Writes resume earlier when the failover times
    /// out.
    #[test]
    fn write_pause_outlasts_the_failover_timeout() {
        for (timeout_ms, paused_ms) in [(5000, 10_000), (100, 100 + MARGIN_MS)] {
            let mut state = ClusterState::new(primary());
            let mut replica = Node::new(NodeId::from_random([1; 20]), NodeFlags::REPLICA);
            replica.primary = Some(primary().id);
            let id = replica.id;
            state.insert(replica);
            let config = Config { manual_failover_timeout_ms: timeout_ms, ..Config::default() };
            let mut machine = Machine::new(state, config, FACTS, 1, 0);
            // Regression: a repeated request resumed writes for a moment.
            (0..2).for_each(|_| machine.handle_manual_failover_start(id));
            let actions: Vec<Action> = std::iter::from_fn(|| machine.poll_action()).collect();
            assert!(!actions.contains(&Action::ResumeWrites));
            assert!(actions.contains(&Action::PauseWrites { until_ms: paused_ms }), "{actions:?}");
            machine.tick(timeout_ms + MARGIN_MS + 1);
            let mut actions = std::iter::from_fn(|| machine.poll_action());
            assert!(actions.any(|action| action == Action::ResumeWrites));
        }
    }

    #[test]
    fn replica_that_catches_up_too_late_starts_no_election() {
        for (now_ms, is_candidate) in [(10, true), (END_MS + 2000, false)] {
            let mut machine = replica();
            machine.start_taking_over(false);
            let ManualFailover::Taking { stage, .. } = &mut machine.manual_failover else {
                panic!("the manual failover has just started");
            };
            *stage = TakeoverStage::Behind(7);
            machine.set_facts(
                now_ms,
                DataFacts { offset: 7, in_step_ms: Some(1), is_whole: true, ..FACTS },
            );
            assert_eq!(machine.is_candidate(), is_candidate, "{now_ms}");
        }
    }
}
