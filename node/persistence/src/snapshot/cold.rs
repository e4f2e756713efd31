//! Serializes the cold entries of a snapshot, without bringing their values back into the key
//! space.
//!
//! Reading each value on its own would be random I/O. So the streamer first **scans** the tier's
//! segments in the order of the file, and takes each record that an entry of the snapshot refers to.
//! The scan is only a shortcut: a cold entry that a sweep or a write still meets gets a read of its
//! own.

use ringfort_core::keyspace::view::Keyspace;
use ringfort_engine::cold::{
    Damaged, Extent, Read, ReadAhead, Reads, RecordContent, Records, SegmentList,
};
use ringfort_resp::error::Error;
use ringfort_store::SnapshotPart;
use ringfort_store::cold::CapturedCold;
use ringfort_store::rdb::DecodeContext;

/// The sweep pauses while this many cold entries wait for their reads to start.
const UNREAD_MAX: usize = 1024;

/// The records that one step of the scan examines, as a multiple of its part's kilobytes.
const RECORDS_PER_KILOBYTE: usize = 8;

/// The scan prefetches the entries of this many records at once.
const PREFETCHED_RECORDS: usize = 16;

/// One worker's cold entries, until they have been serialized.
pub(super) struct ColdEntries {
    reads: Reads,
    entries: ReadAhead<CapturedCold>,
    scan: Option<SegmentScan>,
}

struct SegmentScan {
    segments: SegmentList,
    current: Option<Records>,
    /// The segment that is read while the current one is serialized.
    next: Option<Read>,
}

impl ColdEntries {
    /// With `segments`, this worker makes the scan.
    pub(super) fn new(reads: Reads, segments: Option<SegmentList>) -> ColdEntries {
        let scan = segments.map(|mut segments| {
            let next = segments.next().map(|segment| reads.start(&segment));
            SegmentScan { segments, current: None, next }
        });
        ColdEntries { entries: ReadAhead::new(&reads), reads, scan }
    }

    pub(super) fn add(&mut self, entries: Vec<CapturedCold>) {
        entries.into_iter().for_each(|entry| enqueue(&mut self.entries, entry));
    }

    pub(super) fn is_scanning(&self) -> bool {
        self.scan.is_some()
    }

    pub(super) fn is_backlogged(&self) -> bool {
        self.entries.unread_len() >= UNREAD_MAX
    }

    pub(super) fn is_done(&self) -> bool {
        self.entries.first().is_none() && self.scan.is_none()
    }

    pub(super) fn unread_bytes(&self) -> usize {
        self.entries.unread_len() * size_of::<(CapturedCold, Extent)>()
    }

    /// Returns a read after which there will be more to serialize.
    pub(super) fn awaited(&self) -> Option<Read> {
        let of_scan = self.scan.as_ref().and_then(|scan| scan.next.as_ref());
        of_scan.or(self.entries.first()).cloned()
    }

    /// Serializes about `bytes_max` of the entries whose reads are done, and appends them to
    /// `parts`.
    pub(super) fn serialize_read(
        &mut self,
        context: &DecodeContext,
        bytes_max: usize,
        parts: &mut Parts,
    ) -> Result<(), Error> {
        while parts.bytes < bytes_max
            && let Some((entry, read)) = self.entries.pop_done()
        {
            read.with_record(|content| parts.add(&entry, content, context))?;
        }
        Ok(())
    }

    /// Continues the scan for about `bytes_max`, and appends its entries to `parts`. Returns
    /// whether it has made progress. It locks stripes, so call it under a guard.
    pub(super) fn continue_scan(
        &mut self,
        keyspace: &mut Keyspace,
        bytes_max: usize,
        parts: &mut Parts,
    ) -> bool {
        let Some(scan) = &mut self.scan else { return false };
        let Some(records) = &mut scan.current else { return self.take_next_segment() };
        let context = keyspace.builder();
        for examined in 0..RECORDS_PER_KILOBYTE * (bytes_max >> 10) {
            if examined % PREFETCHED_RECORDS == 0 {
                let likely_database = parts.list.last().map_or(0, |part| part.database);
                prefetch_entries(keyspace, likely_database, records);
            }
            let Some((id, content)) = records.next_record() else {
                self.reads.report_damage(records);
                scan.current = None;
                break;
            };
            let key = keyspace.hasher.key(content.key);
            if !keyspace.lock_set().try_lock_unless_reserved(key.slot.stripe()) {
                continue;
            }
            let mut databases = keyspace.databases.iter_mut();
            let Some(entry) = databases.find_map(|database| database.capture_record(&key, id))
            else {
                continue;
            };
            if parts.add(&entry, &content, &context).is_err() {
                // The entry is already captured, so dropping it would lose a key silently. A read
                // of its own fails in the same way, and fails the snapshot.
                enqueue(&mut self.entries, entry);
            }
            if parts.bytes >= bytes_max {
                break;
            }
        }
        true
    }

    /// Moves the scan to its next segment, or ends it. Returns `false` if that is still being read.
    fn take_next_segment(&mut self) -> bool {
        let Some(scan) = &mut self.scan else { return false };
        let Some(read) = &scan.next else {
            self.scan = None;
            return true;
        };
        if !read.is_done() {
            return false;
        }
        // An unreadable sector fails the snapshot only if it belongs to a live record.
        scan.current = read.records().ok();
        scan.next = scan.segments.next().map(|segment| self.reads.start(&segment));
        true
    }
}

fn enqueue(entries: &mut ReadAhead<CapturedCold>, entry: CapturedCold) {
    let extent = entry.extent.clone();
    entries.push(entry, extent);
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
    ) -> Result<(), Damaged> {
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
