//! What the scenarios with many workloads share: Ringfort on one worker and on two, and a report
//! that ranks the workloads by their ratio to the better peer.

mod ranking;

pub use self::ranking::{GroupOf, Ranking};
use super::workers_label;
use crate::compare::{Report, Setup};
use crate::error::Failure;
use crate::server::{Program, Server};

pub const SECTION: &str = "CPU per request";

/// The configurations of Ringfort, which are the report's first columns.
#[derive(clap::Args)]
pub struct Variants {
    /// Skip Ringfort on two workers.
    #[arg(long)]
    one_worker: bool,
    /// The number of workers in the second column. They share two CPUs.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(2..))]
    more_workers: u8,
}

/// One column of the report.
pub struct Contender<'a> {
    pub program: &'a Program,
    pub workers: usize,
}

impl Variants {
    fn count(&self, has_subject: bool) -> usize {
        usize::from(has_subject) * if self.one_worker { 1 } else { 2 }
    }

    pub fn contenders<'a>(&self, setup: &'a Setup) -> Vec<Contender<'a>> {
        let mut all: Vec<_> =
            setup.programs.iter().map(|program| Contender { program, workers: 1 }).collect();
        if self.count(setup.has_subject) == 2 {
            all.insert(
                1,
                Contender { program: &setup.programs[0], workers: self.more_workers.into() },
            );
        }
        all
    }

    /// Starts each contender once, and returns the labels of the report's columns.
    pub fn labels(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        let label = |(column, contender): (usize, &Contender)| {
            let label = contender.start(setup, &[])?.label();
            let is_peer = column >= self.count(setup.has_subject);
            Ok(if is_peer {
                label
            } else {
                format!("{label}, {}", workers_label(contender.workers))
            })
        };
        self.contenders(setup).iter().enumerate().map(label).collect()
    }

    pub fn ranking<'a>(&self, report: &'a Report, group_of: GroupOf) -> Ranking<'a> {
        Ranking::new(report, self.count(report.baseline.is_some()), group_of)
    }
}

impl Contender<'_> {
    /// Starts the server. A second worker shares the load's CPU.
    pub fn start(&self, setup: &Setup, options: &[&str]) -> Result<Server, Failure> {
        setup.start_on(
            self.program,
            &setup.both_cpus()[..self.workers.min(2)],
            self.workers,
            options,
        )
    }
}

/// Returns the `items` whose names contain a part of an `--only` value, or all if there is no value.
pub fn select_by_name<T>(
    setup: &Setup,
    mut items: Vec<T>,
    name_of: impl Fn(&T) -> &str,
) -> Result<Vec<T>, Failure> {
    let texts: Vec<_> = setup.only.iter().flat_map(|list| list.split(',')).collect();
    let selects = |text: &str, item: &T| match text.strip_prefix('=') {
        Some(name) => name_of(item) == name,
        None => name_of(item).contains(text),
    };
    if let Some(text) = texts.iter().find(|text| !items.iter().any(|item| selects(text, item))) {
        return Err(Failure::Setup(format!("--only: no workload's name contains '{text}'")));
    }
    items.retain(|item| texts.is_empty() || texts.iter().any(|text| selects(text, item)));
    Ok(items)
}
