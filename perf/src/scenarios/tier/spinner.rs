//! Keeps a CPU busy without taking time from the server on it.
//!
//! A host may pause a virtual machine only while its CPUs and its disk are busy together (see
//! `steal.rs`). A control that leaves the server's CPU idle escapes those pauses, so they would be
//! blamed on the server.

use std::sync::atomic::Ordering;

use crate::background::BackgroundTask;
use crate::error::Failure;
use crate::machine::pin_to;
use crate::tools::{RUN_MAX, run_bounded};

pub struct Spinner {
    task: BackgroundTask<()>,
}

impl Spinner {
    pub fn start(cpu: usize) -> Spinner {
        let task = BackgroundTask::start(move |stop| {
            pin_to(&[cpu])?;
            set_idle_priority(cpu)?;
            // No `spin_loop` hint: a hypervisor may deschedule a CPU that executes it in a loop.
            while !stop.load(Ordering::Relaxed) {}
            Ok(())
        });
        Spinner { task }
    }

    pub fn stop(self) -> Result<(), Failure> {
        self.task.finish()
    }
}

/// At normal priority, the server would wait for the end of the spinner's time slices, which would
/// inflate the control's latency. A thread of idle priority is preempted at once (sched(7)).
fn set_idle_priority(cpu: usize) -> Result<(), Failure> {
    let thread_id = rustix::thread::gettid().as_raw_nonzero().to_string();
    let words = ["chrt", "--idle", "--pid", "0", &thread_id].map(str::to_owned);
    run_bounded(&words, &[cpu], RUN_MAX)?;
    Ok(())
}
