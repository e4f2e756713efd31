//! Terminal output.
//!
//! Print all text that comes from a file or a server with [`say`] or [`complain`], which escape
//! control and invisible characters.

use std::io::{self, Write};

/// The maximum number of bytes shown of a key or other name from a file or a server.
pub const NAME_BYTES_MAX: usize = 100;

pub fn say(line: impl AsRef<str>) {
    print(&harmless(line.as_ref()));
    print("\n");
}

pub fn complain(line: impl AsRef<str>) {
    let _ = writeln!(io::stderr(), "{}", harmless(line.as_ref()));
}

/// Prints trusted text to standard output without escaping. Write errors are ignored so that a
/// closed pipe does not change the exit status.
pub fn print(text: &str) {
    let mut out = io::stdout();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

fn harmless(text: &str) -> String {
    let shown = |letter: char| match letter {
        '\\' | '\'' | '"' => letter.to_string(),
        _ => letter.escape_debug().to_string(),
    };
    text.chars().map(shown).collect()
}

/// Quotes and escapes a name in the syntax of redis-cli, truncated to [`NAME_BYTES_MAX`].
pub fn quoted(name: &[u8]) -> String {
    let more = if name.len() > NAME_BYTES_MAX { "..." } else { "" };
    format!("\"{}\"{more}", name[..name.len().min(NAME_BYTES_MAX)].escape_ascii())
}

/// Formats a count with a singular or plural noun: `1 key`, `2 keys`.
pub fn counted(count: u64, thing: &str) -> String {
    format!("{count} {thing}{}", if count == 1 { "" } else { "s" })
}

/// Joins the first 12 items with commas, and appends "and N more" for the rest. Returns "none" if
/// there are no items.
pub fn listed(items: impl IntoIterator<Item = String>) -> String {
    const SHOWN: usize = 12;
    let mut items = items.into_iter();
    let shown = items.by_ref().take(SHOWN).collect::<Vec<_>>().join(", ");
    match items.count() {
        0 if shown.is_empty() => "none".to_owned(),
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
