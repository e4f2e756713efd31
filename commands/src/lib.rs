//! The command table, the handlers of the data commands, and the code that runs commands for a
//! snapshot or a slot migration. No sockets and no clock.

#![forbid(unsafe_code)]

pub mod cold;
pub mod handlers;
pub mod job;
#[cfg(test)]
mod keyspace_tests;
pub mod migration;
pub mod modules;
pub mod omission;
pub mod table;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use ringfort_core::command::cost;

// The unit tests use the same allocator as the binary.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: ringfort_heap::Allocator = ringfort_heap::Allocator;
