//! CPU affinity: finds the usable CPUs and starts one pinned worker thread on each.
//!
//! The caller decides what the workers run.

use std::io;
use std::thread::JoinHandle;

use rustix::process::getpid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Returns the CPUs that this thread may run on, in ascending order.
pub fn allowed_cpus() -> io::Result<Vec<usize>> {
    let set = sched_getaffinity(None)?;
    Ok((0..CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect())
}

/// The join handles of running worker threads.
pub struct Workers<T> {
    threads: Vec<JoinHandle<T>>,
}

impl<T> Workers<T> {
    /// Waits for all workers to exit, and returns their results in worker order. A worker that
    /// panicked gives `None`.
    pub fn join(self) -> Vec<Option<T>> {
        self.threads.into_iter().map(|thread| thread.join().ok()).collect()
    }
}

/// Runs each of `starts` on its own thread, named `name`, a dash and its index. Worker `n` is
/// pinned to `cpus[n]`, if that exists.
///
/// Fails if a thread cannot be created.
pub fn spawn_workers<S, T>(name: &str, cpus: &[usize], starts: Vec<S>) -> io::Result<Workers<T>>
where
    S: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    let mut threads = Vec::with_capacity(starts.len());
    for (worker, start) in starts.into_iter().enumerate() {
        let cpu = cpus.get(worker).copied();
        let thread = std::thread::Builder::new().name(format!("{name}-{worker}"));
        let thread = thread.spawn(move || {
            if let Some(cpu) = cpu {
                pin(cpu);
            }
            start()
        });
        threads.push(thread?);
    }
    Ok(Workers { threads })
}

/// Pins this thread to one CPU. If that fails (the CPU may have just become unavailable), the
/// thread stays unpinned.
fn pin(cpu: usize) {
    let mut set = CpuSet::new();
    set.set(cpu);
    let _ = sched_setaffinity(None, &set);
}

/// Gives this thread the CPU affinity of the main thread, which is never pinned. A new thread
/// inherits its creator's affinity, and would otherwise compete with a worker while other CPUs are
/// idle.
pub(crate) fn unpin() {
    // On failure, the thread keeps its current affinity.
    let _ = sched_getaffinity(Some(getpid())).and_then(|set| sched_setaffinity(None, &set));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_are_pinned_and_return_results() {
        let cpus = allowed_cpus().unwrap();
        let starts: Vec<_> =
            (0..cpus.len()).map(|worker| move || (worker, allowed_cpus().unwrap())).collect();
        let workers = spawn_workers("test", &cpus, starts).unwrap();
        for (worker, result) in workers.join().into_iter().enumerate() {
            assert_eq!(result, Some((worker, vec![cpus[worker]])));
        }
    }

    #[test]
    fn workers_without_a_cpu_are_unpinned() {
        let cpus = allowed_cpus().unwrap();
        let starts = vec![|| allowed_cpus().unwrap(); 2];
        for result in spawn_workers("test", &[], starts).unwrap().join() {
            assert_eq!(result.as_ref(), Some(&cpus));
        }
    }
}
