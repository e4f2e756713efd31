//! The reasons why a script or a function library is not accepted.

use ringfort_resp::error::Error;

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
        Error::text(format!("ERR {error}"))
    }
}
