//! The allocator's state in each thread: the byte count, the scope and the cache.
//!
//! Every allocation is counted, so each worker counts in a plain
//! thread-local variable. A block that another thread frees counts negative there, so only the sum
//! over all threads is meaningful. Threads that are not workers share one atomic counter.

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::cache::Cache;

pub(crate) struct Local {
    bytes: Cell<isize>,
    /// This thread's part of `BYTES_OF_OTHER_THREADS`.
    background_bytes: Cell<isize>,
    is_worker: Cell<bool>,
    is_in_data_scope: Cell<bool>,
    pub(crate) cache: Cache,
}

thread_local! {
    // Without a destructor, so that it can be used at any point of a thread's life.
    pub(crate) static LOCAL: Local = const {
        Local {
            bytes: Cell::new(0),
            background_bytes: Cell::new(0),
            is_worker: Cell::new(false),
            is_in_data_scope: Cell::new(false),
            cache: Cache::new(),
        }
    };
}

static BYTES_OF_OTHER_THREADS: AtomicIsize = AtomicIsize::new(0);

impl Local {
    #[inline]
    pub(crate) fn count(&self, bytes: isize) {
        if self.is_worker.get() {
            self.bytes.set(self.bytes.get() + bytes);
        } else {
            self.background_bytes.set(self.background_bytes.get() + bytes);
            BYTES_OF_OTHER_THREADS.fetch_add(bytes, Relaxed);
        }
    }

    #[inline]
    pub(crate) fn is_in_data_scope(&self) -> bool {
        self.is_in_data_scope.get()
    }
}

/// Gives the calling thread its own count of allocated bytes and a cache of free blocks. The thread
/// must call [`flush_cache`] periodically.
pub fn register_worker() {
    LOCAL.with(|local| {
        local.is_worker.set(true);
        local.cache.set_enabled(true);
    });
}

/// Adds `bytes` to the calling thread's count of allocated bytes. A caller that delays freeing a
/// block subtracts its size at once, and adds it back when it frees the block.
#[inline]
pub fn adjust_count(bytes: isize) {
    LOCAL.with(|local| local.count(bytes));
}

/// Empties the calling thread's allocator cache, returning its free blocks to the heap that all
/// threads share.
pub fn flush_cache() {
    LOCAL.with(|local| local.cache.flush());
}

/// The bytes that this worker allocated minus those that it freed, in mimalloc and the data heap
/// together.
#[inline]
pub fn thread_bytes() -> isize {
    LOCAL.with(|local| local.bytes.get())
}

/// Like [`thread_bytes`], for a thread that is not a worker.
pub fn background_thread_bytes() -> isize {
    LOCAL.with(|local| local.background_bytes.get())
}

/// The bytes allocated minus the bytes freed by all threads that are not workers.
#[inline]
pub fn bytes_of_other_threads() -> isize {
    BYTES_OF_OTHER_THREADS.load(Relaxed)
}

/// Selects the heap for the calling thread's `Box`, `Vec` and `Arc` allocations until it is
/// dropped. Stable Rust has no allocator parameter for these types.
///
/// The choice affects only memory efficiency: any thread can free any block in any scope.
#[must_use]
pub struct Scope {
    was_in_data_scope: bool,
    is_not_send: PhantomData<*const ()>,
}

impl Scope {
    /// Makes this thread allocate from the data heap (for keys and values) until the returned guard
    /// is dropped.
    #[inline]
    pub fn data() -> Scope {
        Scope::data_if(true)
    }

    /// Makes this thread allocate from mimalloc, the default, until the returned guard is dropped.
    #[inline]
    pub fn general() -> Scope {
        Scope::data_if(false)
    }

    #[inline]
    pub fn data_if(is_data: bool) -> Scope {
        let was_in_data_scope = LOCAL.with(|local| local.is_in_data_scope.replace(is_data));
        Scope { was_in_data_scope, is_not_send: PhantomData }
    }

    /// Runs `f` with allocations going to the data heap, bypassing the thread's cache of free
    /// blocks, which would hand out the blocks that defragmentation has just vacated.
    pub fn compacting<R>(f: impl FnOnce() -> R) -> R {
        let _scope = Scope::data();
        let was_enabled = LOCAL.with(|local| local.cache.set_enabled(false));
        let result = f();
        LOCAL.with(|local| local.cache.set_enabled(was_enabled));
        result
    }
}

impl Drop for Scope {
    #[inline]
    fn drop(&mut self) {
        LOCAL.with(|local| local.is_in_data_scope.set(self.was_in_data_scope));
    }
}
