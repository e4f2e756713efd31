//! Real job queues and rate limiters with their real clients, which `perf/libraries/run.js` drives.

use std::path::Path;

use super::ranked::{SECTION, Variants, select_by_name};
use crate::compare::{Figure, Report, Round, Scenario, Setup};
use crate::error::Failure;
use crate::server::Server;
use crate::tools::{RUN_MAX, run_bounded};

const DIRECTORY: &str = "perf/libraries";

/// The workloads of `run.js`.
const WORKLOADS: &[&str] =
    &["bullmq", "bullmq-flows", "bull", "bee-queue", "rate-limiter-flexible"];

/// Job queues and rate limiters of Node.js: CPU per job or call.
///
/// --only selects the workloads whose name contains one of its parts. "=NAME" selects one.
#[derive(clap::Args)]
pub struct Libraries {
    #[command(flatten)]
    variants: Variants,
}

impl Scenario for Libraries {
    const NAME: &str = "libraries";
    const TITLE: &str = "Job queues and rate limiters";
    const ROUNDS: (usize, usize) = (3, 1);
    const SECONDS: (f64, f64) = (2.0, 1.0);
    const PARTS: &[&str] = &[];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "Each measurement starts a server on CPU {}. One Node.js process on CPU {}, which Ringfort on \
             two workers also uses, adds and processes jobs as fast as it can for {} s. A request is a \
             completed job, or a call of the limiter. `{DIRECTORY}` has the workloads and the libraries' \
             versions. The better peer is the one with the lower median for the workload.",
            setup.server_cpu, setup.load_cpu, setup.seconds,
        )
    }

    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        if !Path::new(DIRECTORY).join("node_modules").exists() {
            let advice = "the libraries are not installed; use make compare WHAT=libraries";
            return Err(Failure::Setup(advice.into()));
        }
        self.variants.labels(setup)
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let contenders = self.variants.contenders(setup);
        for workload in select_by_name(setup, WORKLOADS.to_vec(), |name| name)? {
            round.interleave_columns(SECTION, contenders.len(), |column| {
                let server = contenders[column].start(setup, &[])?;
                Ok(vec![Figure::cost(workload, 2, cpu_us_per_job(setup, &server, workload)?)])
            });
        }
        Ok(())
    }

    fn tables(&self, report: &Report) -> Option<String> {
        Some(self.variants.ranking(report, |_| None).markdown())
    }
}

fn cpu_us_per_job(setup: &Setup, server: &Server, workload: &str) -> Result<f64, Failure> {
    let line = format!("node {DIRECTORY}/run.js {workload} PORT {}", setup.seconds);
    setup.log_command(&line);
    let line = line.replace("PORT", &server.port.to_string());
    let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
    let before_ns = server.cpu_ns()?;
    let output = run_bounded(&words, &[setup.load_cpu], RUN_MAX + setup.window())?;
    let used_ns = server.cpu_ns()?.saturating_sub(before_ns);
    let jobs = output.trim().parse::<f64>().ok().filter(|jobs| *jobs > 0.0);
    let jobs = jobs.ok_or_else(|| Failure::tool(workload, format!("printed '{output}'")))?;
    Ok(used_ns as f64 / 1e3 / jobs)
}
