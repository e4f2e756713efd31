//! One round of a comparison: interleaves the servers and records their figures.

use super::report::{Report, Sample};
use crate::error::Failure;
use crate::server::Program;

/// The result of one benchmark measurement of one server: the measured values, or the reason why it
/// failed.
pub type Measurement = Result<Vec<Figure>, Failure>;

/// One value that a benchmark measured, with its label and how to show it. Figures with the same
/// name form one row of the report.
#[derive(Clone, Debug)]
pub struct Figure {
    /// The row label of a measured value in the benchmark report, including the unit.
    pub name: String,
    /// The number of decimal places with which the benchmark report shows the value.
    pub digits: usize,
    pub better: Better,
    pub value: f64,
}

/// Whether a higher or a lower benchmark value is better. The report uses it to list the results in
/// which Ringfort is worse.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Better {
    Lower,
    Higher,
    Neither,
}

impl Figure {
    /// Creates a benchmark result for which lower is better, shown with `digits` decimal places.
    pub fn cost(name: impl Into<String>, digits: usize, value: f64) -> Figure {
        Figure { name: name.into(), digits, better: Better::Lower, value }
    }

    /// Creates a benchmark result for which higher is better, shown with `digits` decimal places.
    pub fn rate(name: impl Into<String>, digits: usize, value: f64) -> Figure {
        Figure { better: Better::Higher, ..Figure::cost(name, digits, value) }
    }

    /// Creates a benchmark result that only gives context, and never counts as better or worse.
    pub fn context(name: impl Into<String>, digits: usize, value: f64) -> Figure {
        Figure { better: Better::Neither, ..Figure::cost(name, digits, value) }
    }

    /// Returns the two report figures for the benchmark load named `load`: its throughput, and the
    /// server's CPU time per request in µs.
    pub fn of_load(load: &str, requests_per_second: f64, cpu_us: f64) -> Vec<Figure> {
        vec![
            Figure::rate(Figure::throughput_name(load), 0, requests_per_second),
            Figure::cost(Figure::cpu_name(load), 3, cpu_us),
        ]
    }

    pub fn throughput_name(load: &str) -> String {
        format!("{load}: requests per second")
    }

    pub fn cpu_name(load: &str) -> String {
        format!("{load}: CPU per request, µs")
    }
}

/// One round of a benchmark, in which each server is measured once. Each `section` argument is the
/// heading of a table in the report.
pub struct Round<'a> {
    /// The number of this benchmark round, starting at 0.
    pub index: usize,
    programs: &'a [Program],
    report: &'a mut Report,
}

impl<'a> Round<'a> {
    pub fn new(index: usize, programs: &'a [Program], report: &'a mut Report) -> Self {
        Round { index, programs, report }
    }

    /// Yields `0..count` in the order in which this benchmark round measures the servers. The order
    /// rotates by one with each round.
    pub fn order(&self, count: usize) -> impl Iterator<Item = usize> + use<> {
        let first = self.index;
        (0..count).map(move |step| (first + step) % count)
    }

    /// Calls `measure` for each server under comparison, in this benchmark round's order, and
    /// records the results in the report table headed `section`.
    pub fn interleave(&mut self, section: &str, mut measure: impl FnMut(&Program) -> Measurement) {
        let programs = self.programs;
        self.interleave_columns(section, programs.len(), |column| measure(&programs[column]));
    }

    /// Calls `measure` for each of the first `count` columns of the benchmark report, in this
    /// round's order, and records the results. Like [`Round::interleave`], but by index.
    pub fn interleave_columns(
        &mut self,
        section: &str,
        count: usize,
        mut measure: impl FnMut(usize) -> Measurement,
    ) {
        for column in self.order(count) {
            self.record(section, column, measure(column));
        }
    }

    /// Adds a measurement's figures, or its failure, to the benchmark report and prints them as
    /// progress. `section` is the table's heading, and `column` the index of the measured server.
    pub fn record(&mut self, section: &str, column: usize, measurement: Measurement) {
        let round = self.index;
        let context = format!("round {}, {section}, {}", round + 1, self.report.columns[column]);
        match measurement {
            Ok(figures) => {
                for figure in figures {
                    eprintln!("  {context}: {} = {:.3}", figure.name, figure.value);
                    self.report.samples.push(Sample {
                        section: section.into(),
                        column,
                        round,
                        figure,
                    });
                }
            }
            Err(failure) => {
                eprintln!("  FAILED {context}: {failure}");
                self.report.failures.push(format!("{context}: {failure}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_rotates_and_a_failure_does_not_end_the_round() {
        let mut report =
            Report { columns: ["a", "b", "c"].map(Into::into).into(), ..Report::default() };
        Round::new(1, &[], &mut report).interleave_columns("Part", 3, |column| match column {
            2 => Err(Failure::Setup("crashed".into())),
            _ => Ok(vec![Figure::cost("time", 0, 1.0)]),
        });
        assert_eq!(report.samples.iter().map(|sample| sample.column).collect::<Vec<_>>(), [1, 0]);
        assert_eq!(report.failures, ["round 2, Part, c: crashed"]);
    }
}
