//! Brings cold values into memory for whatever is about to use them.
//!
//! Loading never waits. It either installs all values, under the caller's locks, or installs none and
//! returns their reads. The caller holds those until they are done, and then tries again.

use ahash::HashSet;
use ringfort_commands::cold::{self, ColdValue};
use ringfort_commands::table::Command;
use ringfort_core::keyspace::keys::Keys;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_resp::Reply;
use ringfort_resp::error::Error;
use ringfort_tier::{ExtentId, Record};

use super::budget::LARGE_BYTES;
use super::read_set::ReadSet;
use super::reads::{Read, Reads};
use crate::admission::Admitted;
use crate::execute::{Attempted, CommandContext};
use crate::node::Node;
use crate::scripts::Reports;
use crate::worker::Worker;

pub enum NotLoaded {
    Reading(Box<ReadSet>),
    Failed(Error),
}

impl From<Error> for NotLoaded {
    fn from(error: Error) -> NotLoaded {
        NotLoaded::Failed(error)
    }
}

/// How much one command may bring into memory.
enum LoadLimit {
    None,
    Bytes(usize),
    Refused(Error),
}

impl LoadLimit {
    fn check(&self, reads: &ReadSet) -> Result<(), Error> {
        // A command may name a key many times.
        let distinct_bytes = || {
            let ids: HashSet<ExtentId> = reads.list().iter().map(Read::id).collect();
            ids.into_iter().map(ExtentId::bytes).sum::<usize>()
        };
        match self {
            LoadLimit::Bytes(max) if reads.bytes() > *max && distinct_bytes() > *max => {
                Err(Error::new("OOM the values that the command needs exceed 'maxmemory'"))
            }
            LoadLimit::Refused(error) => Err(error.clone()),
            LoadLimit::Bytes(_) | LoadLimit::None => Ok(()),
        }
    }
}

/// A value that has just been installed, and can return to its record if it does not change.
pub(super) struct Loaded {
    database: usize,
    key: Box<[u8]>,
    pub(super) record: Record,
    /// The key's access clock at that time.
    pub(super) access: u32,
    memory_bytes: usize,
}

impl Loaded {
    pub(super) fn is_awaited_by_snapshot(&self, keyspace: &mut Keyspace) -> bool {
        let key = keyspace.hasher.key(&self.key);
        keyspace.databases[self.database].is_awaited_by_snapshot(&key)
    }

    pub(super) fn put_back(self, keyspace: &mut Keyspace) {
        let key = keyspace.hasher.key(&self.key);
        keyspace.databases[self.database].make_cold(&key, self.record);
    }

    /// Leaves the value in memory. Call this before it changes.
    fn keep(self, keyspace: &mut Keyspace, reads: &Reads) {
        let key = keyspace.hasher.key(&self.key);
        keyspace.databases[self.database].capture_loaded(&key, &self.record);
        reads.count(|counters| counters.promotions += 1);
    }
}

/// The values that were installed for a read. Pass them to [`Worker::release_loaded`] before their
/// keys are changed or unlocked.
#[derive(Default)]
pub(crate) struct LoadedValues(Vec<Loaded>);

/// Installs the values that `find` returns, until it returns none. Their keys must be locked. Without
/// `reads`, the node has no tier, and `find` is not called.
fn load(
    reads: Option<&Reads>,
    keyspace: &mut Keyspace,
    limit: &LoadLimit,
    mut find: impl FnMut(&mut Keyspace) -> Vec<ColdValue>,
) -> Result<(), NotLoaded> {
    let Some(reads) = reads else { return Ok(()) };
    let values = find(keyspace);
    let loaded = install_all(reads, keyspace, limit, values, find)?;
    loaded.into_iter().for_each(|value| value.keep(keyspace, reads));
    Ok(())
}

/// Does [`load`] for a key command on `keys`.
pub fn load_for(
    reads: Option<&Reads>,
    keys: &mut Keys,
    command: &Command,
) -> Result<(), NotLoaded> {
    let Keys { database, now, caller, .. } = *keys;
    load(reads, keys.keyspace, &LoadLimit::None, |keyspace| {
        cold::needed_by(&mut Keys { keyspace, database, now, caller, first: None }, command)
    })
}

/// Installs `values`, and then those that `find` returns, until it returns none.
fn install_all(
    reads: &Reads,
    keyspace: &mut Keyspace,
    limit: &LoadLimit,
    mut values: Vec<ColdValue>,
    mut find: impl FnMut(&mut Keyspace) -> Vec<ColdValue>,
) -> Result<Vec<Loaded>, NotLoaded> {
    let mut loaded: Vec<Loaded> = Vec::new();
    let mut needed = ReadSet::new(reads);
    let failure = 'rounds: loop {
        if values.is_empty() {
            return Ok(loaded);
        }
        let first = needed.list().len();
        values.iter().for_each(|value| needed.add(&value.extent));
        if let Err(error) = limit.check(&needed) {
            break NotLoaded::Failed(error);
        }
        if !needed.is_ready() {
            break NotLoaded::Reading(Box::new(needed));
        }
        for (value, read) in values.iter().zip(&needed.list()[first..]) {
            match install(keyspace, value.database, read) {
                Ok(installed) => loaded.extend(installed),
                Err(error) => break 'rounds NotLoaded::Failed(error),
            }
        }
        values = find(keyspace);
    };
    // Otherwise they could be demoted to new records during the wait, and so again and again.
    loaded.into_iter().for_each(|value| value.put_back(keyspace));
    Err(failure)
}

/// Installs the value that `read` has returned, if its key still refers to that record.
pub(super) fn install(
    keyspace: &mut Keyspace,
    database: usize,
    read: &Read,
) -> Result<Option<Loaded>, Error> {
    let context = keyspace.builder();
    read.with_record(|content| {
        let key = keyspace.hasher.key(content.key);
        let keys = &mut keyspace.databases[database];
        let Some(record) = keys.promote(&key, read.id(), content, &context)? else {
            return Ok(None);
        };
        let entry = keys.get(&key).expect("the key has just got its value");
        let access = entry.access();
        let memory_bytes = entry.memory_bytes();
        Ok(Some(Loaded { database, key: content.key.into(), record, access, memory_bytes }))
    })
}

/// Lists the keys of a write that has `loaded` values, if its [unit](super::units) keeps such a list.
fn note_loaded_keys(keyspace: &mut Keyspace, loaded: &[Loaded]) {
    let Some(list) = &mut keyspace.loaded_keys else { return };
    for value in loaded {
        list.push(keyspace.hasher.key(&value.key).fingerprint(), value.memory_bytes);
    }
}

impl<N: Node> Worker<N> {
    /// Loads the values that a key command needs. Its keys must be locked.
    pub fn load_for(
        &mut self,
        command: &Command,
        context: CommandContext,
    ) -> Result<(), NotLoaded> {
        let reads = self.tier().map(|tier| tier.reads.clone());
        load_for(reads.as_ref(), &mut context.keys(self.keyspace_mut(), None), command)
    }

    /// Whether a key command, whose keys are locked, needs a value that is in the tier.
    pub(crate) fn needs_cold_value(&mut self, command: &Command, context: CommandContext) -> bool {
        self.tier().is_some()
            && !cold::needed_by(&mut context.keys(self.keyspace_mut(), None), command).is_empty()
    }

    /// See [`load`].
    pub fn load(
        &mut self,
        find: impl FnMut(&mut Keyspace) -> Vec<ColdValue>,
    ) -> Result<(), NotLoaded> {
        let reads = self.tier().map(|tier| tier.reads.clone());
        let limit = self.load_bytes_limit();
        load(reads.as_ref(), self.keyspace_mut(), &limit, find)
    }

    /// Does [`Worker::attempt`] on a node that has a tier.
    #[inline(never)]
    pub(crate) fn attempt_with_tier(
        &mut self,
        admitted: &Admitted,
        out: &mut Vec<u8>,
        reports: Option<&mut Reports>,
    ) -> Attempted {
        let Admitted { command, context, first, .. } = admitted;
        let find =
            |keyspace: &mut Keyspace| cold::needed_by(&mut context.keys(keyspace, *first), command);
        let mut loaded = match self.install_for(command, context, find) {
            Ok(loaded) => loaded,
            Err(NotLoaded::Reading(reads)) => return Attempted::Cold(reads),
            Err(NotLoaded::Failed(error)) => {
                self.fail_unloaded(command, context, &error, out, reports);
                return Attempted::Done;
            }
        };
        let cold_values = loaded.len() as u64;
        if command.spec.may_write() && !loaded.is_empty() {
            note_loaded_keys(self.keyspace_mut(), &loaded);
            loaded.drain(..).for_each(|value| self.keep_loaded(value));
        }
        let hits_before = self.keyspace().stats.keyspace_hits;
        let attempted = if self.keyspace().loaded_keys.is_some() {
            self.attempt_noting_growth(admitted, out, reports)
        } else {
            self.attempt_in_memory(admitted, out, reports)
        };
        let stats = &mut self.keyspace_mut().stats;
        stats.cold_hits += match attempted {
            // Its job counts the hits.
            Attempted::Long(_) => loaded.len() as u64,
            // Most writes count no hit.
            _ => cold_values.min(stats.keyspace_hits.saturating_sub(hits_before)),
        };

        match attempted {
            // Its job has yet to share the values.
            Attempted::Long(_) => return Attempted::Long(LoadedValues(loaded)),
            Attempted::Done => self.release_loaded(LoadedValues(loaded), context),
            _ => loaded.into_iter().for_each(|value| self.keep_loaded(value)),
        }
        attempted
    }

    /// Returns the values of a read to their records, unless they are worth keeping.
    pub(crate) fn release_loaded(&mut self, loaded: LoadedValues, context: &CommandContext) {
        for value in loaded.0 {
            self.settle(value, context.caller);
        }
    }

    pub(super) fn keep_loaded(&mut self, value: Loaded) {
        let reads = self.own_tier().reads.clone();
        value.keep(self.keyspace_mut(), &reads);
    }

    fn install_for(
        &mut self,
        command: &Command,
        context: &CommandContext,
        find: impl Fn(&mut Keyspace) -> Vec<ColdValue>,
    ) -> Result<Vec<Loaded>, NotLoaded> {
        let values = find(self.keyspace_mut());
        // Most commands end here.
        if values.is_empty() {
            return Ok(Vec::new());
        }
        let reads = self.own_tier().reads.clone();
        let limit = self.load_limit(command, context);
        install_all(&reads, self.keyspace_mut(), &limit, values, find)
    }

    fn load_limit(&self, command: &Command, context: &CommandContext) -> LoadLimit {
        if context.caller.is_primary {
            return LoadLimit::None;
        }
        // A unit has been checked for this at its start.
        if command.spec.may_write()
            && !self.is_inside()
            && let Err(error) = self.check_tier_disk()
        {
            return LoadLimit::Refused(error);
        }
        self.load_bytes_limit()
    }

    fn load_bytes_limit(&self) -> LoadLimit {
        match self.settings().maxmemory {
            0 => LoadLimit::None,
            // Reads must work however low the limit is.
            bytes => LoadLimit::Bytes(LARGE_BYTES.max(bytes as usize)),
        }
    }

    /// Ends a command whose values cannot be read.
    #[cold]
    pub(crate) fn fail_unloaded(
        &mut self,
        command: &Command,
        context: &CommandContext,
        error: &Error,
        out: &mut Vec<u8>,
        mut reports: Option<&mut Reports>,
    ) {
        Reply::new(out, context.protocol).error(error);
        self.count_error(command, context, error, reports.as_deref_mut());
        self.conclude(command, context, true, 0, reports);
    }
}
