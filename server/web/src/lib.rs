//! HTTP as far as a node speaks it on its own port: one GET for each connection, for metrics or for the page.
//!
//! Deliberately absent: sockets, clocks, users, and where the figures come from.

#![forbid(unsafe_code)]

pub mod metrics;
pub mod origin;
pub mod page;
pub mod request;
pub mod response;
