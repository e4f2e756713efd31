//! Starts the workers of a process, each with a thread, a driver and a mailbox, and waits for them
//! to stop.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};

use ringfort_net::{DriverOptions, Mailbox, Sockets, Waker, cpu, mesh};

use crate::state::shared::ServerShared;
use crate::support::message::Message;

/// The number of unread messages that one worker may have in another worker's mailbox before
/// backpressure begins.
const WINDOW_MESSAGES: u32 = 1024;

/// A worker's entry point, called on its own thread. It creates the role and runs it
/// ([`reactor::run`](crate::reactor::run)).
pub type Start = Box<dyn FnOnce(Sockets, Mailbox<Message>) -> io::Result<()> + Send>;

#[derive(Debug, thiserror::Error)]
pub enum LaunchError {
    #[error("Can't create the mailboxes of the workers: {0}")]
    Mailboxes(io::Error),
    #[error("Can't create the worker threads: {0}")]
    Threads(io::Error),
}

/// The reason why a worker has stopped before the shutdown.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// Its driver could not be created, or has failed.
    #[error(transparent)]
    Driver(io::Error),
    #[error("the thread panicked")]
    Panicked,
}

/// A handle to the running workers of the process.
pub struct Running {
    workers: cpu::Workers<Result<(), WorkerError>>,
    wakers: Arc<[Waker]>,
}

/// Starts one worker per entry of `starts`, numbered in that order. The threads are named after
/// `name` and pinned to `cpus`, as far as that list goes. Returns once each has its driver, or
/// the process is shutting down because one could not get it.
pub fn launch(
    name: &str,
    cpus: &[usize],
    shared: &Arc<ServerShared>,
    starts: Vec<Start>,
) -> Result<Running, LaunchError> {
    assert_eq!(starts.len(), shared.workers.len(), "the drivers wait for every worker");
    let mailboxes =
        mesh::<Message>(starts.len(), WINDOW_MESSAGES).map_err(LaunchError::Mailboxes)?;
    let wakers: Arc<[Waker]> = mailboxes.iter().map(|mailbox| mailbox.waker().clone()).collect();
    shared.base_memory_bytes.store(ringfort_heap::bytes_of_other_threads() as i64, Relaxed);
    // Each worker drops its sender once it has created its driver or failed to.
    let (begins, begun) = mpsc::channel::<()>();
    let starts = starts.into_iter().zip(mailboxes).map(|(start, mailbox)| {
        let shared = Arc::clone(shared);
        let wakers = Arc::clone(&wakers);
        let begins = begins.clone();
        move || {
            ringfort_heap::register_worker();
            // The other workers must not continue without a failed worker's state.
            let stop_all = || {
                let others_did = shared.shutting_down.swap(true, Relaxed);
                wakers.iter().for_each(Waker::wake);
                others_did
            };
            let sockets = match Sockets::open(&shared.drivers, DriverOptions::default()) {
                Ok(sockets) => sockets,
                // Another worker has already failed, for the same reason, so report it only once.
                Err(_) if stop_all() => return Ok(()),
                Err(error) => return Err(WorkerError::Driver(error)),
            };
            drop(begins);
            start(sockets, mailbox).map_err(|error| {
                stop_all();
                WorkerError::Driver(error)
            })
        }
    });
    let workers = cpu::spawn_workers(name, cpus, starts.collect()).map_err(LaunchError::Threads)?;
    drop(begins);
    let _ = begun.recv();
    if let Some(notice) = shared.drivers.fallback_notice() {
        crate::notice!("{notice}");
    }
    Ok(Running { workers, wakers })
}

impl Running {
    /// Returns a function that wakes all workers.
    pub fn waker(&self) -> impl Fn() + Send + 'static {
        let wakers = Arc::clone(&self.wakers);
        move || wakers.iter().for_each(Waker::wake)
    }

    /// Waits for all workers to stop. Returns the number and error of each one that failed.
    pub fn join(self) -> Vec<(usize, WorkerError)> {
        let failure = |(worker, result): (usize, Option<Result<(), WorkerError>>)| {
            Some((worker, result.map_or(Some(WorkerError::Panicked), Result::err)?))
        };
        self.workers.join().into_iter().enumerate().filter_map(failure).collect()
    }
}
