//! The effect of moving clients between workers, on light and on uneven loads.

use std::time::Instant;

use crate::client::{Client, ask};
use crate::compare::{Baseline, Figure, Measurement, Round, Scenario, Setup};
use crate::error::Failure;
use crate::server::Server;
use crate::tools::Tool;

/// Each column's label, workers and `connection-balancing`.
const NODES: [(&str, usize, &str); 3] =
    [("1 worker", 1, "yes"), ("2 workers", 2, "yes"), ("2 workers, no balancing", 2, "no")];

/// One and two workers under the load tools' default settings, and under an uneven load.
#[derive(clap::Args)]
pub struct Balancing {}

impl Scenario for Balancing {
    const NAME: &str = "balancing";
    const TITLE: &str = "Connection balancing";
    const ROUNDS: (usize, usize) = (9, 2);
    const SECONDS: (f64, f64) = (2.0, 1.0);
    const PARTS: &[&str] = &["defaults", "uneven"];
    const BASELINE: Baseline = Baseline::FirstColumn;
    const PINS_LOAD: bool = false;

    fn method(&self, setup: &Setup) -> String {
        format!(
            "Each measurement starts a new node, which shares CPUs {} and {} with the load. The \
             tools have their default settings, except that redis-benchmark runs only SET and GET, \
             and memtier_benchmark (if installed) only for {} s. In the uneven load, two clients \
             that start on one worker each run BITCOUNT on a string of their own of 8 MB.",
            setup.server_cpu,
            setup.load_cpu,
            seconds(setup),
        )
    }

    fn prepare(&self, _: &Setup) -> Result<Vec<String>, Failure> {
        Ok(NODES.map(|(label, ..)| label.to_owned()).into())
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let start = |column: usize| {
            let (_, workers, balances) = NODES[column];
            let options = ["--connection-balancing", balances];
            setup.start_on(&setup.programs[0], &setup.both_cpus(), workers, &options)
        };
        for tool in Tool::find()?.into_iter().filter(|_| setup.includes("defaults")) {
            round.interleave_columns("Results", NODES.len(), |column| {
                let rates =
                    tool.run_defaults(start(column)?.port, &setup.both_cpus(), seconds(setup))?;
                let figure = |(name, rate)| {
                    Figure::rate(format!("{} {name}, per second", tool.name()), 0, rate)
                };
                Ok(rates.into_iter().map(figure).collect())
            });
        }
        if setup.includes("uneven") {
            round.interleave_columns("Results", NODES.len(), |column| {
                uneven(setup, &start(column)?)
            });
        }
        Ok(())
    }
}

fn seconds(setup: &Setup) -> u64 {
    setup.window().as_secs().max(1)
}

fn uneven(setup: &Setup, node: &Server) -> Measurement {
    // New connections alternate between two workers.
    let (first, _between, second) = (node.client()?, node.client()?, node.client()?);
    let began = Instant::now();
    let run = |mut client: Client, key: &str| {
        ask(&mut client, &["SETRANGE", key, "8000000", "x"])?;
        let mut count = 0;
        while began.elapsed() < setup.window() {
            ask(&mut client, &["BITCOUNT", key])?;
            count += 1;
        }
        Ok::<u32, Failure>(count)
    };
    let (one, other) = std::thread::scope(|scope| {
        let other = scope.spawn(|| run(second, "b"));
        (run(first, "a"), other.join().expect("the client does not panic"))
    });
    let rate = f64::from(one? + other?) / began.elapsed().as_secs_f64();
    Ok(vec![Figure::rate("uneven load, BITCOUNTs per second", 0, rate)])
}
