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

use ringfort_apply::applier::Applier;
use ringfort_apply::history::set_primary_doubts;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_engine::locks::writes_settled;
use ringfort_persistence::append_only::rewrite::rewrite_if_due;
use ringfort_persistence::load::{self, Duplicates, LoadGuard, LoadPass, Loader, StreamPosition};
use ringfort_persistence::{PersistenceError, snapshot, stored};
use ringfort_replication::bulk::check_length;
use ringfort_replication::history::SyncPoint;
use ringfort_resp::log_text;
use ringfort_server::Handle;
use ringfort_server::conditions::until;
use ringfort_server::holds::{self, Cause};
use ringfort_server::tasks::{blocking, on_all_workers};

use crate::Context;
use crate::link::buffer::StreamBuffer;
use crate::link::incoming::{
    Receive, ReceivedFile, end_incoming, publish_report, refuse_sync, resume_receiving,
};
use crate::link::{
    LinkPhase, become_streaming, close_link, forget_history_if_partial, is_stream_held,
    log_applied, log_broken_stream, lose_data, take_record, update_follower,
};
use crate::serve::close_replicas;

/// How long clients are paused while a replica loads a file, before they get LOADING errors
/// instead. A small dataset loads within this time.
const FILE_PAUSE_MS: u64 = 50;

/// How long clients are paused while the data is partial, on a replica that has served its old data
/// until then.
const PARTIAL_PAUSE_MS: u64 = 5000;

/// The bytes of buffered log that are applied at a time.
const REPLAYED_BYTES: usize = 256 << 10;

/// Runs the three steps. `buffer` is `None` if the log follows the RDB on the link.
pub(super) async fn finish_sync(
    cx: Handle<impl Context>,
    receive: Receive,
    point: SyncPoint,
    buffer: Option<StreamBuffer>,
) {
    let Receive { load_guard, mut loader, file } = receive;
    // A small snapshot arrives in one read, but must still honour `key-load-delay`.
    while let Some(loader) = &mut loader
        && super::has_open_link(&mut *cx.borrow_mut())
        && loader.pause(&cx).await
    {}
    let mut catch_up = buffer.map(|buffer| CatchUp::new(buffer, point.offset));
    let result = install(&cx, &load_guard, loader, file, point, catch_up.as_mut()).await;
    end_loading(&mut *cx.borrow_mut());
    if let Err(fault) = result {
        let mut cx = cx.borrow_mut();
        refuse_sync(&mut *cx, point.replid, &fault);
        return close_link(&mut *cx);
    }
    let unapplied = match catch_up {
        Some(catch_up) => catch_up.finish(&cx).await,
        None => Ok(Vec::new()),
    };
    let mut cx = cx.borrow_mut();
    end_incoming(&mut *cx);
    let unapplied = unapplied.map_err(|fault| fault.to_string());
    update_follower(&mut *cx, |follower, now_ms| {
        follower.handle_sync_installed(unapplied.as_ref().err().map(String::as_str), now_ms);
    });
    match unapplied {
        Ok(unapplied) => hand_over_to_link(&mut *cx, &unapplied),
        Err(fault) => {
            log_broken_stream(&cx.replication().shared, &fault);
            close_link(&mut *cx);
        }
    }
}

fn end_loading(cx: &mut impl Context) {
    cx.replication().shared.persistence.set_loading_mode(None);
    cx.post_all(|cx| holds::end(cx, Cause::Replacing));
    rewrite_if_due(cx);
}

/// Lets the link apply the stream, starting with `unapplied`. If the link is down or still asking
/// to resume, the next one continues from the data's offset.
fn hand_over_to_link(cx: &mut impl Context, unapplied: &[u8]) {
    ringfort_server::event!(Sync, Notice, "{}", log_text::FULL_SYNC_FINISHED);
    let Some(index) = cx.replication().link_index else { return };
    let Some(mut connection) = cx.server_mut().take_connection(index) else { return };
    let link = connection.kind().link();
    if link.is_some_and(|link| !matches!(link.phase, LinkPhase::Handshake(_))) {
        become_streaming(cx, &mut connection);
        connection.keep_input(unapplied);
    }
    cx.server_mut().put_connection(index, connection);
    cx.server_mut().list_dirty(index);
    cx.server_mut().connections_mut().resume(index);
}

/// Replaces the dataset with the RDB that `loader` has parsed, or else with the one in `file`, and
/// makes it consistent.
async fn install(
    cx: &Handle<impl Context>,
    load_guard: &LoadGuard,
    mut loader: Option<Loader>,
    file: Option<ReceivedFile>,
    point: SyncPoint,
    catch_up: Option<&mut CatchUp>,
) -> Result<(), PersistenceError> {
    loader.iter_mut().try_for_each(|loader| loader.finish(&mut *cx.borrow_mut()))?;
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
        (Some(loader), _) => Ok(Source::Staged(Box::new(loader.position))),
        (None, Some(path)) => verify(cx, load_guard, path).await.map(Source::File),
        (None, None) => unreachable!("an RDB goes to the workers or to a file"),
    };
    let source = match source {
        Ok(source) => source,
        Err(error) => {
            remove_file(cx, path).await;
            return Err(error);
        }
    };
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let old_end = shared.history.log.end();
    shared.synchronous.machine().handle_replacing(old_end);
    // A snapshot taken from here until the data is consistent would not match its offset. So end a
    // running one, and let none start.
    snapshot::interrupt(cx).await;
    let mut result = match source {
        Source::Staged(position) => swap_in(cx, load_guard, &position, point).await,
        Source::File(file) => replace_data(cx, load_guard, &file, point).await,
    };
    if result.is_ok()
        && point.is_partial()
        && let Some(catch_up) = catch_up
    {
        result = make_consistent(cx, catch_up, point).await;
        // An enabled AOF is rewritten anyway.
        let borrowed = cx.borrow();
        if result.is_ok() && is_on_disk && !borrowed.config().persistence.appendonly {
            shared.persistence.schedule_save();
        }
    }
    match path {
        Some(path) if result.is_ok() && !point.is_partial() => {
            stored::keep_received(cx, &path).await
        }
        path => remove_file(cx, path).await,
    }
    snapshot::release(cx);
    result
}

/// A complete and verified RDB.
enum Source {
    /// It has been loaded next to the old data.
    Staged(Box<StreamPosition>),
    File(Arc<std::fs::File>),
}

async fn verify(
    cx: &Handle<impl Context>,
    load_guard: &LoadGuard,
    path: &Path,
) -> Result<Arc<std::fs::File>, PersistenceError> {
    let file = load::open(cx, path).await?;
    let (_, end) = load::read_file(cx, &file, load_guard, false, LoadPass::Verify).await?;
    check_length(file.metadata()?.len(), end.offset)?;
    Ok(file)
}

async fn remove_file(cx: &Handle<impl Context>, path: Option<PathBuf>) {
    if let Some(path) = path {
        let _ = blocking(cx, move || std::fs::remove_file(&path)).await;
    }
}

async fn pause_clients<C: Context>(cx: &Handle<C>, duration_ms: u64) {
    let until_ms = ringfort_net::clock::monotonic_us() / 1000 + duration_ms;
    let hold = move |cx: &mut C| {
        holds::start(cx, Cause::Replacing, until_ms);
    };
    on_all_workers(cx, hold).await;
}

/// Replaces the databases with those that were loaded next to them.
async fn swap_in(
    cx: &Handle<impl Context>,
    load_guard: &LoadGuard,
    position: &StreamPosition,
    point: SyncPoint,
) -> Result<(), PersistenceError> {
    if point.is_partial() && !load::is_data_partial(&*cx.borrow()) {
        pause_clients(cx, PARTIAL_PAUSE_MS).await;
    }
    take_over(cx, load_guard, Duplicates::Refuse, position, point).await
}

/// Flushes the databases and loads the verified RDB `file`. After a failure the old data is gone.
async fn replace_data(
    cx: &Handle<impl Context>,
    load_guard: &LoadGuard,
    file: &Arc<std::fs::File>,
    point: SyncPoint,
) -> Result<(), PersistenceError> {
    // Clients would get LOADING while the load waited for a long script.
    writes_settled(cx).await;
    ringfort_server::notice!("Full sync: discarding the previous data");
    ringfort_server::notice!("{}", log_text::FULL_SYNC_LOADING);
    pause_clients(cx, FILE_PAUSE_MS).await;
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let now_s = cx.borrow().now().wall_ms / 1000;
    let bytes = file.metadata().map_or(0, |metadata| metadata.len());
    shared.persistence.begin_loading(Some(Cause::Loading), bytes, now_s);
    shared.history.update(|history| history.begin_replacing());
    load::empty_data(cx).await;
    match load::read_file(cx, file, load_guard, false, LoadPass::LoadVerified).await {
        Ok((position, _)) => {
            take_over(cx, load_guard, Duplicates::KeepLast, &position, point).await
        }
        Err(error) => {
            shared.history.update(|history| history.lose_data(ringfort_process::random::replid()));
            shared.persistence.aof().close();
            Err(error)
        }
    }
}

/// Installs the loaded data and adopts the primary's replication ID and offset. Also closes the AOF
/// and disconnects this node's own replicas.
async fn take_over(
    cx: &Handle<impl Context>,
    load_guard: &LoadGuard,
    duplicates: Duplicates,
    position: &StreamPosition,
    point: SyncPoint,
) -> Result<(), PersistenceError> {
    load::commit(cx, load_guard, duplicates, |cx| {
        let shared = Arc::clone(&cx.replication().shared);
        if point.is_partial() {
            shared.persistence.set_loading_mode(Some(Cause::Loading));
        }
        shared.persistence.aof().close();
        // Ringfort's RDB names an earlier Redis release as its writer, so the RDB alone could
        // select the wrong dialect. Only the handshake distinguishes the two.
        let primary = cx.replication().primary;
        let announced = match primary.dialect {
            Some(dialect) if dialect.is_earlier_redis() => Some(dialect),
            Some(_) => None,
            // The primary has refused HELLO, as Redis 6.0 does to a user without that permission.
            None => position.writer.map(Dialect::of_redis),
        };
        let dialect = position.named_dialect.or(announced).unwrap_or_default();
        shared
            .history
            .update(|history| history.install_sync(point, dialect, shared.synchronous.is_member()));
        let defaults = position.filter_defaults.or(primary.filter_defaults).unwrap_or_default();
        shared.history.update(|history| history.load_filter_defaults(defaults));
        set_primary_doubts(cx, primary.doubts_given(position.writer));
        cx.replication_mut().snapshot_writer = position.writer.map(|writer| (point.replid, writer));
        if position.has_diverged {
            shared.history.note_local_write();
        }
        shared.synchronous.machine().handle_replaced(position.log_summary.clone(), point.offset);
        cx.stream_mut().database = position.database.unwrap_or(0) as usize;
        cx.post_all(close_replicas);
    })
    .await
}

/// Applies the buffered log until the data is consistent. If that fails, discards the data.
async fn make_consistent(
    cx: &Handle<impl Context>,
    catch_up: &mut CatchUp,
    point: SyncPoint,
) -> Result<(), PersistenceError> {
    let offset = point.consistent_at;
    let shared = Arc::clone(&cx.borrow().replication().shared);
    while shared.history.log.end() < offset {
        let result = match catch_up.is_done() || catch_up.offset == offset {
            true => Err(PersistenceError::BufferedLog("it ends inside a command".to_owned())),
            false => catch_up.step(cx, offset).await,
        };
        if result.is_err() {
            lose_data(&shared);
            update_follower(&mut *cx.borrow_mut(), |follower, _| follower.refuse_omissions());
            load::empty_data(cx).await;
            return result;
        }
    }
    shared.history.update(|history| history.complete_sync(point));
    Ok(())
}

/// Applies a [`StreamBuffer`].
struct CatchUp {
    buffer: StreamBuffer,
    /// The rest of the bytes that were last taken from the buffer.
    taken: bytes::Bytes,
    /// The offset of the first of those bytes.
    offset: u64,
    /// `None` until the first step, because the loaded data selects the database.
    applier: Option<Applier>,
}

impl CatchUp {
    fn new(buffer: StreamBuffer, offset: u64) -> CatchUp {
        CatchUp { buffer, taken: bytes::Bytes::new(), offset, applier: None }
    }

    fn is_done(&self) -> bool {
        self.taken.is_empty() && self.buffer.is_empty()
    }

    /// Applies some more of the buffer, but nothing after the offset `limit`.
    async fn step(
        &mut self,
        cx: &Handle<impl Context>,
        limit: u64,
    ) -> Result<(), PersistenceError> {
        let database =
            super::stream_database(&*cx.borrow()).map_err(PersistenceError::BufferedLog)?;
        let applier = self.applier.get_or_insert_with(|| Applier::of_log(database));
        if self.taken.is_empty() {
            self.taken = self.buffer.pop(cx).await?;
            resume_receiving(&mut *cx.borrow_mut());
            // A hold may have paused the stream during the read, so let the caller check again.
            return Ok(());
        }
        let count = self.taken.len().min(REPLAYED_BYTES) as u64;
        let bytes = self.taken.split_to(count.min(limit - self.offset) as usize);
        self.offset += bytes.len() as u64;
        cx.borrow_mut().stream_mut().is_applying = true;
        let result = applier.apply(cx, &bytes, take_record).await;
        let cx = &mut *cx.borrow_mut();
        log_applied(cx, applier.last_applied(), applier.database());
        cx.stream_mut().is_applying = false;
        publish_report(cx);
        result.map_err(|error| {
            forget_history_if_partial(cx, &error);
            PersistenceError::BufferedLog(error.reason)
        })
    }

    /// Applies the rest of the buffer. Returns the bytes of an incomplete last command.
    async fn finish(mut self, cx: &Handle<impl Context>) -> Result<Vec<u8>, PersistenceError> {
        while !self.is_done() {
            until(cx, |cx| !is_stream_held(cx)).await;
            self.step(cx, u64::MAX).await?;
        }
        Ok(self.applier.map(|applier| applier.unapplied().to_vec()).unwrap_or_default())
    }
}
