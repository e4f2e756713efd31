//! The data structures of all values other than strings.
//!
//! A small collection is *packed*: one blob ([`listpack`], [`intset`]) that lies in its key's entry, byte for byte as in an RDB.
//! A large one is a structure of its own:
//!
//! | type | structure |
//! | --- | --- |
//! | list | listpacks in chunks ([`list`]) |
//! | set | [`records`]: an [`arena`] with a hash index |
//! | hash | records, and an ordered index of the fields that expire ([`hash`]) |
//! | sorted set | records, and a B+tree by score ([`ordered`]) |
//! | stream | listpacks in an ordered copy-on-write map, and consumer groups ([`stream`]) |
//!
//! All of them know in O(1) how much memory they have allocated, can be freed in steps, and move at most a few thousand elements
//! in one operation. A clone shares its parts with the original, copy-on-write ([`cow`]).
//!
//! Deliberately absent: keys, commands, RESP, clocks, randomness. The owner of a collection reaches it through `&mut`. All are
//! `Send`, because a key is used now by one core, now by another.

pub mod arena;
mod buckets;
pub mod buffer;
mod cow;
pub mod hash;
mod hash_index;
pub mod hyperloglog;
pub mod intset;
pub mod limits;
pub mod list;
pub mod listpack;
pub mod ordered;
mod pool;
pub mod records;
pub mod set;
mod sorted_chunks;
pub mod sorted_set;
pub mod stream;
pub mod ziplist;
pub mod zipmap;

pub use buffer::Buffer;
pub use hash::Hash;
pub use limits::{Growth, Limits};
pub use list::List;
pub use set::Set;
pub use sorted_set::SortedSet;
pub use stream::Stream;
