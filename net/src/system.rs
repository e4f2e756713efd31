//! The version of the running kernel.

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
        assert!(parse_release("5.15").unwrap() < (6, 1));
        assert!(parse_release("6.10-rc1").unwrap() > (6, 1));
        assert_eq!(parse_release("unknown"), None);
    }
}
