//! Work that blocks (resolving a name, connecting, syncing a file), done by a thread of its own and awaited on a core.
//!
//! One thread per piece of work: it is rare, and a pool could be full of work that waits. Work that must not fail because
//! the system has no thread left gets a [`Worker`] beforehand. The result is handed over under a lock that is held for a
//! move.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::task::{Context, Poll};
use std::thread::Thread;

use crate::cpu;
use crate::park::Waker;

/// The result to come. Dropping it lets the work go on, for nothing.
///
/// Polling or taking panics if the work panicked, and polling also if the result was taken.
pub struct Pending<R> {
    slot: Arc<Slot<R>>,
}

struct Slot<R> {
    state: Mutex<State<R>>,
}

enum State<R> {
    /// With who awaits it.
    Running(Option<std::task::Waker>),
    Done(R),
    Panicked,
    Taken,
}

/// Runs `work` on a new thread called `name` (of which the system shows 15 bytes; panics on a zero byte). When it is
/// done, who awaits the result is woken, and so is the core of `waker`, which may poll instead.
///
/// Errors: no thread can be made.
pub fn run<R: Send + 'static>(
    waker: &Waker,
    name: &str,
    work: impl FnOnce() -> R + Send + 'static,
) -> io::Result<Pending<R>> {
    let (pending, work) = awaited(waker, work);
    spawn(name, work)?;
    Ok(pending)
}

/// A thread beside the cores, for which nobody waits. `name` and errors as for [`run`].
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<Thread> {
    let work = || {
        cpu::unpin();
        work();
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(work).map(|it| it.thread().clone())
}

/// A thread that is there already. It does one piece of work after the other, and ends when this goes.
pub struct Worker(mpsc::Sender<Box<dyn FnOnce() + Send>>);

impl Worker {
    /// `name` and errors as for [`run`].
    pub fn start(name: &str) -> io::Result<Worker> {
        let (worker, work) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
        let work = move || work.into_iter().for_each(|work| work());
        spawn(name, work)?;
        Ok(Worker(worker))
    }

    /// As [`run`], behind the work that was given before. Once some has panicked, all that follows has too.
    pub fn run<R: Send + 'static>(
        &self,
        waker: &Waker,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Pending<R> {
        let (pending, work) = awaited(waker, work);
        // Without a receiver it is dropped, which is told like a panic.
        let _ = self.0.send(Box::new(work));
        pending
    }
}

/// The result to come, and what brings it.
fn awaited<R: Send + 'static>(
    waker: &Waker,
    work: impl FnOnce() -> R + Send + 'static,
) -> (Pending<R>, impl FnOnce() + Send + 'static) {
    let slot = Arc::new(Slot { state: Mutex::new(State::Running(None)) });
    let finish = Finish { slot: slot.clone(), core: waker.clone(), outcome: State::Panicked };
    (Pending { slot }, move || finish.with(work()))
}

impl<R> Slot<R> {
    fn state(&self) -> MutexGuard<'_, State<R>> {
        // Nothing is left half done under the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Hands the outcome over when dropped, so that a panic is an outcome too.
struct Finish<R> {
    slot: Arc<Slot<R>>,
    core: Waker,
    outcome: State<R>,
}

impl<R> Finish<R> {
    fn with(mut self, result: R) {
        self.outcome = State::Done(result);
    }
}

impl<R> Drop for Finish<R> {
    fn drop(&mut self) {
        let outcome = std::mem::replace(&mut self.outcome, State::Taken);
        let before = std::mem::replace(&mut *self.slot.state(), outcome);
        if let State::Running(Some(waiting)) = before {
            waiting.wake();
        }
        self.core.wake();
    }
}

impl<R> Pending<R> {
    /// The result if it is there and was not taken before.
    pub fn try_take(&mut self) -> Option<R> {
        let mut state = self.slot.state();
        match &*state {
            State::Running(_) | State::Taken => None,
            State::Panicked => panic!("the blocking work panicked"),
            State::Done(_) => match std::mem::replace(&mut *state, State::Taken) {
                State::Done(result) => Some(result),
                _ => unreachable!("matched above"),
            },
        }
    }
}

impl<R> Future for Pending<R> {
    type Output = R;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<R> {
        match &mut *self.slot.state() {
            State::Running(waiting) => {
                *waiting = Some(context.waker().clone());
                return Poll::Pending;
            }
            State::Taken => panic!("polled after the result was taken"),
            State::Done(_) | State::Panicked => {}
        }
        // Nobody else takes it: `self` is the only one.
        Poll::Ready(self.try_take().expect("done"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn result_wakes_who_awaits_it() {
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
    fn result_is_taken_once_by_a_core_that_was_woken_for_it() {
        let waker = Waker::new().unwrap();
        let mut ring = crate::Ring::new(crate::RingOptions::default()).unwrap();
        ring.set_waker(&waker);
        let mut pending = run(&waker, "blocked", || 7).unwrap();
        let mut taken = None;
        while taken.is_none() {
            ring.wait(u64::MAX, || {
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
    fn a_worker_does_what_it_is_given_in_that_order() {
        let waker = Waker::new().unwrap();
        let worker = Worker::start("works").unwrap();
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
    fn panic_does_not_leave_the_core_waiting() {
        let waker = Waker::new().unwrap();
        let mut pending = run(&waker, "panics", || -> u32 { panic!("as the test wants") }).unwrap();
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

    /// It was done on the CPU of the core that gave it, however many idled: threads are pinned like those that make them.
    #[test]
    fn work_runs_beside_the_core_that_gives_it() {
        let cpus = cpu::allowed_cpus().unwrap();
        let core = || {
            let waker = Waker::new().unwrap();
            let (told, heard) = channel();
            let tell = told.clone();
            let _pending = run(&waker, "blocked", move || tell.send(cpu::allowed_cpus().unwrap()));
            let worker = Worker::start("works").unwrap();
            let _pending = worker.run(&waker, move || told.send(cpu::allowed_cpus().unwrap()));
            heard.iter().take(2).collect::<Vec<_>>()
        };
        let cores = cpu::spawn_cores("pinned", &cpus[..1], vec![core]).unwrap();
        assert_eq!(cores.join(), [Some(vec![cpus.clone(); 2])]);
    }
}
