//! A database, as one core reaches it.
//!
//! - By key: any block of slots that the core has claimed ([`super::claims`]).
//! - As a whole (counts, captures, random keys): the blocks that the core looks after. On a node with one core these are all.

use std::rc::Rc;
use std::sync::Arc;

use super::block::DueKeys;
use super::capture::CapturedBlock;
use super::claims::{Claims, Hold};
use super::detached::Detached;
use super::entry::{EntryRef, OwnedEntry};
use super::key::{Fingerprint, Hasher, Key};
use super::lookers::Look;
use super::section::{Beside, Section};
use super::sections::{Own, Sections, Shared};
use super::segment::prefetch_entry;
use super::sums::Sums;
use super::table::{TablePlace, part_with};
use crate::clients::followers::Followers;
use crate::keyspace::shard::below;
use crate::slot::Slot;

/// What a write does to the expiry that the key had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    Keep,
    Clear,
    /// Milliseconds since the Unix epoch.
    At(i64),
}

impl Expiry {
    #[inline]
    fn after(self, before: Option<i64>) -> Option<i64> {
        match self {
            Expiry::Keep => before,
            Expiry::Clear => None,
            Expiry::At(at) => Some(at),
        }
    }
}

/// The databases of a node, before its cores reach them.
pub struct Databases {
    claims: Arc<Claims>,
    all: Vec<Arc<Shared>>,
    pub followers: Arc<Followers>,
    pub tracking: Arc<crate::tracking::Shared>,
}

impl Databases {
    pub fn new(count: usize) -> Databases {
        let all = (0..count).map(|_| Arc::default()).collect();
        Databases {
            claims: Arc::default(),
            all,
            followers: Arc::default(),
            tracking: Arc::default(),
        }
    }

    /// The access of a core that looks after the blocks `own`. To be called on its thread.
    pub fn reach(&self, hasher: &Hasher, own: Own) -> (Rc<Hold>, Vec<Database>) {
        let hold = Rc::new(Hold::new(Arc::clone(&self.claims)));
        let reach = |all: &Arc<Shared>| {
            let sections = Sections::new(Arc::clone(all), Rc::clone(&hold), own);
            Database::with(hasher.clone(), sections)
        };
        let databases = self.all.iter().map(reach).collect();
        (hold, databases)
    }
}

/// What [`Database::set_string_with`] found at its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Previous {
    Absent,
    Live,
    /// Nothing was written.
    Expired,
}

/// The place of an entry.
#[derive(Clone, Copy)]
pub struct Found {
    slot: Slot,
    place: TablePlace,
}

/// The access clock of the entry that a write replaces, read only on demand.
pub struct OldAccess<'a> {
    section: &'a Section,
    slot: Slot,
    place: Option<TablePlace>,
}

impl OldAccess<'_> {
    /// `None`: the key is new.
    #[inline]
    pub fn get(&self) -> Option<u32> {
        self.place.map(|place| self.section.entry(self.slot, place).access())
    }
}

pub struct Database {
    pub(super) hasher: Hasher,
    pub(super) sections: Sections,
    /// Own blocks that a snapshot is still being taken of.
    pub(super) captured: Vec<CapturedBlock>,
    prefetch_bytes: usize,
}

/// Of an entry with a key of 16 bytes and a value of 64.
const PREFETCH_BYTES: usize = 95;

impl Database {
    /// A database that no other core reaches.
    pub fn new(hasher: Hasher) -> Database {
        Database::of_only_core(hasher, Rc::new(Hold::of_all()))
    }

    /// One of a node's only core. That too has to leave alone the blocks that a task has, such as a script between two time slices.
    pub(crate) fn of_only_core(hasher: Hasher, hold: Rc<Hold>) -> Database {
        Database::with(hasher, Sections::alone(hold))
    }

    fn with(hasher: Hasher, sections: Sections) -> Database {
        Database { hasher, sections, captured: Vec::new(), prefetch_bytes: PREFETCH_BYTES }
    }

    /// What hashes this database's keys.
    #[inline]
    pub fn hasher(&self) -> &Hasher {
        &self.hasher
    }

    // --- Counts, which need no claim -------------------------------------------------------------------------

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.sections.own_sums().map(|sums| sums.len.get()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.sections.own_sums().all(|sums| sums.len.get() == 0)
    }

    /// Number of entries that expire.
    pub fn expiring_len(&self) -> usize {
        self.sections.own_sums().map(|sums| sums.expiring.get()).sum()
    }

    /// Entries of a block, or those of them that expire.
    #[inline]
    pub fn block_len(&self, block: usize, expiring_only: bool) -> usize {
        let len = |sums: &Sums| if expiring_only { sums.expiring.get() } else { sums.len.get() };
        self.sections.sums(block).map_or(0, len)
    }

    /// The stripes for which [`Self::block_len`] is not 0, with that number, whoever owns them.
    pub fn block_lens(&self, expiring_only: bool) -> impl Iterator<Item = (usize, usize)> {
        let with_len = move |block| (block, self.block_len(block, expiring_only));
        self.sections.used().iter().map(with_len).filter(|(_, len)| *len > 0)
    }

    /// Bytes of all entries with their values.
    pub fn entry_bytes(&self) -> usize {
        self.sections.own_sums().map(|sums| sums.entry_bytes.get()).sum()
    }

    /// Bytes of the tables.
    pub fn table_bytes(&self) -> usize {
        self.sections.own_sums().map(|sums| sums.table_bytes.get()).sum()
    }

    /// Bytes of entries and tables.
    pub fn memory_bytes(&self) -> usize {
        self.entry_bytes() + self.table_bytes()
    }

    /// How many hashes have fields that expire.
    pub fn field_expiries(&self) -> usize {
        self.sections.own_sums().map(|sums| sums.field_expiries.get()).sum()
    }

    /// On a replica: keys whose expiry its own clients have set. The primary does not know them, and will not delete them.
    pub fn own_expiries(&self) -> usize {
        self.sections.own_sums().map(|sums| sums.own_expiries.get()).sum()
    }

    // --- By key -------------------------------------------------------------------------------------------------

    /// Whether any entry of the key's block may expire.
    #[inline]
    pub fn may_expire(&self, key: &Key<'_>) -> bool {
        self.sections.get(key.slot.block()).is_some_and(|section| section.may_expire)
    }

    /// Whether any hash of the key's block has fields that expire.
    #[inline]
    pub fn may_expire_fields(&self, key: &Key<'_>) -> bool {
        self.sections.sums(key.slot.block()).is_some_and(|sums| sums.field_expiries.get() > 0)
    }

    /// Number of entries of a slot.
    pub fn slot_len(&self, slot: Slot) -> usize {
        self.sections.filled(slot.block()).map_or(0, |block| block.slot_len(slot))
    }

    /// The entry of a key. It stays where it is until it or its table is changed.
    #[inline]
    pub fn get(&self, key: &Key<'_>) -> Option<EntryRef<'_>> {
        self.find(key).map(|(_, entry)| entry)
    }

    /// The entry of a key, and where it is until it or its table is changed.
    #[inline]
    pub fn find(&self, key: &Key<'_>) -> Option<(Found, EntryRef<'_>)> {
        let (place, entry) = self.sections.get(key.slot.block())?.find(key)?;
        Some((Found { slot: key.slot, place }, entry))
    }

    /// The entry of a key that has this fingerprint.
    pub fn find_by_fingerprint(&self, fingerprint: Fingerprint) -> Option<EntryRef<'_>> {
        let Fingerprint { hash, slot } = fingerprint;
        let stripe = &self.sections.get(slot.block())?.block;
        let (table, position) = stripe.locate(&Key { bytes: &[], slot, hash })?;
        let place = table.find_by(position, |entry| self.hasher.hash(entry.key()) == hash)?;
        Some(table.entry(place))
    }

    /// The entry that was found there.
    #[inline]
    pub fn entry(&self, found: Found) -> EntryRef<'_> {
        let section = self.sections.get(found.slot.block()).expect("an entry was found there");
        section.entry(found.slot, found.place)
    }

    /// The section to insert into.
    #[inline]
    fn section_mut(&mut self, slot: Slot) -> (&mut Section, Beside<'_>) {
        let (section, sums) = self.sections.get_or_create(slot.block());
        (section, Beside { hasher: &self.hasher, sums })
    }

    /// As [`Self::section_mut`], but allocates nothing for a stripe that never had a key.
    #[inline]
    fn used_section_mut(&mut self, slot: Slot) -> Option<(&mut Section, Beside<'_>)> {
        let (section, sums) = self.sections.get_mut(slot.block())?;
        Some((section, Beside { hasher: &self.hasher, sums }))
    }

    /// Sets a string, whatever was there; it is stored as an integer if it is the canonical form of one.
    #[inline]
    pub fn set_string(&mut self, key: &Key<'_>, value: &[u8], expiry: Expiry, access: u32) {
        self.set_string_with(key, value, expiry, |_| access, |_| false);
    }

    /// As [`Self::set_string`], with one lookup for all that SET needs. `access` computes the
    /// access clock; its argument reads that of the old entry. If `is_expired` accepts the old
    /// entry's expiry time, nothing is written.
    #[inline(always)]
    pub fn set_string_with(
        &mut self,
        key: &Key<'_>,
        value: &[u8],
        expiry: Expiry,
        access: impl FnOnce(OldAccess<'_>) -> u32,
        is_expired: impl FnOnce(i64) -> bool,
    ) -> Previous {
        let (section, beside) = self.section_mut(key.slot);
        let place = section.place_of(key);
        let access = access(OldAccess { section, slot: key.slot, place });
        let Some(place) = place else {
            let entry = OwnedEntry::string(key.bytes, value, expiry.after(None), access);
            section.insert_new(beside, key, entry);
            self.sections.tell(key.slot);
            return Previous::Absent;
        };
        section.hand_over(key.slot, place);
        let sets_expiry = matches!(expiry, Expiry::At(_));
        let table = section.block.table_mut(key.slot).expect("an entry was found there");
        if sets_expiry || !table.overwrite_same_shape(place, value, access) {
            let old_expiry = table.entry(place).expire_at();
            if old_expiry.is_some_and(is_expired) {
                return Previous::Expired;
            }
            section.update(beside, key.slot, place, |entry, _| {
                entry.set_string(value, expiry.after(old_expiry), access);
            });
        }
        Previous::Live
    }

    /// As [`Self::set_string`], but the string stays as it is even if it looks like an integer.
    /// `access` is for a new key only.
    #[inline]
    pub fn set_plain_string(&mut self, key: &Key<'_>, value: &[u8], expiry: Expiry, access: u32) {
        self.upsert(
            key,
            |entry| {
                let old = entry.get();
                entry.set_plain_string(value, expiry.after(old.expire_at()), old.access());
            },
            || OwnedEntry::plain_string(key.bytes, value, expiry.after(None), access),
        );
    }

    /// Sets an integer, whatever was there. `access` is for a new key only.
    #[inline]
    pub fn set_integer(&mut self, key: &Key<'_>, number: i64, expiry: Expiry, access: u32) {
        self.upsert(
            key,
            |entry| {
                let old = entry.get();
                entry.set_integer(number, expiry.after(old.expire_at()), old.access());
            },
            || OwnedEntry::integer(key.bytes, number, expiry.after(None), access),
        );
    }

    /// Makes the value a string of `bytes` bytes, filled up with zeros, and gives it for writing. An integer becomes
    /// the string it stands for, a key that is not there an empty string that does not expire. Repeated growth costs
    /// amortised constant time per byte. `access` is for a new key only.
    pub fn resize_string(&mut self, key: &Key<'_>, bytes: usize, access: u32) -> &mut [u8] {
        let place = self.upsert(
            key,
            |entry| entry.resize_string(bytes),
            || {
                let mut entry = OwnedEntry::plain_string(key.bytes, b"", None, access);
                entry.resize_string(bytes);
                entry
            },
        );
        let (section, _) = self.section_mut(key.slot);
        section.block.table_mut(key.slot).expect("it was just put there").string_mut(place)
    }

    #[inline]
    fn upsert(
        &mut self,
        key: &Key<'_>,
        update: impl FnOnce(&mut OwnedEntry),
        create: impl FnOnce() -> OwnedEntry,
    ) -> TablePlace {
        let (section, beside) = self.section_mut(key.slot);
        match section.place_of(key) {
            Some(place) => {
                section.update(beside, key.slot, place, |entry, _| update(entry));
                place
            }
            None => {
                let place = section.insert_new(beside, key, create());
                self.sections.tell(key.slot);
                place
            }
        }
    }

    /// Lets `f` change the entry of a key, its key excepted; `None`: there is none. A snapshot under way first gets its
    /// present state.
    #[inline]
    pub fn edit<R>(
        &mut self,
        key: &Key<'_>,
        f: impl FnOnce(&mut OwnedEntry, &Hasher) -> R,
    ) -> Option<R> {
        let (section, beside) = self.used_section_mut(key.slot)?;
        let place = section.place_of(key)?;
        Some(section.update(beside, key.slot, place, f))
    }

    /// Replaces or removes the expiry. Returns whether the key is there.
    pub fn set_expiry(&mut self, key: &Key<'_>, expire_at: Option<i64>) -> bool {
        self.edit(key, |entry, _| entry.set_expiry(expire_at)).is_some()
    }

    /// Puts in an entry, in place of the key's old one if there is one, which is returned.
    ///
    /// # Panics
    /// If the entry has another key.
    pub fn insert(&mut self, key: &Key<'_>, entry: OwnedEntry) -> Option<OwnedEntry> {
        assert_eq!(
            entry.get().key(),
            key.bytes,
            "an entry is inserted under another key than its own"
        );
        let (section, beside) = self.section_mut(key.slot);
        let old = section.insert(beside, key, entry);
        self.sections.tell(key.slot);
        old
    }

    /// Takes an entry out.
    pub fn remove(&mut self, key: &Key<'_>) -> Option<OwnedEntry> {
        let (section, beside) = self.used_section_mut(key.slot)?;
        let removed = section.remove(beside, key);
        self.sections.tell(key.slot);
        removed
    }

    // --- The blocks that the core looks after -------------------------------------------------------------------
    //
    // More precisely, those of them that it has claimed. These are all of them where a task has claimed all blocks and lends each
    // core its own.

    /// Stays in step with the captures of `other`, which is to [`Self::absorb`] it.
    pub fn begin_in_phase_of(&mut self, other: &Database) {
        assert!(self.is_empty() && !self.is_captured(), "entries have a phase already");
        self.sections.phase = other.sections.phase;
        for block in self.sections.own_used() {
            self.sections.get_or_create(block).0.phase = other.sections.phase;
        }
    }

    /// Takes all entries of another database, which was told to stay in step with this one, over those that have the same
    /// keys. The cost per stripe is bounded if this one has no keys in their slots.
    ///
    /// # Panics
    /// If `other` is being captured.
    pub fn absorb(&mut self, mut other: Database) {
        let own = self.sections.own;
        for block in other.sections.used().iter().filter(|block| own.has(*block)) {
            if other.block_len(block, false) == 0 {
                continue;
            }
            let (theirs, their_sums) = other.sections.get_or_create(block);
            let (section, sums) = self.sections.get_or_create(block);
            let beside = Beside { hasher: &self.hasher, sums };
            section.absorb(beside, std::mem::take(theirs), their_sums);
            their_sums.become_those_of(&Sums::default());
            self.sections.tell_of_block(block);
        }
    }

    /// Puts all of another database in the place of what there is.
    pub fn replace(&mut self, mut other: Database) {
        assert!(!self.is_captured() && !other.is_captured(), "what is captured would be missed");
        self.exchange(&mut other);
    }

    /// Exchanges the contents of two databases, with the captures under way.
    pub fn exchange(&mut self, other: &mut Database) {
        std::mem::swap(&mut self.captured, &mut other.captured);
        let (own, used) = (self.sections.own, self.sections.used().union(other.sections.used()));
        for block in used.iter().filter(|block| own.has(*block)) {
            let (section, sums) = self.sections.get_or_create(block);
            let (theirs, their_sums) = other.sections.get_or_create(block);
            std::mem::swap(section, theirs);
            sums.exchange(their_sums);
            self.sections.tell_of_block(block);
            other.sections.tell_of_block(block);
        }
        std::mem::swap(&mut self.sections.phase, &mut other.sections.phase);
    }

    /// Empties the database at once; what was in it can be freed later. Returns how many entries that were.
    pub fn clear(&mut self) -> (usize, Detached) {
        let (mut all, mut detached) = (0, Detached::default());
        for number in self.sections.own_used() {
            let (section, sums) = self.sections.get_or_create(number);
            let len = sums.len.get();
            if len == 0 {
                continue;
            }
            all += len;
            let block = std::mem::take(&mut section.block);
            match &mut section.capture {
                Some(capture) => capture.keep(block),
                None => detached.add(block, len, sums.memory_bytes()),
            }
            sums.become_those_of(&Sums::default());
            self.sections.tell_of_block(number);
        }
        (all, detached)
    }

    /// A hash with a field that expires before `now`.
    pub fn field_due(&self, now: i64) -> Option<&[u8]> {
        self.own_due(|sums| sums.field_expiries.get(), |keys| keys.field_expiries.due(now))
    }

    /// A key whose time came before `now`, of those that a replica keeps the time of.
    pub fn own_expiry_due(&self, now: i64) -> Option<&[u8]> {
        self.own_due(|sums| sums.own_expiries.get(), |keys| keys.own_expiries.due(now))
    }

    fn own_due<'a>(
        &'a self,
        count: impl Fn(&Sums) -> usize,
        due: impl Fn(&'a DueKeys) -> Option<&'a [u8]>,
    ) -> Option<&'a [u8]> {
        let sections = &self.sections;
        let may_have = |block: &usize| {
            sections.sums(*block).is_some_and(|sums| count(sums) > 0) && sections.try_take(*block)
        };
        let mut blocks = sections.own_used().filter(may_have);
        blocks.find_map(|block| due(sections.get(block)?.block.due_keys.as_deref()?))
    }

    /// A random entry, all with the same probability. `random` is uniform over all numbers.
    pub fn random(&self, random: u64) -> Option<EntryRef<'_>> {
        let mut found = None;
        self.sample(random, 1, false, |entry| found = Some(entry));
        found
    }

    /// Visits up to `limit` consecutive entries (of those that expire, if so wanted), from a
    /// uniformly random one on. Skips stripes that other workers have locked. Returns how many.
    pub fn sample<'a>(
        &'a self,
        random: u64,
        limit: usize,
        expiring_only: bool,
        mut f: impl FnMut(EntryRef<'a>),
    ) -> usize {
        let is_own = |(block, _): &(usize, usize)| self.sections.own.has(*block);
        let blocks: Vec<_> = self.block_lens(expiring_only).filter(is_own).collect();
        let lens = || blocks.iter().map(|(_, len)| *len);
        if blocks.is_empty() {
            return 0;
        }
        let mut index = below(random, lens().sum());
        let (before, behind) = blocks.split_at(part_with(&mut index, lens()));
        let mut visited = 0;
        for &(block, _) in behind.iter().chain(before) {
            if visited < limit && self.sections.try_take(block) {
                let left = limit - visited;
                let start = |_| std::mem::take(&mut index);
                visited += self.sample_from(block, start, random, left, expiring_only, &mut f);
            }
        }
        visited
    }

    /// The same within one locked stripe, whichever worker owns it. For eviction.
    pub fn sample_block<'a>(
        &'a self,
        block: usize,
        random: u64,
        limit: usize,
        expiring_only: bool,
        mut f: impl FnMut(EntryRef<'a>),
    ) -> usize {
        self.sample_from(block, |len| below(random, len), random, limit, expiring_only, &mut f)
    }

    /// `start` chooses an index, given the number of eligible entries.
    fn sample_from<'a>(
        &'a self,
        block: usize,
        start: impl FnOnce(usize) -> usize,
        random: u64,
        limit: usize,
        expiring_only: bool,
        f: &mut impl FnMut(EntryRef<'a>),
    ) -> usize {
        let len = self.block_len(block, expiring_only);
        let Some(block) = self.sections.filled(block).filter(|_| len > 0) else { return 0 };
        // Further draws must not depend on the leading bits, which chose the index.
        let mut state = random.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        // The stripe may have shrunk between the choice of the index and the lock.
        let (index, count) = (start(len).min(len - 1), limit.min(len));
        block.sample(index, count, expiring_only, &mut state, f);
        count
    }

    /// Visits all entries.
    pub fn for_each<'a>(&'a self, mut f: impl FnMut(EntryRef<'a>)) {
        for block in self.sections.own_filled() {
            block.tables.iter().for_each(|table| table.for_each(&mut f));
        }
    }

    /// On a replica, after a change of `key`: whether the replica itself has to delete the key when it expires.
    pub fn note_own_expiry(&mut self, key: &Key<'_>, is_own: bool) {
        if let Some((section, beside)) = self.used_section_mut(key.slot) {
            section.note_own_expiry(beside.sums, key, is_own);
        }
    }

    /// The node has become a primary, which deletes all expired keys.
    pub fn forget_own_expiries(&mut self) {
        for block in self.sections.own_used() {
            let (section, sums) = self.sections.get_or_create(block);
            if let Some(due_keys) = &mut section.block.due_keys {
                due_keys.own_expiries = Default::default();
                sums.own_expiries.set(0);
            }
        }
    }

    // --- Fetching ahead ---------------------------------------------------------------------------------------

    /// To be held from before the first key's first stage to behind the last one's last.
    #[inline]
    pub fn look(&self) -> Look {
        if self.sections.is_shared { Look::begin() } else { Look::alone() }
    }

    /// First of three stages that fetch, for a batch of keys, what [`Self::get`] will look at: all keys go through
    /// one stage before the next, so that each finds in the cache what the one before asked for. No block is claimed for it.
    #[inline]
    pub fn prefetch_table(&self, key: &Key<'_>) {
        self.sections.prefetch_table(key.slot);
    }

    /// Second stage.
    #[inline]
    pub fn prefetch_bucket(&self, key: &Key<'_>) {
        let (buckets, position) = self.sections.whereabouts(key);
        buckets.prefetch(position);
    }

    /// Third stage: `bytes` of the entry. For `_look` see [`Self::look`].
    #[inline]
    pub fn prefetch_entry(&self, key: &Key<'_>, bytes: usize, _look: &Look) {
        let (buckets, position) = self.sections.whereabouts(key);
        // SAFETY: there is a look, which began before it was read where they are.
        unsafe { prefetch_entry(buckets, position, bytes) };
    }

    /// How much of an entry is worth fetching: up to the last byte of an average one, at most four lines. As of the last call of
    /// [`Self::measure`].
    #[inline]
    pub fn prefetch_bytes(&self) -> usize {
        self.prefetch_bytes
    }

    /// To be called now and then: keeps prefetching effective, by the average size of entries.
    pub fn measure(&mut self) {
        self.sections.refresh();
        let add =
            |(bytes, len), sums: &Sums| (bytes + sums.entry_bytes.get(), len + sums.len.get());
        let (bytes, len): (usize, usize) = self.sections.own_sums().fold((0, 0), add);
        if let Some(average) = bytes.checked_div(len) {
            self.prefetch_bytes = average.clamp(1, 256) - 1;
        }
    }

    #[cfg(test)]
    pub(crate) fn check_invariants(&self) {
        for block in self.sections.own_used() {
            let (section, sums) = self.sections.get(block).zip(self.sections.sums(block)).unwrap();
            section.check_invariants(Beside { hasher: &self.hasher, sums });
        }
    }
}
