//! The key names of one partition of the tracking table. They share one buffer, so a new key needs
//! no allocation.
//!
//! An application's keys usually share a prefix. The first name is therefore kept as a model, and
//! each name omits the prefix it has in common with the model. A name is stored as the length of
//! that prefix, the length of the rest (one byte, or [`LONG`] followed by four), and the rest.

use ringfort_collections::key::same_bytes;
use ringfort_store::prefetch;

#[derive(Debug, Default)]
pub(super) struct NameBuffer {
    model: Box<[u8]>,
    bytes: Vec<u8>,
    /// The bytes that removed key names still occupy in the tracking table's name buffer, until it
    /// is compacted.
    unused_bytes: usize,
}

/// The offset of a key name in the buffer that stores the names for one partition of the
/// client-side caching tracking table.
#[derive(Clone, Copy, Debug)]
pub(super) struct NameOffset(u32);

/// The error returned when another key name would grow a name buffer of the client-side caching
/// tracking table beyond 4 GiB.
#[derive(Debug)]
pub(super) struct NameBufferFull;

const LONG: u8 = u8::MAX;

fn stored_bytes(rest: &[u8]) -> usize {
    rest.len() + if rest.len() < usize::from(LONG) { 2 } else { 6 }
}

impl NameBuffer {
    pub fn memory_bytes(&self) -> usize {
        self.model.len() + self.bytes.capacity()
    }

    pub fn add(&mut self, name: &[u8]) -> Result<NameOffset, NameBufferFull> {
        if self.bytes.is_empty() {
            self.model = name[..name.len().min(u8::MAX.into())].into();
        }
        let shared = self.model.iter().zip(name).take_while(|(one, other)| one == other).count();
        let (at, rest) = (self.bytes.len(), &name[shared..]);
        let end = at + stored_bytes(rest);
        u32::try_from(end).map_err(|_| NameBufferFull)?;
        if end > self.bytes.capacity() {
            self.bytes.reserve_exact(stored_bytes(rest) + at / 4);
        }
        self.bytes.extend([shared as u8, rest.len().min(LONG.into()) as u8]);
        if rest.len() >= usize::from(LONG) {
            self.bytes.extend((rest.len() as u32).to_le_bytes());
        }
        self.bytes.extend_from_slice(rest);
        Ok(NameOffset(at as u32))
    }

    #[inline]
    pub fn is(&self, at: NameOffset, name: &[u8]) -> bool {
        let [shared, rest] = self.pieces(at);
        name.split_at_checked(shared.len())
            .is_some_and(|it| same_bytes(it.0, shared) && same_bytes(it.1, rest))
    }

    pub fn get<'b>(&self, at: NameOffset, buffer: &'b mut Vec<u8>) -> &'b [u8] {
        buffer.clear();
        self.pieces(at).iter().for_each(|piece| buffer.extend_from_slice(piece));
        buffer
    }

    /// Prefetches the key name at `at` in the tracking table's name buffer, or for `None` the end
    /// of the buffer, where the next name will go.
    #[inline]
    pub fn prefetch(&self, at: Option<NameOffset>) {
        prefetch(self.model.as_ptr());
        prefetch(self.bytes.as_ptr().wrapping_add(at.map_or(self.bytes.len(), |at| at.0 as usize)));
    }

    /// Marks a key name in the tracking table's name buffer as unused. It stays readable until
    /// [`NameBuffer::compact`].
    pub fn release(&mut self, at: NameOffset) {
        self.unused_bytes += stored_bytes(self.pieces(at)[1]);
    }

    /// Reclaims the space of released key names in the tracking table's name buffer, if they occupy
    /// more than a third of it. `used` must yield the offsets of all live names, which are updated.
    pub fn compact<'n>(&mut self, used: impl Iterator<Item = &'n mut NameOffset>) {
        if self.unused_bytes <= self.bytes.len() / 3 {
            return;
        }
        let used_bytes = self.bytes.len() - std::mem::take(&mut self.unused_bytes);
        let mut bytes = Vec::with_capacity(used_bytes + used_bytes / 4);
        for at in used {
            let stored = &self.bytes[at.0 as usize..][..stored_bytes(self.pieces(*at)[1])];
            *at = NameOffset(bytes.len() as u32);
            bytes.extend_from_slice(stored);
        }
        self.bytes = bytes;
    }

    #[inline]
    fn pieces(&self, at: NameOffset) -> [&[u8]; 2] {
        let stored = &self.bytes[at.0 as usize..];
        let rest = match *stored {
            [_, LONG, a, b, c, d, ref rest @ ..] => {
                &rest[..u32::from_le_bytes([a, b, c, d]) as usize]
            }
            _ => &stored[2..][..stored[1].into()],
        };
        [&self.model[..stored[0].into()], rest]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_prefix_compressed_and_compacted() {
        let mut names = NameBuffer::default();
        let [first, mut second, third] =
            ["shop:cart:1", "shop:cart:27", "other"].map(|it| names.add(it.as_bytes()).unwrap());
        assert_eq!(names.bytes.len(), 2 + 4 + 7);
        [first, third].into_iter().for_each(|at| names.release(at));
        names.compact([&mut second].into_iter());
        assert_eq!(
            (names.bytes.len(), names.get(second, &mut Vec::new())),
            (4, &b"shop:cart:27"[..])
        );
        assert!(!names.is(second, b"shop:card:27") && !names.is(second, b"shop"));
    }
}
