//! An in-process sampling CPU profiler that needs no perf, privileges or frame pointers.
//!
//! A timer on each thread's CPU clock sends that thread a signal. The handler only copies the
//! registers and the top of the stack ([`sampler`]). The thread that requested the profile unwinds
//! the copies with the binary's unwind tables ([`images`]). A wrong table therefore loses one
//! sample, whereas unwinding in the handler could crash or deadlock the node.
//!
//! Kernel frames are omitted, and their time is attributed to the system call. Inlined functions
//! are omitted too, because their names would use tens of megabytes of `maxmemory`.

mod images;
mod machine;
mod sampler;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::time::{Duration, Instant};

use images::Images;
use sampler::Sampler;
pub use sampler::Thread;

const COLLECT_EVERY: Duration = Duration::from_millis(10);
/// The maximum number of distinct stacks in a CPU profile. Samples with further stacks are
/// attributed to their thread only.
const STACKS_MAX: usize = 10_000;

/// Takes a CPU profile of the named `threads`, blocking for `duration`. Returns folded stacks:
/// lines of the form `name;caller;callee samples`.
///
/// Fails if another profile is in progress or a required system call is forbidden.
pub fn take(threads: &[(String, Thread)], duration: Duration) -> io::Result<Vec<String>> {
    let mut images = Images::of_process()?;
    let sampler = Sampler::start(threads.iter().map(|(_, thread)| *thread))?;
    let mut stacks: HashMap<(usize, Vec<u64>), u64> = HashMap::new();
    let end = Instant::now() + duration;
    while Instant::now() < end {
        std::thread::sleep(COLLECT_EVERY);
        sampler.collect(|sample, stack| {
            let mut key = (sample.thread, images.unwind(sample.registers, stack));
            if stacks.len() >= STACKS_MAX && !stacks.contains_key(&key) {
                key.1.clear();
            }
            *stacks.entry(key).or_default() += sample.periods;
        });
    }
    drop(sampler);
    let mut names = HashMap::new();
    let mut folded = BTreeMap::<String, u64>::new();
    for ((thread, functions), samples) in stacks {
        let Some(mut line) = threads.get(thread).map(|(name, _)| name.clone()) else { continue };
        for function in functions.into_iter().rev() {
            line.extend([";", names.entry(function).or_insert_with(|| images.name_of(function))]);
        }
        *folded.entry(line).or_default() += samples;
        // Yield, because a worker may be waiting for this CPU.
        std::thread::yield_now();
    }
    Ok(folded.into_iter().map(|(line, samples)| format!("{line} {samples}\n")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[inline(never)]
    fn outer_work(is_done: &dyn Fn() -> bool) {
        while !is_done() {
            inner_work();
        }
    }

    /// A workload for the profiler's test: spends CPU time in this function, in libc and in the
    /// vDSO.
    #[inline(never)]
    fn inner_work() {
        for _ in 0..10_000 {
            std::hint::black_box((Instant::now(), vec![1u8; 100]));
        }
    }

    #[test]
    fn samples_have_their_callers_and_one_profile_is_taken_at_a_time() {
        let threads = [("worker".to_owned(), Thread::current())];
        let other = Sampler::start(std::iter::empty()).unwrap();
        assert_eq!(take(&threads, Duration::ZERO).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        drop(other);

        let taking = std::thread::spawn(move || take(&threads, Duration::from_secs(1)));
        outer_work(&|| taking.is_finished());
        let lines = taking.join().unwrap().unwrap();
        let samples_with = |part: &str| -> u64 {
            let lines = lines.iter().filter(|line| line.contains(part));
            lines.map(|line| line.trim().rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
        };
        let whole = samples_with("::outer_work;ringfort_profile::tests::inner_work");
        assert!(whole * 10 > samples_with("worker") * 8, "{lines:?}");
    }
}
