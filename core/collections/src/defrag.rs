//! Moves the allocations of one value, within a budget.

use std::alloc::Layout;
use std::collections::VecDeque;
use std::sync::Arc;

/// Copying this many bytes counts as one unit of a defragmentation step's work budget. So does
/// examining one allocation.
const BYTES_PER_UNIT: usize = 256;

/// A data structure whose heap allocations active defragmentation can move.
pub trait Defragment {
    /// Passes each of the structure's heap allocations to `mover`, which reallocates those that
    /// reduce fragmentation. Contents and capacities must stay the same, because the store's byte
    /// counts are not updated.
    fn defragment(&mut self, mover: &mut Mover);
}

/// Reallocates a value's heap allocations for one step of active defragmentation, until the step's
/// work budget is spent, and tracks the progress through the value.
///
/// A large value takes several steps. Its *parts* (pages, nodes, chunks) are numbered in the order
/// of [`Mover::parts`], and each step skips those that are done. If the value changes between
/// steps, a part may be skipped or visited twice, which is harmless.
#[derive(Default)]
pub struct Mover {
    work_left: usize,
    /// The index of the next part (page, node or chunk) of the value being defragmented.
    /// `first_part` is the first one not yet processed.
    next_part: usize,
    first_part: usize,
    unfinished_at: Option<usize>,
    sharing: Sharing,
    hits: u64,
    misses: u64,
}

/// What a [`Mover`] does with the shared parts of a value.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Sharing {
    /// Moving one would double its memory.
    #[default]
    Skip,
    Copy,
    HasCopied,
}

impl Mover {
    pub fn new(work: usize) -> Mover {
        Mover { work_left: work, ..Mover::default() }
    }

    pub fn is_exhausted(&self) -> bool {
        self.work_left == 0
    }

    pub fn begin_value(&mut self, first_part: usize) {
        (self.next_part, self.first_part, self.unfinished_at) = (0, first_part, None);
    }

    /// Runs `f`, during which shared parts are moved too, by copying them. Returns whether any was.
    /// The caller must then give the new value to the other owner, so that it frees the old one.
    pub fn copying_shared(&mut self, f: impl FnOnce(&mut Mover)) -> bool {
        self.sharing = Sharing::Copy;
        f(self);
        std::mem::take(&mut self.sharing) == Sharing::HasCopied
    }

    /// Returns the index of the value's part (page, node or chunk) at which the defragmentation
    /// budget ran out, or `None` if the value is finished.
    pub fn unfinished_at(&self) -> Option<usize> {
        self.unfinished_at
    }

    pub fn hits(&self) -> u64 {
        self.hits
    }

    pub fn misses(&self) -> u64 {
        self.misses
    }

    pub fn count_visit(&mut self) {
        self.work_left = self.work_left.saturating_sub(1);
    }

    pub fn count_copy(&mut self, bytes: usize) {
        self.work_left = self.work_left.saturating_sub(bytes / BYTES_PER_UNIT);
    }

    /// Calls `f` for those parts of a value (pages, nodes, chunks) that this defragmentation step
    /// covers: it skips those done earlier, and stops when the budget is spent. `f` must not call
    /// this method.
    pub fn parts<T>(
        &mut self,
        parts: impl ExactSizeIterator<Item = T>,
        mut f: impl FnMut(&mut Mover, T),
    ) {
        let first = self.next_part;
        self.next_part += parts.len();
        for (number, part) in (first..).zip(parts).skip(self.first_part.saturating_sub(first)) {
            // Each step processes at least one part, whatever the rest of the value costs.
            if self.is_exhausted() && number > self.first_part {
                self.unfinished_at.get_or_insert(number);
                return;
            }
            f(self, part);
        }
    }

    /// Returns whether the caller should move the allocation at `address` to defragment memory.
    /// Counts it as a defragmentation hit or miss, and charges the work to the step's budget.
    pub fn wants(&mut self, address: usize, layout: Layout) -> bool {
        self.count_visit();
        let is_wanted = ringfort_heap::is_worth_moving(address, layout);
        if is_wanted {
            self.hits += 1;
            self.count_copy(layout.size());
        } else {
            self.misses += 1;
        }
        is_wanted
    }

    /// Whether the caller should move the contents of a `Box` to defragment memory. See
    /// [`Self::wants`].
    pub fn wants_value<T: ?Sized>(&mut self, value: &T) -> bool {
        self.wants(std::ptr::from_ref(value).addr(), Layout::for_value(value))
    }

    /// Whether the caller should move an `Arc`'s allocation, which has two counts in front of the
    /// value, to defragment memory. See [`Self::wants`].
    pub fn wants_arc<T: ?Sized>(&mut self, arc: &Arc<T>) -> bool {
        let layout = Layout::new::<[usize; 2]>().extend(Layout::for_value(&**arc));
        let (layout, offset) = layout.expect("the Arc was allocated with this layout");
        self.wants(Arc::as_ptr(arc).addr() - offset, layout.pad_to_align())
    }

    /// Moves a box to a new allocation if that reduces fragmentation, then defragments the
    /// allocations that its value owns.
    pub fn boxed<T: Defragment>(&mut self, mut value: Box<T>) -> Box<T> {
        if self.wants_value(&*value) {
            value = Box::new(*value);
        }
        value.defragment(self);
        value
    }

    /// Like [`Self::boxed`], for a box that the caller cannot take.
    pub fn in_box<T: Defragment + Default>(&mut self, value: &mut Box<T>) {
        if self.wants_value(&**value) {
            let moved = Box::new(std::mem::take(&mut **value));
            *value = moved;
        }
        value.defragment(self);
    }

    /// Whether the caller should move a `Vec`'s buffer to defragment memory. See [`Self::wants`].
    pub fn wants_buffer<T>(&mut self, items: &Vec<T>) -> bool {
        let layout = Layout::array::<T>(items.capacity()).expect("the Vec has this capacity");
        self.wants(items.as_ptr().addr(), layout)
    }

    pub fn vec<T>(&mut self, items: &mut Vec<T>) {
        if self.wants_buffer(items) {
            let mut moved = Vec::with_capacity(items.capacity());
            moved.append(items);
            *items = moved;
        }
    }

    pub(crate) fn deque<T>(&mut self, items: &mut VecDeque<T>) {
        // Only a `Vec` reveals where its buffer starts. Neither conversion allocates.
        let mut buffer = Vec::from(std::mem::take(items));
        self.vec(&mut buffer);
        *items = buffer.into();
    }

    /// Returns an `Arc`'s value so that its parts can be moved, or `None` if it is shared and stays so.
    pub fn unshared<'a, T: Clone>(&mut self, arc: &'a mut Arc<T>) -> Option<&'a mut T> {
        if self.sharing != Sharing::Skip && Arc::get_mut(arc).is_none() {
            self.sharing = Sharing::HasCopied;
            return Some(Arc::make_mut(arc));
        }
        Arc::get_mut(arc)
    }

    /// Moves an `Arc` to a new allocation if that reduces fragmentation, and returns its value.
    /// Returns `None` and does nothing if the `Arc` is shared and stays so.
    pub fn arc<'a, T: Clone + Default>(&mut self, arc: &'a mut Arc<T>) -> Option<&'a mut T> {
        self.unshared(arc)?;
        if self.wants_arc(arc) {
            *arc = Arc::new(std::mem::take(Arc::get_mut(arc)?));
        }
        Arc::get_mut(arc)
    }

    /// Like [`Self::arc`], for a slice.
    pub fn arc_slice<'a, T: Clone>(&mut self, arc: &'a mut Arc<[T]>) -> Option<&'a mut [T]> {
        let is_shared = Arc::get_mut(arc).is_none();
        if is_shared && self.sharing == Sharing::Skip {
            return None;
        }
        // Items that own allocations can be reached only in a copy.
        if self.wants_arc(arc) || is_shared && std::mem::needs_drop::<T>() {
            *arc = Arc::from(&**arc);
            if is_shared {
                self.sharing = Sharing::HasCopied;
            }
        }
        Arc::get_mut(arc)
    }

    /// Moves a boxed slice to a new allocation if that reduces fragmentation.
    pub fn boxed_slice<T: Copy>(&mut self, items: &mut Box<[T]>) {
        if self.wants_value(&**items) {
            *items = Box::from(&**items);
        }
    }
}
