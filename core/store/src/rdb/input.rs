//! A cursor over RDB input, and the decoding errors.

use super::module;

/// Why RDB bytes could not be decoded. Positions are those of the [`Input`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The RDB input is incomplete. Decoding can continue once the input extends to the absolute
    /// byte position `needs`.
    #[error("unexpected end of data")]
    CutShort { needs: usize },
    /// The bytes at position `at` violate the RDB format.
    #[error("{reason}")]
    Malformed { at: usize, reason: &'static str },
    /// The RDB collection at position `at` has no elements, which is not a valid value. It has been
    /// consumed completely.
    #[error("{reason}")]
    Empty { at: usize, reason: &'static str },
    /// A known RDB type or opcode that Ringfort does not support.
    #[error("{name} (RDB type {type_byte}) is not supported yet")]
    NotSupported { at: usize, type_byte: u8, name: &'static str },
    /// The RDB value at position `at` has the module-defined type `module_type`, which Ringfort
    /// cannot load.
    #[error(
        "value of the module type '{}' (RDB type 7) is not supported yet",
        module::type_name(*.module_type)
    )]
    ModuleValue { at: usize, module_type: u64 },
}

/// A cursor over the bytes of an RDB file or DUMP payload. After an error, the position is
/// unspecified.
#[derive(Clone)]
pub struct Input<'a> {
    bytes: &'a [u8],
    /// The byte position in the whole RDB file or payload at which this cursor's slice, `bytes`,
    /// starts.
    offset: usize,
    /// The index in the RDB cursor's slice, `bytes`, of the next byte to read. `checkpoint` is also
    /// such an index.
    at: usize,
    checkpoint: usize,
    may_expand: Option<MayExpand<'a>>,
}

/// Decides whether a compressed string may grow by this many bytes.
pub type MayExpand<'a> = &'a dyn Fn(usize) -> bool;

impl<'a> Input<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Input::at_offset(bytes, 0)
    }

    /// Creates a cursor over the part of a longer input that starts at position `offset`.
    #[inline]
    pub fn at_offset(bytes: &'a [u8], offset: usize) -> Self {
        Input { bytes, offset, at: 0, checkpoint: 0, may_expand: None }
    }

    pub(super) fn limit_expansion(&mut self, may_expand: MayExpand<'a>) {
        self.may_expand = Some(may_expand);
    }

    pub(super) fn may_expand(&self, bytes: usize) -> bool {
        self.may_expand.is_none_or(|may_expand| may_expand(bytes))
    }

    /// The position of the next unread byte, counted from the start of the whole RDB file or
    /// payload.
    #[inline]
    pub fn position(&self) -> usize {
        self.offset + self.at
    }

    /// The position from which a decoder continues after [`DecodeError::CutShort`].
    #[inline]
    pub fn checkpoint(&self) -> usize {
        self.offset + self.checkpoint
    }

    /// Marks the current position as the one from which RDB decoding resumes after incomplete
    /// input. The bytes read so far are not needed again.
    #[inline]
    pub(super) fn set_checkpoint(&mut self) {
        self.checkpoint = self.at;
    }

    /// The bytes that have not been read.
    #[inline]
    pub(super) fn rest(&self) -> &'a [u8] {
        &self.bytes[self.at..]
    }

    /// Consumes and returns the next byte.
    #[inline]
    pub fn byte(&mut self) -> Result<u8, DecodeError> {
        let byte = *self.bytes.get(self.at).ok_or_else(|| self.cut_short(1))?;
        self.at += 1;
        Ok(byte)
    }

    /// Consumes and returns the next `count` bytes.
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

    /// Consumes and returns the next `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        self.take(N).map(|bytes| bytes.try_into().expect("`take` returned N bytes"))
    }

    /// Creates a `Malformed` error for position `at`.
    #[cold]
    pub fn malformed(at: usize, reason: &'static str) -> DecodeError {
        DecodeError::Malformed { at, reason }
    }
}
