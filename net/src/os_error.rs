//! The text of operating system errors, as Redis shows it.

/// An I/O error that is displayed without its number.
#[derive(Debug, thiserror::Error)]
#[error("{}", os_error_text(.0))]
pub struct OsError(#[from] pub std::io::Error);

/// Returns the text of an operating system error, without the error number that Rust appends.
pub fn os_error_text(error: &std::io::Error) -> String {
    let text = error.to_string();
    match text.rfind(" (os error ") {
        Some(end) => text[..end].to_owned(),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn os_error_text_omits_the_error_number() {
        let error = std::io::Error::from_raw_os_error(libc::ENOENT);
        assert_eq!(os_error_text(&error), "No such file or directory");
    }
}
