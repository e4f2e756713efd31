//! The actions that the proxy's state machine emits, and the purpose of each pending call.

use std::collections::{BTreeMap, VecDeque};

use super::map::RouteMap;
use super::record::Group;
use super::slot::Slot;

/// Identifies a request from the proxy's resharding state machine to a backend group (a primary and
/// its replicas). Each call completes exactly once, with a reply or a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Call(pub u64);

/// An action that the proxy's resharding state machine asks its caller to carry out. Actions must
/// be carried out in order.
#[derive(Clone, Debug)]
pub enum Action {
    /// Send a command to the group's primary and pass the reply to `handle_reply`. Call
    /// `handle_failure` if there is no connection, or no reply within about a second.
    Ask { call: Call, group: Group, command: Vec<Vec<u8>> },
    /// Send MIGRATE for these keys to the primary of `from`, targeting database 0 of the primary of
    /// `to`, without COPY or REPLACE. The rules for client commands apply: use a client connection,
    /// and send only while the current map holds the leases of both groups. Otherwise report a
    /// failure.
    MoveKeys { call: Call, from: Group, to: Group, keys: Vec<Vec<u8>> },
    /// Make all proxy workers route commands by this slot map. If its serial number is new, call
    /// `drained` once they all do.
    InstallMap(RouteMap),
    /// Log this as a warning.
    Warn(String),
}

#[derive(Clone, Debug)]
pub(super) enum CallPurpose {
    /// A renewal of the proxy's lease at a backend group, with the time just before it was sent and
    /// the slot table version that it acknowledges.
    Lease { group: Group, sent_ms: u64, in_force: u64 },
    /// A request that sends a backend group the slot ownership records that it lacks or, at
    /// shutdown, releases the proxy's lease there.
    Tell(Group),
    /// A CLIENT KILL at a backend group, for a connection that the proxy closed with commands in
    /// flight.
    Kill { group: Group, client: i64 },
    /// A request that stores operators' slot move requests in a backend group's slot table.
    MoveRequest(Group),
    /// A request for the [census](super::census) of a backend group.
    Census(Group),
    /// A request for one step of moving slots away from this backend group.
    Step(Group),
    /// A MIGRATE that moves keys of these slots away from the backend group `from`.
    Carry { from: Group, slots: Vec<Slot> },
}

#[derive(Default)]
pub(super) struct GroupsOutput {
    pub actions: VecDeque<Action>,
    pub calls: BTreeMap<Call, CallPurpose>,
    last: u64,
}

impl GroupsOutput {
    pub fn expect(&mut self, purpose: CallPurpose) -> Call {
        self.last += 1;
        self.calls.insert(Call(self.last), purpose);
        Call(self.last)
    }

    pub fn ask(&mut self, group: Group, command: Vec<Vec<u8>>, purpose: CallPurpose) -> Call {
        let call = self.expect(purpose);
        self.actions.push_back(Action::Ask { call, group, command });
        call
    }
}
