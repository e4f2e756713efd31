//! The parts of INFO that all roles share: process information, pauses and CPU time.

use std::path::Path;

use crate::state::holds::Holds;
use crate::state::shared::ServerShared;
use crate::stats::acl_log::Denied;
use crate::stats::counters::ServerStats;
use crate::support::process;

pub use crate::support::info_text::{human, is_wanted, sections, write_field, write_title};

/// Appends the INFO fields that count ACL denials, summed over all workers.
pub fn write_denied<'s>(text: &mut String, workers: impl Iterator<Item = &'s ServerStats> + Clone) {
    for (at, name) in Denied::FIELDS.into_iter().enumerate() {
        write_field(text, name, &workers.clone().map(|worker| worker.denied[at]).sum::<u64>());
    }
}

/// The role-specific values in the `server` section of INFO.
pub struct ProcessInfo<'a> {
    pub shared: &'a ServerShared,
    pub mode: &'a str,
    pub supervised: &'a str,
    pub port: u16,
    pub hz: i32,
    /// The path of the configuration file.
    pub file: Option<&'a Path>,
    pub has_several_workers: bool,
}

/// Appends the fields of INFO's `server` section that all roles share, without its title.
pub fn write_process(text: &mut String, about: &ProcessInfo) {
    /// Redis's LRU clock has 24 bits.
    const LRU_CLOCK_MASK: i64 = 0xff_ffff;
    let wall_ms = ringfort_net::clock::wall_clock_ms();
    let uptime_s = (wall_ms - about.shared.started_ms) / 1000;
    let file = about.file.map(|path| path.display().to_string());
    crate::fields!(text,
        "redis_version": crate::support::reported_version::text(),
        "redis_git_sha1": "00000000",
        "redis_git_dirty": 0,
        "redis_build_id": "0",
        "redis_mode": about.mode,
        "os": process::system_name(),
        "arch_bits": usize::BITS,
        "monotonic_clock": "POSIX clock_gettime",
        "multiplexing_api": about.shared.drivers.name(),
        "atomicvar_api": "c11-builtin",
        "gcc_version": "0.0.0",
        "process_id": std::process::id(),
        "process_supervised": about.supervised,
        "run_id": about.shared.run_id,
        "tcp_port": about.port,
        "server_time_usec": ringfort_net::clock::wall_clock_us(),
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s / 86_400,
        "hz": about.hz,
        "configured_hz": about.hz,
        "lru_clock": (wall_ms / 1000) & LRU_CLOCK_MASK,
        "executable": process::executable(),
        "config_file": file.unwrap_or_default(),
        "io_threads_active": u8::from(about.has_several_workers),
    );
}

/// Appends the fields of INFO's `clients` section that describe the current pause.
pub fn write_pause(text: &mut String, holds: &Holds) {
    let now_ms = ringfort_net::clock::monotonic_us() / 1000;
    let (reason, actions, left_ms) = match holds.strictest(now_ms) {
        None => ("none", "none", 0),
        Some((false, left_ms, reason)) => (reason, "write", left_ms),
        Some((true, left_ms, reason)) => (reason, "all", left_ms),
    };
    crate::fields!(text,
        "paused_reason": reason,
        "paused_actions": actions,
        // Clients parse this as a signed number, also for a pause without a time limit.
        "paused_timeout_milliseconds": left_ms.min(i64::MAX as u64),
    );
}

/// Appends the `cpu` section of INFO, without its title.
pub fn write_cpu(text: &mut String) {
    let own = process::cpu_times(libc::RUSAGE_SELF);
    let children = process::cpu_times(libc::RUSAGE_CHILDREN);
    let thread = process::cpu_times(libc::RUSAGE_THREAD);
    crate::fields!(text,
        "used_cpu_sys": format_args!("{:.6}", own.system),
        "used_cpu_user": format_args!("{:.6}", own.user),
        "used_cpu_sys_children": format_args!("{:.6}", children.system),
        "used_cpu_user_children": format_args!("{:.6}", children.user),
        "used_cpu_sys_main_thread": format_args!("{:.6}", thread.system),
        "used_cpu_user_main_thread": format_args!("{:.6}", thread.user),
    );
}
