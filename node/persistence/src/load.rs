//! Loads an RDB into the databases, from a file or as it arrives from a primary.
//!
//! 1. One worker reads and parses. It sends the entries in batches to the workers that own their
//!    slots, and stops reading while more than [`IN_FLIGHT_BYTES_MAX`] are in flight.
//! 2. Each worker builds new databases next to the ones being served ([`LoadTarget`]).
//! 3. Once the whole RDB is read and verified, the new databases replace the old ones atomically
//!    ([`commit`]).
//!
//! A failed load changes nothing. The exception is a disk-based full sync, which flushes the old
//! data after verifying the file: the data is lost if the file then cannot be read again.

mod position;
mod target;

use std::borrow::Cow;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::keyspace::flush;
use ringfort_core::maintenance::eviction;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_core::propagation::filter_defaults::FilterDefaults;
use ringfort_engine::cold::wait_for_room;
use ringfort_engine::locks::{TaskGuard, lock_all};
use ringfort_engine::scripts::{Functions, LibraryPolicy, check_library};
use ringfort_heap::Scope;
use ringfort_net::clock;
use ringfort_replication::identity::Replid;
use ringfort_replication::rdb::envelope::RdbEnd;
use ringfort_replication::rdb::writer::DIVERGED_AUX_FIELD;
use ringfort_replication::rdb::{Entry, RdbItem, Reader};
use ringfort_replication::synchronous::{LogSummary, Words};
use ringfort_resp::log_text;
use ringfort_resp::slot;
use ringfort_search::contents::graphs;
use ringfort_search::indexes::Blueprint;
use ringfort_server::conditions::until;
use ringfort_server::holds::Cause;
use ringfort_server::tasks::{blocking, next_iteration, on_all_workers, own_waker, sleep_ms};
use ringfort_server::{Handle, facts, lock};
use ringfort_store::Database;
use ringfort_store::rdb::value::StoredValue;

pub use self::position::StreamPosition;
pub use self::target::LoadTarget;
use self::target::{BatchEntry, BatchValue, LoadBatch};
use crate::pace::Pace;
use crate::rdb_source::RdbSource;
use crate::{Context, PersistenceError, PersistenceShared};

/// The exclusive right to load data, released on drop. It is needed because each worker has only
/// one [`LoadTarget`]. Its number identifies stale messages from earlier loads.
pub struct LoadGuard {
    shared: Arc<PersistenceShared>,
    number: u64,
}

/// Takes the exclusive right to load. Returns `None` if a load from a file or a primary is in
/// progress.
pub fn try_begin_load(cx: &impl Context) -> Option<LoadGuard> {
    let state = Arc::clone(&cx.persistence().shared);
    if state.loading.locked.swap(true, Relaxed) {
        return None;
    }
    let number = state.loading.loads.fetch_add(1, Relaxed) + 1;
    Some(LoadGuard { shared: state, number })
}

impl LoadGuard {
    /// Returns the ID of the load, for [`drop_load`].
    pub fn number(&self) -> u64 {
        self.number
    }
}

impl Drop for LoadGuard {
    fn drop(&mut self) {
        self.shared.loading.locked.store(false, Relaxed);
    }
}

/// A batch of keys parsed from an RDB is sent to its worker once it reaches this many bytes.
const BATCH_BYTES: usize = 64 << 10;

/// Up to this size, copying a string into a batch costs less than a cache miss.
const SMALL_VALUE_BYTES: usize = 256;

/// Reading an RDB pauses while the batches in flight to other workers take more memory than this.
const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;

/// While `key-load-delay` pauses a load, it checks this often whether it may continue.
const PAUSE_MS: u64 = 10;

/// Returns the dialect that a file names. Evaluating its commands in another could lose writes.
pub(crate) fn known_dialect(name: &[u8]) -> Result<Dialect, PersistenceError> {
    let unknown = || PersistenceError::UnknownDialect(name.escape_ascii().to_string());
    Dialect::named(name).ok_or_else(unknown)
}

/// The purpose of one pass over an RDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadPass {
    /// Loads an RDB that has not been verified.
    Load,
    /// Only validates the RDB, without storing anything.
    Verify,
    /// Loads a verified RDB. The old data is gone, so its contents must not fail the load.
    LoadVerified,
}

/// Parses an RDB stream and distributes its entries to the workers.
pub struct Loader {
    number: u64,
    /// The RDB parser. `None` only while its items, which borrow from it, are processed.
    reader: Option<Reader>,
    database: usize,
    batches: Vec<LoadBatch>,
    in_flight: InFlight,
    /// Whether expired keys are dropped while loading an RDB. They are kept anyway if the RDB has a
    /// replication offset: replicas that resume from it have them too, and need the DEL that expiry
    /// propagates. A replica always keeps them, because its primary deletes them.
    drops_expired: bool,
    /// Only validate the RDB, without storing anything.
    verifies_only: bool,
    /// The position that the RDB's auxiliary fields have named so far.
    pub position: StreamPosition,
    /// The length of the RDB in bytes, from when its end is found until [`Loader::take_end`].
    ended: Option<u64>,
    pace: Pace,
    /// The load is paused to honour `key-load-delay`.
    is_paused: bool,
    /// Whether the last feed left the node short of memory, so that values must become cold before
    /// more are loaded.
    awaits_room: bool,
    /// The keys of the current feed, which are added to the shared counter at its end.
    uncounted_keys: u64,
}

/// The memory of the batches that other workers have yet to insert.
#[derive(Clone, Default)]
pub struct InFlight(Arc<AtomicUsize>);

impl InFlight {
    fn is_full(&self) -> bool {
        self.0.load(Relaxed) > IN_FLIGHT_BYTES_MAX
    }

    /// Waits, on the loader's worker, until there is room.
    pub async fn wait(self, cx: &Handle<impl Context>) {
        until(cx, move |_| !self.is_full()).await;
        wait_for_room(cx).await;
    }
}

impl Loader {
    /// Starts a pass over an RDB. Unless it only verifies, every worker gets new, empty databases.
    /// `drops_expired` skips expired keys, unless the RDB has a replication offset.
    pub fn new(
        cx: &mut impl Context,
        load_guard: &LoadGuard,
        drops_expired: bool,
        pass: LoadPass,
    ) -> Loader {
        let verifies_only = pass == LoadPass::Verify;
        let number = load_guard.number;
        lock(&cx.persistence().shared.loading.libraries).clear();
        *lock(&cx.persistence().shared.loading.indexes) = Blueprint::default();
        if !verifies_only {
            cx.post_all(move |cx| {
                let databases = cx.keyspace().databases.len();
                let hasher = cx.keyspace().hasher.clone();
                cx.persistence_mut().load = Some(LoadTarget {
                    number,
                    databases: (0..databases).map(|_| Database::new(hasher.clone())).collect(),
                    duplicates: 0,
                });
            });
        }
        let new_reader = match pass {
            LoadPass::Load => Reader::new,
            LoadPass::Verify => Reader::validating,
            LoadPass::LoadVerified => Reader::after_validation,
        };
        Loader {
            number,
            reader: Some(new_reader(cx.keyspace().builder())),
            database: 0,
            batches: (0..cx.workers()).map(|_| LoadBatch::default()).collect(),
            in_flight: InFlight::default(),
            drops_expired,
            verifies_only,
            position: StreamPosition::default(),
            ended: None,
            pace: Pace::begin(),
            is_paused: false,
            awaits_room: false,
            uncounted_keys: 0,
        }
    }

    /// Returns whether reading the RDB should pause, because too many parsed keys are in flight to
    /// other workers, the node is short of room, or `key-load-delay` applies.
    pub fn is_ahead(&self) -> bool {
        self.in_flight.is_full() || self.awaits_room || self.is_paused
    }

    /// Pauses or resumes the load according to `delay`, the value of `key-load-delay`.
    pub fn keep_pace(&mut self, delay: i32) {
        self.is_paused = self.pace.is_ahead(delay);
    }

    /// Waits a moment if `key-load-delay` requires a pause. Returns whether it has.
    pub async fn pause(&mut self, cx: &Handle<impl Context>) -> bool {
        self.keep_pace(cx.borrow().config().persistence.key_load_delay);
        if self.is_paused {
            sleep_ms(cx, PAUSE_MS).await;
        }
        self.is_paused
    }

    /// Returns a handle to wait on if the workers are behind or the node is short of room.
    pub fn in_flight_if_full(&self) -> Option<InFlight> {
        let must_wait = self.in_flight.is_full() || self.awaits_room;
        if must_wait { Some(self.in_flight.clone()) } else { None }
    }

    /// Notes that [`InFlight::wait`] has returned.
    pub fn note_waited(&mut self) {
        self.awaits_room = false;
    }

    /// Returns the RDB's length in bytes if its end was reached since the last call.
    pub fn take_end(&mut self) -> Option<u64> {
        self.ended.take()
    }

    /// Parses the next bytes of the RDB and passes its keys to the workers that own them. The error
    /// says what is invalid and where.
    pub fn feed(&mut self, cx: &mut impl Context, bytes: &[u8]) -> Result<(), PersistenceError> {
        self.feed_counted(cx, bytes, bytes.len() as u64)
    }

    /// Like [`Loader::feed`], but advances the reported progress by `progress_bytes`.
    fn feed_counted(
        &mut self,
        cx: &mut impl Context,
        bytes: &[u8],
        progress_bytes: u64,
    ) -> Result<(), PersistenceError> {
        let mut reader = self.reader.take().expect("the reader is put back after each feed");
        reader.push(bytes);
        cx.persistence().shared.loading.loaded_bytes.fetch_add(progress_bytes, Relaxed);
        let scope = Scope::data();
        let result = self.take_items(cx, &mut reader);
        drop(scope);
        let keys = std::mem::take(&mut self.uncounted_keys);
        cx.persistence().shared.loading.keys_loaded.fetch_add(keys, Relaxed);
        self.reader = Some(reader);
        self.awaits_room = cx.is_short_of_room();
        self.keep_pace(cx.config().persistence.key_load_delay);
        result
    }

    fn take_items(
        &mut self,
        cx: &mut impl Context,
        reader: &mut Reader,
    ) -> Result<(), PersistenceError> {
        let mut ended = false;
        while let Some(item) = reader.next()? {
            match item {
                RdbItem::Select { database } => {
                    self.database = database as usize;
                    if self.database >= cx.settings().databases {
                        let databases = cx.settings().databases;
                        return Err(PersistenceError::MissingDatabase { database, databases });
                    }
                }
                RdbItem::Aux { name, .. }
                    if self.verifies_only && *name == *graphs::AUX_FIELD.as_bytes() => {}
                RdbItem::Aux { name, value } if *name == *Dialect::AUX_FIELD.as_bytes() => {
                    self.position.named_dialect = Some(known_dialect(&value)?);
                }
                RdbItem::Aux { name, value } => {
                    self.note_aux(&name, &value);
                    let _scope = Scope::general();
                    let added =
                        lock(&cx.persistence().shared.loading.indexes).add_aux_field(&name, &value);
                    added.map_err(PersistenceError::Indexes)?;
                }
                RdbItem::Definitions(data) if !self.verifies_only => {
                    let mut indexes = lock(&cx.persistence().shared.loading.indexes);
                    for reason in indexes.add_module_data(&data.module, data.version, data.fields) {
                        ringfort_server::warning!("A search definition is not loaded: {reason}");
                    }
                }
                RdbItem::Function { source } => {
                    let library =
                        check_library(&source, false).map_err(PersistenceError::Library)?;
                    lock(&cx.persistence().shared.loading.libraries).push(library);
                }
                RdbItem::Entry(entry) => self.distribute(cx, entry),
                RdbItem::Empty { key } => self.skip_empty_key(cx, &key),
                RdbItem::End => ended = true,
                RdbItem::Header { .. } | RdbItem::Resize { .. } | RdbItem::Definitions(_) => {}
            }
        }
        if ended {
            self.ended = Some(reader.offset());
            let merged = reader.merged_elements();
            if merged > 0 {
                ringfort_server::warning!(
                    "The loaded data has {merged} duplicate elements in its collections. The last \
                     of each was kept. Check the data of the server that wrote it"
                );
            }
        }
        Ok(())
    }

    /// Sends the remaining batches of parsed keys to their workers at the end of the input. Fails
    /// if the RDB is incomplete.
    pub fn finish(&mut self, cx: &mut impl Context) -> Result<(), PersistenceError> {
        let reader = self.reader.as_ref().expect("the reader is put back after each feed");
        reader.finish()?;
        for owner in 0..self.batches.len() {
            self.send(cx, owner);
        }
        Ok(())
    }

    fn note_aux(&mut self, name: &[u8], value: &[u8]) {
        let number = || ringfort_resp::text::number::parse_integer(value);
        self.position.note_writer(name, value);
        match name {
            b"repl-id" => self.position.replid = Replid::parse(value),
            b"repl-offset" => self.position.offset = number().and_then(|n| u64::try_from(n).ok()),
            b"repl-stream-db" => {
                self.position.database = number().and_then(|n| u32::try_from(n).ok())
            }
            _ if name == DIVERGED_AUX_FIELD.as_bytes() => self.position.has_diverged = true,
            _ if name == FilterDefaults::AUX_FIELD.as_bytes() => {
                self.position.filter_defaults = Some(FilterDefaults::parse(value))
            }
            _ if name == LogSummary::AUX_FIELD.as_bytes() => {
                self.position.log_summary = LogSummary::decode(value)
            }
            _ if self.verifies_only => {}
            b"redis-ver" | b"valkey-ver" => {
                let version = String::from_utf8_lossy(value).escape_debug().to_string();
                ringfort_server::notice!("The RDB was written by version {version}");
            }
            b"ctime" => {
                let made_s = number().unwrap_or(0);
                let age_s = (clock::wall_clock_ms() / 1000).saturating_sub(made_s).max(0);
                ringfort_server::notice!("The RDB is {age_s} seconds old");
            }
            b"used-mem" => {
                let megabytes = number().unwrap_or(0) as f64 / f64::from(1 << 20);
                ringfort_server::notice!("The server that wrote the RDB used {megabytes:.2} MiB");
            }
            _ => {}
        }
    }

    /// Skips a key whose collection is empty, instead of failing the load, as Redis does since 7.0.
    fn skip_empty_key(&self, cx: &impl Context, key: &[u8]) {
        /// The maximum number of empty keys, skipped while loading an RDB, whose names are logged.
        const NAMED: u64 = 10;
        if self.verifies_only {
            return;
        }
        if cx.persistence().shared.loading.keys_empty.fetch_add(1, Relaxed) < NAMED {
            ringfort_server::notice!("{}: {}", log_text::EMPTY_KEY, String::from_utf8_lossy(key));
        }
    }

    fn distribute(&mut self, cx: &mut impl Context, entry: Entry) {
        if self.verifies_only {
            return;
        }
        let has_expired =
            self.drops_expired && entry.expire_at.is_some_and(|at| cx.now().wall_ms > at);
        if has_expired {
            cx.persistence().shared.loading.keys_expired.fetch_add(1, Relaxed);
        } else {
            self.uncounted_keys += 1;
        }
        if has_expired && !self.position.is_known() {
            return;
        }
        self.pace.count(1);
        let access =
            eviction::restored_access(entry.access, &cx.keyspace().settings, cx.now().wall_ms);
        let owner =
            if cx.workers() == 1 { 0 } else { slot::slot_of(&entry.key).worker(cx.workers()) };
        // Small entries are batched even for this worker, so that their cache misses overlap.
        let is_small = match &entry.value {
            StoredValue::String(bytes) => bytes.len() <= SMALL_VALUE_BYTES,
            StoredValue::Integer(_) | StoredValue::Collection(_) => true,
        };
        if owner == cx.id() && !is_small {
            // The pending batch may have an earlier entry with the same key, which must not
            // overwrite this one. So that batch is inserted first.
            self.send(cx, owner);
            let target = cx.persistence_mut().load.as_mut().expect("a load is in progress");
            let key = target.databases[0].hasher().key(&entry.key);
            target.insert(self.database, &key, entry.value, entry.expire_at, access);
            return;
        }
        let batch = &mut self.batches[owner];
        batch.bytes.extend_from_slice(&entry.key);
        let value = match entry.value {
            StoredValue::String(Cow::Owned(bytes)) if bytes.len() >= BATCH_BYTES => {
                batch.owned_bytes += bytes.len();
                BatchValue::LongString(bytes)
            }
            StoredValue::String(bytes) => {
                ringfort_resp::copy::extend(&mut batch.bytes, &bytes);
                BatchValue::String(bytes.len() as u32)
            }
            StoredValue::Integer(number) => BatchValue::Integer(number),
            StoredValue::Collection(collection) => {
                batch.owned_bytes += collection.memory_bytes();
                BatchValue::Collection(collection)
            }
        };
        batch.entries.push(BatchEntry {
            database: self.database as u32,
            key_bytes: entry.key.len() as u32,
            value,
            expire_at: entry.expire_at,
            access,
        });
        if batch.bytes.len() + batch.owned_bytes >= BATCH_BYTES {
            let bytes = batch.bytes.capacity();
            let entries = batch.entries.capacity();
            self.send(cx, owner);
            // The next batch is likely to be similar, and would otherwise be copied as it grows.
            self.batches[owner].bytes.reserve(bytes);
            self.batches[owner].entries.reserve(entries);
        }
    }

    fn send(&mut self, cx: &mut impl Context, owner: usize) {
        let batch = std::mem::take(&mut self.batches[owner]);
        if batch.entries.is_empty() {
            return;
        }
        if owner == cx.id() {
            let target = cx.persistence_mut().load.as_mut();
            return target.expect("a load is in progress").insert_all(batch);
        }
        let bytes = batch.memory_bytes();
        self.in_flight.0.fetch_add(bytes, Relaxed);
        let reader = cx.id();
        let number = self.number;
        let in_flight = self.in_flight.clone();
        cx.post(owner, move |cx| {
            if let Some(target) =
                cx.persistence_mut().load.as_mut().filter(|target| target.number == number)
            {
                target.insert_all(batch);
            }
            // The loader's worker may be asleep, waiting for room. Subtracting there wakes it and
            // makes it check again.
            cx.post(reader, move |_| _ = in_flight.0.fetch_sub(bytes, Relaxed));
        });
    }
}

/// How to handle duplicate keys in an RDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duplicates {
    /// A duplicate key fails the load.
    Refuse,
    /// Of duplicate keys in an RDB, the later value wins. Used when the old data is already gone.
    KeepLast,
}

/// Replaces the dataset and the function libraries with the loaded ones while all stripes are
/// locked, and runs `inside` before unlocking them.
///
/// The caller must hold the exclusive right to take a snapshot ([`super::snapshot::interrupt`]),
/// because a running snapshot would be incomplete. Fails without changing anything if duplicate
/// keys are refused, or if functions conflict.
pub async fn commit<C: Context>(
    cx: &Handle<C>,
    load_guard: &LoadGuard,
    duplicates: Duplicates,
    inside: impl FnOnce(&mut C),
) -> Result<(), PersistenceError> {
    let locked = lock_all(cx).await;
    let result = commit_with(cx, &locked, load_guard, duplicates, inside).await;
    locked.release(cx);
    result
}

/// Replaces the dataset with the loaded data like [`commit`], for a caller that has already locked
/// all stripes.
pub(super) async fn commit_with<C: Context>(
    cx: &Handle<C>,
    locked: &TaskGuard,
    load_guard: &LoadGuard,
    duplicates: Duplicates,
    inside: impl FnOnce(&mut C),
) -> Result<(), PersistenceError> {
    let twice = on_all_workers(cx, |cx| {
        cx.persistence().load.as_ref().map_or(0, |target| target.duplicates)
    })
    .await;
    let twice = twice.iter().sum::<u64>();
    if twice > 0 {
        ringfort_server::warning!("The loaded data has {twice} duplicate keys");
    }
    if duplicates == Duplicates::Refuse && twice > 0 {
        drop_load(&mut *cx.borrow_mut(), load_guard.number);
        return Err(PersistenceError::DuplicateKey);
    }
    let loaded = take_functions(&*cx.borrow());
    let loaded = loaded.inspect_err(|_| drop_load(&mut *cx.borrow_mut(), load_guard.number))?;
    let replace = |cx: &mut C| {
        let target = cx
            .persistence_mut()
            .load
            .take()
            .expect("the running load has a target on every worker");
        let now = cx.now().wall_ms;
        let old = flush::replace_all(cx.keyspace_mut(), target.databases, now);
        cx.free_later(old);
    };
    locked.on_all_workers(cx, replace).await;
    let indexes = std::mem::take(&mut *lock(&cx.borrow().persistence().shared.loading.indexes));
    C::load_indexes(cx, locked, indexes).await;
    // Replace the functions too, even if the RDB has none.
    let functions = Arc::clone(cx.borrow().functions());
    let change = facts::begin(&functions).await;
    change.store(loaded);
    inside(&mut *cx.borrow_mut());
    Ok(())
}

/// Takes the function libraries that the load has read. Fails if their names conflict.
fn take_functions(cx: &impl Context) -> Result<Functions, PersistenceError> {
    let libraries = std::mem::take(&mut *lock(&cx.persistence().shared.loading.libraries));
    let functions = Functions::default().with(libraries, LibraryPolicy::Flush);
    functions.map_err(PersistenceError::LibraryConflict)
}

/// Flushes all databases without propagating anything.
pub async fn empty_data<C: Context>(cx: &Handle<C>) {
    let locked = lock_all(cx).await;
    C::load_indexes(cx, &locked, Blueprint::default()).await;
    let flush = |cx: &mut C| {
        let now = cx.now().wall_ms;
        let detached = flush::flush_all(cx.keyspace_mut(), now);
        cx.free_later(detached);
    };
    locked.on_all_workers(cx, flush).await;
    locked.release(cx);
}

/// Discards, on all workers, the not yet installed databases of the RDB load with ID `number`.
pub fn drop_load(cx: &mut impl Context, number: u64) {
    let loading = &cx.persistence().shared.loading;
    if loading.loads.load(Relaxed) == number {
        *lock(&loading.indexes) = Blueprint::default();
    }
    cx.post_all(move |cx| {
        if let Some(mut target) =
            cx.persistence_mut().load.take_if(|target| target.number == number)
        {
            let databases = target.databases.iter_mut().map(|database| database.clear().1);
            cx.free_later(databases);
        }
    });
}

/// Returns whether the databases do not hold a complete dataset: during a blocking load, or after a
/// batch of the primary's writes has failed halfway.
pub fn is_data_partial(cx: &impl Context) -> bool {
    let shared = &cx.persistence().shared;
    shared.loading_mode() == Some(Cause::Loading) || shared.history.is_inconsistent()
}

/// Opens a file on a background thread.
pub async fn open(cx: &Handle<impl Context>, path: &Path) -> Result<Arc<File>, PersistenceError> {
    let path = path.to_owned();
    Ok(Arc::new(blocking(cx, move || File::open(path)).await??))
}

/// Reads an RDB file into new databases that are not served yet or, with [`LoadPass::Verify`], only
/// verifies it. `drops_expired` skips expired keys, unless the file has a replication offset.
/// Returns its replication position and the offset of its end, after which an AOF may have
/// commands. An error includes the offset in the file.
pub async fn read_file(
    cx: &Handle<impl Context>,
    file: &Arc<File>,
    load_guard: &LoadGuard,
    drops_expired: bool,
    pass: LoadPass,
) -> Result<(StreamPosition, RdbEnd), PersistenceError> {
    /// The number of bytes of an RDB file parsed per event loop iteration.
    const FED_BYTES: usize = 256 << 10;
    let mut source = RdbSource::new(Arc::clone(file), own_waker(cx));
    let mut loader = Loader::new(&mut *cx.borrow_mut(), load_guard, drops_expired, pass);
    let mut rdb_bytes = None;
    while rdb_bytes.is_none() {
        let piece = source.next().await?;
        if piece.bytes.is_empty() {
            break;
        }
        for bytes in piece.bytes.chunks(FED_BYTES) {
            // Progress is compared with the file's size, so it counts compressed bytes.
            let progress_bytes = piece.file_bytes * bytes.len() as u64 / piece.bytes.len() as u64;
            loader.feed_counted(&mut *cx.borrow_mut(), bytes, progress_bytes)?;
            rdb_bytes = rdb_bytes.or(loader.take_end());
            next_iteration().await;
            loader.in_flight.clone().wait(cx).await;
            while loader.pause(cx).await {}
        }
    }
    loader.finish(&mut *cx.borrow_mut())?;
    if pass == LoadPass::Verify {
        take_functions(&*cx.borrow())?;
    }
    let end = source.finish(rdb_bytes.expect("a complete RDB has reported its end")).await?;
    Ok((loader.position, end))
}
