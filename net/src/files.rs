//! Writes files on a dedicated glommio executor, so that workers and the disk never wait for each
//! other.
//!
//! A caller submits a job and communicates with it by messages. This module does not know what is
//! written.

mod writer;

use std::future::Future;
use std::pin::Pin;
use std::sync::mpsc;
use std::time::Duration;
use std::{io, thread};

use futures_channel::mpsc::{UnboundedSender, unbounded};
use futures_util::StreamExt;
use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use io_uring::{IoUring, Probe};
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

use crate::locked_memory;
use crate::ring::RingError;

pub use writer::Writer;

type Job = Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// A handle to the glommio executor thread that runs file I/O. Clones share the executor, which
/// exits when the last handle is dropped and its jobs have finished.
#[derive(Clone, Debug)]
pub struct FileExecutor {
    jobs: UnboundedSender<Job>,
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
    /// Starts the file I/O executor on a thread called `name`. Call it before the workers start,
    /// because it briefly disables huge pages for the process.
    ///
    /// Returns an error message if the locked memory limit is too low, or a thread or io_uring
    /// cannot be created.
    pub fn start(name: &str) -> Result<FileExecutor, String> {
        if let Some(limit) = locked_memory::limit().filter(|limit| *limit < LOCKED_BYTES_MIN) {
            return Err(format!(
                "the limit on locked memory is {} KiB, at least {} KiB are needed; raise it: ulimit -l, LimitMEMLOCK= of a \
                 systemd unit, or --ulimit memlock=-1 of a container",
                limit / 1024,
                LOCKED_BYTES_MIN / 1024
            ));
        }
        let (jobs, taken) = unbounded::<Job>();
        let (started, outcome) = mpsc::channel();
        let run = move || match make_executor() {
            Ok(executor) => {
                let _ = started.send(Ok(()));
                executor.run(taken.for_each_concurrent(None, |job| job()));
            }
            Err(error) => drop(started.send(Err(error))),
        };
        without_huge_pages(|| {
            thread::Builder::new().name(name.to_owned()).spawn(run).map_err(no_thread)?;
            outcome.recv().map_err(|_| "the file IO thread exited during startup".to_owned())??;
            Ok(FileExecutor { jobs })
        })
    }

    /// Queues `job` for the file I/O executor thread and returns at once. That thread calls it and
    /// runs the resulting future, which need not be `Send`, concurrently with other jobs.
    pub fn run<F: Future<Output = ()> + 'static>(&self, job: impl FnOnce() -> F + Send + 'static) {
        let job: Job = Box::new(move || Box::pin(job()));
        // This cannot fail: the executor runs as long as any handle exists.
        let _ = self.jobs.unbounded_send(job);
    }
}

/// Creates a glommio executor, or returns an error message. glommio panics if it cannot create a
/// ring, probe the kernel's operations, or start the thread for its blocking calls, so each is
/// tried first.
fn make_executor() -> Result<LocalExecutor, String> {
    let probed =
        IoUring::new(2).and_then(|ring| ring.submitter().register_probe(&mut Probe::new()));
    probed.map_err(|error| RingError::new(error).to_string())?;
    let _ = thread::Builder::new().spawn(|| ()).map_err(no_thread)?.join();
    let builder = LocalExecutorBuilder::new(Placement::Unbound);
    builder.io_memory(IO_MEMORY_BYTES).preempt_timer(NEVER).make().map_err(|it| it.to_string())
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
