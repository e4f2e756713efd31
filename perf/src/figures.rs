//! Comparisons that are a list of named figures: measured in turns, shown as one table with a column for each server.

use std::fmt::{Debug, Write};

use crate::error::Failure;
use crate::goals::{self, Verdict};
use crate::machine;
use crate::record::Record;
use crate::report;
use crate::server::{Program, Server};
use crate::spread::Spread;

/// The server under test.
pub const OURS: usize = 0;

/// What one part of a comparison brings of one server.
pub type Measured<Figure> = Result<Vec<(Figure, f64)>, Failure>;
pub type Part<Plan, Figure> = fn(&Plan, &Program) -> Measured<Figure>;

/// A figure with its name, and its digits behind the point.
pub type Row<Figure> = (Figure, String, usize);

impl<Plan: Clone, Figure: Copy + Debug + PartialEq> Record<Plan, (Figure, f64)> {
    /// Pins all threads of this program to `load_cpu`. `start` gives the server whose version and command line the page shows.
    pub fn measure(
        plan: &Plan,
        rounds: usize,
        load_cpu: usize,
        subject: &Program,
        peers: &[Program],
        start: fn(&Plan, &Program) -> Result<Server, Failure>,
        parts: &[Part<Plan, Figure>],
    ) -> Result<Self, Failure> {
        let programs: Vec<&Program> = std::iter::once(subject).chain(peers).collect();
        let mut results = Self::new(plan);
        machine::pin_to(&[load_cpu])?;
        for program in &programs {
            results.introduce(&start(plan, program)?);
        }
        results.take_turns(rounds, &programs, parts);
        Ok(results)
    }

    /// In each round another one begins.
    fn take_turns(&mut self, rounds: usize, programs: &[&Program], parts: &[Part<Plan, Figure>]) {
        for round in 0..rounds {
            for part in parts {
                for turn in 0..programs.len() {
                    let server = (turn + round) % programs.len();
                    match part(&self.plan, programs[server]) {
                        Ok(values) => {
                            values.into_iter().for_each(|it| self.note(server, round, Ok(it)))
                        }
                        Err(failure) => self.note(server, round, Err(failure)),
                    }
                }
            }
        }
    }

    /// With their rounds.
    pub fn figure(&self, server: usize, wanted: Figure) -> Vec<(usize, f64)> {
        self.values(server, |(figure, value)| (figure == wanted).then_some(value))
    }

    pub fn ours_to(&self, peer: usize, figure: Figure) -> Option<Spread> {
        Spread::of_ratios_by_round(&self.figure(OURS, figure), &self.figure(peer, figure))
    }

    /// All of a page behind its introduction.
    pub fn write_findings(&self, page: &mut String, rows: &[Row<Figure>], verdicts: &[Verdict]) {
        self.write_table(page, rows);
        goals::write_verdicts(page, "Goals", verdicts);
        report::failures(page, &self.failures);
        report::commands(page, &self.command_lines);
    }

    fn write_table(&self, page: &mut String, rows: &[Row<Figure>]) {
        let _ = write!(page, "| |");
        for server in 0..self.servers.len() {
            let _ = write!(page, " {} |", self.label(server));
        }
        let _ = writeln!(page, "\n| --- |{}", " ---: |".repeat(self.servers.len()));
        for (figure, name, digits) in rows {
            let _ = write!(page, "| {name} |");
            for server in 0..self.servers.len() {
                let spread = Spread::of_rounds(&self.figure(server, *figure));
                let _ = write!(page, " {} |", report::cell(spread, *digits));
            }
            let _ = writeln!(page);
        }
        let _ = writeln!(page);
    }

    /// Every sample, one line each.
    pub fn csv(&self, rows: &[Row<Figure>]) -> String {
        let mut text = String::from("server,version,round,figure,value\n");
        for sample in &self.samples {
            let ((server, version), (figure, value)) = (&self.servers[sample.server], sample.value);
            let name = rows.iter().find(|row| row.0 == figure).map_or("", |(_, name, _)| name);
            let _ = writeln!(text, "{server},{version},{},\"{name}\",{value:.4}", sample.round + 1);
        }
        text
    }
}
