//! Errors in the envelope of a compressed RDB. Offsets count compressed bytes.

use std::io;

#[derive(Debug, thiserror::Error)]
pub enum EnvelopeError {
    /// The source could not be read.
    #[error(transparent)]
    Io(io::Error),
    /// A header field has a value that a later version of Valkey may have introduced.
    #[error("the envelope of the compressed RDB has the unsupported {field} {value}")]
    Unsupported { field: &'static str, value: u8 },
    #[error("compressed RDB truncated at offset {offset}")]
    Truncated { offset: u64 },
    /// The damage was detected at `offset`, and may be anywhere before it.
    #[error("invalid compressed RDB at or before offset {offset}: {reason}")]
    Corrupt { offset: u64, reason: String },
}
