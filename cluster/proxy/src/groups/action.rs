//! What the state machine of a proxy wants done, and what each call was for.

use std::collections::{BTreeMap, VecDeque};

use super::map::Map;
use super::record::Group;
use super::slot::Slot;

/// Something that was asked of a group. Each is answered once: by its reply, or by saying that it failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Call(pub u64);

/// Actions are carried out in their order.
#[derive(Clone, Debug)]
pub enum Action {
    /// Send a command to the group's primary. Its reply goes to `handle_reply`. If there is none within a second or so, or no
    /// connection, `handle_failure` is told.
    Ask { call: Call, group: Group, command: Vec<Vec<u8>> },
    /// Send MIGRATE with these keys to the primary of `from`, to database 0 of the primary of `to`, without COPY and REPLACE.
    /// This goes by the rules for clients' commands: over a connection like theirs, and only while the map in force holds the
    /// leases of both. Otherwise it has failed.
    MoveKeys { call: Call, from: Group, to: Group, keys: Vec<Vec<u8>> },
    /// All cores go by this map from now on. Where its serial is a new one, `drained` is told when they do.
    PutInForce(Map),
    /// Log this as a warning.
    Warn(String),
}

#[derive(Clone, Debug)]
pub(super) enum Purpose {
    /// With the time before it was sent, and the version that it says is in force.
    Lease { group: Group, sent_ms: u64, in_force: u64 },
    /// Tells a group what it lacks.
    Tell(Group),
    /// Ends a connection that the shell has given up.
    Kill { group: Group, client: i64 },
    /// Writes what operators want.
    Wish(Group),
    /// A step of the moves away from this group.
    Step(Group),
    /// The same with keys of these slots under way.
    Carry { from: Group, slots: Vec<Slot> },
}

#[derive(Default)]
pub(super) struct Out {
    pub actions: VecDeque<Action>,
    pub calls: BTreeMap<Call, Purpose>,
    last: u64,
}

impl Out {
    pub fn expect(&mut self, purpose: Purpose) -> Call {
        self.last += 1;
        self.calls.insert(Call(self.last), purpose);
        Call(self.last)
    }

    pub fn ask(&mut self, group: Group, command: Vec<Vec<u8>>, purpose: Purpose) -> Call {
        let call = self.expect(purpose);
        self.actions.push_back(Action::Ask { call, group, command });
        call
    }
}
