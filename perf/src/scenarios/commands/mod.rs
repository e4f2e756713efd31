//! The whole command set: server CPU per request for the workloads of
//! [`group::GROUPS`], relative to the better peer.

mod applications;
mod deployment;
mod document;
mod group;
pub mod json;
mod libraries;
mod load;
mod scripts;
mod table;
mod template;
mod units;
mod workload;

use self::deployment::DeployedServer;
use self::group::{group_of, select};
use self::load::PreparedWorkload;
use self::workload::{CONNECTIONS, PIPELINE};
use super::ranked::{SECTION, Variants};
use crate::client;
use crate::compare::{Figure, Report, Round, Scenario, Setup};
use crate::error::Failure;
use crate::machine;
use crate::server::Server;

/// Enough for the largest pub/sub fan-out.
const OPEN_FILES: u64 = 4096;

/// The whole command set: CPU per request of over a hundred workloads.
///
/// --only selects the workloads whose name contains one of its parts, such as ZADD or "1 MB".
/// "=NAME" selects one workload by its whole name. The parts command-set, applications,
/// libraries, scripts, units and every-command select a group. The last runs only if selected.
#[derive(clap::Args)]
pub struct Commands {
    /// Multiply the sizes of the collections and values.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=100))]
    scale: u64,
    #[command(flatten)]
    variants: Variants,
}

impl Scenario for Commands {
    const NAME: &str = "commands";
    const TITLE: &str = "The command set";
    const ROUNDS: (usize, usize) = (3, 1);
    const SECONDS: (f64, f64) = (0.25, 0.1);
    const PARTS: &[&str] = &[];

    fn method(&self, setup: &Setup) -> String {
        format!(
            "Each server starts once per round on CPU {}, and is flushed between workloads. The load \
             runs on CPU {}, which Ringfort on two workers also uses, for {} s after a warm-up. \
             It has {CONNECTIONS} connections at pipeline {PIPELINE}, or pipeline 1 for large values \
             and slow commands; the files in \
             `perf/src/scenarios/commands` define each workload. The group *applications* has \
             production settings, cooperating clients and values of medium size. The group \
             *libraries* imitates job queues, rate limiters and other libraries at pipeline 1, and \
             a job counts as one request. The group *scripts* uses cjson, cmsgpack, struct and large \
             values. In the groups *units* and *every-command*, 64 connections run scripts and \
             transactions on one key. Cluster mode, a full cache, an append-only file \
             (AOF) and a replica each get new servers. The replica shares the load's CPU, and its \
             CPU time is not counted. \
             Commands joined by + count as one request. The sizes in the names are multiplied by \
             {}. The better peer is the one with the lower median for the workload. CPU times are \
             medians.",
            setup.server_cpu, setup.load_cpu, setup.seconds, self.scale,
        )
    }

    fn prepare(&self, setup: &Setup) -> Result<Vec<String>, Failure> {
        select(&setup.only)?;
        machine::raise_open_files(OPEN_FILES);
        self.variants.labels(setup)
    }

    fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        let contenders = self.variants.contenders(setup);
        let mut servers: Vec<Option<DeployedServer>> = contenders.iter().map(|_| None).collect();
        for workload in select(&setup.only)? {
            let mut prepared = PreparedWorkload::new(workload, self.scale)?;
            round.interleave_columns(SECTION, contenders.len(), |column| {
                // A server is not reused after a failure, because it may be busy or have exited.
                let running = servers[column].take();
                let deployed = match running {
                    Some(deployed) if deployed.deployment() == workload.deployment => deployed,
                    _ => workload.deployment.start(setup, &contenders[column])?,
                };
                let cpu_us = prepared
                    .measure(&deployed, setup.window())
                    .and_then(|cpu_us| flush(deployed.server()).map(|()| cpu_us))
                    .map_err(|failure| Failure::Setup(format!("{}: {failure}", workload.name)))?;
                servers[column] = Some(deployed);
                Ok(vec![Figure::cost(workload.name, 2, cpu_us)])
            });
        }
        Ok(())
    }

    fn tables(&self, report: &Report) -> Option<String> {
        Some(self.variants.ranking(report, group_of).markdown())
    }

    fn chart(&self, report: &Report) -> Option<String> {
        self.variants.ranking(report, group_of).svg()
    }
}

/// Empties the server synchronously, so that it does not free memory during a later measurement.
fn flush(server: &Server) -> Result<(), Failure> {
    let client = &mut server.client()?;
    client::expect_ok(client, &["FLUSHALL", "SYNC"])?;
    client::expect_ok(client, &["SCRIPT", "FLUSH", "SYNC"])?;
    client::expect_ok(client, &["FUNCTION", "FLUSH", "SYNC"])
}
