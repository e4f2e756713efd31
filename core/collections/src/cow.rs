//! Copy-on-write: a reference-counted value that is copied on write if it is shared.
//!
//! Large collections consist of such parts, so cloning them is cheap. COPY and snapshots clone a
//! collection, and a later write copies only the part that it touches.
//!
//! Each reference records whether it was cloned. If not, a write skips reading the reference count,
//! which is stored before the value and would usually be a cache miss.
//!
//! Deliberately absent: weak references. A count of one therefore means exclusive access.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

use crate::defrag::Mover;

/// The bytes that `Arc` allocates before a value for its two reference counts.
pub const COUNTS_BYTES: usize = 2 * size_of::<usize>();

/// A reference-counted value that is copied on write. See the module documentation.
pub struct CopyOnWrite<T: ?Sized> {
    value: Arc<T>,
    /// Whether other references to this copy-on-write value may exist. If false, there are none,
    /// because cloning sets it in both references.
    may_be_shared: AtomicBool,
}

impl<T: ?Sized> CopyOnWrite<T> {
    #[inline]
    fn of(value: Arc<T>) -> CopyOnWrite<T> {
        CopyOnWrite { value, may_be_shared: AtomicBool::new(false) }
    }

    /// Whether a write would copy the value.
    #[inline]
    pub fn is_shared(&self) -> bool {
        self.may_be_shared.load(Ordering::Relaxed) && Arc::strong_count(&self.value) != 1
    }

    /// See [`Mover::wants`].
    pub fn is_worth_moving(&self, mover: &mut Mover) -> bool {
        mover.wants_arc(&self.value)
    }

    /// Returns the value for writing. If it is shared, first replaces it with the result of `copy`.
    #[inline]
    fn unique(&mut self, copy: impl FnOnce(&T) -> Arc<T>) -> &mut T {
        if *self.may_be_shared.get_mut() {
            self.end_sharing(copy);
        }
        // SAFETY: this is the only strong reference, no weak reference exists because the field is
        // private (also in `SharedSlice`), and `self` is borrowed mutably. Nothing can read the value or clone `self` while
        // the returned reference lives.
        unsafe { &mut *Arc::as_ptr(&self.value).cast_mut() }
    }

    #[cold]
    fn end_sharing(&mut self, copy: impl FnOnce(&T) -> Arc<T>) {
        if Arc::strong_count(&self.value) != 1 {
            self.value = copy(&self.value);
        }
        // Orders this write after all reads through references that other threads have dropped.
        fence(Ordering::Acquire);
        *self.may_be_shared.get_mut() = false;
    }
}

impl<T> CopyOnWrite<T> {
    #[inline]
    pub fn new(value: T) -> CopyOnWrite<T> {
        CopyOnWrite::of(Arc::new(value))
    }
}

impl<T: Clone> CopyOnWrite<T> {
    /// Returns the value for writing, copying it first if it is shared.
    #[inline]
    pub fn to_mut(&mut self) -> &mut T {
        self.unique(|value| Arc::new(value.clone()))
    }
}

impl<T: Clone> CopyOnWrite<[T]> {
    /// Creates a slice of `len` copies of `item`.
    pub fn filled(item: T, len: usize) -> CopyOnWrite<[T]> {
        CopyOnWrite::of(std::iter::repeat_n(item, len).collect())
    }

    /// Returns the items for writing, copying them first if they are shared.
    #[inline]
    pub fn to_mut(&mut self) -> &mut [T] {
        self.unique(|items| Arc::from(items))
    }
}

impl CopyOnWrite<[u8]> {
    /// Creates a byte slice by concatenating `parts`.
    pub fn from_parts(parts: &[&[u8]]) -> CopyOnWrite<[u8]> {
        let mut all = CopyOnWrite::filled(0, parts.iter().map(|part| part.len()).sum());
        let mut rest = all.to_mut();
        for part in parts {
            let (here, behind) = rest.split_at_mut(part.len());
            here.copy_from_slice(part);
            rest = behind;
        }
        all
    }
}

impl<T: ?Sized> Deref for CopyOnWrite<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.value
    }
}

/// Creates another reference to the same value.
impl<T: ?Sized> Clone for CopyOnWrite<T> {
    #[inline]
    fn clone(&self) -> CopyOnWrite<T> {
        // Relaxed is enough: a thread needs exclusive access to this reference to write through it,
        // and so sees this store.
        self.may_be_shared.store(true, Ordering::Relaxed);
        CopyOnWrite { value: Arc::clone(&self.value), may_be_shared: AtomicBool::new(true) }
    }
}

impl<T: ?Sized> Default for CopyOnWrite<T>
where
    Arc<T>: Default,
{
    fn default() -> CopyOnWrite<T> {
        CopyOnWrite::of(Arc::default())
    }
}

impl<T: ?Sized + std::fmt::Debug> std::fmt::Debug for CopyOnWrite<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.value.fmt(f)
    }
}

impl<T: Clone + Default> CopyOnWrite<T> {
    /// Moves the allocation if that reduces fragmentation, and returns the value so that the caller
    /// can defragment its contents. Returns `None` and does nothing if it is shared. See
    /// [`Mover::arc`].
    pub fn defragment(&mut self, mover: &mut Mover) -> Option<&mut T> {
        mover.arc(&mut self.value)
    }
}

impl<T: Clone> CopyOnWrite<[T]> {
    /// Moves the allocation if that reduces fragmentation, and returns the items so that the caller
    /// can defragment their contents. Returns `None` and does nothing if they are shared. See
    /// [`Mover::arc_slice`].
    pub fn defragment(&mut self, mover: &mut Mover) -> Option<&mut [T]> {
        mover.arc_slice(&mut self.value)
    }
}

/// A part of a shared allocation, which it keeps alive and unchanged.
#[derive(Clone, Default)]
pub struct SharedSlice {
    owner: Arc<[u8]>,
    start: u32,
    len: u32,
}

impl SharedSlice {
    /// Shares `part` of `owner`.
    ///
    /// # Panics
    /// If `part` is not inside `owner`, or ends beyond 4 GiB.
    pub fn new(owner: &CopyOnWrite<[u8]>, part: &[u8]) -> SharedSlice {
        let start = part.as_ptr().addr().wrapping_sub(owner.as_ptr().addr());
        let end = start.saturating_add(part.len());
        assert!(end <= owner.len() && u32::try_from(end).is_ok(), "the part is inside its owner");
        SharedSlice { owner: owner.clone().value, start: start as u32, len: part.len() as u32 }
    }

    /// Moves the allocation, unless it has another owner.
    pub fn defragment(&mut self, mover: &mut Mover) {
        mover.arc_slice(&mut self.owner);
    }

    /// Copies `bytes` to an allocation of their own.
    pub fn copy_of(bytes: &[u8]) -> SharedSlice {
        let owner = CopyOnWrite::of(Arc::from(bytes));
        SharedSlice::new(&owner, &owner)
    }
}

impl Deref for SharedSlice {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.owner[self.start as usize..][..self.len as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unshared_value_is_modified_in_place() {
        let mut value = CopyOnWrite::new(vec![1, 2]);
        let place = value.as_ptr();
        value.to_mut()[0] = 3;
        drop(CopyOnWrite::clone(&value));
        value.to_mut()[1] = 4;
        assert_eq!((&**value, value.as_ptr()), (&[3, 4][..], place));
    }

    #[test]
    fn clones_do_not_see_each_others_writes() {
        let mut value = CopyOnWrite::new(1);
        let (mut one, mut other) = (value.clone(), value.clone());
        (*one.to_mut(), *other.to_mut()) = (2, 3);
        // The value is unshared again, and is then cloned again.
        *value.to_mut() = 4;
        let late = value.clone();
        *value.to_mut() = 5;
        assert_eq!((*value, *one, *other, *late), (5, 2, 3, 4));
    }

    #[test]
    fn clone_does_not_see_writes_to_the_original() {
        let mut value = CopyOnWrite::new(String::from("a"));
        let other = CopyOnWrite::clone(&value);
        value.to_mut().push('b');
        assert_eq!((&**value, &**other), ("ab", "a"));
        let mut bytes = CopyOnWrite::from_parts(&[b"one", b"", b"two"]);
        let other = bytes.clone();
        bytes.to_mut()[0] = b'O';
        assert_eq!((&*bytes, &*other), (&b"Onetwo"[..], &b"onetwo"[..]));
        assert!(CopyOnWrite::<[u8]>::default().is_empty());
    }
}
