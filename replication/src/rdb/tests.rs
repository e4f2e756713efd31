//! Tests that RDBs round-trip, that invalid input is rejected, and that chunk boundaries make no
//! difference.

use proptest::prelude::*;
use ringfort_collections::Limits;
use ringfort_store::rdb::entry::{write_entry, write_entry_header};
use ringfort_store::rdb::{
    AccessHint, DecodeContext, Format, RdbFlavor, StoredValue, crc64, length, string, value,
};
use ringfort_store::{Collection, Hasher, StringValue, Value};

use super::error::RdbError;
use super::item::{Entry, RdbItem};
use super::reader::Reader;
use super::writer;

fn builder() -> DecodeContext {
    DecodeContext { hasher: Hasher::new([1, 2, 3, 4]), limits: Limits::default() }
}

fn reader() -> Reader {
    Reader::new(builder())
}

/// A parsed RDB item as text, for comparison in tests.
type Found = String;

/// Returns a collection's RDB encoding, preceded by its type byte.
fn as_written(collection: &Collection) -> Vec<u8> {
    let value = collection.get();
    let format = Format { version: 10, compress: false };
    let mut out = vec![value::type_byte_of(&value, format)];
    value::write(&mut out, &value, format);
    out
}

fn owned(item: &RdbItem) -> Found {
    match item {
        RdbItem::Entry(Entry { key, value, expire_at, access }) => {
            let key = key.escape_ascii();
            let value = match value {
                StoredValue::Collection(collection) => as_written(collection),
                string => string.to_vec().expect("a string"),
            };
            format!("{key}={} {expire_at:?} {access:?}", value.escape_ascii())
        }
        RdbItem::Empty { key } => format!("{} is empty", key.escape_ascii()),
        RdbItem::Aux { name, value } => format!("{}:{}", name.escape_ascii(), value.escape_ascii()),
        other => format!("{other:?}"),
    }
}

/// Reads all of `bytes`, pushed in chunks of `piece` bytes. Returns the items and the final result.
fn read(bytes: &[u8], piece: usize) -> (Vec<Found>, Result<(), RdbError>) {
    let mut reader = reader();
    let mut found = Vec::new();
    for piece in bytes.chunks(piece.max(1)) {
        reader.push(piece);
        loop {
            match reader.next() {
                Ok(Some(item)) => found.push(owned(&item)),
                Ok(None) => break,
                Err(error) => {
                    assert_eq!(reader.finish(), Err(error.clone()));
                    return (found, Err(error));
                }
            }
        }
        assert!(reader.memory_bytes() <= 4 * bytes.len() + 64, "{}", reader.memory_bytes());
    }
    assert_eq!(reader.offset() as usize + reader.unread().len(), bytes.len());
    (found, reader.finish())
}

/// Builds an RDB from the header `version` (such as `REDIS0011`), the raw `body`, the end opcode
/// and a correct checksum.
fn file(version: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = [version.as_bytes(), body].concat();
    let checksum = crc64::checksum(0, &bytes);
    writer::write_end(&mut bytes, Some(checksum));
    bytes
}

#[track_caller]
fn check(body: &[u8], expected: &[&str]) {
    check_in("REDIS0011", body, expected);
}

#[track_caller]
fn check_in(version: &str, body: &[u8], expected: &[&str]) {
    let bytes = file(version, body);
    for piece in [1, 7, bytes.len()] {
        let (found, outcome) = read(&bytes, piece);
        assert_eq!(found[1..found.len() - 1], *expected);
        assert_eq!(outcome, Ok(()));
    }
}

#[track_caller]
fn check_refusal(bytes: &[u8], expected: &str) {
    for piece in [1, bytes.len()] {
        assert_eq!(read(bytes, piece).1.unwrap_err().to_string(), expected);
    }
}

#[test]
fn versions_of_both_families_are_read() {
    for (header, item) in [
        ("REDIS0005", RdbItem::Header { family: RdbFlavor::Redis, version: 5 }),
        ("REDIS0012", RdbItem::Header { family: RdbFlavor::Redis, version: 12 }),
        ("VALKEY080", RdbItem::Header { family: RdbFlavor::Valkey, version: 80 }),
        ("REDIS0017", RdbItem::Header { family: RdbFlavor::Redis, version: 17 }),
        ("VALKEY082", RdbItem::Header { family: RdbFlavor::Valkey, version: 82 }),
    ] {
        let (found, outcome) = read(&file(header, b"\x00\x01k\x01v"), 1);
        assert_eq!((&found[0], outcome), (&owned(&item), Ok(())));
        assert_eq!(found[1..], ["k=v None None", "End"]);
    }
    // Before version 5 there is no checksum after the end opcode.
    let (found, outcome) = read(b"REDIS0004\x00\x01k\x01v\xff", 100);
    assert_eq!((found.len(), outcome), (3, Ok(())));
}

#[test]
fn other_versions_and_files_are_refused() {
    for header in ["REDIS0000", "REDIS0018", "REDIS00+1", "VALKEY079", "VALKEY083", "REDIS001x"] {
        let at = if header.starts_with('R') { 5 } else { 6 };
        let version = &header[at..];
        check_refusal(
            header.as_bytes(),
            &format!("invalid RDB at offset {at}: version {version} is not supported"),
        );
    }
    check_refusal(
        b"*1\r\n$4\r\nPING",
        "invalid RDB at offset 0: it starts with \"*1\\r\\n$4\\r\\nP\", expected REDIS or VALKEY and a version",
    );
}

#[test]
fn expiry_and_access_belong_to_the_next_key_only() {
    check(
        b"\xfc\x01\0\0\0\0\0\0\0\xf8\x40\x80\x00\x01a\x01b\xfd\x02\0\0\0\xf9\x07\x00\x01c\xc0\x05\x00\x01d\0",
        &["a=b Some(1) IdleSeconds(128)", "c=5 Some(2000) Frequency(7)", "d= None None"],
    );
}

#[test]
fn keys_may_be_integers_or_compressed() {
    check(
        b"\x00\xc1\x00\x01\xc3\x05\x1e\x00x\xe0\x14\x00",
        &[&format!("256={} None None", "x".repeat(30))],
    );
    check(b"\x00\xc3\x05\x1e\x00x\xe0\x14\x00\x01v", &[&format!("{}=v None None", "x".repeat(30))]);
}

#[test]
fn empty_collection_is_not_an_entry() {
    // The empty key's expiry must not apply to the next key.
    let empty = b"\xfc\x01\0\0\0\0\0\0\0\x02\x03set\x00";
    check(&[&empty[..], b"\x00\x01k\x01v"].concat(), &["set is empty", "k=v None None"]);
}

#[test]
fn irrelevant_records_are_skipped() {
    let entry = b"\x00\x01k\x01v";
    for passed in [
        // Module data: signed, unsigned, float, double, string, end.
        &b"\xf7\x81\x01\x02\x03\x04\x05\x06\x07\x08\x02\x01\x01\x05\x02\x06\x03abcd\x04abcdefgh\x05\x02hi\x00"[..],
        // The size information for slot 300.
        b"\xf4\x41\x2c\x05\x01",
    ] {
        check(&[passed, entry].concat(), &["k=v None None"]);
    }
    // A slot migration with no range, and with two.
    for passed in [&b"\xf3\x04name\x00"[..], b"\xf3\x04name\x02\x00\x05\x41\x2c\x42\x00"] {
        check_in("VALKEY080", &[passed, entry].concat(), &["k=v None None"]);
    }
}

/// The RDB reader skips the no-eviction flag and per-key module data of newer Redis versions, and
/// keeps the key's expiry. Redis uses the numbers of Valkey's opcodes for these.
#[test]
fn key_metadata_of_newer_redis_versions_is_skipped() {
    // An expiry, which must still apply; the no-eviction flag; and data of two modules, a number
    // and a string.
    let front = b"\xfc\x01\0\0\0\0\0\0\0\xf1\xf3\x02\x01abc\x02\x07\x00\x09abc\x05\x02xy\x00";
    check_in("REDIS0017", &[front, &b"\x00\x01k\x01v"[..]].concat(), &["k=v Some(1) None"]);
    check_in("REDIS0013", b"\xf3\x00\x00\x01k\x01v", &["k=v None None"]);
}

#[test]
fn hash_field_names_come_from_templates() {
    // Two templates, and a hash of each form.
    let packed = b"\x1e\x01h\x0d\x0d\0\0\0\x03\0\x07\x01\x01\x01\x02\x01\xff";
    let listed = b"\x20\x01i\x08\x01v";
    let templates = b"\xf2\x07\x02\x01a\x02bb\xf2\x08\x01\x01a";
    check_in(
        "REDIS0015",
        &[&templates[..], packed, listed].concat(),
        &[
            r"h=\x10\x12\x12\x00\x00\x00\x04\x00\x81a\x02\x01\x01\x82bb\x03\x02\x01\xff None None",
            r"i=\x10\r\r\x00\x00\x00\x02\x00\x81a\x02\x81v\x02\xff None None",
        ],
    );
}

#[test]
fn function_library_is_read_compressed_or_not() {
    check(b"\xf5\x05#!lua", &["Function { source: [35, 33, 108, 117, 97] }"]);
    let long = format!("Function {{ source: {:?} }}", [b'x'; 30]);
    check(b"\xf5\xc3\x05\x1e\x00x\xe0\x14\x00", &[&long]);
}

#[test]
fn unsupported_features_are_rejected_by_name() {
    for (body, reason) in [
        (
            &b"\x07\x01k\x81\xbd\xe7\x2d\xa2\xbb\x1e\xb4\x00"[..],
            "key \"k\": value of the module type 'vectorset' (RDB type 7) is not supported yet",
        ),
        (b"\x1c", "array (RDB type 28) is not supported yet"),
        (b"\x1f", "a hash uses an encoding that is supported only in DUMP payloads"),
        (b"\xf3\x01\x00abc", "per-key module data (RDB type 243) is not supported yet"),
        (b"\x20\x01k\x01", "hash refers to an undefined template"),
        (b"\xf2\x01\x00", "hash template has no fields"),
        (b"\x08", "unknown opcode or value type 8"),
        (b"\xc8", "unknown opcode or value type 200"),
        (b"\xf6", "functions in the format of a release candidate of Redis 7.0 are not supported"),
        (b"\xf7\x01\x01", "module aux data has no valid 'when' field"),
        (b"\xf7\x01\x02\x01\x06", "unknown opcode in module data"),
        (b"\xfe\x81\x00\x00\x00\x01\0\0\0\0", "the database number exceeds 32 bits"),
    ] {
        let bytes = [b"\xfe\x00", body].concat();
        let bytes = file("REDIS0011", &bytes);
        let error = read(&bytes, 1).1.unwrap_err();
        assert!(error.to_string().ends_with(&format!(": {reason}")), "{error}");
        assert!((11..16).contains(&error.offset), "{error}");
    }
}

#[test]
fn unsupported_valkey_features_are_rejected_by_name() {
    for (start, reason) in [
        ("VALKEY081\u{17}", "path hash (RDB type 23) is not supported yet"),
        ("VALKEY082\u{18}", "set with member TTLs (RDB type 24) is not supported yet"),
        ("VCS\u{1}\u{1}\u{0}\u{1}lz4", "whole-file compression (rdbcompression in Valkey 9.2"),
    ] {
        let error = read(start.as_bytes(), 1).1.unwrap_err().to_string();
        assert!(error.contains(&format!(": {reason}")), "{error}");
    }
    let command = b"VALKEY081\xf2*1\r\n";
    let error = read(command, 1).1.unwrap_err().to_string();
    assert!(
        error.ends_with("command recorded during the save (RDB type 242) is not supported yet")
    );
}

#[test]
fn checksum_mismatch_reports_both_values() {
    let mut bytes = file("REDIS0011", b"\x00\x01k\x01v");
    let counted = crc64::checksum(0, &bytes[..bytes.len() - 8]);
    let end = bytes.len();
    bytes[end - 8..].copy_from_slice(&[1, 0, 0, 0, 0, 0, 0, 0]);
    check_refusal(
        &bytes,
        &format!(
            "invalid RDB at offset {}: checksum mismatch: computed {counted:016x}, stored 0000000000000001",
            end - 8
        ),
    );
    bytes[end - 8..].fill(0);
    assert_eq!(read(&bytes, 1).1, Ok(()));
}

#[test]
fn truncated_rdb_reports_its_length() {
    let bytes = file("REDIS0011", b"\xfa\x01a\x01b\x00\x01k\x01v");
    for end in 0..bytes.len() {
        let error = read(&bytes[..end], 3).1.unwrap_err();
        assert_eq!(error.to_string(), format!("RDB truncated at offset {end}"));
    }
}

#[test]
fn bytes_after_the_end_stay_unread() {
    let mut reader = reader();
    let bytes = file("REDIS0011", b"\x00\x01k\x01v");
    reader.push(&[&bytes, &b"*1\r\n"[..]].concat());
    while reader.next().unwrap().is_some() {}
    reader.push(b"$4");
    assert_eq!(reader.next(), Ok(None));
    assert_eq!((reader.unread(), reader.finish()), (&b"*1\r\n$4"[..], Ok(())));
    assert_eq!(reader.offset(), bytes.len() as u64);
}

#[test]
fn bogus_length_allocates_nothing() {
    for body in [
        &b"\x00\x01k\x80\x20\x00\x00\x00"[..],
        b"\x00\x80\x1f\x00\x00\x00",
        b"\x00\x01k\xc3\x80\x1f\x00\x00\x00\x80\x1f\x00\x00\x00",
        b"\xfb\x81\x7f\xff\xff\xff\xff\xff\xff\xff\x00",
    ] {
        let mut reader = reader();
        reader.push(b"REDIS0011");
        reader.push(body);
        while reader.next().unwrap().is_some() {}
        assert!(reader.memory_bytes() < 100);
        assert!(reader.finish().is_err());
    }
}

#[test]
fn long_value_costs_linear_time_and_memory() {
    let value = vec![b'v'; 64 << 20];
    let mut bytes = Vec::new();
    writer::write_header(&mut bytes, 10);
    write_entry_header(&mut bytes, b"k", value.len(), None, AccessHint::None);
    let mut reader = reader();
    reader.push(&bytes);
    // Push a kilobyte at a time: a quadratic algorithm would take minutes.
    for piece in value.chunks(1 << 10) {
        while reader.next().unwrap().is_some() {}
        reader.push(piece);
        assert!(reader.memory_bytes() < 4 << 20, "{}", reader.memory_bytes());
    }
    let Some(RdbItem::Entry(entry)) = reader.next().unwrap() else { panic!("no entry") };
    assert!(entry.value == StoredValue::String((&value[..]).into()));
}

/// Encodes one entry with `count` elements for each collection type that is stored element by
/// element.
fn collections(count: usize, compress: bool) -> Vec<u8> {
    let mut out = Vec::new();
    for type_byte in [1, 2, 3, 4, 5, 24] {
        out.extend_from_slice(b"\xfc\x01\0\0\0\0\0\0\0");
        out.extend_from_slice(&[type_byte, 1, b'a' + type_byte]);
        if type_byte == 24 {
            out.extend_from_slice(&1_700_000_000_000i64.to_le_bytes());
        }
        length::write(&mut out, count as u64);
        for number in 0..count {
            if type_byte == 24 {
                length::write(&mut out, number as u64 % 3);
            }
            let element = format!("{number:0width$}", width = number % 60);
            string::write(&mut out, element.as_bytes(), compress);
            match type_byte {
                3 => out.extend_from_slice(b"\x031.5"),
                4 | 24 => string::write(&mut out, b"value", compress),
                5 => out.extend_from_slice(&(number as f64).to_le_bytes()),
                _ => {}
            }
        }
    }
    out
}

/// Regression: the reader does not keep the encoded form of a collection until its end arrives.
#[test]
fn a_large_collection_needs_no_large_buffer() {
    let bytes = file("REDIS0012", &collections(50_000, false));
    for (mut reader, keeps_values) in [(reader(), true), (Reader::validating(builder()), false)] {
        let mut entries = 0;
        for piece in bytes.chunks(4096) {
            reader.push(piece);
            while let Some(item) = reader.next().unwrap() {
                if let RdbItem::Entry(Entry { value: StoredValue::Collection(value), .. }) = item {
                    assert_eq!(as_written(&value).len() > 1_400_000, keeps_values);
                    entries += 1;
                }
            }
            assert!(reader.memory_bytes() <= 4 * 4096, "{}", reader.memory_bytes());
        }
        assert_eq!((entries, reader.finish()), (6, Ok(())));
    }
}

#[test]
fn the_length_of_a_long_string_is_known_before_it_arrives() {
    let mut reader = reader();
    reader.push(b"REDIS0011\x00\x01k\x80\x10\x00\x00\x00");
    while reader.next().unwrap().is_some() {}
    assert_eq!(reader.claimed_bytes(), 17 + (256 << 20));
}

/// The key, value, expiry time and LRU or LFU hint of one generated RDB entry.
#[derive(Clone, Debug)]
struct Given {
    key: Vec<u8>,
    value: Vec<u8>,
    expire_at: Option<i64>,
    access: AccessHint,
}

fn given() -> impl Strategy<Value = Given> {
    let bytes = || {
        prop_oneof![
            prop::collection::vec(any::<u8>(), 0..80),
            prop::collection::vec(0u8..2, 0..400),
            any::<i64>().prop_map(|number| number.to_string().into_bytes()),
            any::<i16>().prop_map(|number| number.to_string().into_bytes()),
        ]
    };
    let access = prop_oneof![
        Just(AccessHint::None),
        any::<u64>().prop_map(AccessHint::IdleSeconds),
        any::<u8>().prop_map(AccessHint::Frequency),
    ];
    (bytes(), bytes(), any::<Option<i64>>(), access)
        .prop_map(|(key, value, expire_at, access)| Given { key, value, expire_at, access })
}

fn written(entries: &[Given], compress: bool) -> Vec<u8> {
    let mut out = Vec::new();
    writer::write_header(&mut out, writer::version(false));
    writer::write_aux_fields(
        &mut out,
        &writer::AuxFields {
            redis_version: "7.0.15",
            created_at_seconds: 1_700_000_000,
            used_memory_bytes: 1 << 40,
            replication: Some(writer::ReplicationAuxFields {
                stream_database: 0,
                replid: "0123456789012345678901234567890123456789",
                repl_offset: 77,
            }),
        },
    );
    writer::write_select(&mut out, 9);
    writer::write_resize(&mut out, entries.len() as u64, 3);
    for Given { key, value, expire_at, access } in entries {
        let number = std::str::from_utf8(value).ok().and_then(|text| text.parse::<i64>().ok());
        let value = match number {
            Some(number) if number.to_string().as_bytes() == value => StringValue::Integer(number),
            _ => StringValue::Bytes(value),
        };
        let format = Format { version: 10, compress };
        write_entry(&mut out, key, &Value::String(value), *expire_at, *access, format);
    }
    let checksum = crc64::checksum(0, &out);
    writer::write_end(&mut out, Some(checksum));
    out
}

/// Checks that reading the RDB `bytes` gives the same items and error for each chunk size in
/// `pieces` as reading it at once.
fn check_pieces(bytes: &[u8], pieces: &[usize]) -> Result<(), TestCaseError> {
    let whole = read(bytes, bytes.len());
    for piece in pieces {
        prop_assert_eq!(&read(bytes, *piece), &whole);
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

    #[test]
    fn rdb_round_trips_for_any_chunk_size(
        entries in prop::collection::vec(given(), 0..20), compress: bool, piece in 1usize..300,
    ) {
        let bytes = written(&entries, compress);
        let mut expected: Vec<Found> = [
            "Header { family: Redis, version: 10 }",
            "redis-ver:7.0.15",
            "redis-bits:64",
            "ctime:1700000000",
            "used-mem:1099511627776",
            "repl-stream-db:0",
            "repl-id:0123456789012345678901234567890123456789",
            "repl-offset:77",
            "aof-base:0",
            "Select { database: 9 }",
        ].map(str::to_owned).to_vec();
        expected.push(format!("Resize {{ keys: {}, expiring: 3 }}", entries.len()));
        for Given { key, value, expire_at, access } in entries {
            let key = key.into();
            let value = StoredValue::String(value.into());
            expected.push(owned(&RdbItem::Entry(Entry { key, value, expire_at, access })));
        }
        expected.push("End".to_owned());
        for piece in [1, piece, bytes.len()] {
            let (found, outcome) = read(&bytes, piece);
            prop_assert_eq!(&found, &expected);
            prop_assert_eq!(outcome, Ok(()));
        }
    }

    #[test]
    fn damaged_rdb_gives_the_same_result_for_any_chunk_size(
        entries in prop::collection::vec(given(), 0..6),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        end in any::<prop::sample::Index>(),
        cut: bool,
        piece in 1usize..100,
    ) {
        let mut bytes = written(&entries, true);
        for (index, byte) in damage {
            let index = index.index(bytes.len());
            bytes[index] = byte;
        }
        if cut {
            bytes.truncate(end.index(bytes.len()));
        }
        check_pieces(&bytes, &[1, piece])?;
    }

    #[test]
    fn collections_give_the_same_result_for_any_chunk_size(
        count in prop_oneof![4 => 0usize..8, 1 => 120usize..140],
        compress: bool,
        damage in prop::option::of((any::<prop::sample::Index>(), any::<u8>())),
        piece in 2usize..300,
    ) {
        let mut bytes = file("REDIS0012", &collections(count, compress));
        prop_assert_eq!(read(&bytes, piece).1, Ok(()));
        if let Some((index, byte)) = damage {
            *index.get_mut(&mut bytes) = byte;
        }
        check_pieces(&bytes, &[1, piece])?;
    }

    #[test]
    fn no_input_panics(
        bytes in prop::collection::vec(prop_oneof![any::<u8>(), 240u8..=255, 0u8..6, 24u8..33], 0..200),
    ) {
        for version in ["REDIS0011", "REDIS0017", "VALKEY082"] {
            check_pieces(&[version.as_bytes(), &bytes].concat(), &[1])?;
        }
    }

    #[test]
    fn skipped_strings_are_as_long_as_read_ones(bytes in prop::collection::vec(0u8..3, 0..300)) {
        // Use the string as the name of a slot migration without ranges, which the reader skips.
        let mut passed = vec![0xf3];
        string::write(&mut passed, &bytes, true);
        passed.push(0);
        check_in("VALKEY080", &passed, &[]);
    }
}
