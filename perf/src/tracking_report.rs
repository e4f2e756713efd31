//! The figures of client-side caching as a markdown page, with what was aimed at.

use crate::figures::{OURS, Row};
use crate::goals::{Goal, Verdict};
use crate::spread::Spread;
use crate::tracking::{
    BROADCAST_CLIENTS, CONNECTIONS, Case, Figure, KEYS, MANY_CONNECTIONS, NAMES, Names, PIPELINE,
    Results, VALUE_BYTES,
};

pub fn markdown(results: &Results) -> String {
    let Results { date, machine, plan, .. } = results;
    let mut page = format!(
        "# Client-side caching, {date}\n\n{machine}.\n\nIn turns, {} rounds, a new server on CPU {} for each case, the load on CPU \
         {}. Random ones of {KEYS} keys with {VALUE_BYTES} bytes; {CONNECTIONS} connections at pipeline {PIPELINE} unless a row \
         says otherwise. Each load runs without tracking first. Memory is the growth of the proportional set size when one \
         client reads {KEYS} names. Median with the least and the largest.\n\n",
        plan.rounds, plan.server_cpu, plan.load_cpu,
    );
    results.write_findings(&mut page, &figures(), &verdicts(results));
    page
}

pub fn figures() -> Vec<Row<Figure>> {
    let cases = [
        (Case::Known(1), "GET of tracked keys, pipeline 1".to_owned()),
        (Case::Known(PIPELINE), "GET of tracked keys".to_owned()),
        (Case::ManyClients, format!("GET of tracked keys, {MANY_CONNECTIONS} connections")),
        (Case::New, "GET into an empty table".to_owned()),
        (Case::OverLimit, "GET with a table for a tenth of the keys".to_owned()),
        (Case::Broadcast, format!("SET with {BROADCAST_CLIENTS} clients in broadcast mode")),
    ];
    let cpu = cases.into_iter().flat_map(|(case, name)| {
        [
            (Figure::Cpu(case), format!("{name}: CPU, µs"), 2),
            (Figure::Ratio(case), format!("{name}: to no tracking"), 2),
        ]
    });
    let memory = NAMES.map(|names| {
        let name = match names {
            Names::Numbered => "numbered names of 16 bytes",
            Names::Random => "random names of 40 bytes",
            Names::OfFamilies => "numbered names of 40 bytes with ten beginnings",
        };
        (Figure::Memory(names), format!("bytes for a tracked key, {name}"), 0)
    });
    cpu.chain(memory).collect()
}

fn verdicts(results: &Results) -> Vec<Verdict> {
    let mut verdicts = Vec::new();
    let mut add = |what, most, measured: Option<Spread>| {
        verdicts.extend(measured.map(|measured| Verdict {
            what,
            goal: Goal::AtMost(most),
            measured,
        }));
    };
    for (figure, name, _) in figures() {
        match figure {
            Figure::Cpu(_) | Figure::Ratio(Case::Broadcast) => {}
            Figure::Ratio(_) => add(name, 1.3, Spread::of_rounds(&results.figure(OURS, figure))),
            Figure::Memory(_) => {
                for peer in 1..results.servers.len() {
                    add(
                        format!("{name}: to {}", results.label(peer)),
                        1.0,
                        results.ours_to(peer, figure),
                    );
                }
            }
        }
    }
    verdicts
}
