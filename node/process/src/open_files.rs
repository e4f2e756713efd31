//! Raises the open file limit to fit `maxclients`, or lowers `maxclients` to fit the limit.

use std::io;

use ringfort_server::os_error_text;
use rlimit::Resource;

/// Raises the open file limit to `maxclients` plus `reserved` if possible. Returns the number of
/// clients that fit, or an error (already logged) if none fit.
pub fn make_room(maxclients: u32, reserved: u64) -> io::Result<u32> {
    let (soft, hard) = match Resource::NOFILE.get() {
        Ok(limits) => limits,
        Err(error) => {
            ringfort_server::warning!(
                "Unable to obtain the current NOFILE limit ({}), assuming 1024 and setting the \
                 max clients configuration accordingly.",
                os_error_text(&error)
            );
            return Ok(u32::try_from(1024u64.saturating_sub(reserved)).unwrap_or(0).max(1));
        }
    };
    let wanted = u64::from(maxclients) + reserved;
    if soft >= wanted {
        return Ok(maxclients);
    }
    // Raising the hard limit requires privileges. Without them, raise the soft limit to the hard
    // limit.
    let refusal = match Resource::NOFILE.set(wanted, hard.max(wanted)) {
        Ok(()) => {
            ringfort_server::notice!(
                "Increased maximum number of open files to {wanted} (it was originally set to \
                 {soft})."
            );
            return Ok(maxclients);
        }
        Err(error) => os_error_text(&error),
    };
    let reached = match Resource::NOFILE.set(hard.min(wanted), hard) {
        Ok(()) => hard.min(wanted),
        Err(_) => soft,
    };
    if reached >= wanted {
        ringfort_server::notice!(
            "Increased maximum number of open files to {wanted} (it was originally set to {soft})."
        );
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
