//! Starts the cores of a process, each with a thread, a ring and a mailbox, and waits for their end.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};

use ringfort_net::{Mailbox, Ring, RingOptions, Waker, cpu, mesh};

use crate::message::Message;
use crate::shared::Shared;

/// Unreceived messages that one worker may have at another before backpressure begins.
const WINDOW_MESSAGES: u32 = 1024;

/// Makes a core's role and runs it ([`reactor::run`](crate::reactor::run)), on the core's own thread.
pub type Start = Box<dyn FnOnce(Ring, Mailbox<Message>) -> io::Result<()> + Send>;

/// The cores of the process, while they run.
pub struct Running {
    cores: cpu::Cores<Result<(), String>>,
    wakers: Arc<[Waker]>,
}

/// Starts a core for each of `starts`, which are then at the places of the same number. They are called after `name`, and
/// pinned to `cpus` as far as there are any. Returns when each has its ring, or the process is shutting down because one has
/// none. Error: a text for the log.
pub fn launch(
    name: &str,
    cpus: &[usize],
    shared: &Arc<Shared>,
    starts: Vec<Start>,
) -> Result<Running, String> {
    let mailboxes = mesh::<Message>(starts.len(), WINDOW_MESSAGES)
        .map_err(|error| format!("Can't make the mailboxes of the cores: {error}"))?;
    let wakers: Arc<[Waker]> = mailboxes.iter().map(|mailbox| mailbox.waker().clone()).collect();
    shared.base_memory_bytes.store(ringfort_heap::bytes_of_other_threads() as i64, Relaxed);
    // Each core drops its end when it is known whether it has a ring.
    let (begins, begun) = mpsc::channel::<()>();
    let starts = starts.into_iter().zip(mailboxes).map(|(start, mailbox)| {
        let (shared, wakers, begins) = (Arc::clone(shared), Arc::clone(&wakers), begins.clone());
        move || {
            ringfort_heap::register_worker();
            // What was this core's is gone: the others must not go on without it.
            let stop_all = || {
                let others_did = shared.shutting_down.swap(true, Relaxed);
                wakers.iter().for_each(Waker::wake);
                others_did
            };
            let ring = match Ring::new(RingOptions::default()) {
                Ok(ring) => ring,
                // The others have no ring for the same reason, which need not be told for each.
                Err(_) if stop_all() => return Ok(()),
                Err(error) => return Err(error.to_string()),
            };
            drop(begins);
            start(ring, mailbox).map_err(|error| {
                stop_all();
                error.to_string()
            })
        }
    });
    let cores = cpu::spawn_cores(name, cpus, starts.collect())
        .map_err(|error| format!("Can't make the threads of the cores: {error}"))?;
    drop(begins);
    let _ = begun.recv();
    Ok(Running { cores, wakers })
}

impl Running {
    /// Wakes all cores.
    pub fn waker(&self) -> impl Fn() + Send + 'static {
        let wakers = Arc::clone(&self.wakers);
        move || wakers.iter().for_each(Waker::wake)
    }

    /// Waits until all have ended. Returns what each of those came to that failed, with its number.
    pub fn join(self) -> Vec<(usize, String)> {
        let results = self.cores.join().into_iter().enumerate();
        results
            .filter_map(|(core, result)| match result {
                Some(Ok(())) => None,
                Some(Err(error)) => Some((core, error)),
                None => Some((core, "it panicked".to_owned())),
            })
            .collect()
    }
}
