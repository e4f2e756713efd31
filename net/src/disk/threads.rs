//! Reads on background threads, where io_uring is unavailable or could block the worker.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use crossbeam_queue::SegQueue;

use super::file::{ScratchFile, simulated_failure};
use crate::park::Waker;
use crate::spare_threads::SpareThreads;

static THREADS: SpareThreads = SpareThreads::new("ringfort-reads");

pub(super) struct Threads {
    completions: Arc<SegQueue<(usize, io::Result<Bytes>)>>,
    waker: Waker,
}

impl Threads {
    pub(super) fn new(waker: &Waker) -> Threads {
        Threads { completions: Arc::default(), waker: waker.clone() }
    }

    pub(super) fn start(&self, file: &Arc<ScratchFile>, tag: usize, range: Range<u64>) {
        let own_file = Arc::clone(file);
        // Allocated here, or each thread would keep freed buffers of its own.
        let buffer = file.buffer_for(range.clone());
        let completions = Arc::clone(&self.completions);
        let waker = self.waker.clone();
        let read = Box::new(move || {
            let result = simulated_failure().and_then(|()| own_file.read_into(buffer));
            completions.push((tag, result));
            waker.interrupt_sleep();
        });
        #[cfg(feature = "simulation")]
        if crate::simulation::now_us().is_some() {
            return crate::simulation::run_job(read);
        }
        if THREADS.run(read).is_err() {
            // Blocking the worker is better than failing a read that the disk could serve.
            self.completions.push((tag, file.read(range)));
            self.waker.interrupt_sleep();
        }
    }

    pub(super) fn has_completions(&self) -> bool {
        !self.completions.is_empty()
    }

    pub(super) fn next_completion(&self) -> Option<(usize, io::Result<Bytes>)> {
        self.completions.pop()
    }
}
