//! Reservations of stripes, which give a request that has waited long precedence over newer ones.
//!
//! A reservation is not a lock, and no memory safety depends on it. A request checks the
//! reservations *after* it has locked its stripes, and unlocks them again if an earlier request has
//! reserved one. So a reservation that is made under a stripe's lock binds the next holder of that
//! lock.
//!
//! If every request waited for the first ticket, the end of that ticket would wake them all. So a
//! request waits for the last ticket in its way, and a ticket wakes only its successor.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringfort_resp::slot::STRIPES;

use super::locks::{WaitList, Waiter};
use super::number_set::NumberSet;

/// A request's rank among those that compete for stripes. The lower value goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Priority(u64);

impl Priority {
    /// The priority of a request without a ticket, which yields to every reservation.
    pub const LAST: Priority = Priority(u64::MAX);
}

/// A ticket's priority has its [`TicketKind`] from this bit upwards, and a serial number below.
const KIND_SHIFT: u32 = 62;

/// The kinds of ticket. Within a kind, earlier tickets go first.
#[derive(Clone, Copy)]
pub(super) enum TicketKind {
    /// For serving blocked clients, which is part of the command that made their keys ready.
    BlockedClients = 0,
    Request = 1,
}

/// A node's reservations, shared by its workers.
pub struct Reservations {
    /// The number of tickets that exist. Commands read only this while it is zero.
    tickets: AtomicUsize,
    issued: AtomicU64,
    /// For each stripe, the best priority in `all`, so that checks need no mutex.
    first: [AtomicU64; STRIPES],
    all: Mutex<BTreeMap<Priority, TicketState>>,
}

#[derive(Default)]
struct TicketState {
    reserved: NumberSet,
    /// The stripes that the ticket's request needs. It may reserve fewer.
    awaited: NumberSet,
    /// The workers to wake when either set loses a stripe.
    waiters: WaitList,
}

impl Default for Reservations {
    fn default() -> Self {
        Reservations {
            tickets: AtomicUsize::new(0),
            issued: AtomicU64::new(0),
            first: [const { AtomicU64::new(Priority::LAST.0) }; STRIPES],
            all: Mutex::default(),
        }
    }
}

impl Reservations {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Priority, TicketState>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether no ticket exists, so that nothing is reserved.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.tickets.load(Relaxed) == 0
    }

    /// Whether a request with `priority` may use `stripe`, because no earlier one has reserved it.
    #[inline]
    pub fn allow(&self, stripe: usize, priority: Priority) -> bool {
        self.is_empty() || self.first[stripe].load(Relaxed) >= priority.0
    }

    /// Whether `stripe` is reserved for serving blocked clients. Its keys may then hold data that
    /// belongs to those clients, which no read may see.
    #[inline]
    pub fn is_for_blocked_clients(&self, stripe: usize) -> bool {
        !self.allow(stripe, Priority((TicketKind::Request as u64) << KIND_SHIFT))
    }

    /// Returns those of `stripes` that are reserved ahead of a request with `priority`.
    #[cold]
    pub fn ahead_of(&self, stripes: &NumberSet, priority: Priority) -> NumberSet {
        stripes.iter().filter(|stripe| !self.allow(*stripe, priority)).collect()
    }

    /// Returns the requests ahead of `priority` that need some of `stripes`, with all that they need.
    pub(super) fn waiting_ahead_of(
        &self,
        stripes: &NumberSet,
        priority: Priority,
    ) -> Vec<(Priority, NumberSet)> {
        let all = self.all();
        let ahead = all.range(..priority).filter(|(_, state)| state.awaited.meets(stripes));
        ahead.map(|(ticket, state)| (*ticket, state.awaited)).collect()
    }

    /// Registers `waiter` with the last ticket ahead of `priority` that reserves one of `stripes`.
    /// Returns `false` if there is no such ticket.
    pub(super) fn wait_behind(
        &self,
        stripes: &NumberSet,
        priority: Priority,
        waiter: &Arc<Waiter>,
    ) -> bool {
        let mut all = self.all();
        let last = all.range_mut(..priority).rfind(|(_, state)| state.reserved.meets(stripes));
        let Some((_, state)) = last else { return false };
        state.waiters.add(waiter);
        true
    }

    /// Registers `waiter` with `ticket`. Returns `false` if the ticket no longer needs any of
    /// `stripes`.
    pub(super) fn wait_for(
        &self,
        ticket: Priority,
        stripes: &NumberSet,
        waiter: &Arc<Waiter>,
    ) -> bool {
        let mut all = self.all();
        let state = all.get_mut(&ticket).filter(|state| state.awaited.meets(stripes));
        let Some(state) = state else { return false };
        state.waiters.add(waiter);
        true
    }

    /// Returns `stripes` together with all stripes of each waiting request that needs one of them,
    /// transitively.
    pub fn awaited_with(&self, mut stripes: NumberSet) -> NumberSet {
        let all = self.all();
        let awaited = || all.values().map(|state| state.awaited);
        while let Some(more) =
            awaited().find(|other| other.meets(&stripes) && !stripes.has_all(other))
        {
            stripes = stripes.union(more);
        }
        stripes
    }

    /// Returns a priority that ranks after all tickets so far.
    pub(super) fn next_priority(&self) -> Priority {
        self.issue(TicketKind::Request)
    }

    fn issue(&self, kind: TicketKind) -> Priority {
        Priority((kind as u64) << KIND_SHIFT | self.issued.fetch_add(1, Relaxed))
    }

    /// Issues a ticket that ranks before all requests, for a unit that waits while it holds locks.
    pub fn urgent_ticket(self: &Arc<Self>) -> Ticket {
        self.ticket(TicketKind::BlockedClients)
    }

    /// Issues a ticket that ranks after all others of its kind, and reserves nothing yet.
    pub(super) fn ticket(self: &Arc<Self>, kind: TicketKind) -> Ticket {
        self.tickets.fetch_add(1, Relaxed);
        Ticket {
            reservations: Arc::clone(self),
            priority: self.issue(kind),
            stripes: NumberSet::default(),
            awaited: NumberSet::default(),
        }
    }
}

/// A place in the order of requests, with the stripes that it reserves until it is dropped.
pub struct Ticket {
    reservations: Arc<Reservations>,
    priority: Priority,
    stripes: NumberSet,
    awaited: NumberSet,
}

impl Ticket {
    pub(super) fn priority(&self) -> Priority {
        self.priority
    }

    /// Tells newer units which stripes the request needs (see
    /// [`LockSet::admits_unit`](crate::LockSet::admits_unit)), and reserves exactly `reserved`.
    pub fn update(&mut self, awaited: NumberSet, reserved: NumberSet) {
        if awaited == self.awaited && reserved == self.stripes {
            return;
        }
        let changed = reserved.without(&self.stripes).union(self.stripes.without(&reserved));
        let has_released = !reserved.has_all(&self.stripes) || !awaited.has_all(&self.awaited);
        self.awaited = awaited;
        self.stripes = reserved;

        let mut all = self.reservations.all();
        let state = all.entry(self.priority).or_default();
        state.awaited = awaited;
        state.reserved = reserved;
        let waiters = has_released.then(|| std::mem::take(&mut state.waiters));
        if awaited.is_empty() && reserved.is_empty() {
            all.remove(&self.priority);
        }
        self.assign(changed, &all);
        drop(all);
        if let Some(waiters) = waiters {
            waiters.wake_all();
        }
    }

    /// Gives each of `stripes` to the first of `all` tickets that reserves it.
    fn assign(&self, mut stripes: NumberSet, all: &BTreeMap<Priority, TicketState>) {
        let give = |stripes: NumberSet, priority: Priority| {
            let first = &self.reservations.first;
            stripes.iter().for_each(|stripe| first[stripe].store(priority.0, Relaxed));
        };
        for (priority, state) in all {
            if stripes.is_empty() {
                break;
            }
            give(stripes.within(&state.reserved), *priority);
            stripes = stripes.without(&state.reserved);
        }
        give(stripes, Priority::LAST);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.update(NumberSet::default(), NumberSet::default());
        self.reservations.tickets.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stripe_goes_to_its_earliest_ticket_and_blocked_clients_come_first() {
        let all = Arc::<Reservations>::default();
        let kinds = [TicketKind::Request, TicketKind::Request, TicketKind::BlockedClients];
        let [mut early, mut late, mut blocked] = kinds.map(|kind| all.ticket(kind));
        let allowed =
            |priority| (0..4).filter(|stripe| all.allow(*stripe, priority)).collect::<Vec<_>>();
        let reserve = |ticket: &mut Ticket, stripes: &[usize]| {
            ticket.update(NumberSet::default(), stripes.iter().copied().collect());
        };
        reserve(&mut late, &[0, 1, 2]);
        reserve(&mut early, &[1, 2]);
        reserve(&mut blocked, &[2]);
        assert_eq!(allowed(Priority::LAST), [3]);
        assert_eq!(allowed(late.priority()), [0, 3]);
        assert_eq!(allowed(early.priority()), [0, 1, 3]);
        assert_eq!(allowed(blocked.priority()), [0, 1, 2, 3]);
        reserve(&mut early, &[2]);
        assert_eq!(allowed(late.priority()), [0, 1, 3]);
        drop((early, late, blocked));
        assert!(all.is_empty());
        assert!(all.first.iter().all(|first| first.load(Relaxed) == Priority::LAST.0));
    }

    #[test]
    fn the_end_of_a_ticket_wakes_only_its_successor() {
        let all = Arc::<Reservations>::default();
        let stripes = NumberSet::of(1);
        let queue = |_| {
            let waiter = Arc::<Waiter>::default();
            let mut ticket = all.ticket(TicketKind::Request);
            ticket.update(stripes, stripes);
            all.wait_behind(&stripes, ticket.priority(), &waiter);
            (ticket, waiter)
        };
        let (tickets, waiters): (Vec<_>, Vec<_>) = (0..4).map(queue).unzip();
        for (at, ticket) in tickets.into_iter().enumerate().take(3) {
            drop(ticket);
            let woken: Vec<usize> = (0..4).filter(|index| waiters[*index].take_woken()).collect();
            assert_eq!(woken, [at + 1]);
        }
    }
}
