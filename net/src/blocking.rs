//! Runs blocking work (resolving a name, connecting, syncing a file) on a separate thread, and lets
//! a worker await the result.
//!
//! Each job gets its own thread, because jobs are rare and a pool could fill up with blocked ones.
//! Jobs that must not fail for lack of threads use a [`BackgroundThread`] that is started in
//! advance.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::mpsc;
use std::task::{Context, Poll, ready};
use std::thread::Thread;

use futures_channel::oneshot;

use crate::cpu;
use crate::park::Waker;

/// The future result of a blocking job. Dropping it discards the result but does not cancel the
/// job.
///
/// Polling or taking the result panics if the job panicked. Polling also panics if the result was
/// already taken.
pub struct Pending<R> {
    /// `None` once the result has been taken.
    result: Option<oneshot::Receiver<R>>,
}

const PANICKED: &str = "the blocking work panicked";

/// Runs `work` on a new thread called `name`. The system shows 15 bytes of the name, and a NUL byte
/// in it panics. On completion, wakes the task that awaits the result, and also the worker that
/// owns `waker`, which may poll instead.
///
/// Fails if the thread cannot be created.
pub fn run<R: Send + 'static>(
    waker: &Waker,
    name: &str,
    work: impl FnOnce() -> R + Send + 'static,
) -> io::Result<Pending<R>> {
    let (pending, work) = awaited(waker, work);
    #[cfg(feature = "simulation")]
    if crate::simulation::now_us().is_some() {
        crate::simulation::run_job(Box::new(work));
        return Ok(pending);
    }
    spawn(name, work)?;
    Ok(pending)
}

/// Runs `work` on a detached thread called `name`, which is not pinned to a CPU. Limits on the
/// name, and errors, are as for [`run`].
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<Thread> {
    spawn_boxed(name, Box::new(work))
}

/// Not generic, because the standard library generates much code for each type of closure.
fn spawn_boxed(name: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<Thread> {
    let work = || {
        cpu::unpin();
        work();
    };
    std::thread::Builder::new()
        .name(name.to_owned())
        .spawn(work)
        .map(|handle| handle.thread().clone())
}

/// A background thread, started in advance, that runs jobs in order. It exits after its last handle
/// is dropped.
#[derive(Clone)]
pub struct BackgroundThread(mpsc::Sender<Box<dyn FnOnce() + Send>>);

impl BackgroundThread {
    /// Starts a thread called `name` that runs queued jobs in order. Limits on the name, and
    /// errors, are as for [`run`].
    pub fn start(name: &str) -> io::Result<BackgroundThread> {
        let (worker, work) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
        #[cfg(feature = "simulation")]
        if crate::simulation::now_us().is_some() {
            return Ok(BackgroundThread(worker));
        }
        let work = move || work.into_iter().for_each(|work| work());
        spawn(name, work)?;
        Ok(BackgroundThread(worker))
    }

    /// Queues `work` behind earlier jobs on this background thread, and returns its future result,
    /// as [`run`] does. After one job panics, all later ones are reported as panicked too.
    pub fn run<R: Send + 'static>(
        &self,
        waker: &Waker,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Pending<R> {
        let (pending, work) = awaited(waker, work);
        // If the thread has died, the job is dropped, which is reported as a panic.
        self.post(work);
        pending
    }

    /// Queues `work` without waiting for its result.
    pub fn post(&self, work: impl FnOnce() + Send + 'static) {
        #[cfg(feature = "simulation")]
        if crate::simulation::now_us().is_some() {
            return crate::simulation::run_job(Box::new(work));
        }
        let _ = self.0.send(Box::new(work));
    }
}

/// Returns the future result of `work`, and a closure that runs `work` and delivers the result.
fn awaited<R: Send + 'static>(
    waker: &Waker,
    work: impl FnOnce() -> R + Send + 'static,
) -> (Pending<R>, impl FnOnce() + Send + 'static) {
    let (sender, receiver) = oneshot::channel();
    let completion = Completion { sender, _worker: WakeOnDrop(waker.clone()) };
    (Pending { result: Some(receiver) }, move || completion.finish(work()))
}

/// Delivers a background job's result. Dropping it unused reports a panic. Either way the worker is
/// woken only afterwards, because fields are dropped in order.
struct Completion<R> {
    sender: oneshot::Sender<R>,
    _worker: WakeOnDrop,
}

impl<R> Completion<R> {
    fn finish(self, result: R) {
        let _ = self.sender.send(result);
    }
}

struct WakeOnDrop(Waker);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake();
    }
}

impl<R> Pending<R> {
    /// Returns the result, or `None` if the job is still running or the result was already taken.
    pub fn try_take(&mut self) -> Option<R> {
        let result = self.result.as_mut()?.try_recv().expect(PANICKED)?;
        self.result = None;
        Some(result)
    }
}

impl<R> Future for Pending<R> {
    type Output = R;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<R> {
        let receiver = self.result.as_mut().expect("polled after the result was taken");
        let result = ready!(Pin::new(receiver).poll(context)).expect(PANICKED);
        self.result = None;
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn result_wakes_the_awaiting_task() {
        struct Unpark(std::thread::Thread);
        impl std::task::Wake for Unpark {
            fn wake(self: Arc<Self>) {
                self.0.unpark();
            }
        }
        let (go, gate) = channel::<()>();
        let name = || std::thread::current().name().map(str::to_owned);
        let mut pending = run(&Waker::new().unwrap(), "blocked", move || {
            gate.recv().unwrap();
            name()
        })
        .unwrap();
        assert!(pending.try_take().is_none());
        let waker = Arc::new(Unpark(std::thread::current())).into();
        let mut context = Context::from_waker(&waker);
        assert!(Pin::new(&mut pending).poll(&mut context).is_pending());
        go.send(()).unwrap();
        let result = loop {
            std::thread::park();
            if let Poll::Ready(result) = Pin::new(&mut pending).poll(&mut context) {
                break result;
            }
        };
        assert_eq!(result.as_deref(), Some("blocked"));
    }

    #[test]
    fn result_wakes_the_worker_and_is_taken_once() {
        let waker = Waker::new().unwrap();
        let drivers = crate::Drivers::select(crate::Backend::Auto, 1).unwrap();
        let mut sockets = crate::Sockets::open(&drivers, Default::default()).unwrap();
        sockets.set_waker(&waker).unwrap();
        let mut pending = run(&waker, "blocked", || 7).unwrap();
        let mut taken = None;
        while taken.is_none() {
            sockets
                .wait(u64::MAX, || {
                    taken = pending.try_take();
                    taken.is_some()
                })
                .unwrap();
            taken = taken.or_else(|| pending.try_take());
        }
        assert_eq!(taken, Some(7));
        assert_eq!(pending.try_take(), None);
    }

    #[test]
    fn background_thread_runs_jobs_in_order() {
        let waker = Waker::new().unwrap();
        let worker = BackgroundThread::start("works").unwrap();
        let (done, order) = channel();
        let mut start = |number: u32| {
            let done = done.clone();
            worker.run(&waker, move || done.send(number).unwrap())
        };
        let [_, _, mut last] = [0, 1, 2].map(&mut start);
        assert_eq!(order.iter().take(3).collect::<Vec<_>>(), [0, 1, 2]);
        while last.try_take().is_none() {
            std::thread::yield_now();
        }
    }

    #[test]
    fn panic_in_job_propagates_to_the_waiter() {
        let waker = Waker::new().unwrap();
        let mut pending =
            run(&waker, "panics", || -> u32 { panic!("intentional test panic") }).unwrap();
        let taken = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            loop {
                if let Some(result) = pending.try_take() {
                    return result;
                }
                std::thread::yield_now();
            }
        }));
        assert!(taken.is_err());
    }

    /// Regression: blocking work may run on any CPU. It must not inherit the CPU affinity of the
    /// worker that started it.
    #[test]
    fn job_does_not_inherit_the_workers_cpu_affinity() {
        let cpus = cpu::allowed_cpus().unwrap();
        let worker = || {
            let waker = Waker::new().unwrap();
            let (told, heard) = channel();
            let tell = told.clone();
            let _pending = run(&waker, "blocked", move || tell.send(cpu::allowed_cpus().unwrap()));
            let background = BackgroundThread::start("works").unwrap();
            let _pending = background.run(&waker, move || told.send(cpu::allowed_cpus().unwrap()));
            heard.iter().take(2).collect::<Vec<_>>()
        };
        let workers = cpu::spawn_workers("pinned", &cpus[..1], vec![worker]).unwrap();
        assert_eq!(workers.join(), [Some(vec![cpus.clone(); 2])]);
    }
}
