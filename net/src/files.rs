//! Writes files on a dedicated thread, so that workers and the disk never wait for each other.
//!
//! A caller submits a job and communicates with it by messages. Jobs take turns at their awaits, and
//! a [`Writer`] blocks the thread while the disk is behind. This module does not know what is written.

mod blocking_writer;
mod direct_writer;

use std::fs::File;
use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::{io, thread};

use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures_lite::future::block_on;
use futures_util::StreamExt;

use crate::driver::{Drivers, RingError};
use blocking_writer::BlockingWriter;
use direct_writer::DirectWriter;

type Job = Box<dyn FnOnce(FileSystem) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// A handle to the thread that runs file I/O. Clones share the thread, which exits when the last
/// handle is dropped and its jobs have finished.
#[derive(Clone, Debug)]
pub struct FileExecutor {
    jobs: UnboundedSender<Job>,
}

/// A job's access to files.
#[derive(Clone, Copy)]
pub struct FileSystem {
    uses_io_uring: bool,
}

/// Writes a new file sequentially.
pub struct Writer(WriterKind);

enum WriterKind {
    Direct(Box<DirectWriter>),
    Blocking(BlockingWriter),
}

impl FileExecutor {
    /// Starts the file I/O thread, called `name`. It uses io_uring if `drivers` does.
    pub fn start(name: &str, drivers: &Drivers) -> io::Result<FileExecutor> {
        let files = FileSystem { uses_io_uring: drivers.uses_io_uring() };
        let (jobs, taken) = unbounded();
        thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || block_on(run_jobs(taken, files)))?;
        Ok(FileExecutor { jobs })
    }

    /// Creates an executor without a thread. Its jobs run when the caller polls the future.
    #[cfg(feature = "simulation")]
    pub fn simulated() -> (FileExecutor, impl Future<Output = ()>) {
        let (jobs, taken) = unbounded();
        (FileExecutor { jobs }, run_jobs(taken, FileSystem { uses_io_uring: false }))
    }

    /// Queues `job` for the file I/O thread and returns at once. That thread calls it and runs the
    /// resulting future, which need not be `Send`, concurrently with other jobs.
    pub fn run<F: Future<Output = ()> + 'static>(
        &self,
        job: impl FnOnce(FileSystem) -> F + Send + 'static,
    ) {
        let job: Job = Box::new(move |files| Box::pin(job(files)));
        // This cannot fail: the executor runs as long as any handle exists.
        let _ = self.jobs.unbounded_send(job);
    }
}

async fn run_jobs(jobs: UnboundedReceiver<Job>, files: FileSystem) {
    jobs.for_each_concurrent(None, |job| job(files)).await;
}

impl FileSystem {
    /// Creates the file, or truncates an existing one.
    ///
    /// A refused ring must not prevent a save. In that case `without_ring` gets the reason, and the
    /// file is written through the page cache.
    pub fn create(self, path: &Path, without_ring: impl FnOnce(RingError)) -> io::Result<Writer> {
        // The file comes first, in case only one descriptor is left.
        let file = File::create(path)?;
        if self.uses_io_uring {
            match direct_writer::create_ring() {
                Ok(ring) => {
                    let writer = Box::new(DirectWriter::new(file, ring));
                    return Ok(Writer(WriterKind::Direct(writer)));
                }
                Err(reason) => without_ring(reason),
            }
        }
        Ok(Writer(WriterKind::Blocking(BlockingWriter::new(file))))
    }
}

impl Writer {
    /// After an error, the writer must only be dropped.
    pub fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.0 {
            WriterKind::Direct(writer) => writer.write_all(bytes),
            WriterKind::Blocking(writer) => writer.write_all(bytes),
        }
    }

    /// Writes the remaining bytes, syncs the file to disk and closes it.
    pub fn close(self) -> io::Result<()> {
        match self.0 {
            WriterKind::Direct(writer) => writer.close(),
            WriterKind::Blocking(writer) => writer.close(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::direct_writer::{BUFFER_BYTES, BUFFERS};
    use super::*;
    use crate::Backend;

    /// Runs `job` on the file I/O thread of `backend` with a temporary path that includes `name`,
    /// and returns the content that it wrote there. The path is next to the test binary, because
    /// `/tmp` is often a tmpfs, which accepts any alignment.
    pub(super) fn written_by(
        backend: Backend,
        name: &str,
        job: impl FnOnce(FileSystem, &Path) -> io::Result<()> + Send + 'static,
    ) -> Vec<u8> {
        let name = format!("writer-{name}-{}", std::process::id());
        let path = std::env::current_exe().unwrap().with_file_name(name);
        let (done, result) = mpsc::channel();
        let for_job = path.clone();
        let drivers = Drivers::select(backend, 0).unwrap();
        let executor = FileExecutor::start("test-files", &drivers).unwrap();
        executor.run(move |files| async move { done.send(job(files, &for_job)).unwrap() });
        let result = result.recv().unwrap();
        let content = std::fs::read(&path);
        std::fs::remove_file(path).unwrap();
        result.unwrap();
        content.unwrap()
    }

    pub(super) fn pattern(length: usize) -> Vec<u8> {
        (0..length).map(|at| (at % 251) as u8).collect()
    }

    #[test]
    fn a_file_of_any_length_is_written_exactly() {
        let lengths = [0, 1, 512, BUFFER_BYTES, (BUFFERS + 12) * BUFFER_BYTES + 513];
        for backend in [Backend::IoUring, Backend::Epoll] {
            for length in lengths {
                let content = written_by(backend, "length", move |files, path| {
                    let mut writer = files.create(path, |reason| panic!("{reason}"))?;
                    for piece in pattern(length).chunks(100_000) {
                        writer.write_all(piece)?;
                    }
                    writer.close()
                });
                assert!(content == pattern(length), "{length} bytes with {backend:?}");
            }
        }
    }
}
