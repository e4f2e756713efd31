//! Arenas: independent sets of extents, each with a lock and regions of its own.
//!
//! They belong to no thread, because any worker frees what any other allocated. The heap grows into
//! them in turn, so frees spread evenly, and a thread allocates where it last freed. The heap grows
//! only if no arena has room, so more arenas cost little memory.

use std::cell::Cell;
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::extents::Extents;
use crate::local::Scope;
use crate::system::{self, Kernel};

const ARENAS_MAX: usize = 32;
const WORKERS_PER_ARENA: usize = 4;

/// It has no destructor, so that a constant expression can replace it.
#[repr(align(128))]
struct Arena(ManuallyDrop<Mutex<Extents<Kernel>>>);

static ARENAS: [Arena; ARENAS_MAX] = {
    let (mut arenas, mut arena) = ([const { Arena::new(0) }; _], 1);
    while arena < ARENAS_MAX {
        arenas[arena] = Arena::new(arena as u8);
        arena += 1;
    }
    arenas
};

impl Arena {
    const fn new(arena: u8) -> Arena {
        Arena(ManuallyDrop::new(Mutex::new(Extents::new(Kernel::new(arena)))))
    }
}

/// The number of arenas in use. It only grows.
static COUNT: AtomicUsize = AtomicUsize::new(1);

/// The arena that has grown last.
static NEWEST: AtomicUsize = AtomicUsize::new(0);

/// Provides enough arenas for this many workers.
pub fn prepare_for_workers(workers: usize) {
    COUNT.fetch_max((workers / WORKERS_PER_ARENA).min(ARENAS_MAX), Relaxed);
}

pub(crate) struct Guard {
    extents: MutexGuard<'static, Extents<Kernel>>,
    /// Sends this thread's allocations to mimalloc while the arena is locked, because its indexes
    /// must not allocate from the heap that they describe.
    _scope: Scope,
}

impl Deref for Guard {
    type Target = Extents<Kernel>;

    fn deref(&self) -> &Extents<Kernel> {
        &self.extents
    }
}

impl DerefMut for Guard {
    fn deref_mut(&mut self) -> &mut Extents<Kernel> {
        &mut self.extents
    }
}

fn lock(arena: usize) -> Guard {
    let _scope = Scope::general();
    Guard { extents: ARENAS[arena].0.lock().unwrap_or_else(PoisonError::into_inner), _scope }
}

/// Locks each arena in turn.
pub(crate) fn each() -> impl Iterator<Item = Guard> {
    (0..COUNT.load(Relaxed)).map(lock)
}

pub(crate) fn schedule_idle_pages() {
    let newest = NEWEST.load(Relaxed);
    each().enumerate().for_each(|(arena, mut it)| it.schedule_idle_pages(arena == newest));
}

/// Locks the arena of a block in the data heap, and makes it the one to allocate from first.
pub(crate) fn lock_at(address: usize, preferred: &Cell<usize>) -> Guard {
    preferred.set(system::arena_of(address));
    lock(preferred.get())
}

/// Allocates a block, from the `preferred` arena if that has room, and returns its address. Returns
/// `None` if out of memory.
pub(crate) fn allocate(bytes: usize, align: usize, preferred: &Cell<usize>) -> Option<usize> {
    let count = COUNT.load(Relaxed);
    let from = |first: usize| (first..count).chain(0..first);
    // Threads that find no room at the same time all turn to one arena, which grows once.
    let next = (NEWEST.load(Relaxed) + 1) % count;
    let grow = |arena| lock(arena).allocate(bytes, align).inspect(|_| NEWEST.store(arena, Relaxed));
    let start = from(preferred.get())
        .find_map(|arena| lock(arena).reuse(bytes, align))
        .or_else(|| from(next).find_map(grow))?;
    preferred.set(system::arena_of(start));
    Some(start)
}
