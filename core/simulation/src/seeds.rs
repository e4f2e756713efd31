//! Selects seeds and reports failures. `SEED=n` traces one seed, and `SEEDS=n` runs the first `n`.

use std::fmt::Debug;
use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Calls `run` with each seed and whether to trace it, then panics with the seeds that failed.
/// `SEEDS` uses all CPUs. Without either variable, the first `usual` seeds run on one thread.
pub fn run_seeds(usual: u64, run: impl Fn(u64, bool) + Sync) {
    let cpus = env_number("SEEDS").and(std::thread::available_parallelism().ok());
    run_seeds_on(cpus.map_or(1, NonZero::get), usual, &run);
}

pub fn run_seeds_on(threads: usize, usual: u64, run: &(dyn Fn(u64, bool) + Sync)) {
    if let Some(seed) = env_number("SEED") {
        return run(seed, true);
    }
    let (count, next) = (env_number("SEEDS").unwrap_or(usual), AtomicU64::new(0));
    let work = || -> Vec<u64> {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Relaxed));
        let failed = seeds.take_while(|it| *it < count).filter(|it| panics(|| run(*it, false)));
        failed.inspect(|seed| eprintln!("seed {seed} fails")).collect()
    };
    let failed: Vec<u64> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("panics are caught")).collect()
    });
    assert!(failed.is_empty(), "seeds {failed:?} of {count} fail; rerun with SEED=… for a trace");
}

/// Asserts that the injected `bug` fails one of the first `count` seeds, regardless of `SEEDS`.
pub fn check_found<B: Copy + Debug>(count: u64, bug: B, run: fn(u64, Option<B>, bool)) {
    match (0..count).find(|seed| panics(|| run(*seed, Some(bug), false))) {
        Some(seed) => println!("seed {seed} finds {bug:?}"),
        None => panic!("no seed finds {bug:?}"),
    }
}

/// Defines a test for each injected bug, which calls [`check_found`] with it.
#[macro_export]
macro_rules! test_bugs {
    ($count:expr, $run:expr, $($test:ident: $bug:expr,)+) => {$(
        #[test]
        fn $test() {
            $crate::check_found($count, $bug, $run);
        }
    )+};
}

pub fn panics(run: impl FnOnce()) -> bool {
    catch_unwind(AssertUnwindSafe(run)).is_err()
}

/// An empty variable counts as unset, because the Makefile passes its own even if they are empty.
pub fn env_number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable}={text} is not a number")))
}

#[test]
fn failed_seeds_and_undetected_bugs_fail_the_test() {
    assert!(panics(|| run_seeds(3, |seed, _| panic!("seed {seed}"))));
    assert!(panics(|| check_found(3, "a bug", |_, _, _| {})));
}
