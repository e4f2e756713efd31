//! The snapshot point: the instant, with all stripes locked, whose data a snapshot contains.

use std::sync::Arc;

use ringfort_apply::history::log_own_writes;
use ringfort_apply::hold;
use ringfort_config::RdbCompat;
use ringfort_core::keyspace::snapshot::{self, DatabaseSize};
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_core::propagation::filter_defaults::FilterDefaults;
use ringfort_engine::locks::{TaskGuard, lock_all};
use ringfort_engine::scripts::Functions;
use ringfort_replication::identity::Replid;
use ringfort_replication::log::Reader;
use ringfort_replication::rdb::writer;
use ringfort_replication::synchronous::{LogSummary, Words};
use ringfort_search::indexes::Indexes;
use ringfort_server::tasks::{on_all_workers, on_worker};
use ringfort_server::{Handle, lock};
use ringfort_store::rdb::module::INDEXES_AUX_FIELD;
use ringfort_store::rdb::{Format, NewerData, NewerVersions};

use crate::Context;
use crate::snapshot::chunk_size::CHUNK_BYTES;
use crate::snapshot::reservation::cancel;
use crate::snapshot::timeline::{SnapshotPurpose, Timeline};

/// Values of at least this many bytes are passed to a snapshot by reference. For smaller ones a
/// copy is cheaper than a separate buffer (measured with the `gather` example of the net crate).
const REFERENCE_BYTES_MIN: usize = 2 << 10;

/// Collections of at least this many bytes are shared with the snapshot and serialized in slices. A
/// smaller one takes less than 0.1 ms.
const HELD_BYTES_MIN: usize = 64 << 10;

/// A snapshot point: its position in the replication stream and the dataset's size at that time.
pub struct SnapshotPoint {
    /// The end of the replication log at the snapshot point.
    pub offset: u64,
    /// The replication ID that `offset` belongs to.
    pub replid: Replid,
    /// The database selected in a replica's stream at the snapshot point. `None` on a primary,
    /// which emits SELECT afterwards.
    pub database: Option<u32>,
    /// The kinds of data in the snapshot that need a newer RDB version.
    pub newer_data: NewerData,
    /// Whether the RDB may include the replication offset, so that a restart from it can resume
    /// replication there.
    is_resumable: bool,
    has_diverged: bool,
    log_summary: Option<LogSummary>,
    dialect: Dialect,
    filter_defaults: FilterDefaults,
    pub(super) sizes: Vec<DatabaseSize>,
    functions: Functions,
    pub(super) indexes: Arc<Indexes>,
    /// The RDB version that is written.
    version: u16,
    pub(super) dirty: u64,
    /// The requested readers of the replication log, for replicas or the AOF, positioned at the
    /// snapshot point.
    pub readers: Vec<Option<Reader>>,
}

/// What one worker reports at the snapshot point.
struct WorkerPoint {
    sizes: Vec<DatabaseSize>,
    /// The worker's count of changes to the dataset.
    dirty: u64,
    /// Whether the snapshot leaves out keys of the worker's running slot imports.
    lacks_imports: bool,
}

/// A guard that freezes the dataset until [`FrozenDataset::end`]: the link to the primary is held,
/// and all stripes are locked.
pub struct FrozenDataset {
    locked: TaskGuard,
    /// When locking all stripes to freeze the dataset began, in monotonic microseconds.
    since_us: u64,
}

impl FrozenDataset {
    /// Holds the primary's stream, and then locks all stripes.
    pub async fn begin(cx: &Handle<impl Context>) -> FrozenDataset {
        hold::begin(cx).await;
        let since_us = ringfort_net::clock::monotonic_us();
        let locked = lock_all(cx).await;
        FrozenDataset { locked, since_us }
    }

    /// Returns the guard of all stripes.
    pub fn locked(&self) -> &TaskGuard {
        &self.locked
    }

    /// Allows or stops the workers' use of their locked stripes for the running snapshot. A
    /// snapshot of a frozen dataset could otherwise never lock them.
    pub(super) async fn set_readable<C: Context>(&self, cx: &Handle<C>, is_readable: bool) {
        let parked_ref = if is_readable { Some(self.locked.parked_ref()) } else { None };
        let set_own_stripes = move |cx: &mut C| {
            let own = cx.keyspace().own;
            cx.persistence_mut().snapshot.parked_ref =
                parked_ref.as_ref().map(|all| all.filter(|stripe| own.has(stripe)));
        };
        on_all_workers(cx, set_own_stripes).await;
    }

    /// Unlocks the stripes, and lets the primary's stream continue.
    pub async fn end(self, cx: &Handle<impl Context>) {
        self.locked.release(cx);
        hold::end(cx).await;
    }
}

/// Options for starting a snapshot.
pub struct SnapshotOptions<C> {
    pub(super) purpose: SnapshotPurpose,
    pub(super) options: snapshot::Options,
    /// The newer RDB versions that the snapshot's recipients read. One is used if the data needs
    /// it.
    pub(super) newer_versions: NewerVersions,
    /// Start the replication log at the snapshot point if it is not active.
    pub(super) starts_log: bool,
    /// The number of replication log readers to create at the snapshot point: one per replica, or
    /// one for the AOF.
    pub(super) readers: usize,
    /// Whether the keys of running slot imports are included. The log continues from them, and the
    /// source of an import that completes deletes its own.
    pub(super) keeps_imports: bool,
    /// Whether keys that the log overwrites may be left out
    /// ([`ringfort_commands::omission`]).
    pub(super) omits: bool,
    pub(super) log_end: LogEnd<C>,
}

/// Returns the offset of the log's end, and the summary of the log up to there that a synchronous
/// member needs.
pub type LogEnd<C> = fn(&C) -> (u64, Option<LogSummary>);

impl<C: Context> SnapshotOptions<C> {
    /// Returns the options for a full sync of this many `replicas`. The first reads
    /// `newer_versions`, and `omits` says whether all use an interleaved sync.
    pub fn for_replicas(
        cx: &C,
        replicas: usize,
        newer_versions: NewerVersions,
        omits: bool,
        log_end: LogEnd<C>,
    ) -> Self {
        SnapshotOptions {
            purpose: SnapshotPurpose::Sync,
            options: capture_options(cx, false, newer_versions),
            newer_versions,
            starts_log: true,
            readers: replicas,
            keeps_imports: true,
            omits,
            log_end,
        }
    }
}

pub(super) fn capture_options(
    cx: &impl Context,
    compress: bool,
    newer: NewerVersions,
) -> snapshot::Options {
    snapshot::Options {
        format: Format { version: rdb_version(cx, newer), compress },
        reference_bytes_min: REFERENCE_BYTES_MIN,
        held_bytes_min: HELD_BYTES_MIN,
        part_bytes: CHUNK_BYTES,
        now: cx.now().wall_ms,
    }
}

/// Starts a snapshot: briefly locks all stripes, begins the snapshot on each worker, and returns
/// its snapshot point with the replication offset.
pub async fn take_point<C: Context>(
    cx: &Handle<C>,
    snapshot_options: SnapshotOptions<C>,
) -> SnapshotPoint {
    let frozen = FrozenDataset::begin(cx).await;
    let point = snapshot_frozen(cx, &frozen, snapshot_options).await;
    frozen.end(cx).await;
    point
}

/// Starts a snapshot on each worker and returns its snapshot point, like [`take_point`], for a
/// caller that has already locked all stripes with a [`FrozenDataset`].
pub(super) async fn snapshot_frozen<C: Context>(
    cx: &Handle<C>,
    frozen: &FrozenDataset,
    snapshot_options: SnapshotOptions<C>,
) -> SnapshotPoint {
    let SnapshotOptions { purpose, mut options, newer_versions, log_end, .. } = snapshot_options;
    let SnapshotOptions { starts_log, readers, keeps_imports, omits, .. } = snapshot_options;
    let parts = on_all_workers(cx, |cx| newer_data(cx)).await;
    cx.borrow().note_snapshot_point();
    let newer_data = parts.into_iter().fold(NewerData::default(), NewerData::union);
    options.format.version = newer_versions.best_for(newer_data).unwrap_or(options.format.version);
    let version = options.format.version;
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    // The link may have failed halfway through a transaction while this snapshot waited for it.
    // Such data matches no offset, and must not be saved.
    if shared.history.is_inconsistent() {
        cancel(&mut *cx.borrow_mut());
    }
    // Do not use the node's role, which changes earlier. The log is this node's own until a role
    // change has locked all stripes.
    let primary = !cx.borrow().keyspace().settings.is_replica;
    if starts_log {
        shared.history.start_log();
    }
    let logged = shared.history.log.is_active();
    let is_for_replicas = readers > 0;
    let begin = move |cx: &mut C| {
        // Only a role change disables propagation.
        cx.keyspace_mut().propagated.enabled |= primary && logged;
        cx.keyspace_mut().snapshot_omits = omits;
        cx.persistence_mut().snapshot.early_parts = Some(Vec::new());
        let mut sizes = snapshot::begin(cx.keyspace_mut(), options);
        let lacks_imports =
            begin_arrivals_capture(cx, options, keeps_imports, &mut sizes, primary && logged);
        WorkerPoint { sizes, dirty: cx.keyspace().stats.dirty, lacks_imports }
    };
    let parts = frozen.locked.on_all_workers(cx, begin).await;
    // A primary emits SELECT after the snapshot point. A replica's stream continues in its current
    // database.
    let stream_database = on_worker(cx, 0, |cx| cx.stream().database as u32).await;
    let database = if primary { None } else { Some(stream_database) };
    if primary {
        shared.history.log.forget_database();
    }
    let (offset, log_summary) = log_end(&*cx.borrow());
    let replid = shared.history.identity().replid();
    // Create the readers now, before the log can be trimmed past this offset.
    let readers = (0..readers).map(|_| shared.history.log.reader_at(offset)).collect();
    let pause_us = ringfort_net::clock::monotonic_us() - frozen.since_us;
    // Monitoring tools know the pause at the start of a snapshot by Redis's name.
    cx.borrow_mut().note_latency("fork", pause_us);
    let mut sizes = vec![DatabaseSize::default(); parts[0].sizes.len()];
    let mut dirty = 0;
    let mut lacks_keys = shared.history.has_evicted();
    for part in parts {
        dirty += part.dirty;
        lacks_keys |= part.lacks_imports;
        for (sum, size) in sizes.iter_mut().zip(part.sizes) {
            sum.keys += size.keys;
            sum.expiring += size.expiring;
        }
    }
    let mut report = lock(&shared.snapshot);
    report.pause_us = pause_us;
    report.snapshots += 1;
    report.timeline = Some(Timeline::new(purpose, frozen.since_us, offset, cx.borrow().workers()));
    report.keys_done = 0;
    report.keys_total = sizes.iter().map(|size| size.keys).sum();
    // A partial resynchronization would not restore the keys that a replica has evicted, or the
    // imported keys that a plain save leaves out.
    let is_resumable = logged && (is_for_replicas || !lacks_keys);
    let functions = Functions::clone(&cx.borrow().functions().current());
    SnapshotPoint {
        offset,
        replid,
        database,
        newer_data,
        is_resumable,
        has_diverged: !primary && shared.history.has_diverged(),
        log_summary,
        dialect: shared.history.dialect(),
        filter_defaults: shared.history.filter_defaults(),
        sizes,
        functions,
        indexes: Arc::clone(cx.borrow().indexes()),
        version,
        dirty,
        readers,
    }
}

/// Returns the kinds of data on this worker that need a newer RDB version, including in slots being
/// imported.
fn newer_data(cx: &mut impl Context) -> NewerData {
    let data_of = |keyspace: &Keyspace| NewerData {
        field_ttls: keyspace.databases.iter().any(|database| database.field_expiries() > 0),
        extended_streams: keyspace.databases.iter().any(|database| database.extended_streams() > 0),
    };
    let own = data_of(cx.keyspace());
    cx.imported_keys().fold(own, |data, keyspace| data.union(data_of(keyspace)))
}

/// Starts the replication log on this primary, if it is not active.
pub async fn begin_log(cx: &Handle<impl Context>) {
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    if shared.history.log.is_active() {
        return;
    }
    let frozen = FrozenDataset::begin(cx).await;
    shared.history.start_log();
    on_all_workers(cx, log_own_writes).await;
    frozen.end(cx).await;
}

impl SnapshotPoint {
    /// Describes the data that the snapshot's RDB version cannot store, if there is any.
    pub fn omitted_data(&self) -> Option<&'static str> {
        self.newer_data.omitted_by(self.version)
    }

    pub(super) fn header(&self, cx: &impl Context) -> Vec<u8> {
        let mut out = Vec::new();
        writer::write_header(&mut out, self.version);
        let replication = self.is_resumable.then(|| writer::ReplicationAuxFields {
            stream_database: self.database.unwrap_or(0),
            replid: self.replid.as_str(),
            repl_offset: self.offset,
        });
        let facts = writer::AuxFields {
            redis_version: ringfort_server::REDIS_VERSION,
            created_at_seconds: cx.now().wall_ms / 1000,
            used_memory_bytes: cx.memory_bytes(),
            replication,
        };
        writer::write_aux_fields(&mut out, &facts);
        if self.is_resumable && self.has_diverged {
            writer::write_aux(&mut out, writer::DIVERGED_AUX_FIELD, b"1");
        }
        if let Some(summary) = &self.log_summary {
            writer::write_aux(&mut out, LogSummary::AUX_FIELD, summary.encode().as_bytes());
        }
        if self.indexes.catalog.stamp().version > 0 {
            writer::write_aux(&mut out, INDEXES_AUX_FIELD, &self.indexes.catalog.encode());
        }
        if self.dialect != Dialect::default() {
            writer::write_aux(&mut out, Dialect::AUX_FIELD, self.dialect.name().as_bytes());
        }
        if !self.filter_defaults.is_standard() {
            let values = self.filter_defaults.to_string();
            writer::write_aux(&mut out, FilterDefaults::AUX_FIELD, values.as_bytes());
        }
        self.functions.write_rdb(&mut out, self.version);
        out
    }
}

/// Returns the RDB version for a reader of the `newer` versions, unless the data needs one of those
/// ([`NewerData`]).
pub fn rdb_version(cx: &impl Context, newer: NewerVersions) -> u16 {
    writer::version(cx.config().persistence.rdb_compat == RdbCompat::Nine && newer.is_empty())
}

/// Starts a snapshot of the keys imported by slot migrations. With `keeps_imports` it includes them
/// and adds their counts to `sizes`. A plain save does not, because a restart from it would have
/// keys of slots that this node does not own. `is_logged` turns on the propagation of later
/// imports. Returns whether any keys are left out.
fn begin_arrivals_capture(
    cx: &mut impl Context,
    options: snapshot::Options,
    keeps_imports: bool,
    sizes: &mut [DatabaseSize],
    is_logged: bool,
) -> bool {
    let mut lacks_keys = false;
    for keyspace in cx.imported_keys() {
        keyspace.propagated.enabled |= is_logged;
        let own = snapshot::begin(keyspace, options);
        if !keeps_imports {
            lacks_keys |= own.iter().any(|size| size.keys > 0);
            snapshot::abandon(keyspace);
            continue;
        }
        for (size, own) in sizes.iter_mut().zip(own) {
            size.keys += own.keys;
            size.expiring += own.expiring;
        }
    }
    lacks_keys
}
