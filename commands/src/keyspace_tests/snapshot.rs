//! Snapshots of keys that commands have written.

use ringfort_core::keyspace::snapshot::*;
use ringfort_core::keyspace::view::MaxmemoryPolicy;
use ringfort_store::rdb::Format;
use ringfort_store::rdb::opcode;

use crate::testing::{NOW, TestKeyspace};

/// Regression: a snapshot stores each LFU counter decayed to the snapshot point, as OBJECT FREQ
/// shows it. Otherwise an idle key would be loaded as a hot one.
#[test]
fn snapshot_stores_decayed_lfu_counters() {
    let mut test = TestKeyspace::default();
    test.keyspace.settings.maxmemory_policy = MaxmemoryPolicy::AllKeysLfu;
    test.run("SET a b");
    let later = NOW + 3 * 60_000;
    let options = Options {
        format: Format { version: 10, compress: false },
        reference_bytes_min: 1024,
        held_bytes_min: 1024,
        part_bytes: 1024,
        now: later,
    };
    begin(&mut test.keyspace, options);
    let captured = step(&mut test.keyspace, 100).expect("one key");
    let bytes = captured.bytes.into_list().concat();
    test.now = later;
    let counter = test.run("OBJECT FREQ a");
    assert_eq!(counter, "2");
    assert_eq!(bytes[..2], [opcode::FREQUENCY, 2], "{bytes:?}");
}

/// Regression: if all keys are overwritten during a snapshot, their buffered old versions are
/// returned in parts of about the requested size, not in one large part.
#[test]
fn overwritten_entries_are_split_into_bounded_parts() {
    let mut test = TestKeyspace::default();
    for number in 0..100 {
        test.run(&format!("SET key:{number} {}", "x".repeat(100)));
    }
    let options = Options {
        format: Format { version: 10, compress: false },
        reference_bytes_min: 1 << 20,
        held_bytes_min: 1 << 20,
        part_bytes: 1000,
        now: NOW,
    };
    begin(&mut test.keyspace, options);
    for number in 0..100 {
        test.run(&format!("SET key:{number} new"));
    }
    assert!(handed_over_bytes(&test.keyspace) > 100 * 100);
    let (mut entries, mut parts) = (0, 0);
    while let Some(captured) = step(&mut test.keyspace, 100) {
        assert!(captured.bytes.len() < 1000 + 150, "{}", captured.bytes.len());
        entries += captured.entries;
        parts += 1;
    }
    assert_eq!((entries, handed_over_bytes(&test.keyspace)), (100, 0));
    assert!(parts >= 10, "{parts}");
}
