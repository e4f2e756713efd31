//! The figures of metrics that are being fetched as a markdown page, with what was aimed at.

use crate::figures::{OURS, Row};
use crate::goals::{Goal, Verdict};
use crate::metrics::{Asked, CONNECTIONS, Figure, KEYS, Results};
use crate::spread::Spread;

pub fn markdown(results: &Results) -> String {
    let Results { date, machine, plan, .. } = results;
    let mut page = format!(
        "# While metrics are fetched, {date}\n\n{machine}.\n\nIn turns, {} rounds, all threads of a server on CPU {}, the clients on \
         CPU {}. It has {KEYS} keys and {CONNECTIONS} idle connections, and 50 commands have been used. For {} s one client fetches \
         without a pause, and another sends a GET every millisecond, timed until its reply is in the socket. Peers get the commands \
         of redis_exporter. Median with the least and the largest.\n\n",
        plan.rounds, plan.server_cpu, plan.load_cpu, plan.seconds,
    );
    results.write_findings(&mut page, &figures(), &verdicts(results));
    page
}

pub fn figures() -> Vec<Row<Figure>> {
    let mut rows = Vec::new();
    for (asked, name) in [
        (Asked::Nothing, "nobody asks"),
        (Asked::Metrics, "metrics"),
        (Asked::State, "the page's figures"),
        (Asked::Profile, "profiles"),
    ] {
        rows.extend([
            (Figure::P99(asked), format!("{name}: p99 of a GET, µs"), 0),
            (Figure::P999(asked), format!("{name}: p99.9, µs"), 0),
            (Figure::Longest(asked), format!("{name}: the longest, µs"), 0),
        ]);
        if matches!(asked, Asked::Metrics | Asked::State) {
            rows.push((Figure::Cpu(asked), format!("{name}: CPU of an answer, ms"), 2));
        }
    }
    rows
}

/// The row in which nobody asks has the same goal: it tells what the machine alone makes of it.
fn verdicts(results: &Results) -> Vec<Verdict> {
    let longest = figures().into_iter().filter(|row| matches!(row.0, Figure::Longest(_)));
    let verdict = |(figure, what, _)| {
        let measured = Spread::of_rounds(&results.figure(OURS, figure))?;
        Some(Verdict { what, goal: Goal::AtMost(1000.0), measured })
    };
    longest.filter_map(verdict).collect()
}
