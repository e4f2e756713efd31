//! Errors in an RDB file or stream, with the offset at which they occur.

use std::fmt;

use ringfort_store::rdb::DecodeError;

/// The reason why an RDB could not be read to its end. The cause is the sender, the disk or the
/// link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RdbError {
    /// The byte offset of the error from the start of the RDB.
    pub offset: u64,
    pub reason: RdbErrorKind,
}

impl RdbError {
    /// Whether the RDB error is in the sender's data, so that a retry would fail too. That is every
    /// error except a checksum mismatch and truncation, which the transfer can cause.
    pub fn is_permanent(&self) -> bool {
        !matches!(self.reason, RdbErrorKind::Checksum { .. } | RdbErrorKind::CutShort)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RdbErrorKind {
    /// The input does not start with the RDB magic. Holds its first bytes.
    Magic([u8; 9]),
    /// The RDB version is not supported.
    Version(String),
    /// The RDB uses an unsupported feature or an obsolete format. Holds the message.
    Unsupported(&'static str),
    /// This byte is neither an RDB opcode nor a value type.
    Opcode(u8),
    /// A part of the RDB could not be decoded.
    Decode(DecodeError),
    /// The computed checksum (`counted`) differs from the one stored at the end of the RDB.
    Checksum { counted: u64, stored: u64 },
    /// The input ended before the end of the RDB.
    CutShort,
}

impl fmt::Display for RdbError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let offset = self.offset;
        match &self.reason {
            RdbErrorKind::CutShort => return write!(f, "RDB truncated at offset {offset}"),
            _ => write!(f, "invalid RDB at offset {offset}: ")?,
        }
        match &self.reason {
            RdbErrorKind::Magic(bytes) => {
                write!(
                    f,
                    "it starts with \"{}\", expected REDIS or VALKEY and a version",
                    bytes.escape_ascii()
                )
            }
            RdbErrorKind::Version(version) => write!(f, "version {version} is not supported"),
            RdbErrorKind::Unsupported(what) => f.write_str(what),
            RdbErrorKind::Opcode(byte) => {
                write!(f, "unknown opcode or value type {byte}")
            }
            RdbErrorKind::Decode(error) => error.fmt(f),
            RdbErrorKind::Checksum { counted, stored } => {
                write!(f, "checksum mismatch: computed {counted:016x}, stored {stored:016x}")
            }
            RdbErrorKind::CutShort => Ok(()),
        }
    }
}

impl std::error::Error for RdbError {}
