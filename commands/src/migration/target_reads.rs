//! Estimates how much the target of a slot migration reads from its tier for each forwarded write.
//!
//! A write of 50 bytes may cost the target a whole value. Counted by its own size, it would take
//! nearly all of the target's time from the sweep, and seconds of such work would be queued.

/// The estimate covers at most about this many recent writes.
const WRITES_MAX: usize = 1 << 14;

#[derive(Default)]
pub(super) struct TargetReads {
    writes: usize,
    read_bytes: usize,
}

impl TargetReads {
    pub(super) fn note_sent(&mut self, writes: usize) {
        self.writes += writes;
        if self.writes > WRITES_MAX {
            self.writes /= 2;
            self.read_bytes /= 2;
        }
    }

    pub(super) fn note_read(&mut self, bytes: usize) {
        self.read_bytes += bytes;
    }

    pub(super) fn bytes_for(&self, writes: usize) -> usize {
        writes * self.read_bytes.checked_div(self.writes).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_recent_writes() {
        let mut reads = TargetReads::default();
        assert_eq!(reads.bytes_for(10), 0);
        reads.note_sent(100);
        reads.note_read(400_000);
        assert_eq!(reads.bytes_for(10), 40_000);
        (0..1000).for_each(|_| reads.note_sent(200));
        assert_eq!(reads.bytes_for(10), 0);
    }
}
