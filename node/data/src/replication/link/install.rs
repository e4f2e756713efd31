//! Installs the data of a full sync on the replica, once its RDB has arrived.
//!
//! 1. The RDB replaces the dataset. The node adopts the primary's replid, starts its log at the
//!    primary's offset, and disconnects its own replicas. A received file becomes the AOF base or
//!    `dbfilename`.
//! 2. The log that was buffered meanwhile is applied, even if the link has broken.
//! 3. The link takes over, and acknowledges for the first time.
//!
//! If the RDB omits keys, the data is *partial* from step 1 until step 2 reaches the offset that
//! the primary has named. Partial data is not served, saved or promoted, and its file is deleted.
//! All bytes up to that offset have arrived before step 1.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_replication::history::SyncPoint;
use ringfort_server::conditions::until;
use ringfort_server::pause::{self, PauseBy, PauseMode};
use ringfort_server::tasks::{blocking, on_all_workers, sleep_ms};
use ringfort_server::{Role, lock};

use crate::persistence::append_only::rewrite::rewrite_if_due;
use crate::persistence::load::{self, Duplicates, LoadGuard, Loader, StreamPosition};
use crate::persistence::{CommandReplay, Loading, PersistenceError, snapshot, stored};
use crate::replication::link::buffer::StreamBuffer;
use crate::replication::link::incoming::{
    Receive, ReceivedFile, end_incoming, refuse_sync, resume_receiving, set_replaying,
};
use crate::replication::link::{
    LinkPhase, Replay, become_streaming, close_link, log_broken_stream, update_follower,
};
use crate::replication::serve::close_replicas;
use crate::worker::{Worker, WorkerHandle};

/// How long clients are paused while a replica loads a file, before they get LOADING errors
/// instead. A small dataset loads within this time.
const FILE_PATIENCE_MS: u64 = 50;

/// The same while the data is partial on a replica that has served its old data until then.
const PARTIAL_PATIENCE_MS: u64 = 5000;

/// The bytes of buffered log that are applied at a time.
const REPLAYED_BYTES: usize = 256 << 10;

/// Runs the three steps. `buffer` is `None` if the log follows the RDB on the link.
pub(super) async fn finish_sync(
    worker: WorkerHandle,
    receive: Receive,
    point: SyncPoint,
    buffer: Option<StreamBuffer>,
) {
    let Receive { load_guard, mut loader, file } = receive;
    // A small snapshot arrives in one read, but must still honour `key-load-delay`.
    while let Some(loader) = &mut loader
        && loader.rests()
        && super::has_link(&worker.borrow())
    {
        sleep_ms(&worker, 10).await;
        loader.keep_pace(worker.borrow().node().config.persistence.key_load_delay);
    }
    // Opened first, because it needs file descriptors and must not fail once the old data is gone.
    let opened = buffer.map(|buffer| CatchUp::open(&worker, buffer, point.offset)).transpose();
    let (mut catch_up, mut result) = match opened {
        Ok(catch_up) => (catch_up, Ok(())),
        Err(error) => (None, Err(error.into())),
    };
    if result.is_ok() {
        result = install(&worker, &load_guard, loader, file, point, catch_up.as_mut()).await;
    }
    end_loading(&mut worker.borrow_mut());
    if let Err(fault) = result {
        catch_up.into_iter().for_each(CatchUp::end);
        let mut worker = worker.borrow_mut();
        refuse_sync(&mut worker, point.replid, &fault);
        return close_link(&mut worker);
    }
    let unapplied = match catch_up {
        Some(catch_up) => catch_up.finish(&worker).await,
        None => Ok(Vec::new()),
    };
    let mut worker = worker.borrow_mut();
    end_incoming(&mut worker);
    let unapplied = unapplied.map_err(|fault| fault.to_string());
    update_follower(&mut worker, |follower, now_ms| {
        follower.handle_sync_installed(unapplied.as_ref().err().map(String::as_str), now_ms);
    });
    match unapplied {
        Ok(unapplied) => hand_over_to_link(&mut worker, &unapplied),
        Err(fault) => {
            log_broken_stream(&worker.node().shared, &fault);
            close_link(&mut worker);
        }
    }
}

fn end_loading(worker: &mut Worker) {
    let persistence = &worker.node().shared.persistence;
    persistence.loading.end();
    persistence.update_loading();
    worker.post_all(|worker| pause::end(worker, PauseBy::Loading));
    rewrite_if_due(worker);
}

/// Lets the link apply the stream, starting with `unapplied`. If the link is down or still asking
/// to resume, the next one continues from the data's offset.
fn hand_over_to_link(worker: &mut Worker, unapplied: &[u8]) {
    ringfort_server::notice!("MASTER <-> REPLICA sync: Finished with success");
    let Some(index) = worker.node().replication.link_index else { return };
    let Some(mut connection) = worker.server_mut().take_connection(index) else { return };
    let link = connection.kind().link();
    if link.is_some_and(|link| !matches!(link.phase, LinkPhase::Handshake(_))) {
        become_streaming(worker, index, &mut connection);
        connection.keep_input(unapplied);
    }
    worker.server_mut().put_connection(index, connection);
    worker.server_mut().list_dirty(index);
    worker.server_mut().connections_mut().resume(index);
}

/// Replaces the dataset with the RDB that `loader` has parsed, or else with the one in `file`, and
/// makes it consistent.
async fn install(
    worker: &WorkerHandle,
    load_guard: &LoadGuard,
    mut loader: Option<Loader>,
    file: Option<ReceivedFile>,
    point: SyncPoint,
    catch_up: Option<&mut CatchUp>,
) -> Result<(), PersistenceError> {
    loader.iter_mut().try_for_each(|loader| loader.finish(&mut worker.borrow_mut()))?;
    let is_on_disk = file.is_some();
    let path = match file {
        // The file of partial data has no use once that is parsed. Dropping it deletes it.
        Some(ReceivedFile { sink, done, path }) if loader.is_none() || !point.is_partial() => {
            sink.finish();
            done.await?;
            Some(path)
        }
        _ => None,
    };
    let source = match (loader, &path) {
        (Some(loader), _) => Ok(Source::Staged(loader.position)),
        (None, Some(path)) => verify(worker, load_guard, path).await.map(Source::File),
        (None, None) => unreachable!("an RDB goes to the workers or to a file"),
    };
    let source = match source {
        Ok(source) => source,
        Err(error) => {
            remove_file(worker, path).await;
            return Err(error);
        }
    };
    let shared = Arc::clone(&worker.borrow().node().shared);
    let old_end = shared.history.log.end();
    shared.synchronous.machine().handle_replacing(old_end);
    // A snapshot taken from here until the data is consistent would not match its offset.
    snapshot::interrupt(worker).await;
    let mut result = match source {
        Source::Staged(position) => swap_in(worker, load_guard, &position, point).await,
        Source::File(file) => replace_data(worker, load_guard, &file, point).await,
    };
    if let (Ok(()), true, Some(catch_up)) = (&result, point.is_partial(), catch_up) {
        result = make_consistent(worker, catch_up, point).await;
        // An enabled AOF is rewritten anyway.
        let borrowed = worker.borrow();
        if result.is_ok() && is_on_disk && !borrowed.node().config.persistence.appendonly {
            lock(&borrowed.node().shared.persistence.snapshot).saves.schedule();
        }
    }
    match path {
        Some(path) if result.is_ok() && !point.is_partial() => {
            stored::keep_received(worker, &path).await
        }
        path => remove_file(worker, path).await,
    }
    snapshot::release(worker);
    result
}

/// A complete and verified RDB.
enum Source {
    /// It has been loaded next to the old data.
    Staged(StreamPosition),
    File(Arc<std::fs::File>),
}

async fn verify(
    worker: &WorkerHandle,
    load_guard: &LoadGuard,
    path: &Path,
) -> Result<Arc<std::fs::File>, PersistenceError> {
    let file = load::open(worker, path).await?;
    load::read_file(worker, &file, load_guard, false, true).await?;
    Ok(file)
}

async fn remove_file(worker: &WorkerHandle, path: Option<PathBuf>) {
    if let Some(path) = path {
        let _ = blocking(worker, move || std::fs::remove_file(&path)).await;
    }
}

async fn pause_clients(worker: &WorkerHandle, duration_ms: u64) {
    let until_ms = ringfort_net::clock::monotonic_us() / 1000 + duration_ms;
    let hold = move |worker: &mut Worker| {
        pause::start(worker, PauseBy::Loading, until_ms, PauseMode::Write);
    };
    on_all_workers(worker, hold).await;
}

/// Replaces the databases with those that were loaded next to them.
async fn swap_in(
    worker: &WorkerHandle,
    load_guard: &LoadGuard,
    position: &StreamPosition,
    point: SyncPoint,
) -> Result<(), PersistenceError> {
    if point.is_partial() && !load::is_data_partial(&worker.borrow()) {
        pause_clients(worker, PARTIAL_PATIENCE_MS).await;
    }
    take_over(worker, load_guard, Duplicates::Refuse, position, point).await
}

/// Flushes the databases and loads the verified RDB `file`. After a failure the old data is gone.
async fn replace_data(
    worker: &WorkerHandle,
    load_guard: &LoadGuard,
    file: &Arc<std::fs::File>,
    point: SyncPoint,
) -> Result<(), PersistenceError> {
    ringfort_server::notice!("MASTER <-> REPLICA sync: Flushing old data");
    ringfort_server::notice!("MASTER <-> REPLICA sync: Loading DB in memory");
    pause_clients(worker, FILE_PATIENCE_MS).await;
    let shared = Arc::clone(&worker.borrow().node().shared);
    let now_s = worker.borrow().server().now().wall_ms / 1000;
    let bytes = file.metadata().map_or(0, |metadata| metadata.len());
    shared.persistence.loading.begin(Loading::REFUSING, bytes, now_s);
    shared.persistence.update_loading();
    shared.history.update(|it| it.begin_replacing());
    load::empty_data(worker).await;
    match load::read_file(worker, file, load_guard, false, false).await {
        Ok((position, _)) => {
            take_over(worker, load_guard, Duplicates::KeepLast, &position, point).await
        }
        Err(error) => {
            shared.history.update(|it| it.lose_data(ringfort_process::random::replid()));
            shared.persistence.append_only.close();
            Err(error)
        }
    }
}

/// Installs the loaded data and adopts the primary's replication ID and offset. Also closes the AOF
/// and disconnects this node's own replicas.
async fn take_over(
    worker: &WorkerHandle,
    load_guard: &LoadGuard,
    duplicates: Duplicates,
    position: &StreamPosition,
    point: SyncPoint,
) -> Result<(), PersistenceError> {
    load::commit(worker, load_guard, duplicates, |worker| {
        let shared = Arc::clone(&worker.node().shared);
        if point.is_partial() {
            shared.persistence.loading.mode.store(Loading::REFUSING, Relaxed);
            shared.persistence.update_loading();
        }
        shared.persistence.append_only.close();
        shared.history.update(|it| it.install_sync(point, shared.synchronous.is_member()));
        shared.synchronous.machine().handle_replaced(position.log_summary.clone(), point.offset);
        worker.node_mut().stream_database = position.database.unwrap_or(0) as usize;
        worker.post_all(close_replicas);
    })
    .await
}

/// Applies the buffered log until the data is consistent. If that fails, discards the data.
async fn make_consistent(
    worker: &WorkerHandle,
    catch_up: &mut CatchUp,
    point: SyncPoint,
) -> Result<(), PersistenceError> {
    let offset = point.consistent_at;
    let shared = Arc::clone(&worker.borrow().node().shared);
    while shared.history.log.end() < offset {
        let result = match catch_up.is_done() || catch_up.offset == offset {
            true => Err(PersistenceError::BufferedLog("it ends inside a command".to_owned())),
            false => catch_up.step(worker, offset).await,
        };
        if result.is_err() {
            shared.history.update(|it| it.lose_data(ringfort_process::random::replid()));
            shared.synchronous.machine().handle_data_lost();
            update_follower(&mut worker.borrow_mut(), |follower, _| follower.refuse_omissions());
            load::empty_data(worker).await;
            return result;
        }
    }
    shared.history.update(|it| it.complete_sync(point));
    Ok(())
}

/// Applies a [`StreamBuffer`], on a connection of its own.
struct CatchUp {
    buffer: StreamBuffer,
    /// The rest of the bytes that were last taken from the buffer.
    taken: bytes::Bytes,
    /// The offset of the first of those bytes.
    offset: u64,
    replay: Replay,
    has_begun: bool,
}

impl CatchUp {
    fn open(worker: &WorkerHandle, buffer: StreamBuffer, offset: u64) -> std::io::Result<CatchUp> {
        let replay = Replay::of_log(worker)?;
        Ok(CatchUp { buffer, taken: bytes::Bytes::new(), offset, replay, has_begun: false })
    }

    fn is_done(&self) -> bool {
        self.taken.is_empty() && self.buffer.is_empty()
    }

    /// Applies some more of the buffer, but nothing after the offset `limit`.
    async fn step(&mut self, worker: &WorkerHandle, limit: u64) -> Result<(), PersistenceError> {
        if !std::mem::replace(&mut self.has_begun, true) {
            let database = super::stream_database(&worker.borrow());
            self.replay.select(database.map_err(PersistenceError::BufferedLog)?);
        }
        if self.taken.is_empty() {
            self.taken = self.buffer.pop(worker).await?;
            resume_receiving(&mut worker.borrow_mut());
            // The link may have been held meanwhile.
            return Ok(());
        }
        let count = self.taken.len().min(REPLAYED_BYTES) as u64;
        let bytes = self.taken.split_to(count.min(limit - self.offset) as usize);
        self.offset += bytes.len() as u64;
        set_replaying(&mut worker.borrow_mut(), true);
        let result = self.replay.run(&bytes).await;
        set_replaying(&mut worker.borrow_mut(), false);
        result.map_err(|error| PersistenceError::BufferedLog(error.reason))
    }

    /// Applies the rest of the buffer, unless a change of role finds the link held. Returns the
    /// bytes of an incomplete last command.
    async fn finish(mut self, worker: &WorkerHandle) -> Result<Vec<u8>, PersistenceError> {
        while !self.is_done() {
            until(worker, |worker| {
                let node = worker.node();
                node.replication.link_holds == 0
                    || !node.shared.replication.follower().is_following()
            })
            .await;
            if worker.borrow().node().replication.link_holds > 0 {
                break;
            }
            if let Err(error) = self.step(worker, u64::MAX).await {
                self.end();
                return Err(error);
            }
        }
        Ok(self.replay.into_unapplied())
    }

    fn end(self) {
        self.replay.end();
    }
}
