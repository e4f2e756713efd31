//! Rate limiting for warnings that remote peers can cause, such as TLS failures. Each reason is a
//! warning once a minute, and `verbose` otherwise.

const PERIOD_MS: u64 = 60_000;
/// The maximum number of distinct warnings about TLS failures, or about forbidden HTTP requests,
/// that are logged per minute, because a peer can vary some reasons.
const WARNINGS_MAX: usize = 16;

/// Remembers the warnings of the current minute.
#[derive(Debug, Default)]
pub struct WarningLimiter {
    warned_reasons: Vec<String>,
    /// The end of the period in which repeated warnings are suppressed, in monotonic milliseconds.
    until_ms: u64,
}

impl WarningLimiter {
    /// Returns whether `reason` is to be logged as a warning now, and records that it was.
    pub fn should_warn(&mut self, reason: &str, now_ms: u64) -> bool {
        if now_ms >= self.until_ms {
            *self = WarningLimiter { warned_reasons: Vec::new(), until_ms: now_ms + PERIOD_MS };
        }
        let should_warn = self.warned_reasons.len() < WARNINGS_MAX
            && !self.warned_reasons.iter().any(|warned| warned == reason);
        if should_warn {
            self.warned_reasons.push(reason.to_owned());
        }
        should_warn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_warns_once_per_period_up_to_a_limit() {
        let mut limiter = WarningLimiter::default();
        let failures = [("a", 0), ("a", 1), ("b", 2), ("a", PERIOD_MS)];
        assert_eq!(
            failures.map(|(reason, ms)| limiter.should_warn(reason, ms)),
            [true, false, true, true]
        );
        let more = (0..100).filter(|number| limiter.should_warn(&number.to_string(), PERIOD_MS));
        assert_eq!(more.count(), WARNINGS_MAX - 1);
    }
}
