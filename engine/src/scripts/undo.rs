//! Rolls back a script that needs the whole node, or a key that another unit has locked.
//!
//! Before the script first changes a key, the key's entry is copied; the copy shares the parts of
//! large collections. A rollback restores these copies and drops the propagated commands and events
//! since the first write. None of them has left the worker yet, so the script can restart as if it
//! had never run.

use ahash::{HashMap, HashSet};
use ringfort_commands::table::{Command, OtherDatabase};
use ringfort_store::OwnedEntry;

use super::host::ScriptState;
use crate::execute::Context;
use crate::node::Node;
use crate::worker::Worker;

/// A script's undo log: the entries as they were before the script changed them.
#[derive(Default)]
pub struct Undo {
    entries: Vec<UndoEntry>,
    /// The approximate memory of `entries` and `known`.
    bytes: usize,
    /// The keys already saved in the script's undo log (`entries`), by database.
    known: HashMap<usize, HashSet<Box<[u8]>>>,
    /// The numbers of propagated commands and of keyspace events before the script's first write,
    /// for a rollback. `None` until it writes.
    first_write: Option<(usize, usize)>,
}

/// The previous entry of a key. `entry` is `None` if the key did not exist.
struct UndoEntry {
    database: usize,
    key: Box<[u8]>,
    entry: Option<OwnedEntry>,
}

/// Entries of more than this many bytes are not copied to a script's undo log. A script that would
/// change one has to become [`Exclusive`](crate::unit::Exclusive), and then needs no undo log.
const COPIED_BYTES_MAX: usize = 64 << 10;

/// A script whose undo log would exceed this size does the same.
const LOG_BYTES_MAX: usize = 4 << 20;

impl Undo {
    /// Saves the entries that a script's key command may change in the undo log. Call this before the
    /// command, with its keys locked. Returns false if the command could not be undone.
    pub fn prepare<N: Node>(
        &mut self,
        worker: &Worker<N>,
        command: &Command,
        Context { database, now, .. }: Context,
    ) -> bool {
        let writes = command.spec.may_write();
        if !writes && self.first_write.is_none() {
            return true;
        }
        if command.spec.other_database != OtherDatabase::Never {
            // The key may be in another database.
            return false;
        }
        let keyspace = worker.keyspace();
        self.first_write.get_or_insert((keyspace.propagated.len(), keyspace.events.list.len()));
        for bytes in command.keys() {
            let known = self.known.entry(database).or_default();
            if known.contains(bytes) {
                continue;
            }
            let entry =
                worker.keyspace().databases[database].get(&worker.keyspace().hasher.key(bytes));
            // The only entries that a read removes are expired ones.
            let may_go = |at: i64| at < now;
            if !writes && !entry.is_some_and(|entry| entry.expire_at().is_some_and(may_go)) {
                continue;
            }
            let copied_bytes = entry.map_or(0, |entry| entry.memory_bytes());
            self.bytes += copied_bytes + 2 * (size_of::<UndoEntry>() + bytes.len());
            // A rollback would not restore a WATCH that the write has invalidated.
            if copied_bytes > COPIED_BYTES_MAX
                || self.bytes > LOG_BYTES_MAX
                || worker.keyspace().followers.is_watched(database, bytes)
            {
                return false;
            }
            let entry = entry.map(|entry| entry.copy_as(bytes));
            known.insert(bytes.into());
            self.entries.push(UndoEntry { database, key: bytes.into(), entry });
        }
        true
    }
}

impl<N: Node> Worker<N> {
    /// Rolls back all of a script's writes from its undo log, and drops the commands and events
    /// that they would have propagated.
    pub fn take_back(&mut self, progress: &mut ScriptState) {
        let Some(undo) = progress.undo.take() else { return };
        let keyspace = self.keyspace_mut();
        if let Some((propagated, events)) = undo.first_write {
            keyspace.propagated.truncate(propagated);
            keyspace.events.list.truncate(events);
        }
        // The earlier events stay for the expiries that they report, which are not undone. The
        // script's next attempt repeats its misses.
        keyspace.events.list.retain(|event| event.name != "keymiss");
        for UndoEntry { database, key, entry } in undo.entries {
            let hashed = keyspace.hasher.key(&key);
            let keys = &mut keyspace.databases[database];
            match entry {
                Some(entry) => drop(keys.insert(&hashed, entry)),
                None => drop(keys.remove(&hashed)),
            }
        }
    }
}
