//! The data side of a simulated node: client writes, replica syncs and streaming, and saving and
//! loading files.
//!
//! An [`Image`] is all the data of a process. A full sync or a file carries a whole image. A full
//! sync takes time, and usually drops the old data before the new data is loaded. For keys in
//! migrating slots, see `slot_moves`.

use std::collections::BTreeMap;

use ringfort_resp::slot::Slot;

use super::slot_moves::{Arriving, Giving};
use super::writes::{Keys, Write};
use super::{Event, Host, Process, World};
use crate::id::NodeId;
use crate::ip_or_name::IpOrName;
use crate::machine::{DataFacts, Machine};
use crate::slots::SlotSet;

#[derive(Debug, Default)]
pub(super) struct Data {
    pub(super) now: Image,
    /// The simulated node's saved data, like an RDB file, which a restart would load.
    pub(super) file: Image,
    pub(super) follows: Option<IpOrName>,
    pub(super) link: Link,
    /// When this simulated replica last received stream data from its current primary.
    pub(super) in_step_ms: Option<u64>,
    pub(super) paused_until_ms: u64,
    pub(super) giving: Giving,
    /// Whether the simulated node keeps a replication log, without which writes do not advance its
    /// offset. It does once it has had a replica, has taken over, or has loaded a file with an
    /// offset.
    has_log: bool,
    /// The slots for which the simulated node accepts writes, according to its latest slot map.
    pub(super) served: SlotSet,
    /// The slots that simulated clients wrote to on this node in the latest simulation step.
    written: Vec<Slot>,
    /// Whether the simulated node's data is complete: it came from a sync or a file, or the node
    /// was a primary.
    is_whole: bool,
    /// Whether the simulated node has just taken over from its primary, inheriting that primary's
    /// slot migrations.
    pub(super) has_taken_over: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pub(super) keys: Keys,
    /// For each incoming slot migration, the received keys that this simulated node does not own
    /// yet. They are replicated too.
    pub(super) arriving: BTreeMap<NodeId, Arriving>,
    /// The slots of each outgoing slot migration of this simulated node. They are replicated too.
    pub(super) leaving: BTreeMap<NodeId, SlotSet>,
    history: u64,
    pub(super) offset: u64,
    /// The ID of a simulated data set's previous replication history, and the offset at which the
    /// current one branched from it.
    before: (u64, u64),
}

/// A simulated node's state of replication from its primary or, at startup, of loading its saved
/// file.
#[derive(Debug, Default)]
pub(super) enum Link {
    #[default]
    Down,
    /// A simulated replica is receiving the snapshot `image` in a full sync. Its old data is still
    /// present.
    Receiving {
        until_ms: u64,
        image: Image,
    },
    /// A simulated node is loading the snapshot `image`. Its old data is gone.
    Loading {
        until_ms: u64,
        image: Image,
    },
    Up,
}

const WORK_MS: u64 = 50;

impl Image {
    fn begin_history(&mut self, name: u64) {
        self.before = (std::mem::replace(&mut self.history, name), self.offset);
    }

    /// Whether a simulated node with this data set can partially sync from a node with the data set
    /// `primary`.
    fn leads_to(&self, primary: &Image) -> bool {
        let reaches = |(history, offset): (u64, u64)| {
            self.history != 0 && self.history == history && self.offset <= offset
        };
        reaches((primary.history, primary.offset)) || reaches(primary.before)
    }

    /// Returns the last write of each copy of `slot` in this simulated data set, whether owned or
    /// arriving by migration.
    fn copies(&self, slot: Slot) -> impl Iterator<Item = Write> {
        let arriving = self.arriving.values().map(move |each| each.keys.last(slot));
        std::iter::once(self.keys.last(slot)).chain(arriving)
    }
}

impl Data {
    pub(super) fn save(&mut self) {
        self.file = self.now.clone();
        // A restart forgets migrations in progress.
        (self.file.arriving, self.file.leaving) = Default::default();
    }

    /// Resets a simulated node's data after a crash, and starts loading its saved file, which
    /// finishes at `until_ms`.
    pub(super) fn load_file(&mut self, until_ms: u64) {
        let image = self.file.clone();
        *self = Data { file: std::mem::take(&mut self.file), ..Data::default() };
        (self.has_log, self.is_whole) = (image.offset > 0, image.history != 0);
        self.link = Link::Loading { until_ms, image };
    }

    pub(super) fn become_primary(&mut self, history: u64) {
        if self.follows.take().is_some() {
            (self.has_taken_over, self.has_log) = (true, true);
        }
        self.in_step_ms = None;
        match &mut self.link {
            Link::Loading { image, .. } => image.begin_history(history),
            _ => {
                self.link = Link::Down;
                self.now.begin_history(history);
            }
        }
    }

    pub(super) fn follow(&mut self, ip: IpOrName) {
        if self.follows.replace(ip).is_none() {
            self.is_whole |= !self.now.keys.is_empty();
        }
        self.written.clear();
        self.in_step_ms = None;
        if !matches!(self.link, Link::Loading { .. }) {
            self.link = Link::Down;
        }
    }

    /// Reports the state of data that another simulation models, now and after a restart.
    pub(super) fn imitate(&mut self, offset: u64, is_whole: bool) {
        (self.now.offset, self.is_whole) = (offset, is_whole);
        (self.file.offset, self.file.history) = (offset, is_whole.into());
    }

    pub(super) fn facts(&self) -> DataFacts {
        DataFacts { offset: self.now.offset, in_step_ms: self.in_step_ms, is_whole: self.is_whole }
    }

    pub(super) fn is_in_step(&self) -> bool {
        matches!(self.link, Link::Up)
    }

    /// Returns the simulated node's data set that is in memory or is being loaded.
    fn image(&self) -> &Image {
        match &self.link {
            Link::Loading { image, .. } => image,
            _ => &self.now,
        }
    }
}

impl World {
    pub(super) fn work(&mut self) {
        for host in 0..self.hosts.len() {
            if self.hosts[host].machine.is_none() || self.is_frozen(host) {
                continue;
            }
            if !self.finish_loading(host) {
                match self.hosts[host].data.follows {
                    None => self.write(host),
                    Some(ip) => self.replicate(host, ip),
                }
            }
            if self.random.below(1000) < self.saves_per_mille {
                self.hosts[host].data.save();
            }
        }
        if self.is_watched {
            self.confirm();
        }
        self.clock.after(WORK_MS, Event::Work);
    }

    /// Finishes a simulated host's loading of a file or full sync if it is due, and tells its
    /// cluster state machine which slots have keys. Returns whether the host is still loading.
    pub(super) fn finish_loading(&mut self, host: Host) -> bool {
        let now_ms = self.clock.now_ms;
        let data = &mut self.hosts[host].data;
        let Link::Loading { until_ms, image } = &mut data.link else { return false };
        if now_ms < *until_ms {
            return true;
        }
        data.now = std::mem::take(image);
        data.is_whole |= data.follows.is_some() && data.now.history != 0;
        data.link = Link::Down;
        let slots = data.now.keys.slots().collect();
        self.with(host, |machine| machine.keys_found(now_ms, &slots));
        false
    }

    /// Simulates one client write to each slot that the host serves, unless its writes are paused.
    fn write(&mut self, host: Host) {
        let now_ms = self.clock.now_ms;
        let data = &mut self.hosts[host].data;
        data.written.clear();
        if data.served.is_empty() || data.paused_until_ms > now_ms || data.giving.holds_writes() {
            return;
        }
        for slot in data.served.iter() {
            let last = self.writes.add(data.now.keys.last(slot));
            data.now.keys.set(slot, last);
            data.written.push(slot);
        }
        if data.has_log {
            data.now.offset += 1 + self.random.below(100);
        }
    }

    fn replicate(&mut self, host: Host, ip: IpOrName) {
        let primary = self.host_of(ip).filter(|primary| {
            let feeds = self.hosts[*primary].machine.as_ref().is_some_and(Machine::feeds_replicas);
            feeds
                && !self.network.partitions.separates(host, *primary)
                && !self.is_frozen(*primary)
                && !matches!(self.hosts[*primary].data.link, Link::Loading { .. })
        });
        let (now_ms, sync_ms) = (self.clock.now_ms, self.random.below(self.sync_ms_max + 1));
        let Some(primary) = primary else {
            self.hosts[host].data.link = Link::Down;
            return;
        };
        let theirs = self.hosts[primary].data.now.clone();
        let data = &mut self.hosts[host].data;
        match &mut data.link {
            Link::Down | Link::Up if data.now.leads_to(&theirs) => {
                (data.link, data.now, data.is_whole) = (Link::Up, theirs, true);
                data.in_step_ms = Some(now_ms);
            }
            Link::Down | Link::Up => {
                data.link = Link::Receiving { until_ms: now_ms + sync_ms, image: theirs };
                self.hosts[primary].data.has_log = true;
            }
            Link::Receiving { until_ms, image } if now_ms >= *until_ms => {
                let image = std::mem::take(image);
                // The image is not served until it is loaded, but it still counts as a copy.
                (data.now, data.is_whole) = (Image::default(), false);
                data.link = Link::Loading { until_ms: now_ms + sync_ms / 2, image };
                self.check_copies(&format!("{host} has dropped its data for a full sync"));
            }
            Link::Receiving { .. } | Link::Loading { .. } => {}
        }
    }

    /// Copies a simulated host's data to all replicas that are streaming from it.
    pub(super) fn feed_replicas(&mut self, host: Host) {
        let (ip, image) = (self.hosts[host].announced_ip(), self.hosts[host].data.now.clone());
        let is_fed =
            |it: &&mut Process| it.data.follows == Some(ip) && matches!(it.data.link, Link::Up);
        self.hosts.iter_mut().filter(is_fed).for_each(|it| it.data.now = image.clone());
    }

    /// Marks each simulated primary's latest writes as confirmed if all its replicas have them, as
    /// WAIT would. In strict mode, asserts that they build on the earlier confirmed writes.
    fn confirm(&mut self) {
        for (host, process) in self.hosts.iter().enumerate() {
            let written = &process.data.written;
            let machine = process.machine.as_ref().filter(|_| !written.is_empty());
            let Some(myself) = machine.map(|it| it.state().myself()) else { continue };
            let ours = &process.data.now.keys;
            let group = || {
                self.hosts.iter().enumerate().filter(|(other, it)| {
                    *other != host && it.disk.myself().shard_id == myself.shard_id
                })
            };
            let follows = |other: &Process| {
                other.data.follows == Some(process.announced_ip())
                    && matches!(other.data.link, Link::Up)
                    && other.machine.is_some()
            };
            if !group().all(|(_, other)| follows(other)) {
                continue;
            }
            for slot in written.iter().copied() {
                let last = ours.last(slot);
                if group().any(|(_, other)| other.data.now.keys.last(slot) != last) {
                    continue;
                }
                let before = self.writes.confirmed.last(slot);
                assert!(
                    !self.is_strict || self.writes.has(last, before),
                    "{host} serves slot {} without {} confirmed writes",
                    slot.number(),
                    self.writes.len(before) - self.writes.len(self.writes.common(last, before))
                );
                self.writes.confirmed.set(slot, last);
            }
        }
    }

    /// Returns the slot's last confirmed simulated write that survives on any host, in memory or in
    /// the file of a dead process.
    fn still_there(&self, slot: Slot) -> Write {
        self.still_with(slot, self.hosts.iter())
    }

    fn still_with<'a>(&self, slot: Slot, hosts: impl Iterator<Item = &'a Process>) -> Write {
        let confirmed = self.writes.confirmed.last(slot);
        let images = hosts.map(|process| match process.machine {
            Some(_) => process.data.image(),
            None => &process.data.file,
        });
        let copies = images.flat_map(|image| image.copies(slot));
        let common = copies
            .filter(|last| *last != Write::default())
            .map(|last| self.writes.common(last, confirmed));
        common.max_by_key(|last| self.writes.len(*last)).unwrap_or_default()
    }

    /// Erases a simulated host's in-memory data, and stops requiring the survival of confirmed
    /// writes that only it had.
    pub(super) fn lose_data(&mut self, host: Host) {
        self.hosts[host].data.now = Image::default();
        self.forgive_lost();
    }

    /// Stops the simulation from requiring the survival of confirmed writes of which no copy is
    /// left, in memory or in a dead process's file.
    pub(super) fn forgive_lost(&mut self) {
        let slots: Vec<Slot> = self.writes.confirmed.slots().collect();
        for slot in slots {
            let left = self.still_there(slot);
            self.writes.confirmed.set(slot, left);
        }
    }

    /// Stops the simulation from requiring the survival of confirmed writes that are missing from a
    /// dying host's shard, in the host's own slots, unless it has an unconfirmed claim. The
    /// previous owners may have deleted their copies, or be about to.
    pub(super) fn forgive_owned(&mut self, host: Host) {
        let disk = &self.hosts[host].disk;
        if disk.taken.is_some() {
            return;
        }
        let (shard_id, owned) = (disk.myself().shard_id, disk.myself().slots().clone());
        for slot in owned.iter() {
            let group = self.hosts.iter().filter(|it| it.disk.myself().shard_id == shard_id);
            let left = self.still_with(slot, group);
            self.writes.confirmed.set(slot, left);
        }
    }

    /// Asserts, if the simulation is strict, that every confirmed write still has a copy. `what`
    /// describes the preceding event, in which no process died, for the failure message.
    pub(super) fn check_copies(&self, what: &str) {
        for slot in self.writes.confirmed.slots().filter(|_| self.is_strict) {
            let (confirmed, left) = (self.writes.confirmed.last(slot), self.still_there(slot));
            assert!(
                left == confirmed,
                "{what}, and with it the last copy of {} confirmed writes to slot {}",
                self.writes.len(confirmed) - self.writes.len(left),
                slot.number()
            );
        }
    }

    /// Asserts, after convergence, that each slot's owner has all confirmed writes and that no
    /// other primary has keys in the slot.
    pub(super) fn check_data(&self) {
        for slot in self.writes.confirmed.slots() {
            let owner = self
                .machines()
                .find(|(_, machine)| machine.state().myself().slots().contains(slot));
            let (owner, _) = owner.expect("the slot has an owner");
            let (found, confirmed) =
                (self.hosts[owner].data.now.keys.last(slot), self.writes.confirmed.last(slot));
            assert!(
                self.writes.has(found, confirmed),
                "{owner} owns slot {} without {} of {} confirmed writes",
                slot.number(),
                self.writes.len(confirmed) - self.writes.len(self.writes.common(found, confirmed)),
                self.writes.len(confirmed)
            );
        }
        for (host, machine) in
            self.machines().filter(|(_, machine)| machine.state().myself().is_primary())
        {
            let others = self.hosts[host]
                .data
                .now
                .keys
                .slots()
                .find(|slot| !machine.state().myself().slots().contains(*slot));
            assert_eq!(others, None, "{host} has keys in slots that it does not own");
        }
    }
}
