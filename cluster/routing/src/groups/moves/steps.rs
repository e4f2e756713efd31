//! The steps of a slot move: the command that each step sends, and how its reply is handled.

use ringfort_resp::{RemoteError, Value};

use super::{Batch, Mover, NAME_PREFIX};
use crate::groups::action::{Action, Call, CallPurpose};
use crate::groups::record::{Epoch, Group, Location, MoveStage, SlotRecord};
use crate::groups::scripts::{self, Changed, Expected, Page, Survey};
use crate::groups::slot::Slot;
use crate::groups::{LEASE_MS, Machine, RETRY_MS, refusal};

/// The maximum number of keys per MIGRATE, which blocks both nodes.
const MOVE_KEYS_MAX: usize = 64;
/// How often a slot move polls whether all proxies have drained the slots, while clients are
/// waiting for them.
const SURVEY_MS: u64 = 5;
/// The delay before a slot move step is retried after an error reply, which may need an operator's
/// attention.
const REFUSED_MS: u64 = 1000;

#[derive(Clone, Debug)]
pub(super) enum MoveStep {
    /// Write the ownership records of the moving slots to this backend group.
    WriteRecords(Group),
    /// Wait until every proxy with a lease at this backend group has acknowledged the ownership
    /// records of the moving slots.
    Survey(Group),
    /// List this backend group's connections, and kill those from proxies that have no lease there.
    Sweep(Group),
    Kill(Group, i64),
    /// Scan the target of a slot move, and delete any stale keys that it has in the moving slots.
    Clean {
        cursor: Vec<u8>,
    },
    Remove(Group, Vec<(Vec<u8>, Epoch)>),
    /// Scan the source of a slot move, and migrate all its keys in the moving slots.
    Empty {
        cursor: Vec<u8>,
    },
    Carry(Vec<Vec<u8>>),
    /// Update the ownership records of the moving slots to this stage of the move.
    Advance(MoveStage),
    /// Assign the slots to the target, which now has all their keys.
    Settle,
}

impl MoveStep {
    /// Returns where a batch of moving slots is after this step: still between the two groups, at
    /// the new stage, after [`MoveStep::Advance`], or at the target group after
    /// [`MoveStep::Settle`].
    fn next_place(&self, batch: &Batch) -> Location {
        match self {
            MoveStep::Advance(stage) => {
                Location::Between { stage: *stage, from: batch.from, to: batch.to }
            }
            _ => Location::At(batch.to),
        }
    }
}

impl Machine {
    pub(super) fn take_step(&mut self, from: Group, mover: &mut Mover) {
        let Some(batch) = &mover.batch else { return };
        let Some(step) = mover.plan.front() else { return };
        let purpose = CallPurpose::Step(from);
        let (group, command) = match step {
            MoveStep::WriteRecords(group) => {
                let records = batch.slots.iter();
                let records = records.map(|(slot, record)| (*slot, Expected::Older, *record));
                (*group, scripts::change(LEASE_MS, &records.collect::<Vec<_>>()))
            }
            MoveStep::Survey(group) => match mover.versions.get(group) {
                Some(version) => (*group, scripts::survey(LEASE_MS, version)),
                None => return mover.begin_again(),
            },
            MoveStep::Sweep(group) => (*group, words(&[b"CLIENT", b"LIST"])),
            MoveStep::Kill(group, client) => (*group, scripts::kill(*client)),
            MoveStep::Clean { cursor } => (batch.to, scripts::scan(cursor)),
            MoveStep::Empty { cursor } => (from, scripts::scan(cursor)),
            MoveStep::Remove(group, keys) => (*group, scripts::remove(LEASE_MS, keys)),
            MoveStep::Carry(keys) => {
                let to = batch.to;
                let mut keys = keys.clone();
                // A slot may have left the batch since the scan, and its keys may be moving back.
                keys.retain(|key| batch.slots.contains_key(&Slot::of(key)));
                if keys.is_empty() {
                    mover.plan.pop_front();
                    return self.take_step(from, mover);
                }
                if !self.map.holds(from, self.now_ms) || !self.map.holds(to, self.now_ms) {
                    return mover.rest(self.now_ms, RETRY_MS);
                }
                let slots = keys.iter().map(|key| Slot::of(key)).collect();
                let call = self.out.expect(CallPurpose::Carry { from, slots });
                self.out.actions.push_back(Action::MoveKeys { call, from, to, keys });
                mover.asked = Some(call);
                return;
            }
            // A conflicting move may have started since the plan was made.
            MoveStep::Advance(MoveStage::Closing)
                if self.waits_for_others(from, batch.to, batch.stage) =>
            {
                return mover.begin_again();
            }
            MoveStep::Advance(_) | MoveStep::Settle => {
                let place = step.next_place(batch);
                let Some(arbiter) = batch.slots.values().next().map(|record| record.arbiter())
                else {
                    return;
                };
                let slots = batch.slots.iter().map(|(slot, record)| (*slot, *record, place));
                let changes: Vec<_> = slots.collect();
                mover.asked = Some(self.change(arbiter, &changes, purpose));
                mover.epoch = self.epoch;
                return;
            }
        };
        mover.asked = Some(self.out.ask(group, command, purpose));
    }

    pub(in crate::groups) fn handle_step(
        &mut self,
        from: Group,
        call: Call,
        reply: Option<&Value>,
    ) {
        let Some(mut mover) = self.movers.remove(&from) else { return };
        if mover.asked == Some(call) {
            mover.asked = None;
            self.step_answered(&mut mover, reply);
        }
        self.movers.insert(from, mover);
    }

    fn step_answered(&mut self, mover: &mut Mover, reply: Option<&Value>) {
        let Some(reply) = reply else { return mover.rest(self.now_ms, RETRY_MS) };
        let batch = mover.batch.take();
        let step = mover.plan.pop_front();
        let Some((batch, step)) = batch.zip(step) else {
            return;
        };
        mover.trouble = None;
        match self.follow(mover, &batch, &step, reply) {
            Some(AfterStep::Step) => {}
            Some(AfterStep::Again) => {
                mover.plan.push_front(step);
                mover.rest(self.now_ms, if batch.is_closed() { SURVEY_MS } else { RETRY_MS });
            }
            Some(AfterStep::Batch) => mover.plan.clear(),
            None => {
                mover.plan.push_front(step);
                mover.trouble = Some(refusal(reply));
                mover.rest(self.now_ms, REFUSED_MS);
            }
        }
        if mover.plan.is_empty() {
            mover.limit_ms = None;
        } else {
            mover.batch = Some(batch);
        }
    }

    /// Processes a backend's reply to one step of a slot move, and returns what to do next. Returns
    /// `None` for an error or an invalid reply.
    fn follow(
        &mut self,
        mover: &mut Mover,
        batch: &Batch,
        step: &MoveStep,
        reply: &Value,
    ) -> Option<AfterStep> {
        match step {
            MoveStep::WriteRecords(group) => {
                let version = Changed::read(reply)?.version;
                let life = version.life.clone();
                let before = mover.versions.insert(*group, version);
                if before.is_some_and(|before| before.life != life) {
                    // The group's table has a new incarnation, so the results of earlier steps are
                    // void.
                    return Some(AfterStep::Batch);
                }
            }
            MoveStep::Survey(group) => match Survey::read(reply)? {
                Survey::Outlived => return Some(AfterStep::Batch),
                Survey::Waiting(_) => return Some(AfterStep::Again),
                Survey::Settled(ids) => drop(mover.holders.insert(*group, ids)),
            },
            MoveStep::Sweep(group) => {
                let list = reply.bytes().filter(|_| !reply.is_error())?;
                let holders = mover.holders.get(group).map_or(&[][..], |ids| ids);
                let list = String::from_utf8_lossy(list);
                let strangers = strangers(&list, holders);
                strangers.for_each(|client| mover.plan.push_front(MoveStep::Kill(*group, client)));
            }
            // An error reply ("no such client") also counts as success.
            MoveStep::Kill(..) => {}
            MoveStep::Remove(..) => return (!reply.is_error()).then_some(AfterStep::Step),
            MoveStep::Clean { .. } => {
                let (cursor, keys) = page(reply, batch)?;
                if cursor != b"0" {
                    mover.plan.push_front(MoveStep::Clean { cursor });
                } else if let Some(version) = mover.versions.get(&batch.to) {
                    let slots = batch.slots.keys().copied().collect();
                    mover.clean = Some((version.life.clone(), slots));
                }
                if !keys.is_empty() {
                    let keys = keys.into_iter().filter_map(|key| batch.with_epoch(key));
                    mover.plan.push_front(MoveStep::Remove(batch.to, keys.collect()));
                }
            }
            MoveStep::Empty { .. } => {
                let (cursor, keys) = page(reply, batch)?;
                if cursor != b"0" {
                    mover.plan.push_front(MoveStep::Empty { cursor });
                }
                for keys in keys.chunks(MOVE_KEYS_MAX) {
                    mover.plan.push_front(MoveStep::Carry(keys.to_vec()));
                }
            }
            MoveStep::Carry(keys) => match (reply, &keys[..]) {
                (Value::Error(text), _) if RemoteError::of(text) != RemoteError::BusyKey => {
                    return None;
                }
                // The key was already moved, so the target's copy is authoritative.
                (Value::Error(_), [key]) => {
                    let keys = batch.with_epoch(key.clone()).into_iter().collect();
                    mover.plan.push_front(MoveStep::Remove(batch.from, keys));
                }
                (Value::Error(_), keys) => {
                    let each = keys.iter().map(|key| MoveStep::Carry(vec![key.clone()]));
                    each.for_each(|step| mover.plan.push_front(step));
                }
                _ => mover.keys_moved += keys.len() as u64,
            },
            MoveStep::Advance(_) | MoveStep::Settle => {
                let written = Changed::read(reply)?.written;
                let record = SlotRecord { epoch: mover.epoch, place: step.next_place(batch) };
                for slot in &written {
                    self.is_table_new |= self.table.merge(*slot, record);
                }
                match step {
                    MoveStep::Advance(MoveStage::Leaving) => mover.reopened(self.now_ms),
                    _ if written.len() == batch.slots.len() => mover.openings = 0,
                    // Another proxy has changed a record. The next table update will show the
                    // change.
                    _ => mover.rest(self.now_ms, SURVEY_MS),
                }
                // Lease renewals copy the new records to the group that does not have them yet.
                for group in [batch.from, batch.to] {
                    if let Some(link) = self.links.get_mut(&group) {
                        link.hurry(0);
                    }
                }
                return Some(AfterStep::Batch);
            }
        }
        Some(AfterStep::Step)
    }
}

/// What to do after a step of a slot move: take the next step, repeat this one, or plan a new batch
/// of slots.
enum AfterStep {
    Step,
    Again,
    Batch,
}

fn words(words: &[&[u8]]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.to_vec()).collect()
}

/// Parses a SCAN reply into the next cursor and the client keys that belong to this batch of moving
/// slots. Returns `None` if it is malformed.
fn page(reply: &Value, batch: &Batch) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let Page { cursor, keys } = Page::read(reply)?;
    let ours = keys.into_iter().filter(|key| batch.slots.contains_key(&Slot::of(key)));
    Some((cursor.to_vec(), ours.map(<[u8]>::to_vec).collect()))
}

/// Parses the CLIENT LIST output `list`, and returns the client IDs of connections from proxies
/// whose ID is not in `holders`, the lease holders. Connections of other clients are ignored.
fn strangers(list: &str, holders: &[String]) -> impl Iterator<Item = i64> {
    list.lines().filter_map(move |line| {
        let word = |name| line.split(' ').find_map(|word| word.strip_prefix(name));
        let id = word("name=")?.strip_prefix(NAME_PREFIX)?;
        let is_stranger = holders.iter().all(|holder| holder != id);
        is_stranger.then(|| word("id=")?.parse().ok())?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_of_proxies_without_a_lease_are_found() {
        let list = "id=3 addr=127.0.0.1:5 laddr=127.0.0.1:6379 fd=8 name=ringfort-proxy:a age=1 cmd=get\n\
                    id=4 addr=127.0.0.1:6 laddr=127.0.0.1:6379 fd=9 name=ringfort-proxy:b age=1 cmd=get\n\
                    id=5 addr=127.0.0.1:7 laddr=127.0.0.1:6379 fd=10 name= age=1 cmd=client|list\n";
        let found = |holders: &[&str]| {
            let holders: Vec<String> = holders.iter().map(|id| (*id).to_owned()).collect();
            strangers(list, &holders).collect::<Vec<i64>>()
        };
        assert_eq!(found(&["a"]), [4]);
        assert_eq!(found(&["a", "b"]), [0; 0]);
        assert_eq!(found(&[]), [3, 4]);
    }
}
