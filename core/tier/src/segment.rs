//! A segment, from the first record that is appended to it until its place is free again.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};

use bytes::{Buf, Bytes, BytesMut};

use crate::format::RecordContent;
use crate::record::Location;
use crate::space::Space;
use crate::{ALIGNMENT, lock};

pub(crate) struct Segment {
    space: Arc<Space>,
    serial: u64,
    filled_bytes: AtomicU32,
    /// The length of the records that entries refer to, once for each entry.
    live_bytes: AtomicU64,
    state: Mutex<State>,
}

enum State {
    Open(BytesMut),
    /// Full, and waiting to be written.
    Sealed(Bytes),
    Written {
        place: u32,
    },
}

impl Segment {
    pub(crate) fn new(space: Arc<Space>, serial: u64) -> Segment {
        space.add_buffer();
        let mut buffer = BytesMut::with_capacity(space.segment_bytes() + ALIGNMENT);
        let padding = buffer.as_ptr().addr().wrapping_neg() % ALIGNMENT;
        buffer.resize(padding, 0);
        buffer.advance(padding);
        Segment {
            space,
            serial,
            filled_bytes: AtomicU32::new(0),
            live_bytes: AtomicU64::new(0),
            state: Mutex::new(State::Open(buffer)),
        }
    }

    pub(crate) fn serial(&self) -> u64 {
        self.serial
    }

    pub(crate) fn filled_bytes(&self) -> u32 {
        self.filled_bytes.load(Relaxed)
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Relaxed)
    }

    pub(crate) fn add_live(&self, bytes: u32) {
        self.live_bytes.fetch_add(bytes.into(), Relaxed);
        self.space.add_live(bytes);
    }

    pub(crate) fn remove_live(&self, bytes: u32) {
        self.live_bytes.fetch_sub(bytes.into(), Relaxed);
        self.space.remove_live(bytes);
    }

    /// Whether rewriting the live records saves space. It does not if the only waste is the room at
    /// the end, which large records would leave again.
    pub(crate) fn can_shrink(&self) -> bool {
        let live_bytes = self.live_bytes();
        live_bytes < self.filled_bytes().into()
            || live_bytes * 2 < self.space.segment_bytes() as u64
    }

    pub(crate) fn has_room_for(&self, content: &RecordContent) -> bool {
        self.filled_bytes() as usize + content.record_bytes() <= self.space.segment_bytes()
    }

    /// Appends a record, for which the segment must have room, and returns its offset.
    pub(crate) fn append(&self, content: &RecordContent) -> u32 {
        let State::Open(buffer) = &mut *lock(&self.state) else {
            panic!("a sealed segment is appended to")
        };
        content.write(self.serial, buffer);
        self.space.add_filled(content.record_bytes() as u32);
        self.filled_bytes.swap(buffer.len() as u32, Relaxed)
    }

    /// Ends the appending.
    pub(crate) fn seal(&self) {
        let state = &mut *lock(&self.state);
        let State::Open(buffer) = state else { panic!("a segment is sealed twice") };
        buffer.resize(buffer.len().next_multiple_of(ALIGNMENT), 0);
        let bytes = std::mem::take(buffer).freeze();
        *state = State::Sealed(bytes);
    }

    /// Returns the bytes to write.
    pub(crate) fn sealed_bytes(&self) -> Bytes {
        let State::Sealed(bytes) = &*lock(&self.state) else { panic!("the segment is not sealed") };
        bytes.clone()
    }

    /// Frees the segment's memory. It owns `place` from now on.
    pub(crate) fn note_written(&self, place: u32) {
        *lock(&self.state) = State::Written { place };
        self.space.remove_buffer();
    }

    pub(crate) fn locate(&self, range: Range<usize>) -> Location {
        match &*lock(&self.state) {
            State::Open(buffer) => Location::Memory(Bytes::copy_from_slice(&buffer[range])),
            // A copy, because a slice would keep the whole segment in memory.
            State::Sealed(bytes) => Location::Memory(Bytes::copy_from_slice(&bytes[range])),
            State::Written { place } => {
                let start = self.space.offset_of(*place);
                Location::File(start + range.start as u64..start + range.end as u64)
            }
        }
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        self.space.remove_filled(self.filled_bytes());
        match *lock(&self.state) {
            State::Written { place } => self.space.free_place(place),
            State::Open(_) | State::Sealed(_) => self.space.remove_buffer(),
        }
    }
}
