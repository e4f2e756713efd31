//! The versions of servers, such as `7.4.1`.

use std::str::FromStr;

/// Parses exactly a major, a minor and a patch number. Each is a byte, as in Redis.
pub fn parse(text: &[u8]) -> Option<[u8; 3]> {
    let mut numbers = numbers(text);
    let version = [numbers.next()??, numbers.next()??, numbers.next()??];
    numbers.next().is_none().then_some(version)
}

/// Parses the major and the minor number. Ignores the rest, where vendors add suffixes.
pub fn parse_release(text: &[u8]) -> Option<[u32; 2]> {
    let mut numbers = numbers(text);
    Some([numbers.next()??, numbers.next()??])
}

fn numbers<T: FromStr>(text: &[u8]) -> impl Iterator<Item = Option<T>> {
    text.split(|byte| *byte == b'.').map(|part| str::from_utf8(part).ok()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_three_small_numbers_are_a_version() {
        assert_eq!(parse(b"8.10.0"), Some([8, 10, 0]));
        for text in ["", "8", "8.2", "8.2.0.1", "8.256.0", "8.2.x", "8.2.0\r\nrole:slave"] {
            assert_eq!(parse(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn a_release_may_have_any_suffix() {
        assert_eq!(parse_release(b"9.0.0-rc1"), Some([9, 0]));
        assert_eq!(parse_release(b"9"), None);
    }
}
