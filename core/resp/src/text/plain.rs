//! Validates words from other processes before they are embedded in a file line, an INFO line, or a
//! comma-separated message.

/// The maximum length in bytes of a word from another process that is embedded in a file line, an
/// INFO line or a message.
const BYTES_MAX: usize = 1024;

/// Whether an untrusted `word` is safe to embed as one field in a file line, INFO line or message:
/// 1 to 1,024 printable ASCII characters, without spaces, quotes, backslashes or commas.
pub fn is_plain(word: &str) -> bool {
    let is_plain =
        |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\' | b',');
    !word.is_empty() && word.len() <= BYTES_MAX && word.bytes().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_words_exclude_separators_and_quotes() {
        assert!(is_plain("fe80::1%eth0") && is_plain("db-1.example") && is_plain("a=b"));
        for bad in ["", "a b", "a,b", "a\nb", "a\"", "a'", "a\\", "a\0", "\u{e9}"] {
            assert!(!is_plain(bad), "{bad:?}");
        }
        assert!(!is_plain(&"a".repeat(BYTES_MAX + 1)));
    }
}
