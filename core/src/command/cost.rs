//! Estimates of a command's running time, with which handlers recognize long commands.
//!
//! A handler whose work grows with a value or its arguments calls a check here, after looking its
//! keys up and before changing any. The check fails if the estimate exceeds the thread's limit. The
//! caller then drops the partial reply, and runs the same handler as a job on a
//! thread without a limit. A generous estimate therefore costs only that detour.
//!
//! The limit is a thread-local, so that commands without a check pay nothing for it.

use std::cell::Cell;

use ringfort_resp::error::{CommandResult, Error, ErrorKind};

// The rough cost of each kind of work on one element, in nanoseconds.

/// Skipping or comparing an element.
pub const SCAN: usize = 15;
/// Writing an element to the reply, or pushing it to a list.
pub const READ: usize = 60;
/// Finding an element by its name or rank.
pub const LOOKUP: usize = 200;
/// Adding, removing or sorting an element of a set, hash or sorted set.
pub const EDIT: usize = 600;

const COPIED_BYTES_PER_NS: usize = 2;

/// The error of a failed check, and of a search that has used up its budget.
pub const LONG: Error = Error::new("ERR The command takes too long").with_kind(ErrorKind::Long);

thread_local! {
    static LIMIT_NS: Cell<usize> = const { Cell::new(usize::MAX) };
}

/// Sets this thread's limit. Without a call there is none.
pub fn set_limit_ns(ns: usize) {
    LIMIT_NS.set(ns);
}

/// Whether a check can fail, because the caller is able to run the handler again.
pub fn is_limited() -> bool {
    LIMIT_NS.get() < usize::MAX
}

/// Runs `work` without a limit, for a caller that cannot hand a command over.
#[inline]
pub fn unlimited<T>(work: impl FnOnce() -> T) -> T {
    let limit_ns = LIMIT_NS.replace(usize::MAX);
    let result = work();
    LIMIT_NS.set(limit_ns);
    result
}

/// Whether `count` steps of `each_ns` nanoseconds exceed the limit.
#[inline]
pub fn exceeds(count: usize, each_ns: usize) -> bool {
    count.saturating_mul(each_ns) > LIMIT_NS.get()
}

/// Returns the smallest number of steps of `each_ns` nanoseconds that exceeds the limit.
pub fn steps_max(each_ns: usize) -> usize {
    (LIMIT_NS.get() / each_ns).saturating_add(1)
}

/// Returns the smallest number of bytes whose copying exceeds the limit.
pub fn bytes_max() -> usize {
    steps_max(1).saturating_mul(COPIED_BYTES_PER_NS)
}

/// Checks `count` steps of `each_ns` nanoseconds.
#[inline]
pub fn check(count: usize, each_ns: usize) -> CommandResult {
    if exceeds(count, each_ns) { Err(LONG) } else { Ok(()) }
}

/// Checks `count` steps that each also copy an element of `element_bytes`.
#[inline]
pub fn check_elements(count: usize, each_ns: usize, element_bytes: usize) -> CommandResult {
    check(count, each_ns + copying_ns(element_bytes))
}

/// Checks copying or scanning `bytes`.
#[inline]
pub fn check_bytes(bytes: usize) -> CommandResult {
    check(copying_ns(bytes), 1)
}

#[inline]
pub fn copying_ns(bytes: usize) -> usize {
    bytes / COPIED_BYTES_PER_NS
}
