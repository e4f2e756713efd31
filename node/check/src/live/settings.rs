//! Reports the server's settings that differ from Ringfort's defaults, and those that Ringfort
//! would reject or ignore. Each one goes through the configuration loader as a line of its own.

use std::collections::BTreeMap;

use ringfort_client::{Connection, Failure, text};
use ringfort_commands::table::SECRET_DIRECTIVES;
use ringfort_config::{Config, ConfigError, ConfigSource, LoadedConfig, Loader, is_first_word};

use super::findings::Findings;
use crate::report::{listed, quoted};

/// The directives whose files the loader would open. Those files are on the server's machine.
const PATHS: [&str; 4] = ["aclfile", "dir", "include", "logfile"];

pub fn check(server: &mut Connection, findings: &mut Findings) -> Result<(), Failure> {
    let reply = server.call(&["CONFIG", "GET", "*"])?;
    let pairs = reply.members().as_chunks::<2>().0.iter();
    let settings: BTreeMap<String, &[u8]> = pairs
        .map(|[name, value]| (text(name).to_lowercase(), value.bytes().unwrap_or_default()))
        .collect();
    if settings.is_empty() {
        return Err(Failure::Refused("CONFIG GET * lists no settings".to_owned()));
    }
    let defaults = Config::default();
    let (mut differing, mut ignored, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    let mut reported: Vec<Config> = Vec::new();
    for (name, value) in settings {
        let default = defaults.get(&[&name]).pop().map(|(_, default)| default);
        if default.as_deref() == Some(value) {
            continue;
        }
        let setting = match SECRET_DIRECTIVES.contains(&name.as_str()) {
            true => format!("{name} (hidden)"),
            false => format!("{name} {}", quoted(value)),
        };
        if PATHS.contains(&name.as_str()) {
            differing.push(setting);
            continue;
        }
        match load(&name, value) {
            // A directive and its alias are both listed, and give the same configuration.
            Ok(loaded) if reported.contains(&loaded.config) => {}
            Ok(loaded) => {
                let is_changed = loaded.config != defaults;
                if loaded.unused_warning().is_some() {
                    ignored.push(name);
                } else if is_changed {
                    differing.push(setting);
                }
                reported.extend(is_changed.then_some(loaded.config));
            }
            Err(reason) if is_first_word(name.as_bytes()) => {
                findings.block(format!("The setting {setting} is not supported: {reason}"));
            }
            // Its value may be the server's default, which no configuration file mentions.
            Err(_) => unknown.push(name),
        }
    }
    findings.add("settings", format!("{} differ from Ringfort's defaults", differing.len()));
    differing.into_iter().for_each(|setting| findings.add("", setting));
    if !ignored.is_empty() {
        findings
            .warn(format!("These settings have no effect in Ringfort: {}.", ignored.join(", ")));
    }
    if !unknown.is_empty() {
        let names = listed(unknown);
        findings.warn(format!(
            "Ringfort does not start with these directives in its configuration: {names}."
        ));
    }
    Ok(())
}

/// Loads a configuration with only this setting. Fails with the reason that startup would give.
fn load(name: &str, value: &[u8]) -> Result<LoadedConfig, String> {
    let line = format!("\"{}\" \"{}\"", name.as_bytes().escape_ascii(), value.escape_ascii());
    let mut loader = Loader::new();
    let read = loader.read_source(line.as_bytes(), ConfigSource::StandardInput, 1);
    read.and_then(|_| loader.finish_dry_run()).map_err(|error| match error {
        // The full message quotes the line, which may have a password.
        ConfigError::Line { reason, .. } => reason.to_string(),
        other => other.to_string(),
    })
}
