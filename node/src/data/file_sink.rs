//! A file that is written while its bytes come, under a temporary name until it is whole and synced to the disk.
//!
//! The executor of files writes ([`ringfort_net::files`]). A core only hands over pieces ([`FileSink::write`]) and is told what
//! has been written. The pieces come back to the core, whose memory they are.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;
use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures_util::StreamExt;
use ringfort_net::files::Writer;

use crate::data::core::Core;
use crate::disk::rename;
use crate::startup::temporary_files;

/// From the core to the writer. If the pieces stop without an end, the file is not wanted.
enum Piece {
    Bytes(Bytes),
    End,
}

/// From the writer to the core.
enum News {
    Written(Vec<Bytes>),
    Done(Done),
}

/// What became of a file: its bytes, or why there is none.
pub type Done = Result<u64, String>;

/// The handle through which the bytes are given. Dropping it without [`FileSink::finish`] removes the file.
pub struct FileSink {
    pieces: UnboundedSender<Piece>,
    queued_bytes: Rc<Cell<usize>>,
}

impl FileSink {
    /// Begins a file that will be `path`. `progress` is called on the core with the bytes that have just been written,
    /// `done` once at the end.
    pub fn create(
        core: &mut Core,
        path: PathBuf,
        progress: impl Fn(&mut Core, usize) + 'static,
        done: impl FnOnce(&mut Core, Done) + 'static,
    ) -> FileSink {
        let (pieces, taken) = unbounded();
        let (tell, mut told) = unbounded();
        core.shared.files.run(move || write(taken, tell, path));
        let queued_bytes = Rc::<Cell<usize>>::default();
        let queued = Rc::clone(&queued_bytes);
        let handle = core.server.handle();
        core.server.spawn(async move {
            let outcome = loop {
                match told.next().await {
                    Some(News::Written(pieces)) => {
                        let bytes = pieces.iter().map(Bytes::len).sum();
                        queued.set(queued.get() - bytes);
                        progress(&mut handle.borrow_mut(), bytes);
                    }
                    Some(News::Done(outcome)) => break outcome,
                    None => break Err("the writer of files is gone".to_owned()),
                }
            };
            done(&mut handle.borrow_mut(), outcome);
        });
        FileSink { pieces, queued_bytes }
    }

    pub fn write(&self, pieces: impl IntoIterator<Item = Bytes>) {
        for piece in pieces {
            self.queued_bytes.set(self.queued_bytes.get() + piece.len());
            // Nobody takes it if the file has failed, of which `done` tells.
            let _ = self.pieces.unbounded_send(Piece::Bytes(piece));
        }
    }

    /// Bytes given and not written yet.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes.get()
    }

    /// All bytes were given.
    pub fn finish(self) {
        let _ = self.pieces.unbounded_send(Piece::End);
    }
}

async fn write(taken: UnboundedReceiver<Piece>, tell: UnboundedSender<News>, path: PathBuf) {
    let temporary = temporary_files::name();
    let result = write_whole(taken, &tell, &temporary, &path).await;
    if result.is_err() {
        let _ = std::fs::remove_file(&temporary);
    }
    let result = result.map_err(|error| ringfort_server::os_error_text(&error));
    let _ = tell.unbounded_send(News::Done(result));
}

/// Writes what comes until the end, syncs, and renames. Returns the bytes written.
async fn write_whole(
    taken: UnboundedReceiver<Piece>,
    tell: &UnboundedSender<News>,
    temporary: &Path,
    path: &Path,
) -> io::Result<u64> {
    /// Pieces that the core is told of at once.
    const PIECES_MAX: usize = 32;
    let mut writer = Writer::create(temporary).await?;
    let mut written_bytes = 0;
    let mut taken = taken.ready_chunks(PIECES_MAX);
    while let Some(pieces) = taken.next().await {
        let mut written = Vec::with_capacity(pieces.len());
        let mut is_last = false;
        for piece in pieces {
            match piece {
                Piece::Bytes(piece) => {
                    writer.write_all(&piece).await?;
                    written_bytes += piece.len() as u64;
                    written.push(piece);
                }
                Piece::End => is_last = true,
            }
        }
        let _ = tell.unbounded_send(News::Written(written));
        if is_last {
            writer.close().await?;
            rename(temporary, path)?;
            return Ok(written_bytes);
        }
    }
    Err(io::Error::other("given up"))
}
