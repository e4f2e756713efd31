//! Slot migration without IO: moves all keys of a set of slots to another node while clients modify
//! them.
//!
//! On the source, a [`Departure`] turns the keys and their changes into commands. On the target, an
//! [`Arrival`] runs the commands in a staging key space, which clients cannot see until the node
//! owns the slots. The two are connected only by one byte stream per target worker.
//!
//! Not in this module: connections and slot ownership.

mod arrival;
mod departure;
mod held;
#[cfg(test)]
mod tests;

pub use arrival::Arrival;
pub use departure::{Departure, Next, QueueMark};
