//! Rate limiting for warnings that remote peers can cause, such as TLS failures. Each reason is a
//! warning once a minute, and `verbose` otherwise.

const PERIOD_MS: u64 = 60_000;
/// The maximum number of distinct warnings about TLS failures, or about forbidden HTTP requests,
/// that are logged per minute, because a peer can vary some reasons.
const WARNINGS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct WarningLimiter {
    told: Vec<String>,
    /// The end of the period in which repeated warnings are suppressed, in monotonic milliseconds.
    until_ms: u64,
}

impl WarningLimiter {
    pub(crate) fn is_news(&mut self, reason: &str, now_ms: u64) -> bool {
        if now_ms >= self.until_ms {
            *self = WarningLimiter { told: Vec::new(), until_ms: now_ms + PERIOD_MS };
        }
        let is_news =
            self.told.len() < WARNINGS_MAX && !self.told.iter().any(|told| told == reason);
        if is_news {
            self.told.push(reason.to_owned());
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_warns_once_per_period_up_to_a_limit() {
        let mut limiter = WarningLimiter::default();
        let news = [("a", 0), ("a", 1), ("b", 2), ("a", PERIOD_MS)];
        assert_eq!(news.map(|(reason, ms)| limiter.is_news(reason, ms)), [true, false, true, true]);
        let more = (0..100).filter(|number| limiter.is_news(&number.to_string(), PERIOD_MS));
        assert_eq!(more.count(), WARNINGS_MAX - 1);
    }
}
