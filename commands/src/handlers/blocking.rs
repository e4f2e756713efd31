//! Parses the timeouts of blocking commands.

use ringfort_resp::error::Error;
use ringfort_resp::text::number;

/// Converts a timeout in fractional seconds to a deadline in Unix milliseconds. Returns `None` for
/// a timeout of 0, which never expires.
pub fn deadline_in_seconds(seconds: &[u8], now: i64) -> Result<Option<i64>, Error> {
    let seconds = number::parse_double(seconds)
        .ok_or(Error::new("ERR timeout is not a float or out of range"))?;
    let ms = seconds * 1000.0;
    if ms < 0.0 {
        return Err(Error::new("ERR timeout is negative"));
    }
    // Round up to a whole millisecond.
    let ms = ms.ceil();
    if ms >= i64::MAX as f64 {
        return Err(Error::new("ERR timeout is out of range"));
    }
    after(ms as i64, now)
}

/// Converts a timeout in milliseconds to a deadline in Unix milliseconds. Returns `None` for a
/// timeout of 0, which never expires.
pub fn deadline_in_ms(ms: &[u8], now: i64) -> Result<Option<i64>, Error> {
    let ms = number::parse_integer(ms)
        .ok_or(Error::new("ERR timeout is not an integer or out of range"))?;
    if ms < 0 {
        return Err(Error::new("ERR timeout is negative"));
    }
    after(ms, now)
}

fn after(ms: i64, now: i64) -> Result<Option<i64>, Error> {
    match ms {
        0 => Ok(None),
        _ => now.checked_add(ms).map(Some).ok_or(Error::new("ERR timeout is out of range")),
    }
}
