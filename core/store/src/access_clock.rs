//! The access clock of an entry: the time of its last access, or how often it is accessed.
//!
//! An entry has 21 bits of access clock. LRU: seconds, wrapping after 24 days. LFU: 13 bits of
//! minutes and an 8-bit logarithmic counter that decays with time. Source of the LFU rules:
//! redis.io, "Key eviction", "The new LFU mode".

use crate::rdb::AccessHint;

const CLOCK_BITS: u32 = 21;
/// The bits of an access clock. The LRU clock wraps around after this value.
pub const CLOCK_MASK: u32 = (1 << CLOCK_BITS) - 1;

/// With LFU, the counter is in the low bits of the clock, and the minutes are above it.
const COUNTER_BITS: u32 = 8;
const COUNTER_MASK: u32 = (1 << COUNTER_BITS) - 1;
const MINUTES_MASK: u32 = (1 << (CLOCK_BITS - COUNTER_BITS)) - 1;

/// What the entries' access clocks hold, which depends on the eviction policy.
#[derive(Clone, Copy, Debug)]
pub enum AccessClock {
    /// The policy does not use them.
    Unused,
    /// The time of the last access (LRU) or modification (LRM).
    Time,
    /// An LFU counter, which is decremented after each `decay_minutes` of idle time.
    Counter { decay_minutes: u32 },
}

impl AccessClock {
    /// Converts an entry's clock to the hint stored in an RDB file or sent to a replica.
    #[inline]
    pub fn hint(self, access: u32, now: i64) -> AccessHint {
        match self {
            AccessClock::Unused => AccessHint::None,
            AccessClock::Time => AccessHint::IdleSeconds(idle_seconds(access, now)),
            AccessClock::Counter { decay_minutes } => {
                AccessHint::Frequency(decayed_counter(access, decay_minutes, now) as u8)
            }
        }
    }
}

/// Returns the LRU clock for the time `now`, in Unix milliseconds.
#[inline]
pub fn lru_clock(now: i64) -> u32 {
    (now / 1000) as u32 & CLOCK_MASK
}

/// Returns the minutes of the LFU clock for the time `now`, in Unix milliseconds.
#[inline]
pub fn minutes_clock(now: i64) -> u32 {
    (now / 60_000) as u32 & MINUTES_MASK
}

/// Returns the seconds since the last access (OBJECT IDLETIME).
#[inline]
pub fn idle_seconds(access: u32, now: i64) -> u64 {
    u64::from(lru_clock(now).wrapping_sub(access) & CLOCK_MASK)
}

/// Returns the LFU counter, decayed to `now`.
#[inline]
pub fn decayed_counter(access: u32, decay_minutes: u32, now: i64) -> u32 {
    let counter = access & COUNTER_MASK;
    let elapsed = minutes_clock(now).wrapping_sub(access >> COUNTER_BITS) & MINUTES_MASK;
    if elapsed == 0 || decay_minutes == 0 {
        return counter;
    }
    counter.saturating_sub(elapsed / decay_minutes)
}
