//! The machine's inputs as a replica: joining a primary's term, and applying its records (rules 11
//! to 15).

use super::heartbeats::Watch;
use super::{Machine, Role, Stage};
use crate::synchronous::action::{Action, Join};
use crate::synchronous::membership::{Address, Membership};
use crate::synchronous::message::{Ask, JoinRequest, Record, Reply, Request, Ticket};
use crate::synchronous::term::Term;

/// The pauses between join requests, to a node that is being elected and to any other.
const ELECTING_RETRY_MS: u64 = 10;
const WAITING_RETRY_MS: u64 = 100;

#[derive(Debug)]
pub(super) struct Following {
    pub primary: Address,
    may_leave: bool,
    /// The primary's term, and the serial of its last record before this node's latest handshake.
    pub joined: Option<(Term, u64)>,
    /// Why this node does not follow its primary.
    pub obstacle: Option<String>,
    /// The node's term when it was told to follow `primary`. `None` if it had not joined any since
    /// it started.
    pub ordered_in: Option<Term>,
    pub first_heartbeat_ms: Option<u64>,
    /// When this former primary has followed its successor without an order.
    pub replaced_ms: Option<u64>,
    pub watch: Watch,
}

impl Following {
    pub fn new(primary: Address, may_leave: bool, ordered_in: Option<Term>) -> Following {
        Following {
            primary,
            may_leave,
            joined: None,
            obstacle: None,
            ordered_in,
            first_heartbeat_ms: None,
            replaced_ms: None,
            watch: Watch::default(),
        }
    }

    pub fn may_leave_for(&self, primary: &Address) -> bool {
        self.may_leave && self.primary == *primary
    }
}

impl Machine {
    /// Returns the request that must precede a handshake, if the node has a shard or its primary
    /// has invited it. `address` is this node's own.
    pub fn join_request(&self, address: Address, asks_takeover: bool) -> Option<Request> {
        let Role::Replica(following) = &self.role else { return None };
        Some(self.request(Ask::Join(JoinRequest {
            term: self.state.term,
            address,
            primary: following.primary.clone(),
            asks_takeover,
            // An empty primary that is sent a membership concludes that it has lost that shard's
            // data. A node that is moving to another shard must therefore send none.
            membership: if following.may_leave { None } else { self.state.membership.clone() },
        })))
    }

    /// Handles the reply to the join request of the current attempt to connect. After the actions,
    /// pass the result to [`Machine::confirm_join`].
    pub fn handle_join_reply(&mut self, reply: Reply) -> Join {
        let wait = Join::Retry { after_ms: WAITING_RETRY_MS };
        let may_leave = !self.state.membership.as_ref().is_some_and(Membership::needs_replicas);
        let Role::Replica(following) = &mut self.role else { return wait };
        if self.stage != Stage::Running {
            return wait;
        }
        let primary = following.primary.clone();
        let (join, obstacle) = match reply {
            Reply::Joined { shard, term, serial }
                if self.state.shard.is_none_or(|own| own == shard) && term >= self.state.term =>
            {
                following.joined = Some((term, serial));
                following.may_leave = false;
                self.state.shard = Some(shard);
                self.state.term = term;
                self.is_blank = false;
                self.has_joined = true;
                // The AOF does not record the position of an incomplete log, so it could not prove
                // completeness after a crash.
                if !self.is_complete {
                    self.state.synced_from = None;
                }
                (Join::Proceed(Some(Ticket { id: self.state.id, term, is_fetch: false })), None)
            }
            Reply::Dissolved => {
                self.leave_shard(true);
                (Join::Proceed(None), None)
            }
            Reply::Asynchronous if self.state.shard.is_none() => (Join::Proceed(None), None),
            Reply::Stranger | Reply::Asynchronous if may_leave || following.may_leave => {
                self.leave_shard(false);
                (Join::Proceed(None), None)
            }
            Reply::Stranger | Reply::Asynchronous => {
                let reason = format!(
                    "{primary} is not in this node's synchronous shard and may lack committed \
                     writes; QUORUM LEAVE makes this node follow it anyway"
                );
                (Join::Refuse(reason.clone()), Some(reason))
            }
            Reply::Redirect(other) => {
                (Join::Redirect(other), Some(format!("{primary} is a replica")))
            }
            Reply::Electing => (Join::Retry { after_ms: ELECTING_RETRY_MS }, None),
            _ => (wait, Some(format!("{primary} has not been elected"))),
        };
        if let Role::Replica(following) = &mut self.role {
            following.obstacle = obstacle;
        }
        if matches!(join, Join::Proceed(_)) {
            self.store();
        }
        join
    }

    /// Returns `join`, unless it would take data although the state could not be stored.
    pub fn confirm_join(&self, join: Join) -> Join {
        match (&join, &self.store_failure) {
            (Join::Proceed(_), Some(failure)) if !self.is_durable() => {
                Join::Refuse(failure.reason.clone())
            }
            _ => join,
        }
    }

    /// Handles a record in the stream, once it is in this node's log.
    pub fn handle_record(&mut self, record: Record) {
        if !self.has_shard() || self.stage != Stage::Running {
            return;
        }
        if !self.is_complete {
            let Role::Replica(Following { joined: Some((term, serial)), .. }) = self.role else {
                return;
            };
            if record.term != term {
                return;
            }
            // Only a record from after the handshake follows everything that this node can have
            // acknowledged before.
            self.is_complete = record.serial > serial;
        }
        self.state.log_term = record.term;
        self.state.membership = Some(record.membership);
        self.slots = record.slots;
    }

    /// Handles data that no longer matches the log.
    pub fn handle_data_lost(&mut self) {
        self.is_complete = false;
        self.replaced = None;
    }

    /// Makes a replica forget its shard. Returns false if this node is not a replica in one.
    pub fn handle_leave(&mut self) -> bool {
        let Role::Replica(following) = &mut self.role else { return false };
        if self.state.shard.is_none() || self.stage != Stage::Running {
            return false;
        }
        following.joined = None;
        following.obstacle = None;
        self.leave_shard(false);
        self.actions.push_back(Action::Freeze);
        self.store();
        self.actions.push_back(Action::Resume);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synchronous::action::Facts;
    use crate::synchronous::state::State;
    use crate::synchronous::term::{MemberId, ShardId};
    use crate::synchronous::testing::{address, membership, term};

    /// Regression: a restarted node that the cluster had moved to another shard never left its own.
    #[test]
    fn a_repeated_order_keeps_the_permission_to_leave() {
        for (repeated, leaves) in [(4, true), (5, false)] {
            let shard = Some(ShardId(1));
            let membership = Some(membership(1, &[1, 2, 3]));
            let state = State { shard, term: term(9), membership, ..State::new(MemberId(1)) };
            let mut machine = Machine::new(Some(state), None, 1, 0);
            machine.handle_follow(address(4), true);
            machine.handle_loaded(&Facts::default());
            machine.handle_follow(address(repeated), false);
            let join = machine.handle_join_reply(Reply::Stranger);
            assert_eq!(matches!(join, Join::Proceed(None)), leaves);
        }
    }
}
