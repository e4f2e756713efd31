//! The paths and values that mean the same to Redis and Valkey.

use crate::value::Change;

/// Valkey refuses a path above 128 KiB.
pub const PATH_BYTES_MAX: usize = 64 << 10;

fn is_bare(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-')
}

/// Whether each step of a path is one name or index, in a plain spelling.
pub fn is_path(path: &[u8]) -> bool {
    let mut rest = match path {
        b"$" | b"." => return true,
        [b'$', rest @ ..] => rest,
        [] => return false,
        _ => &path[path.iter().take_while(|byte| is_bare(byte)).count()..],
    };
    while let Some(after) = after_step(rest) {
        rest = after;
    }
    rest.is_empty() && path.len() <= PATH_BYTES_MAX
}

fn after_step(path: &[u8]) -> Option<&[u8]> {
    fn after_some(text: &[u8], accepts: impl Fn(&u8) -> bool) -> Option<&[u8]> {
        let count = text.iter().take_while(|byte| accepts(byte)).count();
        if count > 0 { Some(&text[count..]) } else { None }
    }
    match path {
        [b'.', rest @ ..] => after_some(rest, is_bare),
        // Redis reads a lower index before the start as 0, and Valkey as an error.
        [b'[', b'-', b'1', b']', rest @ ..] => Some(rest),
        // Redis drops the spaces at the start of a name.
        [b'[', b'\'' | b'"', b' ', ..] => None,
        [b'[', quote @ (b'\'' | b'"'), rest @ ..] => {
            let is_plain = |byte: &u8| *byte >= b' ' && !matches!(byte, b'\'' | b'"' | b'\\');
            after_some(rest, is_plain)?.strip_prefix(&[*quote, b']'])
        }
        [b'[', rest @ ..] => after_some(rest, u8::is_ascii_digit)?.strip_prefix(b"]"),
        _ => None,
    }
}

/// Appends the step to the member `name`, unless it has no spelling that all dialects read.
pub fn push_name(path: &mut Vec<u8>, name: &[u8]) -> Option<()> {
    // Redis before 8.6 misreads every escape.
    let quote = [b'\'', b'"'].into_iter().find(|quote| !name.contains(quote))?;
    let is_unreadable = name.starts_with(b" ") || name.contains(&b'\\') || name.contains(&0);
    if is_unreadable || path.len() + 2 * name.len() > PATH_BYTES_MAX {
        return None;
    }
    if !name.is_empty() && name.iter().all(is_bare) {
        path.push(b'.');
        path.extend_from_slice(name);
        return Some(());
    }
    path.extend_from_slice(&[b'[', quote]);
    path.extend_from_slice(name);
    path.extend_from_slice(&[quote, b']']);
    Some(())
}

/// Whether Valkey adds a member under this very name. It reads the name of a new member as a part
/// of a JSON Pointer.
pub fn is_new_name(name: &[u8]) -> bool {
    !name.iter().any(|byte| matches!(byte, b'/' | b'~'))
}

/// Whether Valkey makes the same change as Redis for a JSON.SET with a common path and this `text`.
pub fn is_set(change: &Change, text: &[u8]) -> bool {
    !matches!(change, Change::Add(name, _) if !is_new_name(name)) && is_value(text)
}

/// Whether Valkey accepts a valid JSON text. It refuses a zero with an exponent above 308.
pub fn is_value(text: &[u8]) -> bool {
    let is_long_exponent_of_zero = |at: usize| {
        let exponent = text[at + 2..].strip_prefix(b"+").unwrap_or(&text[at + 2..]);
        exponent.first_chunk::<3>().is_some_and(|digits| digits.iter().all(u8::is_ascii_digit))
            && (text[..at].iter().rfind(|byte| !matches!(byte, b'0' | b'.' | b'-')))
                .is_none_or(|before| b"[,:".contains(before) || before.is_ascii_whitespace())
    };
    text.len() < b"0e309".len()
        || [b"0e", b"0E"]
            .iter()
            .all(|start| !memchr::memmem::find_iter(text, start).any(is_long_exponent_of_zero))
}

/// Whether JSON.STRAPPEND can result in `string`. Valkey cuts both parts at a zero byte.
pub fn is_appendable(string: &[u8]) -> bool {
    !string.contains(&0)
}
