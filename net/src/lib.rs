//! The sockets, buffers and mailboxes of pinned worker threads. Knows nothing about commands.
//!
//! A worker is one thread pinned to one CPU ([`cpu`]). It has its connections ([`Sockets`]) on top
//! of a driver for io_uring or epoll (`driver`), and one mailbox ([`mailbox`]) that all other
//! workers can send to. When idle, it sleeps in its driver until an event, the next timer or
//! another worker's [`park::Waker`] wakes it. Workers share only
//! the mailboxes and the parked flags. Blocking work runs on other threads ([`blocking`],
//! [`files`]), and so do TLS handshakes ([`handshaker`]).
//!
//! Not in this crate: commands, slots and roles.

pub mod blocking;
pub mod clock;
pub mod connect;
pub mod cpu;
pub mod disk;
mod driver;
pub mod files;
pub mod handshaker;
pub mod listen;
mod locked_memory;
pub mod mailbox;
pub mod os_error;
pub mod park;
#[cfg(feature = "simulation")]
pub mod simulation;
mod sockets;
pub mod spare_threads;
pub mod spin;
mod stream;
pub mod system;

pub use clock::Ticks;
pub use driver::{Backend, DriverOptions, DriverStats, Drivers, ReceiveBuffer, RingError, Trim};
pub use mailbox::{Mailbox, mesh};
pub use park::Waker;
pub use sockets::{ConnectionSlot, EndReason, Event, Sockets, Token};
pub use spin::Spin;
pub use stream::Stream;
