//! The handlers of the `JSON.*` commands.

pub(crate) mod access;
pub mod arrays;
pub mod get;
pub mod inspect;
mod replies;
pub mod scalars;
pub mod set;
