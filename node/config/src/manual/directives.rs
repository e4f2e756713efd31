//! Generates the directive tables of `docs/configuration.md`. The notes are the doc comments of the
//! table rows.

use std::fmt::Write;

use crate::directive::{Directive, IMMUTABLE, INERT};
use crate::manual;
use crate::table::{directives, topics};

fn generated() -> String {
    let mut text = String::new();
    for (topic, rows) in topics() {
        let mut rows = rows.iter().filter(|row| !row.is(INERT)).peekable();
        if rows.peek().is_some() {
            write!(text, "### {topic}\n\n| Directive | Default | CONFIG SET | Notes |\n").unwrap();
            text.push_str("| --- | --- | --- | --- |\n");
            rows.for_each(|row| add_row(&mut text, row));
            text.push('\n');
        }
    }
    let inert = directives().filter(|row| row.is(INERT)).map(|row| format!("`{}`", row.name));
    writeln!(text, "### Accepted but ignored\n\n{}.", inert.collect::<Vec<_>>().join(", "))
        .unwrap();
    text
}

fn add_row(text: &mut String, row: &Directive) {
    let set = if row.is(IMMUTABLE) { "no" } else { "yes" };
    let default = if row.default.is_empty() { "" } else { &format!("`{}`", row.default) };
    let alias = row.alias.map(|alias| format!("Alias: `{alias}`."));
    let notes: Vec<_> = [row.about.trim(), alias.as_deref().unwrap_or_default()]
        .into_iter()
        .filter(|note| !note.is_empty())
        .collect();
    writeln!(text, "| `{}` | {default} | {set} | {} |", row.name, notes.join(" ")).unwrap();
}

#[test]
fn the_manual_has_all_directives() {
    manual::check("configuration.md", "directives", &generated());
}
