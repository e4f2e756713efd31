//! Reads the string that is a function's first argument through a small copy, because each access
//! to Lua is a call.

use crate::lua::Stack;

/// A position in the string, and a copy of up to `N` bytes near it.
pub struct Window<const N: usize> {
    position: usize,
    bytes: [u8; N],
    /// The position of the first copied byte.
    start: usize,
    len: usize,
}

impl<const N: usize> Window<N> {
    pub fn new(position: usize) -> Self {
        Window { position, bytes: [0; N], start: position, len: 0 }
    }

    #[inline]
    pub fn position(&self) -> usize {
        self.position
    }

    #[inline]
    pub fn skip(&mut self, bytes: usize) {
        self.position += bytes;
    }

    /// Returns the copied bytes from the position on.
    #[inline]
    pub fn copied(&self) -> &[u8] {
        self.bytes.get(self.position - self.start..self.len).unwrap_or_default()
    }

    /// Copies the bytes from the position on.
    #[inline(never)]
    pub fn fill(&mut self, stack: &Stack) {
        let rest = stack.bytes(1).unwrap_or_default().get(self.position..).unwrap_or_default();
        self.start = self.position;
        self.len = rest.len().min(N);
        self.bytes[..self.len].copy_from_slice(&rest[..self.len]);
    }
}
