//! The limits of packed collections and of nodes: the settings `*-max-listpack-*` and their like.

use super::arena;
use crate::error::Error;
use crate::resp::args::Args;

/// The settings of one node. Defaults are those of Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// `list-max-listpack-size`: negative: -1 to -5 for 4 to 64 KiB; positive: elements.
    pub list_max_listpack_size: i32,
    pub hash_max_listpack_entries: usize,
    /// Bytes of a field or value.
    pub hash_max_listpack_value: usize,
    pub set_max_intset_entries: usize,
    pub set_max_listpack_entries: usize,
    /// Bytes of a member.
    pub set_max_listpack_value: usize,
    pub zset_max_listpack_entries: usize,
    /// Bytes of a member.
    pub zset_max_listpack_value: usize,
    /// Bytes of a sparse HyperLogLog.
    pub hll_sparse_max_bytes: usize,
    /// Bytes of a stream's node; 0: no limit.
    pub stream_node_max_bytes: usize,
    /// Entries of a stream's node; 0: no limit.
    pub stream_node_max_entries: usize,
    /// Arena bytes that commands let one set, hash or sorted set occupy. No directive sets this;
    /// tests lower it.
    pub collection_bytes_max: usize,
}

impl Limits {
    /// Checks that a collection which occupies `used_bytes` of its arena can take `growth`.
    #[inline]
    pub fn check_room(&self, used_bytes: usize, growth: Growth) -> Result<(), Error> {
        let fits = used_bytes + growth.arena_bytes <= self.collection_bytes_max;
        if fits { Ok(()) } else { Err(Error::COLLECTION_FULL) }
    }
}

/// An upper bound of the arena space that a command adds to a collection. Commands check it before
/// their first change, so that one that is refused leaves its keys as they were.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    arena_bytes: usize,
}

impl Growth {
    pub const NONE: Growth = Growth { arena_bytes: 0 };

    /// For `count` members or fields, whose names and values have `bytes` in total.
    #[inline]
    pub fn of(count: usize, bytes: usize) -> Growth {
        /// A score, or a field's length and expiry time.
        const LAYOUT_BYTES_MAX: usize = 24;
        Growth { arena_bytes: arena::bytes_for(count, bytes + count * LAYOUT_BYTES_MAX) }
    }

    /// For one member or field for each argument.
    #[inline]
    pub fn of_args(args: &Args) -> Growth {
        Growth::of(args.len(), args.bytes())
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            list_max_listpack_size: -2,
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
            hll_sparse_max_bytes: 3000,
            stream_node_max_bytes: 4096,
            stream_node_max_entries: 100,
            collection_bytes_max: arena::USABLE_BYTES,
        }
    }
}
