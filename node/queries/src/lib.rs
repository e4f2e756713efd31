//! What a data node and a proxy both do for the `FT.*` commands and for queries by labels: they check
//! permissions, choose the thread that a query runs on, keep cursors, and
//! [coordinate](coordinator) several shards.

#![forbid(unsafe_code)]

mod call;
pub mod coordinator;
mod cursors;
pub mod libraries;
mod memory;
pub mod series;
pub mod settings;
mod supervision;

pub use call::Call;
pub use cursors::Queries;
use ringfort_resp::error::Error;

fn no_thread(error: std::io::Error) -> Error {
    Error::text(format!("ERR the query cannot start a thread: {error}"))
}

fn now_ms() -> u64 {
    ringfort_net::clock::monotonic_us() / 1000
}
