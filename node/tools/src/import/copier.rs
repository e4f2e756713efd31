//! Makes keys of the target equal to those of the source.
//!
//! Only this thread reads and writes, so the target gets each key's states in the order in which
//! they were read. The target works on one batch while the next is read.

use std::collections::{BTreeMap, BTreeSet};

use ringfort_client::terminal::quoted;
use ringfort_client::text;
use ringfort_resp::Value;
use ringfort_resp::slot::slot_of;

use super::fragments::Fragments;
use super::ledger::{Ledger, missing_from};
use super::parts::{self, Part, SIZE_SAMPLES};
use super::quirks::{Conversions, Quirks};
use super::rebuild::Rebuild;
use super::scan::Scan;
use super::series;
use super::throttle::Throttle;
use crate::deployment::{Batch, Deployment, SentBatch};
use crate::error::Result;
use crate::progress::{Progress, Unit, note};
use crate::replies::Words;
use crate::server::{Libraries, LibraryList, integer};
use crate::target::{self, WHOLE_BYTES_MAX};

/// The most bytes of values that one batch of DUMPs reads.
const BATCH_BYTES: usize = 8 << 20;

/// A key with its database at the source.
pub type Key = (u32, Vec<u8>);

pub struct Copier {
    pub source: Deployment,
    pub target: Deployment,
    pub quirks: Quirks,
    pub throttle: Throttle,
    /// The writes that the target has not confirmed, with their database at the source.
    sent: Option<(u32, SentBatch)>,
    /// The keys whose last copy failed.
    pub failed: BTreeSet<Key>,
    /// The streams seen so far, if the caller has asked for that.
    pub streams: Option<BTreeSet<Key>>,
    /// The keys that were copied since the caller last took them, if it has asked for that.
    pub copied: Option<BTreeSet<Key>>,
    pub ledger: Ledger,
    pub fragments: Fragments,
    /// Whether the last batch had only short strings. Asking for the types then is a waste.
    expects_strings: bool,
    /// An import that follows copies a stream after each change, so it must not warn each time.
    has_warned_of_ids: bool,
}

impl Copier {
    pub fn new(
        mut source: Deployment,
        target: Deployment,
        throttle: Throttle,
        conversions: Conversions,
    ) -> Result<Copier> {
        let quirks = Quirks::of_source(&mut source, conversions)?;
        Ok(Copier {
            expects_strings: false,
            has_warned_of_ids: false,
            source,
            target,
            quirks,
            throttle,
            sent: None,
            failed: BTreeSet::new(),
            streams: None,
            copied: None,
            ledger: Ledger::default(),
            fragments: Fragments::default(),
        })
    }

    pub fn target_database(&self, database: u32) -> u32 {
        self.target.endpoint().database.unwrap_or(database)
    }

    /// Copies `keys`, and deletes those that the source lacks. [`Copier::flush`] waits for the end.
    /// Returns the other keys that the time series among them share a rule with.
    pub fn copy(&mut self, database: u32, mut keys: Words) -> Result<Words> {
        self.throttle.spend(keys.len(), 0);
        if !self.failed.is_empty() {
            keys.iter().for_each(|key| _ = self.failed.remove(&(database, key.clone())));
        }
        if let Some(copied) = &mut self.copied {
            copied.extend(keys.iter().map(|key| (database, key.clone())));
        }
        let mut writes = Batch::new(self.target_database(database));
        let keys_len = keys.len();
        if self.expects_strings {
            keys = self.read_short_strings(database, keys, &mut writes)?;
        }
        let types = self.ask_each(database, &keys, &[b"TYPE"], &[])?;
        let (mut strings, mut others) = (Vec::new(), Vec::new());
        let mut inspected = Vec::new();
        let mut time_series = Vec::new();
        for (key, type_name) in keys.into_iter().zip(&types) {
            match (type_name.bytes().unwrap_or_default(), &mut self.streams) {
                (b"string", _) if !self.expects_strings => strings.push(key),
                (b"none", streams) => {
                    writes.push(&key, &[b"UNLINK", &key]);
                    self.ledger.forget(database, &key);
                    streams.as_mut().map(|it| it.remove(&(database, key)));
                }
                (b"stream", Some(streams)) => {
                    streams.insert((database, key.clone()));
                    others.push(key);
                }
                (name, _) if name == series::TYPE_NAME.as_bytes() => time_series.push(key),
                (name, _) if self.quirks.needs_parts(name) => inspected.push(key),
                _ => others.push(key),
            }
        }
        let unread = self.read_short_strings(database, strings, &mut writes)?;
        match self.quirks.needs_parts(b"string") {
            true => inspected.extend(unread),
            false => others.extend(unread),
        }
        self.expects_strings =
            keys_len >= 100 && [&others, &inspected, &time_series].iter().all(|it| it.is_empty());
        self.write(database, writes)?;
        if !inspected.is_empty() {
            self.flush()?;
            self.copy_in_parts(database, &inspected)?;
        }
        let mut linked = self.copy_series(database, time_series.clone())?;
        time_series.iter().for_each(|key| _ = linked.remove(key));
        self.copy_by_size(database, others)?;
        Ok(linked.into_iter().collect())
    }

    /// Returns the other ends of the rules of these time series.
    fn copy_series(&mut self, database: u32, keys: Words) -> Result<BTreeSet<Vec<u8>>> {
        let (groups, large) = self.group_by_size(database, keys)?;
        let mut linked = BTreeSet::new();
        for keys in groups.iter().map(Vec::as_slice).chain(large.chunks(1)) {
            self.flush()?;
            linked.extend(self.copy_in_parts(database, keys)?);
        }
        Ok(linked)
    }

    /// Adds the keys that are short strings to `writes`, and returns the others.
    fn read_short_strings(
        &mut self,
        database: u32,
        keys: Words,
        writes: &mut Batch,
    ) -> Result<Words> {
        let mut others = Vec::new();
        let values = parts::read_short_strings(&mut self.source, &self.quirks, database, &keys)?;
        for (key, value) in keys.into_iter().zip(values) {
            match value {
                Some((bytes, expire_at)) => {
                    target::push_string(writes, &key, &bytes, expire_at);
                    self.ledger.record(database, &key, expire_at);
                }
                None => others.push(key),
            }
        }
        Ok(others)
    }

    /// Returns batches of the keys that are known to be small enough for DUMP, and the other keys.
    fn group_by_size(&mut self, database: u32, keys: Words) -> Result<(Vec<Words>, Words)> {
        let sizes = self.ask_each(database, &keys, &[b"MEMORY", b"USAGE"], &SIZE_SAMPLES)?;
        let (mut groups, mut group_bytes, mut remaining) = (vec![Vec::new()], 0, Vec::new());
        for (key, size) in keys.into_iter().zip(&sizes) {
            let Some(bytes) =
                integer(size).map(|it| it as usize).filter(|it| *it <= WHOLE_BYTES_MAX)
            else {
                remaining.push(key);
                continue;
            };
            if group_bytes + bytes > BATCH_BYTES {
                groups.push(Vec::new());
                group_bytes = 0;
            }
            group_bytes += bytes;
            groups.last_mut().expect("not empty").push(key);
        }
        groups.retain(|keys| !keys.is_empty());
        Ok((groups, remaining))
    }

    /// Copies each key with DUMP if it is small enough, and in parts otherwise.
    fn copy_by_size(&mut self, database: u32, keys: Words) -> Result<()> {
        let (groups, mut remaining) = self.group_by_size(database, keys)?;
        for keys in groups {
            let payloads = parts::read_with_expiry(
                &mut self.source,
                self.quirks.expiry,
                database,
                &keys,
                (b"DUMP", &[]),
            )?;
            let mut writes = Batch::new(self.target_database(database));
            for (key, payload) in keys.into_iter().zip(payloads) {
                match payload {
                    Some((payload, expire_at)) => {
                        target::push_payload(&mut writes, &key, &payload, expire_at);
                        self.ledger.record(database, &key, expire_at);
                    }
                    None => remaining.push(key),
                }
            }
            self.write(database, writes)?;
        }
        if remaining.is_empty() {
            return Ok(());
        }
        self.flush()?;
        self.copy_in_parts(database, &remaining).map(drop)
    }

    /// Sends the source one command for each key, with the key between `verb` and `arguments`.
    fn ask_each(
        &mut self,
        database: u32,
        keys: &[Vec<u8>],
        verb: &[&[u8]],
        arguments: &[&[u8]],
    ) -> Result<Vec<Value>> {
        let mut batch = Batch::new(database);
        let mut words = [verb, &[b""], arguments].concat();
        for key in keys {
            words[verb.len()] = key;
            batch.push(key, &words);
        }
        self.source.run(batch)
    }

    fn write(&mut self, database: u32, writes: Batch) -> Result<()> {
        self.flush()?;
        let bytes = writes.bytes();
        self.sent = Some((database, self.target.start(writes)?));
        self.throttle.spend(0, bytes);
        Ok(())
    }

    /// Waits until the target has all keys that were copied.
    pub fn flush(&mut self) -> Result<()> {
        let Some((database, sent)) = self.sent.take() else { return Ok(()) };
        let (batch, replies) = self.target.finish(sent)?;
        // The target may not read the source's payloads. Any other error occurs again in parts.
        let refused = replies.iter().enumerate().filter(|(_, reply)| reply.is_error());
        let keys = Words::from_iter(refused.map(|(at, _)| batch.key(at).to_vec()));
        self.copy_in_parts(database, &keys).map(drop)
    }

    /// Returns the other ends of the rules of any time series among `keys`.
    fn copy_in_parts(&mut self, database: u32, keys: &[Vec<u8>]) -> Result<Words> {
        let mut linked = Vec::new();
        let mut rebuild = Rebuild::new(self.target_database(database), keys);
        parts::read(&mut self.source, &self.quirks, database, keys, &mut |parts| {
            for (at, part) in &parts {
                match part {
                    Part::Begin(_) => self.ledger.forget(database, &keys[*at]),
                    Part::End(expire_at) => self.ledger.record(database, &keys[*at], *expire_at),
                    Part::Link(name) => linked.push((*at, name.clone())),
                    Part::UnreadableIds if !self.has_warned_of_ids => {
                        self.has_warned_of_ids = true;
                        note(format!(
                            "Warning: streams that are copied in parts, such as {}, lose their \
                             idempotent IDs, so the target would add a retried XADD again. Let \
                             producers finish their retries before they switch to the target",
                            quoted(&keys[*at])
                        ));
                    }
                    _ => {}
                }
            }
            self.fragments.record(database, rebuild.incomplete_during(&parts))?;
            rebuild.write(&mut self.target, &mut self.throttle, &parts)
        })?;
        let mut failures = rebuild.finish(&mut self.target)?;
        let is_apart = |(at, name): &&(usize, Vec<u8>)| slot_of(name) != slot_of(&keys[*at]);
        let apart = Vec::from_iter(linked.iter().filter(is_apart));
        if !apart.is_empty() && target::is_sharded(&mut self.target)? {
            for (at, name) in apart {
                let reason = format!(
                    "only its samples are copied, because on this target, its rule with {} needs the \
                     same hash slot",
                    quoted(name)
                );
                failures.entry(*at).or_insert(reason);
            }
        }
        self.fragments.record(database, std::iter::empty())?;
        for (at, reason) in failures {
            let key = &keys[at];
            note(format!("Cannot copy the key {} of database {database}: {reason}", quoted(key)));
            self.failed.insert((database, key.clone()));
            self.ledger.forget(database, key);
        }
        Ok(linked.into_iter().map(|(_, name)| name).collect())
    }

    /// Calls `visit` with the keys of the target that the source lacks, and their database there.
    pub fn find_extra_keys(
        &mut self,
        mut visit: impl FnMut(&mut Copier, u32, Words) -> Result<()>,
    ) -> Result<()> {
        self.flush()?;
        let mut scan = Scan::begin(&mut self.target)?;
        let progress = Progress::new("Scanning the target", Unit::Count("keys"), scan.total);
        while let Some((database, keys)) =
            scan.next(&mut self.target, self.throttle.batch_keys())?
        {
            let database = self.source.endpoint().database.unwrap_or(database);
            self.throttle.spend(keys.len(), 0);
            progress.advance(keys.len() as u64);
            let types = self.ask_each(database, &keys, &[b"TYPE"], &[])?;
            let extra = keys.into_iter().zip(types).filter(|(_, it)| text(it) == "none");
            visit(self, database, extra.map(|(key, _)| key).collect())?;
            self.flush()?;
        }
        Ok(())
    }

    /// Counts the keys of the target that the source lacks. Calls `between` after each batch.
    pub fn count_extra_keys(
        &mut self,
        between: &mut dyn FnMut(&mut Copier) -> Result<()>,
    ) -> Result<u64> {
        let mut count = 0;
        self.find_extra_keys(|copier, _, keys| {
            count += keys.len() as u64;
            between(copier)
        })?;
        Ok(count)
    }

    /// Copies the keys that the target lacks, and returns their number.
    pub fn copy_missing(&mut self) -> Result<u64> {
        let mut scan = Scan::begin(&mut self.source)?;
        let progress = Progress::new("Checking", Unit::Count("keys"), scan.total);
        let mut count = 0;
        while let Some((database, keys)) =
            scan.next(&mut self.source, self.throttle.batch_keys())?
        {
            self.flush()?;
            progress.advance(keys.len() as u64);
            let names: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            let Some(missing) = missing_from(&mut self.target, database, &names)? else { break };
            count += missing.len() as u64;
            self.copy(database, missing)?;
        }
        self.flush().map(|()| count)
    }

    /// Copies the function libraries. With `deletes_others`, the target keeps only its `own` too.
    pub fn copy_libraries(&mut self, deletes_others: bool, own: &BTreeSet<String>) -> Result<()> {
        self.flush()?;
        let Some(wanted) = libraries(&mut self.source)? else { return Ok(()) };
        wanted.values().try_for_each(|code| target::load_library(&mut self.target, code))?;
        if !deletes_others {
            return Ok(());
        }
        for name in self.extra_libraries(&wanted)?.difference(own) {
            note(format!("Deleting the function library {}", quoted(name.as_bytes())));
            for primary in self.target.primaries() {
                primary.ask(&["FUNCTION", "DELETE", name])?;
            }
        }
        Ok(())
    }

    /// Returns the names of the target's libraries that are not `wanted`. If only one database is
    /// imported, there are none, because the other databases may use them.
    pub fn extra_libraries(&mut self, wanted: &Libraries) -> Result<BTreeSet<String>> {
        if self.target.endpoint().database.is_some() {
            return Ok(BTreeSet::new());
        }
        let present = libraries(&mut self.target)?.unwrap_or_default();
        Ok(present.into_keys().filter(|name| !wanted.contains_key(name)).collect())
    }
}

pub fn by_database(keys: Vec<Key>) -> BTreeMap<u32, Words> {
    let mut databases: BTreeMap<u32, Words> = BTreeMap::new();
    keys.into_iter().for_each(|(database, key)| databases.entry(database).or_default().push(key));
    databases
}

/// Returns the code of each function library by name, or `None` if the server does not tell.
pub fn libraries(deployment: &mut Deployment) -> Result<Option<Libraries>> {
    Ok(match deployment.primaries()[0].libraries()? {
        LibraryList::Listed(libraries) => Some(libraries),
        LibraryList::Unsupported => None,
        LibraryList::Refused(refusal) => {
            note(format!("Warning: function libraries are left out: {refusal}"));
            None
        }
    })
}
