//! Process statistics from the operating system: memory and CPU time.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{LazyLock, OnceLock};

/// System and user CPU time in seconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct CpuTimes {
    pub system: f64,
    pub user: f64,
}

impl CpuTimes {
    /// Returns the sum of system and user time, in microseconds.
    pub fn total_us(&self) -> u64 {
        ((self.system + self.user) * 1e6) as u64
    }
}

/// Returns the resident set size in bytes, or 0 if it is unavailable.
pub fn resident_bytes() -> u64 {
    // SAFETY: sysconf takes and returns plain numbers.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) } as u64;
    resident_pages().map_or(0, |pages| pages * page_bytes)
}

fn resident_pages() -> Option<u64> {
    // Opening the file costs several times as much as reading it.
    static FILE: OnceLock<File> = OnceLock::new();
    if FILE.get().is_none() {
        let _ = FILE.set(File::open("/proc/self/statm").ok()?);
    }
    let mut text = [0; 128];
    let len = FILE.get()?.read_at(&mut text, 0).ok()?;
    str::from_utf8(&text[..len]).ok()?.split(' ').nth(1)?.parse().ok()
}

/// The machine's memory in bytes.
pub fn system_memory_bytes() -> u64 {
    // SAFETY: sysconf takes and returns plain numbers.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    // SAFETY: as above.
    let page_bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    (pages.max(0) as u64) * (page_bytes.max(0) as u64)
}

/// Returns the CPU time of the process, its terminated children or the calling thread, as selected
/// by the `RUSAGE_*` constant `who`.
pub fn cpu_times(who: libc::c_int) -> CpuTimes {
    // SAFETY: rusage is plain numbers, for which zeros are valid.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is to our own rusage.
    if unsafe { libc::getrusage(who, &mut usage) } != 0 {
        return CpuTimes::default();
    }
    let seconds = |time: libc::timeval| time.tv_sec as f64 + time.tv_usec as f64 / 1e6;
    CpuTimes { system: seconds(usage.ru_stime), user: seconds(usage.ru_utime) }
}

/// Sends SIGKILL to a child of this process that has not been reaped yet.
pub fn kill(pid: u32) {
    // SAFETY: kill takes plain numbers.
    unsafe { libc::kill(pid as libc::pid_t, libc::SIGKILL) };
}

/// Returns the kernel's name, release and architecture.
pub fn system_name() -> &'static str {
    static NAME: LazyLock<String> = LazyLock::new(|| {
        let read = |name: &str| {
            std::fs::read_to_string(format!("/proc/sys/kernel/{name}"))
                .map(|text| text.trim().to_owned())
                .unwrap_or_default()
        };
        format!("{} {} {}", read("ostype"), read("osrelease"), std::env::consts::ARCH)
    });
    &NAME
}

/// Returns the path of the program, or an empty string if it is unavailable.
pub fn executable() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default()
    });
    &PATH
}
