//! The result of a comparison, written as a Markdown page and as CSV.

use super::runner::{Better, Figure};
use super::{Baseline, Spread};

/// Another server counts as beating Ringfort in a benchmark if their median ratio differs from 1 by
/// more than this.
const LOSS_THRESHOLD: f64 = 0.005;

/// One measured value of one server in one benchmark round.
pub struct Sample {
    pub section: String,
    /// The server that this benchmark sample belongs to, as an index into [`Report::columns`].
    pub column: usize,
    pub round: usize,
    pub figure: Figure,
}

#[derive(Default)]
pub struct Report {
    pub title: String,
    pub machine: String,
    pub method: String,
    pub rounds: usize,
    /// One label per benchmarked server. The first is Ringfort, unless `baseline` is `None`.
    pub columns: Vec<String>,
    /// What the benchmark compares Ringfort with. `None` if only other servers were measured: the
    /// report then has no ratios and no list of results in which Ringfort is worse.
    pub baseline: Option<Baseline>,
    pub samples: Vec<Sample>,
    /// Markdown that replaces the default tables and the list of losses.
    pub tables: Option<String>,
    pub failures: Vec<String>,
    pub commands: Vec<String>,
}

impl Report {
    /// Renders the benchmark report as Markdown. `chart` is the file name of an image to embed.
    pub fn markdown(&self, chart: Option<&str>) -> String {
        let Report { title, machine, method, rounds, .. } = self;
        let mut blocks = vec![
            format!("# {title}\n\n{machine}."),
            format!(
                "Interleaved rounds: {rounds}. Cells show the median (minimum–maximum). Ratios are \
                 computed within each round."
            ),
            method.clone(),
        ];
        blocks.extend(chart.map(|file| format!("![Chart of the comparison]({file})")));
        match &self.tables {
            Some(tables) => blocks.push(tables.clone()),
            None => blocks.extend(self.default_tables()),
        }
        if !self.failures.is_empty() {
            blocks.push(list("Failed measurements", &self.failures));
        }
        blocks.push(format!("## Command lines\n\n```\n{}\n```\n", self.commands.join("\n")));
        blocks.join("\n\n")
    }

    /// Renders the benchmark report as CSV, with one line per sample.
    pub fn csv(&self) -> String {
        let quote = |text: &str| format!("\"{}\"", text.replace('"', "\"\""));
        let lines = self.samples.iter().map(|Sample { section, column, round, figure }| {
            let texts = [section, &figure.name, &self.columns[*column]].map(|text| quote(text));
            format!("{},{},{:.4}\n", texts.join(","), round + 1, figure.value)
        });
        format!("section,figure,server,round,value\n{}", lines.collect::<String>())
    }

    /// Returns the samples of row `name` and server `column` in a benchmark report's `section`, as
    /// `(round, value)`.
    pub fn values(&self, section: &str, name: &str, column: usize) -> Vec<(usize, f64)> {
        let in_cell = |sample: &&Sample| {
            sample.column == column && sample.section == section && sample.figure.name == name
        };
        self.samples.iter().filter(in_cell).map(|it| (it.round, it.figure.value)).collect()
    }

    fn default_tables(&self) -> Vec<String> {
        let sections = distinct(self.samples.iter(), |sample| &sample.section);
        let mut blocks: Vec<_> = sections.iter().map(|first| self.table(&first.section)).collect();
        let is_against_peers =
            matches!(self.baseline, Some(Baseline::Peers | Baseline::OtherProgram));
        if is_against_peers && self.columns.len() > 1 {
            blocks.push(list("Where a peer was better", &self.losses()));
        }
        blocks
    }

    /// Renders a section of the benchmark report as a table: one row per measured quantity; one
    /// column per server and per ratio.
    fn table(&self, section: &str) -> String {
        let samples = || self.samples.iter().filter(|sample| sample.section == section);
        let has_samples = |column: &usize| samples().any(|sample| sample.column == *column);
        let columns: Vec<usize> = (0..self.columns.len()).filter(has_samples).collect();
        let others = columns.iter().filter(|column| **column != 0);
        let ratios: Vec<(usize, usize)> = match self.baseline {
            None => Vec::new(),
            Some(Baseline::FirstColumn) => others.map(|other| (*other, 0)).collect(),
            Some(_) => others.map(|other| (0, *other)).collect(),
        };
        let label = |column: usize| &self.columns[column];
        let mut head: Vec<String> = columns.iter().map(|column| label(*column).clone()).collect();
        head.extend(ratios.iter().map(|(a, b)| format!("{} / {}", label(*a), label(*b))));
        let mut lines = vec![
            format!("## {section}\n\n| | {} |", head.join(" | ")),
            format!("| --- |{}", " ---: |".repeat(head.len())),
        ];
        for row in distinct(samples(), |sample| &sample.figure.name) {
            let Figure { name, digits, .. } = &row.figure;
            let spread = |column: &usize| Spread::of_rounds(&self.values(section, name, *column));
            let mut cells: Vec<_> = columns.iter().map(|it| cell(spread(it), *digits)).collect();
            cells.extend(ratios.iter().map(|(a, b)| cell(self.ratio(row, *a, *b), 2)));
            lines.push(format!("| {name} | {} |", cells.join(" | ")));
        }
        lines.join("\n")
    }

    /// Divides server `a`'s benchmark result by server `b`'s in each round, for the report row that
    /// the sample `row` belongs to. Returns the median and range of these ratios, or `None` if no
    /// round has one.
    fn ratio(&self, row: &Sample, a: usize, b: usize) -> Option<Spread> {
        let values = |column| self.values(&row.section, &row.figure.name, column);
        Spread::of_ratios(&values(a), &values(b))
    }

    fn losses(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for row in distinct(self.samples.iter(), |sample| (&sample.section, &sample.figure.name)) {
            let is_loss = |ratio: &Spread| match row.figure.better {
                Better::Lower => ratio.median > 1.0 + LOSS_THRESHOLD,
                Better::Higher => ratio.median < 1.0 - LOSS_THRESHOLD,
                Better::Neither => false,
            };
            for (peer, label) in self.columns.iter().enumerate().skip(1) {
                if let Some(ratio) = self.ratio(row, 0, peer).filter(is_loss) {
                    let (section, name) = (&row.section, &row.figure.name);
                    lines.push(format!("{section}, {name}: {ratio:.2}× that of {label}"));
                }
            }
        }
        lines
    }
}

/// Returns the first sample for each distinct key, in their original order.
fn distinct<'a, Key: PartialEq>(
    samples: impl Iterator<Item = &'a Sample>,
    key: impl Fn(&'a Sample) -> Key,
) -> Vec<&'a Sample> {
    let mut firsts: Vec<&Sample> = Vec::new();
    for sample in samples {
        if !firsts.iter().any(|first| key(first) == key(sample)) {
            firsts.push(sample);
        }
    }
    firsts
}

fn cell(spread: Option<Spread>, digits: usize) -> String {
    spread.map_or("-".to_owned(), |spread| format!("{spread:.digits$}"))
}

fn list(title: &str, items: &[String]) -> String {
    let items: Vec<_> =
        items.iter().map(|it| format!("- {}", it.replace(['\n', '\r'], " "))).collect();
    format!("## {title}\n\n{}", if items.is_empty() { "None.".into() } else { items.join("\n") })
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Returns a benchmark report with made-up figures for tests. It has two rounds, of which Redis
    /// completed only the first and Valkey only the second.
    pub fn example() -> Report {
        let loads =
            [(0, 0, 200.0, 1.0), (0, 1, 300.0, 2.0), (1, 0, 100.0, 2.0), (2, 1, 400.0, 1.0)];
        let samples = loads.into_iter().flat_map(|(column, round, rate, cpu)| {
            let figures = Figure::of_load("GET", rate, cpu).into_iter();
            figures.map(move |figure| Sample { section: "Load".into(), column, round, figure })
        });
        Report {
            title: "Example, 2026-01-02".into(),
            machine: "2 CPUs; revision abc1234".into(),
            method: "The method.".into(),
            rounds: 2,
            columns: ["ringfort", "redis", "valkey"].map(Into::into).into(),
            baseline: Some(Baseline::Peers),
            samples: samples.collect(),
            tables: None,
            failures: vec!["round 1, valkey: crashed\nearly".into()],
            commands: vec!["ringfort --port PORT".into()],
        }
    }

    #[test]
    fn page_has_context_figures_losses_and_failures() {
        let page = example().markdown(Some("x.svg"));
        for expected in [
            "# Example, 2026-01-02\n\n2 CPUs; revision abc1234.",
            "The method.",
            "![Chart of the comparison](x.svg)",
            "| | ringfort | redis | valkey | ringfort / redis | ringfort / valkey |",
            "| --- | ---: | ---: | ---: | ---: | ---: |\n",
            "| GET: requests per second | 250 (200–300) | 100 | 400 | 2.00 | 0.75 |",
            "- Load, GET: requests per second: 0.75× that of valkey",
            "- Load, GET: CPU per request, µs: 2.00× that of valkey",
            "- round 1, valkey: crashed early",
            "ringfort --port PORT",
        ] {
            assert!(page.contains(expected), "'{expected}' is missing from:\n{page}");
        }
        assert!(!page.contains("that of redis"), "{page}");
    }

    #[test]
    fn configurations_are_divided_by_the_first_column() {
        let page = Report { baseline: Some(Baseline::FirstColumn), ..example() }.markdown(None);
        assert!(page.contains("| 250 (200–300) | 100 | 400 | 0.50 | 1.33 |"), "{page}");
        assert!(!page.contains("Where a peer was better"));
    }

    #[test]
    fn page_without_ringfort_has_no_ratios_or_losses() {
        let page = Report { baseline: None, ..example() }.markdown(None);
        assert!(!page.contains(" / ") && !page.contains("Where a peer was better"), "{page}");
    }

    #[test]
    fn csv_has_one_line_per_sample() {
        let text = example().csv();
        assert_eq!(text.lines().count(), 9);
        assert!(text.contains("\"Load\",\"GET: requests per second\",\"valkey\",2,400.0000\n"));
    }
}
