//! Virtual time, and the loop that runs scheduled events.

use std::collections::BTreeMap;

/// The time and the future events. Events of one millisecond run in the order of scheduling.
pub struct Clock<E> {
    pub now_ms: u64,
    /// Whether [`Clock::trace`] prints.
    pub is_loud: bool,
    events: BTreeMap<(u64, u64), E>,
    serial: u64,
}

impl<E> Default for Clock<E> {
    fn default() -> Self {
        Clock { now_ms: 0, is_loud: false, events: BTreeMap::new(), serial: 0 }
    }
}

impl<E> Clock<E> {
    /// Returns a new number for an event, a request or a connection.
    pub fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub fn at(&mut self, at_ms: u64, event: E) {
        assert!(at_ms >= self.now_ms, "an event is scheduled in the past");
        let serial = self.next_serial();
        self.events.insert((at_ms, serial), event);
    }

    pub fn after(&mut self, ms: u64, event: E) {
        self.at(self.now_ms + ms, event);
    }

    /// Schedules `event` for a state machine's next timeout, at least 1 ms ahead, unless `timer_ms`
    /// shows that it is already scheduled. The caller ignores an event at any other time.
    pub fn set_timer(&mut self, timer_ms: &mut u64, timeout_ms: u64, event: E) {
        let at_ms = timeout_ms.max(self.now_ms + 1);
        if std::mem::replace(timer_ms, at_ms) != at_ms {
            self.at(at_ms, event);
        }
    }

    pub fn cancel(&mut self, which: impl Fn(&E) -> bool) {
        self.events.retain(|_, event| !which(event));
    }

    pub fn next_event_ms(&self) -> u64 {
        self.events.first_key_value().map_or(u64::MAX, |((at_ms, _), _)| *at_ms)
    }

    /// Removes the next event, and advances to its time.
    pub fn pop(&mut self) -> Option<E> {
        let ((at_ms, _), event) = self.events.pop_first()?;
        self.now_ms = at_ms;
        Some(event)
    }

    pub fn trace(&self, text: impl FnOnce() -> String) {
        if self.is_loud {
            println!("{:>7} {}", self.now_ms, text());
        }
    }
}

/// Processes that a [`Clock`] drives, and that must converge once the faults end.
pub trait Simulation {
    type Event;
    /// The virtual time after which [`Simulation::run_until`] panics.
    const PATIENCE_MS: u64;

    fn clock(&mut self) -> &mut Clock<Self::Event>;

    fn dispatch(&mut self, event: Self::Event);

    /// Fails with the first way in which the processes have not converged.
    fn convergence(&self) -> Result<(), String>;

    fn step(&mut self) {
        let event = self.clock().pop().expect("an event is scheduled");
        self.dispatch(event);
    }

    /// Stops right after the event that makes `is_so` true.
    fn step_until(&mut self, is_so: impl Fn(&Self) -> bool) {
        while !is_so(self) {
            self.step();
        }
    }

    fn run_ms(&mut self, ms: u64) {
        let end_ms = self.clock().now_ms + ms;
        while self.clock().next_event_ms() <= end_ms {
            self.step();
        }
        self.clock().now_ms = end_ms;
    }

    /// Checks `is_so` every 10 ms until it is true, and returns the milliseconds that this took.
    fn run_until(&mut self, what: &str, mut is_so: impl FnMut(&mut Self) -> bool) -> u64 {
        let start_ms = self.clock().now_ms;
        while !is_so(self) {
            let has_time = self.clock().now_ms < start_ms + Self::PATIENCE_MS;
            assert!(has_time, "timed out waiting until {what}. {:?}", self.convergence());
            self.run_ms(10);
        }
        self.clock().now_ms - start_ms
    }

    /// Like [`Simulation::run_until`], and asserts that this takes less than `limit_ms`.
    #[track_caller]
    fn run_within(&mut self, limit_ms: u64, what: &str, is_so: impl FnMut(&mut Self) -> bool) {
        let took_ms = self.run_until(what, is_so);
        assert!(took_ms < limit_ms, "it took {took_ms} ms until {what}");
    }

    fn run_until_converged(&mut self) -> u64 {
        self.run_until("all agree", |it| it.convergence().is_ok())
    }
}

/// Returns the formatted message as an error, unless the condition holds.
#[macro_export]
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err(format!($($message)+));
        }
    };
}
