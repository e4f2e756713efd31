//! The data structures for all value types except strings.
//!
//! A small collection is *packed*: one byte array ([`listpack`], [`intset`]) stored inline in its
//! key's entry, in the same encoding as in an RDB. Large collections use these structures:
//!
//! | type | structure |
//! | --- | --- |
//! | list | listpacks in chunks ([`list`]) |
//! | set | [`records`]: an [`arena`] with a hash index |
//! | hash | one allocation, or records and an ordered index of the fields that expire ([`hash`]) |
//! | sorted set | records, and a B+tree by score ([`ordered`]) |
//! | stream | listpacks in an ordered copy-on-write map, and consumer groups ([`stream`]) |
//!
//! All of them report their allocated memory in O(1), can be freed incrementally, and move at most
//! a few thousand elements per operation. A clone shares its parts with the original, copy-on-write
//! ([`cow`]).
//!
//! Deliberately absent: the key space, commands, clocks, randomness. A collection is modified only
//! through `&mut`. All are `Send`, because any worker may access a key.

pub mod arena;
mod buckets;
pub mod buffer;
pub mod cow;
pub mod defrag;
mod flat;
pub mod float16;
pub mod geo;
pub mod hash;
mod hash_index;
pub mod hyperloglog;
pub mod intset;
pub mod key;
pub mod limits;
pub mod list;
pub mod listpack;
pub mod murmur;
pub mod ordered;
pub mod pool;
pub mod records;
pub mod set;
pub mod simd;
pub mod sorted_chunks;
pub mod sorted_set;
pub mod stream;
pub mod ziplist;
pub mod zipmap;

pub use buffer::Buffer;
pub use hash::Hash;
pub use limits::{Growth, Limits};
pub use list::List;
pub use set::Set;
pub use sorted_set::{LargeSortedSet, SortedSet};
pub use stream::Stream;

// The unit tests use the same allocator as the binary.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: ringfort_heap::Allocator = ringfort_heap::Allocator;
