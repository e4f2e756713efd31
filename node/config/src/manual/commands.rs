//! Generates the command table of `docs/commands.md`. `redis_commands.txt` lists the commands and
//! subcommands of Redis 7.2, and the later ones for hash field expiry and slot migration. Those that
//! Ringfort lacks are listed as missing.

use std::collections::BTreeMap;
use std::fmt::Write;

use ringfort_commands::table::Spec;
use ringfort_commands::table::rows;

use super::check;

/// The prefix of the commands that only servers send to each other.
pub(super) const INTERNAL_PREFIX: &str = "_";

/// Generates the Markdown command table: one row per group, and one for missing commands.
fn generated() -> String {
    let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut known = Vec::new();
    for spec in rows::commands() {
        let subcommands: Vec<&str> = spec.subcommands().iter().map(Spec::last_name).collect();
        known.push(spec.name.to_owned());
        known.extend(spec.subcommands().iter().map(|sub| sub.name.to_owned()));
        if spec.name.starts_with(INTERNAL_PREFIX) {
            continue;
        }
        groups.entry(spec.docs.group).or_default().push(shown(spec.name, &subcommands));
    }
    let mut text = String::from("| Group | Commands |\n| --- | --- |\n");
    for (group, mut commands) in groups {
        commands.sort();
        writeln!(text, "| {group} | {} |", commands.join(", "))
            .expect("writing to a String cannot fail");
    }
    let mut missing: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for name in include_str!("redis_commands.txt").lines() {
        if known.iter().any(|known| known == name) {
            continue;
        }
        assert!(
            rows::is_missing(name.as_bytes()),
            "rename-command must accept the missing command {name}"
        );
        let (command, subcommand) = name.split_once('|').unwrap_or((name, ""));
        let subcommands = missing.entry(command).or_default();
        if !subcommand.is_empty() {
            subcommands.push(subcommand);
        }
    }
    let missing: Vec<String> = missing
        .into_iter()
        .map(|(command, subcommands)| {
            let is_whole = !known.iter().any(|known| known == command);
            shown(command, if is_whole { &[] } else { &subcommands })
        })
        .collect();
    writeln!(text, "| **missing** | {} |", missing.join(", "))
        .expect("writing to a String cannot fail");
    text
}

/// Formats a command with its subcommands, such as `CLIENT (ID, INFO)`.
pub(super) fn shown(command: &str, subcommands: &[&str]) -> String {
    let command = command.to_uppercase();
    if subcommands.is_empty() {
        return command;
    }
    let mut subcommands: Vec<String> =
        subcommands.iter().map(|subcommand| subcommand.to_uppercase()).collect();
    subcommands.sort();
    format!("{command} ({})", subcommands.join(", "))
}

#[test]
fn the_manual_has_all_commands() {
    check("commands.md", "commands", &generated());
}
