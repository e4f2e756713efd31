//! Generates tables in `docs/` from the code, and tests that the pages are up to date.
//!
//! `make manual` sets `RINGFORT_WRITE_MANUAL`, which rewrites the pages. This module generates the
//! command table; `config` generates the directive tables. `manual/redis_commands.txt` lists the
//! commands and subcommands of Redis 7.2 and the later hash field expiry commands. Those that
//! Ringfort lacks are listed as missing.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use ringfort_commands::table::Spec;
use ringfort_commands::table::rows;

/// Asserts that the text between the markers of `part` in `page` equals `wanted`. Writes it instead
/// if `RINGFORT_WRITE_MANUAL` is set.
pub fn check(page: &str, part: &str, wanted: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page);
    let begin = format!("<!-- {part}: written by `make manual` -->\n");
    let end = format!("<!-- end of {part} -->\n");
    let text = std::fs::read_to_string(&path).expect("the page exists");
    let (before, rest) = text.split_once(&begin).expect("the page has the start marker");
    let (found, behind) = rest.split_once(&end).expect("the page has the end marker");
    if std::env::var_os("RINGFORT_WRITE_MANUAL").is_some() {
        let written = std::fs::write(&path, format!("{before}{begin}{wanted}{end}{behind}"));
        return written.expect("the page can be written");
    }
    assert_eq!(found, wanted, "{page} is out of date: run `make manual`");
}

/// Generates the Markdown command table: one row per group, and one for missing commands.
fn generated() -> String {
    let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut known = Vec::new();
    for spec in rows::commands() {
        let subcommands: Vec<&str> = spec.subcommands().iter().map(Spec::last_name).collect();
        known.push(spec.name.to_owned());
        known.extend(spec.subcommands().iter().map(|sub| sub.name.to_owned()));
        groups.entry(spec.docs.group).or_default().push(shown(spec.name, &subcommands));
    }
    let mut text = String::from("| Group | Commands |\n| --- | --- |\n");
    for (group, mut commands) in groups {
        commands.sort();
        writeln!(text, "| {group} | {} |", commands.join(", "))
            .expect("writing to a String cannot fail");
    }
    let mut missing: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for name in include_str!("manual/redis_commands.txt").lines() {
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
fn shown(command: &str, subcommands: &[&str]) -> String {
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
