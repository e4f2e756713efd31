//! A simulated clock and network, for tests that run several workers in one thread.
//!
//! [`begin`] affects only the calling thread. There, the clocks move only when they are read or
//! told to, and blocking jobs get no threads: they run at once, or when the [`Devices`] say so.

mod network;

use std::cell::{Cell, RefCell};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;

pub(crate) use network::placeholder_socket;
pub use network::{Network, PipeId};

/// The wall clock when the simulated monotonic clock reads zero, in Unix microseconds.
const WALL_CLOCK_START_US: i64 = 1_800_000_000_000_000;

thread_local! {
    static NOW_US: Cell<Option<u64>> = const { Cell::new(None) };
    static PREEMPTION: RefCell<Option<Rc<dyn Fn()>>> = const { RefCell::new(None) };
    static DEVICES: RefCell<Option<Rc<dyn Devices>>> = const { RefCell::new(None) };
}

/// The disk and the outgoing connections of a simulated host.
pub trait Devices {
    /// Returns a socket from [`Network::dial`].
    fn connect(&self, port: u16) -> io::Result<OwnedFd>;

    /// Takes a blocking job, to run it later.
    fn defer(&self, job: Box<dyn FnOnce()>);

    /// Stands in for the sync of an append-only file.
    fn sync(&self, file: &File) -> io::Result<()>;

    /// Precedes each read and write of a scratch file, and may make it fail.
    fn use_scratch_file(&self) -> io::Result<()>;
}

/// Sets the devices of the host whose code runs next.
pub fn set_devices(devices: Rc<dyn Devices>) {
    DEVICES.set(Some(devices));
}

pub fn devices() -> Option<Rc<dyn Devices>> {
    DEVICES.with_borrow(Clone::clone)
}

/// Runs a blocking job now, or when the host's devices say so.
pub(crate) fn run_job(job: Box<dyn FnOnce()>) {
    match devices() {
        Some(devices) => devices.defer(job),
        None => job(),
    }
}

/// Switches the calling thread to simulated time, for the rest of its life.
pub fn begin() {
    NOW_US.set(Some(1_000_000));
}

/// Returns the simulated monotonic time, or `None` outside a simulation.
#[inline]
pub fn now_us() -> Option<u64> {
    NOW_US.get()
}

/// Converts a simulated monotonic time to Unix microseconds.
pub fn wall_clock_us(monotonic_us: u64) -> i64 {
    WALL_CLOCK_START_US + monotonic_us as i64
}

/// Lets simulated time pass. Does nothing outside a simulation.
pub fn advance_us(us: u64) {
    NOW_US.set(now_us().map(|now_us| now_us + us));
}

/// Reads the clock for the code under test. That takes time, so that loops with a deadline end.
#[inline]
pub(crate) fn read_clock_us() -> Option<u64> {
    now_us().inspect(|_| advance_us(1))
}

/// Sets the function that [`preempt`] calls.
pub fn on_preemption(run_others: impl Fn() + 'static) {
    PREEMPTION.set(Some(Rc::new(run_others)));
}

/// Marks a point in the code under test at which other workers may run. The caller must hold no
/// mutex and no epoch guard.
pub fn preempt() {
    if let Some(run_others) = PREEMPTION.with_borrow(Clone::clone) {
        run_others();
    }
}
