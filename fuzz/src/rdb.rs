//! RDB files and DUMP payloads. Reading must not depend on how a file is split. A value that loads
//! must survive commands, a dump and a snapshot.
//!
//! An input that starts with a magic string is a file, and any other is a payload. Both lack their
//! checksum, which the target appends, because a fuzzer cannot guess it.

use ringfort_core::keyspace::digest;
use ringfort_store::rdb::{crc64, dump};
use ringfort_store::{EntryRef, OwnedEntry};

use crate::keyspace::{FORMATS, FuzzKeyspace, check_round_trip, decode_context, read_file};
use crate::{commands, fixtures, split, uses};

const CHECKSUM_BYTES: usize = 8;

pub fn run(input: &[u8]) {
    let sealed = [input, &crc64::checksum(0, input).to_le_bytes()].concat();
    if input.starts_with(b"REDIS") || input.starts_with(b"VALKEY") {
        check_file(&sealed);
    } else {
        check_payload(&sealed);
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = fixtures::read("node/tests/foreign", ".rdb");
    seeds.extend(fixtures::read("node/tests/released/d7f0f39/appendonlydir", ".rdb"));
    let mut payloads = Vec::new();
    let mut add =
        |entry: EntryRef| payloads.extend(FORMATS.map(|format| dump::dump(&entry, format)));
    commands::populated_keyspace().for_each_entry(&mut add);
    // These files are too large to mutate efficiently, but most of their values are not.
    let mut files = fixtures::read("node/tests/released/35cfc23", "valkey80.rdb");
    files.extend(fixtures::read("node/tests/released/modules", "redis14.rdb"));
    files.extend(fixtures::read("node/tests/released/modules", "series.rdb"));
    for file in files {
        let (entries, _) = read_file(&[&file]);
        entries.iter().for_each(|entry| add(entry.get()));
    }
    payloads.retain(|payload| payload.len() < 1024);
    payloads.sort();
    payloads.dedup();
    seeds.extend(payloads);
    seeds.iter_mut().for_each(|seed| seed.truncate(seed.len() - CHECKSUM_BYTES));

    // Ringfort reads these encodings but does not write them: a zipmap, and a ziplist as a list, a
    // sorted set and a hash.
    seeds.push(b"\x09\x07\x01\x01a\x01\x00b\xff\x06\x00".to_vec());
    let ziplist = b"\x10\x10\0\0\0\x0d\0\0\0\x02\0\0\x01a\x03\xf2\xff\x06\x00";
    seeds.extend([10, 12, 13].map(|type_byte| [&[type_byte][..], ziplist].concat()));
    seeds
}

fn check_file(file: &[u8]) {
    let (entries, is_valid) = read_file(&[file]);
    let chunks = split::chunks(file);
    let (split_entries, is_split_valid) = read_file(&chunks);
    let digests = |entries: &[OwnedEntry]| -> Vec<_> {
        entries.iter().map(|entry| digest::of_value(Some(entry.get()))).collect()
    };
    assert_eq!((digests(&entries), is_valid), (digests(&split_entries), is_split_valid));
    entries.iter().for_each(|entry| check_round_trip(entry.get()));
    // Using every value would make a file too slow. Mutations shorten it, so each becomes the last.
    if let Some(last) = entries.last() {
        check_payload(&dump::dump(&last.get(), FORMATS[0]));
    }
}

fn check_payload(payload: &[u8]) {
    if dump::load(payload, &decode_context()).is_err() {
        return;
    }
    let mut keyspace = FuzzKeyspace::new();
    keyspace.run(&[&b"RESTORE"[..], b"k", b"0", payload]);
    uses::check(&mut keyspace);
}
