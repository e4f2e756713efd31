//! The key space as commands see it: the databases of a shard with expiry, access times, statistics, WATCH,
//! invalidations, keyspace events and effects.
//!
//! A command looks keys up with [`Keys::read`] or [`Keys::write`], changes them, then says so once per key with
//! [`Keys::changed`], and hands over its effect with [`Keys::effect_verbatim`] or [`Keys::effect`].

use crate::clients::watch::Presence;
use crate::collections::Growth;
use crate::error::Error;
use crate::keyspace::notify::{Classes, KeyEvent};
use crate::keyspace::shard::Shard;
use crate::maintenance::eviction;
use crate::propagation::recreate;
use crate::resp::args::Args;
use crate::store::{
    Collection, Database, EntryRef, Expiry, Found, Hasher, Key, LargeValue, OldAccess, OwnedEntry,
    Packing, Previous, StringValue, Type, Value,
};
use crate::tracking::TrackerId;

/// Whose command it is, as far as keys care.
#[derive(Clone, Copy, Debug, Default)]
pub struct Caller {
    /// CLIENT NO-TOUCH: commands leave access times alone.
    pub no_touch: bool,
    /// The link to the primary, or an append-only file: its commands see keys past their time until one of them
    /// removes these, and are not held to limits that the primary has checked.
    pub is_primary: bool,
    /// CLIENT IMPORT-SOURCE: a tool that copies another server's writes. It sees expired keys as a
    /// primary's link does.
    pub is_import_source: bool,
    /// READONLY: in a cluster, reads of slots that are copied here run here.
    pub reads_copies: bool,
    /// ASKING: in a cluster, commands on slots that are on their way here run here.
    pub asking: bool,
    /// A script gets the reply, and no client is owed it.
    pub is_script: bool,
    /// It has come with TLS: in a cluster it is sent to the ports for that.
    pub is_tls: bool,
    /// CLIENT TRACKING.
    pub tracker: Option<TrackerId>,
    /// The keys that this command reads go into the tracking table.
    pub caches: bool,
}

impl Caller {
    /// Whether keys and fields past their time still exist for this caller.
    #[inline]
    pub fn sees_expired(self) -> bool {
        self.is_primary || self.is_import_source
    }
}

/// What [`Keys::edit`] came to.
#[derive(Clone, Copy, Debug)]
pub struct Edited<R> {
    pub result: R,
    /// The collection was left empty, and is gone.
    pub removed: bool,
}

/// How a collection begins.
#[derive(Clone, Copy, Debug)]
pub enum New {
    Packed(Packing),
    Stream,
}

/// A shard, one of its databases, and the time a command runs at.
pub struct Keys<'a> {
    pub shard: &'a mut Shard,
    pub database: usize,
    /// Milliseconds since the Unix epoch; one value for a whole command or transaction.
    pub now: i64,
    pub caller: Caller,
    /// The command's first key, hashed when its batch was prefetched.
    pub first: Option<Key<'a>>,
}

impl<'a> Keys<'a> {
    /// `bytes` with slot and hash.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        if let Some(first) = &self.first
            && std::ptr::eq(first.bytes, bytes)
        {
            return Key { bytes, slot: first.slot, hash: first.hash };
        }
        self.shard.hasher.key(bytes)
    }

    /// The same shard seen from another database.
    pub fn in_database(&mut self, database: usize) -> Keys<'_> {
        Keys { shard: self.shard, database, now: self.now, caller: self.caller, first: None }
    }

    /// Looks a key up to read it: hides (and on a primary removes) an expired one, counts hit or miss,
    /// renews the access time.
    #[inline]
    pub fn read(&mut self, key: &Key) -> Option<EntryRef<'_>> {
        let Some(found) = self.find_to_read(key) else {
            self.shard.stats.keyspace_misses += 1;
            self.notify(key, Classes::KEY_MISS, "keymiss");
            return None;
        };
        self.shard.stats.keyspace_hits += 1;
        Some(self.use_entry(key, found))
    }

    /// The entry that was found, with its access clock renewed.
    #[inline(always)]
    fn use_entry(&mut self, key: &Key, found: Found) -> EntryRef<'_> {
        let Shard { databases, settings, random, counted_uses, .. } = &mut *self.shard;
        let entry = databases[self.database].entry(found);
        if !self.caller.no_touch {
            let is_first_use = || counted_uses.insert(key);
            let access = entry.access();
            entry.set_access(eviction::renewed(access, settings, random, self.now, is_first_use));
        }
        entry
    }

    /// Looks a key up as [`Keys::read`] does, but leaves its access time alone (EXISTS, TTL, TYPE).
    #[inline]
    pub fn inspect(&mut self, key: &Key) -> Option<EntryRef<'_>> {
        let found = self.find_to_read(key);
        if found.is_none() {
            self.notify(key, Classes::KEY_MISS, "keymiss");
        }
        self.count_inspected(found)
    }

    /// Looks a key up as [`Keys::inspect`] does, but a miss is no event (OBJECT).
    #[inline]
    pub fn inspect_quietly(&mut self, key: &Key) -> Option<EntryRef<'_>> {
        let found = self.find_to_read(key);
        self.count_inspected(found)
    }

    #[inline]
    fn count_inspected(&mut self, found: Option<Found>) -> Option<EntryRef<'_>> {
        let stats = &mut self.shard.stats;
        match found {
            Some(_) => stats.keyspace_hits += 1,
            None => stats.keyspace_misses += 1,
        }
        Some(self.shard.databases[self.database].entry(found?))
    }

    /// Looks a key up without counting it or renewing its access time (RANDOMKEY, SCAN).
    #[inline]
    pub fn peek(&mut self, key: &Key) -> Option<EntryRef<'_>> {
        let found = self.find_to_read(key)?;
        Some(self.shard.databases[self.database].entry(found))
    }

    /// Looks a key up to change it: as [`Keys::peek`], and renews the access time.
    #[inline]
    pub fn write(&mut self, key: &Key) -> Option<EntryRef<'_>> {
        let found = self.find(key, false)?;
        Some(self.use_entry(key, found))
    }

    /// The access clock for a value that replaces whatever `key` holds: that of the present entry
    /// after one more use, or that of a new key.
    pub fn access_of_replacement(&mut self, key: &Key) -> u32 {
        let first = eviction::first_access(&self.shard.settings, self.now);
        self.write(key).map_or(first, |entry| entry.access())
    }

    /// On a replica, and while writes are held back, a look at a key does not remove it.
    #[inline]
    fn find_to_read(&mut self, key: &Key) -> Option<Found> {
        self.find(key, self.shard.settings.keeps_expired())
    }

    /// Where the entry of a key is that the caller sees. One whose time has passed is removed, unless the caller `keeps` it.
    #[inline]
    fn find(&mut self, key: &Key, keeps: bool) -> Option<Found> {
        let (found, entry) = self.shard.databases[self.database].find(key)?;
        if entry.expire_at().is_some_and(|at| self.now > at) {
            return self.find_expired(key, found, keeps);
        }
        Some(found)
    }

    /// A client may change keys of a replica too, where that takes writes; what it finds is then no key, and no expiry to be
    /// kept.
    #[cold]
    fn find_expired(&mut self, key: &Key, found: Found, keeps: bool) -> Option<Found> {
        if keeps || self.caller.sees_expired() {
            return self.caller.sees_expired().then_some(found);
        }
        self.expire(key);
        None
    }

    /// [`Keys::read`] of a string. Error: the key holds another type.
    #[inline]
    pub fn read_string(&mut self, key: &Key) -> Result<Option<StringValue<'_>>, Error> {
        string_of(self.read(key))
    }

    /// [`Keys::write`] of a string. Error: the key holds another type.
    #[inline]
    pub fn write_string(&mut self, key: &Key) -> Result<Option<StringValue<'_>>, Error> {
        string_of(self.write(key))
    }

    /// [`Keys::read`] of a collection. Error: the key holds another type.
    #[inline]
    pub fn read_collection(
        &mut self,
        key: &Key,
        value_type: Type,
    ) -> Result<Option<Value<'_>>, Error> {
        collection_of(self.read(key), value_type)
    }

    /// [`Keys::write`] of a collection, to look at it before it is changed. Error: the key holds another type.
    #[inline]
    pub fn write_collection(
        &mut self,
        key: &Key,
        value_type: Type,
    ) -> Result<Option<Value<'_>>, Error> {
        collection_of(self.write(key), value_type)
    }

    /// Lets `f` change the collection at `key`, `None` where there is none, and removes one that is empty then (but a
    /// stream). Nothing is said to anybody: see [`Keys::changed`]. Error: the key holds another type.
    #[inline]
    pub fn edit<R>(
        &mut self,
        key: &Key,
        value_type: Type,
        f: impl FnOnce(&mut OwnedEntry, &Hasher) -> R,
    ) -> Result<Option<Edited<R>>, Error> {
        self.drop_if_expired(key);
        let (now, caller) = (self.now, self.caller);
        let Shard { databases, settings, random, counted_uses, .. } = &mut *self.shard;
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
            Ok(Some(Edited { result, removed: entry.get().value().is_to_be_removed() }))
        });
        let edited = edited.unwrap_or(Ok(None))?;
        if edited.as_ref().is_some_and(|edited| edited.removed) {
            self.shard.databases[self.database].remove(key);
        }
        Ok(edited)
    }

    /// Lets `f` change the collection at `key`, whatever its type and time, without renewing its access time; removes
    /// one that is empty then, and says whether it did.
    pub fn edit_untouched(&mut self, key: &Key, f: impl FnOnce(&mut OwnedEntry, &Hasher)) -> bool {
        let database = &mut self.shard.databases[self.database];
        let removed = database.edit(key, |entry, hasher| {
            f(entry, hasher);
            entry.get().value().is_to_be_removed()
        });
        removed == Some(true) && database.remove(key).is_some()
    }

    /// As [`Keys::edit`], but an absent collection is created first: empty, and packed, or a stream. Error: also a
    /// collection that cannot take `growth`.
    #[inline]
    pub fn edit_or_create<R>(
        &mut self,
        key: &Key,
        new: New,
        growth: Growth,
        f: impl FnOnce(&mut OwnedEntry, &Hasher) -> R,
    ) -> Result<Edited<R>, Error> {
        let value_type = match new {
            New::Packed(packing) => packing.value_type(),
            New::Stream => Type::Stream,
        };
        // One look-up where the collection is there, as it mostly is.
        let mut f = Some(f);
        let limits = self.shard.settings.limits;
        let mut run = |entry: &mut OwnedEntry, hasher: &Hasher| {
            limits.check_room(entry.get().value().arena_bytes(), growth)?;
            Ok(f.take().expect("it runs once")(entry, hasher))
        };
        if let Some(Edited { result, removed }) = self.edit(key, value_type, &mut run)? {
            return result.map(|result| Edited { result, removed });
        }
        limits.check_room(0, growth)?;
        self.create(
            key,
            match new {
                New::Packed(packing) => Collection::Packed(packing, packing.empty().to_vec()),
                New::Stream => Collection::Large(LargeValue::Stream(Box::default())),
            },
        );
        let created = self.edit(key, value_type, &mut run)?.expect("it is there by now");
        created.result.map(|result| Edited { result, removed: created.removed })
    }

    /// Puts a new collection where there is none, as [`Keys::edit`] has just found.
    pub fn create(&mut self, key: &Key, collection: Collection) {
        let access = eviction::first_access(&self.shard.settings, self.now);
        let entry = OwnedEntry::collection(key.bytes, collection, None, access);
        self.shard.counted_uses.insert(key);
        // Over one that is hidden, because a replica does not remove it, if there is one.
        self.shard.databases[self.database].insert(key, entry);
        self.notify(key, Classes::NEW, "new");
    }

    /// Writes a string over whatever the key holds, which counts as a use of an existing key.
    #[inline]
    pub fn set(&mut self, key: &Key, value: &[u8], expiry: Expiry) {
        let previous = if self.shard.settings.maxmemory_policy.is_lfu() || self.caller.no_touch {
            self.set_keeping_history(key, value, expiry)
        } else {
            let Keys { shard, database, now, caller, .. } = self;
            let access = eviction::first_access(&shard.settings, *now);
            let is_expired = |at| *now > at && !caller.sees_expired();
            shard.databases[*database].set_string_with(key, value, expiry, |_| access, is_expired)
        };
        match previous {
            Previous::Live => {}
            Previous::Absent => self.notify(key, Classes::NEW, "new"),
            Previous::Expired => self.set_over_expired(key, value, expiry),
        }
    }

    /// The write of [`Keys::set`] when the new access clock depends on the old one.
    #[inline(never)]
    fn set_keeping_history(&mut self, key: &Key, value: &[u8], expiry: Expiry) -> Previous {
        let (now, caller) = (self.now, self.caller);
        let Shard { databases, settings, random, counted_uses, .. } = &mut *self.shard;
        let access = |old: OldAccess| match old.get() {
            None => eviction::first_access(settings, now),
            Some(old) if caller.no_touch => old,
            Some(old) => eviction::renewed(old, settings, random, now, || counted_uses.insert(key)),
        };
        let is_expired = |at| now > at && !caller.sees_expired();
        databases[self.database].set_string_with(key, value, expiry, access, is_expired)
    }

    #[cold]
    fn set_over_expired(&mut self, key: &Key, value: &[u8], expiry: Expiry) {
        self.expire(key);
        self.set_keeping_history(key, value, expiry);
        self.notify(key, Classes::NEW, "new");
    }

    /// Writes a string that stays a text even if it looks like an integer. An existing key keeps
    /// its access clock: the caller has counted the use with [`Keys::write`].
    pub fn set_text(&mut self, key: &Key, value: &[u8], expiry: Expiry) {
        self.drop_if_expired(key);
        let access = eviction::first_access(&self.shard.settings, self.now);
        self.notify_if_new(key);
        self.shard.databases[self.database].set_plain_string(key, value, expiry, access);
    }

    /// Writes an integer after [`Keys::write`]. Keeps the expiry and the access clock.
    #[inline]
    pub fn set_integer(&mut self, key: &Key, value: i64) {
        let access = eviction::first_access(&self.shard.settings, self.now);
        self.notify_if_new(key);
        self.shard.databases[self.database].set_integer(key, value, Expiry::Keep, access);
    }

    fn notify_if_new(&mut self, key: &Key) {
        if self.shard.settings.notify.has(Classes::NEW)
            && self.shard.databases[self.database].get(key).is_none()
        {
            self.notify(key, Classes::NEW, "new");
        }
    }

    /// The bytes of the string at `key` to be changed in place, made `len` bytes long (longer: filled with
    /// zeros; an absent key is created). Keeps the expiry and the access clock. The key must not
    /// hold another type.
    pub fn string_mut(&mut self, key: &Key, len: usize) -> &mut [u8] {
        let access = eviction::first_access(&self.shard.settings, self.now);
        if self.visible(key).is_none() {
            self.notify(key, Classes::NEW, "new");
        }
        self.shard.databases[self.database].resize_string(key, len, access)
    }

    /// The longest string that this caller may make, in bytes.
    pub fn string_bytes_max(&self) -> usize {
        if self.caller.is_primary { usize::MAX } else { self.shard.settings.string_bytes_max }
    }

    /// Sets or clears the time at which the key expires. `false`: there is no such key.
    pub fn set_expiry(&mut self, key: &Key, expire_at: Option<i64>) -> bool {
        self.shard.databases[self.database].set_expiry(key, expire_at)
    }

    /// Removes a key. `false`: it was not there, or expired.
    pub fn remove(&mut self, key: &Key) -> bool {
        self.take(key).is_some()
    }

    /// Removes a key and hands its entry over.
    pub fn take(&mut self, key: &Key) -> Option<OwnedEntry> {
        self.drop_if_expired(key);
        self.visible(key)?;
        self.shard.databases[self.database].remove(key)
    }

    /// Puts an entry where `key` is, over what is there.
    pub fn put(&mut self, key: &Key, entry: OwnedEntry) {
        self.shard.databases[self.database].insert(key, entry);
    }

    /// Says that `key` was changed: counts the change, spoils watches, publishes the event.
    #[inline]
    pub fn changed(&mut self, key: &Key, class: Classes, event: &'static str) {
        self.changed_many(key, class, event, 1);
    }

    /// As [`Keys::changed`], of a key to which `changes` things happened at once.
    #[inline]
    pub fn changed_many(&mut self, key: &Key, class: Classes, event: &'static str, changes: u64) {
        self.shard.stats.dirty += changes;
        if self.shard.settings.is_replica {
            self.note_own_expiry(key);
        }
        self.touch(key);
        self.notify(key, class, event);
    }

    /// A replica that takes writes removes the keys whose time its own clients have set. The primary does not know that
    /// they are here, and would never say so.
    #[cold]
    fn note_own_expiry(&mut self, key: &Key) {
        self.shard.databases[self.database].note_own_expiry(key, !self.caller.is_primary);
    }

    /// Invalidates `key`, spoils its watches, and has its blocked clients served when the command is complete.
    #[inline]
    pub fn touch(&mut self, key: &Key) {
        self.invalidate(key);
        if self.shard.followers.are_there() {
            self.tell_followers(key);
        }
    }

    /// [`Keys::touch`] for what has expired. That is not the caller's doing, who hears of it in spite of NOLOOP.
    pub fn touch_expired(&mut self, key: &Key) {
        Keys { caller: Caller::default(), ..self.in_database(self.database) }.touch(key);
    }

    /// Tells the clients that may have `key` in their caches.
    #[inline]
    pub fn invalidate(&mut self, key: &Key) {
        if self.shard.tracking.is_on() {
            self.shard.tracking.invalidate(self.database, key, self.caller.tracker);
        }
    }

    #[cold]
    fn tell_followers(&mut self, key: &Key) {
        let presence = self.presence(key);
        if self.shard.followers.touch(self.database, key, presence) {
            self.shard.note_touched(self.database, key.bytes);
        }
    }

    /// Publishes a keyspace event if its class is wanted.
    #[inline]
    pub fn notify(&mut self, key: &Key, class: Classes, event: &'static str) {
        if self.shard.settings.notify.has(class) {
            self.shard.events.list.push(KeyEvent {
                database: self.database,
                name: event,
                key: key.bytes.into(),
            });
        }
    }

    /// The command's effect is the command itself.
    #[inline]
    pub fn effect_verbatim(&mut self, args: &Args) {
        self.shard.effects.verbatim(self.database, args);
    }

    /// The command's effect is the command made of `parts`.
    #[inline]
    pub fn effect(&mut self, parts: &[&[u8]]) {
        self.shard.effects.command(self.database, parts);
    }

    /// Propagates the value that a command has just stored at `key`, or its absence, instead of the
    /// command. For options that older replicas do not know.
    pub fn effect_of_value(&mut self, key: &Key) {
        let Shard { databases, effects, .. } = &mut *self.shard;
        if !effects.enabled {
            return;
        }
        let (database, first) = (self.database, effects.len());
        let entry = databases[database].get(key);
        if entry.is_none_or(|entry| entry.value_type() != Type::String) {
            effects.command(database, &[b"DEL", key.bytes]);
        }
        if let Some(entry) = entry {
            let propagate = |words: &[&[u8]]| effects.command(database, words);
            recreate::each_command(key.bytes, &entry.value(), entry.expire_at(), propagate);
        }
        effects.join_from(first);
    }

    /// The effect that removes `key`: UNLINK where the removal is a lazy one.
    pub fn effect_removed(&mut self, key: &Key, lazy: bool) {
        self.effect(&[if lazy { b"UNLINK" } else { b"DEL" }, key.bytes]);
    }

    /// What is there at `key`.
    pub fn presence(&self, key: &Key) -> Presence {
        presence(&self.shard.databases[self.database], key, self.now)
    }

    /// Whether the key is there but past its time.
    pub fn is_expired(&self, key: &Key) -> bool {
        self.shard.databases[self.database]
            .get(key)
            .and_then(|entry| entry.expire_at())
            .is_some_and(|at| self.now > at)
    }

    #[inline]
    fn visible(&self, key: &Key) -> Option<EntryRef<'_>> {
        let found = self.shard.databases[self.database].get(key);
        found.filter(|entry| !is_hidden(entry, self.now, self.caller))
    }

    /// Whether what is to expire `at` goes at once. Not for commands that ran earlier or elsewhere: a later one may have given it
    /// more time.
    pub fn is_past(&self, at: i64) -> bool {
        let settings = &self.shard.settings;
        at <= self.now && !settings.is_replica && !settings.import_mode && !self.caller.is_primary
    }

    /// Before a change of the key, whatever is there.
    #[inline]
    fn drop_if_expired(&mut self, key: &Key) {
        if self.shard.databases[self.database].may_expire(key)
            && !self.caller.sees_expired()
            && self.is_expired(key)
        {
            self.expire(key);
        }
    }

    /// Removes a key whose time has passed, with effect and event.
    #[cold]
    pub fn expire(&mut self, key: &Key) {
        self.shard.databases[self.database].remove(key);
        self.expired(key);
    }

    /// Says that a key whose time had passed was removed.
    pub fn expired(&mut self, key: &Key) {
        self.shard.stats.expired_keys += 1;
        self.touch_expired(key);
        self.notify(key, Classes::EXPIRED, "expired");
        self.effect_removed(key, self.shard.settings.lazyfree_lazy_expire);
    }
}

/// Whether the entry's time has passed (it lives up to the end of its last millisecond), except for the primary's
/// commands.
#[inline]
fn is_hidden(entry: &EntryRef, now: i64, caller: Caller) -> bool {
    entry.expire_at().is_some_and(|at| now > at && !caller.sees_expired())
}

/// What is there at `key` of a database.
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
