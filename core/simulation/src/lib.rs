//! What the simulations share. Only tests depend on this crate.
//!
//! Tests pin seeds, so a change to the numbers drawn or the order of events changes what they test.

mod clock;
mod network;
mod random;
mod seeds;

pub use clock::{Clock, Simulation};
pub use network::{Faults, Partitions, Pipe};
pub use random::{Generator, Random, Xorshift};
pub use seeds::{check_found, env_number, panics, run_seeds, run_seeds_on};
