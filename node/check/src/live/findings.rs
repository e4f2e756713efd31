//! The report about a server, its terminal output and its exit status.

use std::process::ExitCode;

use ringfort_client::Failure;

use crate::report::{counted, say};

/// The exit status if no blocker was found, but a part of the check did not run.
pub const INCOMPLETE: u8 = 2;

#[derive(Default)]
pub struct Findings {
    title: String,
    facts: Vec<(&'static str, String)>,
    warnings: Vec<String>,
    blockers: Vec<String>,
    unchecked: Vec<String>,
    /// Whether the connection has failed, so that no further part can run.
    is_disconnected: bool,
}

impl Findings {
    pub fn new(title: String) -> Findings {
        Findings { title, ..Findings::default() }
    }

    /// Runs one part of the check. If it fails, `subject` is reported as not checked.
    pub fn gather(&mut self, subject: &str, part: impl FnOnce(&mut Self) -> Result<(), Failure>) {
        if self.is_disconnected {
            self.unchecked.push(format!("{subject}: the connection has failed"));
        } else if let Err(failure) = part(self) {
            self.is_disconnected = matches!(failure, Failure::Fatal(_));
            self.unchecked.push(format!("{subject}: {failure}"));
        }
    }

    pub fn add(&mut self, label: &'static str, text: impl Into<String>) {
        self.facts.push((label, text.into()));
    }

    /// Adds something that needs attention, but does not by itself prevent the migration.
    pub fn warn(&mut self, text: impl Into<String>) {
        self.warnings.push(text.into());
    }

    /// Adds something that would break the application, the data transfer or the startup.
    pub fn block(&mut self, text: String) {
        self.blockers.push(text);
    }

    /// Prints the report, and returns the exit code.
    pub fn show(&self) -> ExitCode {
        say(&self.title);
        self.facts.iter().for_each(|(label, text)| say(format!("  {label:<13} {text}")));
        self.warnings.iter().for_each(|text| say(format!("  Warning: {text}")));
        self.unchecked.iter().for_each(|text| say(format!("  Not checked: {text}")));
        self.blockers.iter().for_each(|text| say(format!("  Blocker: {text}")));
        if !self.blockers.is_empty() {
            say(format!("Result: {}", counted(self.blockers.len() as u64, "blocker")));
            ExitCode::FAILURE
        } else if !self.unchecked.is_empty() {
            say("Result: incomplete, with no blocker so far");
            ExitCode::from(INCOMPLETE)
        } else {
            say("Result: no blockers");
            ExitCode::SUCCESS
        }
    }
}
