//! The part of a worker that tasks need.

use ringfort_net::Waker;

use crate::role::server::Condition;
use crate::role::service::{Service, ServiceEvent};
use crate::role::tasks::Handle;
use crate::state::transit::MoveBlock;
use crate::support::calls::Calls;
use crate::support::clock::Now;
use crate::support::message::Message;

/// A worker's clock, tasks and messages, without its connections or its role's state.
pub trait Scheduler: Sized + 'static {
    /// Returns this worker's index.
    fn id(&self) -> usize;

    /// Returns the number of workers that serve clients.
    fn workers(&self) -> usize;

    fn now(&self) -> Now;

    fn waker_of(&self, worker: usize) -> &Waker;

    /// Returns the handle with which a task reaches this worker.
    fn task_handle(&self) -> Handle<Self>;

    /// Starts a task. It is first polled before the current iteration ends.
    fn spawn(&mut self, task: impl Future<Output = ()> + 'static);

    fn calls(&mut self) -> &mut Calls;

    /// Has the event loop finish `call` once `condition` holds.
    fn add_condition(&mut self, call: u64, condition: Condition<Self>);

    /// See [`ServerShared::block_moves`](crate::ServerShared::block_moves).
    fn block_moves(&self) -> MoveBlock;

    fn admit_arrivals(&mut self);

    /// Sends a message to worker `to`, after letting the role log its pending writes.
    fn send(&mut self, to: usize, message: Message);

    /// Runs `job` on worker `to` without waiting for it. If that is this worker, it runs
    /// immediately.
    fn post(&mut self, to: usize, job: impl FnOnce(&mut Self) + Send + 'static) {
        if to == self.id() {
            job(self);
        } else {
            self.send(to, Message::post(job));
        }
    }

    /// Runs `job` on every worker that serves clients: immediately on this one, and without waiting
    /// for the others.
    fn post_all(&mut self, job: impl Fn(&mut Self) + Send + Clone + 'static) {
        for to in 0..self.workers() {
            let job = job.clone();
            self.post(to, move |role| job(role));
        }
    }
}

impl<S: Service> Scheduler for S {
    #[inline]
    fn id(&self) -> usize {
        self.server().id()
    }

    #[inline]
    fn workers(&self) -> usize {
        self.server().workers()
    }

    #[inline]
    fn now(&self) -> Now {
        self.server().now()
    }

    fn waker_of(&self, worker: usize) -> &Waker {
        self.server().mailbox().waker_of(worker)
    }

    fn task_handle(&self) -> Handle<Self> {
        self.server().handle()
    }

    fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        self.server_mut().spawn(task);
    }

    fn calls(&mut self) -> &mut Calls {
        self.server_mut().calls_mut()
    }

    fn add_condition(&mut self, call: u64, condition: Condition<Self>) {
        self.server_mut().conditions_mut().push((call, condition));
    }

    fn block_moves(&self) -> MoveBlock {
        self.server().shared().block_moves()
    }

    fn admit_arrivals(&mut self) {
        self.server_mut().admit_arrivals();
    }

    fn send(&mut self, to: usize, message: Message) {
        self.handle(ServiceEvent::Sending);
        self.server_mut().mailbox_mut().send(to, message);
    }
}
