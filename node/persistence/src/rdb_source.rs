//! Reads the bytes of an RDB from its file, and decompresses them if the file is in Valkey's
//! envelope. Both run on a separate thread, one chunk ahead.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use ringfort_net::Waker;
use ringfort_net::blocking::{self, Pending};
use ringfort_replication::rdb::envelope::{self, Decompressor, EnvelopeError, RdbEnd};

use crate::PersistenceError;
use crate::file_source::FileSource;

const THREAD_NAME: &str = "ringfort-read";
/// The number of compressed bytes read from the file at a time.
const READ_BYTES: usize = 256 << 10;

/// A read-ahead reader of an RDB file, which may be compressed.
pub struct RdbSource {
    file: Arc<File>,
    waker: Waker,
    /// The number of bytes of the file that the returned chunks came from.
    offset: u64,
    reading: Reading,
}

/// A chunk of an RDB.
pub struct RdbPiece {
    pub bytes: Vec<u8>,
    /// The number of bytes of the file that were consumed for this chunk.
    pub file_bytes: u64,
}

enum Reading {
    Plain(FileSource),
    Compressed(Pending<Result<(FileDecompressor, Vec<u8>), EnvelopeError>>),
}

type FileDecompressor = Decompressor<BufReader<FileCursor>>;

impl RdbSource {
    /// Starts reading `file`. `waker` wakes the worker that consumes the chunks.
    pub fn new(file: Arc<File>, waker: Waker) -> RdbSource {
        let reading = Reading::Plain(FileSource::new(Arc::clone(&file), 0, waker.clone()));
        RdbSource { file, waker, offset: 0, reading }
    }

    /// Returns the next chunk. Must not be called after an empty chunk, which marks the end, or
    /// after an error.
    pub async fn next(&mut self) -> Result<RdbPiece, PersistenceError> {
        let (bytes, offset) = loop {
            match &mut self.reading {
                Reading::Plain(source) => {
                    let bytes = source.next().await?;
                    if self.offset > 0 || !envelope::is_compressed(&bytes) {
                        let offset = self.offset + bytes.len() as u64;
                        break (bytes, offset);
                    }
                    let cursor = FileCursor { file: Arc::clone(&self.file), offset: 0 };
                    let input = BufReader::with_capacity(READ_BYTES, cursor);
                    self.decompress_ahead(move || Decompressor::new(input))?;
                }
                Reading::Compressed(pending) => {
                    let (decompressor, bytes) = pending.await?;
                    let offset = decompressor.offset();
                    self.decompress_ahead(move || Ok(decompressor))?;
                    break (bytes, offset);
                }
            }
        };
        let file_bytes = offset - std::mem::replace(&mut self.offset, offset);
        Ok(RdbPiece { bytes, file_bytes })
    }

    /// Returns where the RDB ends in the file, given its own length `rdb_bytes`. Fails if the rest
    /// of its envelope is invalid.
    pub async fn finish(self, rdb_bytes: u64) -> Result<RdbEnd, PersistenceError> {
        let Reading::Compressed(pending) = self.reading else {
            return Ok(RdbEnd { offset: rdb_bytes, has_frame_checksum: false });
        };
        let (decompressor, _) = pending.await?;
        Ok(blocking::run(&self.waker, THREAD_NAME, move || decompressor.finish(rdb_bytes))?.await?)
    }

    /// Starts decompressing the next chunk. `decompressor` runs on the other thread too.
    fn decompress_ahead(
        &mut self,
        decompressor: impl FnOnce() -> Result<FileDecompressor, EnvelopeError> + Send + 'static,
    ) -> io::Result<()> {
        let work = move || {
            let mut decompressor = decompressor()?;
            decompressor.next_piece().map(|bytes| (decompressor, bytes))
        };
        self.reading = Reading::Compressed(blocking::run(&self.waker, THREAD_NAME, work)?);
        Ok(())
    }
}

/// A reader with its own offset, because a file may be loaded more than once.
struct FileCursor {
    file: Arc<File>,
    offset: u64,
}

impl Read for FileCursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.file.read_at(buffer, self.offset)?;
        self.offset += bytes as u64;
        Ok(bytes)
    }
}
