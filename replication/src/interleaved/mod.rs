//! The interleaved full sync between Ringfort nodes: one resumable byte stream that carries the
//! snapshot and, at the same time, the replication log.
//!
//! The primary therefore holds only what the replica has not received yet. The replica buffers the
//! log, and applies it after loading the snapshot.
//!
//! | step | replica | primary |
//! | --- | --- | --- |
//! | start | `REPLCONF capa ringfort-interleaved`, `PSYNC …` | `+INTERLEAVED <replid> <offset> <token>` |
//! | transfer | `REPLCONF ringfort-received <position>`, regularly | [`frame`]s, then the plain log |
//! | resume | `REPLCONF ringfort-resume <token>:<position>`, `PSYNC ? -1` | `+OK`, `+RESUME <token> <position>`, the bytes from there |
//! | cancel | `REPLCONF ringfort-cancel 1` | closes the connection |
//! | finish | `REPLCONF ACK <offset>`, once it has applied its buffer | treats it as online |
//!
//! A *position* counts the bytes of this stream. An *offset* counts those of the log.
//!
//! [`Sender`] and [`Receiver`] are the two state machines. They outlive connections, and have no
//! sockets or clocks.

mod frame;
mod receiver;
mod sender;
#[cfg(test)]
mod simulation;

use std::fmt;

pub use receiver::{Part, Receiver, StreamError};
pub use sender::{Outgoing, PositionError, Priority, Sender};

use crate::identity::Replid;

/// The random name of one transfer, which a replica must know in order to resume it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token(pub Replid);

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The point at which a replica asks to resume a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResumePoint {
    pub token: Token,
    /// The number of bytes that the replica has received.
    pub position: u64,
}

/// How much of the snapshot's keys the stream has covered, in hundredths of a percent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Progress(u16);

impl Progress {
    pub const COMPLETE: Progress = Progress(10_000);

    /// Returns the progress after `done` of `total` keys. It is 0 if `total` is 0.
    pub fn of(done: u64, total: u64) -> Progress {
        let scaled = u128::from(done.min(total)) * u128::from(Progress::COMPLETE.0);
        Progress(scaled.checked_div(total.into()).unwrap_or(0) as u16)
    }

    pub fn percent(self) -> f64 {
        f64::from(self.0) / 100.0
    }
}
