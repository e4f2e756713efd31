//! Lets a scan in several steps list the keys that a stripe had when it began, as KEYS must.
//!
//! A scan visits every key that exists throughout, but may miss a key that is removed meanwhile, or
//! find one that is added. A **journal** covers those: when a key is first added or removed, it
//! records whether the key existed before.

use std::collections::HashMap;

use ringfort_heap::Scope;

use crate::database::Database;
use crate::entry::EntryRef;

/// The keys that have been added to or removed from a stripe since a point in time.
pub struct KeyJournal {
    id: u64,
    /// That time in Unix milliseconds. Keys that had expired by then count as missing.
    now: i64,
    existed: HashMap<Box<[u8]>, bool>,
}

impl KeyJournal {
    /// Whether `key` has been added or removed. If so, the caller must ignore what the scan has
    /// found for it, and use [`Self::existing`].
    pub fn covers(&self, key: &[u8]) -> bool {
        !self.existed.is_empty() && self.existed.contains_key(key)
    }

    /// Iterates over the covered keys that existed.
    pub fn existing(&self) -> impl Iterator<Item = &[u8]> {
        self.existed.iter().filter(|(_, existed)| **existed).map(|(key, _)| &**key)
    }
}

/// The journals of one stripe, one for each running scan.
#[derive(Default)]
pub(super) struct Journals(Vec<KeyJournal>);

impl Journals {
    /// Records that `entry` has been removed (if `was_stored`) or added.
    #[cold]
    pub(super) fn record(&mut self, entry: EntryRef, was_stored: bool) {
        let _scope = Scope::general();
        for KeyJournal { now, existed, .. } in &mut self.0 {
            let was_live = was_stored && entry.expire_at().is_none_or(|at| *now <= at);
            existed.entry(entry.key().into()).or_insert(was_live);
        }
    }
}

impl Database {
    /// Starts a journal of a locked stripe. The caller must end it with [`Self::take_journal`].
    pub fn begin_journal(&mut self, stripe: usize, id: u64, now: i64) {
        let journal = KeyJournal { id, now, existed: HashMap::new() };
        let (data, _) = self.stripes.get_or_create(stripe);
        data.journals.get_or_insert_default().0.push(journal);
    }

    /// Ends a journal. Returns `None` if the stripe's tables have been replaced meanwhile, by a
    /// flush, a swap, a load or a slot import.
    pub fn take_journal(&mut self, stripe: usize, id: u64) -> Option<KeyJournal> {
        let (data, _) = self.stripes.get_mut(stripe)?;
        let journals = &mut data.journals;
        let all = &mut journals.as_mut()?.0;
        let journal = all.swap_remove(all.iter().position(|journal| journal.id == id)?);
        journals.take_if(|journals| journals.0.is_empty());
        Some(journal)
    }
}
