//! Serializes large collections incrementally for snapshots, while commands keep modifying them.
//!
//! Serializing a collection in one call would stall its worker for tens of milliseconds per million
//! elements. Instead, [`hold`] takes a copy-on-write clone, which is then written in slices. The
//! bytes are the same as those from [`value::write`](super::value::write).
//!
//! Measured with a million members, on a virtual machine with 2 CPUs (AMD EPYC), by
//! `cargo bench -p ringfort-bench --bench collections`:
//!
//! | step | time |
//! | --- | --- |
//! | cloning: one step per 64 KiB, or per chunk of a list | 0.1 to 11 µs |
//! | the first write to a shared part, which copies it | 4 to 28 µs |
//! | a slice of 32 KiB | 2 to 50 µs |
//!
//! Limit: a single element is never split, so a 100 MB element is copied in one call. The same
//! holds for list and stream nodes, which `list-max-listpack-size` and `stream-node-max-bytes` may
//! allow to be large.

use ringfort_collections::LargeSortedSet;

use super::value::Format;
use super::{extension, hash, list, set, sorted_set, stream};
use crate::{DropSome, Value};

/// A snapshot of a large collection that is serialized to RDB incrementally. It is also freed
/// incrementally, because it may be the last owner of the parts that it shares.
pub trait Slices: DropSome + Send {
    /// Appends about `bytes_max` more bytes of the value's RDB encoding to `out`; a single element
    /// may exceed that. Returns `true` once the value is complete.
    fn write_some(&mut self, out: &mut Vec<u8>, bytes_max: usize) -> bool;
}

/// Takes a copy-on-write snapshot of a value, to write its RDB encoding incrementally, without the
/// type byte. Returns `None` if the caller should write it in one call: it is not a large
/// collection, or uses less than `bytes_min` bytes.
pub fn hold(value: &Value, format: Format, bytes_min: usize) -> Option<Box<dyn Slices>> {
    if value.outside_bytes() < bytes_min {
        return None;
    }
    Some(match value {
        Value::String(_) | Value::Packed(..) => return None,
        Value::List(list) => Box::new(list::ListSlices::new((*list).clone(), format)),
        Value::Set(set) => Box::new(set::SetSlices::new(set.hold(), format)),
        Value::Hash(hash) => Box::new(hash::HashSlices::new(hash, format)),
        Value::SortedSet(LargeSortedSet::Packed(_)) => return None,
        Value::SortedSet(LargeSortedSet::Tree(set)) => {
            Box::new(sorted_set::SortedSetSlices::new(set.hold(), format))
        }
        Value::Stream(stream) => Box::new(stream::StreamSlices::new((*stream).clone(), format)),
        Value::Extension(value) => Box::new(extension::ExtensionSlices::new(*value, format)),
    })
}

/// Writes `items` until `out` is at least `end` bytes long. Returns `true` if all were written.
/// Otherwise stores the position of the next item in `next`.
pub(super) fn write_items<P, T>(
    out: &mut Vec<u8>,
    end: usize,
    next: &mut Option<P>,
    items: impl Iterator<Item = (P, T)>,
    mut write: impl FnMut(&mut Vec<u8>, T),
) -> bool {
    for (place, item) in items {
        if out.len() >= end {
            *next = Some(place);
            return false;
        }
        write(out, item);
    }
    true
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use ringfort_collections::hash::FieldExpiry;
    use ringfort_collections::list::Limit;
    use ringfort_collections::listpack::Element;
    use ringfort_collections::{Hash, List, Set};

    use super::super::value;
    use super::*;
    use crate::Hasher;

    fn hasher() -> Hasher {
        Hasher::new([1, 2, 3, 4])
    }

    /// A test fixture of a large list, set, hash and sorted set, all modified together.
    #[derive(Default)]
    struct All {
        list: List,
        set: Set,
        hash: Hash,
        sorted_set: LargeSortedSet,
    }

    impl All {
        /// Adds an element to each test collection, or removes it if it is present. The element is
        /// `number` as text, padded to `length` bytes.
        fn change(&mut self, number: u32, length: usize) {
            let hasher = hasher();
            let limit = Limit::count(5);
            let LargeSortedSet::Tree(sorted_set) = &mut self.sorted_set else {
                unreachable!("the default is a tree")
            };
            let mut text = number.to_string().into_bytes();
            text.resize(text.len().max(length), b'x');
            let hash = hasher.hash(&text);
            if number.is_multiple_of(3) {
                self.list.pop_front(|_| ());
                self.list.push_front(Element::of(&text), limit);
            }
            if self.set.remove(&hasher, hash, &text) {
                self.list.remove_first(&text, 1);
                self.hash.remove(&hasher, hash, &text);
                sorted_set.remove(&hasher, &text);
                return;
            }
            self.list.push_back(Element::of(&text), limit);
            self.set.insert(&hasher, hash, &text);
            let expiry = if number.is_multiple_of(7) {
                FieldExpiry::At(number.into())
            } else {
                FieldExpiry::Clear
            };
            self.hash.set(&hasher, hash, &text, b"a value", expiry);
            sorted_set.set(&hasher, &text, f64::from(number % 50));
        }

        fn values(&self) -> [Value<'_>; 4] {
            let All { list, set, hash, sorted_set } = self;
            [Value::List(list), Value::Set(set), Value::Hash(hash), Value::SortedSet(sorted_set)]
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn slices_match_a_single_write_despite_concurrent_changes(
            before in prop::collection::vec((0u32..600, prop_oneof![9 => 0usize..30, 1 => 4_000usize..9_000]), 1..400),
            during in prop::collection::vec((0u32..600, 0usize..30, 1usize..500), 1..60),
            version in prop_oneof![Just(9u16), Just(10), Just(12), Just(80)],
            compress: bool,
        ) {
            let format = Format { version, compress };
            let mut all = All::default();
            before.into_iter().for_each(|(number, length)| all.change(number, length));
            let at_once = all.values().map(|value| {
                let mut out = Vec::new();
                value::write(&mut out, &value, format);
                out
            });
            let mut held = all.values().map(|value| (hold(&value, format, 0), Vec::new()));
            let mut during = during.into_iter().cycle();
            while held.iter().any(|(slices, _)| slices.is_some()) {
                for (slices, out) in &mut held {
                    let (number, length, bytes_max) = during.next().expect("the iterator is infinite");
                    all.change(number, length);
                    let before = out.len();
                    if let Some(rest) = slices && rest.write_some(out, bytes_max) {
                        *slices = None;
                        prop_assert!(out.len() > before);
                    }
                    // A single element or node may exceed the limit.
                    prop_assert!(out.len() < before + bytes_max + 50_000);
                }
            }
            for ((_, out), wanted) in held.iter().zip(&at_once) {
                prop_assert_eq!(out, wanted);
            }
        }
    }
}
