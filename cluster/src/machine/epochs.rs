//! Config epochs, which order the claims to a slot. Two primaries must not keep the same one,
//! because neither claim would win.

use super::Machine;
use crate::id::NodeId;
use crate::message::Header;

impl Machine {
    /// Returns the config epoch of the node's shard: its primary's if it is a replica, otherwise
    /// its own.
    pub(super) fn epoch_of(&self, id: NodeId) -> u64 {
        let node = self.state.node(&id).expect("a member");
        node.primary.and_then(|primary| self.state.node(&primary)).unwrap_or(node).config_epoch
    }

    pub(super) fn greatest_config_epoch(&self) -> u64 {
        self.state.nodes().map(|node| node.config_epoch).max().unwrap_or(0)
    }

    /// Takes a new config epoch without consensus. If another node takes the same one, the
    /// collision is resolved when they exchange heartbeats.
    pub(super) fn take_new_epoch(&mut self) {
        self.state.current_epoch += 1;
        self.state.myself_mut().config_epoch = self.state.current_epoch;
        // A synchronous shard logs its config epoch with its slots, so they must be logged again.
        self.todo.slots_changed |= self.is_elected();
        self.todo.persist = true;
        self.todo.broadcast = true;
    }

    /// Takes a new config epoch that is above all those that this node knows.
    pub(super) fn take_highest_epoch(&mut self) {
        self.state.current_epoch = self.state.current_epoch.max(self.greatest_config_epoch());
        self.take_new_epoch();
    }

    /// Resolves a config epoch collision between two primaries: the one with the smaller ID takes a
    /// new epoch.
    pub(super) fn resolve_collision(&mut self, sender: NodeId, header: &Header) {
        #[cfg(test)]
        if self.has_fault(super::InjectedBug::CollisionsStay) {
            return;
        }
        let myself = self.myself();
        let collides = myself.is_primary()
            && header.primary.is_none()
            && header.config_epoch == myself.config_epoch;
        let must_yield = header.is_elected
            && self.is_unelected()
            && self.is_in_own_shard(sender)
            && myself.slots_len() == 0;
        // A new epoch would take back slots that this node has granted to a migration's target. So
        // while a grant is pending, a later heartbeat resolves the collision.
        if collides && myself.id < sender && !self.has_granted() && !must_yield {
            self.take_new_epoch();
            self.notice(format!(
                "Node {} has the same config epoch, so this node changes its own to {}",
                self.named(sender),
                self.myself().config_epoch
            ));
        }
    }
}
