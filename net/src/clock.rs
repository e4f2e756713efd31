//! Time: the wall clock, a monotonic clock, and a tick counter cheap enough to time single
//! commands.
//!
//! This module has no policy. Only the IO layer reads these clocks; protocol code receives `now` as
//! an argument.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Milliseconds since the Unix epoch.
#[inline]
pub fn wall_clock_ms() -> i64 {
    wall_clock_us() / 1000
}

/// Microseconds since the Unix epoch.
#[inline]
pub fn wall_clock_us() -> i64 {
    #[cfg(feature = "simulation")]
    if let Some(now_us) = crate::simulation::read_clock_us() {
        return crate::simulation::wall_clock_us(now_us);
    }
    read_us(libc::CLOCK_REALTIME)
}

/// Returns `CLOCK_MONOTONIC` in microseconds. It never goes backwards, and the drivers' timers use
/// it too.
#[inline]
pub fn monotonic_us() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(now_us) = crate::simulation::read_clock_us() {
        return now_us;
    }
    read_us(libc::CLOCK_MONOTONIC) as u64
}

/// Reads a clock that always exists. The standard library's clocks take twice the instructions.
#[inline]
fn read_us(clock: libc::clockid_t) -> i64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writing.
    unsafe { libc::clock_gettime(clock, &mut time) };
    time.tv_sec * 1_000_000 + time.tv_nsec / 1000
}

/// A reading of the tick counter. That is the CPU's time stamp counter if it runs at a constant
/// rate in all power states, and otherwise the monotonic clock in nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ticks(u64);

impl Ticks {
    /// Reads the tick counter, a cheap monotonic clock (about 10 ns per call).
    #[inline]
    pub fn now() -> Ticks {
        #[cfg(feature = "simulation")]
        if let Some(now_us) = crate::simulation::read_clock_us() {
            return Ticks(now_us * 1000);
        }
        // Choose the source with one relaxed load, because this runs for every command.
        Ticks(if COUNTER.load(Ordering::Relaxed) { counter() } else { Self::read() })
    }

    /// Reads the tick counter on the slow path, used before calibration or if the CPU's time stamp
    /// counter is unreliable.
    #[cold]
    fn read() -> u64 {
        if scale().counter { counter() } else { nanoseconds() }
    }

    /// Nanoseconds from `earlier` to `self`; 0 if that is negative.
    #[inline]
    pub fn since_ns(self, earlier: Ticks) -> u64 {
        let ticks = self.0.saturating_sub(earlier.0);
        ((u128::from(ticks) * u128::from(scale().ns_per_tick_32)) >> 32) as u64
    }

    /// Returns the tick counter reading `ns` nanoseconds after this one.
    #[inline]
    pub fn plus_ns(self, ns: u32) -> Ticks {
        Ticks(self.0 + (u64::from(ns) << 32) / scale().ns_per_tick_32.max(1))
    }

    /// Returns the tick counter reading `ns` nanoseconds before this one.
    pub fn minus_ns(self, ns: u64) -> Ticks {
        let ticks = (u128::from(ns) << 32) / u128::from(scale().ns_per_tick_32.max(1));
        Ticks(self.0.saturating_sub(ticks as u64))
    }

    /// Measures the rate of the CPU's time stamp counter now, which takes a few milliseconds,
    /// instead of at first use. Also enables the fast path of [`Ticks::now`].
    pub fn calibrate() {
        COUNTER.store(scale().counter, Ordering::Relaxed);
    }
}

/// Set once calibration has found that the CPU's time stamp counter is usable.
static COUNTER: AtomicBool = AtomicBool::new(false);

struct Scale {
    counter: bool,
    /// Nanoseconds per tick as a 32.32 fixed-point number.
    ns_per_tick_32: u64,
}

const NANOSECONDS: Scale = Scale { counter: false, ns_per_tick_32: 1 << 32 };

#[inline]
fn scale() -> &'static Scale {
    #[cfg(feature = "simulation")]
    if crate::simulation::now_us().is_some() {
        return &NANOSECONDS;
    }
    static SCALE: OnceLock<Scale> = OnceLock::new();
    SCALE.get_or_init(|| {
        if has_constant_counter() {
            let start = Instant::now();
            let ticks = counter();
            while start.elapsed() < Duration::from_millis(5) {
                std::hint::spin_loop();
            }
            let elapsed_ns = start.elapsed().as_nanos();
            let ticks = counter().wrapping_sub(ticks);
            if ticks > 0 && ticks < u64::MAX / 2 {
                return Scale {
                    counter: true,
                    ns_per_tick_32: ((elapsed_ns << 32) / u128::from(ticks)) as u64,
                };
            }
        }
        NANOSECONDS
    })
}

fn nanoseconds() -> u64 {
    static START: OnceLock<Instant> = OnceLock::new();
    START.get_or_init(Instant::now).elapsed().as_nanos() as u64
}

#[cfg(target_arch = "x86_64")]
#[inline]
fn counter() -> u64 {
    // SAFETY: rdtsc exists on every x86-64 processor and touches no memory.
    unsafe { std::arch::x86_64::_rdtsc() }
}

#[cfg(not(target_arch = "x86_64"))]
fn counter() -> u64 {
    0
}

/// Whether the x86 time stamp counter is usable as a clock: either the kernel uses it as its clock
/// source, which it does only after checking it on all CPUs, or the CPU flags report it as constant
/// and nonstop.
fn has_constant_counter() -> bool {
    let source = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
    cfg!(target_arch = "x86_64")
        && std::fs::read_to_string(source).is_ok_and(|name| name.trim() == "tsc")
        || has_counter_flags()
}

/// Whether the CPU flags report a constant, nonstop time stamp counter. This is needed in virtual
/// machines, where the kernel prefers a paravirtual clock (kvm-clock).
fn has_counter_flags() -> bool {
    let info = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let flags = info.lines().find(|line| line.starts_with("flags"));
    cfg!(target_arch = "x86_64")
        && flags.is_some_and(|flags| {
            let has = |name| flags.split_ascii_whitespace().any(|flag| flag == name);
            has("constant_tsc") && has("nonstop_tsc")
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_monotonic_and_match_the_monotonic_clock() {
        Ticks::calibrate();
        let start = Instant::now();
        let ticks = Ticks::now();
        while start.elapsed() < Duration::from_millis(20) {
            std::hint::spin_loop();
        }
        let elapsed_us = start.elapsed().as_micros() as u64;
        let measured_us = Ticks::now().since_ns(ticks) / 1000;
        // The bounds are loose: they catch only a grossly wrong scale, such as a factor of 1,000.
        assert!(
            measured_us >= 10_000 && measured_us / 10 <= elapsed_us.max(1),
            "{measured_us} {elapsed_us}"
        );
        assert_eq!(ticks.since_ns(Ticks::now()), 0);
        assert!(ticks.plus_ns(1_000_000).since_ns(ticks).abs_diff(1_000_000) < 1000);
    }

    #[test]
    fn wall_clock_is_after_2020() {
        assert!(wall_clock_ms() > 1_577_836_800_000);
        assert!(monotonic_us() <= monotonic_us());
    }
}
