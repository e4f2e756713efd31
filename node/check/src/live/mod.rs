//! `ringfort check redis://…`: reports what would not migrate from a running Redis or Valkey.
//!
//! It sends only commands that change neither data nor configuration. What Ringfort supports comes
//! from its own command table, configuration loader and ACL parser, so there is no list to
//! maintain here. A part that the server refuses is reported as not checked, never as passed.

mod commands;
mod findings;
mod indexes;
mod keys;
mod modules;
mod settings;
mod target;
mod users;

use std::process::ExitCode;

use findings::{Findings, INCOMPLETE};
use ringfort_client::{Connection, Failure};
pub use target::Target;

use super::report::complain;

/// Checks the server, prints the report, and returns the exit code.
pub fn run(target: &Target) -> ExitCode {
    match check(target) {
        Ok(findings) => findings.show(),
        Err(failure) => {
            complain(format!("ringfort check: {}: {failure}", target.endpoint.address));
            ExitCode::from(INCOMPLETE)
        }
    }
}

fn check(target: &Target) -> Result<Findings, Failure> {
    let mut server = Connection::open(&target.endpoint.address, &target.endpoint.access)?;
    let info = server.info("server")?;
    let mode = info.mode();
    if mode == "sentinel" {
        return Err(Failure::Fatal(
            "this is a sentinel; check the primary that it monitors".into(),
        ));
    }
    // Valkey also reports the Redis version that it is compatible with.
    let product = match info.field("valkey_version") {
        Some(version) => format!("Valkey {version}"),
        None => format!("Redis {}", info.field("redis_version").unwrap_or("of unknown version")),
    };
    let mut findings = Findings::new(format!("{}: {product}, {mode}", target.endpoint.address));
    let is_cluster = mode == "cluster";
    if is_cluster {
        findings.warn("This is one node of a cluster. Check every primary.");
    }
    let mut has_search = false;
    findings.gather("modules", |it| modules::check(&mut server, it).map(|has| has_search = has));
    // Only database 0 has indexes, and the check of the keys selects others.
    if has_search {
        let is_valkey = info.field("valkey_version").is_some();
        findings.gather("indexes", |findings| indexes::check(&mut server, is_valkey, findings));
    }
    findings.gather("commands", |findings| commands::check(&mut server, findings));
    findings.gather("keys", |it| keys::check(&mut server, target.sample_keys, is_cluster, it));
    findings.gather("settings", |findings| settings::check(&mut server, findings));
    findings.gather("users", |findings| users::check(&mut server, findings));
    Ok(findings)
}
