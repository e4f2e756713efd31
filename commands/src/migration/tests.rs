//! Runs random commands during a slot migration. The target must end up with the same keys as the
//! source.

use proptest::prelude::*;
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;

use super::*;
use crate::handlers::replay::{self, Step};
use crate::testing::TestKeyspace;

/// A step of a randomized slot migration test: a client command on the source, or some progress of
/// the migration.
#[derive(Clone, Debug)]
enum Event {
    Run(Step),
    /// A test step in which the slot migration scans about the first number of entries, then
    /// delivers one item of each output queue to the target. The second number limits the bytes
    /// taken from a large value.
    Move(usize, usize),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        2 => replay::step().prop_map(Event::Run),
        1 => (0usize..4, 0usize..300).prop_map(|(entries, bytes)| Event::Move(entries, bytes)),
    ]
}

fn check(templates: &[&[&str]], before: &[Step], events: &[Event], queues: usize) {
    let templates = templates.concat();
    let mut source = TestKeyspace::default();
    source.keyspace.settings.is_clustered = true;
    let run = |source: &mut TestKeyspace, (template, draws, database, elapsed_ms): &Step| {
        let line = replay::filled(templates[template.index(templates.len())], draws);
        source.database = *database;
        source.now += elapsed_ms;
        source.run(&line)
    };
    for step in before {
        run(&mut source, step);
    }
    source.keyspace.propagated.clear();
    // The target's clock is ahead, which must not expire any imported key.
    let mut target = TestKeyspace::default();
    let mut arrivals: Vec<SlotImporter> =
        (0..queues).map(|_| SlotImporter::new(&mut target.keyspace)).collect();
    let slots = Slot::all().collect();
    let mut departure = SlotExporter::new(slots, queues, 200);
    let mut carry = |departure: &mut SlotExporter, now: i64, bytes: usize, all: bool| {
        for (queue, arrival) in arrivals.iter_mut().enumerate() {
            while let Some(commands) = departure.take(queue, bytes) {
                import(arrival, &commands, now + 10_000)
                    .expect("the target runs the migration stream");
                if !all {
                    break;
                }
            }
        }
    };
    let follow = |source: &mut TestKeyspace, departure: &mut SlotExporter| {
        let propagated = source.keyspace.propagated.take();
        departure.follow(&source.keyspace, &propagated);
    };
    for event in events {
        match event {
            Event::Run(step @ (.., elapsed_ms)) => {
                run(&mut source, step);
                // A transaction or a single worker logs several commands at once.
                if elapsed_ms % 2 == 0 {
                    follow(&mut source, &mut departure);
                }
            }
            Event::Move(entries, bytes) => {
                follow(&mut source, &mut departure);
                departure.sweep(&source.keyspace, *entries);
                carry(&mut departure, source.now, *bytes, false);
            }
        }
    }
    follow(&mut source, &mut departure);
    while !departure.is_swept() {
        departure.sweep(&source.keyspace, 100);
    }
    carry(&mut departure, source.now, 100, true);
    assert!((0..queues).all(|queue| !departure.has_more(queue)) && departure.waiting_bytes() == 0);
    for arrival in arrivals {
        arrival.settle(&mut target.keyspace);
    }
    assert_eq!(source.contents(), target.contents());
    assert_eq!(replay::groups(&source), replay::groups(&target));
    target.keyspace.databases.iter().for_each(|database| database.check_invariants());
}

const SERIES_IN_ONE_SLOT: &[&str] = &[
    "TS.ADD {t}$db $o $i",
    "TS.ADD {t}$db * $i",
    "TS.MADD {t}$db $o $i {t}$db $o $i",
    "TS.DEL {t}$db $o +",
    "TS.CREATERULE {t}$db {t}$db AGGREGATION sum 10",
    "TS.CREATERULE {t}$db {t}$db AGGREGATION max 20",
    "TS.DELETERULE {t}$db {t}$db",
    "RENAME {t}$db {t}$db",
    "DEL {t}$db",
];

fn steps() -> impl Strategy<Value = (Vec<Step>, Vec<Event>)> {
    (prop::collection::vec(replay::step(), 0..40), prop::collection::vec(event(), 1..80))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..Default::default() })]

    #[test]
    fn strings_migrate_unchanged((before, events) in steps()) {
        let templates = [replay::STRINGS, replay::BITS, replay::KEYS, replay::DATABASES];
        check(&templates, &before, &events, 1);
    }

    #[test]
    fn hashes_migrate_unchanged((before, events) in steps()) {
        check(&[replay::HASHES, replay::HASHES, replay::KEYS], &before, &events, 1);
    }

    #[test]
    fn lists_migrate_unchanged((before, events) in steps()) {
        check(&[replay::LISTS, replay::LISTS, replay::KEYS], &before, &events, 1);
    }

    #[test]
    fn sorted_sets_migrate_unchanged((before, events) in steps()) {
        check(&[replay::SORTED_SETS, replay::PLACES], &before, &events, 1);
    }

    #[test]
    fn sets_migrate_unchanged((before, events) in steps()) {
        check(&[replay::SETS, replay::SETS], &before, &events, 1);
    }

    #[test]
    fn time_series_migrate_with_their_rules((before, events) in steps()) {
        check(&[SERIES_IN_ONE_SLOT], &before, &events, 1);
    }

    #[test]
    fn streams_migrate_unchanged((before, events) in steps()) {
        check(&[replay::STREAMS, replay::STREAMS], &before, &events, 1);
    }
}

/// In a slot migration to a node with three workers, with writes during the scan, each worker
/// receives only the keys of its own slots, and together they get all the data. Uses only
/// single-key commands, so that the target can have several workers.
#[test]
fn each_target_worker_receives_only_its_slots() {
    let mut source = TestKeyspace::default();
    for number in 0..1000 {
        source.run(&format!("SET key:{number} {number}"));
    }
    source.keyspace.propagated.clear();
    let mut departure = SlotExporter::new(Slot::all().collect(), 3, 1 << 16);
    departure.sweep(&source.keyspace, 500);
    assert!(!departure.is_swept() && departure.waiting_bytes() > 500 * 20);
    for number in 0..1000 {
        source.run(&format!("APPEND key:{number} x"));
    }
    let propagated = source.keyspace.propagated.take();
    departure.follow(&source.keyspace, &propagated);
    departure.sweep(&source.keyspace, usize::MAX);
    let mut target = TestKeyspace::default();
    for queue in 0..3 {
        let mut arrival = SlotImporter::new(&mut target.keyspace);
        while let Some(commands) = departure.take(queue, 1) {
            import(&mut arrival, &commands, source.now).unwrap();
        }
        arrival.keyspace().databases[0].for_each(|entry| {
            assert_eq!(ringfort_resp::slot::slot_of(entry.key()).worker(3), queue)
        });
        arrival.settle(&mut target.keyspace);
    }
    assert_eq!(source.contents(), target.contents());
}

/// Regression: during a slot migration, writes that arrive as fast as they are sent do not starve
/// the scan of the keys, and the scan does not let the queues grow.
#[test]
fn the_sweep_ends_under_continuous_writes() {
    const BACKLOG_BYTES: usize = 100_000;
    let mut source = TestKeyspace::default();
    let value = "v".repeat(1000);
    for number in 0..3000 {
        source.run(&format!("SET key:{number} {value}"));
    }
    source.keyspace.propagated.clear();
    let mut departure = SlotExporter::new(Slot::all().collect(), 2, 1 << 16);
    // Slot 0 is swept first, so every write to this key is queued.
    let hot_key = "{06S}hot";
    assert_eq!(ringfort_resp::slot::slot_of(hot_key.as_bytes()).number(), 0);
    departure.sweep(&source.keyspace, 10);
    let mut positions = None;
    for _ in 0..1000 {
        while departure.backlog_bytes() < BACKLOG_BYTES {
            source.run(&format!("SET {hot_key} {value}"));
            let propagated = source.keyspace.propagated.take();
            departure.follow(&source.keyspace, &propagated);
        }
        assert!(!matches!(departure.next(&source.keyspace, 256), ExportStep::Nothing));
        assert!(departure.backlog_bytes() < 4 * BACKLOG_BYTES);
        positions = positions.or_else(|| departure.end_positions());
    }
    assert!(departure.has_passed(&positions.expect("the sweep has ended")));
}

/// Regression: a large hash with field TTLs is sent in parts, and keeps its TTLs.
#[test]
fn a_hash_with_field_ttls_migrates_in_parts() {
    const PART_BYTES: usize = 1000;
    let mut source = TestKeyspace::default();
    for number in 0..5000 {
        source.run(&format!("HSET hash field:{number} value:{number}"));
    }
    source.run("HPEXPIRE hash 5000 FIELDS 2 field:7 field:4000");
    let mut departure = SlotExporter::new(Slot::all().collect(), 1, PART_BYTES);
    while !departure.is_swept() {
        departure.sweep(&source.keyspace, 100);
    }
    let mut target = TestKeyspace::default();
    let mut arrival = SlotImporter::new(&mut target.keyspace);
    while let Some(commands) = departure.take(0, PART_BYTES) {
        assert!(commands.len() < 10 * PART_BYTES);
        import(&mut arrival, &commands, source.now + 10_000).unwrap();
    }
    arrival.settle(&mut target.keyspace);
    assert_eq!(source.contents(), target.contents());
    let times = "HPEXPIRETIME hash FIELDS 3 field:7 field:8 field:4000";
    assert_eq!(source.run(times), target.run(times));
}

#[test]
fn import_rejects_invalid_and_non_key_commands() {
    let mut home = TestKeyspace::default();
    for (bytes, text) in [
        (&b"*1\r\n$4\r\nPING\r\n"[..], "ERR 'ping' is not allowed in a slot migration"),
        (b"*2\r\n$3\r\nGET", "ERR Invalid command in the slot migration stream"),
        (b"*2\r\n$6\r\nSELECT\r\n$1\r\n4\r\n", "ERR DB index is out of range"),
        (b"*1\r\n$3\r\nABC\r\n", "ERR unknown command 'ABC', with args beginning with: "),
        (b"*-1\r\n$x", "ERR Invalid command in the slot migration stream"),
    ] {
        let error = import(&mut SlotImporter::new(&mut home.keyspace), bytes, 0).unwrap_err();
        assert_eq!(error.0, text);
    }
}

/// Runs `commands` as if each had to wait for a cold value once.
fn import(importer: &mut SlotImporter, commands: &[u8], now: i64) -> Result<(), Error> {
    const COLD: Error = Error::new("cold");
    let mut position = ImportPosition::default();
    let mut is_cold = false;
    loop {
        let result = importer.run(commands, &mut position, now, |_, _| {
            is_cold = !is_cold;
            if is_cold { Err(COLD) } else { Ok(()) }
        });
        if result != Err(COLD) {
            return result;
        }
    }
}
