//! The record of what clients sent and received in one round.
//!
//! Every key holds an append-only sequence of unique values, so its final content shows the order
//! in which the writes ran.

use std::time::Duration;

/// A value that one write appends, and no other write in the run.
pub type Value = u64;

/// The index of one of the round's keys.
pub type Key = usize;

/// The data node that an operation was sent to, and when, measured from the start of the round.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub node: usize,
    pub invoked: Duration,
    pub completed: Duration,
}

/// A command, transaction or script that atomically appends `value` to each of `keys`.
#[derive(Clone, Debug)]
pub struct Write {
    pub call: Call,
    pub value: Value,
    pub keys: Vec<Key>,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The reply stated the new length of each key.
    Acknowledged(Vec<usize>),
    /// The reply was an error which promises that the write did not run.
    Refused,
    /// The write may have run, or may still run at any later time.
    Indeterminate,
}

/// A successful read from a node that answered as the primary.
#[derive(Clone, Debug)]
pub struct Read {
    pub call: Call,
    pub key: Key,
    pub length: usize,
    /// The last value, if the reply included one.
    pub last: Option<Value>,
}

#[derive(Default)]
pub struct History {
    pub writes: Vec<Write>,
    pub reads: Vec<Read>,
}
