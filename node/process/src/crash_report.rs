//! Logs a crash report in Redis's format when the process receives a fatal signal.
//!
//! The handler can interrupt any code, so it neither allocates nor waits for a lock. It reports
//! only the first crash, and then defers to the previous handler: Rust's runtime, which detects
//! stack overflows, or the default action.

use std::ffi::{c_int, c_void};
use std::io::{Cursor, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringfort_resp::log_text;
use ringfort_server::{REDIS_VERSION, RINGFORT_VERSION, log};

const SIGNALS: [c_int; 5] =
    [libc::SIGSEGV, libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGABRT];

/// The value of `crash-log-enabled`.
static IS_ON: AtomicBool = AtomicBool::new(true);
static IS_REPORTED: AtomicBool = AtomicBool::new(false);
/// The signal action that each of [`SIGNALS`] had before the crash handler was installed.
static BEFORE: OnceLock<[libc::sigaction; SIGNALS.len()]> = OnceLock::new();

pub fn set_enabled(is_on: bool) {
    IS_ON.store(is_on, Relaxed);
}

/// Installs a handler for fatal signals, such as SIGSEGV and SIGABRT, that logs a crash report.
/// Later calls do nothing.
pub fn watch() {
    BEFORE.get_or_init(|| {
        SIGNALS.map(|signal| {
            // SAFETY: all-zero bytes are a valid `sigaction`: integers and function pointers that
            // may be null.
            let (mut action, mut before): (libc::sigaction, libc::sigaction) =
                unsafe { std::mem::zeroed() };
            action.sa_sigaction = report as *const () as usize;
            // Use the alternate signal stack if the thread has one, because its own stack may have
            // overflowed.
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            // SAFETY: both pointers refer to live locals, and the handler has the signature that
            // SA_SIGINFO requires.
            unsafe { libc::sigaction(signal, &action, &mut before) };
            before
        })
    });
}

extern "C" fn report(signal: c_int, info: *mut libc::siginfo_t, _context: *mut c_void) {
    // SAFETY: the kernel passes a valid `siginfo_t` to an SA_SIGINFO handler.
    let info = unsafe { &*info };
    if IS_ON.load(Relaxed) && !IS_REPORTED.swap(true, Relaxed) {
        let mut text = [0; 1024];
        let mut out = Cursor::new(&mut text[..]);
        let _ = write_report(&mut out, signal, info);
        let length = out.position() as usize;
        log::raw_in_crash(&text[..length]);
    }
    let place = SIGNALS.iter().position(|known| *known == signal);
    let before = BEFORE.get().zip(place).map(|(before, place)| &before[place]);
    // SAFETY: `before` is an action that was installed earlier, and `signal` and `raise` take no
    // pointers. A fault recurs when this handler returns, and then reaches the previous handler.
    unsafe {
        if let Some(before) = before {
            libc::sigaction(signal, before, std::ptr::null_mut());
        }
        if info.si_code <= 0 {
            // The signal was sent by a process and will not recur, so raise it again.
            libc::signal(signal, libc::SIG_DFL);
            libc::raise(signal);
        }
    }
}

fn write_report(
    out: &mut impl Write,
    signal: c_int,
    info: &libc::siginfo_t,
) -> std::io::Result<()> {
    let pid = std::process::id();
    write!(
        out,
        "\n\n=== RINGFORT {} ===\n\
         {pid}:{} # Ringfort {RINGFORT_VERSION} (Redis {REDIS_VERSION}) {}: {signal}, si_code: {}\n",
        log_text::BUG_REPORT_START,
        log::role(),
        log_text::CRASHED,
        info.si_code
    )?;
    if info.si_code <= 0 {
        // SAFETY: `si_pid` and `si_uid` are set for a signal that a process sent.
        let (sender, user) = unsafe { (info.si_pid(), info.si_uid()) };
        writeln!(out, "{pid}:{} # Killed by PID: {sender}, UID: {user}", log::role())?;
    } else {
        // SAFETY: `si_addr` is set for a fault.
        let address = unsafe { info.si_addr() };
        writeln!(out, "{pid}:{} # Accessing address: {address:p}", log::role())?;
    }
    let mut thread = [0u8; 16];
    // SAFETY: PR_GET_NAME writes at most 16 bytes, including the terminating NUL.
    unsafe { libc::prctl(libc::PR_GET_NAME, thread.as_mut_ptr()) };
    let name = thread.split(|byte| *byte == 0).next().unwrap_or_default();
    writeln!(
        out,
        "{pid}:{} # Crashed thread: {}\n\
         \n=== RINGFORT BUG REPORT END ===\n",
        log::role(),
        std::str::from_utf8(name).unwrap_or("?")
    )
}
