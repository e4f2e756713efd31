//! The crate's error type. A failed measurement is never retried or estimated: it is either listed
//! in the report or ends the run.

use std::fmt;
use std::io;
use std::path::Path;

/// The reason why a measurement failed, with a message for the user.
#[derive(Debug)]
pub enum Failure {
    /// A server did not start, exited, or sent an unexpected reply.
    Server { name: String, reason: String },
    /// A load tool could not run or reported an error.
    Tool { name: String, reason: String },
    /// Any other failure, such as an invalid option or an unmet precondition.
    Setup(String),
    /// An I/O operation failed. `doing` describes the operation for the error message.
    Io { doing: String, error: io::Error },
}

impl Failure {
    pub fn server(name: &str, reason: impl Into<String>) -> Self {
        Failure::Server { name: name.to_owned(), reason: reason.into() }
    }

    pub fn tool(name: &str, reason: impl Into<String>) -> Self {
        Failure::Tool { name: name.to_owned(), reason: reason.into() }
    }

    pub fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let doing = doing.into();
        move |error| Failure::Io { doing, error }
    }

    pub fn path(doing: &str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        Failure::io(format!("{doing} {}", path.display()))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Server { name, reason } => write!(f, "server {name}: {reason}"),
            Failure::Tool { name, reason } => write!(f, "{name}: {reason}"),
            Failure::Setup(reason) => f.write_str(reason),
            Failure::Io { doing, error } => write!(f, "{doing}: {error}"),
        }
    }
}

impl std::error::Error for Failure {}
