//! Validates the host name, human-readable name and availability zone that a node announces.
//! Characters that separate fields in nodes.conf and in CLUSTER NODES are rejected, whichever node
//! sends them.
//!
//! Source: what Valkey 9.1 allows in `cluster-announce-hostname`, `cluster-announce-human-nodename`
//! and the fields of nodes.conf.

/// The maximum length of a host name, in bytes.
pub const HOST_NAME_BYTES_MAX: usize = 255;

/// The maximum length in bytes of an IP address, or of a host name used in its place. The field in
/// bus messages holds this many bytes and a terminating NUL.
pub const IP_BYTES_MAX: usize = 45;

/// The maximum length in bytes of a human-readable name or availability zone accepted from a peer
/// or from nodes.conf.
pub const NAME_BYTES_MAX: usize = 1024;

/// Whether `text` is a valid host name: only letters, digits, hyphens and dots, within the length
/// limit.
pub fn is_host_name(text: &str) -> bool {
    text.len() <= HOST_NAME_BYTES_MAX
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.'))
}

/// Whether `text` is valid as a human-readable name, availability zone or address: no spaces, no
/// control characters, and only limited punctuation.
pub fn is_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX
        && text
            .bytes()
            .all(|byte| byte > b',' && byte != 0x7f && !b";<=>?@[]^{|}~\\".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_break_out_of_their_field() {
        assert!(is_host_name("node-1.example") && is_host_name(""));
        assert!(is_name("rack/7:a_B") && is_name("küche"));
        for bad in ["a b", "a,b", "a=b", "a\nb", "a\0b"] {
            assert!(!is_host_name(bad) && !is_name(bad), "{bad:?}");
        }
        assert!(!is_host_name(&"a".repeat(256)));
    }
}
