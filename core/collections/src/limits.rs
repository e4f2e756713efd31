//! Size limits for the packed encodings and for list and stream nodes: `*-max-listpack-*` and
//! similar directives.

use ringfort_resp::args::Args;
use ringfort_resp::error::Error;

use super::arena;

/// The configured size limits of the compact encodings, such as `hash-max-listpack-entries`. The
/// defaults are the same as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// `list-max-listpack-size`: a maximum number of elements if positive, or -1 to -5 for a
    /// maximum size of 4 to 64 KiB.
    pub list_max_listpack_size: i32,
    /// The nodes at each end of a list that stay uncompressed, or 0 for all.
    pub list_compress_depth: u32,
    pub hash_max_listpack_entries: usize,
    /// The maximum length of a field name or value in a packed hash, in bytes.
    pub hash_max_listpack_value: usize,
    pub set_max_intset_entries: usize,
    pub set_max_listpack_entries: usize,
    /// The maximum length of a member of a packed set, in bytes.
    pub set_max_listpack_value: usize,
    pub zset_max_listpack_entries: usize,
    /// The maximum length of a member of a packed sorted set, in bytes.
    pub zset_max_listpack_value: usize,
    /// The maximum size of a sparse HyperLogLog, in bytes.
    pub hll_sparse_max_bytes: usize,
    /// The maximum size of a stream node in bytes, or 0 for no limit.
    pub stream_node_max_bytes: usize,
    /// The maximum number of entries in a stream node, or 0 for no limit.
    pub stream_node_max_entries: usize,
    /// The most bytes that commands let the members of one large set, hash or sorted set occupy in
    /// its arena. No directive sets this; tests lower it.
    pub collection_bytes_max: usize,
}

impl Limits {
    /// Returns an error if `growth` would take a collection that uses `used_bytes` of its arena
    /// over the size limit.
    #[inline]
    pub fn check_room(&self, used_bytes: usize, growth: Growth) -> Result<(), Error> {
        let fits = used_bytes + growth.arena_bytes <= self.collection_bytes_max;
        if fits { Ok(()) } else { Err(Error::COLLECTION_FULL) }
    }
}

/// An upper bound on the arena space that a command adds to a collection. Commands check it before
/// their first write, so that a rejected command changes nothing.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    arena_bytes: usize,
}

impl Growth {
    pub const NONE: Growth = Growth { arena_bytes: 0 };

    /// Returns an upper bound on a collection's growth in bytes from adding `count` members or
    /// fields whose names and values total `bytes`.
    #[inline]
    pub fn of(count: usize, bytes: usize) -> Growth {
        /// An upper bound on the bytes stored with each member or field besides its name and value:
        /// a score, or a field's length and expiry time.
        const LAYOUT_BYTES_MAX: usize = 24;
        Growth { arena_bytes: arena::bytes_for(count, bytes + count * LAYOUT_BYTES_MAX) }
    }

    /// Returns an upper bound on a collection's growth in bytes from adding each of the command
    /// arguments `args` as a member or field.
    #[inline]
    pub fn of_args(args: &Args) -> Growth {
        Growth::of(args.len(), args.bytes())
    }
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            list_max_listpack_size: -2,
            list_compress_depth: 0,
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
