//! One worker's queue of requests that wait for stripe locks, and the rules that make locking fair.
//!
//! A request locks all its stripes or none, so it never deadlocks, but a stream of other requests
//! could starve it. One that has waited for a millisecond therefore takes a ticket and reserves
//! stripes ([`super::reservations`]), which newer requests then leave alone:
//!
//! - While a suspended task holds some of its stripes, it reserves only those that tasks have held
//!   during its wait. That task may run for long, and must not stop the commands on other stripes.
//!   The set only grows, so eventually no new task can get in its way.
//! - Otherwise the holders are running commands that end soon, and it reserves all its stripes.
//!
//! A transaction, script or long write (a *unit*) may become such a task. It therefore also waits
//! for older requests that have not reserved its stripes, unless [`LockSet::admits_unit`].
//!
//! The worker retries its requests in **rounds**, oldest first, when a release has woken it. If
//! every request had a ticket, the clients of a hot key would be served one at a time, with a
//! wake-up between workers for each. So a request behind a reservation of its own worker takes no
//! ticket, and inherits the priority of the request in front.

use ringfort_resp::slot::STRIPES;

use super::locks::{Awaited, LockSet};
use super::number_set::NumberSet;
use super::reservations::{Priority, Ticket, TicketKind};

/// How long a request waits before it reserves stripes, in microseconds. Most conflicts end much
/// sooner, and a reservation would only prolong them.
const PATIENCE_US: u64 = 1000;

/// The kind of a waiting request, which decides whether it may pass older ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A single command, or a task.
    Plain,
    /// A transaction, script or long write.
    Unit,
    /// A unit whose last attempt has failed for lack of the [`Exclusive`](crate::Exclusive) lock.
    ExclusiveUnit,
}

/// The stripes that a waiting request needs, and the state of its reservation.
pub struct Place {
    stripes: NumberSet,
    kind: RequestKind,
    since_us: u64,
    /// The stripes that suspended tasks have held since the request got its ticket.
    held_by_tasks: NumberSet,
    ticket: Option<Ticket>,
}

impl Place {
    pub fn stripes(&self) -> &NumberSet {
        &self.stripes
    }

    pub fn kind(&self) -> RequestKind {
        self.kind
    }

    /// Returns the time at which the request began to wait, in microseconds.
    pub fn since_us(&self) -> u64 {
        self.since_us
    }

    fn priority(&self) -> Priority {
        self.ticket.as_ref().map_or(Priority::LAST, Ticket::priority)
    }

    /// Returns the last older request that this one must not pass, if it is a unit.
    fn yields_to(&self, locks: &LockSet) -> Option<Priority> {
        if self.kind == RequestKind::Plain || locks.reservations().is_empty() {
            return None;
        }
        locks.ticket_in_the_way(&self.stripes, self.priority())
    }

    fn awaits_exclusive(&self, locks: &LockSet) -> bool {
        self.kind == RequestKind::ExclusiveUnit && locks.is_exclusive_held()
    }

    /// Registers the worker to be woken when the lock or ticket in the request's way is released,
    /// and adds such a lock to `awaited`. Returns `false` if the worker must try again instead.
    /// `own` is the stripes that the worker's earlier requests reserve.
    fn wait(&self, locks: &LockSet, own: &NumberSet, awaited: &mut Awaited) -> bool {
        if self.kind == RequestKind::ExclusiveUnit {
            awaited.exclusive = true;
            if locks.wait_for_exclusive() {
                return true;
            }
            // A parked stripe may only have key locks. Only an attempt shows whether the request
            // can latch it.
            if locks.is_any_parked(&self.stripes) {
                return false;
            }
        }
        let reservations = locks.reservations();
        let is_behind = || {
            let follows_own_request = self.ticket.is_none() && self.stripes.meets(own);
            follows_own_request
                || !reservations.is_empty()
                    && reservations.wait_behind(&self.stripes, self.priority(), locks.waiter())
        };
        let mut key_locks = self.stripes;
        let mut is_waiting = true;
        if let Some(ticket) = self.yields_to(locks) {
            // The key locks in that request's stripes decide whether this one may pass it.
            key_locks = NumberSet::FULL;
            is_waiting = reservations.wait_for(ticket, &self.stripes, locks.waiter());
        } else if is_behind() {
            // The request may still be able to latch its stripes, so it also waits for their key
            // locks below.
        } else if let Some(stripe) = locks.find_locked(&self.stripes) {
            awaited.stripes.insert(stripe);
            is_waiting = locks.wait_for_stripe(stripe);
            // If the holder parks it later, that wakes the worker.
            if !locks.is_parked(stripe) {
                return is_waiting;
            }
        } else {
            return false;
        }
        awaited.key_locks = awaited.key_locks.union(key_locks);
        locks.wait_for_key_locks(key_locks) && is_waiting
    }

    /// Whether this request waits for the same things as `other`, and so needs no registration of
    /// its own.
    fn is_like(&self, other: &Place) -> bool {
        self.ticket.is_none() && self.stripes == other.stripes && self.kind == other.kind
    }
}

/// A worker's waiting requests of type `R`, oldest first.
pub struct LockQueue<R> {
    waiting: Vec<(R, Place)>,
    /// The stripes that those requests reserve.
    reserved: NumberSet,
    /// The stripes that serving this worker's ready blocked clients needs, and their reservation.
    blocked_clients: Option<(NumberSet, Ticket)>,
    /// Whether to run a round in the next event loop iteration, even without a wake-up.
    is_due: bool,
    is_in_round: bool,
}

impl<R> Default for LockQueue<R> {
    fn default() -> Self {
        LockQueue {
            waiting: Vec::new(),
            reserved: NumberSet::default(),
            blocked_clients: None,
            is_due: false,
            is_in_round: false,
        }
    }
}

impl<R> LockQueue<R> {
    /// Adds a request that has just failed to lock `stripes`.
    pub fn push(
        &mut self,
        request: R,
        stripes: NumberSet,
        kind: RequestKind,
        locks: &LockSet,
        now_us: u64,
    ) {
        let held_by_tasks = NumberSet::default();
        let place = Place { stripes, kind, since_us: now_us, held_by_tasks, ticket: None };
        if !self.is_in_round && !self.is_due {
            self.is_due = !place.wait(locks, &self.reserved, &mut Awaited::default());
        }
        self.waiting.push((request, place));
    }

    /// Removes and returns the newest request, if it satisfies `is_meant`. Use it during a round,
    /// for a retry that has added its own request again. Its original `place` takes over the stripes
    /// that it needs now, which may be others.
    pub fn pop_if(&mut self, place: &mut Place, is_meant: impl FnOnce(&R) -> bool) -> Option<R> {
        let (request, again) = self.waiting.pop_if(|(request, _)| is_meant(request))?;
        place.stripes = again.stripes;
        place.kind = again.kind;
        Some(request)
    }

    /// Removes the requests that satisfy `is_meant`.
    pub fn cancel(&mut self, is_meant: impl Fn(&R) -> bool) {
        let before = self.waiting.len();
        self.waiting.retain(|(request, _)| !is_meant(request));
        // A request behind a removed one may have no ticket of its own, so nothing else would wake
        // it.
        self.is_due |= self.waiting.len() < before;
    }

    /// Returns the requests that have been waiting since `since_us` or longer, with their stripes.
    pub fn waiting_since(&self, since_us: u64) -> impl Iterator<Item = (&R, NumberSet)> {
        let old = self.waiting.iter().filter(move |(_, place)| place.since_us <= since_us);
        old.map(|(request, place)| (request, place.stripes))
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether a round is due. Otherwise the worker may sleep.
    #[inline]
    pub fn is_due(&self, locks: &LockSet) -> bool {
        self.is_due || locks.waiter().is_woken()
    }

    /// Schedules a round.
    pub fn wake(&mut self) {
        self.is_due = true;
    }

    /// Returns whether a round is due, and clears that.
    #[inline]
    pub fn take_due(&mut self, locks: &LockSet) -> bool {
        locks.waiter().take_woken() | std::mem::take(&mut self.is_due)
    }

    /// Takes out all requests. The caller retries them in order, and reports each outcome to the
    /// round.
    pub fn begin_round(&mut self) -> (Round<R>, Vec<(R, Place)>) {
        self.is_in_round = true;
        let round = Round {
            still_waiting: Vec::new(),
            reserved: NumberSet::default(),
            awaited: NumberSet::default(),
            used_tickets: Vec::new(),
            inherited_priority: Priority::LAST,
            last_refused: None,
        };
        (round, std::mem::take(&mut self.waiting))
    }

    /// Puts the requests that still wait in front of those that arrived during the round, and
    /// registers the worker with the locks and tickets that they all wait for.
    pub fn end_round(&mut self, mut round: Round<R>, locks: &LockSet) {
        round.still_waiting.append(&mut self.waiting);
        self.waiting = round.still_waiting;
        self.reserved = round.reserved;
        self.is_in_round = false;
        drop(round.used_tickets);

        let blocked = match &self.blocked_clients {
            Some((stripes, _)) => *stripes,
            None => NumberSet::default(),
        };
        let mut awaited = Awaited { stripes: blocked, exclusive: false, key_locks: blocked };
        let mut previous: Option<&Place> = None;
        for (_, place) in &self.waiting {
            if !previous.is_some_and(|previous| place.is_like(previous)) {
                self.is_due |= !place.wait(locks, &self.reserved, &mut awaited);
            }
            previous = Some(place);
        }
        locks.keep_waiting_for(awaited);
    }

    /// Reserves `stripes` ahead of all requests, for blocked clients that are ready but could not
    /// be served. This replaces their earlier reservation.
    ///
    /// Another command could take the data that belongs to those clients, so call this before
    /// unlocking the stripes of the ready keys.
    pub fn reserve_for_blocked_clients(&mut self, stripes: NumberSet, locks: &LockSet) {
        if stripes.is_empty() {
            self.blocked_clients = None;
            return;
        }
        let issue = || (stripes, locks.reservations().ticket(TicketKind::BlockedClients));
        let (reserved, ticket) = self.blocked_clients.get_or_insert_with(issue);
        *reserved = stripes;
        ticket.update(NumberSet::default(), stripes);
        self.is_due |= !locks.wait_for_key_locks(stripes);
    }
}

/// The state of one pass over a worker's waiting requests.
pub struct Round<R> {
    still_waiting: Vec<(R, Place)>,
    /// The stripes that the requests in `still_waiting` reserve.
    reserved: NumberSet,
    /// The stripes that are needed by the requests in `still_waiting` that have a ticket.
    awaited: NumberSet,
    /// The tickets of the requests that have left. They keep their reservations until the round
    /// ends, and the best of their priorities is `inherited_priority`.
    used_tickets: Vec<Ticket>,
    inherited_priority: Priority,
    /// The stripes of the previous request, if that was [kept](Round::keep).
    last_refused: Option<NumberSet>,
}

impl<R> Round<R> {
    /// Returns the priority with which the next request tries to lock its stripes.
    pub fn priority_of(&self, place: &Place) -> Priority {
        place.priority().min(self.inherited_priority)
    }

    /// Whether a request needs the same stripes as the previous one, which has failed to lock them.
    /// It can then wait behind that one without a try, which is costly for many stripes.
    pub fn would_fail_too(&self, place: &Place) -> bool {
        place.ticket.is_none() && self.last_refused == Some(place.stripes)
    }

    /// Whether an attempt is certain to fail. Skipping it saves parsing the connection's command again.
    pub fn would_fail(&self, place: &Place, locks: &LockSet) -> bool {
        // The first request spins for a lock, which may be about to be released.
        let has_obstacle = !locks.may_keep(&place.stripes, self.priority_of(place))
            || self.last_refused.is_some()
                && (place.awaits_exclusive(locks) || locks.find_locked(&place.stripes).is_some());
        has_obstacle && !locks.is_any_parked(&place.stripes)
    }

    /// Keeps a request without an attempt, for example if it [would fail too](Round::would_fail_too).
    pub fn keep_untried(&mut self, request: R, place: Place) {
        self.still_waiting.push((request, place));
    }

    /// Reports that a request has got its locks or no longer waits.
    pub fn leave(&mut self, place: Place) {
        self.inherited_priority = self.priority_of(&place);
        self.used_tickets.extend(place.ticket);
        self.last_refused = None;
    }

    /// Reports that a request has failed again, and updates its reservation.
    pub fn keep(&mut self, request: R, mut place: Place, locks: &LockSet, now_us: u64) {
        if place.awaits_exclusive(locks) {
            // The exclusive unit may run for long and need these stripes, so this request must not
            // reserve them.
            self.last_refused = Some(NumberSet::default());
            place.ticket = None;
            return self.still_waiting.push((request, place));
        }
        let has_waited_long = now_us >= place.since_us + PATIENCE_US;
        let parked: NumberSet =
            place.stripes.iter().filter(|stripe| locks.is_parked(*stripe)).collect();
        // A request that waits for a task reserves only some of its stripes, and new units could
        // still take this one's other stripes. So this one goes without a ticket only if the
        // tickets in front await all its stripes.
        let is_covered = parked.is_empty() || self.awaited.has_all(&place.stripes);
        let is_behind = place.stripes.meets(&self.reserved) && is_covered;
        if place.ticket.is_none() && has_waited_long && !is_behind {
            place.ticket = Some(locks.reservations().ticket(TicketKind::Request));
        }
        if place.ticket.is_some() {
            self.reserve(&mut place, parked, locks);
        }
        self.last_refused = Some(place.stripes);
        self.still_waiting.push((request, place));
    }

    /// Updates a request's ticket. `parked` is those of its stripes that tasks hold now.
    fn reserve(&mut self, place: &mut Place, parked: NumberSet, locks: &LockSet) {
        let ahead = locks.reservations().ahead_of(&place.stripes, place.priority());
        // If the request remembered the stripes of a task that holds most of the node, it would
        // stop nearly all commands while it waits for the next slow task. Nor is that needed,
        // because such a task leaves no other behind when it ends.
        if parked.len() <= STRIPES / 2 {
            place.held_by_tasks = place.held_by_tasks.union(parked);
        }
        let is_next = parked.is_empty() && ahead.is_empty() && place.yields_to(locks).is_none();
        let stripes = match is_next {
            true => place.stripes,
            false => place.held_by_tasks.union(parked).union(ahead),
        };
        if let Some(ticket) = &mut place.ticket {
            ticket.update(place.stripes, stripes);
        }
        self.awaited = self.awaited.union(place.stripes);
        self.reserved = self.reserved.union(stripes);
    }

    /// Reports that a request has failed because of a holder that may never finish. It gives up its
    /// ticket, so that other requests can pass it.
    pub fn keep_without_ticket(&mut self, request: R, mut place: Place) {
        place.ticket = None;
        place.held_by_tasks = NumberSet::default();
        self.last_refused = None;
        self.still_waiting.push((request, place));
    }
}

#[cfg(test)]
mod tests;
