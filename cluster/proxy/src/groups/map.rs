//! The routing table that the cores of a proxy use for every command: where a slot's commands go, and until when the lease at
//! each group lasts.

use std::sync::Arc;

use super::record::{Group, Location, Record, Stage, Table};
use super::slot::{SLOTS, Slot};

/// Where a command is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    To(Group),
    /// First the command's keys are moved (MIGRATE at `from`, without REPLACE), then it goes to `to`.
    Through {
        from: Group,
        to: Group,
    },
    /// Not now: ask the next map. Slots that are closing are open again within seconds, mostly within milliseconds. A group
    /// without a lease may take longer ([`Map::is_closed`] tells which it is): it cannot be reached.
    Held,
    Nowhere(Reason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// Not all groups have been heard since this proxy has started.
    NotYetKnown,
    /// No group has the slot.
    Unclaimed,
    /// The slot belongs to a group that this proxy's configuration does not have.
    UnknownGroup,
}

impl Reason {
    /// For clients, behind an error code.
    pub fn text(self) -> &'static str {
        match self {
            Reason::NotYetKnown => "the groups have not all been heard yet",
            Reason::Unclaimed => "no group has this slot",
            Reason::UnknownGroup => "this slot's group is not in the proxy's configuration",
        }
    }
}

/// Ways and leases belong together: with the ways of one map and the leases of another, commands would be sent where they
/// must not go.
#[derive(Clone, Debug)]
pub struct Map {
    /// Grows when ways may have changed; maps that differ in their leases alone share it.
    pub serial: u64,
    routes: Arc<[Route]>,
    /// By the group's number, on the clock that the machine is given.
    leases_until_ms: Vec<u64>,
}

impl Map {
    /// Where a command for the slot may be sent at `now_ms`, if it is sent at once. Two loads and a comparison.
    pub fn route(&self, slot: Slot, now_ms: u64) -> Route {
        let route = self.routes[slot.index()];
        let is_open = match route {
            Route::To(group) => self.holds(group, now_ms),
            Route::Through { from, to } => self.holds(from, now_ms) && self.holds(to, now_ms),
            Route::Held | Route::Nowhere(_) => true,
        };
        if is_open { route } else { Route::Held }
    }

    /// The source and target of a moving slot whose source has a lease. The source can serve reads
    /// of the keys that it still has, even if the target is unreachable.
    pub fn readable_source(&self, slot: Slot, now_ms: u64) -> Option<(Group, Group)> {
        match self.routes[slot.index()] {
            Route::Through { from, to } if self.holds(from, now_ms) => Some((from, to)),
            _ => None,
        }
    }

    /// Whether this map closes the slot, whatever the leases are. `drained` is about these slots.
    pub fn is_closed(&self, slot: Slot) -> bool {
        self.routes[slot.index()] == Route::Held
    }

    /// Whether this proxy may send anything of its clients to the group.
    pub fn holds(&self, group: Group, now_ms: u64) -> bool {
        self.leases_until_ms.get(group.index()).is_some_and(|until_ms| now_ms < *until_ms)
    }

    pub(super) fn new() -> Map {
        let routes = vec![Route::Nowhere(Reason::NotYetKnown); usize::from(SLOTS)].into();
        Map { serial: 0, routes, leases_until_ms: Vec::new() }
    }

    pub(super) fn set_lease(&mut self, group: Group, until_ms: u64) {
        if self.leases_until_ms.len() <= group.index() {
            self.leases_until_ms.resize(group.index() + 1, 0);
        }
        self.leases_until_ms[group.index()] = until_ms;
    }

    /// `unclaimed`: why a slot is nowhere that has no record.
    pub(super) fn set_ways(
        &mut self,
        table: &Table,
        unclaimed: Reason,
        is_known: impl Fn(Group) -> bool,
    ) {
        let mut routes = vec![Route::Nowhere(unclaimed); usize::from(SLOTS)];
        for (slot, record) in table.iter() {
            routes[slot.index()] = route_of(record, &is_known);
        }
        self.serial += 1;
        self.routes = routes.into();
    }
}

fn route_of(record: Record, is_known: impl Fn(Group) -> bool) -> Route {
    let route = match record.place {
        Location::At(group) | Location::Between { stage: Stage::Leaving, from: group, .. } => {
            Route::To(group)
        }
        Location::Between { stage: Stage::Closing | Stage::Reversing, .. } => Route::Held,
        Location::Between { stage: Stage::Moving, from, to } => Route::Through { from, to },
    };
    let is_known = match route {
        Route::To(group) => is_known(group),
        Route::Through { from, to } => is_known(from) && is_known(to),
        Route::Held | Route::Nowhere(_) => true,
    };
    if is_known { route } else { Route::Nowhere(Reason::UnknownGroup) }
}
