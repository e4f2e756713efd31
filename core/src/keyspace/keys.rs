//! The key space as commands see it. Adds expiry, access times, statistics, WATCH, client-side
//! cache invalidation, keyspace events and propagation to the raw databases.
//!
//! A command looks keys up with [`Keys::read`] or [`Keys::write`] and modifies them. It then calls
//! [`Keys::changed`] once per key, and propagates the write with [`Keys::propagate_verbatim`] or
//! [`Keys::propagate`].

use ringfort_collections::Growth;
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_store::{
    Collection, Database, EntryLocation, EntryRef, Expiry, Hasher, Key, LargeValue, OldAccess,
    OwnedEntry, Packing, PreviousKeyState, StringValue, Type, Value,
};

use crate::clients::watch::Presence;
use crate::keyspace::notify::{EventClasses, KeyEvent};
use crate::keyspace::view::Keyspace;
use crate::maintenance::eviction;
use crate::propagation::dialect::Dialect;
use crate::propagation::doubts::Doubts;
use crate::propagation::recreate;
use crate::tracking::TrackerId;

/// The properties of the calling client that affect key access.
#[derive(Clone, Copy, Debug, Default)]
pub struct Caller {
    /// CLIENT NO-TOUCH: commands do not update access times.
    pub no_touch: bool,
    /// The commands come from the primary's link or from the AOF. They see expired keys until one
    /// of them deletes the key, and they are exempt from limits that the primary has already
    /// checked.
    pub is_primary: bool,
    /// CLIENT IMPORT-SOURCE: the client is a tool that copies another server's writes. Like the
    /// primary's link, it sees expired keys.
    pub is_import_source: bool,
    /// Whether the client has sent READONLY, so that a cluster replica serves its reads of the
    /// slots that it replicates.
    pub reads_replicas: bool,
    /// Whether the client has just sent ASKING, so that a cluster node serves its command on a slot
    /// that is being imported.
    pub asking: bool,
    /// Whether the command is called by a script, so that its reply goes to the script and not to a
    /// client.
    pub is_script: bool,
    /// The client has subscriptions, so the `pubsub` output limit applies to its replies.
    pub is_subscriber: bool,
    /// The client is connected with TLS, so cluster redirections name TLS ports.
    pub is_tls: bool,
    /// The client is connected over IPv6, so cluster redirections name announced IPv6 addresses.
    pub is_ipv6: bool,
    /// The client's ID in the client-side caching tables, or `None` if CLIENT TRACKING is off.
    pub tracker: Option<TrackerId>,
    /// Whether the keys that this command reads are recorded for client-side caching (CLIENT
    /// TRACKING), so that later writes invalidate them.
    pub caches: bool,
}

impl Caller {
    /// Whether expired keys and hash fields are still visible to this caller. They are to the
    /// primary's link, the AOF loader and an import source.
    #[inline]
    pub fn sees_expired(self) -> bool {
        self.is_primary || self.is_import_source
    }
}

/// The outcome of modifying a collection with [`Keys::edit`]: the callback's result, and whether
/// the key was removed because the collection became empty.
#[derive(Clone, Copy, Debug)]
pub struct EditOutcome<R> {
    pub result: R,
    /// The edit left the collection empty, so the key was removed.
    pub removed: bool,
}

/// The type name of a value that a command replaces. `None` if there is none, or no event needs it.
#[derive(Clone, Copy, Debug)]
pub struct Replaced(Option<&'static str>);

/// The initial representation of a newly created collection.
#[derive(Clone, Copy, Debug)]
pub enum NewCollection {
    Packed(Packing),
    Stream,
}

/// The handle through which a command reads and writes keys: the worker's key space, the selected
/// database, the current time and the calling client's properties.
pub struct Keys<'a> {
    pub keyspace: &'a mut Keyspace,
    pub database: usize,
    /// The command's current time, in milliseconds since the Unix epoch. Constant during a command
    /// or transaction.
    pub now: i64,
    pub caller: Caller,
    /// The command's first key with its slot and hash, if they were already computed to prefetch
    /// its batch of commands.
    pub first: Option<Key<'a>>,
}

impl<'a> Keys<'a> {
    /// Creates the handle for work that no client's command does, such as expiry and eviction.
    #[inline]
    pub(crate) fn internal(keyspace: &'a mut Keyspace, database: usize, now: i64) -> Keys<'a> {
        Keys { keyspace, database, now, caller: Caller::default(), first: None }
    }

    /// Computes the slot and hash of a key name, reusing those of the command's first key if
    /// possible.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        if let Some(first) = &self.first
            && std::ptr::eq(first.bytes, bytes)
        {
            return Key { bytes, slot: first.slot, hash: first.hash };
        }
        self.keyspace.hasher.key(bytes)
    }

    /// Returns a handle for the same command's access to keys, with `database` selected instead.
    pub fn in_database(&mut self, database: usize) -> Keys<'_> {
        Keys { keyspace: self.keyspace, database, now: self.now, caller: self.caller, first: None }
    }

    /// Looks up a key for reading, counts a hit or a miss, and updates the access time. An expired
    /// key is hidden, and on a primary also deleted.
    pub fn read(&mut self, key: &Key) -> Option<EntryRef<'_>> {
        let keyspace = &*self.keyspace;
        if keyspace.databases[self.database].may_find_expired(key)
            || keyspace.settings.notify.contains(EventClasses::KEY_MISS)
        {
            return self.read_with_effects(key);
        }
        let Keyspace { databases, settings, random, counted_uses, stats, .. } = &mut *self.keyspace;
        let Some((_, entry)) = databases[self.database].find_inline(key) else {
            stats.keyspace_misses += 1;
            return None;
        };
        stats.keyspace_hits += 1;
        if !self.caller.no_touch {
            let is_first_use = || counted_uses.insert(key);
            let access = entry.access();
            entry.set_access(eviction::renewed(access, settings, random, self.now, is_first_use));
        }
        Some(entry)
    }

    /// The general case of [`Keys::read`], which may delete the key or emit an event. It cannot
    /// keep the entry borrowed meanwhile, so it goes through its location.
    #[inline(never)]
    fn read_with_effects(&mut self, key: &Key) -> Option<EntryRef<'_>> {
        let Some(found) = self.find_to_read(key) else {
            self.keyspace.stats.keyspace_misses += 1;
            self.notify(key, EventClasses::KEY_MISS, "keymiss");
            return None;
        };
        self.keyspace.stats.keyspace_hits += 1;
        Some(self.use_entry(key, found))
    }

    /// Returns the key's entry at the location `found`, after updating its access clock (LRU time
    /// or LFU counter).
    #[inline(always)]
    fn use_entry(&mut self, key: &Key, found: EntryLocation) -> EntryRef<'_> {
        let Keyspace { databases, settings, random, counted_uses, .. } = &mut *self.keyspace;
        let entry = databases[self.database].entry(found);
        if !self.caller.no_touch {
            let is_first_use = || counted_uses.insert(key);
            let access = entry.access();
            entry.set_access(eviction::renewed(access, settings, random, self.now, is_first_use));
        }
        entry
    }

    /// Looks up a key and counts a hit or a miss, like [`Keys::read`], but does not update the
    /// access time (EXISTS, TTL, TYPE).
    #[inline]
    pub fn inspect(&mut self, key: &Key) -> Option<EntryRef<'_>> {
        let found = self.find_to_read(key);
        if found.is_none() {
            self.notify(key, EventClasses::KEY_MISS, "keymiss");
        }
        self.count_inspected(found)
    }

    /// Looks up a key and counts a hit or a miss without updating the access time, like
    /// [`Keys::inspect`], but a miss emits no `keymiss` event (OBJECT).
    #[inline]
    pub fn inspect_quietly(&mut self, key: &Key) -> Option<EntryRef<'_>> {
        let found = self.find_to_read(key);
        self.count_inspected(found)
    }

    #[inline]
    fn count_inspected(&mut self, found: Option<EntryLocation>) -> Option<EntryRef<'_>> {
        let stats = &mut self.keyspace.stats;
        match found {
            Some(_) => stats.keyspace_hits += 1,
            None => stats.keyspace_misses += 1,
        }
        Some(self.keyspace.databases[self.database].entry(found?))
    }

    /// Looks up a key without counting a hit or miss or updating its access time, as for SCAN.
    /// An expired key is hidden, and on a primary also deleted.
    #[inline]
    pub fn peek(&mut self, key: &Key) -> Option<EntryRef<'_>> {
        let found = self.find_to_read(key)?;
        Some(self.keyspace.databases[self.database].entry(found))
    }

    /// Looks up a key that is about to be modified. Updates the access time, but counts no hit or
    /// miss. An expired key is deleted and reported as missing, unless the caller sees expired
    /// keys.
    #[inline]
    pub fn write(&mut self, key: &Key) -> Option<EntryRef<'_>> {
        let found = self.find(key, false)?;
        Some(self.use_entry(key, found))
    }

    /// Counts an access to `key`, and returns the access clock (LRU time or LFU counter) for a
    /// value that overwrites it: the existing entry's updated clock, or the initial one if the key
    /// is missing.
    pub fn access_of_replacement(&mut self, key: &Key) -> u32 {
        let first = eviction::first_access(&self.keyspace.settings, self.now);
        self.write(key).map_or(first, |entry| entry.access())
    }

    /// Returns the location of a key's entry for reading, or `None` if the key is missing or
    /// expired. An expired key is deleted, unless the settings say to keep it.
    #[inline]
    fn find_to_read(&mut self, key: &Key) -> Option<EntryLocation> {
        self.find(key, self.keyspace.settings.keeps_expired())
    }

    /// Finds the entry of a key, if it is visible to the caller. An expired key is deleted, or only
    /// hidden if `keeps` is set.
    #[inline]
    fn find(&mut self, key: &Key, keeps: bool) -> Option<EntryLocation> {
        let (found, entry) = self.keyspace.databases[self.database].find(key)?;
        if entry.expire_at().is_some_and(|at| self.now > at) {
            return self.find_expired(key, found, keeps);
        }
        Some(found)
    }

    /// Handles a lookup that found an expired key at `found`. Returns that location only to a
    /// caller that sees expired keys, such as the primary's link. For other callers, deletes the
    /// key unless `keeps` is set. Writes delete it even on a writable replica, so that a client's
    /// write does not inherit the old value or TTL.
    #[cold]
    fn find_expired(
        &mut self,
        key: &Key,
        found: EntryLocation,
        keeps: bool,
    ) -> Option<EntryLocation> {
        if keeps || self.caller.sees_expired() {
            return self.caller.sees_expired().then_some(found);
        }
        self.expire(key);
        None
    }

    /// Looks up a string for reading, like [`Keys::read`]. Fails with WRONGTYPE if the key holds
    /// another type.
    #[inline]
    pub fn read_string(&mut self, key: &Key) -> Result<Option<StringValue<'_>>, Error> {
        string_of(self.read(key))
    }

    /// Looks up a string that is about to be modified, like [`Keys::write`]. Fails with WRONGTYPE
    /// if the key holds another type.
    #[inline]
    pub fn write_string(&mut self, key: &Key) -> Result<Option<StringValue<'_>>, Error> {
        string_of(self.write(key))
    }

    /// Looks up a collection for reading, like [`Keys::read`]. Fails with WRONGTYPE if the key
    /// holds another type.
    #[inline]
    pub fn read_collection(
        &mut self,
        key: &Key,
        value_type: Type,
    ) -> Result<Option<Value<'_>>, Error> {
        collection_of(self.read(key), value_type)
    }

    /// [`Keys::write`] for a collection, to inspect it before modifying it. Fails with WRONGTYPE if
    /// the key holds another type.
    #[inline]
    pub fn write_collection(
        &mut self,
        key: &Key,
        value_type: Type,
    ) -> Result<Option<Value<'_>>, Error> {
        collection_of(self.write(key), value_type)
    }

    /// Calls `f` to modify the collection at `key`, and removes the key if that leaves it empty
    /// (except for a stream). Returns `None` if the key does not exist, and fails with WRONGTYPE if
    /// it holds another type. Sends no notifications: the caller must call [`Keys::changed`].
    #[inline]
    pub fn edit<R>(
        &mut self,
        key: &Key,
        value_type: Type,
        f: impl FnOnce(&mut OwnedEntry, &Hasher) -> R,
    ) -> Result<Option<EditOutcome<R>>, Error> {
        self.drop_if_expired(key);
        let (now, caller) = (self.now, self.caller);
        let Keyspace { databases, settings, random, counted_uses, .. } = &mut *self.keyspace;
        let edited = databases[self.database].edit(key, |entry, hasher| {
            let seen = entry.get();
            if is_hidden(&seen, now, caller) {
                return Ok(None);
            }
            if seen.value_type() != value_type {
                return Err(Error::WRONG_TYPE);
            }
            if !caller.no_touch {
                let is_first_use = || counted_uses.insert(key);
                let access = seen.access();
                seen.set_access(eviction::renewed(access, settings, random, now, is_first_use));
            }
            let result = f(entry, hasher);
            Ok(Some(EditOutcome { result, removed: entry.get().value().is_to_be_removed() }))
        });
        let edited = edited.unwrap_or(Ok(None))?;
        if edited.as_ref().is_some_and(|edited| edited.removed) {
            self.keyspace.databases[self.database].remove(key);
        }
        Ok(edited)
    }

    /// Like [`Keys::edit`], for an `f` that may fail before it changes anything.
    #[inline]
    pub fn try_edit<R>(
        &mut self,
        key: &Key,
        value_type: Type,
        f: impl FnOnce(&mut OwnedEntry, &Hasher) -> Result<R, Error>,
    ) -> Result<Option<EditOutcome<R>>, Error> {
        let Some(EditOutcome { result, removed }) = self.edit(key, value_type, f)? else {
            return Ok(None);
        };
        Ok(Some(EditOutcome { result: result?, removed }))
    }

    /// Calls `f` to modify the collection at `key`, ignoring its type and expiry, and without
    /// updating its access time. Returns `true` if that left the collection empty and the key was
    /// removed.
    pub fn edit_untouched(&mut self, key: &Key, f: impl FnOnce(&mut OwnedEntry, &Hasher)) -> bool {
        let database = &mut self.keyspace.databases[self.database];
        let removed = database.edit(key, |entry, hasher| {
            f(entry, hasher);
            entry.get().value().is_to_be_removed()
        });
        removed == Some(true) && database.remove(key).is_some()
    }

    /// Calls `f` to modify the collection at `key`, like [`Keys::edit`], but first creates an empty
    /// collection of kind `new` if the key does not exist. Also fails, before any change, if
    /// `growth` (what `f` may add) would exceed the collection's size limit.
    #[inline]
    pub fn edit_or_create<R>(
        &mut self,
        key: &Key,
        new: NewCollection,
        growth: Growth,
        f: impl FnOnce(&mut OwnedEntry, &Hasher) -> R,
    ) -> Result<EditOutcome<R>, Error> {
        let value_type = match new {
            NewCollection::Packed(packing) => packing.value_type(),
            NewCollection::Stream => Type::Stream,
        };
        // The collection usually exists, and then one lookup is enough.
        let mut f = Some(f);
        let limits = self.keyspace.settings.limits;
        let mut run = |entry: &mut OwnedEntry, hasher: &Hasher| {
            limits.check_room(entry.get().value().arena_bytes(), growth)?;
            Ok(f.take().expect("the closure runs only once")(entry, hasher))
        };
        if let Some(EditOutcome { result, removed }) = self.edit(key, value_type, &mut run)? {
            return result.map(|result| EditOutcome { result, removed });
        }
        limits.check_room(0, growth)?;
        let empty = match new {
            NewCollection::Packed(packing) => Collection::Packed(packing, packing.empty().to_vec()),
            NewCollection::Stream => Collection::Large(LargeValue::Stream(Box::default())),
        };
        self.create(key, empty);
        let created =
            self.edit(key, value_type, &mut run)?.expect("the collection was just created");
        created.result.map(|result| EditOutcome { result, removed: created.removed })
    }

    /// Stores a new collection at `key` without a TTL, and emits the `new` event. [`Keys::edit`]
    /// must just have returned `None` for the key.
    pub fn create(&mut self, key: &Key, collection: Collection) {
        let access = eviction::first_access(&self.keyspace.settings, self.now);
        let entry = OwnedEntry::collection(key.bytes, collection, None, access);
        self.keyspace.counted_uses.insert(key);
        // This may overwrite an expired entry that a replica hides instead of deleting.
        self.keyspace.databases[self.database].insert(key, entry);
        self.notify(key, EventClasses::NEW, "new");
    }

    /// Stores a string, replacing any existing value. Overwriting a key counts as an access to it.
    #[inline]
    pub fn set(&mut self, key: &Key, value: &[u8], expiry: Expiry) {
        let settings = &self.keyspace.settings;
        let previous = if settings.maxmemory_policy.is_lfu()
            || self.caller.no_touch
            || settings.notify.intersects(EventClasses::REPLACEMENTS)
        {
            self.set_keeping_history(key, value, expiry)
        } else {
            let Keys { keyspace, database, now, caller, .. } = self;
            let access = eviction::first_access(&keyspace.settings, *now);
            let is_expired = |at| *now > at && !caller.sees_expired();
            keyspace.databases[*database].set_string_with(
                key,
                value,
                expiry,
                |_| access,
                is_expired,
            )
        };
        match previous {
            PreviousKeyState::Live => {}
            PreviousKeyState::Absent => self.notify(key, EventClasses::NEW, "new"),
            PreviousKeyState::Expired => self.set_over_expired(key, value, expiry),
        }
    }

    /// Stores a string for [`Keys::set`], deriving the new access clock (LRU time or LFU counter)
    /// from the old entry's. Returns the state in which it found the key. Writes nothing if the key
    /// had expired. Also emits the events of a replacement.
    #[inline(never)]
    fn set_keeping_history(&mut self, key: &Key, value: &[u8], expiry: Expiry) -> PreviousKeyState {
        let (now, caller, replaced) = (self.now, self.caller, self.before_replacement(key));
        let Keyspace { databases, settings, random, counted_uses, .. } = &mut *self.keyspace;
        let access = |old: OldAccess| match old.get() {
            None => eviction::first_access(settings, now),
            Some(old) if caller.no_touch => old,
            Some(old) => eviction::renewed(old, settings, random, now, || counted_uses.insert(key)),
        };
        let is_expired = |at| now > at && !caller.sees_expired();
        let previous =
            databases[self.database].set_string_with(key, value, expiry, access, is_expired);
        self.notify_replaced(key, replaced);
        previous
    }

    #[cold]
    fn set_over_expired(&mut self, key: &Key, value: &[u8], expiry: Expiry) {
        self.expire(key);
        self.set_keeping_history(key, value, expiry);
        self.notify(key, EventClasses::NEW, "new");
    }

    /// Stores a string without a TTL like [`Keys::set`], but takes over a large buffer instead of
    /// copying it.
    pub fn set_vec(&mut self, key: &Key, mut value: Vec<u8>) {
        value.shrink_to_fit();
        let access = self.access_of_replacement(key);
        let replaced = self.before_replacement(key);
        self.notify_if_new(key);
        self.put(key, OwnedEntry::from_vec(key.bytes, value, None, access));
        self.notify_replaced(key, replaced);
    }

    /// Stores a string as bytes, even if it looks like an integer. An existing key keeps its access
    /// clock, because the caller has already counted the access with [`Keys::write`].
    pub fn set_text(&mut self, key: &Key, value: &[u8], expiry: Expiry) {
        self.drop_if_expired(key);
        let access = eviction::first_access(&self.keyspace.settings, self.now);
        self.notify_if_new(key);
        self.keyspace.databases[self.database].set_plain_string(key, value, expiry, access);
    }

    /// Stores an integer as the string at `key`, creating the key if needed. An existing key keeps
    /// its expiry and its access clock (LRU time or LFU counter). Call [`Keys::write`] first.
    #[inline]
    pub fn set_integer(&mut self, key: &Key, value: i64) {
        let access = eviction::first_access(&self.keyspace.settings, self.now);
        self.notify_if_new(key);
        self.keyspace.databases[self.database].set_integer(key, value, Expiry::Keep, access);
    }

    /// Returns the type of the value that a command is about to replace at `key`, for
    /// [`Keys::notify_replaced`].
    pub fn before_replacement(&self, key: &Key) -> Replaced {
        if !self.keyspace.settings.notify.intersects(EventClasses::REPLACEMENTS) {
            return Replaced(None);
        }
        Replaced(self.visible(key).map(|entry| entry.type_name()))
    }

    /// Emits `overwritten` and `type_changed` if they apply to the value now stored at `key`.
    pub fn notify_replaced(&mut self, key: &Key, replaced: Replaced) {
        let Replaced(Some(old)) = replaced else { return };
        self.notify(key, EventClasses::OVERWRITTEN, "overwritten");
        if self.keyspace.databases[self.database].get(key).is_some_and(|it| it.type_name() != old) {
            self.notify(key, EventClasses::TYPE_CHANGED, "type_changed");
        }
    }

    fn notify_if_new(&mut self, key: &Key) {
        if self.keyspace.settings.notify.contains(EventClasses::NEW)
            && self.keyspace.databases[self.database].get(key).is_none()
        {
            self.notify(key, EventClasses::NEW, "new");
        }
    }

    /// Resizes the string at `key` to `len` bytes and returns them for modification in place. Pads
    /// with zeros, creates a missing key, and keeps the expiry and the access clock. The key must
    /// not hold another type.
    pub fn string_mut(&mut self, key: &Key, len: usize) -> &mut [u8] {
        let access = eviction::first_access(&self.keyspace.settings, self.now);
        if self.visible(key).is_none() {
            self.notify(key, EventClasses::NEW, "new");
        }
        self.keyspace.databases[self.database].resize_string(key, len, access)
    }

    /// Returns the dialect in which this caller's commands are evaluated.
    #[inline]
    pub fn dialect(&self) -> Dialect {
        if self.caller.is_primary { self.keyspace.settings.dialect } else { Dialect::default() }
    }

    /// Returns how the server that first ran this caller's commands may differ from the dialect.
    #[inline]
    pub fn doubts(&self) -> Doubts {
        if self.caller.is_primary { self.keyspace.settings.doubts } else { Doubts::empty() }
    }

    /// Returns the maximum length, in bytes, of a string that this caller may create.
    pub fn string_bytes_max(&self) -> usize {
        if self.caller.is_primary { usize::MAX } else { self.keyspace.settings.string_bytes_max }
    }

    /// Sets the key's expiry time, in Unix milliseconds, or clears it for `None`. Returns `false`
    /// if the key does not exist.
    pub fn set_expiry(&mut self, key: &Key, expire_at: Option<i64>) -> bool {
        self.keyspace.databases[self.database].set_expiry(key, expire_at)
    }

    /// Removes a key. Returns `false` if it did not exist or had expired.
    pub fn remove(&mut self, key: &Key) -> bool {
        self.take(key).is_some()
    }

    /// Removes a key and returns its entry, or `None` if it did not exist or had expired.
    pub fn take(&mut self, key: &Key) -> Option<OwnedEntry> {
        self.drop_if_expired(key);
        self.visible(key)?;
        self.keyspace.databases[self.database].remove(key)
    }

    /// Stores an entry at `key`, replacing any existing one. Emits no event and counts no change.
    pub fn put(&mut self, key: &Key, entry: OwnedEntry) {
        self.keyspace.databases[self.database].insert(key, entry);
    }

    /// Records that `key` was modified: counts the change, invalidates any WATCH and client caches,
    /// and emits the keyspace event.
    #[inline]
    pub fn changed(&mut self, key: &Key, class: EventClasses, event: &'static str) {
        self.changed_many(key, class, event, 1);
    }

    /// Records that `key` was modified, like [`Keys::changed`]: invalidates any WATCH and client
    /// caches, and emits the keyspace event once. Adds `changes` instead of 1 to the dirty counter.
    #[inline]
    pub fn changed_many(
        &mut self,
        key: &Key,
        class: EventClasses,
        event: &'static str,
        changes: u64,
    ) {
        self.keyspace.stats.dirty += changes;
        if self.keyspace.settings.is_replica {
            self.note_own_expiry(key);
        }
        self.note_modified(key);
        self.touch(key);
        self.notify(key, class, event);
    }

    /// Under an LRM policy, sets the access clock of a key that has been modified.
    #[inline]
    pub fn note_modified(&mut self, key: &Key) {
        if self.keyspace.settings.maxmemory_policy.is_lrm() {
            self.reset_access(key);
        }
    }

    #[cold]
    fn reset_access(&mut self, key: &Key) {
        if let Some(entry) = self.keyspace.databases[self.database].get(key) {
            entry.set_access(eviction::first_access(&self.keyspace.settings, self.now));
        }
    }

    /// Records whether this replica must expire `key` itself. That is the case if a client of a
    /// writable replica wrote the key: the primary does not know it, and will never send a DEL.
    #[cold]
    fn note_own_expiry(&mut self, key: &Key) {
        self.keyspace.databases[self.database].note_own_expiry(key, !self.caller.is_primary);
    }

    /// Invalidates client caches and any WATCH of `key`, and schedules its blocked clients to be
    /// served after the command.
    #[inline]
    pub fn touch(&mut self, key: &Key) {
        self.invalidate(key);
        if self.keyspace.followers.are_there() {
            self.notify_followers(key);
        }
    }

    /// Invalidates client caches and any WATCH of a key that expired or lost an expired field, like
    /// [`Keys::touch`]. The calling client did not cause the change, so it gets an invalidation
    /// even with NOLOOP.
    pub fn touch_expired(&mut self, key: &Key) {
        Keys { caller: Caller::default(), ..self.in_database(self.database) }.touch(key);
    }

    /// Sends an invalidation to the tracking clients that may have cached `key`.
    #[inline]
    pub fn invalidate(&mut self, key: &Key) {
        if self.keyspace.tracking.is_on() {
            self.keyspace.lock_set().exclude_point_reads();
            self.keyspace.tracking.invalidate(self.database, key, self.caller.tracker);
        }
    }

    #[cold]
    fn notify_followers(&mut self, key: &Key) {
        let presence = self.presence(key);
        if self.keyspace.followers.touch(self.database, key, presence) {
            self.keyspace.note_touched(self.database, key.bytes);
        }
    }

    /// Emits `del` if a collection lost its last element and was therefore `removed`.
    #[inline]
    pub fn notify_if_emptied(&mut self, key: &Key, removed: bool) {
        if removed {
            self.notify(key, EventClasses::GENERIC, "del");
        }
    }

    /// Emits a keyspace event if its class is enabled.
    #[inline]
    pub fn notify(&mut self, key: &Key, class: EventClasses, event: &'static str) {
        if self.keyspace.settings.notify.intersects(class) {
            self.keyspace.events.list.push(KeyEvent {
                database: self.database,
                name: event,
                key: key.bytes.into(),
                subkeys: Box::default(),
            });
        }
    }

    /// Whether the events of hashes name the changed fields.
    #[inline]
    pub fn reports_subkeys(&self) -> bool {
        let classes = self.keyspace.settings.notify;
        classes.intersects(EventClasses::SUBKEY_CHANNELS) && classes.contains(EventClasses::HASH)
    }

    /// Adds the changed fields `names` to the hash event that the caller has just emitted.
    #[inline]
    pub fn name_subkeys<'f>(&mut self, names: impl IntoIterator<Item = &'f [u8]>) {
        if self.reports_subkeys()
            && let Some(event) = self.keyspace.events.list.last_mut()
        {
            event.subkeys = names.into_iter().map(Box::from).collect();
        }
    }

    /// Propagates the command `args` to replicas and the AOF, exactly as the client sent it.
    #[inline]
    pub fn propagate_verbatim(&mut self, args: &Args) {
        self.keyspace.propagated.verbatim(self.database, args);
    }

    /// Propagates the command whose name and arguments are `parts` to replicas and the AOF.
    #[inline]
    pub fn propagate(&mut self, parts: &[&[u8]]) {
        self.keyspace.propagated.command(self.database, parts);
    }

    /// Propagates the command that consists of `front` followed by `rest`.
    pub fn propagate_list<'p>(&mut self, front: &[&'p [u8]], rest: impl Iterator<Item = &'p [u8]>) {
        if self.keyspace.propagated.enabled {
            self.propagate(&front.iter().copied().chain(rest).collect::<Vec<_>>());
        }
    }

    /// Propagates a command that older replicas do not know and can do without; see
    /// [`PropagatedCommands::optional`](crate::propagation::commands::PropagatedCommands::optional).
    pub fn propagate_optional(&mut self, parts: &[&[u8]]) {
        self.keyspace.propagated.optional(self.database, parts);
    }

    /// Propagates commands that recreate the current value of `key`, or a DEL if it is missing.
    /// Used instead of the client's command if that has options that older replicas do not know.
    pub fn propagate_value(&mut self, key: &Key) {
        let Keyspace { databases, propagated, .. } = &mut *self.keyspace;
        if !propagated.enabled {
            return;
        }
        let database = self.database;
        let entry = databases[database].get(key);
        if entry.is_none_or(|entry| entry.value_type() != Type::String) {
            propagated.command(database, &[b"DEL", key.bytes]);
        }
        if let Some(entry) = entry {
            let propagate = |words: &[&[u8]]| propagated.command(database, words);
            recreate::each_command(key.bytes, &entry.value(), entry.expire_at(), propagate);
        }
    }

    /// Propagates the removal of `key`: as UNLINK if `lazy` is set, otherwise as DEL.
    pub fn propagate_removal(&mut self, key: &Key, lazy: bool) {
        self.propagate(&removal(key, lazy));
    }

    /// Returns whether `key` is absent, expired or live.
    pub fn presence(&self, key: &Key) -> Presence {
        presence(&self.keyspace.databases[self.database], key, self.now)
    }

    /// Whether the key is still stored but has expired.
    pub fn is_expired(&self, key: &Key) -> bool {
        self.keyspace.databases[self.database]
            .get(key)
            .and_then(|entry| entry.expire_at())
            .is_some_and(|at| self.now > at)
    }

    /// Returns the entry that a read would find, but has no effect.
    #[inline]
    pub fn visible(&self, key: &Key) -> Option<EntryRef<'_>> {
        let found = self.keyspace.databases[self.database].get(key);
        found.filter(|entry| !is_hidden(entry, self.now, self.caller))
    }

    /// Whether the expiry time `at`, in Unix milliseconds, is not after the current time, so that
    /// setting it should delete the key immediately. Always `false` on a replica, in import mode
    /// and for replayed commands, because a later command may extend the TTL.
    pub fn is_past(&self, at: i64) -> bool {
        let settings = &self.keyspace.settings;
        at <= self.now && !settings.is_replica && !settings.import_mode && !self.caller.is_primary
    }

    /// Deletes the key if it has expired, with the usual event and propagation, unless the caller
    /// sees expired keys. Called before a write, whatever the key's type.
    #[inline]
    pub(super) fn drop_if_expired(&mut self, key: &Key) {
        if self.keyspace.databases[self.database].may_expire(key)
            && !self.caller.sees_expired()
            && self.is_expired(key)
        {
            self.expire(key);
        }
    }

    /// Deletes an expired key, propagates the deletion and emits the `expired` event.
    #[cold]
    pub fn expire(&mut self, key: &Key) {
        self.keyspace.databases[self.database].remove(key);
        self.expired(key);
    }

    /// Reports an expired key that has already been removed: counts it, invalidates it, emits the
    /// event and propagates the deletion.
    pub fn expired(&mut self, key: &Key) {
        self.keyspace.stats.expired_keys += 1;
        self.touch_expired(key);
        self.notify(key, EventClasses::EXPIRED, "expired");
        let lazy = self.keyspace.settings.lazyfree_lazy_expire;
        self.keyspace.propagated.expiry(self.database, &removal(key, lazy));
    }
}

fn removal<'k>(key: &Key<'k>, lazy: bool) -> [&'k [u8]; 2] {
    [if lazy { b"UNLINK" } else { b"DEL" }, key.bytes]
}

/// Whether the entry has expired for this caller. A key lives through the millisecond of its expiry
/// time. The primary's link and import sources see all entries.
#[inline]
fn is_hidden(entry: &EntryRef, now: i64, caller: Caller) -> bool {
    entry.expire_at().is_some_and(|at| now > at && !caller.sees_expired())
}

/// Returns whether `key` is absent, expired or live in `database` at time `now`.
pub fn presence(database: &Database, key: &Key, now: i64) -> Presence {
    match database.get(key) {
        None => Presence::Absent,
        Some(entry) if entry.expire_at().is_some_and(|at| now > at) => Presence::Expired,
        Some(_) => Presence::Live,
    }
}

#[inline]
fn string_of(entry: Option<EntryRef<'_>>) -> Result<Option<StringValue<'_>>, Error> {
    match entry {
        None => Ok(None),
        Some(entry) => entry.string().map(Some).ok_or(Error::WRONG_TYPE),
    }
}

#[inline]
fn collection_of(
    entry: Option<EntryRef<'_>>,
    value_type: Type,
) -> Result<Option<Value<'_>>, Error> {
    match entry {
        Some(entry) if entry.value_type() != value_type => Err(Error::WRONG_TYPE),
        entry => Ok(entry.map(|entry| entry.value())),
    }
}
