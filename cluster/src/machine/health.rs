//! Whether the cluster can serve clients, as seen by this node: `cluster_state` in CLUSTER INFO.

use ringfort_resp::log_text;
use ringfort_resp::slot::SLOTS;

use super::Machine;
use crate::state::{FailReason, Health};

/// Which client commands this node currently serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    Everything,
    /// Only reads: the cluster is down, and `cluster-allow-reads-when-down` is set.
    Reads,
    Nothing,
}

impl Machine {
    /// Returns which client commands may run in the current cluster state.
    pub fn service(&self) -> Service {
        match self.state.health {
            Health::Ok => Service::Everything,
            Health::Failed(_) if self.config.allow_reads_when_down => Service::Reads,
            Health::Failed(_) => Service::Nothing,
        }
    }

    /// Recounts the voters, recomputes `cluster_state`, and logs a change.
    pub(super) fn review_health(&mut self) {
        let voters = || self.state.nodes().filter(|node| node.may_vote());
        self.voters_len = voters().count();
        let reachable = voters().filter(|node| !node.is_suspect()).count();
        let is_covered =
            self.state.slots_assigned() == SLOTS && !voters().any(|node| node.has_failed());
        let has_majority = reachable >= self.quorum();
        self.review_confirmation(has_majority || self.voters_len == 0);
        let health = if self.voters_len > 0 && !has_majority {
            Health::Failed(FailReason::NoMajority)
        } else if self.pending_confirmation.is_some() {
            Health::Failed(FailReason::Starting)
        } else if self.voters_len == 0 || (self.config.require_full_coverage && !is_covered) {
            Health::Failed(FailReason::SlotsUncovered)
        } else {
            Health::Ok
        };
        if self.state.health != health {
            let was_ok = std::mem::replace(&mut self.state.health, health) == Health::Ok;
            self.todo.slots_changed = true;
            match health {
                Health::Ok => self.notice(format!("{}: ok", log_text::CLUSTER_STATE)),
                Health::Failed(reason) => {
                    if was_ok {
                        self.warning(format!("{}: fail", log_text::CLUSTER_STATE));
                    }
                    let text = format!("The cluster is down: {}", self.in_words(reason));
                    self.warning(text);
                }
            }
        }
    }

    fn in_words(&self, reason: FailReason) -> String {
        match reason {
            FailReason::Starting => {
                "waiting for a majority to confirm that this node still owns its slots".to_owned()
            }
            FailReason::NoMajority => format!(
                "fewer than {} of {} primaries are reachable",
                self.quorum(),
                self.voters_len
            ),
            FailReason::SlotsUncovered => {
                let failed: usize = self
                    .state
                    .nodes()
                    .filter(|node| node.has_failed())
                    .map(|node| node.slots_len())
                    .sum();
                format!(
                    "{} slots have no working owner",
                    SLOTS - self.state.slots_assigned() + failed
                )
            }
        }
    }
}
