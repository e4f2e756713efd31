//! Read access to a list in either encoding.

use std::ops::Range;

use ringfort_collections::listpack::{Element, Listpack, Needle};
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

    /// Returns the average uncompressed size of an element, or 0 for a packed collection.
    #[inline]
    pub fn element_bytes(self) -> usize {
        match self {
            ListRef::Large(large) => large.expanded_bytes() / large.len().max(1),
            _ => 0,
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Calls `f` with the element at `index`, if there is one. A negative index counts from the end,
    /// where -1 is the last element.
    #[inline]
    pub fn with_element<T>(self, index: i64, mut f: impl FnMut(Element) -> T) -> Option<T> {
        let index = resolve(index, self.len())?;
        let mut result = None;
        self.walk(index..index + 1, false, |element| result = Some(f(element)));
        result
    }

    #[inline]
    pub fn for_each(self, f: impl FnMut(Element)) {
        self.walk(0..self.len(), false, f);
    }

    /// Calls `f` with the elements in `range`, from its end if `is_backwards`. The range must lie
    /// within the list.
    #[inline]
    pub fn walk(self, range: Range<usize>, is_backwards: bool, mut f: impl FnMut(Element)) {
        self.walk_while(range, is_backwards, |element| {
            f(element);
            true
        });
    }

    /// Like [`Self::walk`], but stops when `f` returns `false`.
    #[inline]
    pub fn walk_while(
        self,
        range: Range<usize>,
        is_backwards: bool,
        mut f: impl FnMut(Element) -> bool,
    ) {
        match self {
            ListRef::Small(listpack) => {
                _ = list::walk_listpack(listpack, range, is_backwards, &mut f)
            }
            ListRef::Large(list) => list.walk_while(range, is_backwards, f),
        }
    }

    /// Calls `found` with the index of each element that equals `text`, until it returns `false`.
    /// Examines at most `len_max` elements, from the end of the list if `is_backwards`.
    pub fn find(
        self,
        text: &[u8],
        is_backwards: bool,
        len_max: usize,
        mut found: impl FnMut(usize) -> bool,
    ) {
        let needle = Needle::new(text);
        let len = self.len();
        let range =
            if is_backwards { len.saturating_sub(len_max)..len } else { 0..len.min(len_max) };
        let mut examined = 0;
        self.walk_while(range, is_backwards, |element| {
            examined += 1;
            !needle.is(element) || found(if is_backwards { len - examined } else { examined - 1 })
        });
    }
}

/// Converts a possibly negative index to an offset from the start. Returns `None` if it is out of
/// range.
pub(super) fn resolve(index: i64, len: usize) -> Option<usize> {
    let index = if index < 0 { index + len as i64 } else { index };
    usize::try_from(index).ok().filter(|index| *index < len)
}
