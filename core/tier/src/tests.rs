//! Runs a tier on a file in memory, with a map in place of the key space.

use std::collections::HashMap;

use bytes::Bytes;
use proptest::prelude::*;

use crate::*;

const SEGMENT_BYTES: usize = 4 * ALIGNMENT;

struct Fixture {
    tier: Tier,
    file: Vec<u8>,
    records: HashMap<Vec<u8>, Record>,
    is_disk_broken: bool,
}

impl Fixture {
    fn new(segments: usize) -> Fixture {
        let file = vec![0; segments * SEGMENT_BYTES];
        let tier = Tier::new(file.len() as u64, SEGMENT_BYTES);
        Fixture { tier, file, records: HashMap::new(), is_disk_broken: false }
    }

    /// Stores a value if there is room, after letting the disk and the collector catch up.
    fn put(&mut self, key: usize, value: &[u8]) -> bool {
        self.catch_up();
        assert_ne!(self.tier.room(), Room::Busy, "nothing is left to wait for");
        if self.tier.room() != Room::Free {
            return false;
        }
        let key = key.to_string().into_bytes();
        let record = self.tier.append(&RecordContent { key: &key, form: 1, value }, 7).unwrap();
        self.records.insert(key, record);
        true
    }

    fn record(&self, key: usize) -> &Record {
        &self.records[key.to_string().as_bytes()]
    }

    fn remove(&mut self, key: usize) {
        self.records.remove(key.to_string().as_bytes());
    }

    fn read(&self, extent: &Extent) -> Bytes {
        match extent.locate() {
            Location::Memory(bytes) => bytes,
            Location::File(range) => {
                Bytes::copy_from_slice(&self.file[range.start as usize..range.end as usize])
            }
        }
    }

    fn value_of(&self, extent: &Extent) -> Result<Vec<u8>, Damaged> {
        Ok(RecordContent::parse(extent.id(), &self.read(extent))?.value.to_vec())
    }

    fn get(&self, key: usize) -> Result<Vec<u8>, Damaged> {
        self.value_of(&self.record(key).extent())
    }

    fn catch_up(&mut self) {
        self.write();
        while let Some(segment) = self.tier.next_to_collect(0) {
            let mut records = Records::new(segment.id(), self.read(&segment));
            while let Some((id, content)) = records.next_record() {
                if let Some(record) = self.records.get_mut(content.key).filter(|it| it.id() == id) {
                    *record = self.tier.append(&content, record.tag()).unwrap();
                }
            }
            drop(segment);
            self.write();
        }
    }

    fn write(&mut self) {
        while let Some(write) = self.tier.begin_write(true) {
            assert!(write.bytes.as_ptr().addr().is_multiple_of(ALIGNMENT));
            assert!(write.bytes.len().is_multiple_of(ALIGNMENT));
            if self.is_disk_broken {
                return self.tier.end_write(write, false);
            }
            self.file[write.offset as usize..][..write.bytes.len()].copy_from_slice(&write.bytes);
            self.tier.end_write(write, true);
        }
    }

    fn file_offset_of(&self, key: usize) -> usize {
        match self.record(key).extent().locate() {
            Location::File(range) => range.start as usize,
            Location::Memory(_) => panic!("key {key} has not been written"),
        }
    }
}

#[test]
fn any_damaged_byte_is_detected_and_spares_the_other_records() {
    let mut fixture = Fixture::new(16);
    (0..400).for_each(|key| assert!(fixture.put(key, &[key as u8; 100])));
    for at in fixture.file_offset_of(5)..fixture.file_offset_of(6) {
        fixture.file[at] ^= 0x10;
        assert_eq!(fixture.get(5), Err(Damaged));
        assert_eq!(fixture.get(6), Ok(vec![6; 100]));
        fixture.file[at] ^= 0x10;
    }
}

#[test]
fn a_walk_over_a_segment_notices_any_damaged_byte() {
    let mut fixture = Fixture::new(16);
    (0..400).for_each(|key| assert!(fixture.put(key, &[key as u8; 100])));
    let segment = fixture.tier.written_segments().next().unwrap();
    let walk = |fixture: &Fixture| {
        let mut records = Records::new(segment.id(), fixture.read(&segment));
        while records.next_record().is_some() {}
        records.damaged_segment()
    };
    assert_eq!(walk(&fixture), None);
    for at in fixture.file_offset_of(5)..fixture.file_offset_of(6) {
        fixture.file[at] ^= 0x10;
        assert_eq!(walk(&fixture), Some(segment.id().segment()));
        fixture.file[at] ^= 0x10;
    }
}

#[test]
fn a_lost_write_does_not_return_an_older_value() {
    let mut fixture = Fixture::new(16);
    (0..20).for_each(|key| assert!(fixture.put(key, &[1; 4000])));
    let old_file = fixture.file.clone();
    let old_offset = fixture.file_offset_of(0);
    fixture.records.clear();
    (0..20).for_each(|key| assert!(fixture.put(key, &[2; 4000])));
    assert_eq!(fixture.file_offset_of(0), old_offset);
    fixture.file = old_file;
    assert_eq!(fixture.get(0), Err(Damaged));
}

#[test]
fn an_extent_stays_readable_after_its_key_is_deleted() {
    let mut fixture = Fixture::new(16);
    (0..20).for_each(|key| assert!(fixture.put(key, &[1; 1000])));
    let extent = fixture.record(0).extent();
    (0..1000).for_each(|round| assert!(fixture.put(round % 20, &[2; 1000])));
    assert_eq!(fixture.value_of(&extent), Ok(vec![1; 1000]));
}

#[test]
fn a_failing_disk_takes_few_values_and_loses_none() {
    let mut fixture = Fixture::new(64);
    fixture.is_disk_broken = true;
    let stored = (0..).take_while(|key| fixture.put(*key, &[*key as u8; 1000])).count();
    assert!(stored * 1000 < 3 * SEGMENT_BYTES, "{stored} values wait in memory");
    assert_eq!(fixture.tier.room(), Room::Failing);
    assert!(fixture.tier.begin_write(false).is_none());
    fixture.is_disk_broken = false;
    assert!(fixture.put(stored, b"more"));
    (0..stored).for_each(|key| assert_eq!(fixture.get(key), Ok(vec![key as u8; 1000])));
}

#[test]
fn a_full_tier_takes_values_again_after_scattered_deletions() {
    let mut fixture = Fixture::new(64);
    let stored = (0..).take_while(|key| fixture.put(*key, &[0; 500])).count();
    assert!(stored * 500 > fixture.file.len() * 85 / 100, "{stored} values");
    for round in 0..5 {
        (round..stored).step_by(10).for_each(|key| fixture.remove(key));
        (round..stored).step_by(10).skip(1).for_each(|key| assert!(fixture.put(key, &[1; 500])));
    }
}

/// Regression: the collector had used up its memory, and writers waited for it forever.
#[test]
fn a_tier_whose_places_are_all_pinned_is_blocked_until_they_are_released() {
    let mut fixture = Fixture::new(32);
    let stored = (0..).take_while(|key| fixture.put(*key, &[0; 500])).count();
    let pins: Vec<_> = fixture.records.values().map(Record::extent).collect();
    (0..stored).step_by(2).for_each(|key| fixture.remove(key));
    let added = (stored..2 * stored).take_while(|key| fixture.put(*key, &[1; 500])).count();
    assert!(added < stored / 4, "{added} values");
    assert_eq!(fixture.tier.room(), Room::Blocked);
    drop(pins);
    (0..stored / 4).for_each(|key| assert!(fixture.put(2 * key, &[2; 500])));
}

/// Regression: the collector took the room at each segment's end for garbage, and never ended.
#[test]
fn segments_that_large_records_cannot_fill_are_not_rewritten() {
    let mut fixture = Fixture::new(64);
    let stored = (0..).take_while(|key| fixture.put(*key, &[0; SEGMENT_BYTES / 4])).count();
    assert!(stored >= 3 * 64, "{stored} values");
    assert!(fixture.tier.usage().written_bytes <= fixture.file.len() as u64);
    assert_eq!(fixture.tier.room(), Room::Full);
    fixture.remove(0);
    assert_eq!(fixture.tier.room(), Room::Busy, "one deletion gives the collector work");
}

#[test]
fn uniform_overwrites_waste_little_space_and_few_writes() {
    const KEYS: usize = 20_000;
    const VALUE_BYTES: usize = 256;
    let mut fixture = Fixture::new(2000);
    (0..KEYS).for_each(|key| assert!(fixture.put(key, &[0; VALUE_BYTES])));
    let mut random = 1u64;
    let mut overwrite = |fixture: &mut Fixture| {
        for _ in 0..2 * KEYS {
            random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            assert!(fixture.put((random >> 33) as usize % KEYS, &[1; VALUE_BYTES]));
        }
        fixture.tier.usage()
    };
    let before = overwrite(&mut fixture);
    let after = overwrite(&mut fixture);
    let data_bytes = (KEYS * VALUE_BYTES) as u64;
    assert!(after.used_bytes <= data_bytes * 3 / 2, "{after:?}");
    assert!(after.written_bytes - before.written_bytes <= 3 * 2 * data_bytes, "{after:?}");
}

#[derive(Clone, Debug)]
enum Step {
    Put { key: usize, bytes: usize },
    Remove { key: usize },
    BreakDisk(bool),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (0..80usize, 0..4000usize).prop_map(|(key, bytes)| Step::Put { key, bytes }),
        4 => (0..80usize).prop_map(|key| Step::Remove { key }),
        1 => prop::bool::weighted(0.3).prop_map(Step::BreakDisk),
    ]
}

proptest! {
    #[test]
    fn the_tier_behaves_like_a_map(steps in prop::collection::vec(any_step(), 0..400)) {
        let mut fixture = Fixture::new(8);
        let mut model = HashMap::new();
        for (number, step) in steps.into_iter().enumerate() {
            match step {
                Step::Put { key, bytes } => {
                    let value = vec![number as u8; bytes];
                    if fixture.put(key, &value) {
                        model.insert(key, value);
                    }
                }
                Step::Remove { key } => {
                    fixture.remove(key);
                    model.remove(&key);
                }
                Step::BreakDisk(is_broken) => fixture.is_disk_broken = is_broken,
            }
        }
        prop_assert_eq!(fixture.tier.usage().live_records, model.len() as u64);
        for (key, value) in model {
            prop_assert_eq!(fixture.get(key), Ok(value));
        }
        fixture.records.clear();
        let usage = fixture.tier.usage();
        prop_assert_eq!((usage.live_bytes, usage.used_bytes), (0, 0));
        fixture.tier.seal();
        fixture.write();
        prop_assert_eq!(fixture.tier.buffer_bytes(), 0);
    }

    #[test]
    fn any_bytes_can_be_walked(bytes in prop::collection::vec(0..4u8, 0..200)) {
        let mut fixture = Fixture::new(8);
        fixture.put(0, b"");
        prop_assert!(Records::new(fixture.record(0).id(), bytes.into()).next_record().is_none());
    }
}

/// Regression: loading a value clones its record, so no value ever counted as read.
#[test]
fn a_clone_of_a_read_record_is_read_and_has_its_address() {
    let mut fixture = Fixture::new(16);
    assert!(fixture.put(0, b"first") && fixture.put(1, b"second"));
    let mut record = fixture.record(1).clone();
    assert!(!record.was_read());
    record.mark_read();
    let clone = record.clone();
    assert!(clone.was_read());
    assert_eq!(clone.id(), fixture.record(1).id());
}
