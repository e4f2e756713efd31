//! The server log: lines in Redis's format, `12345:M 21 Nov 2026 12:00:00.123 * text`, written to
//! standard output or a file.
//!
//! Any thread may log. A filtered line costs one atomic load; any other is formatted by its thread
//! and written with one call. The file is reopened for every line, so it can be rotated at any
//! time. The state is three globals: threshold, role and destination. Errors while logging are
//! ignored, because there is nowhere to report them.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::RwLock;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// The severity of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Debug,
    Verbose,
    Notice,
    Warning,
}

impl Level {
    fn symbol(self) -> char {
        match self {
            Level::Debug => '.',
            Level::Verbose => '-',
            Level::Notice => '*',
            Level::Warning => '#',
        }
    }
}

/// The role letter after the process ID in a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Role {
    /// The role letter `C` in log lines, for a process that is not serving yet or a child process.
    Child = b'C',
    Primary = b'M',
    Replica = b'S',
    Sentinel = b'X',
}

static THRESHOLD: AtomicU8 = AtomicU8::new(Level::Notice as u8);
static ROLE: AtomicU8 = AtomicU8::new(Role::Child as u8);
static FILE: RwLock<Option<PathBuf>> = RwLock::new(None);

/// Sets the lowest level that is logged. `None` disables logging.
pub fn set_level(level: Option<Level>) {
    let threshold = level.map_or(Level::Warning as u8 + 1, |level| level as u8);
    THRESHOLD.store(threshold, Ordering::Relaxed);
}

/// Sets the log file, or standard output for `None`. The path should be absolute.
pub fn set_file(path: Option<PathBuf>) {
    *FILE.write().unwrap_or_else(|poisoned| poisoned.into_inner()) = path;
}

pub fn set_role(role: Role) {
    ROLE.store(role as u8, Ordering::Relaxed);
}

/// Returns the role letter that follows the process ID in log lines.
pub fn role() -> char {
    ROLE.load(Ordering::Relaxed) as char
}

/// Returns whether lines of this level are logged.
#[inline]
pub fn is_on(level: Level) -> bool {
    level as u8 >= THRESHOLD.load(Ordering::Relaxed)
}

/// Writes one line to the server log in Redis's format, if `level` is enabled. Prefer
/// [`notice!`](crate::notice) and the related macros.
pub fn log(level: Level, text: fmt::Arguments<'_>) {
    if !is_on(level) {
        return;
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let time = LocalTime::at(now.as_secs() as i64);
    let line = format_line(std::process::id(), role(), time, now.subsec_millis(), level, text);
    write(line.as_bytes());
}

/// Writes `text` to the server log without a prefix, if the notice level is enabled. Used for the
/// startup banner.
pub fn raw(text: &str) {
    if is_on(Level::Notice) {
        write(text.as_bytes());
    }
}

/// Writes `text` to the server log from a crash handler, which may run while this thread holds a
/// lock. It neither allocates nor waits for a lock; if that is impossible, the text is dropped.
pub fn raw_in_crash(text: &[u8]) {
    let Ok(file) = FILE.try_read() else { return };
    match file.as_deref().and_then(|path| open_for_append(path).ok()) {
        Some(mut file) => drop(file.write_all(text)),
        // SAFETY: the pointer and the length are those of a slice.
        None => drop(unsafe { libc::write(libc::STDOUT_FILENO, text.as_ptr().cast(), text.len()) }),
    }
}

fn open_for_append(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).open(path)
}

fn write(line: &[u8]) {
    let file = FILE.read().unwrap_or_else(|poisoned| poisoned.into_inner());
    let _ = match &*file {
        Some(path) => open_for_append(path).and_then(|mut file| file.write_all(line)),
        None => {
            let mut out = io::stdout().lock();
            out.write_all(line).and_then(|()| out.flush())
        }
    };
}

fn format_line(
    pid: u32,
    role: char,
    time: LocalTime,
    milliseconds: u32,
    level: Level,
    text: fmt::Arguments<'_>,
) -> String {
    let text = without_controls(text.to_string());
    format!("{pid}:{role} {time}.{milliseconds:03} {} {text}\n", level.symbol())
}

/// Escapes control characters. Clients and peers control parts of a message, and could otherwise
/// forge lines or send escape sequences to a terminal.
pub(super) fn without_controls(text: String) -> String {
    if !text.contains(char::is_control) {
        return text;
    }
    let shown = |letter: char| match letter.is_control() {
        true => letter.escape_default().to_string(),
        false => letter.to_string(),
    };
    text.chars().map(shown).collect()
}

struct LocalTime(libc::tm);

impl LocalTime {
    fn at(seconds: libc::time_t) -> LocalTime {
        // SAFETY: all-zero bytes are a valid `tm` (integers and a pointer that may be null).
        let mut time: libc::tm = unsafe { std::mem::zeroed() };
        // SAFETY: both pointers are to live locals; the call keeps neither.
        unsafe { libc::localtime_r(&seconds, &mut time) };
        LocalTime(time)
    }
}

impl fmt::Display for LocalTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MONTHS: [&str; 12] =
            ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
        let libc::tm { tm_year, tm_mon, tm_mday, tm_hour, tm_min, tm_sec, .. } = self.0;
        let month = usize::try_from(tm_mon).ok().and_then(|month| MONTHS.get(month));
        let month = month.unwrap_or(&"???");
        let year = i64::from(tm_year) + 1900;
        write!(f, "{tm_mday:02} {month} {year} {tm_hour:02}:{tm_min:02}:{tm_sec:02}")
    }
}

/// Logs at the `debug` level, for troubleshooting.
#[macro_export]
macro_rules! debug {
    ($($text:tt)*) => { $crate::log::log($crate::log::Level::Debug, format_args!($($text)*)) };
}

/// Logs at the `verbose` level, for routine events.
#[macro_export]
macro_rules! verbose {
    ($($text:tt)*) => { $crate::log::log($crate::log::Level::Verbose, format_args!($($text)*)) };
}

/// Logs at the `notice` level, for events of interest to an operator.
#[macro_export]
macro_rules! notice {
    ($($text:tt)*) => { $crate::log::log($crate::log::Level::Notice, format_args!($($text)*)) };
}

/// Logs at the `warning` level, for events that an operator must know about.
#[macro_export]
macro_rules! warning {
    ($($text:tt)*) => { $crate::log::log($crate::log::Level::Warning, format_args!($($text)*)) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, shown: &str) {
        // SAFETY: see `LocalTime::at`.
        let mut time: libc::tm = unsafe { std::mem::zeroed() };
        time.tm_mday = 5;
        time.tm_mon = 10;
        time.tm_year = 126;
        time.tm_hour = 9;
        time.tm_min = 8;
        time.tm_sec = 7;
        let line =
            format_line(12, 'M', LocalTime(time), 5, Level::Warning, format_args!("a {text}"));
        assert_eq!(line, format!("12:M 05 Nov 2026 09:08:07.005 # a {shown}\n"));
    }

    #[test]
    fn lines_have_the_redis_format() {
        check("text", "text");
    }

    /// Regression: client input, such as the host of REPLICAOF, must not be able to inject log
    /// lines.
    #[test]
    fn control_characters_are_escaped() {
        check("küche\r\n12:M ok\x1b[2J", r"küche\r\n12:M ok\u{1b}[2J");
    }
}
