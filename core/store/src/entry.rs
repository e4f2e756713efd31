//! Entries: a key with its value, expiry and access clock, in one allocation.
//!
//! | Module | Job | `unsafe` |
//! | --- | --- | --- |
//! | [`borrowed`] | Reads the fields, through an [`EntryRef`] | Yes |
//! | [`owned`] | Allocates, modifies and frees, through an [`OwnedEntry`] | Yes |
//! | [`content`] | Chooses how a new value is stored | No |
//! | [`properties`] | Derives the type, encoding and memory use | No |
//!
//! Only the first two and [`super::point_read`] dereference entry pointers. [`super::layout`]
//! describes the layout. An entry is modified only through `&mut`, except for its access clock and
//! snapshot phase. Those are in its first four bytes, which are atomic, because point reads update
//! the clock without a lock.

mod borrowed;
mod content;
mod owned;
mod properties;
#[cfg(test)]
mod tests;

pub use borrowed::EntryRef;
pub use owned::{OwnedEntry, PackedMut, ValueMut};
