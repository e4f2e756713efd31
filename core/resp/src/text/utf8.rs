//! Handles bytes that people type, which are usually but not always UTF-8.

/// The UTF-8 byte order mark, which some editors write at the start of a text file.
pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

pub fn without_byte_order_mark(file: &[u8]) -> &[u8] {
    file.strip_prefix(BYTE_ORDER_MARK).unwrap_or(file)
}

/// Fails if `file` starts with a comment and its lines end with CR alone. It would be read as one
/// comment, and its passwords would silently not apply.
pub fn check_line_endings(file: &[u8]) -> Result<(), &'static str> {
    let file = file.trim_ascii();
    if file.starts_with(b"#") && file.contains(&b'\r') && !file.contains(&b'\n') {
        return Err("The lines end with CR alone: save the file with LF or CRLF line endings");
    }
    Ok(())
}

/// Converts `bytes` for output that must be text, such as the log or a metric's label. Invalid
/// UTF-8 becomes `\xHH`, because replacement characters would make different names look equal.
pub fn readable(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_invalid_bytes_are_escaped() {
        assert_eq!(readable(b"caf\xc3\xa9 \"caf\xe9\"\n\xc3"), "caf\u{e9} \"caf\\xe9\"\n\\xc3");
    }
}
