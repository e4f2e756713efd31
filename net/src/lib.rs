//! The ring, sockets, buffers and mailboxes of pinned cores; knows no command.
//!
//! One core of the node is one thread pinned to one CPU ([`cpu`]). In it live one socket ring ([`ring`]) and one mailbox
//! ([`mailbox`]) to which every other core can send. When there is nothing to do it sleeps in its ring, until a
//! completion, the next timer or another core's [`park::Waker`] wakes it. Nothing here is shared between cores except the
//! mailboxes and the parked flag. What blocks goes to other threads ([`blocking`], [`files`]), and so do the
//! handshakes of TLS ([`handshaker`]).
//!
//! Absent on purpose: commands, slots, roles, and any use of `glommio::net`.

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
