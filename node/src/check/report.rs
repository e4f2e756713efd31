//! What is said about a file, and how it reaches the terminal.
//!
//! Whatever comes from a file is printed by [`say`] or [`complain`], which escape what is not plain to see.

use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;

use crate::config::Config;

/// Of a key or another name from a file no more is shown.
pub const NAME_BYTES_MAX: usize = 100;

pub struct Report {
    title: String,
    facts: Vec<(String, String)>,
    pub warnings: Vec<String>,
    pub damage: Option<Damage>,
}

#[derive(Clone)]
pub struct Damage {
    pub what: String,
    pub advice: String,
}

impl Damage {
    pub fn new(what: impl Into<String>, advice: impl Into<String>) -> Damage {
        Damage { what: what.into(), advice: advice.into() }
    }
}

impl Report {
    pub fn new(path: &Path, kind: impl Display) -> Report {
        let title = format!("{}: {kind}", path.display());
        Report { title, facts: Vec::new(), warnings: Vec::new(), damage: None }
    }

    pub fn add(&mut self, label: &str, text: impl Display) {
        self.facts.push((label.to_owned(), text.to_string()));
    }

    /// One line for each, under one label.
    pub fn add_all(&mut self, label: &str, texts: impl IntoIterator<Item = String>) {
        for (at, text) in texts.into_iter().enumerate() {
            self.add(if at == 0 { label } else { "" }, text);
        }
    }

    /// How many databases there are is no property of a file, so this is no damage.
    pub fn warn_of_database(&mut self, highest: u32) {
        if highest as usize >= Config::default().databases() {
            let needed = u64::from(highest) + 1;
            self.warnings.push(format!(
                "It uses database {highest}: a node needs 'databases {needed}' or more to load it."
            ));
        }
    }

    /// Prints them with one verdict, and returns whether all are sound.
    pub fn show_all(reports: &[Report]) -> bool {
        for report in reports {
            say(&report.title);
            report.facts.iter().for_each(|(label, text)| say(format!("  {label:<13} {text}")));
            report.warnings.iter().for_each(|warning| say(format!("  Warning: {warning}")));
            if let Some(Damage { what, advice }) = &report.damage {
                say(format!("  Fault: {what}"));
                say(format!("  What to do: {advice}"));
            }
        }
        let is_sound = reports.iter().all(|report| report.damage.is_none());
        say(if is_sound { "Verdict: sound" } else { "Verdict: damaged" });
        is_sound
    }
}

pub fn say(line: impl AsRef<str>) {
    print(&harmless(line.as_ref()));
    print("\n");
}

pub fn complain(line: impl AsRef<str>) {
    let _ = writeln!(io::stderr(), "{}", harmless(line.as_ref()));
}

/// Text of our own. If nobody reads it any more, the exit status still counts.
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

/// As redis-cli shows it, and takes it.
pub fn quoted(name: &[u8]) -> String {
    let more = if name.len() > NAME_BYTES_MAX { "..." } else { "" };
    format!("\"{}\"{more}", name[..name.len().min(NAME_BYTES_MAX)].escape_ascii())
}

/// `1 key`, `2 keys`.
pub fn counted(count: u64, thing: &str) -> String {
    format!("{count} {thing}{}", if count == 1 { "" } else { "s" })
}

/// The first few, and how many more there are.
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

/// A date for people, and the number that `--truncate-to-timestamp` takes.
pub fn moment(unix_s: i64) -> String {
    const YEAR_10000_S: i64 = 253_402_300_800;
    if !(0..YEAR_10000_S).contains(&unix_s) {
        return unix_s.to_string();
    }
    let (mut days, second) = (unix_s / 86_400, unix_s % 86_400);
    let (mut year, mut month) = (1970, 1);
    loop {
        let length = match month {
            2 => 28 + i64::from(year % 4 == 0 && year % 100 != 0 || year % 400 == 0),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        if days < length {
            break;
        }
        days -= length;
        (year, month) = (year + month / 12, month % 12 + 1);
    }
    let (day, hour, minute, second) = (days + 1, second / 3600, second / 60 % 60, second % 60);
    format!("{year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC ({unix_s})")
}
