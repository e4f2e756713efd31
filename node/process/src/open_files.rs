//! Raises the open file limit to fit `maxclients`, or lowers `maxclients` to fit the limit.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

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
            ringfort_server::notice!(
                "Increased maximum number of open files to {target} (it was originally set to \
                 {soft})."
            );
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
            "Your current 'ulimit -n' of {soft} is not enough for the server to start. Please \
             increase your open file limit to at least {wanted}. Exiting."
        );
        return Err(io::Error::from_raw_os_error(libc::EMFILE));
    }
    let possible = u32::try_from(reached - reserved).unwrap_or(u32::MAX).min(maxclients);
    ringfort_server::warning!(
        "You requested maxclients of {maxclients} requiring at least {wanted} max file descriptors."
    );
    ringfort_server::warning!(
        "Server can't set maximum open files to {wanted} because of OS error: {refusal}."
    );
    ringfort_server::warning!(
        "Current maximum open files is {reached}. maxclients has been reduced to {possible} to \
         compensate for low ulimit. If you need higher maxclients increase 'ulimit -n'."
    );
    Ok(possible)
}

fn set_limits(soft: u64, hard: u64) -> io::Result<()> {
    Ok(setrlimit(Resource::Nofile, Rlimit { current: Some(soft), maximum: Some(hard) })?)
}
