//! A sequential reader and writer for the fields of a bus message.

use super::layout::{ID_BYTES, IP_BYTES};
use crate::id::NodeId;
use crate::ip_or_name::IpOrName;

/// The reason why a field of a cluster bus message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldError {
    /// A cluster bus message has too few or too many bytes for its fields.
    Length,
    /// A node ID in a cluster bus message is invalid.
    Name,
}

/// Reads big-endian fields from the front of a byte slice.
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn bytes(&mut self, len: usize) -> Result<&'a [u8], FieldError> {
        self.0.split_off(..len).ok_or(FieldError::Length)
    }

    pub fn array<const N: usize>(&mut self) -> Result<&'a [u8; N], FieldError> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(FieldError::Length)?;
        self.0 = rest;
        Ok(taken)
    }

    pub fn u16(&mut self) -> Result<u16, FieldError> {
        self.array().map(|bytes| u16::from_be_bytes(*bytes))
    }

    pub fn u32(&mut self) -> Result<u32, FieldError> {
        self.array().map(|bytes| u32::from_be_bytes(*bytes))
    }

    pub fn u64(&mut self) -> Result<u64, FieldError> {
        self.array().map(|bytes| u64::from_be_bytes(*bytes))
    }

    pub fn id(&mut self) -> Result<NodeId, FieldError> {
        NodeId::parse(self.array::<ID_BYTES>()?).ok_or(FieldError::Name)
    }

    /// Reads the fixed-size address field of a cluster bus message. Returns `Ok(None)` if it is
    /// empty, or is neither an IP address nor a host name.
    pub fn ip(&mut self) -> Result<Option<IpOrName>, FieldError> {
        self.bytes(IP_BYTES).map(|bytes| IpOrName::parse(text(bytes)?))
    }

    /// Fails unless all input has been read.
    pub fn end(&self) -> Result<(), FieldError> {
        if self.0.is_empty() { Ok(()) } else { Err(FieldError::Length) }
    }
}

/// Returns the text before the first NUL, or `None` if it is not UTF-8.
pub fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes.split(|byte| *byte == 0).next()?).ok()
}

/// Appends big-endian fields to a buffer.
pub struct Writer(pub Vec<u8>);

impl Writer {
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    pub fn zeroes(&mut self, count: usize) {
        self.0.resize(self.0.len() + count, 0);
    }

    pub fn u16(&mut self, value: u16) {
        self.bytes(&value.to_be_bytes());
    }

    pub fn u32(&mut self, value: u32) {
        self.bytes(&value.to_be_bytes());
    }

    pub fn u64(&mut self, value: u64) {
        self.bytes(&value.to_be_bytes());
    }

    pub fn id(&mut self, id: Option<NodeId>) {
        self.bytes(id.as_ref().map_or(&[0; ID_BYTES], |id| id.as_bytes()));
    }

    pub fn ip(&mut self, ip: Option<IpOrName>) {
        let text = ip.map(|ip| ip.to_string()).unwrap_or_default();
        self.bytes(text.as_bytes());
        self.zeroes(IP_BYTES - text.len());
    }

    /// Appends zeros until the number of bytes written since offset `from` is a multiple of
    /// `alignment`.
    pub fn align(&mut self, from: usize, alignment: usize) {
        self.zeroes((self.0.len() - from).next_multiple_of(alignment) - (self.0.len() - from));
    }
}
