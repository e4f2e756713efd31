//! Slot migration without IO: all keys of some slots go from one node to another while clients change them.
//!
//! At the source a [`Departure`] turns the keys and their changes into commands. At the target an [`Arrival`] runs the
//! commands on a shard of its own, where no client sees the keys until this node owns the slots. Between the two there is
//! only a stream of bytes for each core of the target.
//!
//! Absent: connections, and who owns a slot.

mod arrival;
mod departure;
mod held;
#[cfg(test)]
mod tests;

pub use arrival::Arrival;
pub use departure::{Departure, Next, QueueMark};
