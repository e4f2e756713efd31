//! Tasks of a core: commands that need other cores or time, as futures polled by the core's loop.
//!
//! A task reaches its core through a [`Handle`], which it borrows between awaits, never across one. Calls to
//! other cores ([`on_core`], [`on_cores`]) are messages; their futures are ready when the answer came.

use std::any::Any;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::future::{join_all, poll_fn};
use futures_util::stream::{FuturesUnordered, Stream};
use ringfort_net::Ticks;

use crate::connection::Connection;
use crate::message::{CoreId, Message};
use crate::role::Role;

/// The core a task runs on.
pub type Handle<R> = Rc<RefCell<R>>;

pub type Task = Pin<Box<dyn Future<Output = ()>>>;

/// The tasks of one core.
pub struct Tasks {
    running: FuturesUnordered<Task>,
    waker: Waker,
    woken: Arc<LoopWaker>,
}

/// Wakes the core's loop, which polls its tasks every round.
struct LoopWaker {
    core: ringfort_net::Waker,
    /// Since the last poll. The core's waker does nothing for a core that is awake, which must not go to sleep then.
    woken: AtomicBool,
}

impl Wake for LoopWaker {
    fn wake(self: Arc<Self>) {
        self.woken.store(true, Release);
        self.core.wake();
    }
}

impl Tasks {
    pub fn new(waker: ringfort_net::Waker) -> Self {
        let woken = Arc::new(LoopWaker { core: waker, woken: AtomicBool::new(false) });
        Tasks { running: FuturesUnordered::new(), waker: Arc::clone(&woken).into(), woken }
    }

    /// Whether a task was woken that was not polled since.
    #[inline]
    pub fn are_woken(&self) -> bool {
        !self.is_empty() && self.woken.woken.load(Acquire)
    }

    pub fn push(&mut self, task: Task) {
        self.running.push(task);
    }

    /// Polls what can go on; returns whether a task ended.
    pub fn poll(&mut self) -> bool {
        let mut ended = false;
        self.woken.woken.store(false, Relaxed);
        let mut context = Context::from_waker(&self.waker);
        while let Poll::Ready(Some(())) = Pin::new(&mut self.running).poll_next(&mut context) {
            ended = true;
        }
        ended
    }

    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
    }
}

/// Calls to other cores that have not been answered, and other waits for a message or for a time.
#[derive(Default)]
pub struct Calls {
    next: u64,
    waiting: HashMap<u64, Rc<RefCell<Call>>>,
    /// When calls end by themselves, in microseconds of the monotonic clock, and their numbers.
    limits: BTreeSet<(u64, u64)>,
}

#[derive(Default)]
struct Call {
    result: Option<Box<dyn Any + Send>>,
    waker: Option<Waker>,
    limit_us: Option<u64>,
}

/// The answer to a call; see [`on_core`].
pub struct Answer(Rc<RefCell<Call>>);

impl Calls {
    fn start(&mut self) -> (u64, Answer) {
        self.next += 1;
        let call = Rc::<RefCell<Call>>::default();
        self.waiting.insert(self.next, Rc::clone(&call));
        (self.next, Answer(call))
    }

    /// The result of call `number` arrived.
    pub fn finish(&mut self, number: u64, result: Box<dyn Any + Send>) {
        if let Some(call) = self.take(number) {
            let mut call = call.borrow_mut();
            call.result = Some(result);
            if let Some(waker) = call.waker.take() {
                waker.wake();
            }
        }
    }

    /// Nobody waits for call `number` any more.
    pub fn forget(&mut self, number: u64) {
        self.take(number);
    }

    fn take(&mut self, number: u64) -> Option<Rc<RefCell<Call>>> {
        let call = self.waiting.remove(&number)?;
        if let Some(limit_us) = call.borrow().limit_us {
            self.limits.remove(&(limit_us, number));
        }
        Some(call)
    }

    /// Finishes call `number` when `limit_us` of the monotonic clock is reached, if nothing else does before. Once per
    /// call.
    pub fn limit(&mut self, number: u64, limit_us: u64) {
        if let Some(call) = self.waiting.get(&number) {
            call.borrow_mut().limit_us = Some(limit_us);
            self.limits.insert((limit_us, number));
        }
    }

    /// When the next call ends by itself.
    pub fn next_limit_us(&self) -> Option<u64> {
        self.limits.first().map(|(limit_us, _)| *limit_us)
    }

    /// Finishes the calls whose time is up.
    pub fn finish_due(&mut self, now_us: u64) {
        while let Some(&(limit_us, number)) = self.limits.first()
            && limit_us <= now_us
        {
            self.finish(number, Box::new(()));
        }
    }

    /// A number that will be finished by somebody's message, and the future that waits for it.
    pub fn expect(&mut self) -> (u64, Answer) {
        self.start()
    }
}

impl Future for Answer {
    type Output = Box<dyn Any + Send>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut call = self.0.borrow_mut();
        match call.result.take() {
            Some(result) => Poll::Ready(result),
            None => {
                call.waker = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

/// Lets the core's loop have a round.
pub async fn next_round() {
    let mut waited = false;
    poll_fn(|context| {
        if std::mem::replace(&mut waited, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Work of a task in small steps, between which the core serves its clients.
pub struct Steps {
    /// When the core last had a round. `None`: it gets none.
    since: Option<Ticks>,
}

impl Steps {
    /// After so long the core has a round. A command waits for twice that: before it is read, and before its reply leaves.
    const TURN_NS: u64 = 50_000;

    pub fn begin() -> Steps {
        Steps { since: Some(Ticks::now()) }
    }

    /// For the same work where nothing may happen in between.
    pub fn at_once() -> Steps {
        Steps { since: None }
    }

    /// To be awaited between two steps.
    pub async fn next(&mut self) {
        if self.since.is_some_and(|since| Ticks::now().since_ns(since) >= Self::TURN_NS) {
            next_round().await;
            *self = Steps::begin();
        }
    }

    /// Looks at the connections of a core. One that comes or goes meanwhile may be left out.
    pub async fn each_connection<R: Role>(
        &mut self,
        core: &Handle<R>,
        mut look: impl FnMut(&Connection<R>),
    ) {
        const PER_STEP: u32 = 64;
        let places = core.borrow().server().connection_places();
        for index in 0..places {
            if index % PER_STEP == 0 {
                self.next().await;
            }
            if let Some(connection) = core.borrow_mut().server_mut().connection(index) {
                look(connection);
            }
        }
    }
}

/// Waits for some milliseconds.
pub async fn sleep_ms<R: Role>(core: &Handle<R>, ms: u64) {
    let answer = {
        let mut core = core.borrow_mut();
        let calls = &mut core.server_mut().calls;
        let (number, answer) = calls.expect();
        calls.limit(number, ringfort_net::clock::monotonic_us() + ms * 1000);
        answer
    };
    answer.await;
}

/// What one task at a time may have, on whatever core: for what is changed in several steps and must not be changed by two
/// at once.
#[derive(Debug, Default)]
pub struct Turn(AtomicBool);

/// Whoever else waits for the same turn has it when this value goes.
pub struct Alone<S> {
    owner: Arc<S>,
    turn: fn(&S) -> &Turn,
}

/// Waits until nobody else has the turn.
pub async fn alone<R: Role, S>(core: &Handle<R>, owner: Arc<S>, turn: fn(&S) -> &Turn) -> Alone<S> {
    while turn(&owner).0.swap(true, Acquire) {
        sleep_ms(core, 1).await;
    }
    Alone { owner, turn }
}

impl<S> Drop for Alone<S> {
    fn drop(&mut self) {
        (self.turn)(&self.owner).0.store(false, Release);
    }
}

/// Runs what blocks, a call to the file system say, on a thread of its own. Error: no thread can be made.
pub async fn blocking<R: Role, T: Send + 'static>(
    core: &Handle<R>,
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<T> {
    let waker = core.borrow().server().mailbox.waker().clone();
    Ok(ringfort_net::blocking::run(&waker, "ringfort-blocks", work)?.await)
}

/// The same for work that can fail. Error: what the system said, in Redis's words.
pub async fn blocking_io<R: Role, T: Send + 'static>(
    core: &Handle<R>,
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let done = blocking(core, work).await.and_then(|done| done);
    done.map_err(|error| crate::os_error_text(&error))
}

/// Runs `job` on core `to` and returns its result. On this core it runs at once.
pub async fn on_core<R: Role, T: Send + 'static>(
    core: &Handle<R>,
    to: usize,
    job: impl FnOnce(&mut R) -> T + Send + 'static,
) -> T {
    if core.borrow().server().id == to {
        return job(&mut core.borrow_mut());
    }
    at_place(core, CoreId::new(to), job).await
}

/// Runs `job` on another core, whatever its role, and returns its result.
pub async fn at_place<R: Role, P: Role, T: Send + 'static>(
    core: &Handle<R>,
    place: CoreId<P>,
    job: impl FnOnce(&mut P) -> T + Send + 'static,
) -> T {
    let answer = {
        let mut core = core.borrow_mut();
        let (number, answer) = core.server_mut().calls.start();
        core.send(place.core, Message::call(number, job));
        answer
    };
    *answer.await.downcast().expect("a call's result has the type of its job")
}

/// Runs a task on another core, whatever its role, and returns its result.
pub async fn task_at<R: Role, P: Role, T: Send + 'static, F>(
    core: &Handle<R>,
    place: CoreId<P>,
    task: impl FnOnce(Handle<P>) -> F + Send + 'static,
) -> T
where
    F: Future<Output = T> + 'static,
{
    let answer = {
        let mut core = core.borrow_mut();
        let here = core.server().id;
        let (number, answer) = core.server_mut().calls.start();
        let start = move |role: &mut P| {
            let handle = role.server().handle();
            let task = task(Rc::clone(&handle));
            role.server_mut().spawn(async move {
                let result = task.await;
                handle.borrow_mut().send(here, Message::Result(number, Box::new(result)));
            });
        };
        core.send(place.core, Message::post(start));
        answer
    };
    *answer.await.downcast().expect("a call's result has the type of its task")
}

/// Runs `job` on each of `cores` at the same time; the results are in their order.
pub async fn on_cores<R: Role, T: Send + 'static>(
    core: &Handle<R>,
    cores: impl IntoIterator<Item = usize>,
    job: impl Fn(&mut R) -> T + Send + Clone + 'static,
) -> Vec<T> {
    join_all(cores.into_iter().map(|to| on_core(core, to, job.clone()))).await
}

/// [`on_cores`] for every core that serves clients.
pub async fn on_all_cores<R: Role, T: Send + 'static>(
    core: &Handle<R>,
    job: impl Fn(&mut R) -> T + Send + Clone + 'static,
) -> Vec<T> {
    let cores = core.borrow().server().cores;
    on_cores(core, 0..cores, job).await
}

/// The same with a task on each.
pub async fn tasks_on_all_cores<R: Role, T: Send + 'static, F: Future<Output = T> + 'static>(
    core: &Handle<R>,
    task: impl FnOnce(Handle<R>) -> F + Send + Copy + 'static,
) -> Vec<T> {
    let (here, cores) = (core.borrow().server().id, core.borrow().server().cores);
    let run = async |to| match to == here {
        true => task(Rc::clone(core)).await,
        false => task_at(core, CoreId::new(to), task).await,
    };
    join_all((0..cores).map(run)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A task that asked for another round slept until something else woke the core: loading a file on an idle node took
    /// ten times as long as reading it.
    #[test]
    fn a_core_with_a_task_that_asked_for_another_round_does_not_sleep() {
        let mut tasks = Tasks::new(ringfort_net::Waker::new().unwrap());
        assert!(!tasks.are_woken());
        tasks.push(Box::pin(async {
            next_round().await;
            next_round().await;
        }));
        for _ in 0..2 {
            assert!(!tasks.poll());
            assert!(tasks.are_woken());
        }
        assert!(tasks.poll() && tasks.is_empty());
        assert!(!tasks.are_woken(), "there is nothing to poll");
    }

    #[test]
    fn calls_end_by_themselves_in_the_order_of_their_limits() {
        let mut calls = Calls::default();
        let numbers: Vec<u64> = (0..4).map(|_| calls.expect().0).collect();
        for (number, limit_us) in numbers.iter().zip([30, 10, 20, 10]) {
            calls.limit(*number, limit_us);
        }
        // Answered before.
        calls.finish(numbers[1], Box::new(()));
        assert_eq!(calls.next_limit_us(), Some(10));
        calls.finish_due(25);
        assert_eq!(calls.waiting.keys().collect::<Vec<_>>(), [&numbers[0]]);
        assert_eq!(calls.next_limit_us(), Some(30));
        calls.forget(numbers[0]);
        assert_eq!(calls.next_limit_us(), None);
    }
}
