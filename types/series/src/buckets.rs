//! Divides time into buckets of equal length.

use crate::samples::Time;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Buckets {
    /// From 1 to `i64::MAX`.
    pub duration_ms: u64,
    /// A time at which a bucket starts.
    pub alignment: Time,
}

/// The first bucket is cut off at the time 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bucket {
    pub start: Time,
    /// The start of the next one.
    pub end: Time,
}

impl Buckets {
    #[inline]
    pub fn of(self, time: Time) -> Bucket {
        let Buckets { duration_ms, alignment } = self;
        let offset = match time.checked_sub(alignment) {
            Some(since) => since % duration_ms,
            None => duration_ms - 1 - (alignment - time - 1) % duration_ms,
        };
        Bucket {
            start: time.saturating_sub(offset),
            end: time.saturating_add(duration_ms - offset),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_aligned_on_both_sides_of_the_alignment() {
        let bounds = |time| {
            let Bucket { start, end } = Buckets { duration_ms: 10, alignment: 23 }.of(time);
            start..end
        };
        assert_eq!([0, 2, 3, 22, 23, 40].map(bounds), [0..3, 0..3, 3..13, 13..23, 23..33, 33..43]);
    }
}
