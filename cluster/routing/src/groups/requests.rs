//! Operator requests to move slots to a group, or to keep them where they are.
//!
//! A request stays pending until the slot's record reflects it, or until it can no longer be met.
//! Once it is in the record, all proxies know of it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use ringfort_cluster::balance::{self, SlotLoad};
use ringfort_resp::Value;

use super::action::CallPurpose;
use super::record::{Epoch, Group, Location, MoveStage, SlotRecord};
use super::scripts::{self, Changed, Expected};
use super::slot::Slot;
use super::{LEASE_MS, Machine, RETRY_MS};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MoveRequest {
    Move(Group),
    Stay,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    #[error("there is no group {0}")]
    NoSuchGroup(Group),
    /// The slots in a move request are not an ascending range within 0 to 1023.
    #[error("slots are numbers from 0 to 1023, the lower one first")]
    NoSuchSlots,
    /// No backend group is known to own any of the slots in a move request.
    #[error("no group is known to have these slots")]
    NotClaimed,
    #[error("at least one group needs a weight above 0")]
    NoWeight,
    #[error("some slots are not at a known group; see PROXY SLOTS")]
    Incomplete,
    /// A request to keep slots has cancelled nothing, and some of them are past cancelling.
    #[error(
        "the keys of these slots are already moving; to return them, use PROXY MOVE with all slots \
        of that move and their source group (see PROXY SLOTS)"
    )]
    AlreadyMoving,
}

impl MoveRequest {
    /// Returns the location that a slot now at `place` should get to satisfy this operator request,
    /// or `None` if no change is needed or possible yet.
    fn next(self, place: Location) -> Option<Location> {
        use MoveStage::{Closing, Leaving, Moving, Reversing};
        match (self, place) {
            (MoveRequest::Move(to), Location::At(from)) if from != to => {
                Some(Location::Between { stage: Leaving, from, to })
            }
            (MoveRequest::Stay, Location::Between { stage: Leaving | Closing, from, .. }) => {
                Some(Location::At(from))
            }
            (MoveRequest::Move(wanted), Location::Between { stage, from, to })
                if wanted == from =>
            {
                match stage {
                    Leaving | Closing => Some(Location::At(from)),
                    Moving => Some(Location::Between { stage: Reversing, from: to, to: from }),
                    Reversing => None,
                }
            }
            _ => None,
        }
    }

    fn is_settled(self, place: Location) -> bool {
        match (self, place) {
            (MoveRequest::Move(wanted), Location::At(to) | Location::Between { to, .. }) => {
                wanted == to
            }
            (MoveRequest::Stay, _) => self.next(place).is_none(),
        }
    }
}

impl Machine {
    /// Starts moving slots to a group. Slots that are already moving to another group continue from
    /// there afterwards. `describe` reports progress. Once the groups have stored the request, the
    /// move continues even if this proxy stops.
    ///
    /// A move in progress is reversed once all of its slots are requested back at its source.
    pub fn move_slots(
        &mut self,
        now_ms: u64,
        slots: RangeInclusive<u16>,
        to: Group,
    ) -> Result<(), MoveError> {
        if !self.links.contains_key(&to) {
            return Err(MoveError::NoSuchGroup(to));
        }
        self.request(now_ms, slots, MoveRequest::Move(to))
    }

    /// Requests that these slots stay at their backend groups, which cancels their moves unless
    /// keys are already moving. Fails if the range is invalid or no group owns any of it, or if
    /// there is nothing to cancel and keys are moving.
    pub fn keep_slots(&mut self, now_ms: u64, slots: RangeInclusive<u16>) -> Result<(), MoveError> {
        let is_too_late = self.is_too_late_to_keep(slots.clone());
        self.request(now_ms, slots, MoveRequest::Stay)?;
        if is_too_late { Err(MoveError::AlreadyMoving) } else { Ok(()) }
    }

    /// Returns whether the keys of some of `slots` are moving, and none has a move to cancel.
    fn is_too_late_to_keep(&self, slots: RangeInclusive<u16>) -> bool {
        let mut has_moving_keys = false;
        for slot in slots.filter_map(Slot::new) {
            let Some(record) = self.table.get(slot) else { continue };
            // A slot that is moving can have a further move queued, which can still be cancelled.
            let has_queued_move = self.move_requests.get(&slot).is_some_and(|request| {
                *request != MoveRequest::Stay && !request.is_settled(record.place)
            });
            if has_queued_move || MoveRequest::Stay.next(record.place).is_some() {
                return false;
            }
            has_moving_keys |= matches!(record.place, Location::Between { .. });
        }
        has_moving_keys
    }

    /// Returns the ranges of slots to move, each with its source and target, so that every group
    /// has a share in proportion to its weight. Groups that `weights` omits have the weight 1.
    ///
    /// Moves that are pending count as done, so a repeated call does not plan them again.
    pub fn plan_rebalance(
        &self,
        weights: &[(Group, f64)],
    ) -> Result<Vec<(RangeInclusive<u16>, Group, Group)>, MoveError> {
        let groups: Vec<Group> = self.links.keys().copied().collect();
        let mut by_index = vec![1.0; groups.len()];
        for (group, weight) in weights {
            by_index[groups.binary_search(group).map_err(|_| MoveError::NoSuchGroup(*group))?] =
                *weight;
        }
        if by_index.iter().all(|weight| *weight == 0.0) {
            return Err(MoveError::NoWeight);
        }
        let load = |slot: Slot| {
            let shard = groups.binary_search(&self.destination(slot)?).ok()?;
            Some(SlotLoad { slot: slot.number(), shard, cost: 1, bytes: 0 })
        };
        let loads: Option<Vec<SlotLoad>> = Slot::all().map(load).collect();
        let mut moves = Vec::new();
        for transfer in balance::rebalance(&loads.ok_or(MoveError::Incomplete)?, &by_index, 0.0) {
            let ranges = balance::ranges(&transfer.slots);
            moves.extend(
                ranges.map(|(first, last)| {
                    (first..=last, groups[transfer.from], groups[transfer.to])
                }),
            );
        }
        Ok(moves)
    }

    /// Returns the group that will have `slot` once its move and its pending request have ended.
    fn destination(&self, slot: Slot) -> Option<Group> {
        let place = self.table.get(slot)?.place;
        let place = match self.move_requests.get(&slot) {
            Some(MoveRequest::Move(to)) => Location::At(*to),
            Some(request) => request.next(place).unwrap_or(place),
            None => place,
        };
        let (Location::At(to) | Location::Between { to, .. }) = place;
        Some(to)
    }

    fn request(
        &mut self,
        now_ms: u64,
        slots: RangeInclusive<u16>,
        request: MoveRequest,
    ) -> Result<(), MoveError> {
        if slots.is_empty() || Slot::new(*slots.end()).is_none() {
            return Err(MoveError::NoSuchSlots);
        }
        self.now_ms = now_ms;
        let claimed = slots.filter_map(Slot::new).filter(|slot| self.table.get(*slot).is_some());
        let claimed: Vec<Slot> = claimed.collect();
        if claimed.is_empty() {
            return Err(MoveError::NotClaimed);
        }
        self.move_requests.extend(claimed.into_iter().map(|slot| (slot, request)));
        self.proceed();
        Ok(())
    }

    /// Returns an epoch (version number) for new slot ownership records, greater than those in
    /// `than` and any that this proxy has used.
    pub(super) fn next_epoch(&mut self, than: impl Iterator<Item = Epoch>) -> Epoch {
        let writer = u64::from(crc32fast::hash(self.id.as_bytes()));
        self.epoch = than.fold(Epoch::default(), Epoch::max).after(self.epoch, writer);
        self.epoch
    }

    /// Writes operators' pending slot move requests to the backend groups that decide on changes to
    /// those slots.
    pub(super) fn write_move_requests(&mut self) {
        let table = &self.table;
        self.move_requests.retain(|slot, request| {
            table.get(*slot).is_none_or(|record| !request.is_settled(record.place))
        });
        if self.move_requests.is_empty() || self.now_ms < self.move_requests_due_ms {
            return;
        }
        self.move_requests_due_ms = self.now_ms + RETRY_MS;
        let asked = self.out.calls.values().filter_map(|purpose| match purpose {
            CallPurpose::MoveRequest(group) => Some(*group),
            _ => None,
        });
        let asked: BTreeSet<Group> = asked.collect();
        let mut wanted: BTreeMap<Group, Vec<(Slot, SlotRecord, Location)>> = BTreeMap::new();
        let continuing = self.continuing_moves();
        for (slot, request) in &self.move_requests {
            let Some(record) = self.table.get(*slot) else { continue };
            if continuing.contains(&record.place) {
                continue;
            }
            let owner = record.arbiter();
            if let Some(place) = request.next(record.place).filter(|_| !asked.contains(&owner)) {
                wanted.entry(owner).or_default().push((*slot, record, place));
            }
        }
        for (group, changes) in wanted {
            self.change(group, &changes, CallPurpose::MoveRequest(group));
        }
    }

    /// Returns the slot moves whose keys are moving and that must not be reversed, because an
    /// operator has not requested all their slots back at the source. Reversing only some would
    /// make two nodes send each other keys, and each MIGRATE would wait for the other to time out.
    fn continuing_moves(&self) -> Vec<Location> {
        let mut places = Vec::new();
        for (slot, SlotRecord { place, .. }) in self.table.iter() {
            if let Location::Between { stage: MoveStage::Moving, from, .. } = place
                && self.move_requests.get(&slot) != Some(&MoveRequest::Move(from))
                && !places.contains(&place)
            {
                places.push(place);
            }
        }
        places
    }

    /// Asks a backend group for a compare-and-swap on slot ownership records. Each of `changes` is
    /// a slot, the record that it must still have, and its new location. Leaves the epoch of the
    /// new records in `self.epoch`.
    pub(super) fn change(
        &mut self,
        group: Group,
        changes: &[(Slot, SlotRecord, Location)],
        purpose: CallPurpose,
    ) -> super::Call {
        let epoch = self.next_epoch(changes.iter().map(|(_, record, _)| record.epoch));
        let changes = changes.iter().map(|(slot, known, place)| {
            (*slot, Expected::Exactly(known.epoch), SlotRecord { epoch, place: *place })
        });
        let command = scripts::change(LEASE_MS, &changes.collect::<Vec<_>>());
        self.out.ask(group, command, purpose)
    }

    pub(super) fn handle_move_request_reply(&mut self, group: Group, reply: Option<&Value>) {
        // Renew now: the table will show either the new records or the conflicting ones.
        if reply.and_then(Changed::read).is_some()
            && let Some(link) = self.links.get_mut(&group)
        {
            link.hurry(0);
        }
    }
}
