//! A slice that is read from front to back, and what may be wrong with it.

use super::module;
use std::fmt;

/// Why bytes could not be decoded. Positions are those of the [`Input`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecodeError {
    /// The input ends too early. It must reach position `needs` to get any further.
    CutShort { needs: usize },
    /// The bytes from `at` on are not what the format allows.
    Malformed { at: usize, reason: &'static str },
    /// A collection without members, which no server has as a value. All of it has been read.
    Empty { at: usize, reason: &'static str },
    /// Something that exists but that this node does not have, with the byte that it begins with.
    NotSupported { at: usize, type_byte: u8, name: &'static str },
    /// A value of a module's own type.
    ModuleValue { at: usize, module_type: u64 },
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            DecodeError::CutShort { .. } => f.write_str("the data is cut short"),
            DecodeError::Malformed { reason, .. } | DecodeError::Empty { reason, .. } => {
                f.write_str(reason)
            }
            DecodeError::NotSupported { type_byte, name, .. } => {
                write!(f, "{name} (RDB type {type_byte}) is not supported yet")
            }
            DecodeError::ModuleValue { module_type, .. } => {
                let name = module::type_name(module_type);
                write!(f, "value of the module type '{name}' (RDB type 7) is not supported yet")
            }
        }
    }
}

impl std::error::Error for DecodeError {}

/// Bytes with a position. A method that fails may leave the position anywhere.
#[derive(Clone, Debug)]
pub struct Input<'a> {
    bytes: &'a [u8],
    /// The position of the first of `bytes`.
    offset: usize,
    /// Indexes into `bytes`.
    at: usize,
    checkpoint: usize,
}

impl<'a> Input<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Input::at_offset(bytes, 0)
    }

    /// A part of a longer input, which begins at position `offset` of that input.
    #[inline]
    pub fn at_offset(bytes: &'a [u8], offset: usize) -> Self {
        Input { bytes, offset, at: 0, checkpoint: 0 }
    }

    /// The position of the next byte.
    #[inline]
    pub fn position(&self) -> usize {
        self.offset + self.at
    }

    /// The position from which a decoder continues after [`DecodeError::CutShort`].
    #[inline]
    pub fn checkpoint(&self) -> usize {
        self.offset + self.checkpoint
    }

    /// Declares that the bytes read so far are not needed again.
    #[inline]
    pub(super) fn set_checkpoint(&mut self) {
        self.checkpoint = self.at;
    }

    /// The bytes that have not been read.
    #[inline]
    pub(super) fn rest(&self) -> &'a [u8] {
        &self.bytes[self.at..]
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8, DecodeError> {
        let byte = *self.bytes.get(self.at).ok_or_else(|| self.cut_short(1))?;
        self.at += 1;
        Ok(byte)
    }

    /// The next `count` bytes.
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let end = self.at.saturating_add(count);
        let taken = self.bytes.get(self.at..end).ok_or_else(|| self.cut_short(count))?;
        self.at = end;
        Ok(taken)
    }

    #[inline]
    fn cut_short(&self, count: usize) -> DecodeError {
        DecodeError::CutShort { needs: self.position().saturating_add(count) }
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        self.take(N).map(|bytes| bytes.try_into().expect("so many were taken"))
    }

    /// The error that the bytes at `at` are.
    #[cold]
    pub fn malformed(at: usize, reason: &'static str) -> DecodeError {
        DecodeError::Malformed { at, reason }
    }
}
