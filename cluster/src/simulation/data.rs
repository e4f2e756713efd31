//! The data side of a simulated node: client writes, replica syncs and streaming, and saving and
//! loading files.
//!
//! An [`Image`] is all the data of a process. A full sync or a file carries a whole image. A full
//! sync takes time, and usually drops the old data before the new data is loaded. For keys in
//! migrating slots, see `slot_moves`.

use super::slot_moves::{Arriving, Outgoing};
use super::writes::{Keys, Write};
use super::*;

#[derive(Debug, Default)]
pub(super) struct Data {
    pub(super) now: Image,
    /// The simulated node's saved data, like an RDB file, which a restart would load.
    pub(super) file: Image,
    pub(super) follows: Option<IpOrName>,
    pub(super) link: Link,
    /// Whether this replica cannot replicate, although the cluster bus works.
    pub(super) is_link_broken: bool,
    /// When this simulated replica last received stream data from its current primary.
    pub(super) in_step_ms: Option<u64>,
    pub(super) paused_until_ms: u64,
    pub(super) outgoing: Outgoing,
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
    /// The name and slots of the last import whose completion is in the replication stream.
    pub(super) imported: Option<(NodeId, SlotSet)>,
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
        self.file.arriving.clear();
    }

    /// Resets a simulated node's data after a crash, and starts loading its saved file, which
    /// finishes at `until_ms`.
    pub(super) fn load_file(&mut self, until_ms: u64) {
        let image = self.file.clone();
        *self = Data { file: std::mem::take(&mut self.file), ..Data::default() };
        self.has_log = image.offset > 0;
        self.is_whole = image.history != 0;
        self.link = Link::Loading { until_ms, image };
    }

    pub(super) fn become_primary(&mut self, history: u64) {
        if self.follows.take().is_some() {
            self.has_taken_over = true;
            self.has_log = true;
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
        self.now.offset = offset;
        self.is_whole = is_whole;
        self.file.offset = offset;
        self.file.history = is_whole.into();
    }

    pub(super) fn facts(&self) -> DataFacts {
        DataFacts {
            offset: self.now.offset,
            in_step_ms: self.in_step_ms,
            is_whole: self.is_whole,
            ..DataFacts::default()
        }
    }

    pub(super) fn is_in_step(&self) -> bool {
        matches!(self.link, Link::Up)
    }

    fn streams_from(&self, ip: IpOrName) -> bool {
        self.follows == Some(ip) && self.is_in_step()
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
            if self.random.per_mille(self.saves_per_mille) {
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
        let data = &mut self.hosts[host].data;
        let Link::Loading { until_ms, image } = &mut data.link else { return false };
        if self.clock.now_ms < *until_ms {
            return true;
        }
        data.now = std::mem::take(image);
        data.is_whole |= data.follows.is_some() && data.now.history != 0;
        data.link = Link::Down;
        let slots = data.now.keys.slots().collect();
        self.with(host, |machine, now_ms| machine.keys_found(now_ms, &slots));
        false
    }

    /// Simulates one client write to each slot that the host serves, unless its writes are paused.
    fn write(&mut self, host: Host) {
        let now_ms = self.clock.now_ms;
        let data = &mut self.hosts[host].data;
        data.written.clear();
        if data.served.is_empty() || data.paused_until_ms > now_ms || data.outgoing.holds_writes() {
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
                && !self.hosts[host].data.is_link_broken
                && !self.network.partitions.separates(host, *primary)
                && !self.is_frozen(*primary)
                && !matches!(self.hosts[*primary].data.link, Link::Loading { .. })
        });
        let now_ms = self.clock.now_ms;
        let sync_ms = self.random.up_to(self.sync_ms_max);
        let Some(primary) = primary else {
            self.hosts[host].data.link = Link::Down;
            return;
        };
        let theirs = self.hosts[primary].data.now.clone();
        let data = &mut self.hosts[host].data;
        match &mut data.link {
            Link::Down | Link::Up if data.now.leads_to(&theirs) => {
                let is_news = theirs.imported != data.now.imported;
                data.link = Link::Up;
                data.now = theirs;
                data.is_whole = true;
                data.in_step_ms = Some(now_ms);
                if is_news && let Some((_, slots)) = data.now.imported.clone() {
                    self.with(host, |machine, now_ms| machine.import_streamed(now_ms, &slots));
                }
            }
            Link::Down | Link::Up => {
                data.link = Link::Receiving { until_ms: now_ms + sync_ms, image: theirs };
                self.hosts[primary].data.has_log = true;
            }
            Link::Receiving { until_ms, image } if now_ms >= *until_ms => {
                let image = std::mem::take(image);
                // The image is not served until it is loaded, but it still counts as a copy.
                data.now = Image::default();
                data.is_whole = false;
                data.link = Link::Loading { until_ms: now_ms + sync_ms / 2, image };
                self.check_copies(&format!("{host} has dropped its data for a full sync"));
            }
            Link::Receiving { .. } | Link::Loading { .. } => {}
        }
    }

    /// Copies a simulated host's data to all replicas that are streaming from it.
    pub(super) fn feed_replicas(&mut self, host: Host) {
        let ip = self.hosts[host].announced_ip();
        let image = self.hosts[host].data.now.clone();
        let replicas = self.hosts.iter_mut().filter(|process| process.data.streams_from(ip));
        replicas.for_each(|replica| replica.data.now = image.clone());
    }

    /// Marks each simulated primary's latest writes as confirmed if all its replicas have them, as
    /// WAIT would. In strict mode, asserts that they build on the earlier confirmed writes.
    fn confirm(&mut self) {
        for (host, process) in self.hosts.iter().enumerate() {
            let Data { written, now, .. } = &process.data;
            let ip = process.announced_ip();
            if written.is_empty() {
                continue;
            }
            let Some(machine) = &process.machine else { continue };
            let shard = machine.state().myself().shard_id;
            let others = (0..self.hosts.len())
                .filter(|other| *other != host)
                .map(|other| &self.hosts[other]);
            let others: Vec<_> =
                others.filter(|other| other.disk.myself().shard_id == shard).collect();
            if !others.iter().all(|other| other.data.streams_from(ip) && other.machine.is_some()) {
                continue;
            }
            for (slot, last) in written.iter().map(|slot| (*slot, now.keys.last(*slot))) {
                if others.iter().all(|other| other.data.now.keys.last(slot) == last) {
                    if self.is_strict {
                        self.writes.check_confirmed(slot, last, format_args!("{host} serves"));
                    }
                    self.writes.confirmed.set(slot, last);
                }
            }
        }
    }

    /// Returns the slot's last confirmed simulated write that survives in memory or in the file of
    /// a dead process, on a host of `shard`, or without one on any host.
    fn surviving_write(&self, slot: Slot, shard: Option<NodeId>) -> Write {
        let counts =
            |process: &&Process| shard.is_none_or(|id| process.disk.myself().shard_id == id);
        let images = self.hosts.iter().filter(counts).map(|process| {
            match (&process.machine, &process.data.link) {
                (None, _) => &process.data.file,
                (_, Link::Loading { image, .. }) => image,
                _ => &process.data.now,
            }
        });
        let copies =
            images.flat_map(|last| last.copies(slot)).filter(|last| *last != Write::default());
        let common = copies.map(|last| self.writes.common(last, self.writes.confirmed.last(slot)));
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
        for slot in self.writes.confirmed.slots().collect::<Vec<_>>() {
            self.writes.confirmed.set(slot, self.surviving_write(slot, None));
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
        let myself = disk.myself();
        for slot in myself.slots().iter() {
            self.writes.confirmed.set(slot, self.surviving_write(slot, Some(myself.shard_id)));
        }
    }

    /// Stops the simulation from requiring the writes that a migration's source has lost in a crash,
    /// once the target has crashed too. That returns the slots, even if its file has more of them.
    pub(super) fn forgive_returned(&mut self) {
        let keeps = |process: &Process, slot| match &process.machine {
            Some(machine) => machine.state().myself().slots().contains(slot),
            None => process.disk.myself().slots().contains(slot) && process.disk.taken.is_none(),
        };
        for source in self.hosts.iter().map(|process| &process.disk) {
            let is_returned = |slot: &Slot| !self.hosts.iter().any(|process| keeps(process, *slot));
            for slot in source.given.iter().filter(is_returned) {
                let left = self.surviving_write(slot, Some(source.myself().shard_id));
                self.writes.confirmed.set(slot, left);
            }
        }
    }

    /// Asserts, if the simulation is strict, that every confirmed write still has a copy. `what`
    /// describes the preceding event, in which no process died, for the failure message.
    pub(super) fn check_copies(&self, what: &str) {
        if !self.is_strict {
            return;
        }
        for slot in self.writes.confirmed.slots() {
            let left = self.surviving_write(slot, None);
            self.writes.check_confirmed(slot, left, format_args!("{what}, the last copy"));
        }
    }

    /// Asserts, after convergence, that each slot's owner has all confirmed writes and that no
    /// other primary has keys in the slot.
    pub(super) fn check_data(&self) {
        let hosts = || self.machines().map(|(host, _)| host);
        let owns = |host: Host, slot: Slot| self.myself(host).slots().contains(slot);
        for slot in self.writes.confirmed.slots() {
            let owner = hosts().find(|host| owns(*host, slot)).expect("the slot has an owner");
            let found = self.hosts[owner].data.now.keys.last(slot);
            self.writes.check_confirmed(slot, found, format_args!("{owner} is the owner"));
        }
        for host in hosts().filter(|host| self.myself(*host).is_primary()) {
            let other = self.hosts[host].data.now.keys.slots().find(|slot| !owns(host, *slot));
            assert_eq!(other, None, "{host} has keys in slots that it does not own");
        }
    }
}
