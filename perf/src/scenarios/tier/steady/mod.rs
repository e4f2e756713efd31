//! The tier's four goals under sustained load: a full cache's disk reads and disk writes, a slot
//! migration under writes, and a hot key's latency beside cold reads.
//!
//! Each is measured with both I/O backends, because they read the disk in different ways and the
//! Helm chart's pods get epoll.

mod cache;
mod device;
mod hot_key;
mod ideal_lru;
mod migration;
mod nodes;
mod traffic;

use std::time::Duration;

use self::nodes::WORKERS;
use crate::compare::{Round, Setup};
use crate::error::Failure;

/// The names for `--only`: the whole steady state, and each of its measurements.
pub const ALL_PART: &str = "steady-state";
pub const CACHE_PART: &str = "steady-cache";
pub const MIGRATION_PART: &str = "steady-migration";
pub const HOT_KEY_PART: &str = "steady-hot-key";

/// The default of `--steady-seconds`, for a full run and for a `--quick` run.
const SECONDS: u64 = 75;
const QUICK_SECONDS: u64 = 45;

#[derive(clap::Args)]
pub struct SteadyState {
    /// Duration of the full cache's paced traffic, of which the first third is a warm-up
    /// [default: 75, or 45 with --quick].
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(3..=86_400))]
    steady_seconds: Option<u64>,
}

impl SteadyState {
    pub fn method(&self, setup: &Setup) -> String {
        format!(
            "In the steady state, each node has {WORKERS} workers, which share both CPUs with the \
             load, and no cgroup.\n\n- {}\n- {}\n- {}\n- {}",
            cache::traffic_method(self.duration(setup)),
            cache::FIGURES_METHOD,
            migration::method(),
            hot_key::method(),
        )
    }

    pub fn run_round(&self, setup: &Setup, round: &mut Round) -> Result<(), Failure> {
        // The cache's figures are counts, which a noisy machine hardly changes. One long run gets
        // closer to the steady state than several short ones.
        if includes(setup, CACHE_PART) && round.index == 0 {
            cache::run(setup, round, self.duration(setup));
        }
        if includes(setup, MIGRATION_PART) {
            migration::run(setup, round);
        }
        if includes(setup, HOT_KEY_PART) {
            hot_key::run(setup, round)?;
        }
        Ok(())
    }

    fn duration(&self, setup: &Setup) -> Duration {
        let default = setup.pick(SECONDS, QUICK_SECONDS);
        Duration::from_secs(self.steady_seconds.unwrap_or(default))
    }
}

/// Whether `--only` selects any measurement of the steady state.
pub fn is_selected(setup: &Setup) -> bool {
    [CACHE_PART, MIGRATION_PART, HOT_KEY_PART].iter().any(|part| includes(setup, part))
}

fn includes(setup: &Setup, part: &str) -> bool {
    setup.includes(ALL_PART) || setup.includes(part)
}
