//! A list node that is compressed with LZ4.

use std::sync::Arc;

use super::NodeRef;
use crate::cow::COUNTS_BYTES;
use crate::defrag::Mover;

/// Compressing a longer element would stall the worker for over a millisecond.
const BYTES_MAX: usize = 1 << 20;

/// A node stays uncompressed unless that saves this much.
const SAVED_BYTES_MIN: usize = COUNTS_BYTES + 16;

#[derive(Clone, Debug)]
pub(super) struct Compressed {
    data: Arc<[u8]>,
    expanded_bytes: u32,
    /// The number of elements in the listpack, or 0 for a plain node.
    count: u32,
}

impl Compressed {
    pub fn of(node: NodeRef) -> Option<Compressed> {
        let (bytes, count) = match node {
            NodeRef::Packed(listpack) => (listpack.bytes(), listpack.len()),
            NodeRef::Plain(text) => (text, 0),
        };
        if bytes.len() > BYTES_MAX {
            return None;
        }
        let data = lz4_flex::block::compress(bytes);
        (data.len() + SAVED_BYTES_MIN <= bytes.len()).then(|| Compressed {
            data: data.into(),
            expanded_bytes: bytes.len() as u32,
            count: count as u32,
        })
    }

    /// Returns the original listpack or element.
    pub fn expand(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.expanded_bytes()];
        lz4_flex::block::decompress_into(&self.data, &mut bytes).expect("we have compressed it");
        bytes
    }

    #[inline]
    pub fn is_plain(&self) -> bool {
        self.count == 0
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.count.max(1) as usize
    }

    #[inline]
    pub fn expanded_bytes(&self) -> usize {
        self.expanded_bytes as usize
    }

    #[inline]
    pub fn memory_bytes(&self) -> usize {
        COUNTS_BYTES + self.data.len()
    }

    pub fn defragment(&mut self, mover: &mut Mover) {
        mover.arc_slice(&mut self.data);
    }
}
