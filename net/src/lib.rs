//! The io_uring, sockets, buffers and mailboxes of pinned worker threads. Knows nothing about
//! commands.
//!
//! A worker is one thread pinned to one CPU ([`cpu`]). It has one socket ring ([`ring`]) and one
//! mailbox ([`mailbox`]) that all other workers can send to. When idle, it sleeps in its ring until
//! a completion, the next timer or another worker's [`park::Waker`] wakes it. Workers share only
//! the mailboxes and the parked flags. Blocking work runs on other threads ([`blocking`],
//! [`files`]), and so do TLS handshakes ([`handshaker`]).
//!
//! Not in this crate: commands, slots, roles, and any use of `glommio::net`.

pub mod blocking;
pub mod buffers;
pub mod clock;
pub mod connect;
pub mod cpu;
pub mod files;
pub mod handshaker;
pub mod listen;
pub mod locked_memory;
pub mod mailbox;
pub mod park;
pub mod ring;
pub mod spin;
mod stream;
pub mod system;

pub use buffers::ReceiveBuffer;
pub use clock::Ticks;
pub use mailbox::{Mailbox, mesh};
pub use park::Waker;
pub use ring::{ConnectionSlot, EndReason, Event, Ring, RingError, RingOptions, Token};
pub use spin::Spin;
pub use stream::Stream;
