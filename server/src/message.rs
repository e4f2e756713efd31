//! Messages between the cores of a process. Most are jobs: functions that run on the receiving core. Messages from one core
//! to another arrive in order.
//!
//! Cores may have different roles, such as those that hold data and the control core of a cluster node. They share one mesh,
//! so a [`Message`] does not have the receiver's role in its type. A job finds out when it runs, and panics on a wrong core.
//! [`CoreId`] has the role in its type, so that the compiler finds such a mistake.

use std::any::Any;
use std::marker::PhantomData;

use ringfort_net::Stream;

pub type Answer = Box<dyn Any + Send>;

/// Runs on a core with its role.
pub type Job<T> = Box<dyn FnOnce(&mut dyn Any) -> T + Send>;

pub enum Message {
    /// Runs on the receiver; nothing comes back.
    Post(Job<()>),
    /// Runs on the receiver; what it returns goes back as [`Message::Result`].
    Call(u64, Job<Answer>),
    Result(u64, Answer),
    /// A new connection, dealt to the receiver.
    Connection(Stream),
}

impl Message {
    pub fn post<R: 'static>(job: impl FnOnce(&mut R) + Send + 'static) -> Self {
        Message::Post(Box::new(move |role| job(expected(role))))
    }

    pub fn call<R: 'static, T: Send + 'static>(
        number: u64,
        job: impl FnOnce(&mut R) -> T + Send + 'static,
    ) -> Self {
        Message::Call(number, Box::new(move |role| Box::new(job(expected(role)))))
    }
}

fn expected<R: 'static>(role: &mut dyn Any) -> &mut R {
    role.downcast_mut().expect("the core of a place has its role")
}

/// A core of the process and its role.
pub struct CoreId<R> {
    pub core: usize,
    role: PhantomData<fn(&mut R)>,
}

impl<R> CoreId<R> {
    /// Only code that starts the cores, or knows their roles, may call this.
    pub fn new(core: usize) -> Self {
        CoreId { core, role: PhantomData }
    }
}

impl<R> Clone for CoreId<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for CoreId<R> {}

/// Backpressure: with this many messages to a worker beyond the mailbox's window, connections that
/// need that worker have to wait.
pub const BACKLOG_MESSAGES_MAX: usize = 64;
