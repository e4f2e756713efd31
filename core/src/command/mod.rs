//! What a command's handler is given, whether it is in the command crate or in an extension.

pub mod context;
pub mod cost;
pub mod growth;
