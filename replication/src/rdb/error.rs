//! Errors in an RDB file or stream, with the offset at which they occur.

use std::fmt;

use ringfort_store::rdb::DecodeError;

/// The reason why an RDB could not be read to its end. The cause is the sender, the disk or the
/// link.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct RdbError {
    /// The byte offset of the error from the start of the RDB.
    pub offset: u64,
    pub reason: RdbErrorKind,
}

impl RdbError {
    /// Whether the RDB error may be in the sender's data, so that a retry would fail too. A checksum
    /// mismatch and truncation point to the transfer instead.
    pub fn may_be_permanent(&self) -> bool {
        !matches!(self.reason, RdbErrorKind::Checksum { .. } | RdbErrorKind::CutShort)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RdbErrorKind {
    /// The input does not start with the RDB magic. Holds its first bytes.
    #[error("it starts with \"{}\", expected REDIS or VALKEY and a version", .0.escape_ascii())]
    Magic([u8; 9]),
    /// The RDB version is not supported.
    #[error("version {0} is not supported")]
    Version(String),
    /// The RDB uses an unsupported feature or an obsolete format. Holds the message.
    #[error("{0}")]
    Unsupported(&'static str),
    /// This byte is neither an RDB opcode nor a value type.
    #[error("unknown opcode or value type {0}")]
    Opcode(u8),
    /// A part of the RDB could not be decoded.
    #[error("{0}")]
    Decode(DecodeError),
    /// A key has the type of a module that Ringfort lacks. Holds the start of its name.
    #[error("key \"{}\": {error}", .key.escape_ascii())]
    ModuleKey { key: Box<[u8]>, error: DecodeError },
    /// The computed checksum (`counted`) differs from the one stored at the end of the RDB.
    #[error("checksum mismatch: computed {counted:016x}, stored {stored:016x}")]
    Checksum { counted: u64, stored: u64 },
    /// The input ended before the end of the RDB.
    #[error("RDB truncated")]
    CutShort,
}

impl fmt::Display for RdbError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RdbError { offset, reason } = self;
        match reason {
            RdbErrorKind::CutShort => write!(f, "{reason} at offset {offset}"),
            _ => write!(f, "invalid RDB at offset {offset}: {reason}"),
        }
    }
}
