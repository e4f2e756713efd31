//! Read access to a list in either encoding.

use std::iter::Rev;

use ringfort_collections::listpack::{self, Element, Listpack};
use ringfort_collections::{List, list};

use crate::Value;

/// A read-only view of a list in either encoding.
#[derive(Clone, Copy, Debug)]
pub enum ListRef<'a> {
    Small(Listpack<'a>),
    Large(&'a List),
}

impl<'a> ListRef<'a> {
    /// Creates a view of `value`. The caller must have checked that it is a list.
    #[inline]
    pub fn of(value: Value<'a>) -> ListRef<'a> {
        match value {
            Value::Packed(_, bytes) => ListRef::Small(Listpack::new(bytes)),
            Value::List(list) => ListRef::Large(list),
            _ => unreachable!("the caller checked that the value is a list"),
        }
    }

    #[inline]
    pub fn len(self) -> usize {
        match self {
            ListRef::Small(listpack) => listpack.len(),
            ListRef::Large(list) => list.len(),
        }
    }

    /// Returns the average memory per element, or 0 for a packed collection.
    #[inline]
    pub fn element_bytes(self) -> usize {
        match self {
            ListRef::Large(large) => large.memory_bytes() / large.len().max(1),
            _ => 0,
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns the element at `index`. A negative index counts from the end, where -1 is the last
    /// element.
    pub fn get(self, index: i64) -> Option<Element<'a>> {
        match self {
            ListRef::Small(listpack) => listpack.get(index),
            ListRef::Large(list) => list.get(resolve(index, list.len())?),
        }
    }

    /// Iterates forwards from `index`.
    #[inline]
    pub fn iter_from(self, index: usize) -> Iter<'a> {
        match self {
            ListRef::Small(listpack) => {
                let position = listpack.seek(index as i64).unwrap_or(listpack.end());
                Iter::Small(listpack.iter_from(position))
            }
            ListRef::Large(list) => Iter::Large(list.iter_from(index)),
        }
    }

    /// Iterates backwards from `index`. Yields nothing if `index` is out of range.
    pub fn iter_back_from(self, index: usize) -> Iter<'a> {
        match self {
            ListRef::Small(listpack) => {
                let end = match listpack.seek(index as i64) {
                    Some(position) => listpack.next(position),
                    None => listpack.first(),
                };
                Iter::SmallBack(listpack.iter_between(listpack.first(), end).rev())
            }
            ListRef::Large(list) => Iter::Large(list.iter_back_from(index)),
        }
    }

    pub fn iter(self) -> Iter<'a> {
        self.iter_from(0)
    }
}

/// Converts a possibly negative index to an offset from the start. Returns `None` if it is out of
/// range.
pub(super) fn resolve(index: i64, len: usize) -> Option<usize> {
    let index = if index < 0 { index + len as i64 } else { index };
    usize::try_from(index).ok().filter(|index| *index < len)
}

/// An iterator over a list in either encoding.
#[derive(Clone, Debug)]
pub enum Iter<'a> {
    Small(listpack::Iter<'a>),
    SmallBack(Rev<listpack::Iter<'a>>),
    Large(list::Iter<'a>),
}

impl<'a> Iterator for Iter<'a> {
    type Item = Element<'a>;

    // A call would return the element through memory, which takes longer than decoding it.
    #[inline(always)]
    fn next(&mut self) -> Option<Element<'a>> {
        match self {
            Iter::Small(elements) => elements.next(),
            Iter::SmallBack(elements) => elements.next(),
            Iter::Large(elements) => elements.next(),
        }
    }
}
