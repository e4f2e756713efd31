//! Tables of the manual (`docs/`) that are made of the node's own tables: tests make them and compare.
//!
//! `make manual` (which sets RINGFORT_WRITE_MANUAL) writes them anew. Here is that of the commands, the one of the directives is in
//! `config`. Beside this file lie the names of the commands and subcommands of Redis 7.2, with those for the expiry of hash fields
//! that came after; what of them the table does not have is listed as missing.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use ringfort_core::command_table::Spec;
use ringfort_core::command_table::rows;

/// Compares what a page has between the marks of `part`, or writes it.
pub fn check(page: &str, part: &str, wanted: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page);
    let begin = format!("<!-- {part}: written by `make manual` -->\n");
    let end = format!("<!-- end of {part} -->\n");
    let text = std::fs::read_to_string(&path).expect("the page");
    let (before, rest) = text.split_once(&begin).expect("the beginning of the part");
    let (found, behind) = rest.split_once(&end).expect("the end of the part");
    if std::env::var_os("RINGFORT_WRITE_MANUAL").is_some() {
        let written = std::fs::write(&path, format!("{before}{begin}{wanted}{end}{behind}"));
        return written.expect("the page can be written");
    }
    assert_eq!(found, wanted, "`make manual` writes {page} anew");
}

/// The table in Markdown: a row for each group, subcommands behind their command, and what is missing.
fn generated() -> String {
    let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut known = Vec::new();
    for spec in rows::commands() {
        let subcommands: Vec<&str> = spec.subcommands().iter().map(Spec::last_name).collect();
        known.push(spec.name.to_owned());
        known.extend(spec.subcommands().iter().map(|sub| sub.name.to_owned()));
        groups.entry(spec.docs.group).or_default().push(shown(spec.name, &subcommands));
    }
    let mut text = String::from("| group | commands |\n| --- | --- |\n");
    for (group, mut commands) in groups {
        commands.sort();
        writeln!(text, "| {group} | {} |", commands.join(", ")).expect("a String takes all");
    }
    let mut missing: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for name in include_str!("manual/redis_commands.txt").lines() {
        if known.iter().any(|known| known == name) {
            continue;
        }
        assert!(rows::is_missing(name.as_bytes()), "a rule of a user may name {name}");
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
    writeln!(text, "| **missing** | {} |", missing.join(", ")).expect("a String takes all");
    text
}

/// `CLIENT (ID, INFO)`.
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
fn the_manual_has_the_commands_that_there_are() {
    check("commands.md", "commands", &generated());
}
