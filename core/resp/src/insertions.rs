//! Long strings that a reply refers to instead of containing them, so that they are not copied on
//! their way from the store to the socket.

use bytes::Bytes;

/// The length from which a stored string is sent by reference. Below it, a copy costs less than a
/// vectored send.
pub const INSERTED_BYTES_MIN: usize = 16 << 10;

/// The strings that are missing from an output buffer, each with the offset at which it belongs.
#[derive(Debug, Default)]
pub struct Insertions {
    /// In ascending order of offsets.
    strings: Vec<(usize, Bytes)>,
    bytes: usize,
}

impl Insertions {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.strings.is_empty()
    }

    /// Returns the total length of the strings.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a string that belongs at `offset`, after all earlier ones.
    pub fn push(&mut self, offset: usize, string: Bytes) {
        self.bytes += string.len();
        self.strings.push((offset, string));
    }

    /// Moves the strings of `later`, which belong after these, to this list.
    pub fn append(&mut self, later: &mut Insertions) {
        self.bytes += std::mem::take(&mut later.bytes);
        self.strings.extend(std::mem::take(&mut later.strings));
    }

    pub fn into_strings(self) -> Vec<(usize, Bytes)> {
        self.strings
    }

    /// Copies the strings into `output`. The bytes before the first string do not move.
    pub fn copy_into(self, output: &mut Vec<u8>) {
        let Some(&(first, _)) = self.strings.first() else { return };
        let tail = output.split_off(first);
        output.reserve(tail.len() + self.bytes);
        let mut copied = 0;
        for (offset, string) in self.strings {
            output.extend_from_slice(&tail[copied..offset - first]);
            output.extend_from_slice(&string);
            copied = offset - first;
        }
        output.extend_from_slice(&tail[copied..]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_copied_to_their_offsets() {
        let (mut all, mut later) = (Insertions::default(), Insertions::default());
        all.push(1, "one".into());
        later.push(3, "two".into());
        later.push(4, "three".into());
        all.append(&mut later);
        assert_eq!((all.bytes(), later.bytes(), later.is_empty()), (11, 0, true));
        let mut output = b"<, :>".to_vec();
        all.copy_into(&mut output);
        assert_eq!(output, b"<one, two:three>");
    }
}
