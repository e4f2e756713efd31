//! Takes snapshots for full syncs, SAVE and BGSAVE, one at a time and without forking.
//!
//! 1. **Wait.** Replicas that need a full sync are collected, and
//!    all of them get the same snapshot.
//! 2. **Snapshot point.** One worker, the *streamer*, briefly locks all stripes. Each worker starts
//!    its part ([`ringfort_core::keyspace::snapshot`]), and the log's end is read as the offset for
//!    FULLRESYNC. Clients are blocked only for this step, even during SAVE, which replies at the
//!    end.
//! 3. **Produce.** In each event loop iteration, after sending its replies, every worker serializes
//!    a chunk of one database.
//! 4. **Merge.** The streamer adds the RDB framing to the chunks ([`Merger`]) and passes them to
//!    the *sinks*: the workers of the replicas, which send them on their own sockets, and at most
//!    one file. Chunks are passed by reference, so only the kernel copies them.
//!
//! **Backpressure.** The workers may have [`CREDIT_BYTES`] in flight. A worker regains credit when
//! the slowest sink has sent the bytes.
//!
//! **Memory.** A snapshot costs that credit, the overwritten entries that `core::store::capture`
//! retains and, for a replica, the part of the log since the snapshot point that it has not
//! received.
//!
//! **Failure.** A failed sink is dropped. When none is left, the workers still finish the sweep
//! without producing output, so that all entries have the same mark at the next snapshot point.
//!
//! Only the files of SAVE and BGSAVE are compressed, if `rdbcompression` is set.

pub mod save;
pub mod sinks;
pub(crate) mod timeline;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_apply::history::log_own_writes;
use ringfort_apply::hold;
use ringfort_config::RdbCompat;
use ringfort_core::keyspace::guards::Loan;
use ringfort_core::keyspace::snapshot::{self, DatabaseSize};
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_engine::background::{self, BackgroundWork};
use ringfort_engine::locks::{TaskGuard, lock_all};
use ringfort_engine::scripts::Functions;
use ringfort_replication::identity::Replid;
use ringfort_replication::log::Reader;
use ringfort_replication::rdb::writer;
use ringfort_replication::snapshot::{Chunk, Merger, Owner, Saves, Schedule};
use ringfort_replication::synchronous::{LogSummary, Words};
use ringfort_search::contents::graphs;
use ringfort_search::indexes::{GraphParts, Indexes};
use ringfort_server::conditions::{self, until};
use ringfort_server::tasks::{Reply, ReplyTo, next_iteration, on_all_workers, on_worker};
use ringfort_server::{Handle, lock};
use ringfort_store::SnapshotPart;
use ringfort_store::rdb::module::INDEXES_AUX_FIELD;
use ringfort_store::rdb::{Format, NewerData, NewerVersions};
pub use save::{AtSnapshotPoint, save, save_before_all, save_locked, write_base};

use crate::file_sink::{FileResult, FileSink};
use crate::pace::Pace;
use crate::snapshot::sinks::{Sink, Streamer, sink_failed, sink_sent, update_merger};
use crate::snapshot::timeline::{SnapshotPurpose, Timeline};
use crate::{Context, Shared, configure_appender};

/// The size of a snapshot chunk in bytes; `CHUNK_ENTRIES` limits the entries examined for one. A
/// chunk is a worker's snapshot work per iteration, about 10 µs, and clients wait for it and for
/// its send.
const CHUNK_BYTES: usize = 8 << 10;
const CHUNK_ENTRIES: usize = 1024;

/// A worker whose keys no client has used for `IDLE_MS` produces chunks of `IDLE_SCALE` times the
/// size. That keeps their buffers below 64 KiB, where the allocator is fastest.
const IDLE_MS: u64 = 10;
const IDLE_SCALE: usize = 6;

/// The bytes of snapshot data that all workers together may have produced but not yet sent. This
/// allows several chunks each, so that one is always ready to send.
const CREDIT_BYTES: i64 = 1 << 20;

/// Values of at least this many bytes are passed to a snapshot by reference. For smaller ones a
/// copy is cheaper than a separate buffer (measured with the `gather` example of the net crate).
const REFERENCE_BYTES_MIN: usize = 2 << 10;

/// Collections of at least this many bytes are shared with the snapshot and serialized in slices. A
/// smaller one takes less than 0.1 ms.
const HELD_BYTES_MIN: usize = 64 << 10;

/// The state and statistics of snapshots that all workers share.
#[derive(Debug)]
pub(crate) struct SnapshotState {
    pub schedule: Schedule,
    pub saves: Saves,
    /// How long commands were blocked while the last snapshot was started, in microseconds.
    pub pause_us: u64,
    pub snapshots: u64,
    pub keys_done: u64,
    pub keys_total: u64,
    /// The progress and timing of the latest snapshot, for INFO. `None` before the first one.
    pub timeline: Option<Timeline>,
}

impl SnapshotState {
    pub(super) fn new(now_s: i64) -> SnapshotState {
        SnapshotState {
            schedule: Schedule::default(),
            saves: Saves::new(now_s),
            pause_us: 0,
            snapshots: 0,
            keys_done: 0,
            keys_total: 0,
            timeline: None,
        }
    }

    pub fn since_snapshot_point(&mut self) -> &mut Timeline {
        self.timeline.as_mut().expect("the timeline is created at the snapshot point")
    }
}

impl Shared {
    pub fn is_snapshot_running(&self) -> bool {
        lock(&self.snapshot).schedule.is_busy()
    }

    pub fn is_snapshot_cancelled(&self) -> bool {
        lock(&self.snapshot).schedule.is_cancelled()
    }

    /// Returns the keys that the running snapshot has scanned, and their total.
    pub fn snapshot_progress(&self) -> Option<(u64, u64)> {
        let state = lock(&self.snapshot);
        state.schedule.is_busy().then_some((state.keys_done, state.keys_total))
    }

    /// Returns the client IDs of the replicas that own the running snapshot, if any do.
    pub fn snapshot_replicas(&self) -> Option<Vec<u64>> {
        lock(&self.snapshot).schedule.replicas().map(<[u64]>::to_vec)
    }

    /// Returns whether a snapshot could not start since the last call, because one was running.
    pub fn take_snapshot_awaited(&self) -> bool {
        lock(&self.snapshot).schedule.take_awaited()
    }

    /// Records the end of a snapshot, and whether any recipient got all of it.
    pub fn note_snapshot_ended(&self, is_taken: bool) {
        lock(&self.snapshot).since_snapshot_point().end(is_taken);
    }

    pub fn schedule_save(&self) {
        lock(&self.snapshot).saves.schedule();
    }
}

/// One worker's snapshot state: for serializing its own keys and, on the worker that coordinates
/// the snapshot, for merging the output of all workers.
pub struct WorkerSnapshot<C> {
    producer: Option<Producer>,
    streamer: Option<Streamer<C>>,
    /// A task has locked all stripes, and lets this worker read the ones it owns for the running
    /// snapshot.
    loan: Option<Loan>,
    /// Set from the snapshot point until the producer's first turn, in which it sends these parts.
    early_parts: Option<Vec<SnapshotPart>>,
    /// The number of snapshot files that are being written for this worker.
    open_files: usize,
    /// The graphs of vector indexes, which the streamer writes after its keys.
    graphs: GraphParts,
}

struct Producer {
    streamer: usize,
    credit: i64,
    pace: Pace,
    /// Serializing keys for the snapshot is paused to honour `rdb-key-save-delay`.
    is_paused: bool,
    /// The snapshot's output is discarded, so this worker ignores `rdb-key-save-delay`.
    is_discarded: bool,
    /// The worker's count of key reads and writes, and when it last changed.
    last_use: (u64, u64),
}

impl Producer {
    /// Returns the factor for the size of the next chunk, given the count of key reads and writes.
    fn scale(&mut self, uses: u64, now_ms: u64) -> usize {
        if uses != self.last_use.0 {
            self.last_use = (uses, now_ms);
        }
        if now_ms - self.last_use.1 >= IDLE_MS { IDLE_SCALE } else { 1 }
    }
}

/// A snapshot point: its position in the replication stream and the dataset's size at that time.
pub struct SnapshotPoint {
    pub offset: u64,
    pub replid: Replid,
    /// The database selected in a replica's stream at the snapshot point. `None` on a primary,
    /// which emits SELECT afterwards.
    pub database: Option<u32>,
    pub newer_data: NewerData,
    /// Whether the RDB may include the replication offset, so that a restart from it can resume
    /// replication there.
    is_resumable: bool,
    log_summary: Option<LogSummary>,
    dialect: Dialect,
    sizes: Vec<DatabaseSize>,
    functions: Functions,
    indexes: Arc<Indexes>,
    /// The RDB version that is written.
    version: u16,
    dirty: u64,
    /// The requested readers of the replication log, for replicas or the AOF, positioned at the
    /// snapshot point.
    pub readers: Vec<Option<Reader>>,
}

impl<C> WorkerSnapshot<C> {
    pub(crate) fn new() -> Self {
        WorkerSnapshot {
            producer: None,
            streamer: None,
            loan: None,
            early_parts: None,
            open_files: 0,
            graphs: GraphParts::default(),
        }
    }

    /// Whether this worker takes part in a snapshot.
    pub fn is_running(&self) -> bool {
        self.early_parts.is_some() || self.producer.is_some() || self.streamer.is_some()
    }

    /// Whether this worker takes part in a snapshot, or has yet to write the end of one.
    #[inline]
    pub fn holds_data(&self) -> bool {
        self.is_running() || self.open_files > 0
    }

    /// Returns whether this worker can serialize a chunk of the running snapshot now.
    pub fn has_work(&self) -> bool {
        self.producer.as_ref().is_some_and(|producer| producer.credit > 0 && !producer.is_paused)
    }

    /// Disables `rdb-key-save-delay` for a cancelled snapshot, whose remaining scan of the keys
    /// produces no output.
    fn hurry(&mut self) {
        if let Some(producer) = &mut self.producer {
            (producer.is_discarded, producer.is_paused) = (true, false);
        }
        self.graphs = GraphParts::default();
    }
}

/// A guard that freezes the dataset until [`FrozenDataset::end`]: the link to the primary is held,
/// and all stripes are locked.
pub struct FrozenDataset {
    locked: TaskGuard,
    /// When locking all stripes to freeze the dataset began, in monotonic microseconds.
    since_us: u64,
}

impl FrozenDataset {
    pub async fn begin(cx: &Handle<impl Context>) -> FrozenDataset {
        hold::begin(cx).await;
        let since_us = ringfort_net::clock::monotonic_us();
        let locked = lock_all(cx).await;
        FrozenDataset { locked, since_us }
    }

    pub fn locked(&self) -> &TaskGuard {
        &self.locked
    }

    /// Allows or stops the workers' use of their locked stripes for the running snapshot.
    async fn lend<C: Context>(&self, cx: &Handle<C>, is_lent: bool) {
        let loan = is_lent.then(|| self.locked.loan());
        let lend = move |cx: &mut C| {
            let own = cx.keyspace().own;
            cx.persistence_mut().snapshot.loan =
                loan.as_ref().map(|it| it.filter(|stripe| own.has(stripe)));
        };
        on_all_workers(cx, lend).await;
    }

    pub async fn end(self, cx: &Handle<impl Context>) {
        self.locked.release(cx);
        hold::end(cx).await;
    }
}

/// Options for starting a snapshot.
pub struct SnapshotOptions<C> {
    purpose: SnapshotPurpose,
    options: snapshot::Options,
    /// The newer RDB versions that the snapshot's recipients read. One is used if the data needs
    /// it.
    newer_versions: NewerVersions,
    /// Start the replication log at the snapshot point if it is not active.
    log_it: bool,
    /// The number of replication log readers to create at the snapshot point: one per replica, or
    /// one for the AOF.
    readers: usize,
    /// Whether keys that the log overwrites may be left out
    /// ([`ringfort_commands::omission`]).
    omits: bool,
    log_end: LogEnd<C>,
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
            log_it: true,
            readers: replicas,
            omits,
            log_end,
        }
    }
}

fn capture_options(cx: &impl Context, compress: bool, newer: NewerVersions) -> snapshot::Options {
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

/// Starts a snapshot on each worker and returns its snapshot point, like [`take_point`], for a caller that
/// has already locked all stripes with a [`FrozenDataset`].
async fn snapshot_frozen<C: Context>(
    cx: &Handle<C>,
    frozen: &FrozenDataset,
    snapshot_options: SnapshotOptions<C>,
) -> SnapshotPoint {
    let SnapshotOptions { purpose, mut options, newer_versions, log_it, readers, omits, log_end } =
        snapshot_options;
    let parts = on_all_workers(cx, newer_data).await;
    let newer_data = parts.into_iter().fold(NewerData::default(), NewerData::union);
    options.format.version = newer_versions.best_for(newer_data).unwrap_or(options.format.version);
    let version = options.format.version;
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    // The link may have failed while this snapshot waited for it.
    if shared.history.is_inconsistent() {
        cancel(&mut *cx.borrow_mut());
    }
    // Do not use the node's role, which changes earlier. The log is this node's own until a role
    // change has locked all stripes.
    let primary = !cx.borrow().keyspace().settings.is_replica;
    if log_it {
        shared.history.start_log();
    }
    let logged = shared.history.log.is_active();
    let is_for_replicas = readers > 0;
    let begin = move |cx: &mut C| {
        // Only a role change disables propagation.
        cx.keyspace_mut().propagated.enabled |= primary && logged;
        cx.keyspace_mut().snapshot_omits = omits;
        cx.persistence_mut().snapshot.early_parts = Some(Vec::new());
        cx.publish_memory_use();
        let mut sizes = snapshot::begin(cx.keyspace_mut(), options);
        let lacks_imports =
            begin_arrivals_capture(cx, options, is_for_replicas, &mut sizes, primary && logged);
        (sizes, cx.keyspace().stats.dirty, lacks_imports)
    };
    let parts = frozen.locked.on_all_workers(cx, begin).await;
    // A primary emits SELECT after the snapshot point. A replica's stream continues in its current
    // database.
    let stream_database = on_worker(cx, 0, |cx| cx.stream().database as u32).await;
    let database = (!primary).then_some(stream_database);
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
    let mut sizes = vec![DatabaseSize::default(); parts[0].0.len()];
    let (mut dirty, mut lacks_keys) = (0, shared.history.has_evicted());
    for (part, changes, lacks_imports) in parts {
        dirty += changes;
        lacks_keys |= lacks_imports;
        for (sum, size) in sizes.iter_mut().zip(part) {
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
        log_summary,
        dialect: shared.history.dialect(),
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
        field_ttls: keyspace.databases.iter().any(|it| it.field_expiries() > 0),
        extended_streams: keyspace.databases.iter().any(|it| it.extended_streams() > 0),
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

/// Takes the exclusive right to take a snapshot. Returns false if a snapshot is in progress.
pub fn try_reserve(cx: &impl Context, owner: Owner) -> bool {
    let is_reserved = lock(&cx.persistence().shared.snapshot).schedule.try_begin(owner);
    if is_reserved {
        configure_appender(cx);
    }
    is_reserved
}

/// Cancels the running snapshot, if any. It ends asynchronously.
pub fn cancel(cx: &mut impl Context) {
    cancel_if(cx, Schedule::cancel);
}

/// Aborts the running snapshot for lack of memory, which counts as a failure. Returns whether there
/// was one.
pub fn abort_for_memory(cx: &mut impl Context) -> bool {
    cancel_if(cx, Schedule::abort_for_memory)
}

/// Cancels a running BGSAVE for FLUSHALL or BGSAVE CANCEL. Returns whether there was one.
pub fn cancel_background_save(cx: &mut impl Context) -> bool {
    cancel_if(cx, Schedule::handle_flush)
}

/// Removes the replica with client ID `id` from the running snapshot, and cancels the snapshot if
/// no replica is left.
pub fn forget_sink(cx: &mut impl Context, id: u64) {
    cancel_if(cx, |schedule| schedule.handle_replica_lost(id));
}

fn cancel_if(cx: &mut impl Context, input: impl FnOnce(&mut Schedule) -> bool) -> bool {
    let is_cancelled = input(&mut lock(&cx.persistence().shared.snapshot).schedule);
    if is_cancelled {
        // Defer this: it closes connections, and the caller may be serving one of them.
        let handle = cx.task_handle();
        cx.spawn(async move { handle.borrow_mut().post_all(drop_cancelled_sinks) });
    }
    is_cancelled
}

fn drop_cancelled_sinks(cx: &mut impl Context) {
    if lock(&cx.persistence().shared.snapshot).schedule.is_cancelled() {
        update_merger(cx, Merger::cancel);
    }
}

/// Waits until a cancelled snapshot has ended, if there is one.
pub async fn wait_for_cancelled(cx: &Handle<impl Context>) {
    until(cx, |it| !lock(&it.persistence().shared.snapshot).schedule.is_winding_down()).await;
}

/// Cancels any running snapshot and takes the exclusive right to start one, for example before the
/// databases are replaced. Replicas that were receiving the snapshot are disconnected, and a
/// partial file is deleted. Call [`release`] afterwards.
pub async fn interrupt(cx: &Handle<impl Context>) {
    while !try_reserve(&*cx.borrow(), Owner::Task) {
        cancel(&mut *cx.borrow_mut());
        next_iteration().await;
        // Another snapshot may begin as soon as this one has ended, and must be cancelled too.
        wait_for_cancelled(cx).await;
    }
}

/// Releases the exclusive right to take a snapshot, and starts a pending full sync, BGSAVE or AOF
/// rewrite. Call this once all workers have finished scanning their keys.
pub fn release<C: Context>(cx: &Handle<C>) {
    let mut cx = cx.borrow_mut();
    lock(&cx.persistence().shared.snapshot).schedule.end();
    conditions::wake_all(&mut *cx);
    configure_appender(&*cx);
    cx.post(0, C::start_next_snapshot);
}

impl SnapshotPoint {
    fn header(&self, cx: &impl Context) -> Vec<u8> {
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
        if let Some(summary) = &self.log_summary {
            writer::write_aux(&mut out, LogSummary::AUX_FIELD, summary.encode().as_bytes());
        }
        if self.indexes.catalog.stamp().version > 0 {
            writer::write_aux(&mut out, INDEXES_AUX_FIELD, &self.indexes.catalog.encode());
        }
        if self.dialect != Dialect::default() {
            writer::write_aux(&mut out, Dialect::AUX_FIELD, self.dialect.name().as_bytes());
        }
        self.functions.write_rdb(&mut out, self.version);
        out
    }
}

/// Streams the snapshot that began at `point` to the replicas and the file in `sinks`. Returns when
/// every worker has delivered its part.
pub async fn stream<C: Context>(cx: &Handle<C>, point: SnapshotPoint, sinks: Vec<Sink<C>>) {
    let answer = {
        let mut cx = cx.borrow_mut();
        let header = point.header(&*cx);
        let has_checksum = cx.config().persistence.rdbchecksum;
        let (done, answer) = cx.calls().expect();
        let workers = cx.workers();
        let now_ms = cx.now().mono_ms();
        let kinds = sinks.iter().map(Sink::kind);
        let merger = Merger::new(kinds, workers, point.sizes, has_checksum, point.offset, now_ms);
        cx.persistence_mut().snapshot.streamer = Some(Streamer { merger, sinks, done });
        cx.persistence_mut().snapshot.graphs = GraphParts::of(&point.indexes);
        drop(point.indexes);
        let (streamer, credit) = (cx.id(), CREDIT_BYTES / workers as i64);
        cx.post_all(move |cx| {
            let (pace, last_use) = (Pace::begin(), (0, cx.now().mono_ms()));
            cx.persistence_mut().snapshot.producer = Some(Producer {
                streamer,
                credit,
                pace,
                is_paused: false,
                is_discarded: false,
                last_use,
            });
        });
        // Only now: if every sink fails at once, the workers must already have their producers.
        update_merger(&mut *cx, |merger| merger.write(header));
        drop_cancelled_sinks(&mut *cx);
        answer
    };
    answer.await;
    cx.borrow_mut().persistence_mut().snapshot.streamer = None;
    if cx.borrow().keyspace().snapshot_omits {
        on_all_workers(cx, |cx| cx.keyspace_mut().snapshot_omits = false).await;
    }
}

/// Serializes the next chunk of this worker's keys for the running snapshot and sends it to the
/// merging worker, or reports that none are left. Call this only if
/// [`WorkerSnapshot::has_work`] is true.
#[cold]
pub fn produce_chunk(cx: &mut impl Context) {
    /// The chunks per turn in the lock queue. They take about a millisecond.
    const CHUNKS_PER_TURN: usize = 64;
    for part in cx.persistence_mut().snapshot.early_parts.take().unwrap_or_default() {
        submit_chunk(cx, part);
    }
    produce_chunk_with(cx, cx.persistence().snapshot.loan.clone().as_ref());
    background::queue_for_missed_stripes(cx, BackgroundWork::Snapshot, |cx, loan| {
        for _ in 0..CHUNKS_PER_TURN {
            if cx.persistence().snapshot.has_work() {
                produce_chunk_with(cx, Some(loan));
            }
        }
    });
}

fn produce_chunk_with(cx: &mut impl Context, loan: Option<&Loan>) {
    let (stats, now_ms) = (&cx.keyspace().stats, cx.now().mono_ms());
    let uses = stats.keyspace_hits + stats.keyspace_misses + stats.dirty;
    // `rdb-key-save-delay` is checked between chunks.
    let is_paced = cx.config().persistence.rdb_key_save_delay != 0;
    let producer = cx.persistence_mut().snapshot.producer.as_mut().filter(|_| !is_paced);
    let scale = producer.map_or(1, |producer| producer.scale(uses, now_ms));
    let captured = next_imported_part(cx).or_else(|| {
        background::step(cx, loan, |cx| {
            snapshot::step_scaled(cx.keyspace_mut(), CHUNK_ENTRIES, scale)
        })
    });
    let published = &cx.counters()[cx.id()].handed_over_bytes;
    if scale == 1 || published.load(Relaxed) > 0 {
        publish_handed_over_bytes(cx);
    }
    match captured.or_else(|| next_graph_part(cx)) {
        Some(captured) => submit_chunk(cx, captured),
        None => {
            let producer = cx.persistence_mut().snapshot.producer.take();
            let streamer = producer.expect("the caller checked that there is a producer").streamer;
            lock(&cx.persistence().shared.snapshot).since_snapshot_point().swept(cx.id());
            cx.post(streamer, take_end);
        }
    }
}

/// Pauses or resumes this worker's part of the snapshot according to `rdb-key-save-delay`. Call it
/// periodically.
pub fn keep_pace(cx: &mut impl Context) {
    let delay = cx.config().persistence.rdb_key_save_delay;
    if let Some(producer) = &mut cx.persistence_mut().snapshot.producer {
        producer.is_paused = !producer.is_discarded && producer.pace.is_ahead(delay);
    }
}

/// Publishes how many bytes of old values this worker holds for a running snapshot.
pub fn publish_handed_over_bytes(cx: &impl Context) {
    let is_running = cx.persistence().snapshot.is_running();
    let bytes = if is_running { snapshot::handed_over_bytes(cx.keyspace()) } else { 0 };
    cx.counters()[cx.id()].handed_over_bytes.store(bytes, Relaxed);
}

/// Sends a chunk of the running snapshot to the worker that merges the chunks into one RDB.
fn submit_chunk(cx: &mut impl Context, captured: SnapshotPart) {
    let (worker_id, workers) = (cx.id(), cx.workers());
    let state = &mut cx.persistence_mut().snapshot;
    if let Some(parts) = &mut state.early_parts {
        return parts.push(captured);
    }
    let producer = state.producer.as_mut().expect("a producer ends after its last part");
    if captured.bytes.is_empty() && captured.entries + captured.omitted == 0 {
        return;
    }
    let streamer = producer.streamer;
    producer.credit -= captured.bytes.len() as i64;
    // Scale the count, because all workers produce keys in parallel.
    producer.pace.count(captured.entries * workers as u64);
    keep_pace(cx);
    let wants_crc = cx.config().persistence.rdbchecksum;
    let crc = if wants_crc { captured.bytes.checksum(0) } else { 0 };
    cx.post(streamer, move |cx| take_chunk(cx, Chunk { worker: worker_id, part: captured, crc }));
}

fn take_chunk(cx: &mut impl Context, chunk: Chunk) {
    let mut report = lock(&cx.persistence().shared.snapshot);
    let Chunk { worker: worker_id, part, .. } = &chunk;
    report.keys_done += part.entries + part.omitted;
    report.since_snapshot_point().note_chunk(*worker_id, part.entries, part.bytes.len());
    drop(report);
    update_merger(cx, |merger| merger.handle_chunk(chunk));
}

/// Records that one worker has delivered its whole part of the running snapshot.
fn take_end(cx: &mut impl Context) {
    // Each omitting write was logged before its stripe's scan could end. Only a single worker
    // keeps writes after unlocking.
    cx.publish_propagated();
    let log_end = cx.history().log.end();
    update_merger(cx, |merger| merger.handle_worker_ended(log_end));
}

/// Returns the RDB version for a reader of the `newer` versions, unless the data needs one of those
/// ([`NewerData`]).
pub fn rdb_version(cx: &impl Context, newer: NewerVersions) -> u16 {
    writer::version(cx.config().persistence.rdb_compat == RdbCompat::Nine && newer.is_empty())
}

/// Creates a file sink for a snapshot. Also returns a future for the result of writing the file.
pub fn file_sink(cx: &mut impl Context, path: PathBuf) -> (FileSink, Reply<FileResult>) {
    let (reply_to, answer) = ReplyTo::new(cx.id());
    cx.persistence_mut().snapshot.open_files += 1;
    let sink = FileSink::create(
        cx,
        path,
        |cx, bytes| sink_sent(cx, None, bytes),
        move |cx, done| {
            cx.persistence_mut().snapshot.open_files -= 1;
            if done.is_err() {
                sink_failed(cx, None);
            }
            reply_to.send(cx, done);
        },
    );
    (sink, answer)
}

/// Starts a snapshot of the keys imported by slot migrations. With `is_for_replicas` (for
/// replicas or the AOF) it includes them and adds their counts to `sizes`, because the log
/// continues from it. A plain save does not: after a restart the migration never happened.
/// `is_logged` turns on the propagation of later imports. Returns whether any keys are left out.
fn begin_arrivals_capture(
    cx: &mut impl Context,
    options: snapshot::Options,
    is_for_replicas: bool,
    sizes: &mut [DatabaseSize],
    is_logged: bool,
) -> bool {
    let mut lacks_keys = false;
    for keyspace in cx.imported_keys() {
        keyspace.propagated.enabled |= is_logged;
        let own = snapshot::begin(keyspace, options);
        if !is_for_replicas {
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

/// Returns the running snapshot's next part from the imports of slot migrations. They come first,
/// and one after the other, because a part may end in the middle of an entry.
fn next_graph_part(cx: &mut impl Context) -> Option<SnapshotPart> {
    let (value, mut part) =
        (cx.persistence_mut().snapshot.graphs.next_part()?, SnapshotPart::default());
    if !value.is_empty() {
        writer::write_aux(part.bytes.tail(), graphs::AUX_FIELD, &value);
    }
    Some(part)
}

fn next_imported_part(cx: &mut impl Context) -> Option<SnapshotPart> {
    cx.imported_keys().find_map(|keyspace| snapshot::step(keyspace, CHUNK_ENTRIES))
}

/// Gives the running snapshot, if any, the rest of the imported keys. Call it before the key space
/// of an import disappears.
pub fn capture_imports(cx: &mut impl Context) {
    while let Some(part) = next_imported_part(cx) {
        submit_chunk(cx, part);
    }
}
