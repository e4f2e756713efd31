//! The minimal HTTP that a node serves on its client port: one request per connection, for metrics
//! or the dashboard.
//!
//! This crate has no sockets, clocks or users, and does not collect the statistics it formats.

#![forbid(unsafe_code)]

pub mod metrics;
pub mod origin;
pub mod page;
pub mod request;
pub mod response;
