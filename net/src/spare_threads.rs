//! Threads that wait briefly for more work before they end.
//!
//! Starting a thread and faulting in its stack and heap takes as long as a short job. There is no
//! limit on their number, because a job may block for long.

use std::collections::VecDeque;
use std::io;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::blocking;

/// Work that comes less often than this spends little of its time on new threads.
const IDLE_TIME_MAX: Duration = Duration::from_millis(50);

type Work = Box<dyn FnOnce() + Send>;

/// The threads of one name.
pub struct SpareThreads {
    name: &'static str,
    state: Mutex<State>,
    work_queued: Condvar,
}

struct State {
    /// It is never less than the length of the queue.
    idle_threads: usize,
    queue: VecDeque<Work>,
}

impl SpareThreads {
    /// Starts no thread yet. The limits on `name` are as for [`blocking::run`].
    pub const fn new(name: &'static str) -> SpareThreads {
        let state = State { idle_threads: 0, queue: VecDeque::new() };
        SpareThreads { name, state: Mutex::new(state), work_queued: Condvar::new() }
    }

    /// Runs `work` on an idle thread, or else on a new one. Fails if that cannot be created.
    pub fn run(&'static self, work: Work) -> io::Result<()> {
        let mut state = self.state();
        if state.idle_threads > state.queue.len() {
            state.queue.push_back(work);
            drop(state);
            self.work_queued.notify_one();
            return Ok(());
        }
        drop(state);
        let serve = move || {
            work();
            while let Some(work) = self.wait_for_work() {
                work();
            }
        };
        blocking::spawn(self.name, serve).map(drop)
    }

    fn wait_for_work(&self) -> Option<Work> {
        let mut state = self.state();
        state.idle_threads += 1;
        let is_empty = |state: &mut State| state.queue.is_empty();
        let waited = self.work_queued.wait_timeout_while(state, IDLE_TIME_MAX, is_empty);
        let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.idle_threads -= 1;
        state.queue.pop_front()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Poisoning is harmless: no work runs under this mutex.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::{Arc, Barrier, mpsc};

    use super::*;

    #[test]
    fn work_never_waits_for_other_work() {
        const JOBS: usize = 8;
        static THREADS: SpareThreads = SpareThreads::new("test");
        for _ in 0..20 {
            let all_running = Arc::new(Barrier::new(JOBS + 1));
            for _ in 0..JOBS {
                let all_running = Arc::clone(&all_running);
                THREADS.run(Box::new(move || _ = all_running.wait())).unwrap();
            }
            all_running.wait();
        }
    }

    #[test]
    fn a_thread_is_used_again() {
        static THREADS: SpareThreads = SpareThreads::new("test");
        let mut seen = HashSet::new();
        let has_repeated = (0..10_000).any(|_| {
            let (sender, receiver) = mpsc::channel();
            THREADS
                .run(Box::new(move || sender.send(std::thread::current().id()).unwrap()))
                .unwrap();
            !seen.insert(receiver.recv().unwrap())
        });
        assert!(has_repeated);
    }
}
