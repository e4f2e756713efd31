//! The simulation's source of randomness.

pub use ringfort_simulation::Xorshift as Random;
