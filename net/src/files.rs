//! Files, written by a glommio executor of their own: no core waits for a disk, and no disk for a core.
//!
//! Whoever has a file to write hands over a job and talks to it by message. Nothing here knows what is written.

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

/// The executor of files. Clones are the same; it ends when the last is gone and its jobs are done.
#[derive(Clone, Debug)]
pub struct Files {
    jobs: UnboundedSender<Job>,
}

/// Glommio 0.9 parks an executor that has tasks to run if this timer ran out just before it would have run them; with
/// nothing else to wake it, it then sleeps for good. So it never runs out.
const NEVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// Memory set aside for direct IO, in bytes: the least that glommio takes. It registers this with three rings, so it counts
/// three times towards the limit on locked memory, and the buffers of our writers are larger than all of it.
const IO_MEMORY_BYTES: usize = 64 << 10;

/// Below that limit in bytes glommio does not start.
const LOCKED_BYTES_MIN: u64 = 512 << 10;

impl Files {
    /// To be called before the cores start: for a moment the process gets no huge pages.
    ///
    /// Errors: no thread or no ring can be made, as a text.
    pub fn start(name: &str) -> Result<Files, String> {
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
            outcome.recv().map_err(|_| "its thread ended".to_owned())??;
            Ok(Files { jobs })
        })
    }

    /// Runs `job` on the executor, where its future need not be `Send`.
    pub fn run<F: Future<Output = ()> + 'static>(&self, job: impl FnOnce() -> F + Send + 'static) {
        let job: Job = Box::new(move || Box::pin(job()));
        // It ends only after the last handle has gone, and this is one.
        let _ = self.jobs.unbounded_send(job);
    }
}

/// glommio panics if it cannot create a ring, probe the kernel's operations, or start the thread for
/// its blocking calls. Trying each first turns these cases into errors.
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

/// Has memory that is touched meanwhile be in small pages. Of a huge page that is registered in part, the whole counts as
/// locked: the allocator's are huge, and three rings would have 6 MiB of the 8 that a user usually may lock.
fn without_huge_pages<T>(run: impl FnOnce() -> T) -> T {
    // Where the system does not know of this, it stays as it is.
    let change = transparent_huge_pages_are_disabled().is_ok_and(|disabled| !disabled);
    let _ = change.then(|| disable_transparent_huge_pages(true));
    let result = run();
    let _ = change.then(|| disable_transparent_huge_pages(false));
    result
}
