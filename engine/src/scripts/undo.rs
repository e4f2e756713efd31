//! Rolls back a script that needs the whole node or a key that another unit has locked, or that has
//! written to a table in its worker's copy of a function library.
//!
//! Before the script first changes a key, the key's entry is copied; the copy shares the parts of
//! large collections. A rollback restores these copies and drops the propagated commands, events
//! and messages since the first write. None of them has left the worker yet, so the script can
//! restart as if it had never run.

use ahash::HashMap;
use ringfort_commands::table::{Command, OtherDatabase};
use ringfort_store::{EntryRef, OwnedEntry, Value};

use super::host::ScriptState;
use crate::conflicts::Progress;
use crate::execute::CommandContext;
use crate::links;
use crate::node::Node;
use crate::worker::Worker;

/// A script's undo log: the entries as they were before the script changed them.
#[derive(Default)]
pub struct Undo {
    entries: Vec<UndoEntry>,
    /// The approximate memory of `entries` and `known`.
    bytes: usize,
    /// The size of the large collections among `entries`, which share their parts.
    shared_bytes: usize,
    /// The index in `entries` of each key after the first [`SEARCHED_ENTRIES`], by its database and
    /// hash. It is created late, because seeding a table writes to a counter that all threads
    /// share.
    known: Option<HashMap<(usize, u64), usize>>,
    /// The numbers of propagated commands and of keyspace events before the script's first write or
    /// message. `None` until then.
    first_write: Option<EffectCounts>,
}

struct EffectCounts {
    propagated: usize,
    events: usize,
}

/// The previous state of a key.
struct UndoEntry {
    database: usize,
    hash: u64,
    old: Old,
}

enum Old {
    Entry(OwnedEntry),
    Missing { key: Box<[u8]> },
}

impl UndoEntry {
    fn key(&self) -> &[u8] {
        match &self.old {
            Old::Entry(entry) => entry.get().key(),
            Old::Missing { key } => key,
        }
    }
}

/// Most scripts change fewer keys than this, and a linear search is cheaper than a hash table.
const SEARCHED_ENTRIES: usize = 16;

/// Entries of more than this many bytes are not copied to a script's undo log, unless they share
/// their parts. A script that would change one has to become
/// [`Exclusive`](ringfort_store::Exclusive), and then needs no undo log.
const COPIED_BYTES_MAX: usize = 64 << 10;

/// A script whose undo log would exceed this size does the same.
const LOG_BYTES_MAX: usize = 4 << 20;

/// Likewise for the collections that share their parts. A typical write copies only one or two
/// parts.
const SHARED_BYTES_MAX: usize = 16 << 20;

fn shares_parts(entry: EntryRef) -> bool {
    !entry.is_cold()
        && matches!(
            entry.value(),
            Value::List(_)
                | Value::Set(_)
                | Value::Hash(_)
                | Value::SortedSet(_)
                | Value::Stream(_)
        )
}

impl Undo {
    /// Whether the copies, or those of the shared parts, may have taken longer than a short script.
    pub fn is_costly(&self) -> bool {
        const COSTLY_BYTES: usize = 8 << 10;
        self.bytes + self.shared_bytes > COSTLY_BYTES
    }

    fn has_saved(&self, database: usize, hash: u64, key: &[u8]) -> bool {
        let is_same = |saved: &UndoEntry| {
            saved.hash == hash && saved.database == database && saved.key() == key
        };
        let index = || self.known.as_ref()?.get(&(database, hash));
        self.entries.iter().take(SEARCHED_ENTRIES).any(is_same)
            || index().is_some_and(|index| is_same(&self.entries[*index]))
    }

    fn save(&mut self, saved: UndoEntry) {
        if self.entries.is_empty() {
            self.entries.reserve(SEARCHED_ENTRIES);
        } else if self.entries.len() >= SEARCHED_ENTRIES {
            self.known
                .get_or_insert_default()
                .insert((saved.database, saved.hash), self.entries.len());
        }
        self.entries.push(saved);
    }
    /// Marks the point to which a rollback returns, unless that is known already.
    pub fn note_effect<N: Node>(&mut self, worker: &Worker<N>) {
        let keyspace = worker.keyspace();
        self.first_write.get_or_insert(EffectCounts {
            propagated: keyspace.propagated.len(),
            events: keyspace.events.list.len(),
        });
    }

    /// Saves the entries that a script's key command may change in the undo log. Call this before
    /// the command, with its keys locked. Returns false if the command could not be undone.
    pub fn prepare<N: Node>(
        &mut self,
        worker: &mut Worker<N>,
        command: &Command,
        CommandContext { database, now, .. }: CommandContext,
    ) -> bool {
        let writes = command.spec.may_write();
        if !writes && self.first_write.is_none() {
            return true;
        }
        if command.spec.other_database != OtherDatabase::Never {
            // The key may be in another database.
            return false;
        }
        self.note_effect(worker);
        let linked = worker.linked_keys(command, database, None);
        let keyspace = worker.keyspace();
        for bytes in command.keys().chain(links::names(&linked)) {
            let key = keyspace.hasher.key(bytes);
            let hash = key.fingerprint().hash;
            if self.has_saved(database, hash, bytes) {
                continue;
            }
            let entry = keyspace.databases[database].get(&key);
            // The only entries that a read removes are expired ones.
            let may_go = |at: i64| at < now;
            if !writes && !entry.is_some_and(|entry| entry.expire_at().is_some_and(may_go)) {
                continue;
            }
            // The copy of a cold entry would lack its labels and links.
            if entry.is_some_and(|entry| entry.is_cold())
                && keyspace.databases[database].descriptor(&key).is_some()
            {
                return false;
            }
            let mut copied_bytes = entry.map_or(0, |entry| entry.memory_bytes());
            if copied_bytes > COPIED_BYTES_MAX && entry.is_some_and(shares_parts) {
                self.shared_bytes += std::mem::take(&mut copied_bytes);
            }
            self.bytes += copied_bytes + 2 * (size_of::<UndoEntry>() + bytes.len());
            // A rollback would not restore a WATCH that the write has invalidated, so a write to a
            // watched key cannot be undone.
            if copied_bytes > COPIED_BYTES_MAX
                || self.bytes > LOG_BYTES_MAX
                || self.shared_bytes > SHARED_BYTES_MAX
                || keyspace.followers.is_watched(database, bytes)
            {
                return false;
            }
            let old = match entry {
                Some(entry) => Old::Entry(entry.copy_as(bytes)),
                None => Old::Missing { key: bytes.into() },
            };
            self.save(UndoEntry { database, hash, old });
        }
        true
    }
}

impl<N: Node> Worker<N> {
    /// Rolls back all of a script's writes from its undo log, and drops the commands and events
    /// that they would have propagated.
    pub fn take_back(&mut self, progress: &mut ScriptState) {
        let Some(undo) = progress.undo.take() else { return };
        progress.done = Progress::Repeatable;
        let keyspace = self.keyspace_mut();
        if let Some(EffectCounts { propagated, events }) = undo.first_write {
            keyspace.propagated.truncate(propagated);
            keyspace.events.list.truncate(events);
            keyspace.events.take_messages();
        }
        // Expiries before the first write are not undone, so their events stay. Misses would be
        // reported twice, because the next attempt repeats them, so their events are dropped.
        keyspace.events.list.retain(|event| event.name != "keymiss");
        // Keys with the same hash may have been saved twice, and then the earlier copy counts.
        for saved in undo.entries.into_iter().rev() {
            let key = saved.key().to_vec();
            let hashed = keyspace.hasher.key(&key);
            let keys = &mut keyspace.databases[saved.database];
            match saved.old {
                Old::Entry(entry) => {
                    // A cold value in place of another would count as its demotion, and keep its labels.
                    if entry.get().is_cold() && keys.descriptor(&hashed).is_some() {
                        drop(keys.remove(&hashed));
                    }
                    drop(keys.insert(&hashed, entry));
                }
                Old::Missing { .. } => drop(keys.remove(&hashed)),
            }
        }
    }
}
