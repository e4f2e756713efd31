//! Detects a length in a full sync's framing that has grown in transit.
//!
//! The replica then takes the primary's later PINGs and writes for the rest of a counted RDB or of a
//! frame. The link is never silent, so it does not time out. But a primary sends such a *body*
//! without a pause, so a body that only trickles in has ended already.

use std::ops::Range;

/// No usable link is slower than this.
const BYTES_PER_MS_MIN: u64 = 1;

/// Measures how long the current body has made next to no progress.
#[derive(Debug, Default)]
pub struct BodyTimer {
    /// The positions that were missing when the measurement began.
    missing: Range<u64>,
    waited_ms: u64,
    heard_ms: u64,
}

impl BodyTimer {
    /// Handles input after which the positions `missing` of the current body have yet to arrive.
    /// Returns whether that body has trickled for longer than `timeout_ms`.
    pub fn handle_input(&mut self, missing: Range<u64>, timeout_ms: u64, now_ms: u64) -> bool {
        let is_same_body = !missing.is_empty() && missing.end == self.missing.end;
        let arrived_bytes = missing.start.saturating_sub(self.missing.start);
        if !is_same_body || arrived_bytes >= timeout_ms * BYTES_PER_MS_MIN {
            *self = BodyTimer { missing, waited_ms: 0, heard_ms: now_ms };
            return false;
        }
        // A long silence is an outage or a busy node, after which the transfer can continue.
        self.waited_ms += now_ms.saturating_sub(self.heard_ms).min(timeout_ms / 4);
        self.heard_ms = now_ms;
        self.waited_ms > timeout_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT_MS: u64 = 60_000;

    /// Returns the number of the first of 100 inputs, `gap_ms` apart, that ends the transfer.
    fn first_expiry(gap_ms: u64, missing: impl Fn(u64) -> Range<u64>) -> Option<u64> {
        let mut timer = BodyTimer::default();
        (0..100).find(|&input| timer.handle_input(missing(input), TIMEOUT_MS, input * gap_ms))
    }

    #[test]
    fn pings_in_place_of_a_body_end_the_transfer_after_the_timeout() {
        assert_eq!(first_expiry(10_000, |input| 14 * input..65_536), Some(7));
    }

    #[test]
    fn a_slow_link_continues() {
        assert_eq!(first_expiry(10_000, |input| 11_000 * input..1 << 30), None);
    }

    #[test]
    fn small_bodies_and_the_input_between_bodies_may_be_rare() {
        assert_eq!(first_expiry(10_000, |input| 14 * input..14 * input + 1), None);
        assert_eq!(first_expiry(10_000, |_| 0..0), None);
    }

    #[test]
    fn each_outage_counts_as_a_quarter_of_the_timeout() {
        assert_eq!(first_expiry(10 * TIMEOUT_MS, |input| input..1000), Some(5));
    }
}
