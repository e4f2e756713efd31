//! The description of an [extension](crate::extension) value that its stripe also keeps.
//!
//! Queries find a value by its **labels**. Commands on it may also use the keys that it **links** to,
//! so those must be locked first. Both must be known while the value itself is in the tier.

use std::fmt;
use std::sync::Arc;

use ringfort_collections::cow::COUNTS_BYTES;
use ringfort_collections::defrag::Mover;

/// A length of at least this value is stored as this byte and eight further ones.
const LONG: u8 = u8::MAX;

/// A key's name, its links and its labels. A clone shares them.
///
/// The bytes are the name, the number of links, the links, and the labels' names and values. Each
/// string follows its length.
#[derive(Clone, PartialEq, Eq)]
pub struct Descriptor(Arc<[u8]>);

/// A label's name and value.
pub type Label<'a> = (&'a [u8], &'a [u8]);

impl Descriptor {
    pub fn new<'a>(
        key: &[u8],
        links: &[&[u8]],
        labels: impl IntoIterator<Item = Label<'a>>,
    ) -> Descriptor {
        let mut bytes = Vec::with_capacity(128);
        write_string(&mut bytes, key);
        write_length(&mut bytes, links.len());
        links.iter().for_each(|link| write_string(&mut bytes, link));
        for (name, value) in labels {
            write_string(&mut bytes, name);
            write_string(&mut bytes, value);
        }
        Descriptor(bytes.into())
    }

    /// Returns the name of the value's key. The store keeps it current.
    pub fn key(&self) -> &[u8] {
        read_string(&mut &*self.0)
    }

    pub fn links(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        let (count, mut rest) = self.after_key();
        (0..count).map(move |_| read_string(&mut rest))
    }

    /// Returns the labels in their original order. A name may be repeated.
    pub fn labels(&self) -> impl Iterator<Item = Label<'_>> + Clone {
        let (count, mut rest) = self.after_key();
        (0..count).for_each(|_| _ = read_string(&mut rest));
        std::iter::from_fn(move || {
            (!rest.is_empty()).then(|| (read_string(&mut rest), read_string(&mut rest)))
        })
    }

    pub fn with_key(&self, key: &[u8]) -> Descriptor {
        Descriptor::new(key, &Vec::from_iter(self.links()), self.labels())
    }

    pub fn with_links(&self, links: &[&[u8]]) -> Descriptor {
        Descriptor::new(self.key(), links, self.labels())
    }

    pub fn with_labels<'a>(&self, labels: impl IntoIterator<Item = Label<'a>>) -> Descriptor {
        Descriptor::new(self.key(), &Vec::from_iter(self.links()), labels)
    }

    pub fn memory_bytes(&self) -> usize {
        ringfort_heap::rounded_size(COUNTS_BYTES + self.0.len())
    }

    /// Identifies the allocation, which never changes while a clone exists.
    pub(crate) fn address(&self) -> usize {
        self.0.as_ptr().addr()
    }

    /// Returns a copy in a new allocation, if that reduces fragmentation.
    pub(crate) fn moved(&self, mover: &mut Mover) -> Option<Descriptor> {
        mover.wants_arc(&self.0).then(|| Descriptor(Arc::from(&*self.0)))
    }

    /// Returns the number of links, and the bytes from the first on.
    fn after_key(&self) -> (usize, &[u8]) {
        let mut rest = &*self.0;
        read_string(&mut rest);
        (read_length(&mut rest), rest)
    }
}

impl fmt::Debug for Descriptor {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "Descriptor({})", self.0.escape_ascii())
    }
}

fn write_length(out: &mut Vec<u8>, length: usize) {
    if length < LONG.into() {
        return out.push(length as u8);
    }
    out.push(LONG);
    out.extend_from_slice(&length.to_le_bytes());
}

fn write_string(out: &mut Vec<u8>, string: &[u8]) {
    write_length(out, string.len());
    out.extend_from_slice(string);
}

#[inline]
fn read_length(rest: &mut &[u8]) -> usize {
    let first = *rest.split_off_first().expect("a length follows");
    if first < LONG {
        return first.into();
    }
    let (length, after) = rest.split_first_chunk().expect("a long length follows");
    *rest = after;
    usize::from_le_bytes(*length)
}

#[inline]
fn read_string<'a>(rest: &mut &'a [u8]) -> &'a [u8] {
    let length = read_length(rest);
    rest.split_off(..length).expect("a string follows its length")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_can_be_replaced_alone() {
        let long = &[b'x'; 255][..];
        let labels = [(&b"name"[..], long), (b"", b"")];
        let first = Descriptor::new(b"old", &[b"one"], []);
        let changed = first.with_labels(labels).with_key(long).with_links(&[b"", long]);
        assert_eq!(changed.key(), long);
        assert_eq!(Vec::from_iter(changed.links()), [b"", long]);
        assert_eq!(Vec::from_iter(changed.labels()), labels);
        assert_eq!(Vec::from_iter(first.with_key(b"new").links()), [b"one"]);
    }
}
