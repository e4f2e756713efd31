//! List operations on either encoding: one listpack, or a large
//! [`List`](ringfort_collections::List).
//!
//! A list is converted to the large encoding when a change might exceed its [`Limit`], and back to
//! a listpack when it has shrunk to half of that.
//!
//! Source: `listTypeTryConversion` in `src/t_list.c` of Redis 7.2 for the conversion rules.

mod edit;
#[cfg(test)]
mod tests;
mod view;

pub use edit::{created, insert, loaded, pop, pop_many, push, push_one, remove, set, trim};
pub use ringfort_collections::list::Limit;
pub use view::ListRef;

/// One end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The head of a list, at index 0.
    Left,
    Right,
}
