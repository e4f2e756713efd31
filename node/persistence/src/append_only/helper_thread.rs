//! How the appender's two background threads sleep and are woken.

use std::ops::ControlFlow;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, fence};
use std::thread::{self, Thread};
use std::time::Duration;

use ringfort_net::clock::monotonic_us;

/// The result of one step of a background thread: it exits, or continues after this pause.
pub(super) type Next = ControlFlow<(), Pause>;

/// How long a background thread sleeps before its next step.
#[derive(Clone, Copy)]
pub(super) enum Pause {
    None,
    /// Until the thread is called, or until this time in monotonic milliseconds.
    Until(Option<u64>),
}

/// A handle for waking one of the AOF's background threads, which sleeps until it is signalled.
#[derive(Default)]
pub(super) struct HelperThread {
    thread: OnceLock<Thread>,
    is_called: AtomicBool,
}

impl HelperThread {
    /// Wakes the thread, unless an earlier call is still pending.
    pub(super) fn call(&self) {
        if !self.is_called.swap(true, SeqCst) {
            // A thread that has not registered yet sees the call in its first step.
            fence(SeqCst);
            if let Some(thread) = self.thread.get() {
                thread.unpark();
            }
        }
    }

    /// Returns whether the thread has been called since it last asked.
    pub(super) fn take_call(&self) -> bool {
        self.is_called.swap(false, SeqCst)
    }

    /// Repeats `step` on the calling thread until it breaks.
    pub(super) fn run(&self, step: impl Fn() -> Next) {
        self.thread.get_or_init(thread::current);
        fence(SeqCst);
        while let ControlFlow::Continue(pause) = step() {
            match pause {
                Pause::None => {}
                Pause::Until(None) => thread::park(),
                Pause::Until(Some(at_ms)) => {
                    let now_ms = monotonic_us() / 1000;
                    thread::park_timeout(Duration::from_millis(at_ms.saturating_sub(now_ms)));
                }
            }
        }
    }
}
