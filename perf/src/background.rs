//! Background threads that run during a measurement.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use crate::error::Failure;

/// A thread that runs until its stop flag is set. Dropping the handle stops and joins the thread.
pub struct BackgroundTask<T> {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<T, Failure>>>,
}

impl<T: Send + 'static> BackgroundTask<T> {
    pub fn start(
        work: impl FnOnce(&AtomicBool) -> Result<T, Failure> + Send + 'static,
    ) -> BackgroundTask<T> {
        let stop = Arc::new(AtomicBool::new(false));
        let thread = {
            let stop = Arc::clone(&stop);
            thread::spawn(move || work(&stop))
        };
        BackgroundTask { stop, thread: Some(thread) }
    }

    pub fn finish(mut self) -> Result<T, Failure> {
        self.stop.store(true, Ordering::Relaxed);
        let thread = self.thread.take().map(JoinHandle::join);
        match thread {
            Some(Ok(result)) => result,
            _ => Err(Failure::Setup("a background thread panicked".to_owned())),
        }
    }
}

impl<T> Drop for BackgroundTask<T> {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finish_stops_the_task_and_returns_its_result() {
        let task = BackgroundTask::start(|stop| {
            while !stop.load(Ordering::Relaxed) {
                thread::yield_now();
            }
            Ok(7)
        });
        assert_eq!(task.finish().unwrap(), 7);
    }
}
