//! Ranks the workloads by Ringfort's CPU time relative to the better peer, and renders the result.

use super::SECTION;
use crate::compare::chart::{self, RINGFORT_COLOR, line, rect, text};
use crate::compare::{Report, Spread};

/// The summary reports the share of workloads whose ratio is at most this.
const CLEAR_WIN: f64 = 0.8;

const WIDTH: f64 = 880.0;
const HEIGHT: f64 = 430.0;
const PLOT_LEFT: f64 = 70.0;
const PLOT_WIDTH: f64 = 790.0;
const PLOT_TOP: f64 = 90.0;
const PLOT_HEIGHT: f64 = 300.0;
const TWO_WORKERS_COLOR: &str = "#0f172a";

/// Returns the group of the workload with this name, if the report summarizes it separately.
pub type GroupOf = fn(&str) -> Option<&'static str>;

pub struct Ranking<'a> {
    report: &'a Report,
    /// The groups in the order in which they were measured.
    groups: Vec<&'static str>,
    /// The number of leading report columns that are Ringfort. The others are peers.
    variants: usize,
    /// Sorted by the ratio of the first variant, highest first. Rows without one come last.
    rows: Vec<Row<'a>>,
}

struct Row<'a> {
    name: &'a str,
    group: Option<&'static str>,
    /// CPU per request in µs, for each report column.
    costs: Vec<Option<Spread>>,
    /// The ratio to the better peer, for each variant.
    ratios: Vec<Option<Spread>>,
}

#[derive(Debug, PartialEq)]
struct Summary {
    workloads: usize,
    geometric_mean: f64,
    clear_wins: usize,
    losses: usize,
}

impl<'a> Ranking<'a> {
    pub fn new(report: &'a Report, variants: usize, group_of: GroupOf) -> Self {
        let mut rows: Vec<Row> = Vec::new();
        for sample in &report.samples {
            if rows.iter().all(|row| row.name != sample.figure.name) {
                rows.push(Row::new(report, &sample.figure.name, variants, group_of));
            }
        }
        let mut groups = Vec::new();
        for group in rows.iter().filter_map(|row| row.group) {
            if !groups.contains(&group) {
                groups.push(group);
            }
        }
        rows.sort_by(|a, b| b.ratio(0).unwrap_or(0.0).total_cmp(&a.ratio(0).unwrap_or(0.0)));
        Ranking { report, groups, variants, rows }
    }

    /// Renders the summary and the sorted table.
    pub fn markdown(&self) -> String {
        let columns = &self.report.columns;
        let mut lines = Vec::new();
        for (variant, summary) in self.summaries() {
            if lines.is_empty() {
                lines.push(format!(
                    "## Summary\n\n| ratio to the better peer | workloads | geometric mean \
                     | at or below {CLEAR_WIN}× | above 1.0× |\n| --- |{}",
                    " ---: |".repeat(4)
                ));
            }
            let label = &columns[variant];
            lines.push(summary.table_row(label));
            for group in &self.groups {
                if let Some(summary) = self.group_summary(group, variant) {
                    lines.push(summary.table_row(&format!("{label}: {group}")));
                }
            }
        }
        let gap = if lines.is_empty() { "" } else { "\n" };
        // A variant's label ends with its number of workers.
        let workers = columns[..self.variants].iter().filter_map(|it| it.rsplit(", ").next());
        let ratios = workers.map(|workers| format!("ratio, {workers}"));
        let head: Vec<_> = ratios.chain(columns.iter().map(|it| format!("{it}, µs"))).collect();
        lines.push(format!("{gap}## {SECTION}\n\n| workload | {} |", head.join(" | ")));
        lines.push(format!("| --- |{}", " ---: |".repeat(head.len())));
        for row in &self.rows {
            let ratios = row.ratios.iter().map(|it| it.map(|it| format!("{it:.2}")));
            let costs = row.costs.iter().map(|it| it.map(|it| format!("{:.2}", it.median)));
            let cells: Vec<_> = ratios.chain(costs).map(|it| it.unwrap_or("-".into())).collect();
            lines.push(format!("| {} | {} |", row.name, cells.join(" | ")));
        }
        lines.join("\n")
    }

    /// Draws one bar per workload, from 1.0 to its ratio on a logarithmic scale, and a dot for two
    /// workers. Returns `None` if there are no ratios.
    pub fn svg(&self) -> Option<String> {
        let rows: Vec<_> = self.rows.iter().filter_map(|it| Some((it, it.ratio(0)?))).collect();
        let ((_, highest), (_, lowest)) = (rows.first()?, rows.last()?);
        let ratios = rows.iter().flat_map(|(row, _)| row.ratios.iter().flatten());
        let (bottom, top) = ratios
            .map(|it| it.median.log2())
            .fold((-1.0f64, 1.0f64), |range, it| (range.0.min(it.floor()), range.1.max(it.ceil())));
        let y = |ratio: f64| PLOT_TOP + (top - ratio.log2()) / (top - bottom) * PLOT_HEIGHT;
        let peers = self.report.columns[self.variants..].join(", ");
        let title = format!("Server CPU per request relative to the better of {peers}");
        let mut shapes = vec![rect(0.0, 0.0, WIDTH, HEIGHT, "#ffffff"), text(20.0, 24.0, &title)];
        for (variant, summary) in self.summaries() {
            let (top, color) = (36.0 + variant as f64 * 18.0, [RINGFORT_COLOR, TWO_WORKERS_COLOR]);
            let legend = format!(
                "{} ({}): geometric mean {:.2}×, {} of {} workloads above 1.0×",
                self.report.columns[variant],
                ["bars", "dots"][variant],
                summary.geometric_mean,
                summary.losses,
                summary.workloads
            );
            shapes.push(rect(20.0, top, 12.0, 12.0, color[variant]));
            shapes.push(text(38.0, top + 10.0, &legend));
        }
        for exponent in bottom as i32..=top as i32 {
            let (at, power) = (y(2f64.powi(exponent)), 2f64.powi(exponent.abs()));
            let label = if exponent < 0 { format!("1/{power}×") } else { format!("{power}×") };
            shapes.extend([
                rect(PLOT_LEFT, at, PLOT_WIDTH, 0.5, "#cbd5e1"),
                text(20.0, at + 4.0, &label),
            ]);
        }
        let step = PLOT_WIDTH / rows.len() as f64;
        for (index, (row, ratio)) in rows.iter().enumerate() {
            let (x, width) = (PLOT_LEFT + index as f64 * step, step * 0.8);
            let (end, base) = (y(*ratio), y(1.0));
            shapes.push(rect(x, end.min(base), width, (end - base).abs(), RINGFORT_COLOR));
            let dot =
                |ratio| rect(x + width / 2.0 - 1.5, y(ratio) - 1.5, 3.0, 3.0, TWO_WORKERS_COLOR);
            shapes.extend(row.ratio(1).map(dot));
        }
        shapes.push(line((PLOT_LEFT, y(1.0)), (PLOT_LEFT + PLOT_WIDTH, y(1.0)), "none"));
        let caption =
            format!("Lower is better. The bars range from {highest:.2}× to {lowest:.2}×.");
        shapes.push(text(PLOT_LEFT, HEIGHT - 16.0, &caption));
        Some(chart::document(WIDTH, HEIGHT, &shapes))
    }

    /// Summarizes one variant's ratios for the workloads of `group`, if it has any.
    fn group_summary(&self, group: &str, variant: usize) -> Option<Summary> {
        let rows = self.rows.iter().filter(|row| row.group == Some(group));
        let ratios: Vec<_> = rows.filter_map(|row| row.ratio(variant)).collect();
        Summary::of(&ratios)
    }

    /// Yields the summary of each variant that has ratios.
    fn summaries(&self) -> impl Iterator<Item = (usize, Summary)> {
        (0..self.variants).filter_map(|variant| {
            let ratios: Vec<_> = self.rows.iter().filter_map(|row| row.ratio(variant)).collect();
            Some((variant, Summary::of(&ratios)?))
        })
    }
}

impl<'a> Row<'a> {
    fn new(report: &Report, name: &'a str, variants: usize, group_of: GroupOf) -> Self {
        let values = |column| report.values(SECTION, name, column);
        let columns = 0..report.columns.len();
        let costs: Vec<_> = columns.clone().map(|it| Spread::of_rounds(&values(it))).collect();
        // The better peer is chosen by its median. The minimum of each round would favor noise.
        let peers = columns.skip(variants).filter_map(|peer| Some((peer, costs[peer]?.median)));
        let better = peers.min_by(|a, b| a.1.total_cmp(&b.1)).map(|(peer, _)| values(peer));
        let ratios = (0..variants).map(|it| Spread::of_ratios(&values(it), better.as_ref()?));
        Row { name, group: group_of(name), ratios: ratios.collect(), costs }
    }

    fn ratio(&self, variant: usize) -> Option<f64> {
        self.ratios.get(variant)?.map(|spread| spread.median)
    }
}

impl Summary {
    fn of(ratios: &[f64]) -> Option<Summary> {
        let logarithms: f64 = ratios.iter().map(|ratio| ratio.ln()).sum();
        (!ratios.is_empty()).then(|| Summary {
            workloads: ratios.len(),
            geometric_mean: (logarithms / ratios.len() as f64).exp(),
            clear_wins: ratios.iter().filter(|ratio| **ratio <= CLEAR_WIN).count(),
            losses: ratios.iter().filter(|ratio| **ratio > 1.0).count(),
        })
    }

    fn table_row(&self, label: &str) -> String {
        let Summary { workloads, geometric_mean, clear_wins, losses } = *self;
        let share = 100.0 * clear_wins as f64 / workloads as f64;
        format!("| {label} | {workloads} | {geometric_mean:.2}× | {share:.0}% | {losses} |")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::{Figure, Round};

    /// Two rounds of three workloads. The peers have no figures for the first workload.
    fn example() -> Report {
        let columns = ["one", "two", "valkey", "redis"].map(Into::into).into();
        let mut report = Report { columns, ..Report::default() };
        let rounds: [(usize, &str, &[f64]); 5] = [
            (0, "alone", &[1.0, 1.0]),
            (0, "fast", &[1.0, 2.0, 8.0, 9.0]),
            (0, "slow", &[3.0, 8.0, 5.0, 2.0]),
            (1, "fast", &[1.0, 2.0, 8.0, 9.0]),
            (1, "slow", &[5.0, 8.0, 5.0, 2.0]),
        ];
        for (round, name, costs) in rounds {
            for (column, cost) in costs.iter().enumerate() {
                let figures = vec![Figure::cost(name, 2, *cost)];
                Round::new(round, &[], &mut report).record(SECTION, column, Ok(figures));
            }
        }
        report
    }

    #[test]
    fn summary_thresholds_are_inclusive_for_ringfort() {
        let summary = Summary::of(&[0.8, 1.0, 1.25]).unwrap();
        assert_eq!((summary.workloads, summary.clear_wins, summary.losses), (3, 1, 1));
        assert!((summary.geometric_mean - 1.0).abs() < 1e-9);
        assert_eq!(Summary::of(&[]), None);
    }

    #[test]
    fn table_is_sorted_by_the_ratio_to_the_better_peer() {
        let page = Ranking::new(&example(), 2, |_| None).markdown();
        assert!(
            page.contains("| one | 2 | 0.50× | 50% | 1 |\n| two | 2 | 1.00× | 50% | 1 |"),
            "{page}"
        );
        let rows = "| slow | 2.00 (1.50–2.50) | 4.00 | 4.00 | 8.00 | 5.00 | 2.00 |\n\
            | fast | 0.12 | 0.25 | 1.00 | 2.00 | 8.00 | 9.00 |\n\
            | alone | - | - | 1.00 | 1.00 | - | - |";
        assert!(page.ends_with(rows), "{page}");
    }

    #[test]
    fn each_group_has_its_own_geometric_mean() {
        let columns = ["one", "redis"].map(Into::into).into();
        let mut report = Report { columns, ..Report::default() };
        let mut round = Round::new(0, &[], &mut report);
        for (name, cost) in [("PING", 0.5), ("DUMP hash of 120", 2.0)] {
            round.record(SECTION, 0, Ok(vec![Figure::cost(name, 2, cost)]));
            round.record(SECTION, 1, Ok(vec![Figure::cost(name, 2, 1.0)]));
        }
        let group_of =
            |name: &str| Some(if name == "PING" { "command-set" } else { "applications" });
        let page = Ranking::new(&report, 1, group_of).markdown();
        let rows = "| one | 2 | 1.00× | 50% | 1 |\n\
            | one: command-set | 1 | 0.50× | 100% | 0 |\n\
            | one: applications | 1 | 2.00× | 0% | 1 |";
        assert!(page.contains(rows), "{page}");
    }

    #[test]
    fn chart_has_a_bar_and_a_dot_per_ratio() {
        let chart = Ranking::new(&example(), 2, |_| None).svg().unwrap();
        assert_eq!(chart.matches(RINGFORT_COLOR).count(), 1 + 2);
        assert_eq!(chart.matches(r#"width="3.0""#).count(), 2);
        assert!(!chart.contains("NaN") && !chart.contains("inf"));
    }

    #[test]
    fn peers_alone_have_no_summary_or_chart() {
        let report = example();
        let ranking = Ranking::new(&report, 0, |_| None);
        assert!(!ranking.markdown().contains("ratio"));
        assert_eq!(ranking.svg(), None);
    }
}
