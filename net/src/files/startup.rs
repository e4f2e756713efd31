//! Turns a panic during glommio's startup into an error.
//!
//! glommio panics if the kernel refuses its first ring. Trying a ring beforehand does not rule that
//! out: all processes of a user share the limit on locked memory, and the kernel frees a closed ring
//! late. The program aborts on panic, so the panic cannot be caught. The panic hook therefore reports
//! it, and never returns.

use std::cell::Cell;
use std::panic::PanicHookInfo;
use std::sync::Once;
use std::sync::mpsc::Sender;
use std::{io, panic, thread};

use crate::driver::RingError;

/// Part of glommio's panic message if the kernel refuses its first ring.
const PROBE_REFUSED: &str = "Failed to register a probe";

/// Tells the thread that waits for the startup whether it has succeeded.
pub(super) type Outcome = Sender<Result<(), String>>;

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
        let last_error = io::Error::last_os_error();
        let Ok(Some(outcome)) = OUTCOME.try_with(Cell::take) else { return previous(panic) };
        let _ = outcome.send(Err(explain(panic, last_error)));
        loop {
            thread::park();
        }
    }));
}

/// Returns the error message for `panic`, which followed the failed system call `last_error`.
fn explain(panic: &PanicHookInfo, last_error: io::Error) -> String {
    let message = panic.to_string().replace('\n', " ");
    // glommio's own message for a refused ring blames the kernel's version.
    if message.contains(PROBE_REFUSED) || last_error.kind() == io::ErrorKind::OutOfMemory {
        return RingError::new(last_error).to_string();
    }
    format!("the thread for file I/O {message} (last system error: {last_error})")
}
