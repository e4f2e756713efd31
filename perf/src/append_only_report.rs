//! The figures of append-only files as a markdown page, with what was aimed at.

use std::fmt::Write;

use crate::append_only::{CONNECTIONS, Figure, PIPELINES, Results, VALUE_BYTES};
use crate::figures::{OURS, Row};
use crate::goals::{Goal, Verdict};
use crate::spread::Spread;

pub fn markdown(results: &Results) -> String {
    let mut page = String::new();
    let plan = &results.plan;
    let _ = writeln!(
        page,
        "# Append-only files, {}\n\n{}.\n\nIn turns, {} rounds, all servers started afresh in each, on CPU {}, the load on CPU {}; \
         with `always` both share both. SETs of {VALUE_BYTES} bytes, {CONNECTIONS} connections. The start is that from {:.2} GiB of \
         SETs to the first PONG. A rewrite is one of {:.2} GiB of values while one connection overwrites them; GETs are timed until \
         the reply is in the client's socket. Median with the least and the largest.\n",
        results.date,
        results.machine,
        plan.rounds,
        plan.server_cpu,
        plan.load_cpu,
        gibibytes(plan.file_bytes),
        gibibytes(plan.data_bytes),
    );
    results.write_findings(&mut page, &figures(), &verdicts(results));
    page
}

fn gibibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 30)
}

pub fn figures() -> Vec<Row<Figure>> {
    let mut figures = Vec::new();
    for pipeline in PIPELINES {
        let name = |how| format!("CPU per SET {how}, pipeline {pipeline}, µs");
        figures.push((Figure::Without(pipeline), name("without a file"), 2));
        figures.push((Figure::EverySecond(pipeline), name("with `everysec`"), 2));
    }
    for (figure, name, digits) in [
        (Figure::Always, "SETs a second with `always`", 0),
        (Figure::Start, "start, s", 2),
        (Figure::RewriteMemory, "memory during a rewrite, to before", 2),
        (Figure::LatencyBefore, "GET p99.9 before a rewrite, µs", 0),
        (Figure::LatencyDuring, "GET p99.9 during a rewrite, µs", 0),
    ] {
        figures.push((figure, name.to_owned(), digits));
    }
    figures
}

fn verdicts(results: &Results) -> Vec<Verdict> {
    let ours = |figure| results.figure(OURS, figure);
    let mut verdicts = Vec::new();
    let mut add = |what: String, goal, measured: Option<Spread>| {
        verdicts.extend(measured.map(|measured| Verdict { what, goal, measured }));
    };
    for pipeline in PIPELINES {
        let measured = Spread::of_ratios_by_round(
            &ours(Figure::EverySecond(pipeline)),
            &ours(Figure::Without(pipeline)),
        );
        let what = format!("CPU per SET, pipeline {pipeline}: `everysec` to none");
        add(what, Goal::AtMost(1.15), measured);
    }
    add(
        "memory during a rewrite, to before".to_owned(),
        Goal::AtMost(1.05),
        Spread::of_rounds(&ours(Figure::RewriteMemory)),
    );
    for peer in 1..results.servers.len() {
        let label = results.label(peer);
        for (figure, name, goal) in [
            (Figure::EverySecond(1), "CPU per SET with `everysec`, pipeline 1", Goal::AtMost(1.0)),
            (Figure::EverySecond(16), "the same, pipeline 16", Goal::AtMost(1.0)),
            (Figure::Always, "SETs a second with `always`", Goal::AtLeast(2.0)),
            (Figure::Start, "start", Goal::AtMost(0.5)),
            (Figure::LatencyDuring, "GET p99.9 during a rewrite", Goal::AtMost(1.0)),
        ] {
            add(format!("{name}: to {label}"), goal, results.ours_to(peer, figure));
        }
    }
    verdicts
}
