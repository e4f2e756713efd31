//! Polls for conditions that a server does not signal.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::error::Failure;

/// How long a benchmark polls for a condition, such as a cluster forming or recovering, before it
/// fails.
const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

pub fn wait_until(
    condition: &str,
    is_met: impl FnMut() -> Result<bool, Failure>,
) -> Result<(), Failure> {
    poll_until(condition, POLL_INTERVAL, is_met)
}

/// Polls `is_met` until it returns true, and fails after a minute with `condition` in the message.
/// It sleeps for `pause` between checks, where [`wait_until`] sleeps for a millisecond. Use it when
/// a check loads the server.
pub fn poll_until(
    condition: &str,
    pause: Duration,
    mut is_met: impl FnMut() -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let deadline = Instant::now() + TIMEOUT;
    while !is_met()? {
        if Instant::now() > deadline {
            return Err(Failure::Setup(format!(
                "timed out after {} s waiting until {condition}",
                TIMEOUT.as_secs()
            )));
        }
        sleep(pause);
    }
    Ok(())
}
