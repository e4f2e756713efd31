//! Streams data to a file, which has a temporary name until it is complete and synced.
//!
//! The file executor ([`ringfort_net::files`]) does the writing. A worker only hands over buffers
//! ([`FileSink::write`]) and receives progress reports. Written buffers are returned to the worker
//! that allocated them.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;
use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures_util::StreamExt;
use ringfort_config::disk::rename;
use ringfort_net::files::FileSystem;
use ringfort_process::temporary_files;
use ringfort_server::warning;

use crate::{Context, PersistenceError};

/// A message from a worker to the background task that writes a file. If the channel closes before
/// `End`, the file is discarded.
enum WriterMessage {
    Bytes(Bytes),
    End,
}

/// A message to a worker from the background task that writes a file for it.
enum WriterEvent {
    Written(Vec<Bytes>),
    Done(FileResult),
}

/// The result of writing a file: its size in bytes.
pub type FileResult = Result<u64, PersistenceError>;

/// A handle for streaming bytes to a file. Dropping it without [`FileSink::finish`] removes the
/// file.
pub struct FileSink {
    pieces: UnboundedSender<WriterMessage>,
    queued_bytes: Rc<Cell<usize>>,
}

impl FileSink {
    /// Starts writing a file that is renamed to `path` when complete. `progress` is called on the
    /// worker with the number of bytes just written, and `done` once at the end.
    pub fn create<C: Context>(
        cx: &mut C,
        path: PathBuf,
        progress: impl Fn(&mut C, usize) + 'static,
        done: impl FnOnce(&mut C, FileResult) + 'static,
    ) -> FileSink {
        let (pieces, taken) = unbounded();
        let (notify, mut events) = unbounded();
        cx.persistence().shared.files.run(move |files| write(files, taken, notify, path));
        let queued_bytes = Rc::<Cell<usize>>::default();
        let queued = Rc::clone(&queued_bytes);
        let handle = cx.task_handle();
        cx.spawn(async move {
            let outcome = loop {
                match events.next().await {
                    Some(WriterEvent::Written(pieces)) => {
                        let bytes = pieces.iter().map(Bytes::len).sum();
                        queued.set(queued.get() - bytes);
                        progress(&mut *handle.borrow_mut(), bytes);
                    }
                    Some(WriterEvent::Done(outcome)) => break outcome,
                    None => break Err(PersistenceError::WriterStopped),
                }
            };
            done(&mut *handle.borrow_mut(), outcome);
        });
        FileSink { pieces, queued_bytes }
    }

    /// Queues `pieces` for writing. The queue has no limit, so the caller must bound
    /// [`FileSink::queued_bytes`].
    pub fn write(&self, pieces: impl IntoIterator<Item = Bytes>) {
        for piece in pieces {
            self.queued_bytes.set(self.queued_bytes.get() + piece.len());
            // Sending fails if writing has failed, which `done` reports.
            let _ = self.pieces.unbounded_send(WriterMessage::Bytes(piece));
        }
    }

    /// Returns the number of bytes queued but not yet written.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes.get()
    }

    /// Marks the end of the data. The file is then fsynced and renamed to its final path in the
    /// background.
    pub fn finish(self) {
        let _ = self.pieces.unbounded_send(WriterMessage::End);
    }
}

async fn write(
    files: FileSystem,
    taken: UnboundedReceiver<WriterMessage>,
    notify: UnboundedSender<WriterEvent>,
    path: PathBuf,
) {
    let temporary = temporary_files::name();
    let result = write_whole(files, taken, &notify, &temporary, &path).await;
    if result.is_err() {
        let _ = std::fs::remove_file(&temporary);
    }
    let _ = notify.unbounded_send(WriterEvent::Done(result));
}

/// Writes the buffers from `taken` to the file `temporary`, reporting progress to `notify`, then
/// fsyncs it and renames it to `path`. Returns the number of bytes written. Fails if `taken` closes
/// before the end is marked.
async fn write_whole(
    files: FileSystem,
    taken: UnboundedReceiver<WriterMessage>,
    notify: &UnboundedSender<WriterEvent>,
    temporary: &Path,
    path: &Path,
) -> FileResult {
    /// The maximum number of buffers written to the file between two progress reports to the
    /// worker.
    const PIECES_MAX: usize = 32;
    let mut writer = files.create(temporary, |reason| {
        warning!("Writing {} without io_uring: {reason}", path.display());
    })?;
    let mut written_bytes = 0;
    let mut taken = taken.ready_chunks(PIECES_MAX);
    while let Some(pieces) = taken.next().await {
        let mut written = Vec::with_capacity(pieces.len());
        let mut is_last = false;
        for piece in pieces {
            match piece {
                WriterMessage::Bytes(piece) => {
                    writer.write_all(&piece)?;
                    written_bytes += piece.len() as u64;
                    written.push(piece);
                }
                WriterMessage::End => is_last = true,
            }
        }
        let _ = notify.unbounded_send(WriterEvent::Written(written));
        if is_last {
            writer.close()?;
            rename(temporary, path)?;
            return Ok(written_bytes);
        }
    }
    Err(PersistenceError::Cancelled)
}
