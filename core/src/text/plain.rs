//! Words that other processes say and that are kept: in a line of a file or of INFO, or in a message whose parts commas divide.

/// The longest, in bytes.
const BYTES_MAX: usize = 1024;

/// Whether a word can neither end where it stands nor begin something else.
pub fn is_plain(word: &str) -> bool {
    let is_plain =
        |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\' | b',');
    !word.is_empty() && word.len() <= BYTES_MAX && word.bytes().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_word_is_one_field_of_one_line() {
        assert!(is_plain("fe80::1%eth0") && is_plain("db-1.example") && is_plain("a=b"));
        for bad in ["", "a b", "a,b", "a\nb", "a\"", "a'", "a\\", "a\0", "\u{e9}"] {
            assert!(!is_plain(bad), "{bad:?}");
        }
        assert!(!is_plain(&"a".repeat(BYTES_MAX + 1)));
    }
}
