//! Checks the system requirements before workers start, and reports the kernel version.

use crate::locked_memory;
use crate::ring::RingError;

/// The oldest kernel version that has all the io_uring features that the ring needs.
pub const KERNEL_MIN: (u32, u32) = (6, 1);

/// Checks that the kernel is new enough and that an io_uring can be created, so that a kernel or
/// container that refuses it gets a specific error. Also raises the soft locked memory limit to the
/// hard limit. Call it before starting workers.
pub fn check() -> Result<(), RingError> {
    if kernel_version().is_some_and(|version| version < KERNEL_MIN) {
        return Err(RingError::KernelTooOld(kernel_release()));
    }
    locked_memory::raise();
    io_uring::IoUring::builder()
        .setup_single_issuer()
        .setup_defer_taskrun()
        .build(8)
        .map(|_: io_uring::IoUring| ())
        .map_err(RingError::new)
}

/// Returns the running kernel's release, as `uname -r` prints it.
pub fn kernel_release() -> String {
    std::fs::read_to_string("/proc/sys/kernel/osrelease")
        .map(|release| release.trim().to_owned())
        .unwrap_or_default()
}

/// Returns the kernel's major and minor version, or `None` if the release cannot be parsed.
pub(crate) fn kernel_version() -> Option<(u32, u32)> {
    parse_release(&kernel_release())
}

fn parse_release(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_compared_by_number() {
        assert_eq!(parse_release("6.1.0-13-amd64"), Some((6, 1)));
        assert_eq!(parse_release("5.15.0"), Some((5, 15)));
        assert!(parse_release("5.15").unwrap() < KERNEL_MIN);
        assert!(parse_release("6.10-rc1").unwrap() > KERNEL_MIN);
        assert_eq!(parse_release("unknown"), None);
    }
}
