//! Loads the AOF, at startup and for DEBUG LOADAOF.
//!
//! An RDB base is loaded like any other RDB file. An [`Applier`] runs the commands, while
//! clients get LOADING errors.
//!
//! **Corruption.** An incomplete write at the end of the last file is saved to a side file and
//! truncated. Any other damage stops the load and leaves the files unchanged.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::Instant;

use ringfort_apply::applier::Applier;
use ringfort_apply::history::{
    adopt_dialect, log_own_writes, replace_file_doubts, resume_replication_at,
};
use ringfort_apply::hold;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_core::propagation::doubts::Doubts;
use ringfort_core::propagation::filter_defaults::FilterDefaults;
use ringfort_engine::locks::lock_all;
use ringfort_replication::append_only::checkpoints::{Checkpoint, CheckpointReader};
use ringfort_replication::append_only::damage::{self, TailDamage};
use ringfort_replication::append_only::{
    AofFileKind, AofPosition, Manifest, ScannedBytes, Scanner, scan,
};
use ringfort_server::command_stats::CommandTotals;
use ringfort_server::holds::Cause;
use ringfort_server::tasks::{blocking_io, on_all_workers, own_waker};
use ringfort_server::{Handle, lock};

use crate::aof::layout::ListedFile;
use crate::aof::tail;
use crate::append_only::output::IncrementWriter;
use crate::append_only::rewrite::Rewrite;
use crate::append_only::{AofDirectory, checksum, open_append_only};
use crate::file_source::FileSource;
use crate::load::{self, Duplicates, LoadPass, StreamPosition, try_begin_load};
use crate::stored::StartupData;
use crate::{Context, PersistenceError, snapshot, stored};

/// Loads the AOF at startup with `appendonly yes`, then continues appending to its last file. If
/// there is no AOF, the RDB file is loaded and written as the first base. After an error the node
/// must not start.
pub async fn begin<C: Context>(
    cx: &Handle<C>,
    load_guard: &load::LoadGuard,
) -> Result<StartupData, PersistenceError> {
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    let directory = AofDirectory::of(&*cx.borrow());
    let manifest = read_manifest(cx, &directory).await?;
    if manifest.is_empty() {
        let data = stored::load_snapshot(cx, load_guard).await?;
        snapshot::interrupt(cx).await;
        let first = Rewrite::begin(&*cx.borrow());
        let written = first.run(cx).await;
        lock(&shared.append_only.rewrites).reset_statistics();
        written.map_err(unwritable)?;
        return Ok(data);
    }
    warn_of_ignored_snapshot(&*cx.borrow(), &directory, &manifest);
    let started = Instant::now();
    let (loaded, checkpoints) = load_all(cx, load_guard, &directory, &manifest).await?;
    let took_s = started.elapsed().as_secs_f64();
    ringfort_server::notice!("Loaded the AOF in {took_s:.3} seconds");
    if !loaded.names_writer {
        warn_of_json_writes(cx).await;
    }
    // Replayed commands do not count in the statistics.
    on_all_workers(cx, C::reset_statistics).await;
    shared.append_only.was_truncated.store(checkpoints.is_truncated, Release);
    resume_appending(cx, directory, manifest, loaded, checkpoints.last).await?;
    Ok(StartupData::Aof { offset: checkpoints.last_offset })
}

/// An RDB file that has appeared after the AOF's last change may be a backup that an operator
/// expects to be loaded. The inode's time counts, because a copy may keep the time of modification.
fn warn_of_ignored_snapshot(cx: &impl Context, directory: &AofDirectory, manifest: &Manifest) {
    let changed = |path: &Path| path.metadata().ok().map(|file| (file.ctime(), file.ctime_nsec()));
    let snapshot = cx.config().persistence.dbfilename.as_path();
    let aof_changed = manifest.files().map(|entry| changed(&directory.path(&entry.name))).max();
    if changed(snapshot) > aof_changed.flatten() {
        ringfort_server::warning!(
            "{} is newer than the AOF, but is not loaded because 'appendonly' is 'yes'. The next \
             save overwrites it. If it is a backup, copy it elsewhere and use 'ringfort restore'",
            snapshot.display()
        );
    }
}

/// Servers evaluate some JSON writes differently, so an AOF that does not name its writer may have
/// loaded with other documents. A refusal would also stop the files that load correctly.
///
/// The command statistics already count the replayed commands on every worker, so the replay needs
/// no check of its own. Call this before they are reset. A CONFIG RESETSTAT during the load can
/// suppress the warning, but does not affect the data.
async fn warn_of_json_writes<C: Context>(cx: &Handle<C>) {
    let has_written_json = |cx: &mut C| {
        let mut totals = CommandTotals::default();
        totals.add_commands(cx.command_counters());
        totals.commands().any(|(spec, counter)| counter.calls > 0 && spec.name.starts_with("json."))
    };
    if on_all_workers(cx, has_written_json).await.contains(&true) {
        ringfort_server::warning!(
            "The AOF does not say which server wrote it, so its JSON writes were evaluated as in \
             Redis 8.8. If Valkey or another release of Redis wrote it, documents may differ: run \
             BGREWRITEAOF there with 'aof-use-rdb-preamble yes', and load those files instead. \
             Otherwise, BGREWRITEAOF on this node ends this warning"
        );
    }
}

async fn read_manifest(
    cx: &Handle<impl Context>,
    directory: &AofDirectory,
) -> Result<Manifest, PersistenceError> {
    let directory = directory.clone();
    blocking_io(cx, move || Ok(directory.read_for_loading())).await?
}

/// DEBUG LOADAOF: replaces the dataset with the contents of the AOF. Clients get LOADING errors
/// meanwhile.
pub async fn reload(cx: &Handle<impl Context>) -> Result<(), PersistenceError> {
    let directory = AofDirectory::of(&*cx.borrow());
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    let load_guard = try_begin_load(&*cx.borrow()).ok_or(PersistenceError::OtherLoad)?;
    snapshot::interrupt(cx).await;
    hold::begin(cx).await;
    // Locking all stripes waits for running writes; after that, clients get LOADING errors.
    let locked = lock_all(cx).await;
    let now_s = cx.borrow().now().wall_ms / 1000;
    shared.begin_loading(Some(Cause::Loading), 0, now_s);
    locked.on_all_workers(cx, |cx| cx.keyspace_mut().propagated.enabled = false).await;
    locked.release(cx);
    let dialect = shared.history.identity().log_dialect();
    shared.history.update(|history| StreamPosition::default().describe_to(history));
    let result = reload_files(cx, &load_guard, &directory).await;
    shared.history.update(|history| history.restore_dialect(dialect));
    adopt_dialect(&mut *cx.borrow_mut());
    let locked = lock_all(cx).await;
    locked.on_all_workers(cx, log_own_writes).await;
    locked.release(cx);
    shared.set_loading_mode(None);
    hold::end(cx).await;
    snapshot::release(cx);
    result
}

async fn reload_files(
    cx: &Handle<impl Context>,
    load_guard: &load::LoadGuard,
    directory: &AofDirectory,
) -> Result<(), PersistenceError> {
    let appender = cx.borrow().persistence().shared.append_only.appender();
    blocking_io(cx, move || appender.map_or(Ok(()), |appender| appender.write_all())).await?;
    let manifest = read_manifest(cx, directory).await?;
    load::empty_data(cx).await;
    load_all(cx, load_guard, directory, &manifest).await.map(drop)
}

/// The checksum and replication position of the AOF files that have been loaded so far.
#[derive(Clone, Copy, Default)]
struct LoadedFiles {
    checksum: u64,
    /// The replication position recorded at the end of the last AOF file. `None` if there is none
    /// or the files do not match its checksum.
    place: Option<AofPosition>,
    /// Whether an RDB or an annotation has said how the commands are evaluated.
    names_writer: bool,
}

async fn load_all(
    cx: &Handle<impl Context>,
    load_guard: &load::LoadGuard,
    directory: &AofDirectory,
    manifest: &Manifest,
) -> Result<(LoadedFiles, CheckpointReader), PersistenceError> {
    let files = {
        let layout = directory.layout.clone();
        let manifest = manifest.clone();
        blocking_io(cx, move || Ok(layout.listed_files(&manifest))).await?
    };
    let total_bytes = files.iter().map(|file| file.bytes.clone()).sum::<Result<u64, _>>();
    let total_bytes = total_bytes.map_err(|error: String| {
        PersistenceError::Layout(format!("cannot read a file listed in the manifest: {error}"))
    })?;
    cx.borrow().persistence().shared.loading.total_bytes.store(total_bytes, Relaxed);
    replace_file_doubts(&*cx.borrow(), Doubts::empty());
    let mut loaded = LoadedFiles::default();
    let mut checkpoints = CheckpointReader::default();
    for file in &files {
        let started = Instant::now();
        let entry = &file.entry;
        let one = load_one(cx, load_guard, file, loaded.checksum, &mut checkpoints).await;
        let one = one.map_err(|error| PersistenceError::in_file(&file.path, error))?;
        loaded = LoadedFiles { names_writer: loaded.names_writer || one.names_writer, ..one };
        let took_s = started.elapsed().as_secs_f64();
        let kind = if entry.kind == AofFileKind::Base { "base" } else { "incr" };
        ringfort_server::notice!("Loaded the {kind} file {} in {took_s:.3} seconds", entry.name);
    }
    manifest.files().for_each(|entry| directory.mark_known(entry));
    Ok((loaded, checkpoints))
}

/// Loads one AOF file: its RDB preamble, if any, then its commands. An incomplete write at the end
/// of the last file is truncated; other damage is an error. Returns the replication position at its
/// end, and `checksum_before`, that of the preceding files, extended over it.
async fn load_one(
    cx: &Handle<impl Context>,
    load_guard: &load::LoadGuard,
    listed: &ListedFile,
    checksum_before: u64,
    checkpoints: &mut CheckpointReader,
) -> Result<LoadedFiles, PersistenceError> {
    let file = load::open(cx, &listed.path).await?;
    let head = {
        let file = Arc::clone(&file);
        let read = move || {
            let mut head = [0; scan::HEAD_BYTES];
            file.read_at(&mut head, 0).map(|bytes| head[..bytes].to_vec())
        };
        blocking_io(cx, read).await?
    };
    if listed.entry.kind == AofFileKind::Base && scan::has_invalid_start(&head) {
        return Err(match damage::identify(&head) {
            Some(damage) => diagnosed(0, damage),
            None => damaged(0, "the file starts with neither an RDB header nor a command"),
        });
    }
    let mut from = 0;
    if scan::begins_with_rdb(&head) {
        ringfort_server::notice!("The AOF starts with an RDB snapshot");
        let (position, end) = load::read_file(cx, &file, load_guard, false, LoadPass::Load).await?;
        from = end.offset;
        cx.borrow().history().update(|history| position.describe_to(history));
        replace_file_doubts(&*cx.borrow(), position.doubts());
        load::commit(cx, load_guard, Duplicates::Refuse, |_| ()).await?;
    }
    let run = run_commands(cx, &file, from, checkpoints).await?;
    let bytes = file.metadata().map_or(0, |metadata| metadata.len());
    if run.whole_bytes < bytes {
        let file = Arc::clone(&file);
        let range = run.broken_at..bytes;
        match blocking_io(cx, move || tail::diagnose(&file, range)).await? {
            TailDamage::Torn if listed.is_last => {
                truncate_tail(cx, &listed.path, &run, bytes).await?
            }
            TailDamage::Torn => {
                let reason =
                    "the file is truncated but is not the last one, so a crash cannot be the cause";
                return Err(damaged(run.whole_bytes, reason));
            }
            damage => return Err(diagnosed(run.whole_bytes, damage)),
        }
    }
    Ok(blocking_io(cx, move || verify_place(&file, from, &run, checksum_before)).await?)
}

/// Extends `checksum_before`, that of the earlier AOF files, over a file whose commands begin at
/// `rdb_end`. Returns the new checksum, and the replication position in the file's last line unless
/// the checksum stored with it differs.
fn verify_place(
    file: &File,
    rdb_end: u64,
    run: &ReplayResult,
    checksum_before: u64,
) -> std::io::Result<LoadedFiles> {
    let seed = if rdb_end > 0 { checksum::of_rdb(file, rdb_end)? } else { checksum_before };
    let place_at = run.place.map_or(run.whole_bytes, |(_, at)| at);
    let checksum_at_place = checksum::extend(seed, file, rdb_end..place_at)?;
    let place =
        run.place.map(|(place, _)| place).filter(|place| place.checksum == checksum_at_place);
    if run.place.is_some() && place.is_none() {
        ringfort_server::warning!(
            "The AOF was changed after its replication offset was written. The offset is \
             ignored, so replication resumes with a full sync"
        );
    }
    Ok(LoadedFiles {
        checksum: checksum::extend(checksum_at_place, file, place_at..run.whole_bytes)?,
        place,
        names_writer: rdb_end > 0 || run.names_dialect,
    })
}

/// The result of replaying the commands of one AOF file.
struct ReplayResult {
    /// The offset in the AOF file after the last complete command or transaction.
    whole_bytes: u64,
    /// The offset in the AOF file of the first incomplete or invalid command. Inside a transaction
    /// it is past `whole_bytes`.
    broken_at: u64,
    /// The replication position in the `#PLACE:` annotation that the AOF file ends with, if any,
    /// and the annotation's offset in the file.
    place: Option<(AofPosition, u64)>,
    in_transaction: bool,
    names_dialect: bool,
}

/// Replays the commands of an AOF file from offset `from`, up to its end or the first incomplete or
/// malformed command, and returns how far it got. Fails on a read error or a command that cannot be
/// applied.
async fn run_commands<C: Context>(
    cx: &Handle<C>,
    file: &Arc<File>,
    from: u64,
    checkpoints: &mut CheckpointReader,
) -> Result<ReplayResult, PersistenceError> {
    /// The number of AOF bytes replayed per event loop iteration.
    const FED_BYTES: usize = 128 << 10;
    let waker = own_waker(cx);
    let mut source = FileSource::new(Arc::clone(file), from, waker);
    let mut scanner = Scanner::new(from);
    let mut applier = Applier::of_file(&*cx.borrow());
    let mut place = None;
    let mut annotation_bytes = 0;
    let mut fault = None;
    let mut names_dialect = false;
    let result = 'file: loop {
        let read = match source.next().await {
            Ok(read) => read,
            Err(error) => break Err(error.into()),
        };
        if read.is_empty() {
            break Ok(());
        }
        let shared = Arc::clone(&cx.borrow().persistence().shared);
        shared.loading.loaded_bytes.fetch_add(read.len() as u64, Relaxed);
        let mut rest = &read[..];
        while !rest.is_empty() {
            let next = &rest[..rest.len().min(FED_BYTES)];
            let taken = match scanner.next(next) {
                Ok(ScannedBytes::Commands(bytes)) => {
                    place = None;
                    if let Err(refused) = applier.apply(cx, &next[..bytes], |_, _| {}).await {
                        let at = from + annotation_bytes + applier.applied_bytes();
                        break 'file Err(damaged(at, &refused.reason));
                    }
                    bytes
                }
                Ok(ScannedBytes::Annotation(bytes, line)) => {
                    if let Some(name) = line.as_deref().and_then(Dialect::name_in_annotation) {
                        let dialect = load::known_dialect(name)?;
                        names_dialect = true;
                        shared.history.update(|history| history.load_dialect(dialect));
                        // Only Ringfort writes this annotation, so the doubts about the writer of
                        // the base do not apply to the commands after it.
                        replace_file_doubts(&*cx.borrow(), Doubts::empty());
                    }
                    if let Some(values) = line.as_deref().and_then(FilterDefaults::in_annotation) {
                        shared.history.update(|history| history.load_filter_defaults(values));
                    }
                    place = line.and_then(|line| {
                        checkpoints.handle_annotation(&line);
                        Some((AofPosition::parse(&line)?, scanner.offset() - line.len() as u64))
                    });
                    annotation_bytes += bytes as u64;
                    bytes
                }
                // The caller diagnoses the damage before it truncates the file.
                Err(found) => {
                    fault = Some(found);
                    break 'file Ok(());
                }
            };
            rest = &rest[taken..];
        }
    };
    result.map(|()| ReplayResult {
        whole_bytes: scanner.whole(),
        broken_at: fault.map_or(scanner.rest(), |fault| fault.offset),
        place: if scanner.is_whole() { place } else { None },
        in_transaction: scanner.in_transaction(),
        names_dialect,
    })
}

fn diagnosed(offset: u64, damage: TailDamage) -> PersistenceError {
    match damage.remedy() {
        Some(remedy) => {
            PersistenceError::DamagedAof { offset, reason: damage.to_string(), advice: remedy }
        }
        None => damaged(offset, &damage.to_string()),
    }
}

fn damaged(offset: u64, reason: &str) -> PersistenceError {
    let advice = "Restore a backup, or run 'ringfort check --fix' on the AOF directory to start \
                  with the data before that offset";
    PersistenceError::DamagedAof { offset, reason: reason.to_owned(), advice }
}

/// Truncates the incomplete write that a crash left at the end of the last AOF file, whose size is
/// `bytes`, and saves it in a side file. Fails unless `aof-load-truncated` allows it.
async fn truncate_tail(
    cx: &Handle<impl Context>,
    path: &Path,
    run: &ReplayResult,
    bytes: u64,
) -> Result<(), PersistenceError> {
    let whole = run.whole_bytes;
    let name = path.file_name().unwrap_or_default().display();
    if run.in_transaction {
        ringfort_server::warning!(
            "The AOF file {name} ends inside a transaction, which is not applied"
        );
    }
    ringfort_server::warning!("The end of the AOF file {name} is incomplete");
    if !cx.borrow().config().persistence.aof_load_truncated {
        return Err(PersistenceError::TruncatedAof {
            name: name.to_string(),
            bytes: bytes - whole,
        });
    }
    ringfort_server::warning!(
        "Truncating {name} at offset {whole}: removing {} bytes",
        bytes - whole
    );
    let path = path.to_owned();
    let truncated = blocking_io(cx, move || tail::truncate(&path, whole..bytes)).await;
    let saved = truncated.map_err(PersistenceError::Truncating)?;
    ringfort_server::warning!("The removed bytes are saved in {}", saved.display());
    ringfort_server::warning!(
        "Loaded {name} without its incomplete end, as aof-load-truncated allows"
    );
    Ok(())
}

/// The incremental file that startup appends to, and the sizes of the AOF's files.
struct OpenedAof {
    file: File,
    /// The size of `file`.
    open_bytes: u64,
    base_bytes: u64,
    total_bytes: u64,
}

/// Resumes writing the AOF after it was loaded at startup: deletes obsolete files, opens or creates
/// the last incremental file, and starts the replication log and the appender. Replication resumes
/// from the position in `loaded`, if any, and otherwise from a member's `checkpoint`.
async fn resume_appending(
    cx: &Handle<impl Context>,
    directory: AofDirectory,
    mut manifest: Manifest,
    loaded: LoadedFiles,
    checkpoint: Option<Checkpoint>,
) -> Result<(), PersistenceError> {
    let keeps_history = cx.borrow().config().persistence.aof_disable_auto_gc;
    let open = move || {
        directory.close_journal();
        for name in directory.layout.unlisted_files(&manifest).unwrap_or_default() {
            ringfort_server::warning!(
                "The AOF manifest does not list {name}: it is kept, but not loaded"
            );
        }
        if !keeps_history {
            directory.delete_history(&mut manifest);
        }
        // A killed process may have left its last writes unsynced. Sync them, because the writes
        // acknowledged from now on depend on them.
        for increment in &manifest.increments {
            File::open(directory.path(&increment.name))?.sync_data()?;
        }
        let base_bytes = directory.bytes(&manifest.base);
        let total_bytes = directory.bytes(manifest.files());
        if let Some(last) = manifest.increments.last() {
            ringfort_server::notice!("Appending to the AOF file {}", last.name);
            let (file, open_bytes) = directory.reopen(last)?;
            return Ok(OpenedAof { file, open_bytes, base_bytes, total_bytes });
        }
        directory.skip_taken_names(&mut manifest);
        let first = manifest.add_increment(&directory.layout.file);
        let file = directory.create(&first)?;
        directory.write(&manifest)?;
        ringfort_server::notice!("Starting the new AOF file {}", first.name);
        Ok(OpenedAof { file, open_bytes: 0, base_bytes, total_bytes })
    };
    let OpenedAof { file, open_bytes, base_bytes, total_bytes } =
        blocking_io(cx, open).await.map_err(unwritable)?;
    let shared = Arc::clone(&cx.borrow().persistence().shared);
    lock(&shared.append_only.rewrites).handle_base(base_bytes);
    // Locking all stripes also excludes a concurrent role change.
    let locked = lock_all(cx).await;
    let checkpoint = if cx.borrow().is_member() { checkpoint } else { None };
    match (loaded.place, &checkpoint) {
        (Some(place), _) => {
            resume_replication_at(&mut *cx.borrow_mut(), place.replid, place.offset, place.database)
        }
        // The data may include writes after the checkpoint. A partial resynchronization from there
        // would apply them twice, so the log continues under an ID that no other node has.
        (None, Some(checkpoint)) => {
            let replid = ringfort_process::random::replid();
            resume_replication_at(&mut *cx.borrow_mut(), replid, checkpoint.offset, 0)
        }
        (None, None) => shared.history.start_log(),
    }
    if let Some(checkpoint) = checkpoint
        && checkpoint.offset == shared.history.log.end()
    {
        shared.append_only.loaded_checkpoint.get_or_init(|| checkpoint);
    }
    let reader = shared
        .history
        .log
        .reader_at(shared.history.log.end())
        .expect("the log has just been started");
    let mut output = IncrementWriter::new(file, open_bytes, reader);
    output.checksum_before = loaded.checksum;
    let opened = open_append_only(&*cx.borrow(), output, shared.append_only.generation());
    locked.on_all_workers(cx, log_own_writes).await;
    locked.release(cx);
    let appender = opened.map_err(unwritable)?;
    appender.stats.closed_bytes.store(total_bytes - open_bytes, Relaxed);
    appender.note_base();
    Ok(())
}

fn unwritable(error: impl Into<PersistenceError>) -> PersistenceError {
    PersistenceError::UnwritableAof(Box::new(error.into()))
}
