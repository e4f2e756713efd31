//! Serializes the cold entries of a snapshot, without bringing their values back into the key space.
//!
//! The streamer first makes a **pass** over the tier's segments in the order of the file, and takes
//! each record that an entry of the snapshot refers to. The other workers start their sweeps after
//! that. The pass is only a shortcut: whichever cold entry a sweep or a write meets is read by itself.

use std::collections::VecDeque;

use ringfort_core::keyspace::view::Keyspace;
use ringfort_engine::tier::{Read, Reads};
use ringfort_resp::error::Error;
use ringfort_store::SnapshotPart;
use ringfort_store::cold::CapturedCold;
use ringfort_store::rdb::DecodeContext;
use ringfort_tier::{RecordContent, Records, SegmentList};

/// The single reads that a worker has in flight, and their size beyond the first.
const READS_MAX: usize = 64;
const READ_BYTES_MAX: usize = 512 << 10;

/// The sweep pauses while this many cold entries wait for their reads to start.
const UNREAD_MAX: usize = 1024;

/// The records that one step of the pass examines, as a multiple of its part's kilobytes.
const RECORDS_PER_KILOBYTE: usize = 8;

/// The pass prefetches the entries of this many records at once.
const PREFETCHED_RECORDS: usize = 16;

/// One worker's cold entries, until they have been serialized.
pub(super) struct ColdEntries {
    reads: Reads,
    unread: VecDeque<CapturedCold>,
    reading: VecDeque<(CapturedCold, Read)>,
    reading_bytes: usize,
    pass: Option<Pass>,
}

struct Pass {
    segments: SegmentList,
    current: Option<Records>,
    /// The segment that is read while the current one is serialized.
    next: Option<Read>,
}

impl ColdEntries {
    /// With `segments`, this worker makes the pass.
    pub(super) fn new(reads: Reads, segments: Option<SegmentList>) -> ColdEntries {
        let pass = segments.map(|mut segments| {
            let next = segments.next().map(|segment| reads.start(&segment));
            Pass { segments, current: None, next }
        });
        ColdEntries {
            reads,
            unread: VecDeque::new(),
            reading: VecDeque::new(),
            reading_bytes: 0,
            pass,
        }
    }

    pub(super) fn add(&mut self, entries: Vec<CapturedCold>) {
        self.unread.extend(entries);
        self.start_reads();
    }

    pub(super) fn has_pass(&self) -> bool {
        self.pass.is_some()
    }

    pub(super) fn is_backlogged(&self) -> bool {
        self.unread.len() >= UNREAD_MAX
    }

    pub(super) fn is_done(&self) -> bool {
        self.reading.is_empty() && self.pass.is_none()
    }

    pub(super) fn unread_bytes(&self) -> usize {
        self.unread.len() * size_of::<CapturedCold>()
    }

    /// Returns a read after which there will be more to serialize.
    pub(super) fn awaited(&self) -> Option<Read> {
        let of_pass = self.pass.as_ref().and_then(|pass| pass.next.as_ref());
        let of_entry = self.reading.front().map(|(_, read)| read);
        of_pass.or(of_entry).cloned()
    }

    fn start_reads(&mut self) {
        while self.reading.len() < READS_MAX
            && self.reading_bytes < READ_BYTES_MAX
            && let Some(entry) = self.unread.pop_front()
        {
            let read = self.reads.start(&entry.extent);
            self.reading_bytes += read.id().bytes();
            self.reading.push_back((entry, read));
        }
    }

    /// Serializes about `bytes_max` of the entries whose reads are done, and appends them to `parts`.
    pub(super) fn serialize_read(
        &mut self,
        context: &DecodeContext,
        bytes_max: usize,
        parts: &mut Parts,
    ) -> Result<(), Error> {
        while parts.bytes < bytes_max
            && self.reading.front().is_some_and(|(_, read)| read.is_done())
        {
            let (entry, read) = self.reading.pop_front().expect("it has just been seen");
            self.reading_bytes -= read.id().bytes();
            read.with_record(|content| parts.add(&entry, content, context))?;
        }
        self.start_reads();
        Ok(())
    }

    /// Continues the pass for about `bytes_max`, and appends its entries to `parts`. Returns whether
    /// it has made progress. It locks stripes, so call it under a guard.
    pub(super) fn continue_pass(
        &mut self,
        keyspace: &mut Keyspace,
        bytes_max: usize,
        parts: &mut Parts,
    ) -> bool {
        let Some(pass) = &mut self.pass else { return false };
        let Some(records) = &mut pass.current else { return self.take_next_segment() };
        let context = keyspace.builder();
        for examined in 0..RECORDS_PER_KILOBYTE * (bytes_max >> 10) {
            if examined % PREFETCHED_RECORDS == 0 {
                let likely_database = parts.list.last().map_or(0, |part| part.database);
                prefetch_entries(keyspace, likely_database, records);
            }
            let Some((id, content)) = records.next_record() else {
                pass.current = None;
                break;
            };
            let key = keyspace.hasher.key(content.key);
            if !keyspace.lock_set().try_lock_unless_reserved(key.slot.stripe()) {
                continue;
            }
            let mut databases = keyspace.databases.iter_mut();
            let Some(entry) = databases.find_map(|it| it.capture_record(&key, id)) else {
                continue;
            };
            if parts.add(&entry, &content, &context).is_err() {
                // Its own read fails in the same way, and reports that.
                self.unread.push_back(entry);
            }
            if parts.bytes >= bytes_max {
                break;
            }
        }
        self.start_reads();
        true
    }

    /// Moves the pass to its next segment, or ends it. Returns `false` if that is still being read.
    fn take_next_segment(&mut self) -> bool {
        let Some(pass) = &mut self.pass else { return false };
        let Some(read) = &pass.next else {
            self.pass = None;
            return true;
        };
        if !read.is_done() {
            return false;
        }
        // An unreadable sector fails the snapshot only if it belongs to a live record.
        pass.current = read.records().ok();
        pass.next = pass.segments.next().map(|segment| self.reads.start(&segment));
        true
    }
}

fn prefetch_entries(keyspace: &Keyspace, database: usize, records: &Records) {
    let names = records.upcoming_keys().take(PREFETCHED_RECORDS);
    let mut keys = Vec::with_capacity(PREFETCHED_RECORDS);
    keys.extend(names.map(|name| keyspace.hasher.key(name)));
    keyspace.databases[database].prefetch_keys(&keys, true);
}

/// Serialized cold entries. A part holds those of one database.
#[derive(Default)]
pub(super) struct Parts {
    pub(super) list: Vec<SnapshotPart>,
    bytes: usize,
}

impl Parts {
    fn add(
        &mut self,
        entry: &CapturedCold,
        content: &RecordContent,
        context: &DecodeContext,
    ) -> Result<(), ringfort_tier::Damaged> {
        let found = self.list.iter().position(|part| part.database == entry.database);
        let index = found.unwrap_or_else(|| {
            self.list.push(SnapshotPart { database: entry.database, ..SnapshotPart::default() });
            self.list.len() - 1
        });
        let part = &mut self.list[index];
        let bytes_before = part.bytes.len();
        entry.write(content, context, part.bytes.tail())?;
        part.entries += 1;
        self.bytes += part.bytes.len() - bytes_before;
        Ok(())
    }
}
