//! Raises the open file limit to fit `maxclients`, or lowers `maxclients` to fit the limit.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringfort_resp::log_text;
use ringfort_server::os_error_text;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The soft limit that the process takes if the hard limit allows it. Connections to other nodes
/// cannot all be counted in advance, and unused descriptors cost nothing. A hard limit may be a
/// billion, which would stall a sentinel's script that closes every possible descriptor.
const SOFT_LIMIT: u64 = 1 << 20;

/// The number of descriptors that the role needs in addition to its clients.
static RESERVED: AtomicU64 = AtomicU64::new(0);

/// Sets the number of descriptors that every later [`make_room`] keeps from the clients.
pub fn reserve(files: u64) {
    RESERVED.store(files, Relaxed);
}

/// Raises the open file limit to at least `maxclients` plus the reserve if possible. Returns the
/// number of clients that fit, or an error (already logged) if none fit.
pub fn make_room(maxclients: u32) -> io::Result<u32> {
    let reserved = RESERVED.load(Relaxed);
    let limits = getrlimit(Resource::Nofile);
    let soft = limits.current.unwrap_or(u64::MAX);
    let hard = limits.maximum.unwrap_or(u64::MAX);
    let wanted = u64::from(maxclients) + reserved;
    let target = wanted.max(hard.min(SOFT_LIMIT));
    if soft >= target {
        return Ok(maxclients);
    }
    // Raising the hard limit requires privileges. Without them, raise the soft limit to the hard
    // limit.
    let refusal = match set_limits(target, hard.max(target)) {
        Ok(()) => {
            ringfort_server::notice!("Raised the open file limit from {soft} to {target}");
            return Ok(maxclients);
        }
        Err(error) => os_error_text(&error),
    };
    let reached = set_limits(hard, hard).map_or(soft, |()| hard);
    if reached >= wanted {
        return Ok(maxclients);
    }
    if reached <= reserved {
        ringfort_server::warning!(
            "Exiting, because the open file limit of {soft} is too low. Raise 'ulimit -n' to \
             {wanted} or more"
        );
        return Err(io::Error::from_raw_os_error(libc::EMFILE));
    }
    let possible = u32::try_from(reached - reserved).unwrap_or(u32::MAX).min(maxclients);
    ringfort_server::warning!("maxclients {maxclients} needs an open file limit of {wanted}");
    ringfort_server::warning!(
        "{} {wanted} because of OS error: {refusal}.",
        log_text::OPEN_FILES_REFUSED
    );
    ringfort_server::warning!(
        "Lowered maxclients to {possible} to fit the open file limit of {reached}. Raise \
         'ulimit -n' to allow more clients"
    );
    Ok(possible)
}

fn set_limits(soft: u64, hard: u64) -> io::Result<()> {
    Ok(setrlimit(Resource::Nofile, Rlimit { current: Some(soft), maximum: Some(hard) })?)
}
