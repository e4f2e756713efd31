//! A proxy's state for one group: its lease, its copy of the group's slot table, and the version it
//! has acknowledged.

use std::collections::{BTreeSet, VecDeque};

use ringfort_resp::Value;

#[cfg(test)]
use super::InjectedBug;
use super::action::{Action, CallPurpose};
use super::record::{Epoch, Group, Location, RecordTable, SlotRecord};
use super::scripts::{self, Expected, Lease, LeaseRole, TableVersion};
use super::slot::Slot;
use super::{LEASE_MS, MARGIN_MS, Machine, RETRY_MS, refusal};

#[derive(Default)]
pub(super) struct GroupLink {
    /// The last version of a backend group's slot table that the proxy has seen. Its `life`
    /// (incarnation ID) is empty until the group first replies.
    pub known: TableVersion,
    /// The proxy's copy of the slot ownership records that one backend group stores, as of version
    /// `known`.
    table: RecordTable,
    /// Whether the backend group stored no slot ownership records at its last reply.
    pub is_bare: bool,
    pub until_ms: u64,
    /// How long the last successful lease renewal took.
    pub round_trip_ms: u64,
    /// Whether the backend group has made this proxy the one that moves slots away from it.
    pub is_mover: bool,
    /// Versions of a backend group's slot table that the proxy's workers do not all route by yet,
    /// as pairs of routing map serial and table version.
    coming: VecDeque<(u64, u64)>,
    /// The version of a backend group's slot table that all proxy workers route by, with no command
    /// in flight that it forbids.
    in_force: u64,
    /// The slot table version that the proxy last acknowledged to the backend group in a lease
    /// renewal.
    told: u64,
    is_asked: bool,
    asked_ms: u64,
    due_ms: u64,
    /// Backoff after a failed lease renewal at a backend group: no renewal is sent before this
    /// time, even an urgent one.
    rests_until_ms: u64,
    is_being_told: bool,
    /// The CLIENT IDs of connections to a backend group that the proxy closed with commands in
    /// flight. Those commands may still reach the group.
    given_up: BTreeSet<i64>,
    is_killing: bool,
    kill_due_ms: u64,
    /// The error or invalid reply that the backend group returned to the proxy's last lease
    /// renewal, if any.
    pub trouble: Option<String>,
}

impl GroupLink {
    pub fn is_heard(&self) -> bool {
        !self.known.life.is_empty()
    }

    /// Brings the proxy's next lease renewal at this backend group forward to at most `pace_ms`
    /// after the previous one.
    pub fn hurry(&mut self, pace_ms: u64) {
        self.due_ms = self.due_ms.min(self.asked_ms + pace_ms);
    }

    pub fn put_in_force(&mut self, serial: u64) {
        while let Some((_, version)) = self.coming.front().filter(|(needed, _)| *needed <= serial) {
            self.in_force = *version;
            self.coming.pop_front();
        }
    }

    pub fn due_ms(&self) -> u64 {
        let renewal_ms =
            if self.is_asked { u64::MAX } else { self.due_ms.max(self.rests_until_ms) };
        let waits = !self.is_killing && !self.given_up.is_empty();
        renewal_ms.min(if waits { self.kill_due_ms } else { u64::MAX })
    }
}

impl Machine {
    /// Sends a lease renewal to each backend group where one is due, or where a newer slot table
    /// version can be acknowledged. Also sends CLIENT KILL for connections that the proxy has
    /// abandoned.
    pub(super) fn renew(&mut self) {
        let now_ms = self.now_ms;
        for group in self.links.keys().copied().collect::<Vec<Group>>() {
            self.kill_given_up(group);
            let in_force = self.acknowledged(group);
            let part = if self.would_move(group) { LeaseRole::Mover } else { LeaseRole::User };
            let Some(link) = self.links.get_mut(&group) else { continue };
            let is_due = now_ms >= link.due_ms || in_force != link.told;
            if link.is_asked || !is_due || now_ms < link.rests_until_ms {
                continue;
            }
            link.is_asked = true;
            link.asked_ms = now_ms;
            let command = scripts::lease(LEASE_MS, &self.id, in_force, &link.known, part);
            self.out.ask(group, command, CallPurpose::Lease { group, sent_ms: now_ms, in_force });
        }
    }

    /// Returns the version of the backend group's slot table that this proxy can safely acknowledge
    /// as being in effect. It stays at the last acknowledged one while abandoned connections, or
    /// MIGRATEs for closing slots, may still have commands in flight.
    fn acknowledged(&self, group: Group) -> u64 {
        let link = &self.links[&group];
        let is_held = |slot: &Slot| self.table.get(*slot).is_some_and(SlotRecord::is_closing);
        let carries = |purpose: &CallPurpose| match purpose {
            CallPurpose::Carry { slots, .. } => slots.iter().any(is_held),
            _ => false,
        };
        if link.in_force == link.told {
            return link.told;
        }
        let is_late = !link.given_up.is_empty() || self.out.calls.values().any(carries);
        if is_late { link.told } else { link.in_force }
    }

    pub(super) fn handle_lease(
        &mut self,
        group: Group,
        sent_ms: u64,
        in_force: u64,
        reply: Option<&Value>,
    ) {
        let now_ms = self.now_ms;
        let pace_ms = self.pace_ms(group);
        let Some(link) = self.links.get_mut(&group) else { return };
        link.is_asked = false;
        let Some(lease) = reply.and_then(Lease::read) else {
            link.due_ms = now_ms;
            link.rests_until_ms = now_ms + RETRY_MS;
            link.trouble = reply.map(refusal);
            return;
        };
        link.trouble = None;
        link.round_trip_ms = now_ms.saturating_sub(sent_ms);
        link.due_ms = sent_ms + pace_ms;
        link.is_mover = lease.is_mover;
        let until_ms = sent_ms + LEASE_MS - MARGIN_MS;
        #[cfg(test)]
        let until_ms = if self.fault == Some(InjectedBug::LeaseFromReply) {
            now_ms + LEASE_MS
        } else {
            until_ms
        };
        link.until_ms = link.until_ms.max(until_ms);
        self.is_map_old = true;
        let is_new_life = link.known.life != lease.version.life;
        if is_new_life {
            // The group restarted its version numbering, so earlier acknowledgements no longer
            // apply.
            link.in_force = 0;
            link.told = 0;
            link.coming.clear();
        } else {
            link.told = in_force;
        }
        if link.known != lease.version {
            if link.known.run() != lease.version.run() {
                // The abandoned connections died with the old process, and their IDs may be reused.
                link.given_up.clear();
            }
            link.known = lease.version;
            // This version takes effect with the next map, together with the lease.
            link.coming.push_back((self.map.serial + 1, link.known.number));
            self.is_table_new = true;
            let stored = RecordTable::read(lease.records);
            if stored.is_empty() && !link.table.is_empty() {
                let text = format!("Group {group} has lost the slot map; restoring it");
                self.out.actions.push_back(Action::Warn(text));
            }
            for (slot, record) in stored.iter() {
                self.table.merge(slot, record);
            }
            link.table = stored;
        }
        link.is_bare = link.table.is_empty();
        self.tell(group);
    }

    /// Sends a backend group the slot ownership records that it lacks or has with an older epoch.
    /// Every group stores the owner of every settled slot, so any one group can restore the map
    /// after the others have lost it. Records of a move in progress go only to the group that
    /// decides their next change, because more writes would delay slots that are closing.
    fn tell(&mut self, group: Group) {
        let Some(link) = self.links.get_mut(&group) else { return };
        let missing = self.table.iter().filter(|(slot, record)| {
            let is_needed = matches!(record.place, Location::At(_)) || record.arbiter() == group;
            link.table.get(*slot).is_none_or(|stored| is_needed && stored.epoch < record.epoch)
        });
        let changes: Vec<_> =
            missing.map(|(slot, record)| (slot, Expected::Older, record)).collect();
        if changes.is_empty() || link.is_being_told {
            return;
        }
        link.is_being_told = true;
        let command = scripts::change(LEASE_MS, &changes);
        self.out.ask(group, command, CallPurpose::Tell(group));
    }

    /// Records that a write of slot ownership records to a backend group has ended. If it succeeded
    /// (`is_done`), brings the next lease renewal forward. Otherwise the next renewal retries it.
    pub(super) fn handle_told(&mut self, group: Group, is_done: bool) {
        let Some(link) = self.links.get_mut(&group) else { return };
        link.is_being_told = false;
        link.is_bare = false;
        if is_done {
            link.due_ms = link.due_ms.min(self.now_ms + RETRY_MS);
        }
    }

    /// Initializes groups that store no slot table. If no group has one, writes a new one to a
    /// single group, so that two proxies cannot write conflicting tables. Proxies that read those
    /// records then copy them to the other groups.
    pub(super) fn initialize_empty_groups(&mut self) {
        if !self.links.values().all(GroupLink::is_heard) {
            return;
        }
        let bare = self.links.iter().filter(|(_, link)| link.is_bare && !link.is_being_told);
        let bare: Vec<Group> = bare.map(|(group, _)| *group).collect();
        if !self.table.is_empty() {
            bare.into_iter().for_each(|group| self.tell(group));
            return;
        }
        let groups: Vec<Group> = self.links.keys().copied().collect();
        let Some((group, link)) = self.links.iter_mut().next() else { return };
        if !link.is_bare || link.is_being_told || self.home.is_empty() {
            return;
        }
        if groups.len() > 1 && !self.census.advance(self.now_ms, &groups, &self.home, &mut self.out)
        {
            return;
        }
        link.is_being_told = true;
        let displaced = self.census.displaced(&self.home);
        let warning = new_table_warning(displaced.len(), self.census.divided_slots());
        self.out.actions.push_back(Action::Warn(warning));
        let epoch = Epoch::default().after(Epoch::default(), 0);
        let records = self.home.iter().map(|(slot, configured)| {
            let owner = displaced.get(slot).unwrap_or(configured);
            (*slot, Expected::None, SlotRecord { epoch, place: Location::At(*owner) })
        });
        let command = scripts::change(LEASE_MS, &records.collect::<Vec<_>>());
        self.out.ask(*group, command, CallPurpose::Tell(*group));
    }

    fn kill_given_up(&mut self, group: Group) {
        let Some(link) = self.links.get_mut(&group) else { return };
        let Some(client) = link.given_up.first().copied() else { return };
        if link.is_killing || self.now_ms < link.kill_due_ms {
            return;
        }
        link.is_killing = true;
        self.out.ask(group, scripts::kill(client), CallPurpose::Kill { group, client });
    }

    pub(super) fn note_given_up(&mut self, group: Group, client: i64) {
        #[cfg(test)]
        if self.fault == Some(InjectedBug::ForgetsGivenUp) {
            return;
        }
        if let Some(link) = self.links.get_mut(&group) {
            link.given_up.insert(client);
        }
    }

    pub(super) fn handle_killed(&mut self, group: Group, client: i64, is_done: bool) {
        let Some(link) = self.links.get_mut(&group) else { return };
        link.is_killing = false;
        if is_done {
            link.given_up.remove(&client);
        } else {
            link.kill_due_ms = self.now_ms + RETRY_MS;
        }
    }
}

fn new_table_warning(displaced_slots: usize, divided_slots: usize) -> String {
    let mut text = "No group stores a slot map, which is normal at the first startup. The slots \
                    are assigned as configured"
        .to_owned();
    if displaced_slots > 0 {
        text += &format!(", except for {displaced_slots} whose keys are at other groups");
    }
    if divided_slots > 0 {
        text += &format!(
            ". {divided_slots} slots have keys at several groups, and only those at the group that \
             PROXY SLOTS shows are reachable"
        );
    }
    text
}
