//! Limits the time and the memory that a query takes.
//!
//! A query first runs on its worker, where it fails with [`ErrorKind::Long`] once its estimated
//! cost exceeds a time slice. It then starts again on another thread, until its deadline.

use std::sync::Arc;

use ringfort_resp::error::{Error, ErrorKind};

/// The error of a query that has reached its deadline.
pub const TIMED_OUT: Error = Error::new("Timeout limit was reached");

/// The error of a query whose reply is no longer wanted.
pub const CANCELLED: Error = Error::new("ERR the query has been cancelled");

const LONG: Error = Error::new("ERR The query takes too long").with_kind(ErrorKind::Long);

const TOO_LARGE: Error = Error::new("ERR the query would take more than 1 GiB of memory");
const HELD_BYTES_MAX: usize = 1 << 30;

/// The estimated time between two checks of the limits.
const CHECK_NS: usize = 20_000;

/// Watches a query on a thread of its own, for the reasons to end it that lie outside the query.
pub trait Supervisor: Send + Sync {
    /// Called regularly by the query's thread. An error ends the query.
    fn check(&self) -> Result<(), Error>;
}

/// What a query may spend, and what it has spent.
#[derive(Clone)]
pub struct Budget {
    /// A monotonic clock, in microseconds.
    clock: fn() -> u64,
    started_us: u64,
    deadline_us: u64,
    spent_ns: usize,
    checked_ns: usize,
    slice_ns: usize,
    held_bytes: usize,
    supervisor: Option<Arc<dyn Supervisor>>,
}

impl Budget {
    /// Starts a budget without a deadline or a time slice.
    pub fn new(clock: fn() -> u64) -> Budget {
        Budget {
            clock,
            started_us: clock(),
            deadline_us: u64::MAX,
            spent_ns: 0,
            checked_ns: 0,
            slice_ns: usize::MAX,
            held_bytes: 0,
            supervisor: None,
        }
    }

    /// Sets the deadline, from the budget's start. A timeout of 0 sets none.
    pub fn with_timeout(&self, timeout_ms: u64) -> Budget {
        let deadline_us = match timeout_ms {
            0 => u64::MAX,
            _ => self.started_us.saturating_add(timeout_ms.saturating_mul(1000)),
        };
        Budget { deadline_us, ..self.clone() }
    }

    /// Returns the budget for an attempt on a worker.
    pub fn with_slice(&self, slice_ns: usize) -> Budget {
        Budget { slice_ns, ..self.clone() }
    }

    /// Returns the budget for an attempt on another thread.
    pub fn with_supervisor(&self, supervisor: Arc<dyn Supervisor>) -> Budget {
        Budget { supervisor: Some(supervisor), ..self.clone() }
    }

    /// Whether the deadline has passed.
    pub fn is_over(&self) -> bool {
        (self.clock)() > self.deadline_us
    }

    /// Returns the time since the start, which is never 0.
    pub fn elapsed_ms(&self) -> f64 {
        (self.clock)().saturating_sub(self.started_us).max(1) as f64 / 1000.0
    }

    /// Accounts for `count` steps of about `each_ns`, which are about to run.
    #[inline]
    pub fn spend(&mut self, count: usize, each_ns: usize) -> Result<(), Error> {
        self.spent_ns = self.spent_ns.saturating_add(count.saturating_mul(each_ns));
        if self.spent_ns - self.checked_ns < CHECK_NS { Ok(()) } else { self.check() }
    }

    /// Accounts for memory that stays in use until the reply, and for the time to fill and send it.
    #[inline]
    pub fn hold(&mut self, bytes: usize) -> Result<(), Error> {
        self.keep(bytes)?;
        self.spend(bytes, 1)
    }

    /// Accounts only for the memory.
    #[inline]
    pub fn keep(&mut self, bytes: usize) -> Result<(), Error> {
        self.held_bytes += bytes;
        self.check_room(0)
    }

    /// Fails unless `bytes` more fit within the limit.
    #[inline]
    pub fn check_room(&self, bytes: usize) -> Result<(), Error> {
        if self.held_bytes + bytes > HELD_BYTES_MAX { Err(TOO_LARGE) } else { Ok(()) }
    }

    /// Precedes a step whose time has no useful estimate, and that must not run on a worker.
    pub fn spend_unknown(&mut self) -> Result<(), Error> {
        if self.slice_ns < usize::MAX { Err(LONG) } else { self.check() }
    }

    #[cold]
    fn check(&mut self) -> Result<(), Error> {
        self.checked_ns = self.spent_ns;
        if self.spent_ns > self.slice_ns {
            return Err(LONG);
        }
        if let Some(supervisor) = &self.supervisor {
            supervisor.check()?;
        }
        if self.is_over() { Err(TIMED_OUT) } else { Ok(()) }
    }
}
