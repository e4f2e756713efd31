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
pub mod timeline;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::keyspace::guards::Loan;
use ringfort_core::keyspace::snapshot::{self, DatabaseSize};
use ringfort_core::keyspace::view::Keyspace;
use ringfort_engine::BackgroundWork;
use ringfort_engine::locks::{TaskGuard, lock_all};
use ringfort_engine::scripts::Functions;
use ringfort_replication::identity::Replid;
use ringfort_replication::log::Reader;
use ringfort_replication::rdb::writer;
use ringfort_replication::snapshot::{Chunk, Merger, Owner, Saves, Schedule};
use ringfort_replication::synchronous::{LogSummary, Words};
use ringfort_server::conditions::{self, until};
use ringfort_server::tasks::{Reply, ReplyTo, next_iteration, on_all_workers, on_worker};
use ringfort_server::{Role, lock};
use ringfort_store::SnapshotPart;
use ringfort_store::rdb::{Format, NewerData, NewerVersions};
pub use save::{AtSnapshotPoint, save, save_before_all, save_locked, write_base};

use crate::history::log_own_writes;
use crate::persistence::file_sink::{FileResult, FileSink};
use crate::persistence::pace::Pace;
use crate::persistence::snapshot::sinks::{Sink, Streamer, sink_failed, sink_sent, update_merger};
use crate::persistence::snapshot::timeline::{SnapshotPurpose, Timeline};
use crate::persistence::{Dependents, schedule};
use crate::worker::{DataNode, Worker, WorkerHandle};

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
pub struct SnapshotState {
    pub schedule: Schedule,
    pub saves: Saves,
    /// How long commands were blocked while the last snapshot was started, in microseconds.
    pub cut_us: u64,
    pub cuts: u64,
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
            cut_us: 0,
            cuts: 0,
            keys_done: 0,
            keys_total: 0,
            timeline: None,
        }
    }

    pub fn since_snapshot_point(&mut self) -> &mut Timeline {
        self.timeline.as_mut().expect("the timeline is created at the snapshot point")
    }
}

/// One worker's snapshot state: for serializing its own keys and, on the worker that coordinates
/// the snapshot, for merging the output of all workers.
#[derive(Default)]
pub struct WorkerSnapshot {
    producer: Option<Producer>,
    streamer: Option<Streamer>,
    /// A task has locked all stripes, and lets this worker read the ones it owns for the running
    /// snapshot.
    loan: Option<Loan>,
    /// The worker has passed the snapshot point, but has not yet been set up to serialize its keys.
    is_starting: bool,
    /// The number of snapshot files that are being written for this worker.
    open_files: usize,
}

struct Producer {
    streamer: usize,
    credit: i64,
    pace: Pace,
    /// Serializing keys for the snapshot is paused to honour `rdb-key-save-delay`.
    rests: bool,
    /// The snapshot's output is discarded, so this worker ignores `rdb-key-save-delay`.
    hurries: bool,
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
    sizes: Vec<DatabaseSize>,
    functions: Functions,
    /// The RDB version that is written.
    version: u16,
    dirty: u64,
    /// The requested readers of the replication log, for replicas or the AOF, positioned at the
    /// snapshot point.
    pub readers: Vec<Option<Reader>>,
}

impl WorkerSnapshot {
    /// Whether this worker takes part in a snapshot.
    pub fn is_running(&self) -> bool {
        self.is_starting || self.producer.is_some() || self.streamer.is_some()
    }

    /// Whether this worker takes part in a snapshot, or has yet to write the end of one.
    #[inline]
    pub fn holds_data(&self) -> bool {
        self.is_running() || self.open_files > 0
    }

    /// Returns whether this worker can serialize a chunk of the running snapshot now.
    pub fn has_work(&self) -> bool {
        self.producer.as_ref().is_some_and(|producer| producer.credit > 0 && !producer.rests)
    }

    /// Pauses or resumes this worker's part of the snapshot according to `delay`, the value of
    /// `rdb-key-save-delay`.
    pub fn keep_pace(&mut self, delay: i32) {
        if let Some(producer) = &mut self.producer {
            producer.rests = !producer.hurries && producer.pace.is_ahead(delay);
        }
    }

    /// Disables `rdb-key-save-delay` for a cancelled snapshot, whose remaining scan of the keys
    /// produces no output.
    fn hurry(&mut self) {
        if let Some(producer) = &mut self.producer {
            (producer.hurries, producer.rests) = (true, false);
        }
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
    pub async fn begin(worker: &WorkerHandle) -> FrozenDataset {
        DataNode::hold_link(worker).await;
        let since_us = ringfort_net::clock::monotonic_us();
        let locked = lock_all(worker).await;
        FrozenDataset { locked, since_us }
    }

    pub fn locked(&self) -> &TaskGuard {
        &self.locked
    }

    /// Allows or stops the workers' use of their locked stripes for the running snapshot.
    async fn lend(&self, worker: &WorkerHandle, is_lent: bool) {
        let loan = is_lent.then(|| self.locked.loan());
        let lend = move |worker: &mut Worker| {
            let own = worker.keyspace().own;
            worker.node_mut().persistence.snapshot.loan =
                loan.as_ref().map(|it| it.filter(|stripe| own.has(stripe)));
        };
        on_all_workers(worker, lend).await;
    }

    pub async fn end(self, worker: &WorkerHandle) {
        self.locked.release(worker);
        on_worker(worker, 0, DataNode::end_link_hold).await;
    }
}

/// Options for starting a snapshot.
pub struct SnapshotOptions {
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
}

impl SnapshotOptions {
    /// Returns the options for a full sync of this many `replicas`. The first reads
    /// `newer_versions`, and `omits` says whether all use an interleaved sync.
    pub fn for_replicas(
        worker: &Worker,
        replicas: usize,
        newer_versions: NewerVersions,
        omits: bool,
    ) -> SnapshotOptions {
        SnapshotOptions {
            purpose: SnapshotPurpose::Sync,
            options: capture_options(worker, false),
            newer_versions,
            log_it: true,
            readers: replicas,
            omits,
        }
    }
}

fn capture_options(worker: &Worker, compress: bool) -> snapshot::Options {
    snapshot::Options {
        format: Format { version: rdb_version(worker), compress },
        reference_bytes_min: REFERENCE_BYTES_MIN,
        held_bytes_min: HELD_BYTES_MIN,
        part_bytes: CHUNK_BYTES,
        now: worker.server().now().wall_ms,
    }
}

/// Starts a snapshot: briefly locks all stripes, begins the snapshot on each worker, and returns
/// its snapshot point with the replication offset.
pub async fn cut(worker: &WorkerHandle, snapshot_options: SnapshotOptions) -> SnapshotPoint {
    let still = FrozenDataset::begin(worker).await;
    let cut = snapshot_frozen(worker, &still, snapshot_options).await;
    still.end(worker).await;
    cut
}

/// Starts a snapshot on each worker and returns its snapshot point, like [`cut`], for a caller that
/// has already locked all stripes with a [`FrozenDataset`].
async fn snapshot_frozen(
    worker: &WorkerHandle,
    still: &FrozenDataset,
    snapshot_options: SnapshotOptions,
) -> SnapshotPoint {
    let SnapshotOptions { purpose, mut options, newer_versions, log_it, readers, omits } =
        snapshot_options;
    let parts = on_all_workers(worker, newer_data).await;
    let newer_data = parts.into_iter().fold(NewerData::default(), NewerData::union);
    options.format.version = newer_versions.best_for(newer_data).unwrap_or(options.format.version);
    let version = options.format.version;
    let shared = Arc::clone(&worker.borrow().node().shared);
    // The link may have failed while this snapshot waited for it.
    if shared.history.is_inconsistent() {
        give_up(&mut worker.borrow_mut());
    }
    // Do not use the node's role, which changes earlier. The log is this node's own until a role
    // change has locked all stripes.
    let primary = !worker.borrow().keyspace().settings.is_replica;
    if log_it {
        shared.history.start_log();
    }
    let logged = shared.history.log.is_active();
    let is_for_replicas = readers > 0;
    let begin = move |worker: &mut Worker| {
        // Only a role change disables propagation.
        worker.keyspace_mut().propagated.enabled |= primary && logged;
        worker.keyspace_mut().snapshot_omits = omits;
        worker.node_mut().persistence.snapshot.is_starting = true;
        worker.publish_memory_use();
        let mut sizes = snapshot::begin(worker.keyspace_mut(), options);
        let lacks_imports =
            begin_arrivals_capture(worker, options, is_for_replicas, &mut sizes, primary && logged);
        (sizes, worker.keyspace().stats.dirty, lacks_imports)
    };
    let parts = still.locked.on_all_workers(worker, begin).await;
    // A primary emits SELECT after the snapshot point. A replica's stream continues in its current
    // database.
    let stream_database = on_worker(worker, 0, |worker| worker.node().stream_database as u32).await;
    let database = (!primary).then_some(stream_database);
    if primary {
        shared.history.log.forget_database();
    }
    let (offset, log_summary) = DataNode::log_end(&worker.borrow());
    let log_summary = log_summary.filter(|_| purpose == SnapshotPurpose::Sync);
    let replid = shared.history.identity().replid();
    // Create the readers now, before the log can be trimmed past this offset.
    let readers = (0..readers).map(|_| shared.history.log.reader_at(offset)).collect();
    let cut_us = ringfort_net::clock::monotonic_us() - still.since_us;
    // Monitoring tools know the pause at the start of a snapshot by Redis's name.
    worker.borrow_mut().server_mut().note_latency("fork", cut_us);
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
    let mut report = lock(&shared.persistence.snapshot);
    report.cut_us = cut_us;
    report.cuts += 1;
    report.timeline =
        Some(Timeline::new(purpose, still.since_us, offset, worker.borrow().server().workers()));
    report.keys_done = 0;
    report.keys_total = sizes.iter().map(|size| size.keys).sum();
    // A partial resynchronization would not restore the keys that a replica has evicted, or the
    // imported keys that a plain save leaves out.
    let is_resumable = logged && (is_for_replicas || !lacks_keys);
    let functions = Functions::clone(&shared.engine.functions.current());
    SnapshotPoint {
        offset,
        replid,
        database,
        newer_data,
        is_resumable,
        log_summary,
        sizes,
        functions,
        version,
        dirty,
        readers,
    }
}

/// Returns the kinds of data on this worker that need a newer RDB version, including in slots being
/// imported.
fn newer_data(worker: &mut Worker) -> NewerData {
    let data_of = |keyspace: &Keyspace| NewerData {
        field_ttls: keyspace.databases.iter().any(|it| it.field_expiries() > 0),
        extended_streams: keyspace.databases.iter().any(|it| it.extended_streams() > 0),
    };
    let own = data_of(worker.keyspace());
    DataNode::imported_keys(worker).fold(own, |data, keyspace| data.union(data_of(keyspace)))
}

/// Starts the replication log on this primary, if it is not active.
pub async fn begin_log(worker: &WorkerHandle) {
    let shared = Arc::clone(&worker.borrow().node().shared);
    if shared.history.log.is_active() {
        return;
    }
    let still = FrozenDataset::begin(worker).await;
    shared.history.start_log();
    on_all_workers(worker, log_own_writes).await;
    still.end(worker).await;
}

/// Takes the exclusive right to take a snapshot. Returns false if a snapshot is in progress.
pub fn try_reserve(worker: &Worker, owner: Owner) -> bool {
    let is_reserved = lock(&worker.node().shared.persistence.snapshot).schedule.try_begin(owner);
    if is_reserved {
        schedule::snapshot_changed(worker);
    }
    is_reserved
}

/// Cancels the running snapshot, if any. It ends asynchronously.
pub fn give_up(worker: &mut Worker) {
    cancel_if(worker, Schedule::cancel);
}

/// Aborts the running snapshot for lack of memory, which counts as a failure. Returns whether there
/// was one.
pub fn abort_for_memory(worker: &mut Worker) -> bool {
    cancel_if(worker, Schedule::abort_for_memory)
}

/// Cancels a running BGSAVE for FLUSHALL or BGSAVE CANCEL. Returns whether there was one.
pub fn give_up_background_save(worker: &mut Worker) -> bool {
    cancel_if(worker, Schedule::handle_flush)
}

/// Removes the replica with client ID `id` from the running snapshot, and cancels the snapshot if
/// no replica is left.
pub fn forget_sink(worker: &mut Worker, id: u64) {
    cancel_if(worker, |schedule| schedule.handle_replica_lost(id));
}

fn cancel_if(worker: &mut Worker, input: impl FnOnce(&mut Schedule) -> bool) -> bool {
    let is_cancelled = input(&mut lock(&worker.node().shared.persistence.snapshot).schedule);
    if is_cancelled {
        // Defer this: it closes connections, and the caller may be serving one of them.
        let handle = worker.server().handle();
        worker
            .server_mut()
            .spawn(async move { handle.borrow_mut().post_all(drop_cancelled_sinks) });
    }
    is_cancelled
}

fn drop_cancelled_sinks(worker: &mut Worker) {
    if lock(&worker.node().shared.persistence.snapshot).schedule.is_cancelled() {
        update_merger(worker, Merger::cancel);
    }
}

/// Waits until a cancelled snapshot has ended, if there is one.
pub async fn wait_for_cancelled(worker: &WorkerHandle) {
    until(worker, |it| !lock(&it.node().shared.persistence.snapshot).schedule.is_winding_down())
        .await;
}

/// Cancels any running snapshot and takes the exclusive right to start one, for example before the
/// databases are replaced. Replicas that were receiving the snapshot are disconnected, and a
/// partial file is deleted. Call [`release`] afterwards.
pub async fn interrupt(worker: &WorkerHandle) {
    while !try_reserve(&worker.borrow(), Owner::Task) {
        give_up(&mut worker.borrow_mut());
        next_iteration().await;
        // Another snapshot may begin as soon as this one has ended, and must be cancelled too.
        wait_for_cancelled(worker).await;
    }
}

/// Releases the exclusive right to take a snapshot, and starts a pending full sync, BGSAVE or AOF
/// rewrite. Call this once all workers have finished scanning their keys.
pub fn release(worker: &WorkerHandle) {
    let mut worker = worker.borrow_mut();
    lock(&worker.node().shared.persistence.snapshot).schedule.end();
    conditions::wake_all(&mut *worker);
    schedule::snapshot_changed(&worker);
    worker.post(0, schedule::start_pending);
}

impl SnapshotPoint {
    fn header(&self, worker: &Worker) -> Vec<u8> {
        let mut out = Vec::new();
        writer::write_header(&mut out, self.version);
        let replication = self.is_resumable.then(|| writer::ReplicationAuxFields {
            stream_database: self.database.unwrap_or(0),
            replid: self.replid.as_str(),
            repl_offset: self.offset,
        });
        let facts = writer::AuxFields {
            redis_version: ringfort_server::REDIS_VERSION,
            created_at_seconds: worker.server().now().wall_ms / 1000,
            used_memory_bytes: worker.memory_bytes(),
            replication,
        };
        writer::write_aux_fields(&mut out, &facts);
        if let Some(summary) = &self.log_summary {
            writer::write_aux(&mut out, LogSummary::AUX_FIELD, summary.encode().as_bytes());
        }
        self.functions.write_rdb(&mut out, self.version);
        out
    }
}

/// Streams the snapshot that began at `cut` to the replicas and the file in `sinks`. Returns when
/// every worker has delivered its part.
pub async fn stream(worker: &WorkerHandle, cut: SnapshotPoint, sinks: Vec<Sink>) {
    let answer = {
        let mut worker = worker.borrow_mut();
        let header = cut.header(&worker);
        let has_checksum = worker.node().config.persistence.rdbchecksum;
        let (done, answer) = worker.server_mut().calls_mut().expect();
        let workers = worker.server().workers();
        let now_ms = worker.server().now().mono_ms();
        let kinds = sinks.iter().map(Sink::kind);
        let merger = Merger::new(kinds, workers, cut.sizes, has_checksum, cut.offset, now_ms);
        worker.node_mut().persistence.snapshot.streamer = Some(Streamer { merger, sinks, done });
        let (streamer, credit) = (worker.server().id(), CREDIT_BYTES / workers as i64);
        worker.post_all(move |worker| {
            let (pace, last_use) = (Pace::begin(), (0, worker.server().now().mono_ms()));
            worker.node_mut().persistence.snapshot.is_starting = false;
            worker.node_mut().persistence.snapshot.producer =
                Some(Producer { streamer, credit, pace, rests: false, hurries: false, last_use });
        });
        // Only now: if every sink fails at once, the workers must already have their producers.
        update_merger(&mut worker, |merger| merger.write(header));
        drop_cancelled_sinks(&mut worker);
        answer
    };
    answer.await;
    worker.borrow_mut().node_mut().persistence.snapshot.streamer = None;
    if worker.borrow().keyspace().snapshot_omits {
        on_all_workers(worker, |worker| worker.keyspace_mut().snapshot_omits = false).await;
    }
}

/// Serializes the next chunk of this worker's keys for the running snapshot and sends it to the
/// merging worker, or reports that none are left. Call this only if
/// [`WorkerSnapshot::has_work`] is true.
#[cold]
pub fn produce_chunk(worker: &mut Worker) {
    /// The chunks per turn in the lock queue. They take about a millisecond.
    const CHUNKS_PER_TURN: usize = 64;
    produce_chunk_with(worker, worker.node().persistence.snapshot.loan.clone().as_ref());
    worker.queue_for_missed_stripes(BackgroundWork::Snapshot, |worker, loan| {
        for _ in 0..CHUNKS_PER_TURN {
            if worker.node().persistence.snapshot.has_work() {
                produce_chunk_with(worker, Some(loan));
            }
        }
    });
}

fn produce_chunk_with(worker: &mut Worker, loan: Option<&Loan>) {
    let (node, server, keyspace) = worker.parts();
    let uses = keyspace.stats.keyspace_hits + keyspace.stats.keyspace_misses + keyspace.stats.dirty;
    // `rdb-key-save-delay` is checked between chunks.
    let is_paced = node.config.persistence.rdb_key_save_delay != 0;
    let producer = node.persistence.snapshot.producer.as_mut().filter(|_| !is_paced);
    let scale = producer.map_or(1, |producer| producer.scale(uses, server.now().mono_ms()));
    let arriving = captured_arrival(worker);
    let arriving = arriving.and_then(|it| snapshot::step(it, CHUNK_ENTRIES));
    let captured = arriving.or_else(|| {
        worker.background_step(loan, |worker| {
            snapshot::step_scaled(worker.keyspace_mut(), CHUNK_ENTRIES, scale)
        })
    });
    let published = &worker.shared().workers[worker.server().id()].handed_over_bytes;
    if scale == 1 || published.load(Relaxed) > 0 {
        publish_handed_over_bytes(worker);
    }
    match captured {
        Some(captured) => bring(worker, captured),
        None => {
            let producer = worker.node_mut().persistence.snapshot.producer.take();
            let streamer = producer.expect("the caller checked that there is a producer").streamer;
            lock(&worker.node().shared.persistence.snapshot)
                .since_snapshot_point()
                .swept(worker.server().id());
            worker.post(streamer, take_end);
        }
    }
}

/// Publishes how many bytes of old values this worker holds for a running snapshot.
pub fn publish_handed_over_bytes(worker: &Worker) {
    let is_running = worker.node().persistence.snapshot.is_running();
    let bytes = if is_running { snapshot::handed_over_bytes(worker.keyspace()) } else { 0 };
    worker.shared().workers[worker.server().id()].handed_over_bytes.store(bytes, Relaxed);
}

/// Sends a chunk of the running snapshot to the worker that merges the chunks into one RDB.
pub fn bring(worker: &mut Worker, captured: SnapshotPart) {
    let (node, server, _) = worker.parts();
    let Some(producer) = &mut node.persistence.snapshot.producer else { return };
    if captured.bytes.is_empty() && captured.entries + captured.omitted == 0 {
        return;
    }
    let (streamer, worker_id) = (producer.streamer, server.id());
    producer.credit -= captured.bytes.len() as i64;
    // Scale the count, because all workers produce keys in parallel.
    producer.pace.count(captured.entries * server.workers() as u64);
    node.persistence.snapshot.keep_pace(node.config.persistence.rdb_key_save_delay);
    let wants_crc = node.config.persistence.rdbchecksum;
    let crc = if wants_crc { captured.bytes.checksum(0) } else { 0 };
    worker.post(streamer, move |worker| {
        take_chunk(worker, Chunk { worker: worker_id, part: captured, crc })
    });
}

fn take_chunk(worker: &mut Worker, chunk: Chunk) {
    let mut report = lock(&worker.node().shared.persistence.snapshot);
    let Chunk { worker: worker_id, part, .. } = &chunk;
    report.keys_done += part.entries + part.omitted;
    report.since_snapshot_point().brought(*worker_id, part.entries, part.bytes.len());
    drop(report);
    update_merger(worker, |merger| merger.handle_chunk(chunk));
}

/// Records that one worker has delivered its whole part of the running snapshot.
fn take_end(worker: &mut Worker) {
    // Each omitting write was logged before its stripe's scan could end. Only a single worker
    // keeps writes after unlocking.
    worker.publish_propagated();
    let log_end = worker.node().shared.history.log.end();
    update_merger(worker, |merger| merger.handle_worker_ended(log_end));
}

/// Returns the RDB version to write unless the data needs a newer one ([`NewerData`]), whatever
/// the reader announces.
pub fn rdb_version(worker: &Worker) -> u16 {
    worker.settings().keyspace.dump_version
}

/// Creates a file sink for a snapshot. Also returns a future for the result of writing the file.
pub fn file_sink(worker: &mut Worker, path: PathBuf) -> (FileSink, Reply<FileResult>) {
    let (reply_to, answer) = ReplyTo::new(worker.server().id());
    worker.node_mut().persistence.snapshot.open_files += 1;
    let sink = FileSink::create(
        worker,
        path,
        |worker, bytes| sink_sent(worker, None, bytes),
        move |worker, done| {
            worker.node_mut().persistence.snapshot.open_files -= 1;
            if done.is_err() {
                sink_failed(worker, None);
            }
            reply_to.send(worker, done);
        },
    );
    (sink, answer)
}

/// Starts a snapshot of the keys imported by slot migrations. With `is_for_replicas` (for
/// replicas or the AOF) it includes them and adds their counts to `sizes`, because the log
/// continues from it. A plain save does not: after a restart the migration never happened.
/// `is_logged` turns on the propagation of later imports. Returns whether any keys are left out.
fn begin_arrivals_capture(
    worker: &mut Worker,
    options: snapshot::Options,
    is_for_replicas: bool,
    sizes: &mut [DatabaseSize],
    is_logged: bool,
) -> bool {
    let mut lacks_keys = false;
    for keyspace in DataNode::imported_keys(worker) {
        keyspace.propagated.enabled |= is_logged;
        let own = snapshot::begin(keyspace, options);
        if !is_for_replicas {
            lacks_keys |= own.iter().any(|size| size.keys > 0);
            snapshot::give_up(keyspace);
            continue;
        }
        for (size, own) in sizes.iter_mut().zip(own) {
            size.keys += own.keys;
            size.expiring += own.expiring;
        }
    }
    lacks_keys
}

/// Returns the keys imported by a slot migration that the running snapshot has not finished
/// writing, if any. Imported keys come first in a snapshot.
fn captured_arrival(worker: &mut Worker) -> Option<&mut Keyspace> {
    DataNode::imported_keys(worker).find(|keyspace| snapshot::is_under_way(keyspace))
}
