//! Why there is no ring, as a text for the operator: what the call came to, and what the system says besides.
//!
//! The numbers of errors are few, so the same one stands for what only the machine's owner can change, and for what an option
//! of a container does.

use std::fmt;
use std::io;

use crate::locked_memory;
use crate::system::{KERNEL_MIN, kernel_version};

/// The one obstacle in containers, told where people meet it.
const PROFILE: &str = "Ringfort comes with a profile that allows io_uring_setup, io_uring_enter and io_uring_register: \
    containers/seccomp.json of its source, or under /usr/share/doc/ringfort in its image and its package. Give that to \
    --security-opt seccomp=FILE, or in Kubernetes to seccompProfile with the type Localhost.";

/// Why a ring could not be made.
#[derive(Debug)]
pub enum RingError {
    /// This kernel, by its own name, is older than [`KERNEL_MIN`].
    KernelTooOld(String),
    /// The kernel lacks an operation we need, whatever it is called.
    Lacking(io::Error),
    /// There is no such system call.
    Missing(io::Error),
    /// The value of the sysctl that keeps this process from io_uring.
    SwitchedOff(u32),
    /// Something else than that sysctl forbids it.
    Forbidden(io::Error),
    /// No memory. With the limit on locked memory, in bytes, if rings count towards one.
    Memory(io::Error, Option<u64>),
    /// Anything else.
    Other(io::Error),
}

/// What explains an error.
struct Surroundings {
    /// The sysctl kernel.io_uring_disabled.
    disabled: u32,
    /// See [`locked_memory::limit_of_rings`].
    limit: Option<u64>,
}

impl RingError {
    /// `error`: of io_uring_setup or io_uring_register, just now.
    #[cold]
    pub(crate) fn new(error: io::Error) -> RingError {
        // Older kernels have no such file, and no such switch.
        let disabled = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled");
        let disabled = disabled.ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
        let limit = locked_memory::limit_of_rings(kernel_version());
        RingError::explained(error, &Surroundings { disabled, limit })
    }

    fn explained(error: io::Error, surroundings: &Surroundings) -> RingError {
        match error.raw_os_error() {
            Some(libc::EINVAL) => RingError::Lacking(error),
            Some(libc::ENOSYS) => RingError::Missing(error),
            Some(libc::EPERM) if surroundings.disabled > 0 => {
                RingError::SwitchedOff(surroundings.disabled)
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
                write!(f, "this kernel is Linux {release}; {major}.{minor} or newer is required")
            }
            RingError::Lacking(error) => write!(
                f,
                "this kernel's io_uring lacks something that Linux {major}.{minor} has ({error})"
            ),
            RingError::Missing(error) => write!(
                f,
                "there is no io_uring here ({error}): the kernel was built without it (CONFIG_IO_URING), or a sandbox or \
                 seccomp profile hides it, as Podman's own does. {PROFILE}"
            ),
            RingError::SwitchedOff(1) => write!(
                f,
                "the sysctl kernel.io_uring_disabled is 1, which leaves io_uring to the privileged and to the group that \
                 kernel.io_uring_group names: add this user to the group, or set the first to 0"
            ),
            RingError::SwitchedOff(value) => write!(
                f,
                "the sysctl kernel.io_uring_disabled is {value}, which switches io_uring off: set it to 0"
            ),
            RingError::Forbidden(error) => write!(
                f,
                "io_uring is switched on, but forbidden to this process ({error}). In a container that is the seccomp \
                 profile, Docker's own included. {PROFILE} Elsewhere see SystemCallFilter= of the systemd unit, and SELinux"
            ),
            RingError::Memory(error, None) => write!(
                f,
                "the kernel has no memory for an io_uring ({error}): the machine's is used up, or what the container or \
                 systemd unit may have (its memory cgroup)"
            ),
            RingError::Memory(error, Some(limit)) => write!(
                f,
                "the kernel has no memory for an io_uring ({error}). Most likely the processes of this user have locked the \
                 {} KiB that they may lock together, towards which rings count since Linux 6.14: raise that limit with \
                 ulimit -l, LimitMEMLOCK= of a systemd unit, or --ulimit memlock=-1 of a container, or take fewer shards. \
                 Else memory itself is used up",
                limit / 1024
            ),
            RingError::Other(error) => write!(f, "io_uring could not be set up: {error}"),
        }
    }
}

impl std::error::Error for RingError {}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit on locked memory was blamed for every lack of memory, also where rings do not count towards it, and a
    /// sysctl for what a container's profile forbids.
    #[test]
    fn texts_name_what_is_at_fault_here() {
        let check = |errno, disabled, limit, words: &[&str], absent: &[&str]| {
            let error = io::Error::from_raw_os_error(errno);
            let text = RingError::explained(error, &Surroundings { disabled, limit }).to_string();
            for word in words {
                assert!(text.contains(word), "{word:?} is missing: {text}");
            }
            for word in absent {
                assert!(!text.contains(word), "{word:?} is at no fault: {text}");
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
