//! Copy-on-write: a reference-counted value that is copied when it is changed while there are other references.
//!
//! The parts of large collections are such values, so that a clone costs little: COPY and snapshots clone a collection, and a
//! later change copies only the part that it touches.
//!
//! Each reference remembers whether it was ever cloned. Where it was not, a change need not read the count, which lies in front
//! of the value, on a cache line that is seldom at hand.
//!
//! Deliberately absent: weak references. So a count of one means that nothing else can reach the value.

use crate::maintenance::defrag::Mover;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

/// Bytes that are allocated in front of a value: two counts.
pub const COUNTS_BYTES: usize = 2 * size_of::<usize>();

/// See the file head.
pub struct CopyOnWrite<T: ?Sized> {
    value: Arc<T>,
    /// There may be other references to the value. Where it is false there are none: a clone sets it in both references.
    may_be_shared: AtomicBool,
}

impl<T: ?Sized> CopyOnWrite<T> {
    #[inline]
    fn of(value: Arc<T>) -> CopyOnWrite<T> {
        CopyOnWrite { value, may_be_shared: AtomicBool::new(false) }
    }

    /// The value to be changed; `copy` makes a copy for this reference if there are others.
    #[inline]
    fn unique(&mut self, copy: impl FnOnce(&T) -> Arc<T>) -> &mut T {
        if *self.may_be_shared.get_mut() {
            self.end_sharing(copy);
        }
        // SAFETY: this is the only strong reference, there is never a weak one since the field is private, and `self` is borrowed
        // mutably: nothing can read the value or clone this while the returned reference lives.
        unsafe { &mut *Arc::as_ptr(&self.value).cast_mut() }
    }

    #[cold]
    fn end_sharing(&mut self, copy: impl FnOnce(&T) -> Arc<T>) {
        if Arc::strong_count(&self.value) != 1 {
            self.value = copy(&self.value);
        }
        // Reads through references that were dropped on other threads happened before.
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
    /// The value to be changed; a copy of it if there are other references.
    #[inline]
    pub fn to_mut(&mut self) -> &mut T {
        self.unique(|value| Arc::new(value.clone()))
    }
}

impl<T: Clone> CopyOnWrite<[T]> {
    /// So many times the same.
    pub fn filled(item: T, len: usize) -> CopyOnWrite<[T]> {
        CopyOnWrite::of(std::iter::repeat_n(item, len).collect())
    }

    /// The items to be changed; copies of them if there are other references.
    #[inline]
    pub fn to_mut(&mut self) -> &mut [T] {
        self.unique(|items| Arc::from(items))
    }
}

impl CopyOnWrite<[u8]> {
    /// The bytes of all parts.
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

/// Another reference to the same value.
impl<T: ?Sized> Clone for CopyOnWrite<T> {
    #[inline]
    fn clone(&self) -> CopyOnWrite<T> {
        // A thread that changes the value through this reference has it for itself by then, and sees the store.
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

impl<T: Default> CopyOnWrite<T> {
    /// As [`Mover::arc`].
    pub fn defragment(&mut self, mover: &mut Mover) -> Option<&mut T> {
        mover.arc(&mut self.value)
    }
}

impl<T: Clone> CopyOnWrite<[T]> {
    /// As [`Mover::arc_slice`].
    pub fn defragment(&mut self, mover: &mut Mover) -> Option<&mut [T]> {
        mover.arc_slice(&mut self.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_holds_it_alone_changes_it_in_place() {
        let mut value = CopyOnWrite::new(vec![1, 2]);
        let place = value.as_ptr();
        value.to_mut()[0] = 3;
        drop(CopyOnWrite::clone(&value));
        value.to_mut()[1] = 4;
        assert_eq!((&**value, value.as_ptr()), (&[3, 4][..], place));
    }

    #[test]
    fn of_two_clones_neither_sees_what_the_other_changes() {
        let mut value = CopyOnWrite::new(1);
        let (mut one, mut other) = (value.clone(), value.clone());
        (*one.to_mut(), *other.to_mut()) = (2, 3);
        // Alone again, and held again.
        *value.to_mut() = 4;
        let late = value.clone();
        *value.to_mut() = 5;
        assert_eq!((*value, *one, *other, *late), (5, 2, 3, 4));
    }

    #[test]
    fn another_hold_does_not_see_a_change() {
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
