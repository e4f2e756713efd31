//! The parts of INFO that all roles share: process information and CPU time.

use std::fmt::{Display, Write};
use std::path::Path;

use ringfort_core::resp::args::Args;

use crate::access::Denied;
use crate::process;
use crate::server::ServerStats;
use crate::shared::Shared;

/// Appends `name:value` lines in INFO format to a string.
#[macro_export]
macro_rules! fields {
    ($text:expr, $($name:literal: $value:expr),* $(,)?) => {
        {$($crate::info::write_field(&mut *$text, $name, &$value);)*}
    };
}

/// Appends a `name:value` line. Control characters are replaced, so that a value such as a host or
/// file name cannot inject another field.
pub fn write_field(text: &mut String, name: &str, value: &dyn Display) {
    let _ = write!(text, "{name}:");
    let start = text.len();
    let _ = write!(text, "{value}");
    if text[start..].contains(char::is_control) {
        let value = text.split_off(start);
        text.push_str(&value.replace(char::is_control, "_"));
    }
    text.push_str("\r\n");
}

/// Appends the INFO fields that count ACL denials, summed over all workers.
pub fn write_denied<'s>(text: &mut String, workers: impl Iterator<Item = &'s ServerStats> + Clone) {
    for (at, name) in Denied::FIELDS.into_iter().enumerate() {
        write_field(text, name, &workers.clone().map(|worker| worker.denied[at]).sum::<u64>());
    }
}

/// Returns whether the arguments of INFO select `section`: they name it, are `default`, `all` or
/// `everything`, or are absent.
pub fn is_wanted(section: &str, args: &Args) -> bool {
    let all = ["default", "all", "everything"];
    let mut asked = args.iter().skip(1);
    args.len() == 1
        || asked.any(|name| {
            let is = |word: &str| name.eq_ignore_ascii_case(word.as_bytes());
            is(section) || all.into_iter().any(is)
        })
}

/// Returns the text of the INFO sections in `known` that `args` select. `write` produces the fields
/// of each.
pub fn sections(known: &[&str], args: &Args, mut write: impl FnMut(&str, &mut String)) -> String {
    let mut text = String::new();
    for section in known.iter().filter(|section| is_wanted(section, args)) {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        write_title(&mut text, section);
        write(section, &mut text);
    }
    text
}

pub fn write_title(text: &mut String, section: &str) {
    let title = match section {
        "cpu" | "tls" => section.to_uppercase(),
        _ => section[..1].to_uppercase() + &section[1..],
    };
    let _ = write!(text, "# {title}\r\n");
}

/// The role-specific values in the `server` section of INFO.
pub struct ProcessInfo<'a> {
    pub shared: &'a Shared,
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
    let wall_ms = ringfort_net::clock::wall_clock_ms();
    let uptime_s = (wall_ms - about.shared.started_ms) / 1000;
    let executable = std::env::current_exe().map(|path| path.display().to_string());
    let file = about.file.map(|path| path.display().to_string());
    fields!(text,
        "redis_version": crate::REDIS_VERSION,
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
        "lru_clock": (wall_ms / 1000) & 0xff_ffff,
        "executable": executable.unwrap_or_default(),
        "config_file": file.unwrap_or_default(),
        "io_threads_active": u8::from(about.has_several_workers),
    );
}

/// Appends the `cpu` section of INFO, without its title.
pub fn write_cpu(text: &mut String) {
    let own = process::cpu_times(libc::RUSAGE_SELF);
    let children = process::cpu_times(libc::RUSAGE_CHILDREN);
    let thread = process::cpu_times(libc::RUSAGE_THREAD);
    fields!(text,
        "used_cpu_sys": format!("{:.6}", own.system),
        "used_cpu_user": format!("{:.6}", own.user),
        "used_cpu_sys_children": format!("{:.6}", children.system),
        "used_cpu_user_children": format!("{:.6}", children.user),
        "used_cpu_sys_main_thread": format!("{:.6}", thread.system),
        "used_cpu_user_main_thread": format!("{:.6}", thread.user),
    );
}
