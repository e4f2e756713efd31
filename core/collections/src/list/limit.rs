//! The size limit for one list node, which also applies to a list stored as a single listpack.

/// The size limit for one listpack of a list.
///
/// Source: `list-max-listpack-size` in `redis.conf` of Redis 7.2, and `quicklistNodeExceedsLimit`
/// in its `src/quicklist.c` for the comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// A list node's listpack may have at most this many bytes.
    Bytes(usize),
    /// A list node's listpack may have at most this many elements. Its size is also limited to
    /// [`Limit::COUNTED_BYTES_MAX`].
    Count(usize),
}

impl Limit {
    /// The maximum size in bytes of a list node when `list-max-listpack-size` gives an element
    /// count.
    const COUNTED_BYTES_MAX: usize = 8192;

    /// Converts a `list-max-listpack-size` value: an element count if positive, 4 to 64 KiB for -1
    /// to -5.
    pub fn of_setting(setting: i64) -> Limit {
        match setting {
            0.. => Limit::Count(setting.max(1) as usize),
            _ => Limit::Bytes(2048 << setting.max(-5).unsigned_abs()),
        }
    }

    /// Whether a listpack of `bytes` bytes and `count` elements is within this
    /// `list-max-listpack-size` limit.
    #[inline]
    pub fn admits(self, bytes: usize, count: usize) -> bool {
        match self {
            Limit::Bytes(max) => bytes <= max,
            Limit::Count(max) => count <= max && bytes <= Limit::COUNTED_BYTES_MAX,
        }
    }

    /// Whether a list of `bytes` bytes and `count` elements has shrunk enough to convert back to a
    /// single listpack. The threshold is half the limit, so that a list near the limit does not
    /// convert back and forth.
    pub fn admits_shrunk(self, bytes: usize, count: usize) -> bool {
        match self {
            Limit::Bytes(max) => bytes <= max / 2,
            Limit::Count(max) => count <= max / 2,
        }
    }

    /// Whether a list of `bytes` bytes and `count` elements, loaded from an RDB, is stored as a
    /// single listpack. With a count limit, the size is not checked.
    pub fn admits_loaded(self, bytes: usize, count: usize) -> bool {
        match self {
            Limit::Bytes(max) => bytes <= max,
            Limit::Count(max) => count <= max,
        }
    }

    /// The maximum size in bytes of any listpack within this `list-max-listpack-size` limit.
    #[inline]
    pub fn bytes_max(self) -> usize {
        match self {
            Limit::Bytes(max) => max,
            Limit::Count(_) => Limit::COUNTED_BYTES_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_selects_a_byte_or_element_limit() {
        for (setting, limit) in [
            (-1, Limit::Bytes(4096)),
            (-2, Limit::Bytes(8192)),
            (-5, Limit::Bytes(65_536)),
            (-6, Limit::Bytes(65_536)),
            (i64::MIN, Limit::Bytes(65_536)),
            (0, Limit::Count(1)),
            (1, Limit::Count(1)),
            (128, Limit::Count(128)),
        ] {
            assert_eq!(Limit::of_setting(setting), limit, "{setting}");
        }
    }

    #[test]
    fn limits_are_inclusive() {
        let (bytes, count) = (Limit::Bytes(100), Limit::Count(3));
        assert!(bytes.admits(100, 1000) && !bytes.admits(101, 1));
        assert!(count.admits(8192, 3) && !count.admits(8193, 1) && !count.admits(10, 4));
        assert!(bytes.admits_shrunk(50, 1000) && !bytes.admits_shrunk(51, 1));
        assert!(count.admits_shrunk(9000, 1) && !count.admits_shrunk(10, 2));
        assert!(bytes.admits_loaded(100, 1000) && !bytes.admits_loaded(101, 1));
        assert!(count.admits_loaded(9000, 3) && !count.admits_loaded(10, 4));
        assert!(!Limit::Count(1).admits_shrunk(10, 1));
    }
}
