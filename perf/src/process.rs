//! Reads a process's CPU time and memory usage.
//!
//! CPU time includes user and kernel time, spinning and io_uring's kernel workers. Memory is usually
//! the proportional set size (PSS), which divides shared pages among their users. It excludes kernel
//! memory for sockets.

use std::fs;
use std::io;
use std::time::{Duration, Instant};

use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

use crate::error::Failure;

/// How long a server's memory usage must stay unchanged to count as [`settled`], by default.
/// Servers rehash and trim several times per second.
pub const SETTLE_QUIET: Duration = Duration::from_millis(800);
/// How long to wait at most for a server's memory usage to have [`settled`], by default.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(12);

/// Returns the CPU time that all threads of process `pid` have used, in nanoseconds. That includes
/// the threads that have exited.
pub fn cpu_ns(pid: u32) -> Result<u64, Failure> {
    let time = clock_getcpuclockid(Pid::from_raw(pid as i32)).and_then(clock_gettime);
    let failure = Failure::io(format!("reading the CPU time of process {pid}"));
    Ok(Duration::from(time.map_err(io::Error::from).map_err(failure)?).as_nanos() as u64)
}

/// Parses the user plus system time of exited children from a `stat` file, in clock ticks.
pub fn parse_stat_children_ticks(text: &str) -> Option<u64> {
    let after_name = &text[text.rfind(')')? + 1..];
    let mut fields = after_name.split_ascii_whitespace().skip(13);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// Proportional set size of the process, in bytes.
pub fn pss_bytes(pid: u32) -> Result<u64, Failure> {
    read_kib_field(pid, "smaps_rollup", "Pss:")
}

/// Resident set size of the process, in bytes.
pub fn rss_bytes(pid: u32) -> Result<u64, Failure> {
    read_kib_field(pid, "smaps_rollup", "Rss:")
}

/// The largest resident set size since the process started, in bytes.
pub fn peak_rss_bytes(pid: u32) -> Result<u64, Failure> {
    read_kib_field(pid, "status", "VmHWM:")
}

fn read_kib_field(pid: u32, file: &str, name: &str) -> Result<u64, Failure> {
    let path = format!("/proc/{pid}/{file}");
    let text = fs::read_to_string(&path).map_err(Failure::io(format!("reading {path}")))?;
    parse_kib_field(&text, name).ok_or_else(|| Failure::Setup(format!("no '{name}' in {path}")))
}

/// Parses a `Name: 123 kB` line of a /proc file, and returns bytes.
pub fn parse_kib_field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.starts_with(name))?;
    let kib: u64 = line.split_ascii_whitespace().nth(1)?.parse().ok()?;
    Some(kib * 1024)
}

/// Returns the proportional set size of process `pid` in bytes once it has [`settled`], that is,
/// stayed level for `quiet`, or after `timeout`. Servers clean up after a load (rehashing,
/// shrinking client buffers), and only the memory in use after that counts.
pub fn settled_pss_bytes(pid: u32, quiet: Duration, timeout: Duration) -> Result<u64, Failure> {
    settled(|| pss_bytes(pid), quiet, timeout)
}

/// Polls `read` until its value stays within 0.1% for `quiet`, or until `timeout`. Returns the last
/// value.
pub fn settled(
    read: impl Fn() -> Result<u64, Failure>,
    quiet: Duration,
    timeout: Duration,
) -> Result<u64, Failure> {
    let deadline = Instant::now() + timeout;
    let mut last = read()?;
    let mut unchanged_since = Instant::now();
    loop {
        std::thread::sleep(Duration::from_millis(100));
        let now = read()?;
        if now.abs_diff(last) > last / 1000 {
            last = now;
            unchanged_since = Instant::now();
        }
        if unchanged_since.elapsed() >= quiet || Instant::now() >= deadline {
            return Ok(now);
        }
    }
}

/// Returns the proportional set size of a process and its descendants (such as a snapshot fork), in
/// bytes. Pages that they share count once.
pub fn tree_pss_bytes(pid: u32) -> Result<u64, Failure> {
    let children = children(pid).into_iter().map(|child| tree_pss_bytes(child).unwrap_or(0));
    Ok(pss_bytes(pid)? + children.sum::<u64>())
}

/// Returns the CPU time of a process and its running or reaped children, in nanoseconds. The time
/// of reaped children only has clock tick resolution.
pub fn tree_cpu_ns(pid: u32) -> Result<u64, Failure> {
    let path = format!("/proc/{pid}/stat");
    let text = fs::read_to_string(&path).map_err(Failure::io(format!("reading {path}")))?;
    let ticks = parse_stat_children_ticks(&text)
        .ok_or_else(|| Failure::Setup(format!("cannot parse {path}")))?;
    let ended_ns = ticks * (1_000_000_000 / rustix::param::clock_ticks_per_second());
    let running = children(pid).into_iter().map(|child| tree_cpu_ns(child).unwrap_or(0));
    Ok(cpu_ns(pid)? + ended_ns + running.sum::<u64>())
}

fn children(pid: u32) -> Vec<u32> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter(|other| parent_pid(*other) == Some(pid))
        .collect()
}

/// Returns the parent's process ID, or `None` if process `pid` no longer exists.
pub fn parent_pid(pid: u32) -> Option<u32> {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    parse_parent_pid(&text)
}

fn parse_parent_pid(text: &str) -> Option<u32> {
    let line = text.lines().find(|line| line.starts_with("PPid:"))?;
    line.split_ascii_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the time of a background thread disappeared when that thread exited.
    #[test]
    fn cpu_time_includes_threads_that_have_exited() {
        let own_ns = || cpu_ns(std::process::id()).unwrap();
        let target_ns = own_ns() + 50_000_000;
        std::thread::spawn(move || while own_ns() < target_ns {}).join().unwrap();
        assert!(own_ns() >= target_ns);
    }

    #[test]
    fn children_and_their_cpu_time_are_found() {
        let text = "4242 (io) server (x) S 1 2 3 4 5 6 7 8 9 10 250 50 7 5 20 0 4";
        assert_eq!(parse_stat_children_ticks(text), Some(12));
        assert_eq!(parse_stat_children_ticks("4242 (x) S 1 2 3 4 5 6 7 8 9 10 250 50"), None);
        let own = std::process::id();
        assert!(tree_pss_bytes(own).unwrap() > 0);
        assert!(children(parent_pid(own).unwrap()).contains(&own));
    }

    #[test]
    fn pss_is_parsed_in_bytes_by_exact_field_name() {
        let text = "00400000-7fff r-xp 00000000 00:00 0 [rollup]\nRss:  5000 kB\nPss:  1234 kB\nPss_Anon: 1 kB\n";
        assert_eq!(parse_kib_field(text, "Pss:"), Some(1234 * 1024));
        assert_eq!(parse_kib_field(text, "Swap:"), None);
    }

    #[test]
    fn parent_is_read_from_status() {
        assert_eq!(parse_parent_pid("Name:\tx\nPPid:\t17\n"), Some(17));
        assert!(parent_pid(std::process::id()).is_some());
    }

    #[test]
    fn own_process_has_cpu_time_and_memory() {
        let pid = std::process::id();
        assert!(cpu_ns(pid).unwrap() > 0);
        assert!(pss_bytes(pid).unwrap() > 100_000);
    }
}
