//! Operations on lists, sets, hashes and sorted sets in any encoding: packed in the key's entry, or
//! a separate large structure.
//!
//! Each type's module reads a [`Value`](crate::Value), modifies an
//! [`OwnedEntry`](crate::OwnedEntry), and converts between encodings at the configured
//! limits.
//!
//! Deliberately absent: keys, arguments, replies, and command propagation.

pub mod algebra;
pub mod hash;
pub mod list;
pub mod member_map;
pub mod set;
pub mod sorted_set;
