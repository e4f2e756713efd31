//! Explains to the operator why an io_uring could not be created, from the error code and the
//! system's settings.
//!
//! The error code alone is ambiguous: the same code can mean a sysctl that only the machine's owner
//! can change, or a container option.

use std::fmt;
use std::io;

use crate::locked_memory::{self, HOW_TO_RAISE};
use crate::system::kernel_version;

/// The oldest kernel version that has all the io_uring features that the driver needs.
pub(super) const KERNEL_MIN: (u32, u32) = (6, 1);

/// Error message text that explains how to allow io_uring in a container with the shipped seccomp
/// profile.
const PROFILE: &str = "Ringfort ships a seccomp profile that allows io_uring_setup, io_uring_enter and \
    io_uring_register: containers/seccomp.json in the source tree, or under /usr/share/doc/ringfort \
    in the image and the package. Pass it with --security-opt seccomp=FILE, or in Kubernetes as a \
    seccompProfile of type Localhost.";

/// The reason why an io_uring could not be created.
#[derive(Debug, thiserror::Error)]
pub enum RingError {
    /// The kernel is older than Linux 6.1, the first version with the required io_uring
    /// features. Holds its release string.
    KernelTooOld(String),
    /// The kernel lacks a required io_uring feature, whatever version it reports.
    Lacking(io::Error),
    /// The io_uring system calls do not exist (`ENOSYS`).
    Missing(io::Error),
    /// The sysctl `kernel.io_uring_disabled` denies io_uring to this process. Holds its value.
    DisabledBySysctl(u32),
    /// Something other than the sysctl forbids io_uring, such as seccomp or SELinux.
    Forbidden(io::Error),
    /// Creating the io_uring ran out of memory. Holds the locked memory limit in bytes, if rings
    /// count towards one.
    Memory(io::Error, Option<u64>),
    /// Creating the io_uring failed for any other reason.
    Other(io::Error),
}

/// The system settings that help to explain why an io_uring could not be created.
struct SystemSettings {
    /// The value of the sysctl `kernel.io_uring_disabled`.
    disabled: u32,
    /// The locked memory limit in bytes. `None` if there is none or io_uring memory does not count
    /// towards it.
    limit: Option<u64>,
}

impl RingError {
    /// Classifies an error that `io_uring_setup` or `io_uring_register` has just returned.
    #[cold]
    pub(crate) fn new(error: io::Error) -> RingError {
        // Older kernels do not have this sysctl.
        let disabled = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled");
        let disabled = disabled.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        let limit = locked_memory::limit_of_rings(kernel_version());
        RingError::explained(error, &SystemSettings { disabled, limit })
    }

    fn explained(error: io::Error, surroundings: &SystemSettings) -> RingError {
        match error.raw_os_error() {
            Some(libc::EINVAL) => RingError::Lacking(error),
            Some(libc::ENOSYS) => RingError::Missing(error),
            Some(libc::EPERM) if surroundings.disabled > 0 => {
                RingError::DisabledBySysctl(surroundings.disabled)
            }
            Some(libc::EPERM | libc::EACCES) => RingError::Forbidden(error),
            Some(libc::ENOMEM) => RingError::Memory(error, surroundings.limit),
            _ => RingError::Other(error),
        }
    }
}

impl fmt::Display for RingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (major, minor) = KERNEL_MIN;
        match self {
            RingError::KernelTooOld(release) => {
                write!(
                    f,
                    "this kernel is Linux {release}; {major}.{minor} or newer is required for io_uring"
                )
            }
            RingError::Lacking(error) => write!(
                f,
                "this kernel lacks a required io_uring feature of Linux {major}.{minor} ({error})"
            ),
            RingError::Missing(error) => write!(
                f,
                "io_uring is not available ({error}): the kernel was built without CONFIG_IO_URING, \
                 or a sandbox or seccomp profile hides it, as Podman's default profile does. \
                 {PROFILE}"
            ),
            RingError::DisabledBySysctl(1) => write!(
                f,
                "the sysctl kernel.io_uring_disabled is 1, which restricts io_uring to privileged \
                 processes and the group in kernel.io_uring_group: add this user to that group, or \
                 set kernel.io_uring_disabled to 0"
            ),
            RingError::DisabledBySysctl(value) => write!(
                f,
                "the sysctl kernel.io_uring_disabled is {value}, which disables io_uring: set it to 0"
            ),
            RingError::Forbidden(error) => write!(
                f,
                "io_uring is enabled, but this process is not permitted to use it ({error}). In a \
                 container the cause is the seccomp profile, such as Docker's default. {PROFILE} \
                 Otherwise check SystemCallFilter= in the systemd unit, and SELinux"
            ),
            RingError::Memory(error, None) => write!(
                f,
                "not enough memory to create an io_uring ({error}): the machine is out of memory, or \
                 the container or systemd unit has reached its memory cgroup limit"
            ),
            RingError::Memory(error, Some(limit)) => write!(
                f,
                "not enough memory to create an io_uring ({error}). Most likely this user's processes \
                 have reached their locked memory limit of {} KiB, which includes rings since Linux \
                 6.14. {HOW_TO_RAISE}, or use fewer workers. Otherwise the machine is out of memory",
                limit / 1024
            ),
            RingError::Other(error) => write!(f, "io_uring could not be set up: {error}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: each message names only the causes that can apply. It does not blame the locked
    /// memory limit if rings do not count towards it, nor the sysctl for a seccomp profile.
    #[test]
    fn error_messages_name_only_the_applicable_causes() {
        let check = |errno, disabled, limit, words: &[&str], absent: &[&str]| {
            let error = io::Error::from_raw_os_error(errno);
            let text = RingError::explained(error, &SystemSettings { disabled, limit }).to_string();
            for word in words {
                assert!(text.contains(word), "{word:?} is missing: {text}");
            }
            for word in absent {
                assert!(!text.contains(word), "{word:?} is blamed wrongly: {text}");
            }
        };
        check(libc::ENOMEM, 0, None, &["cgroup"], &["ulimit", "LimitMEMLOCK"]);
        check(libc::ENOMEM, 0, Some(8 << 20), &["8192 KiB", "ulimit -l"], &[]);
        check(libc::EPERM, 0, None, &["seccomp.json", "Docker"], &["sysctl"]);
        check(libc::EPERM, 1, None, &["kernel.io_uring_group"], &["seccomp"]);
        check(libc::EPERM, 2, None, &["kernel.io_uring_disabled is 2"], &["seccomp", "group"]);
        check(libc::ENOSYS, 0, None, &["CONFIG_IO_URING", "seccomp.json"], &["sysctl"]);
        check(libc::EINVAL, 0, None, &["Linux 6.1"], &["seccomp"]);
        check(libc::EMFILE, 0, None, &["Too many open files"], &["seccomp", "ulimit -l"]);
    }
}
