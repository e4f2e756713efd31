//! The settings of a list's nodes. Their size limit also applies to a list that is a single listpack.

use crate::Limits;

/// The size limit for one listpack of a list, and how many of them stay uncompressed.
///
/// Source: `list-max-listpack-size` in `redis.conf` of Redis 7.2, and `quicklistNodeExceedsLimit`
/// in its `src/quicklist.c` for the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    bytes_max: u32,
    /// `None` if only the bytes are limited.
    count_max: Option<u32>,
    /// `list-compress-depth`: the uncompressed nodes at each end. 0 turns compression off.
    compress_depth: u32,
}

impl Limit {
    /// The maximum size of a node when `list-max-listpack-size` gives an element count.
    const COUNTED_BYTES_MAX: u32 = 8192;

    pub fn bytes(bytes_max: u32) -> Limit {
        Limit { bytes_max, count_max: None, compress_depth: 0 }
    }

    pub fn count(count_max: u32) -> Limit {
        Limit { count_max: Some(count_max), ..Limit::bytes(Limit::COUNTED_BYTES_MAX) }
    }

    pub fn compressed_from(self, compress_depth: u32) -> Limit {
        Limit { compress_depth, ..self }
    }

    #[inline]
    pub fn of(limits: &Limits) -> Limit {
        Limit::of_setting(limits.list_max_listpack_size).compressed_from(limits.list_compress_depth)
    }

    /// Converts a `list-max-listpack-size` value: an element count if positive, 4 to 64 KiB for -1
    /// to -5.
    #[inline]
    pub fn of_setting(setting: i32) -> Limit {
        match setting {
            0.. => Limit::count(setting.max(1) as u32),
            _ => Limit::bytes(2048 << setting.max(-5).unsigned_abs()),
        }
    }

    /// Whether a listpack of `bytes` bytes and `count` elements is within this limit.
    #[inline]
    pub fn admits(self, bytes: usize, count: usize) -> bool {
        bytes <= self.bytes_max() && self.count_max.is_none_or(|max| count <= max as usize)
    }

    /// Whether a list of `bytes` bytes and `count` elements has shrunk enough to convert back to a
    /// single listpack. The threshold is half the limit, so that a list near the limit does not
    /// convert back and forth.
    pub fn admits_shrunk(self, bytes: usize, count: usize) -> bool {
        self.admits_loaded(2 * bytes, 2 * count)
    }

    /// Whether a list of `bytes` bytes and `count` elements, loaded from an RDB, is stored as a
    /// single listpack. With a count limit, the size is not checked.
    pub fn admits_loaded(self, bytes: usize, count: usize) -> bool {
        match self.count_max {
            None => bytes <= self.bytes_max(),
            Some(max) => count <= max as usize,
        }
    }

    /// The maximum size in bytes of any listpack within this limit.
    #[inline]
    pub fn bytes_max(self) -> usize {
        self.bytes_max as usize
    }

    #[inline]
    pub(super) fn compress_depth(self) -> usize {
        self.compress_depth as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_selects_a_byte_or_element_limit() {
        for (setting, limit) in [
            (-1, Limit::bytes(4096)),
            (-2, Limit::bytes(8192)),
            (-5, Limit::bytes(65_536)),
            (-6, Limit::bytes(65_536)),
            (i32::MIN, Limit::bytes(65_536)),
            (0, Limit::count(1)),
            (1, Limit::count(1)),
            (128, Limit::count(128)),
        ] {
            assert_eq!(Limit::of_setting(setting), limit, "{setting}");
        }
    }

    #[test]
    fn limits_are_inclusive() {
        let bytes = Limit::bytes(100);
        let count = Limit::count(3);
        assert!(bytes.admits(100, 1000) && !bytes.admits(101, 1));
        assert!(count.admits(8192, 3) && !count.admits(8193, 1) && !count.admits(10, 4));
        assert!(bytes.admits_shrunk(50, 1000) && !bytes.admits_shrunk(51, 1));
        assert!(count.admits_shrunk(9000, 1) && !count.admits_shrunk(10, 2));
        assert!(bytes.admits_loaded(100, 1000) && !bytes.admits_loaded(101, 1));
        assert!(count.admits_loaded(9000, 3) && !count.admits_loaded(10, 4));
        assert!(!Limit::count(1).admits_shrunk(10, 1));
    }
}
