//! Counts the recently active connections, in windows of half a millisecond, to decide whether to
//! spin.
//!
//! With only a few, each waits for its reply before sending more, so a worker that sleeps in
//! between adds latency and spinning pays off. With many, requests accumulate while the worker
//! sleeps, which is cheaper than spinning and does no harm. Nor does spinning pay off between long
//! transfers, next to which a wake-up is short.

#[derive(Debug, Default)]
pub struct Activity {
    /// The sequence number of the current time window for counting active connections. Each
    /// connection remembers the window in which it was last counted.
    window: u32,
    started_us: u64,
    counted: u32,
    last: u32,
}

impl Activity {
    const WINDOW_US: u64 = 500;
    const FEW: u32 = 4;

    pub fn tick(&mut self, now_us: u64) {
        if now_us - self.started_us >= Self::WINDOW_US {
            self.started_us = now_us;
            self.window = self.window.wrapping_add(1);
            self.last = std::mem::take(&mut self.counted);
        }
    }

    /// Counts a connection as active in the current time window, unless `window`, the one in which
    /// it was last counted, is already that one. Updates `window`.
    #[inline]
    pub fn note(&mut self, window: &mut u32) {
        if *window != self.window {
            *window = self.window;
            self.counted += 1;
        }
    }

    /// Records that a connection has received or is sent `bytes` at once.
    #[inline]
    pub fn note_transfer(&mut self, bytes: usize) {
        const LONG_BYTES: usize = 16 << 10;
        if bytes >= LONG_BYTES {
            self.counted = self.counted.max(Self::FEW + 1);
        }
    }

    /// Returns whether only a few connections were active in the current and the previous time
    /// window, so that spinning before sleeping pays off.
    #[inline]
    pub fn is_low(&self) -> bool {
        self.last.max(self.counted) <= Self::FEW
    }
}
