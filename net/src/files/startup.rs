//! Turns a panic during glommio's startup into an error.
//!
//! glommio panics if the kernel refuses its first ring. Trying a ring beforehand does not rule that
//! out: all processes of a user share the limit on locked memory, and the kernel frees a closed ring
//! late. The program aborts on panic, so the panic cannot be caught. The panic hook therefore reports
//! it, and never returns.

use std::cell::Cell;
use std::sync::Once;
use std::sync::mpsc::Sender;
use std::{panic, thread};

/// Tells the thread that waits for the startup whether it has succeeded.
pub(super) type Outcome = Sender<Result<(), String>>;

const PANIC_ERROR: &str = "the thread for file I/O could not start, probably because the user's \
    processes have reached their limit on locked memory; raise it: ulimit -l, LimitMEMLOCK= of a \
    systemd unit, or --ulimit memlock=-1 of a container";

thread_local! {
    /// Set while this thread is in [`report`].
    static OUTCOME: Cell<Option<Outcome>> = const { Cell::new(None) };
}

/// Calls `start`, and sends its outcome. If it panics, sends an error and parks this thread forever.
pub(super) fn report<T>(outcome: Outcome, start: impl FnOnce() -> Result<T, String>) -> Option<T> {
    static HOOK: Once = Once::new();
    HOOK.call_once(install_hook);
    OUTCOME.set(Some(outcome.clone()));
    let started = start();
    OUTCOME.set(None);
    let _ = outcome.send(started.as_ref().map(drop).map_err(String::clone));
    started.ok()
}

fn install_hook() {
    let previous = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        let Ok(Some(outcome)) = OUTCOME.try_with(Cell::take) else { return previous(panic) };
        let _ = outcome.send(Err(PANIC_ERROR.to_owned()));
        loop {
            thread::park();
        }
    }));
}
