//! The reasons why a script or a function library is not accepted.

use ringfort_resp::error::{Error, ErrorKind};

/// Displayed as in Redis, without the `ERR` prefix.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SourceError {
    /// The shebang line or the Lua code is invalid, with the interpreter's message.
    #[error("{0}")]
    Invalid(String),
    #[error(
        "Function names can only contain letters, numbers, or underscores(_) and must be at least one character long"
    )]
    FunctionName,
    #[error("Function already exists in the library")]
    RepeatedFunction,
    #[error("No functions registered")]
    NoFunctions,
    #[error("Function {0} already exists")]
    FunctionExists(String),
    #[error("Library '{0}' already exists")]
    LibraryExists(String),
    #[error("Library not found")]
    UnknownLibrary,
    /// The same as `LibraryExists`, in the words of FUNCTION RESTORE.
    #[error("Library {0} already exists")]
    RestoredLibraryExists(String),
}

impl From<SourceError> for Error {
    fn from(error: SourceError) -> Error {
        use SourceError::*;
        let kind = match error {
            Invalid(_) | FunctionName | RepeatedFunction | NoFunctions => ErrorKind::Syntax,
            FunctionExists(_) | LibraryExists(_) | RestoredLibraryExists(_) | UnknownLibrary => {
                ErrorKind::State
            }
        };
        Error::text(format!("ERR {error}")).with_kind(kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn library_code_cannot_choose_the_error_kind() {
        let imitation = SourceError::Invalid(SourceError::UnknownLibrary.to_string());
        assert_eq!(Error::from(imitation).kind(), ErrorKind::Syntax);
        assert_eq!(Error::from(SourceError::UnknownLibrary).kind(), ErrorKind::State);
    }
}
