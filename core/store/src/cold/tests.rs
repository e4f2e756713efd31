use ringfort_collections::Limits;
use ringfort_tier::Location;

use super::*;
use crate::access_clock::AccessClock;
use crate::rdb::entry::write_entry;
use crate::rdb::hash::Templates;
use crate::rdb::value::{self, type_byte};
use crate::rdb::{Input, StoredValue, dump};
use crate::{CaptureOptions, Expiry, Hasher};

const ANY_SIZE: ValueSizes = 0..=usize::MAX;
const FORMAT: Format = Format { version: 10, compress: false };

struct Fixture {
    database: Database,
    tier: Tier,
    context: DecodeContext,
}

impl Fixture {
    fn new() -> Fixture {
        let hasher = Hasher::new([1, 2, 3, 4]);
        Fixture {
            database: Database::new(hasher.clone()),
            tier: Tier::new(1 << 30, 1 << 20),
            context: DecodeContext { hasher, limits: Limits::default() },
        }
    }

    fn key(&self) -> Key<'static> {
        self.context.hasher.key(b"key")
    }

    fn entry(&self) -> EntryRef<'_> {
        self.database.get(&self.key()).unwrap()
    }

    fn set(&mut self, value: &[u8]) {
        self.database.set_string(&self.key(), value, Expiry::At(5), 9);
    }

    fn demote(&mut self) {
        assert!(self.database.movable_bytes(self.entry(), &ANY_SIZE).is_some());
        assert!(self.database.demote(self.key().fingerprint(), &self.tier, &mut Vec::new()));
        assert!(self.entry().is_cold());
        self.database.check_invariants();
    }

    fn promote(&mut self) -> Record {
        let extent = self.entry().extent().unwrap();
        let bytes = read(&extent);
        let content = RecordContent::parse(extent.id(), &bytes).unwrap();
        let promoted = self.database.promote(&self.key(), extent.id(), &content, &self.context);
        self.database.check_invariants();
        promoted.unwrap().expect("the key refers to the record")
    }

    fn begin_capture(&mut self) {
        let options = CaptureOptions {
            format: FORMAT,
            reference_bytes_min: usize::MAX,
            held_bytes_min: usize::MAX,
            part_bytes: 1000,
            now: 0,
        };
        self.database.begin_capture(3, options, AccessClock::Unused);
    }

    fn finish_capture(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        while let Some(part) = self.database.capture_some(100, 1) {
            out.extend(part.bytes.into_list().concat());
            for cold in part.cold {
                assert_eq!(cold.database, 3);
                let bytes = read(&cold.extent);
                let content = RecordContent::parse(cold.extent.id(), &bytes).unwrap();
                cold.write(&content, &self.context, &mut out).unwrap();
            }
        }
        out
    }
}

fn read(extent: &Extent) -> bytes::Bytes {
    match extent.locate() {
        Location::Memory(bytes) => bytes,
        Location::File(_) => panic!("nothing has been written"),
    }
}

fn string_entry(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    let entry = OwnedEntry::string(b"key", value, None, 0);
    write_entry(&mut out, b"key", &entry.get().value(), Some(5), AccessHint::None, FORMAT);
    out
}

#[test]
fn a_string_comes_back_with_its_encoding_expiry_and_clock() {
    let setups: [fn(&mut Fixture); 5] = [
        |fixture| fixture.set(b"-12"),
        |fixture| fixture.set(b"short"),
        |fixture| fixture.set(&[7; 100_000]),
        |fixture| fixture.database.set_plain_string(&fixture.key(), b"12", Expiry::At(5), 9),
        |fixture| {
            fixture.set(b"short");
            fixture.database.resize_string(&fixture.key(), 9, 9);
        },
    ];
    for setup in setups {
        let mut fixture = Fixture::new();
        setup(&mut fixture);
        let encoding = fixture.entry().encoding();
        let payload = dump::dump(&fixture.entry(), FORMAT);
        fixture.demote();
        assert_eq!(fixture.entry().type_name(), "string");
        assert!(fixture.entry().memory_bytes() <= 32);
        fixture.promote();
        assert_eq!(fixture.entry().encoding(), encoding);
        assert_eq!(dump::dump(&fixture.entry(), FORMAT), payload);
        assert_eq!((fixture.entry().expire_at(), fixture.entry().access()), (Some(5), 9));
        assert_eq!(fixture.tier.usage().live_records, 0);
    }
}

#[test]
fn a_hash_with_field_ttls_is_due_among_the_cold_ones_until_it_is_loaded() {
    // Redis's RDB versions cannot store this time.
    const AT: i64 = 1 << 50;
    let mut fixture = Fixture::new();
    let mut encoded = vec![1, 1, b'a', 1, b'x'];
    encoded.extend(AT.to_le_bytes());
    let input = &mut Input::new(&encoded);
    let parsed = value::parse(type_byte::HASH_2, input, &fixture.context, &Templates::default());
    let Ok(StoredValue::Collection(hash)) = parsed else { panic!("the hash is valid") };
    fixture.database.insert(&fixture.key(), OwnedEntry::collection(b"key", hash, None, 9));
    fixture.demote();
    fixture.database.set_expiry(&fixture.key(), Some(5));
    let copy = fixture.entry().copy_as(b"key");
    fixture.database.insert(&fixture.key(), copy);
    fixture.database.check_invariants();
    assert_eq!(fixture.database.field_due(AT + 1), None);
    assert_eq!(fixture.database.cold_fields_due(AT).count(), 0);
    assert_eq!(fixture.database.cold_fields_due(AT + 1).count(), 1);
    fixture.promote();
    assert_eq!(fixture.entry().next_field_expiry(), Some(AT));
    assert_eq!(fixture.database.field_due(AT + 1), Some(&b"key"[..]));
    assert_eq!(fixture.database.cold_fields_due(AT + 1).count(), 0);
}

#[test]
fn every_way_to_drop_a_cold_value_frees_its_record() {
    let drops: [fn(&mut Fixture); 4] = [
        |fixture| fixture.set(b"other"),
        |fixture| drop(fixture.database.remove(&fixture.key())),
        |fixture| drop(fixture.database.clear()),
        |fixture| {
            _ = fixture.database.expire_step(&mut { crate::Cursor::START }, 6, 100, false, drop)
        },
    ];
    for drop_value in drops {
        let mut fixture = Fixture::new();
        fixture.set(b"value");
        fixture.demote();
        fixture.database.set_expiry(&fixture.key(), None);
        fixture.database.set_expiry(&fixture.key(), Some(5));
        let copy = fixture.entry().copy_as(b"key");
        drop_value(&mut fixture);
        assert_eq!(fixture.tier.usage().live_records, 1);
        drop(copy);
        assert_eq!(fixture.tier.usage().live_records, 0);
    }
}

#[test]
fn a_snapshot_has_the_old_value_once_wherever_it_moves() {
    let steps: [fn(&mut Fixture); 6] = [
        |fixture| {
            let record = fixture.promote();
            fixture.database.capture_loaded(&fixture.key(), &record);
            fixture.set(b"new");
        },
        |fixture| {
            let record = fixture.promote();
            fixture.set(b"new");
            fixture.database.capture_loaded(&fixture.key(), &record);
        },
        |_| (),
        |fixture| fixture.set(b"new"),
        |fixture| drop(fixture.database.clear()),
        |fixture| {
            fixture.promote();
            fixture.demote();
        },
    ];
    for step in steps {
        let mut fixture = Fixture::new();
        fixture.set(b"old");
        fixture.demote();
        fixture.begin_capture();
        step(&mut fixture);
        assert_eq!(fixture.finish_capture(), string_entry(b"old"));
    }
}

#[test]
fn an_entry_that_is_captured_by_its_record_is_not_swept() {
    let mut fixture = Fixture::new();
    fixture.set(b"old");
    fixture.demote();
    fixture.begin_capture();
    let id = fixture.entry().record_id().unwrap();
    assert!(fixture.database.capture_record(&fixture.key(), id).is_some());
    assert!(fixture.database.capture_record(&fixture.key(), id).is_none());
    assert_eq!(fixture.finish_capture(), b"");
}
