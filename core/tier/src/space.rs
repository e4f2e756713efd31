//! The places of the file, and how much of it is live. Any thread that drops an entry updates this.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::lock;

#[derive(Default)]
pub(crate) struct Space {
    segment_bytes: usize,
    place_count: u32,
    places: Mutex<Places>,
    live_bytes: AtomicU64,
    live_records: AtomicU64,
    /// The size of all records in existing segments, live or not.
    filled_bytes: AtomicU64,
    /// The segments that are in memory.
    buffers: AtomicU64,
}

#[derive(Default)]
struct Places {
    /// The places from this one on have never been used.
    first_unused: u32,
    /// The lowest is reused first, so that the file occupies as little of the disk as it can.
    freed: BTreeSet<u32>,
}

impl Space {
    pub(crate) fn new(segment_bytes: usize, place_count: u32) -> Space {
        Space { segment_bytes, place_count, ..Space::default() }
    }

    pub(crate) fn segment_bytes(&self) -> usize {
        self.segment_bytes
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.offset_of(self.place_count)
    }

    pub(crate) fn offset_of(&self, place: u32) -> u64 {
        u64::from(place) * self.segment_bytes as u64
    }

    /// Returns the size of the places that are taken.
    pub(crate) fn used_bytes(&self) -> u64 {
        let places = lock(&self.places);
        self.offset_of(places.first_unused - places.freed.len() as u32)
    }

    pub(crate) fn take_place(&self) -> Option<u32> {
        let mut places = lock(&self.places);
        if let Some(place) = places.freed.pop_first() {
            return Some(place);
        }
        let place = places.first_unused;
        if place == self.place_count {
            return None;
        }
        places.first_unused += 1;
        Some(place)
    }

    pub(crate) fn free_place(&self, place: u32) {
        lock(&self.places).freed.insert(place);
    }

    pub(crate) fn is_freed(&self, place: u32) -> bool {
        lock(&self.places).freed.contains(&place)
    }

    pub(crate) fn dead_bytes(&self) -> u64 {
        self.filled_bytes.load(Relaxed).saturating_sub(self.live_bytes())
    }

    pub(crate) fn add_filled(&self, bytes: u32) {
        self.filled_bytes.fetch_add(bytes.into(), Relaxed);
    }

    pub(crate) fn remove_filled(&self, bytes: u32) {
        self.filled_bytes.fetch_sub(bytes.into(), Relaxed);
    }

    pub(crate) fn buffer_bytes(&self) -> u64 {
        self.buffers.load(Relaxed) * self.segment_bytes as u64
    }

    pub(crate) fn add_buffer(&self) {
        self.buffers.fetch_add(1, Relaxed);
    }

    pub(crate) fn remove_buffer(&self) {
        self.buffers.fetch_sub(1, Relaxed);
    }

    pub(crate) fn live_bytes(&self) -> u64 {
        self.live_bytes.load(Relaxed)
    }

    pub(crate) fn live_records(&self) -> u64 {
        self.live_records.load(Relaxed)
    }

    pub(crate) fn add_live(&self, bytes: u32) {
        self.live_bytes.fetch_add(bytes.into(), Relaxed);
        self.live_records.fetch_add(1, Relaxed);
    }

    pub(crate) fn remove_live(&self, bytes: u32) {
        self.live_bytes.fetch_sub(bytes.into(), Relaxed);
        self.live_records.fetch_sub(1, Relaxed);
    }
}
