//! Finds the problems of one process in its INFO, for the dashboard, `ringfort status` and
//! `ringfort cluster check`.
//!
//! The process may be Ringfort, Redis or Valkey. This crate has no sockets or clocks.

#![forbid(unsafe_code)]

mod checks;
mod info;
mod problem;

pub use checks::{DIRECTIVES, problems};
pub use info::{Info, ProcessKind, attribute};
pub use problem::{Check, Problem, Severity};
