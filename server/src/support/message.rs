//! Messages between the workers of a process. Most are jobs: closures that run on the receiving
//! worker. Messages from one worker to another arrive in order.
//!
//! Threads may have different roles, such as the data workers and the control thread of a cluster
//! node. They share one mesh, so a [`Message`] does not have the receiver's role in its type. A job
//! checks the role when it runs, and panics on a mismatch. [`WorkerId`] has the role in its type,
//! so that the compiler catches such mistakes.

use std::any::Any;
use std::marker::PhantomData;

use ringfort_net::Stream;

/// A closure that runs on a worker, with that worker's role as its argument.
pub type Job = Box<dyn FnOnce(&mut dyn Any) + Send>;

pub enum Message {
    /// A closure to run on the receiving worker.
    Post(Job),
    /// A new client connection that is assigned to the receiving worker.
    Connection(Stream),
    /// Clients have moved to the receiving worker, which has yet to admit them.
    Arrivals,
}

impl Message {
    pub fn post<R: 'static>(job: impl FnOnce(&mut R) + Send + 'static) -> Self {
        Message::Post(Box::new(move |role| job(expected(role))))
    }
}

fn expected<R: 'static>(role: &mut dyn Any) -> &mut R {
    role.downcast_mut().expect("the receiving worker has the role that the job expects")
}

/// The index of a worker thread. The type parameter is its role, such as data worker or cluster
/// control, so that the compiler checks the jobs sent to it.
pub struct WorkerId<R> {
    pub worker: usize,
    role: PhantomData<fn(&mut R)>,
}

impl<R> WorkerId<R> {
    /// Creates the ID of `worker`. The caller must know that this worker has role `R`.
    pub fn new(worker: usize) -> Self {
        WorkerId { worker, role: PhantomData }
    }
}

impl<R> Clone for WorkerId<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for WorkerId<R> {}
