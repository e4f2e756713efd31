//! An array of fixed length whose pages are allocated by their first write and copied on write.
//!
//! A short array is one allocation. A long one has groups of pages, so that a copy takes one step
//! per megabyte. Missing pages read as zeros: creating an array takes no time, and a length from an
//! untrusted header allocates almost nothing.

use std::fmt::Debug;
use std::ops::Range;

use ringfort_collections::cow::{COUNTS_BYTES, CopyOnWrite};
use ringfort_collections::defrag::Mover;
use ringfort_store::DropSome;
pub use ringfort_store::extension::PAGE_BYTES;
use ringfort_store::extension::{self, Parts, Saved};

const GROUP_PAGES: usize = 128;

/// An integer, which is stored in little-endian order.
pub trait Element: Copy + Debug + Default + PartialEq + Send + Sync + 'static {
    fn encode(items: &[Self], out: &mut Vec<u8>);
    fn decode(bytes: &[u8], items: &mut [Self]);
}

macro_rules! element {
    ($($integer:ty),*) => {$(
        impl Element for $integer {
            fn encode(items: &[Self], out: &mut Vec<u8>) {
                out.extend(items.iter().flat_map(|item| item.to_le_bytes()));
            }

            fn decode(bytes: &[u8], items: &mut [Self]) {
                for (item, bytes) in items.iter_mut().zip(bytes.as_chunks().0) {
                    *item = Self::from_le_bytes(*bytes);
                }
            }
        }
    )*};
}
element!(u8, u32, u64);

type Page<T> = CopyOnWrite<[T]>;
type Group<T> = CopyOnWrite<[Option<Page<T>>]>;

#[derive(Clone, Debug)]
pub struct Paged<T> {
    len: usize,
    memory_bytes: usize,
    pages: Pages<T>,
}

#[derive(Clone, Debug)]
enum Pages<T> {
    One(Page<T>),
    Many(Vec<Option<Group<T>>>),
}

impl<T: Element> Paged<T> {
    pub const PAGE_LEN: usize = PAGE_BYTES / size_of::<T>();

    pub fn zeroed(len: usize) -> Paged<T> {
        let mut memory_bytes = 0;
        let pages = if len <= Self::PAGE_LEN {
            Pages::One(allocate(len, &mut memory_bytes))
        } else {
            let groups = vec![None; len.div_ceil(Self::PAGE_LEN * GROUP_PAGES)];
            memory_bytes = size_of_val(&groups[..]);
            Pages::Many(groups)
        };
        Paged { len, memory_bytes, pages }
    }

    /// Reads the string that [`Paged::save`] writes. Returns `None` unless it has `len` elements.
    pub fn load(pages: extension::Pages, len: u64) -> Option<Paged<T>> {
        if len.checked_mul(size_of::<T>() as u64)? != pages.len_bytes() as u64 {
            return None;
        }
        let mut array = Paged::zeroed(len as usize);
        for (number, bytes) in pages.into_nonzero() {
            T::decode(&bytes, array.page_mut(number));
        }
        Some(array)
    }

    pub fn save(&self) -> Saved {
        Saved::Parts(Box::new(self.clone()))
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Returns the size of all elements, allocated or not.
    pub fn expanded_bytes(&self) -> usize {
        self.len * size_of::<T>()
    }

    #[inline]
    pub fn get(&self, index: usize) -> T {
        match &self.pages {
            Pages::One(page) => page[index],
            Pages::Many(_) => self
                .page(index / Self::PAGE_LEN)
                .map_or_else(T::default, |page| page[index % Self::PAGE_LEN]),
        }
    }

    #[inline]
    pub fn get_mut(&mut self, index: usize) -> &mut T {
        &mut self.page_mut(index / Self::PAGE_LEN)[index % Self::PAGE_LEN]
    }

    pub fn page_count(&self) -> usize {
        self.len.div_ceil(Self::PAGE_LEN)
    }

    /// Returns `None` for a page that has never been written.
    #[inline]
    pub fn page(&self, number: usize) -> Option<&[T]> {
        match &self.pages {
            Pages::One(page) => Some(page),
            Pages::Many(groups) => {
                groups[number / GROUP_PAGES].as_ref()?[number % GROUP_PAGES].as_deref()
            }
        }
    }

    #[inline]
    pub fn page_mut(&mut self, number: usize) -> &mut [T] {
        let Paged { len, memory_bytes, pages } = self;
        let groups = match pages {
            Pages::One(page) => return page.to_mut(),
            Pages::Many(groups) => groups,
        };
        let group = groups[number / GROUP_PAGES].get_or_insert_with(|| {
            let pages_left = len.div_ceil(Self::PAGE_LEN) - number / GROUP_PAGES * GROUP_PAGES;
            allocate(pages_left.min(GROUP_PAGES), memory_bytes)
        });
        let page = group.to_mut()[number % GROUP_PAGES].get_or_insert_with(|| {
            allocate((*len - number * Self::PAGE_LEN).min(Self::PAGE_LEN), memory_bytes)
        });
        page.to_mut()
    }

    /// Appends the encoded elements in `range`.
    pub fn encode(&self, range: Range<usize>, out: &mut Vec<u8>) {
        for (number, part) in Self::split(range) {
            match self.page(number) {
                Some(page) => T::encode(&page[part], out),
                None => out.resize(out.len() + part.len() * size_of::<T>(), 0),
            }
        }
    }

    pub fn overwrite(&mut self, start: usize, mut items: &[T]) {
        for (number, part) in Self::split(start..start + items.len()) {
            let (here, rest) = items.split_at(part.len());
            if self.page(number).is_some() || here.iter().any(|item| *item != T::default()) {
                self.page_mut(number)[part].copy_from_slice(here);
            }
            items = rest;
        }
    }

    /// Returns the number of each page that `range` covers, and the covered part of that page.
    fn split(range: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
        (range.start / Self::PAGE_LEN..range.end.div_ceil(Self::PAGE_LEN)).map(move |number| {
            let first = number * Self::PAGE_LEN;
            (number, range.start.saturating_sub(first)..(range.end - first).min(Self::PAGE_LEN))
        })
    }

    pub fn defragment(&mut self, mover: &mut Mover) {
        match &mut self.pages {
            Pages::One(page) => mover.parts(std::iter::once(page), |mover, page| {
                page.defragment(mover);
            }),
            Pages::Many(groups) => {
                mover.vec(groups);
                mover.parts(groups.iter_mut(), |mover, group| {
                    let pages = group.as_mut().and_then(|group| group.defragment(mover));
                    for page in pages.into_iter().flatten().flatten() {
                        page.defragment(mover);
                    }
                });
            }
        }
    }
}

#[cold]
fn allocate<T: Clone + Default>(len: usize, memory_bytes: &mut usize) -> CopyOnWrite<[T]> {
    *memory_bytes += slice_bytes::<T>(len);
    CopyOnWrite::filled(T::default(), len)
}

/// Returns the size of the allocation of a `CopyOnWrite<[T]>`.
pub fn slice_bytes<T>(len: usize) -> usize {
    COUNTS_BYTES + (len * size_of::<T>()).next_multiple_of(align_of::<usize>())
}

impl<T: Element> Parts for Paged<T> {
    fn write(&self, index: usize, out: &mut Vec<u8>) -> bool {
        let start = index * Self::PAGE_LEN;
        if start < self.len {
            self.encode(start..self.len.min(start + Self::PAGE_LEN), out);
        }
        start < self.len
    }
}

impl<T> DropSome for Paged<T> {
    fn drop_some(&mut self, budget: usize) -> bool {
        let Pages::Many(groups) = &mut self.pages else { return false };
        groups.truncate(groups.len().saturating_sub(budget.div_ceil(GROUP_PAGES)));
        !groups.is_empty()
    }
}

/// Implements [`DropSome`] for a list of `parts` that each contain an array.
pub fn drop_some_of<P>(
    parts: &mut Vec<P>,
    budget: usize,
    array: impl Fn(&mut P) -> &mut Paged<u8>,
) -> bool {
    let mut freed = 0;
    while let Some(last) = parts.last_mut().map(&array) {
        if freed >= budget || last.drop_some(budget - freed) {
            return true;
        }
        freed += last.page_count();
        parts.pop();
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ends within a page of the third group.
    const LEN: usize = 2 * GROUP_PAGES * PAGE_BYTES + 10_000;

    fn encoded(array: &Paged<u8>) -> Vec<u8> {
        let mut out = Vec::new();
        assert_eq!((0..).find(|index| !array.write(*index, &mut out)), Some(array.page_count()));
        out
    }

    #[test]
    fn writes_across_pages_and_groups_leave_a_copy_unchanged() {
        let (mut array, mut model) = (Paged::zeroed(LEN), vec![0u8; LEN]);
        for start in [0, PAGE_BYTES - 1, GROUP_PAGES * PAGE_BYTES - 2, LEN - 3] {
            array.overwrite(start, &[1, 2, 3]);
            model[start..start + 3].copy_from_slice(&[1, 2, 3]);
        }
        let copy = array.clone();
        *array.get_mut(PAGE_BYTES) = 9;
        array.defragment(&mut Mover::new(usize::MAX));
        assert_eq!([PAGE_BYTES, 5 * PAGE_BYTES, LEN - 1].map(|it| array.get(it)), [9, 0, 3]);
        assert!(encoded(&copy) == model);
        let loaded = Paged::<u8>::load(model.into(), LEN as u64).unwrap();
        assert_eq!(loaded.memory_bytes(), copy.memory_bytes());
    }

    #[test]
    fn long_array_is_freed_in_steps() {
        let mut arrays = vec![Paged::zeroed(1), Paged::zeroed(LEN)];
        // One step for each group, and one for the short array.
        assert_eq!((1..).find(|_| !drop_some_of(&mut arrays, 64, |it| it)), Some(4));
    }
}
