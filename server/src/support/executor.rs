//! The executor of one worker's async tasks, which its event loop polls.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::stream::{FuturesUnordered, Stream};

pub type Task = Pin<Box<dyn Future<Output = ()>>>;

/// The running async tasks of one worker, which its event loop polls.
pub struct Tasks {
    running: FuturesUnordered<Task>,
    waker: Waker,
    woken: Arc<LoopWaker>,
}

/// The waker of a worker's async tasks. It sets a flag and wakes the event loop, which polls them.
struct LoopWaker {
    worker: ringfort_net::Waker,
    /// A task was woken since the last poll. The worker's own waker does nothing while it is awake,
    /// so this flag keeps it from sleeping.
    woken: AtomicBool,
}

impl Wake for LoopWaker {
    fn wake(self: Arc<Self>) {
        self.woken.store(true, Release);
        self.worker.wake();
    }
}

impl Tasks {
    pub fn new(waker: ringfort_net::Waker) -> Self {
        let woken = Arc::new(LoopWaker { worker: waker, woken: AtomicBool::new(false) });
        Tasks { running: FuturesUnordered::new(), waker: Arc::clone(&woken).into(), woken }
    }

    /// Returns whether a task has been woken since the last poll.
    #[inline]
    pub fn are_woken(&self) -> bool {
        !self.is_empty() && self.woken.woken.load(Acquire)
    }

    pub fn push(&mut self, task: Task) {
        self.running.push(task);
    }

    /// Polls a new task without polling the others, and keeps it unless it has finished.
    pub fn start(&mut self, mut task: Task) {
        if task.as_mut().poll(&mut Context::from_waker(&self.waker)).is_pending() {
            self.push(task);
        }
    }

    /// Polls the woken tasks. Returns whether any task finished.
    pub fn poll(&mut self) -> bool {
        let mut ended = false;
        self.woken.woken.store(false, Relaxed);
        let mut context = Context::from_waker(&self.waker);
        while let Poll::Ready(Some(())) = Pin::new(&mut self.running).poll_next(&mut context) {
            ended = true;
        }
        ended
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }
}

/// Yields to the event loop for one iteration.
pub async fn next_iteration() {
    futures_lite::future::yield_now().await;
}
