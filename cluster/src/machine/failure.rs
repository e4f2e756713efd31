//! Failure detection. A node that has not answered for the node timeout is suspected (`PFAIL`,
//! `fail?`). When a majority of the primaries with slots suspects it, it is marked as failed
//! (`FAIL`), and all nodes are notified.
//!
//! Redis and Valkey report a suspicion in their next heartbeats, so the majority is reached up to a
//! second late. Here a suspicion is reported immediately: to all nodes in a small cluster, and in a
//! large one only to the suspect's replicas, which have to act.

use super::Machine;
use crate::id::NodeId;
use crate::message::{Body, Gossip, NodeFlags};

/// The largest cluster, in nodes, in which every `PFAIL` suspicion is immediately sent to all
/// nodes.
const SMALL_CLUSTER: usize = 100;

impl Machine {
    pub(super) fn has_suspects(&self) -> bool {
        self.suspects_len > 0
    }

    /// Marks `suspects`, nodes that have not answered for the node timeout, as `PFAIL`. Tells other
    /// nodes if this one is a voter, and marks a suspect as `FAIL` if a majority already agrees.
    pub(super) fn suspect(&mut self, suspects: Vec<NodeId>) {
        for id in &suspects {
            self.set_suspicion(*id, true);
            self.notice(format!("Node {} is not responding (PFAIL)", self.named(*id)));
        }
        if !suspects.is_empty() && self.myself().may_vote() {
            self.tell_suspicions(&suspects);
        }
        suspects.into_iter().for_each(|id| self.fail_if_agreed(id));
    }

    fn tell_suspicions(&mut self, suspects: &[NodeId]) {
        let entry = |id: &NodeId| self.entry(self.state.node(id).expect("a member"));
        let told: Vec<(NodeId, Vec<_>)> = if self.state.nodes_len() <= SMALL_CLUSTER {
            let all: Vec<_> = suspects.iter().map(entry).collect();
            self.connected_members().into_iter().map(|id| (id, all.clone())).collect()
        } else {
            let concerned = self.state.nodes().filter(|node| node.is_connected);
            let of_primary = concerned.filter_map(|node| Some((node.id, node.primary?)));
            let is_suspect = |(_, primary): &(NodeId, NodeId)| suspects.contains(primary);
            of_primary.filter(is_suspect).map(|(id, primary)| (id, vec![entry(&primary)])).collect()
        };
        for (id, nodes) in told {
            // Without extensions, the receiver would think that we no longer announce anything.
            let extensions = self.peers[&id]
                .link
                .map(|link| self.gossip_for(link).extensions)
                .unwrap_or_default();
            self.send_to(id, Body::Pong(Gossip { nodes, extensions }));
        }
    }

    /// Records the member `sender`'s report that node `id` is failing, and marks that node as
    /// `FAIL` if a majority now agrees. Only reports from primaries with slots count.
    pub(super) fn add_failure_report(&mut self, sender: NodeId, id: NodeId) {
        let may_vote = self.state.node(&sender).is_some_and(|node| node.may_vote());
        let is_settled = self.state.node(&id).is_none_or(|node| node.has_failed());
        if may_vote && !is_settled {
            let voter = self.peers[&sender].number;
            let now_ms = self.now_ms;
            self.reports.entry(id).or_default().insert(voter, now_ms, self.config.node_timeout_ms);
            self.fail_if_agreed(id);
        }
    }

    /// Removes `sender`'s failure report about node `id`, which it now reports as healthy.
    pub(super) fn withdraw_report(&mut self, sender: NodeId, id: NodeId) {
        let voter = self.peers[&sender].number;
        if let Some(reports) = self.reports.get_mut(&id) {
            reports.remove(voter);
            if reports.len(self.now_ms, self.config.node_timeout_ms) == 0 {
                self.reports.remove(&id);
            }
        }
    }

    /// Returns the number of other voting primaries that report node `id` as failing.
    pub(super) fn reports_len(&mut self, id: NodeId) -> usize {
        let now_ms = self.now_ms;
        let period_ms = self.config.node_timeout_ms;
        self.reports.get_mut(&id).map_or(0, |reports| reports.len(now_ms, period_ms))
    }

    /// Marks a `PFAIL` cluster node as `FAIL`, and broadcasts that, if a majority of primaries
    /// agrees. Reports from others are not enough while the node still answers this one.
    fn fail_if_agreed(&mut self, id: NodeId) {
        if !self.state.node(&id).is_some_and(|node| node.flags.contains(NodeFlags::MAYBE_FAILED)) {
            return;
        }
        let agree = self.reports_len(id) + usize::from(self.myself().may_vote());
        if agree >= self.quorum() {
            let named = self.named(id);
            self.notice(format!("A majority agrees that node {named} has failed (FAIL)"));
            self.mark_failed(id);
            let members = self.connected_members();
            members.into_iter().for_each(|member| self.send_to(member, Body::Fail(id)));
        }
    }

    /// Handles a FAIL message, in which `sender` reports that a majority sees node `id` as failed.
    pub(super) fn handle_fail(&mut self, sender: NodeId, id: NodeId) {
        let node = self.state.member(&id).filter(|node| !node.has_failed());
        if node.is_some() && id != self.my_id() {
            let sender = self.named(sender);
            let named = self.named(id);
            self.notice(format!("Node {sender} reports that {named} has failed (FAIL)"));
            self.mark_failed(id);
        }
    }

    fn mark_failed(&mut self, id: NodeId) {
        self.set_suspicion(id, false);
        let now_ms = self.now_ms;
        let node = self.state.node_mut(&id).expect("a member");
        node.flags.set(NodeFlags::FAILED, true);
        node.failed_ms = Some(now_ms);
        self.reports.remove(&id);
        if self.myself().primary == Some(id) {
            self.announce_primary_failure();
            self.todo.election = true;
        }
        self.todo.health = true;
        self.todo.note_node_change();
    }

    /// Clears the `PFAIL` flag of a node that has answered. Also clears its `FAIL` flag, but for a
    /// primary with slots only after two node timeouts.
    pub(super) fn clear_failure(&mut self, id: NodeId) {
        self.set_suspicion(id, false);
        let now_ms = self.now_ms;
        let node = self.state.node_mut(&id).expect("a member");
        if !node.has_failed() {
            return;
        }
        let Some(failed_ms) = node.failed_ms else { return };
        // A failed primary may be about to lose its slots to a replica. If no replica has taken
        // them after a while, none will, and the returning primary should serve them again.
        if node.may_vote() && now_ms - failed_ms <= 2 * self.config.node_timeout_ms {
            return;
        }
        node.flags.set(NodeFlags::FAILED, false);
        node.failed_ms = None;
        self.todo.election |= self.myself().primary == Some(id);
        self.todo.health = true;
        self.todo.note_node_change();
        let reason = match self.state.node(&id) {
            Some(node) if node.may_vote() => {
                "it responds again, and no replica has taken over its slots"
            }
            Some(node) if node.is_replica() => "it responds again, and is a replica",
            _ => "it responds again, and has no slots",
        };
        self.notice(format!("Node {} no longer counts as failed: {reason}", self.named(id)));
    }

    fn set_suspicion(&mut self, id: NodeId, is_suspect: bool) {
        let node = self.state.node_mut(&id).expect("a member");
        if node.flags.contains(NodeFlags::MAYBE_FAILED) != is_suspect {
            node.flags.set(NodeFlags::MAYBE_FAILED, is_suspect);
            self.suspects_len =
                if is_suspect { self.suspects_len + 1 } else { self.suspects_len - 1 };
            self.todo.health = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::{Config, DataFacts};
    use crate::state::{ClusterState, Node};

    fn node(number: u8) -> Node {
        Node::new(NodeId::from_random([number; 20]), NodeFlags::PRIMARY)
    }

    /// Regression: a replica reports its primary's failure even if it is not a candidate, because
    /// Valkey replicas delay their election until all siblings have reported it.
    #[test]
    fn ineligible_replica_still_reports_its_primary_as_failed() {
        let primary = node(2).id;
        let other = node(3).id;
        let mut myself = Node::new(node(1).id, NodeFlags::REPLICA);
        myself.primary = Some(primary);
        let mut state = ClusterState::new(myself);
        [node(2), node(3)].into_iter().for_each(|node| state.insert(node));
        let config = Config { replica_no_failover: true, ..Config::default() };
        let mut machine = Machine::new(state, config, DataFacts::default(), 1, 0);
        let says_so =
            |machine: &Machine| machine.header().flags.contains(NodeFlags::MY_PRIMARY_FAILED);
        machine.handle_fail(other, primary);
        assert!(says_so(&machine));
        machine.settle();
        assert!(says_so(&machine) && !machine.is_candidate());
        machine.clear_failure(primary);
        machine.settle();
        assert!(!says_so(&machine));
    }
}
