//! Classifies the error replies of other servers, which RESP carries only as text.
//!
//! No other module decides by the words of an error. This process's own errors have an
//! [`ErrorKind`](crate::error::ErrorKind) instead.

use memchr::memmem;

/// The meaning of another server's error reply. Most variants are named after their error code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteError {
    Ask,
    Busy,
    /// The key exists, on the server or on the target of its MIGRATE.
    BusyKey,
    ClusterDown,
    JoinQuorum,
    Loading,
    Moved,
    NoAuth,
    NoPermission,
    NoPrimaryLink,
    NoScript,
    /// An old server's request for AUTH, which has no code of its own.
    NotPermitted,
    OutOfMemory,
    PrimaryDown,
    QueryTimeout,
    ReadOnly,
    /// A blocking command has ended without effect, because its server has become a replica.
    RoleChanged,
    /// A RESTORE has not run, because its key was written after it had been reserved.
    StaleTicket,
    TryAgain,
    /// The server lacks the command or subcommand, or has disabled it.
    UnknownCommand,
    UnknownReplconfOption,
    WrongPassword,
    WrongType,
    Other,
}

impl RemoteError {
    /// Classifies an error's `text`, which has no leading `-` and may include the line ending.
    pub fn of(text: &[u8]) -> Self {
        match text.split(u8::is_ascii_whitespace).next().unwrap_or_default() {
            b"ASK" => Self::Ask,
            b"BUSY" => Self::Busy,
            b"CLUSTERDOWN" => Self::ClusterDown,
            b"JOINQUORUM" => Self::JoinQuorum,
            b"LOADING" => Self::Loading,
            b"MASTERDOWN" => Self::PrimaryDown,
            b"MOVED" => Self::Moved,
            b"NOAUTH" => Self::NoAuth,
            b"NOMASTERLINK" => Self::NoPrimaryLink,
            b"NOPERM" => Self::NoPermission,
            b"NOSCRIPT" => Self::NoScript,
            b"OOM" => Self::OutOfMemory,
            b"READONLY" => Self::ReadOnly,
            b"STALETICKET" => Self::StaleTicket,
            b"TRYAGAIN" => Self::TryAgain,
            b"WRONGPASS" => Self::WrongPassword,
            b"WRONGTYPE" => Self::WrongType,
            _ if text.starts_with(b"Timeout limit was reached") => Self::QueryTimeout,
            _ if text.starts_with(b"UNBLOCKED force unblock") => Self::RoleChanged,
            _ if text.starts_with(b"ERR operation not permitted") => Self::NotPermitted,
            _ if text.starts_with(b"ERR unknown command")
                || text.starts_with(b"ERR unknown subcommand") =>
            {
                Self::UnknownCommand
            }
            _ if text.starts_with(b"ERR Unrecognized REPLCONF option") => {
                Self::UnknownReplconfOption
            }
            // MIGRATE quotes its target's error inside its own.
            _ if memmem::find(text, b"BUSYKEY").is_some() => Self::BusyKey,
            _ => Self::Other,
        }
    }

    /// Whether the server wants a password, or the user lacks a permission.
    pub fn is_denial(self) -> bool {
        matches!(self, Self::NoAuth | Self::NoPermission)
    }
}

/// Whether an error may be about a command's arguments, and not about the server's state. Apart
/// from the refusal of a connection, errors about the state have codes of their own.
pub fn rejects_arguments(text: &[u8]) -> bool {
    text.starts_with(b"ERR ") && !text.starts_with(b"ERR max number of clients")
}

/// Whether an error's `text` has one of the messages with which a server refuses to run a command.
/// The code alone does not show that for a script, which can return any code after having run.
pub fn has_refusal_message(text: &str) -> bool {
    const MESSAGES: [&str; 7] = [
        "Multiple keys request during rehashing",
        "The slot is being handed over",
        "The cluster is down",
        "Hash slot not served",
        "is loading the dataset in memory",
        "Link with MASTER is down",
        "write against a read only replica",
    ];
    MESSAGES.iter().any(|message| text.contains(message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;

    #[test]
    fn the_code_decides_before_the_message() {
        for (text, expected) in [
            ("", RemoteError::Other),
            ("LOADING\r\n", RemoteError::Loading),
            ("ERR LOADING", RemoteError::Other),
            ("BUSY running a script", RemoteError::Busy),
            ("BUSYGROUP exists", RemoteError::Other),
            ("BUSYKEY exists", RemoteError::BusyKey),
            ("ERR Target instance replied with error: BUSYKEY exists", RemoteError::BusyKey),
            ("NOPERM no access to the 'BUSYKEY' key", RemoteError::NoPermission),
            ("ERR operation not permitted", RemoteError::NotPermitted),
            ("ERR Unrecognized REPLCONF option: new", RemoteError::UnknownReplconfOption),
        ] {
            assert_eq!(RemoteError::of(text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn refusals_of_another_ringfort_are_recognised() {
        for (error, expected) in [
            (Error::LOADING, RemoteError::Loading),
            (Error::PRIMARY_DOWN, RemoteError::PrimaryDown),
            (Error::READ_ONLY, RemoteError::ReadOnly),
            (Error::TRY_AGAIN, RemoteError::TryAgain),
        ] {
            assert_eq!(RemoteError::of(error.0.as_bytes()), expected);
            assert!(has_refusal_message(&error.0), "{error:?}");
        }
        assert!(!has_refusal_message("TRYAGAIN from a script"));
    }
}
