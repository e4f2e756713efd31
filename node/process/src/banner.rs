//! Startup log messages. Supervisors and public test suites wait for some of them, whose texts are
//! in [`log_text`].

use std::fmt::Write;
use std::io::IsTerminal;

use ringfort_config::{Config, LoadedConfig};
use ringfort_resp::log_text;
use ringfort_server::{REDIS_VERSION, RINGFORT_VERSION, log};

use crate::layout::WorkerLayout;

/// The kinds of listeners that are open: `tcp`, `tls`, `unix`.
pub type Listening = Vec<&'static str>;

/// Returns the output of `--version`. The first `v=` is the compatible Redis version, because tools
/// parse it as such.
pub fn version_line() -> String {
    format!(
        "Ringfort server v={REDIS_VERSION} ringfort_version={RINGFORT_VERSION} bits={}\n",
        usize::BITS
    )
}

pub fn announce_start(loaded: &LoadedConfig) {
    ringfort_server::event!(Start, Notice, "Ringfort is starting");
    ringfort_server::notice!(
        "Ringfort version={RINGFORT_VERSION}, Redis version={REDIS_VERSION}, bits={}, pid={}",
        usize::BITS,
        std::process::id()
    );
    if loaded.all_defaults {
        ringfort_server::warning!(
            "All directives have their defaults. To load a configuration file, run 'ringfort \
             FILE'"
        );
    } else {
        ringfort_server::notice!("Configuration loaded");
    }
    warnings(loaded).iter().for_each(|warning| ringfort_server::warning!("{warning}"));
    warn_of_small_backlog(&loaded.config);
}

/// Returns warnings about likely mistakes in the configuration that do not depend on the machine.
pub fn warnings(loaded: &LoadedConfig) -> Vec<String> {
    let mut warnings = Vec::from_iter(loaded.unused_warning());
    for file in &loaded.missing_modules {
        warnings.push(format!(
            "The module {file} is not loaded, because Ringfort cannot load modules. Its commands \
             are unknown, and data with its types is rejected"
        ));
    }
    warnings.extend(loaded.overrides.iter().cloned());
    if loaded.config.is_requirepass_overridden() {
        warnings
            .push("'requirepass' has no effect: the 'user default' line overrides it".to_owned());
    }
    let maxmemory = loaded.config.memory.maxmemory.bytes();
    if (1..1 << 20).contains(&maxmemory) {
        warnings.push(format!(
            "maxmemory is only {maxmemory} bytes, less than 1 MiB. Its unit may be missing"
        ));
    }
    warnings
}

/// Logs the mode, port, worker count, pinned CPUs and PID. Prints the logo first on a terminal or
/// with `always-show-logo`.
pub fn announce_running(mode: &str, config: &Config, layout: &WorkerLayout) {
    let pid = std::process::id();
    let (port, workers) = (config.port_or_other(false), layout.workers);
    let cpus = match layout.pinned.cpus() {
        [] => "any".to_owned(),
        pinned => pinned.iter().map(usize::to_string).collect::<Vec<_>>().join(","),
    };
    let on_terminal = config.process.logfile.is_empty() && std::io::stdout().is_terminal();
    if config.process.always_show_logo || on_terminal {
        log::raw(&logo(mode, port, workers, &cpus, pid));
    }
    ringfort_server::notice!(
        "Running mode={mode}, port={port}, workers={workers}, cpus={cpus}, {} {pid}",
        log_text::PID
    );
    if let Some(remark) = &layout.remark {
        ringfort_server::notice!("{remark}");
    }
}

fn logo(mode: &str, port: u16, workers: usize, cpus: &str, pid: u32) -> String {
    let mut logo = String::new();
    let rows = [
        r"      .-'''''-.      ",
        r"    .'  .---.  '.    ",
        r"   /  .'     '.  \   ",
        r"  |  /    o    \  |  ",
        r"   \  '.     .'  /   ",
        r"    '.  '- -'  .'    ",
        r"      '-.   .-'      ",
    ];
    let texts = [
        String::new(),
        format!("Ringfort {RINGFORT_VERSION} (Redis {REDIS_VERSION}) {} bit", usize::BITS),
        String::new(),
        format!("Running in {mode} mode"),
        format!("Port: {port}"),
        format!("Workers: {workers}, on CPUs: {cpus}"),
        format!("PID: {pid}"),
    ];
    logo.push('\n');
    for (row, text) in rows.iter().zip(texts) {
        let _ = writeln!(logo, "{}", format!("{row} {text}").trim_end());
    }
    logo.push('\n');
    logo
}

/// Logs `Server initialized`. Call it after the listeners are open and before loading data.
pub fn announce_initialized() {
    ringfort_server::notice!("{}", log_text::INITIALIZED);
}

pub(super) fn announce_ready(listening: Listening) {
    listening.iter().for_each(|kind| ringfort_server::notice!("{} {kind}", log_text::READY));
}

/// Logs that a listener could not be opened. `kind` is `tcp` or `tls`. The caller should exit with
/// status 1.
pub fn failed_listening(port: u16, kind: &str) {
    ringfort_server::warning!("{} {port} ({kind}), aborting.", log_text::LISTEN_FAILED);
}

fn warn_of_small_backlog(config: &Config) {
    let backlog = config.network.tcp_backlog;
    let path = "/proc/sys/net/core/somaxconn";
    let limit = std::fs::read_to_string(path).ok().and_then(|text| text.trim().parse::<u32>().ok());
    if let Some(limit @ 1..) = limit
        && limit < backlog
    {
        ringfort_server::warning!("tcp-backlog is {backlog}, but {path} limits it to {limit}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_logo_names_the_process_as_test_suites_expect() {
        let logo = logo("standalone", 6379, 2, "0,1", 4242);
        assert!(logo.contains(" PID: 4242\n"));
        assert!(logo.contains(" Port: 6379\n"));
    }
}
