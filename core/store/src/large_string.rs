//! Strings that are too long to be stored inside their entry.
//!
//! Such a string is reference-counted, so that it can still be sent after its key has changed. A
//! point read on another worker may be using its `Arc` or its buffer without a reference, so the
//! functions here retire what they replace ([`super::epoch`]).

use std::sync::Arc;

use ringfort_collections::defrag::Mover;

use super::epoch;

pub(super) type Large = Vec<u8>;

/// The bytes that a string uses in addition to its buffer: the `Arc`'s two reference counts, and
/// the `Vec`'s pointer, length and capacity.
pub(super) const OVERHEAD_BYTES: usize = 40;

/// Point reads leave a buffer with more capacity than this alone, so it can be freed at once.
pub(super) const READABLE_CAPACITY_MAX: usize = 128 << 10;

/// A growing buffer doubles until it has this size. After that, it grows by this much or by a
/// sixteenth, whichever is more.
const DOUBLED_BYTES_MAX: usize = 1 << 20;

/// Drops an entry's reference to its string.
pub(super) fn retire(mut large: Arc<Large>) {
    if !epoch::is_enabled() {
        return;
    }
    let Some(buffer) = Arc::get_mut(&mut large) else {
        // This may become the last reference to a huge buffer, which still counts as used. So it is
        // collected now, instead of waiting for a full batch.
        epoch::retire(large, 0);
        return epoch::collect();
    };
    if buffer.capacity() > READABLE_CAPACITY_MAX {
        *buffer = Vec::new();
    }
    let bytes = OVERHEAD_BYTES + buffer.capacity();
    epoch::retire(large, bytes);
}

fn replace_buffer(buffer: &mut Large, capacity: usize) {
    let mut new = Vec::with_capacity(capacity);
    new.extend_from_slice(buffer);
    let old = std::mem::replace(buffer, new);
    if let bytes @ ..=READABLE_CAPACITY_MAX = old.capacity() {
        epoch::retire(old, bytes);
    }
}

/// Returns the string's bytes for writing, after copying them if they are shared.
pub(super) fn bytes_mut(large: &mut Arc<Large>) -> &mut [u8] {
    unshared(large)
}

fn unshared(large: &mut Arc<Large>) -> &mut Large {
    if Arc::get_mut(large).is_none() {
        let copy = Arc::new(Large::clone(large));
        retire(std::mem::replace(large, copy));
    }
    Arc::get_mut(large).expect("only the holder of the stripe's lock adds references")
}

/// Truncates the string or pads it with zeros. Repeated growth takes amortised constant time.
pub(super) fn resize(large: &mut Arc<Large>, len: usize) {
    let buffer = unshared(large);
    let capacity = buffer.capacity();
    if len > capacity && capacity <= READABLE_CAPACITY_MAX {
        replace_buffer(buffer, len.max(2 * capacity));
    } else if len > capacity {
        // Spare capacity counts against `maxmemory`, so a huge string must not double.
        let step = capacity.min(DOUBLED_BYTES_MAX).max(capacity / 16);
        buffer.reserve_exact(len.max(capacity + step) - buffer.len());
    }
    buffer.resize(len, 0);
}

/// Moves the string's two allocations where that reduces fragmentation, unless it is shared.
pub(super) fn defragment(large: &mut Arc<Large>, mover: &mut Mover) {
    if Arc::get_mut(large).is_none() {
        return;
    }
    if mover.wants_arc(large) {
        let moved = Arc::new(std::mem::take(unshared(large)));
        retire(std::mem::replace(large, moved));
    }
    if mover.wants_buffer(large) {
        let capacity = large.capacity();
        replace_buffer(unshared(large), capacity);
    }
}
