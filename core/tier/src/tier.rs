//! Appends records, hands out the segments to write and to collect, and says when there is room.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;

use crate::format::{KEY_BYTES_MAX, RecordContent};
use crate::record::{Extent, Record};
use crate::segment::Segment;
use crate::space::Space;
use crate::{ALIGNMENT, lock};

/// The full segments that may wait in memory: one is being written, and one follows at once.
const UNWRITTEN_MAX: usize = 2;

/// The collector may exceed that, or it could not free a place for them when the file has none.
const UNWRITTEN_MAX_TO_COLLECT: usize = UNWRITTEN_MAX + 2;

/// The tier is full when this percentage of it is live. Collecting then writes about five bytes for
/// each new one, and that factor rises steeply beyond.
const FULL_PERCENT: u64 = 90;

/// A cache evicts cold keys beyond this percentage, because it would otherwise always be full.
const CACHE_PERCENT: u64 = 72;

/// The collector runs while less than this percentage of the used places is live. Under uniform
/// overwrites, the tier then writes less than twice the new bytes.
const COLLECT_PERCENT: u64 = 72;

/// Below this percentage the collector has fallen behind, and new values wait for it.
const BEHIND_PERCENT: u64 = 67;

/// Garbage of at most this many segments is not worth collecting.
const GARBAGE_SEGMENTS_MIN: u64 = 4;

/// When the file has no free place, a segment is collected if at most this percentage is live.
const LAST_RESORT_PERCENT: u64 = 95;

/// A tier that lacks a place is not full while more than this percentage of it is dead.
const BLOCKED_PERCENT: u64 = 10;

/// The collector takes the emptiest of this many places, so that its choice takes microseconds.
const COMPARED_PLACES: usize = 1024;

/// A segment that has survived its collection is left alone for this long. It has a damaged record,
/// or one that a snapshot or a running load refers to.
const COLLECT_AGAIN_MS: u64 = 10_000;

/// Writers no longer wait for a collector that has taken this many such segments in a row.
const FRUITLESS_SEARCHES_MAX: u8 = 8;

pub struct Tier {
    space: Arc<Space>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    open: Option<Arc<Segment>>,
    next_serial: u64,
    unwritten: VecDeque<Arc<Segment>>,
    is_writing: bool,
    has_write_failed: bool,
    /// By place.
    written: Vec<Written>,
    /// The place at which the search for a segment to collect continues.
    next_compared: usize,
    /// The last searches in a row that found only a segment which has survived a collection. Set
    /// to the maximum if one finds nothing.
    fruitless_searches: u8,
    /// The tier's live bytes at the last search.
    searched_live_bytes: u64,
    written_bytes: u64,
}

impl State {
    fn seal(&mut self) {
        if let Some(segment) = self.open.take() {
            segment.seal();
            self.unwritten.push_back(segment);
        }
    }
}

#[derive(Clone, Default)]
struct Written {
    segment: Weak<Segment>,
    collect_from_ms: u64,
}

/// Whether more values may move to the tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    Free,
    /// Not until the disk or the collector has caught up.
    Busy,
    /// Not until values are deleted.
    Full,
    /// Not until the collector can free dead records. Others still refer to their segments, such as
    /// a snapshot, or those cannot be read.
    Blocked,
    /// Not until a write succeeds again.
    Failing,
}

/// A segment to write. Its result must be passed to [`Tier::end_write`].
#[must_use]
pub struct SegmentWrite {
    pub offset: u64,
    /// Their address and length are multiples of [`ALIGNMENT`].
    pub bytes: Bytes,
    place: u32,
}

/// The tier's sizes, for INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierUsage {
    pub live_records: u64,
    pub live_bytes: u64,
    /// The size of the places that hold a segment.
    pub used_bytes: u64,
    /// All bytes written to the file so far.
    pub written_bytes: u64,
    pub has_write_failed: bool,
}

impl Tier {
    /// The largest segment, and so the largest record.
    pub const SEGMENT_BYTES_MAX: usize = Record::BYTES_MAX + 1;

    /// Creates an empty tier for a file of at most `file_bytes`.
    ///
    /// # Panics
    /// Unless `segment_bytes` is a multiple of [`ALIGNMENT`] up to [`Tier::SEGMENT_BYTES_MAX`].
    pub fn new(file_bytes: u64, segment_bytes: usize) -> Tier {
        assert!(segment_bytes.is_multiple_of(ALIGNMENT));
        assert!((1..=Tier::SEGMENT_BYTES_MAX).contains(&segment_bytes));
        let place_count = u32::try_from(file_bytes / segment_bytes as u64).unwrap_or(u32::MAX);
        Tier { space: Arc::new(Space::new(segment_bytes, place_count)), state: Mutex::default() }
    }

    pub fn segment_bytes(&self) -> usize {
        self.space.segment_bytes()
    }

    pub fn file_bytes(&self) -> u64 {
        self.space.file_bytes()
    }

    /// Returns the memory of the segments that have yet to be written.
    pub fn buffer_bytes(&self) -> u64 {
        self.space.buffer_bytes()
    }

    /// Appends a record, which can be read at once. Returns `None` if no segment could hold it.
    ///
    /// Only the caller bounds the memory of unwritten segments, with [`Tier::room`].
    pub fn append(&self, content: &RecordContent, tag: u8) -> Option<Record> {
        let bytes = content.record_bytes();
        if bytes >= self.segment_bytes() || content.key.len() > KEY_BYTES_MAX {
            return None;
        }
        let state = &mut *lock(&self.state);
        if state.open.as_ref().is_some_and(|open| !open.has_room_for(content)) {
            state.seal();
        }
        let open = state.open.get_or_insert_with(|| {
            state.next_serial += 1;
            Arc::new(Segment::new(Arc::clone(&self.space), state.next_serial))
        });
        let offset = open.append(content);
        Some(Record::new(Arc::clone(open), offset, bytes as u32, tag))
    }

    /// Has the open segment written although it is not full, so that tests read from the file.
    pub fn seal(&self) {
        lock(&self.state).seal();
    }

    pub fn room(&self) -> Room {
        let state = lock(&self.state);
        if self.is_filled() {
            return Room::Full;
        }
        if state.unwritten.len() >= UNWRITTEN_MAX {
            if state.has_write_failed {
                return Room::Failing;
            }
            let lacks_place = !state.is_writing && self.is_out_of_places();
            if !lacks_place || !self.is_collector_stuck(&state) {
                return Room::Busy;
            }
            let is_blocked = self.space.dead_bytes() * 100 > self.file_bytes() * BLOCKED_PERCENT;
            return if is_blocked { Room::Blocked } else { Room::Full };
        }
        if self.has_garbage(BEHIND_PERCENT) && !self.is_collector_stuck(&state) {
            return Room::Busy;
        }
        Room::Free
    }

    /// Like [`Tier::room`], for a caller whose locks may keep the collector from working. The tier is
    /// busy only while the disk can make room by itself.
    pub fn room_without_collector(&self) -> Room {
        let state = lock(&self.state);
        if self.is_filled() {
            Room::Full
        } else if state.unwritten.len() < UNWRITTEN_MAX {
            Room::Free
        } else if state.has_write_failed {
            Room::Failing
        } else if state.is_writing || !self.is_out_of_places() {
            Room::Busy
        } else {
            Room::Blocked
        }
    }

    /// Whether waiting for the collector is pointless. Deletions end that, so that eviction stops as
    /// soon as it may have made room.
    fn is_collector_stuck(&self, state: &State) -> bool {
        let removed_bytes = state.searched_live_bytes.saturating_sub(self.space.live_bytes());
        state.fruitless_searches >= FRUITLESS_SEARCHES_MAX
            && removed_bytes < self.segment_bytes() as u64 / 4
    }

    /// Whether the live records alone make the tier full.
    pub fn is_filled(&self) -> bool {
        self.space.live_bytes() * 100 > self.file_bytes() * FULL_PERCENT
    }

    /// Returns the live bytes that a cache should evict.
    pub fn cache_excess_bytes(&self) -> u64 {
        self.space.live_bytes().saturating_sub(self.cache_bytes_max())
    }

    pub fn cache_bytes_max(&self) -> u64 {
        self.file_bytes() / 100 * CACHE_PERCENT
    }

    /// Whether the place at `offset` has been used, and is free now.
    pub fn is_freed(&self, offset: u64) -> bool {
        self.space.is_freed((offset / self.segment_bytes() as u64) as u32)
    }

    pub fn is_out_of_places(&self) -> bool {
        self.space.used_bytes() == self.file_bytes()
    }

    /// Whether less than `live_percent` of the used places are live.
    fn has_garbage(&self, live_percent: u64) -> bool {
        let tolerated_bytes = GARBAGE_SEGMENTS_MIN * self.segment_bytes() as u64;
        let used_bytes = self.space.used_bytes().saturating_sub(tolerated_bytes);
        self.space.live_bytes() * 100 < used_bytes * live_percent
    }

    /// Returns the next segment to write, unless one is being written or the file has no free place.
    /// After a failure, only a call that `is_retry` gets one.
    pub fn begin_write(&self, is_retry: bool) -> Option<SegmentWrite> {
        let state = &mut *lock(&self.state);
        if state.is_writing || state.has_write_failed && !is_retry {
            return None;
        }
        state.unwritten.retain(|segment| Arc::strong_count(segment) > 1);
        if state.unwritten.is_empty() {
            state.has_write_failed = false;
        }
        let bytes = state.unwritten.front()?.sealed_bytes();
        let place = self.space.take_place()?;
        state.is_writing = true;
        Some(SegmentWrite { offset: self.space.offset_of(place), bytes, place })
    }

    /// Frees the memory of a segment that `is_written`. Any other stays in memory, and readable.
    pub fn end_write(&self, write: SegmentWrite, is_written: bool) {
        let state = &mut *lock(&self.state);
        state.is_writing = false;
        state.has_write_failed = !is_written;
        if !is_written {
            return self.space.free_place(write.place);
        }
        let segment = state.unwritten.pop_front().expect("it was being written");
        state.written_bytes += write.bytes.len() as u64;
        drop(write.bytes);
        segment.note_written(write.place);
        let place = write.place as usize;
        if state.written.len() <= place {
            state.written.resize(place + 1, Written::default());
        }
        state.written[place] = Written { segment: Arc::downgrade(&segment), collect_from_ms: 0 };
    }

    /// Whether [`Tier::next_to_collect`] is worth calling. After it has found nothing, that holds
    /// only for a call that `is_retry`.
    pub fn wants_collection(&self, is_retry: bool) -> bool {
        let state = lock(&self.state);
        (is_retry || !self.is_collector_stuck(&state))
            && self.live_bytes_to_collect(&state).is_some()
    }

    /// Returns how much of a segment may be live for it to be collected now, if any may be.
    fn live_bytes_to_collect(&self, state: &State) -> Option<u64> {
        let percent = if state.has_write_failed || self.is_out_of_places() {
            LAST_RESORT_PERCENT
        } else if self.has_garbage(COLLECT_PERCENT) {
            COLLECT_PERCENT
        } else {
            return None;
        };
        let segment_bytes = self.segment_bytes() as u64;
        if state.unwritten.len() < UNWRITTEN_MAX_TO_COLLECT {
            return Some(segment_bytes * percent / 100);
        }
        if state.is_writing {
            return None;
        }
        // The segments that were collected last may only have a few records left.
        let filled_bytes = state.open.as_ref().map_or(0, |open| open.filled_bytes());
        Some(segment_bytes - u64::from(filled_bytes))
    }

    /// Returns the segment whose live records should be appended again. `now_ms` is monotonic.
    pub fn next_to_collect(&self, now_ms: u64) -> Option<Extent> {
        let state = &mut *lock(&self.state);
        let Some(live_bytes_max) = self.live_bytes_to_collect(state) else {
            state.fruitless_searches = 0;
            return None;
        };
        let place_count = state.written.len();
        let mut emptiest: Option<(usize, Arc<Segment>)> = None;
        for compared in 0..place_count {
            if compared >= COMPARED_PLACES && emptiest.is_some() {
                break;
            }
            let place = state.next_compared;
            state.next_compared = (place + 1) % place_count;
            let written = &state.written[place];
            let Some(segment) = written.segment.upgrade() else { continue };
            let bytes_to_beat = emptiest.as_ref().map_or(live_bytes_max, |(_, it)| it.live_bytes());
            let is_better = (1..bytes_to_beat).contains(&segment.live_bytes());
            if is_better && segment.can_shrink() && written.collect_from_ms <= now_ms {
                emptiest = Some((place, segment));
            }
        }
        state.searched_live_bytes = self.space.live_bytes();
        state.fruitless_searches = match &emptiest {
            None => FRUITLESS_SEARCHES_MAX,
            Some((place, _)) if state.written[*place].collect_from_ms == 0 => 0,
            Some(_) => state.fruitless_searches.saturating_add(1),
        };
        let (place, segment) = emptiest?;
        state.written[place].collect_from_ms = now_ms + COLLECT_AGAIN_MS;
        Some(Extent::of_segment(segment))
    }

    /// Lists the segments that are in the file now.
    pub fn written_segments(&self) -> SegmentList {
        let state = lock(&self.state);
        let segments: Vec<_> = state.written.iter().map(|it| it.segment.clone()).collect();
        SegmentList(segments.into_iter())
    }

    pub fn usage(&self) -> TierUsage {
        let state = lock(&self.state);
        TierUsage {
            live_records: self.space.live_records(),
            live_bytes: self.space.live_bytes(),
            used_bytes: self.space.used_bytes(),
            written_bytes: state.written_bytes,
            has_write_failed: state.has_write_failed,
        }
    }
}

/// Segments in the order of the file. It omits those that have lost all their live records, and
/// keeps none from being freed.
pub struct SegmentList(std::vec::IntoIter<Weak<Segment>>);

impl Iterator for SegmentList {
    type Item = Extent;

    fn next(&mut self) -> Option<Extent> {
        let mut segments = self.0.by_ref().filter_map(|segment| segment.upgrade());
        segments.find(|segment| segment.live_bytes() > 0).map(Extent::of_segment)
    }
}
