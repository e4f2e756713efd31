//! The report about a file, and its terminal output.
//!
//! Print all text that comes from a file with [`say`] or [`complain`], which escape control and
//! invisible characters.

use std::fmt::Display;
use std::path::Path;

use jiff::SignedDuration;
use jiff::civil::date;
pub use ringfort_client::terminal::{
    NAME_BYTES_MAX, complain, counted, listed, print, quoted, say,
};
use ringfort_config::Config;
use ringfort_search::catalog::Catalog;
use ringfort_search::schema::Definition;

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

    /// Adds one line per text to a file check's report, with the label on the first line only.
    pub fn add_all(&mut self, label: &str, texts: impl IntoIterator<Item = String>) {
        for (at, text) in texts.into_iter().enumerate() {
            self.add(if at == 0 { label } else { "" }, text);
        }
    }

    /// Adds a warning to the report if `highest`, the highest database number in the checked file,
    /// is beyond the default `databases`. That is not damage, because the number of databases is a
    /// setting.
    pub fn warn_of_database(&mut self, highest: u32) {
        if highest as usize >= Config::default().databases() {
            let needed = u64::from(highest) + 1;
            self.warnings.push(format!(
                "The file uses database {highest}: a node needs 'databases {needed}' or more to load it."
            ));
        }
    }

    /// Lists the search indexes, if there are any, and warns of those that a node loads but does not
    /// fully support.
    pub fn add_indexes(&mut self, catalog: &Catalog) {
        if catalog.definitions().len() > 0 {
            self.add("indexes", listed(catalog.definitions().map(|it| quoted(it.name.as_bytes()))));
        }
        self.warnings.extend(catalog.definitions().filter_map(|it| unsupported_feature(it)));
    }

    /// Prints the reports and one overall result. Returns whether all files are valid.
    pub fn show_all(reports: &[Report]) -> bool {
        for report in reports {
            say(&report.title);
            report.facts.iter().for_each(|(label, text)| say(format!("  {label:<13} {text}")));
            report.warnings.iter().for_each(|warning| say(format!("  Warning: {warning}")));
            if let Some(Damage { what, advice }) = &report.damage {
                say(format!("  Error: {what}"));
                say(format!("  What to do: {advice}"));
            }
        }
        let is_sound = reports.iter().all(|report| report.damage.is_none());
        say(if is_sound { "Result: valid" } else { "Result: damaged" });
        is_sound
    }
}

/// Returns a sentence about the first feature of a search index that Ringfort lacks.
pub fn unsupported_feature(index: &Definition) -> Option<String> {
    let (name, error) = (quoted(index.name.as_bytes()), index.check_supported().err()?);
    Some(format!("In the index {name}, {}.", error.0.trim_start_matches("ERR ")))
}

/// Formats a Unix time in seconds as a UTC date and time, followed in parentheses by the raw
/// number, which `--truncate-to-timestamp` takes.
pub fn moment(unix_s: i64) -> String {
    const YEAR_10000_S: i64 = 253_402_300_800;
    if !(0..YEAR_10000_S).contains(&unix_s) {
        return unix_s.to_string();
    }
    let time = date(1970, 1, 1).at(0, 0, 0, 0) + SignedDuration::from_secs(unix_s);
    format!("{} {} UTC ({unix_s})", time.date(), time.time())
}
