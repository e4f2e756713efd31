//! Estimates the memory use of a `BTreeMap`, which does not report it.
//!
//! Its nodes hold up to eleven pairs. With keys inserted in ascending order, as nearly all are
//! here, each leaf keeps six pairs and has one separator pair in its parent.

/// The capacity of a `BTreeMap` node in key-value pairs, for estimating memory use.
const NODE_PAIRS: usize = 11;
/// The key-value pairs per `BTreeMap` leaf, including its separator in the parent, when keys are
/// inserted in order.
const PAIRS_PER_LEAF: usize = 7;
/// The size of a `BTreeMap` node's parent pointer and counters, for estimating memory use.
const NODE_HEAD_BYTES: usize = 16;
/// The size of the child pointers in a `BTreeMap` inner node. There is about one inner node per
/// seven leaves.
const INNER_BYTES: usize = 12 * 8;

/// Estimates the bytes allocated by a `BTreeMap<K, V>` with `len` pairs.
pub(super) fn tree_bytes<K, V>(len: usize) -> usize {
    let leaf = NODE_PAIRS * (size_of::<K>() + size_of::<V>()) + NODE_HEAD_BYTES;
    match len {
        0 => 0,
        1..=NODE_PAIRS => leaf,
        _ => {
            let leaves = len.div_ceil(PAIRS_PER_LEAF);
            leaves * leaf + leaves.div_ceil(PAIRS_PER_LEAF) * (leaf + INNER_BYTES)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_counts_whole_nodes() {
        assert_eq!(tree_bytes::<u64, u64>(0), 0);
        assert_eq!(tree_bytes::<u64, u64>(1), 192);
        assert_eq!(tree_bytes::<u64, u64>(11), 192);
        assert_eq!(tree_bytes::<u64, u64>(12), 2 * 192 + 288);
        assert_eq!(tree_bytes::<u64, ()>(70), 10 * 104 + 2 * 200);
    }
}
