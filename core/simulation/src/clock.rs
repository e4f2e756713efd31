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

impl<E> Clock<E> {
    pub fn new(is_loud: bool) -> Self {
        Clock { now_ms: 0, is_loud, events: BTreeMap::new(), serial: 0 }
    }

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

    /// Describes the first way in which the processes have not converged.
    fn disagreement(&self) -> Option<String>;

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
            assert!(has_time, "timed out waiting until {what}. {:?}", self.disagreement());
            self.run_ms(10);
        }
        self.clock().now_ms - start_ms
    }
}
