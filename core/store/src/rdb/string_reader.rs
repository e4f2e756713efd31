//! Reads the body of an RDB string in steps, and decompresses it if necessary.

use super::input::{DecodeError, Input};
use super::lzf::{self, Decompressor};
use super::string::{self, Header};

pub(super) struct StringReader {
    /// The position of the string's header, for errors.
    start: usize,
    /// The string's length after any decompression.
    length: usize,
    unread_bytes: usize,
    decompressor: Option<Decompressor>,
}

impl StringReader {
    /// Reads a string's header. Returns `None` if it is invalid, incomplete or an integer.
    #[inline]
    pub(super) fn begin(input: &mut Input) -> Option<StringReader> {
        let start = input.position();
        let (length, unread_bytes, decompressor) = match string::parse_header(input).ok()? {
            Header::Plain { length } => (length, length, None),
            Header::Compressed { stored_bytes, length } => {
                (length, stored_bytes, Some(Decompressor::new(length)))
            }
            Header::Integer(_) => return None,
        };
        Some(StringReader { start, length, unread_bytes, decompressor })
    }

    pub(super) fn length(&self) -> usize {
        self.length
    }

    /// Returns the number of encoded bytes that are still to be read.
    pub(super) fn unread_bytes(&self) -> usize {
        self.unread_bytes
    }

    /// Decodes about `step_bytes` of the unread bytes, and appends the result to any `output`.
    pub(super) fn read(
        &mut self,
        input: &mut Input,
        step_bytes: usize,
        output: Option<&mut Vec<u8>>,
    ) -> Result<(), DecodeError> {
        let step = input.clone().take(step_bytes)?;
        let is_last = step_bytes == self.unread_bytes;
        let used_bytes = match (&mut self.decompressor, output) {
            (Some(decompressor), output) => decompressor
                .feed(step, is_last, output)
                .map_err(|lzf::Corrupt| string::corrupt(self.start))?,
            (None, Some(output)) => {
                output.extend_from_slice(step);
                step_bytes
            }
            (None, None) => step_bytes,
        };
        input.take(used_bytes)?;
        input.set_checkpoint();
        self.unread_bytes -= used_bytes;
        Ok(())
    }
}
