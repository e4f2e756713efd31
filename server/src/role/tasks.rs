//! A worker's tasks: commands that involve other workers or take time, run as futures by the event
//! loop.
//!
//! A task reaches its worker through a [`Handle`], which it borrows between awaits, never across
//! one. Calls to other workers ([`on_worker`], [`on_workers`]) are messages, whose futures complete
//! when the result arrives.
//!
//! There are hundreds of such calls. Their jobs and results are boxed at once, so that the code
//! that sends and joins them is generated per role, not per call.

use std::any::Any;
use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_channel::oneshot;
use futures_util::future::{FutureExt, JoinAll, LocalBoxFuture};
use ringfort_net::os_error::OsError;
use ringfort_net::{Ticks, Waker};

use crate::connection::id::ConnectionId;
use crate::connection::state::Connection;
use crate::role::operations::Role;
use crate::role::scheduler::Scheduler;
use crate::support::compute::Executor;
pub use crate::support::executor::{Tasks, next_iteration};
use crate::support::message::{Message, WorkerId};

/// A handle to the worker that a task runs on.
pub type Handle<R> = Rc<RefCell<R>>;

/// A timer that lets a long task yield to the event loop once its time slice is used up, so that
/// the worker can serve its clients.
pub struct Steps {
    /// When the long task's current time slice began. `None` if it never yields to the event loop.
    since: Option<Ticks>,
}

impl Steps {
    /// A long task yields to the event loop after this many nanoseconds. It can delay a client's
    /// command twice: before it is read, and before its reply is sent.
    const TIME_SLICE_NS: u64 = 50_000;

    pub fn begin() -> Steps {
        Steps { since: Some(Ticks::now()) }
    }

    /// Creates a [`Steps`] that never yields to the event loop, for work that must not be
    /// interleaved with commands.
    pub fn at_once() -> Steps {
        Steps { since: None }
    }

    /// Yields to the event loop if the time slice is used up. Await this between steps.
    pub async fn next(&mut self) {
        if self.since.is_some_and(|since| Ticks::now().since_ns(since) >= Self::TIME_SLICE_NS) {
            next_iteration().await;
            *self = Steps::begin();
        }
    }

    /// Calls `inspect` for each of the worker's connections, yielding periodically. Connections
    /// that open or close meanwhile may be missed, and so may those that move, unless the caller
    /// has [blocked](crate::ServerShared::block_moves) that.
    pub async fn each_connection<R: Role>(
        &mut self,
        worker: &Handle<R>,
        mut inspect: impl FnMut(&Connection<R>),
    ) {
        const PER_STEP: u32 = 64;
        worker.borrow_mut().server_mut().admit_arrivals();
        let capacity = worker.borrow().server().connections().capacity();
        for index in 0..capacity {
            if index % PER_STEP == 0 {
                self.next().await;
            }
            if let Some(connection) =
                worker.borrow_mut().server_mut().connection(ConnectionId(index))
            {
                inspect(connection);
            }
        }
    }
}

/// Suspends the task for `ms` milliseconds.
pub async fn sleep_ms<R: Scheduler>(worker: &Handle<R>, ms: u64) {
    sleep_us(worker, ms * 1000).await;
}

/// Like [`sleep_ms`], in microseconds.
pub async fn sleep_us<R: Scheduler>(worker: &Handle<R>, us: u64) {
    let answer = {
        let mut worker = worker.borrow_mut();
        let calls = worker.calls();
        let (number, answer) = calls.expect();
        calls.limit(number, ringfort_net::clock::monotonic_us() + us);
        answer
    };
    answer.await;
}

/// An async mutex for tasks on any worker. It serializes changes that span several awaits, in the
/// order in which they were requested.
pub type AsyncMutex = tokio::sync::Mutex<()>;
pub type AsyncMutexGuard<'a> = tokio::sync::MutexGuard<'a, ()>;

/// Returns the waker with which other threads wake this worker.
pub fn own_waker(worker: &Handle<impl Scheduler>) -> Waker {
    let worker = worker.borrow();
    worker.waker_of(worker.id()).clone()
}

/// Runs blocking work, such as a file system call, on a separate thread. Fails if no thread can be
/// spawned.
pub async fn blocking<R: Scheduler, T: Send + 'static>(
    worker: &Handle<R>,
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<T> {
    let waker = own_waker(worker);
    Ok(ringfort_net::blocking::run(&waker, "ringfort-blocks", work)?.await)
}

/// Returns the executor, which issues the permits to compute on another thread.
pub fn executor<R: Role>(worker: &Handle<R>) -> Arc<Executor> {
    Arc::clone(&worker.borrow().server().shared().executor)
}

/// Runs blocking I/O on a separate thread.
pub async fn blocking_io<R: Scheduler, T: Send + 'static>(
    worker: &Handle<R>,
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, OsError> {
    Ok(blocking(worker, work).await??)
}

/// The sending end of a reply to a task, which may be on another worker.
pub struct ReplyTo<T> {
    worker: usize,
    sender: oneshot::Sender<T>,
}

/// A future for the value given to [`ReplyTo::send`]. It never completes if that is not called, as
/// happens when the workers stop.
pub struct Reply<T>(oneshot::Receiver<T>);

impl<T: Send + 'static> ReplyTo<T> {
    /// Creates both ends of a reply to a task on `worker`.
    pub fn new(worker: usize) -> (ReplyTo<T>, Reply<T>) {
        let (sender, receiver) = oneshot::channel();
        (ReplyTo { worker, sender }, Reply(receiver))
    }

    /// Sends the reply from the worker of `role`. It goes through the mailbox, so that it arrives
    /// after that worker's earlier messages and its logged writes.
    pub fn send<R: Scheduler>(self, role: &mut R, value: T) {
        let ReplyTo { worker, sender } = self;
        // The task may have stopped waiting.
        let deliver = move || drop(sender.send(value));
        if worker == role.id() {
            deliver();
        } else {
            role.send(worker, Message::Post(Box::new(move |_| deliver())));
        }
    }
}

impl<T> Future for Reply<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        match Pin::new(&mut self.0).poll(context) {
            Poll::Ready(Ok(value)) => Poll::Ready(value),
            _ => Poll::Pending,
        }
    }
}

/// A job's result, of a type that only the job's caller knows.
type AnyResult = Box<dyn Any + Send>;
type AnyJob<R> = Box<dyn FnOnce(&mut R) -> AnyResult + Send>;
type AnyTask<R> = Box<dyn FnOnce(Handle<R>) -> LocalBoxFuture<'static, AnyResult> + Send>;

fn any_job<R, T: Send + 'static>(job: impl FnOnce(&mut R) -> T + Send + 'static) -> AnyJob<R> {
    Box::new(move |role| Box::new(job(role)))
}

fn any_task<R, T: Send + 'static, F: Future<Output = T> + 'static>(
    task: impl FnOnce(Handle<R>) -> F + Send + 'static,
) -> AnyTask<R> {
    Box::new(move |handle| Box::pin(task(handle).map(|result| Box::new(result) as AnyResult)))
}

fn typed<T: 'static>(result: AnyResult) -> T {
    *result.downcast().expect("the type that the job returns")
}

/// Runs `job` on worker `to` and returns its result. If that is this worker, it runs immediately.
pub async fn on_worker<R: Scheduler, T: Send + 'static>(
    worker: &Handle<R>,
    to: usize,
    job: impl FnOnce(&mut R) -> T + Send + 'static,
) -> T {
    // This path does not allocate.
    if worker.borrow().id() == to {
        return job(&mut worker.borrow_mut());
    }
    call_on(worker, WorkerId::new(to), job).await
}

async fn run_job<R: Scheduler>(worker: &Handle<R>, to: usize, job: AnyJob<R>) -> AnyResult {
    if worker.borrow().id() == to {
        return job(&mut worker.borrow_mut());
    }
    send_job(worker, WorkerId::new(to), job).await
}

/// Runs `job` on another worker, which may have a different role, and returns its result.
pub async fn call_on<R: Scheduler, P: Scheduler, T: Send + 'static>(
    worker: &Handle<R>,
    place: WorkerId<P>,
    job: impl FnOnce(&mut P) -> T + Send + 'static,
) -> T {
    typed(send_job(worker, place, any_job(job)).await)
}

fn send_job<R: Scheduler, P: Scheduler>(
    worker: &Handle<R>,
    place: WorkerId<P>,
    job: AnyJob<P>,
) -> Reply<AnyResult> {
    let (reply_to, answer) = ReplyTo::new(worker.borrow().id());
    let run = move |role: &mut P| {
        let result = job(role);
        reply_to.send(role, result);
    };
    worker.borrow_mut().send(place.worker, Message::post(run));
    answer
}

/// Runs a task on another worker, which may have a different role, and returns its result.
pub async fn task_at<R: Scheduler, P: Scheduler, T: Send + 'static, F>(
    worker: &Handle<R>,
    place: WorkerId<P>,
    task: impl FnOnce(Handle<P>) -> F + Send + 'static,
) -> T
where
    F: Future<Output = T> + 'static,
{
    typed(send_task(worker, place, any_task(task)).await)
}

fn send_task<R: Scheduler, P: Scheduler>(
    worker: &Handle<R>,
    place: WorkerId<P>,
    task: AnyTask<P>,
) -> Reply<AnyResult> {
    let (reply_to, answer) = ReplyTo::new(worker.borrow().id());
    let start = move |role: &mut P| {
        let handle = role.task_handle();
        let task = task(Rc::clone(&handle));
        role.spawn(async move {
            let result = task.await;
            reply_to.send(&mut *handle.borrow_mut(), result);
        });
    };
    worker.borrow_mut().send(place.worker, Message::post(start));
    answer
}

/// Runs `task` on worker `to` and returns its result. If that is this worker, it runs as part of
/// the caller.
pub async fn task_on_worker<R: Scheduler, T: Send + 'static, F: Future<Output = T> + 'static>(
    worker: &Handle<R>,
    to: usize,
    task: impl FnOnce(Handle<R>) -> F + Send + 'static,
) -> T {
    typed(run_task(worker, to, any_task(task)).await)
}

async fn run_task<R: Scheduler>(worker: &Handle<R>, to: usize, task: AnyTask<R>) -> AnyResult {
    let is_here = worker.borrow().id() == to;
    match is_here {
        true => task(Rc::clone(worker)).await,
        false => send_task(worker, WorkerId::new(to), task).await,
    }
}

/// Runs `job` concurrently on each worker in `workers`, and returns the results in that order.
pub async fn on_workers<R: Scheduler, T: Send + 'static>(
    worker: &Handle<R>,
    workers: impl IntoIterator<Item = usize>,
    job: impl Fn(&mut R) -> T + Send + Clone + 'static,
) -> Vec<T> {
    let jobs = workers.into_iter().map(|to| run_job(worker, to, any_job(job.clone())));
    join_all(jobs).await.into_iter().map(typed).collect()
}

/// Runs `job` concurrently on every worker that serves clients, and returns the results in worker
/// order. Each client is on exactly one worker for the whole operation.
pub async fn on_all_workers<R: Scheduler, T: Send + 'static>(
    worker: &Handle<R>,
    job: impl Fn(&mut R) -> T + Send + Clone + 'static,
) -> Vec<T> {
    let workers = worker.borrow().workers();
    let _block = worker.borrow().block_moves();
    let job = move |role: &mut R| {
        role.admit_arrivals();
        job(role)
    };
    on_workers(worker, 0..workers, job).await
}

/// Passes `sum` from one worker that serves clients to the next, and has each `add` its part.
/// Unlike [`on_all_workers`], it never holds the parts of all workers at once.
pub async fn sum_over_workers<R: Scheduler, T: Send + 'static>(
    worker: &Handle<R>,
    mut sum: T,
    add: impl Fn(&mut T, &R) + Send + Copy + 'static,
) -> T {
    let workers = worker.borrow().workers();
    for to in 0..workers {
        let add_part = move |role: &mut R| {
            add(&mut sum, role);
            sum
        };
        sum = on_worker(worker, to, add_part).await;
    }
    sum
}

/// Runs `task` concurrently on every worker that serves clients, and returns the results in worker
/// order.
pub async fn tasks_on_all_workers<
    R: Scheduler,
    T: Send + 'static,
    F: Future<Output = T> + 'static,
>(
    worker: &Handle<R>,
    task: impl FnOnce(Handle<R>) -> F + Send + Copy + 'static,
) -> Vec<T> {
    let workers = worker.borrow().workers();
    let tasks = (0..workers).map(|to| run_task(worker, to, any_task(task)));
    join_all(tasks).await.into_iter().map(typed).collect()
}

/// Runs `futures` concurrently, and returns their results in order. They are boxed, so that the
/// code that joins them is generated once per type of result.
pub fn join_all<'a, T>(
    futures: impl IntoIterator<Item = impl Future<Output = T> + 'a>,
) -> JoinAll<LocalBoxFuture<'a, T>> {
    let boxed: Vec<_> = futures.into_iter().map(FutureExt::boxed_local).collect();
    futures_util::future::join_all(boxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a worker must not sleep while a task has yielded, or work such as loading a file
    /// stalls on an idle node.
    #[test]
    fn yielded_task_keeps_the_worker_awake() {
        let mut tasks = Tasks::new(ringfort_net::Waker::new().unwrap());
        assert!(!tasks.are_woken());
        tasks.push(Box::pin(async {
            next_iteration().await;
            next_iteration().await;
        }));
        for _ in 0..2 {
            assert!(!tasks.poll());
            assert!(tasks.are_woken());
        }
        assert!(tasks.poll() && tasks.is_empty());
        assert!(!tasks.are_woken(), "there is nothing to poll");
    }
}
