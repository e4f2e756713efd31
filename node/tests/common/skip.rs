//! Reports a test that cannot run on this machine. The test harness has no "skipped" result, so
//! such a test would otherwise pass unnoticed.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::{env, thread};

/// Reports that the current test lacks a precondition. The caller then returns.
///
/// The report goes to standard error, and to the file that `RINGFORT_SKIP_LOG` names, which
/// `make test` prints at its end.
///
/// # Panics
///
/// If the environment variable `CI` is set: there, every test must run.
#[track_caller]
pub fn skip(reason: &str) {
    assert!(env::var_os("CI").is_none(), "a test must not be skipped in CI: {reason}");
    let line = format!("SKIPPED {}: {reason}\n", thread::current().name().unwrap_or_default());
    // The test harness would capture `eprint!`.
    io::stderr().write_all(line.as_bytes()).unwrap();
    if let Some(path) = env::var_os("RINGFORT_SKIP_LOG") {
        let mut log = OpenOptions::new().create(true).append(true).open(path).unwrap();
        log.write_all(line.as_bytes()).unwrap();
    }
}
