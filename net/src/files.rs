//! Writes files on a dedicated thread, so that workers and the disk never wait for each other.
//!
//! The thread runs a glommio executor, or makes blocking system calls where io_uring is
//! unavailable. A caller submits a job and communicates with it by messages. This module does not
//! know what is written.

mod blocking_writer;
mod direct_writer;
mod startup;

use std::future::Future;
use std::path::Path;
use std::pin::Pin;
use std::sync::mpsc;
use std::time::Duration;
use std::{io, thread};

use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures_lite::future::block_on;
use futures_util::StreamExt;
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

use crate::driver::Drivers;
use crate::locked_memory::{self, HOW_TO_RAISE};
use blocking_writer::BlockingWriter;
use direct_writer::DirectWriter;

type Job = Box<dyn FnOnce(FileSystem) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// A handle to the thread that runs file I/O. Clones share the thread, which exits when the last
/// handle is dropped and its jobs have finished.
#[derive(Clone, Debug)]
pub struct FileExecutor {
    jobs: UnboundedSender<Job>,
}

/// A job's access to files, in the way that suits the thread it runs on.
#[derive(Clone, Copy)]
pub struct FileSystem {
    has_glommio: bool,
}

/// Writes a new file sequentially.
pub struct Writer(WriterKind);

enum WriterKind {
    Direct(DirectWriter),
    Blocking(BlockingWriter),
}

/// A duration of one year, given to glommio as its preemption timer so that it never fires in
/// practice. If the timer fires just before glommio 0.9 would run its tasks, it parks the executor
/// although tasks are runnable, and may never wake it again.
const NEVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// The size in bytes of glommio's buffer pool for direct I/O: the minimum that it accepts. It is
/// registered with three io_urings, so it counts three times towards the locked memory limit. Our
/// writers' buffers are larger than all of it anyway.
const IO_MEMORY_BYTES: usize = 64 << 10;

/// The minimum locked memory limit, in bytes, with which glommio starts.
const LOCKED_BYTES_MIN: u64 = 512 << 10;

impl FileExecutor {
    /// Starts the file I/O thread, called `name`. Call it before the workers start, because it may
    /// briefly disable huge pages for the process.
    ///
    /// Returns an error message if no thread can be created, or if `drivers` demands io_uring and
    /// glommio cannot start.
    pub fn start(name: &str, drivers: &Drivers) -> Result<FileExecutor, String> {
        if drivers.uses_io_uring() {
            match FileExecutor::start_glommio(name) {
                Ok(executor) => return Ok(executor),
                Err(reason) => drivers.fall_back_for_files(reason)?,
            }
        }
        let (jobs, taken) = unbounded();
        let run = move || block_on(run_jobs(taken, FileSystem { has_glommio: false }));
        thread::Builder::new().name(name.to_owned()).spawn(run).map_err(no_thread)?;
        Ok(FileExecutor { jobs })
    }

    /// Creates an executor without a thread. Its jobs run when the caller polls the future.
    #[cfg(feature = "simulation")]
    pub fn simulated() -> (FileExecutor, impl Future<Output = ()>) {
        let (jobs, taken) = unbounded();
        (FileExecutor { jobs }, run_jobs(taken, FileSystem { has_glommio: false }))
    }

    fn start_glommio(name: &str) -> Result<FileExecutor, String> {
        if let Some(limit) = locked_memory::limit().filter(|limit| *limit < LOCKED_BYTES_MIN) {
            return Err(format!(
                "the limit on locked memory is {} KiB, at least {} KiB are needed. {HOW_TO_RAISE}",
                limit / 1024,
                LOCKED_BYTES_MIN / 1024
            ));
        }
        let (jobs, taken) = unbounded();
        let (started, outcome) = mpsc::channel();
        let run = move || {
            if let Some(executor) = startup::report(started, make_executor) {
                executor.run(run_jobs(taken, FileSystem { has_glommio: true }));
            }
        };
        without_huge_pages(|| {
            thread::Builder::new().name(name.to_owned()).spawn(run).map_err(no_thread)?;
            outcome.recv().map_err(|_| "the file IO thread exited during startup".to_owned())??;
            Ok(FileExecutor { jobs })
        })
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
    pub async fn create(self, path: &Path) -> io::Result<Writer> {
        Ok(Writer(match self.has_glommio {
            true => WriterKind::Direct(DirectWriter::create(path).await?),
            false => WriterKind::Blocking(BlockingWriter::create(path)?),
        }))
    }
}

impl Writer {
    pub async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.0 {
            WriterKind::Direct(writer) => writer.write_all(bytes).await,
            WriterKind::Blocking(writer) => writer.write_all(bytes),
        }
    }

    /// Writes the remaining bytes, syncs the file to disk and closes it.
    pub async fn close(self) -> io::Result<()> {
        match self.0 {
            WriterKind::Direct(writer) => writer.close().await,
            WriterKind::Blocking(writer) => writer.close(),
        }
    }
}

/// Creates a glommio executor, or returns an error message.
fn make_executor() -> Result<LocalExecutor, String> {
    // glommio panics if it cannot start its helper thread. A panic parks this thread, which would
    // leave no thread for the blocking writer under the same limit. So try a thread first.
    let _ = thread::Builder::new().spawn(|| ()).map_err(no_thread)?.join();
    let builder = LocalExecutorBuilder::new(Placement::Unbound);
    builder
        .io_memory(IO_MEMORY_BYTES)
        .preempt_timer(NEVER)
        .make()
        .map_err(|error| error.to_string())
}

fn no_thread(error: io::Error) -> String {
    format!("cannot start a thread: {error}")
}

/// Calls `run` with transparent huge pages temporarily disabled for the process. Registering part
/// of a huge page with io_uring counts the whole page as locked memory. The allocator uses huge
/// pages, so glommio's three rings would take 6 MiB of the usual 8 MiB limit.
fn without_huge_pages<T>(run: impl FnOnce() -> T) -> T {
    // If the kernel does not support this setting, leave it alone.
    let change = transparent_huge_pages_are_disabled().is_ok_and(|disabled| !disabled);
    let _ = change.then(|| disable_transparent_huge_pages(true));
    let result = run();
    let _ = change.then(|| disable_transparent_huge_pages(false));
    result
}

#[cfg(test)]
mod tests {
    use super::direct_writer::{BUFFER_BYTES, WRITES_MAX};
    use super::*;
    use crate::Backend;

    /// Runs `job` on the file I/O thread of `backend` with a temporary path that includes `name`,
    /// and returns the content that it wrote there. The path is next to the test binary, because
    /// `/tmp` is often a tmpfs, which accepts any alignment.
    pub(super) fn written_by<F: Future<Output = io::Result<()>> + 'static>(
        backend: Backend,
        name: &str,
        job: impl FnOnce(FileSystem, Box<Path>) -> F + Send + 'static,
    ) -> Vec<u8> {
        let name = format!("writer-{name}-{}", std::process::id());
        let path = std::env::current_exe().unwrap().with_file_name(name);
        let (done, result) = mpsc::channel();
        let for_job = path.as_path().into();
        let drivers = Drivers::select(backend, 0).unwrap();
        let executor = FileExecutor::start("test-files", &drivers).unwrap();
        executor.run(move |files| async move { done.send(job(files, for_job).await).unwrap() });
        let result = result.recv().unwrap();
        let content = std::fs::read(&path);
        std::fs::remove_file(path).unwrap();
        result.unwrap();
        content.unwrap()
    }

    fn pattern(length: usize) -> Vec<u8> {
        (0..length).map(|at| (at % 251) as u8).collect()
    }

    #[test]
    fn a_file_of_any_length_is_written_exactly() {
        let lengths = [0, 1, 512, BUFFER_BYTES, (WRITES_MAX + 13) * BUFFER_BYTES + 513];
        for backend in [Backend::IoUring, Backend::Epoll] {
            for length in lengths {
                let content = written_by(backend, "length", move |files, path| async move {
                    let mut writer = files.create(&path).await?;
                    for piece in pattern(length).chunks(100_000) {
                        writer.write_all(piece).await?;
                    }
                    writer.close().await
                });
                assert!(content == pattern(length), "{length} bytes with {backend:?}");
            }
        }
    }
}
