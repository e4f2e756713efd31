//! The routing table that a proxy's workers consult for every command: the route of each slot, and
//! the expiry of the lease at each group.

use std::sync::Arc;

use super::record::{Group, Location, MoveStage, RecordTable, SlotRecord};
use super::slot::{SLOTS, Slot};
use crate::scan::Layout;

/// The backend group to which the proxy sends a command for a slot, or why it cannot send it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    To(Group),
    /// Migrate the command's keys first (MIGRATE at `from`, without REPLACE), then send the command
    /// to `to`.
    Through {
        from: Group,
        to: Group,
    },
    /// Hold the command and retry with the next routing map. A slot that is closed for a move
    /// reopens within seconds, usually within milliseconds. A backend group at which the proxy has
    /// no lease is unreachable and may take longer. [`RouteMap::is_closed`] distinguishes the two
    /// cases.
    Held,
    Nowhere(UnroutableReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnroutableReason {
    /// The slot's owner is unknown, because some backend groups have not replied since this proxy
    /// started.
    NotYetKnown,
    /// No backend group owns the slot.
    Unclaimed,
    /// The slot belongs to a group that is not in this proxy's configuration.
    UnknownGroup,
}

impl UnroutableReason {
    /// Returns why the proxy cannot route a slot, as the text that follows the error code in the
    /// reply to a client.
    pub fn text(self) -> &'static str {
        match self {
            UnroutableReason::NotYetKnown => "not all groups have replied yet",
            UnroutableReason::Unclaimed => "no group has this slot",
            UnroutableReason::UnknownGroup => {
                "this slot's group is not in the proxy's configuration"
            }
        }
    }
}

/// A snapshot of slot routes and leases. They must be used together: combining the routes of one
/// map with the leases of another could send commands to the wrong group.
#[derive(Clone, Debug)]
pub struct RouteMap {
    /// The version of the proxy's routing map, which increases whenever slot routes may have
    /// changed. Maps that differ only in their leases have the same serial.
    pub serial: u64,
    routes: Arc<[Route]>,
    /// The sum of the slots' epochs, which is the same in all proxies that know the same table.
    version: u64,
    /// When the proxy's lease at each backend group expires, on the resharding state machine's
    /// clock, indexed by group number.
    leases_until_ms: Vec<u64>,
}

impl Default for RouteMap {
    fn default() -> RouteMap {
        let routes = vec![Route::Nowhere(UnroutableReason::NotYetKnown); usize::from(SLOTS)].into();
        RouteMap { serial: 0, routes, version: 0, leases_until_ms: Vec::new() }
    }
}

impl RouteMap {
    /// Returns the backend group to which the proxy sends a command on `slot`, or why it cannot.
    /// The command is held if a lease that it needs has expired at `now_ms`. The result is valid
    /// only if the command is sent immediately. Costs two loads and a comparison.
    pub fn route(&self, slot: Slot, now_ms: u64) -> Route {
        let route = self.routes[slot.index()];
        let is_open = match route {
            Route::To(group) => self.holds(group, now_ms),
            Route::Through { from, to } => self.holds(from, now_ms) && self.holds(to, now_ms),
            Route::Held | Route::Nowhere(_) => true,
        };
        if is_open { route } else { Route::Held }
    }

    /// Returns the source and target groups of a slot whose keys are moving, if the proxy's lease
    /// at the source is valid. The source can serve reads of the keys that it still has, even if
    /// the target is unreachable.
    pub fn readable_source(&self, slot: Slot, now_ms: u64) -> Option<(Group, Group)> {
        match self.routes[slot.index()] {
            Route::Through { from, to } if self.holds(from, now_ms) => Some((from, to)),
            _ => None,
        }
    }

    /// Returns the group that takes the slot's writes, regardless of leases. A closed slot has none.
    pub fn writer(&self, slot: Slot) -> Option<Group> {
        match self.routes[slot.index()] {
            Route::To(group) | Route::Through { to: group, .. } => Some(group),
            Route::Held | Route::Nowhere(_) => None,
        }
    }

    /// Whether this routing map holds back commands for the slot because it is about to move,
    /// regardless of leases. These are the slots that `drained` refers to.
    pub fn is_closed(&self, slot: Slot) -> bool {
        self.routes[slot.index()] == Route::Held
    }

    /// Whether this proxy holds a valid lease at the group, and so may send it client commands.
    pub fn holds(&self, group: Group, now_ms: u64) -> bool {
        self.leases_until_ms.get(group.index()).is_some_and(|until_ms| now_ms < *until_ms)
    }

    /// Returns the layout for SCAN, or `None` if keys may have moved without this proxy's knowledge.
    pub fn layout(&self, now_ms: u64) -> Option<Layout> {
        let is_known = |slot| match self.route(slot, now_ms) {
            Route::Nowhere(reason) => reason == UnroutableReason::Unclaimed,
            route => route != Route::Held,
        };
        let has_open_slots = self.routes.iter().any(|route| matches!(route, Route::Through { .. }));
        Slot::all()
            .all(is_known)
            .then(|| Layout { version: self.version.to_string(), has_open_slots })
    }

    pub(super) fn set_lease(&mut self, group: Group, until_ms: u64) {
        if self.leases_until_ms.len() <= group.index() {
            self.leases_until_ms.resize(group.index() + 1, 0);
        }
        self.leases_until_ms[group.index()] = until_ms;
    }

    /// Rebuilds the proxy's slot routes from the ownership records in `table`, and increments the
    /// map's serial number. `unclaimed` is the reason reported for slots without a record.
    /// `is_known` says whether a backend group is configured.
    pub(super) fn set_routes(
        &mut self,
        table: &RecordTable,
        unclaimed: UnroutableReason,
        is_known: impl Fn(Group) -> bool,
    ) {
        let mut routes = vec![Route::Nowhere(unclaimed); usize::from(SLOTS)];
        self.version = 0;
        for (slot, record) in table.iter() {
            self.version = self.version.wrapping_add(record.epoch.number());
            routes[slot.index()] = route_of(record, &is_known);
        }
        self.serial += 1;
        self.routes = routes.into();
    }
}

fn route_of(record: SlotRecord, is_known: impl Fn(Group) -> bool) -> Route {
    let route = match record.place {
        Location::At(group) | Location::Between { stage: MoveStage::Leaving, from: group, .. } => {
            Route::To(group)
        }
        Location::Between { stage: MoveStage::Closing | MoveStage::Reversing, .. } => Route::Held,
        Location::Between { stage: MoveStage::Moving, from, to } => Route::Through { from, to },
    };
    let is_known = match route {
        Route::To(group) => is_known(group),
        Route::Through { from, to } => is_known(from) && is_known(to),
        Route::Held | Route::Nowhere(_) => true,
    };
    if is_known { route } else { Route::Nowhere(UnroutableReason::UnknownGroup) }
}
