//! Tests of the database against a plain model, and of its guarantees about scans, expiry and
//! memory.

use std::collections::{BTreeMap, HashMap, HashSet};

use proptest::prelude::*;
use ringfort_resp::slot::{SLOTS, Slot, slot_of};

use super::*;
use crate::access_clock::AccessClock;
use crate::rdb::{Format, dump};

const SEED: [u64; 4] = [1, 2, 3, 4];

fn database() -> Database {
    Database::new(Hasher::new(SEED))
}

/// A database and a model of its expected contents.
struct Checked {
    database: Database,
    hasher: Hasher,
    model: BTreeMap<Vec<u8>, (Vec<u8>, Option<i64>)>,
}

impl Checked {
    fn new() -> Checked {
        Checked { database: database(), hasher: Hasher::new(SEED), model: BTreeMap::new() }
    }

    fn set(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
        self.database.set_string(&self.hasher.key(key), value, expiry, 0);
        let slot = self.model.entry(key.to_vec()).or_default();
        slot.0 = value.to_vec();
        match expiry {
            Expiry::Keep => {}
            Expiry::Clear => slot.1 = None,
            Expiry::At(at) => slot.1 = Some(at),
        }
    }

    fn set_expiry(&mut self, key: &[u8], expire_at: Option<i64>) {
        let there = self.database.set_expiry(&self.hasher.key(key), expire_at);
        assert_eq!(there, self.model.contains_key(key));
        if let Some(slot) = self.model.get_mut(key) {
            slot.1 = expire_at;
        }
    }

    fn resize(&mut self, key: &[u8], bytes: usize) {
        let string = self.database.resize_string(&self.hasher.key(key), bytes, 0);
        let slot = self.model.entry(key.to_vec()).or_default();
        slot.0.resize(bytes, 0);
        assert_eq!(*string, slot.0);
        string.iter_mut().for_each(|byte| *byte ^= 1);
        slot.0.iter_mut().for_each(|byte| *byte ^= 1);
    }

    fn remove(&mut self, key: &[u8]) {
        let removed = self.database.remove(&self.hasher.key(key));
        let removed =
            removed.map(|entry| (entry.get().string().unwrap().to_vec(), entry.get().expire_at()));
        assert_eq!(removed, self.model.remove(key));
    }

    fn rename(&mut self, from: &[u8], to: &[u8]) {
        if let Some(entry) = self.database.remove(&self.hasher.key(from)) {
            self.database.insert(&self.hasher.key(to), entry.with_key(to));
        }
        if let Some(value) = self.model.remove(from) {
            self.model.insert(to.to_vec(), value);
        }
    }

    fn expire(&mut self, now: i64, limit: usize) {
        let mut cursor = Cursor::START;
        let mut expired = HashSet::new();
        while cursor != Cursor::END {
            self.database.expire_step(&mut cursor, now, limit, false, |entry| {
                assert!(expired.insert(entry.get().key().to_vec()));
            });
        }
        for key in &expired {
            assert!(self.model.remove(key).unwrap().1.unwrap() < now);
        }
        assert!(self.model.values().all(|(_, expire_at)| expire_at.is_none_or(|at| at >= now)));
    }

    fn check(&self) {
        self.database.check_invariants();
        assert_eq!(self.database.len(), self.model.len());
        assert_eq!(
            self.database.expiring_len(),
            self.model.values().filter(|value| value.1.is_some()).count()
        );
        for (key, (value, expire_at)) in &self.model {
            let entry =
                self.database.get(&self.hasher.key(key)).expect("every key of the model exists");
            assert_eq!(entry.key(), key);
            assert_eq!(entry.string().unwrap().to_vec(), *value);
            assert_eq!(entry.expire_at(), *expire_at);
        }
        assert_eq!(scan_all(&self.database, 10).len(), self.model.len());
    }
}

fn scan_all(database: &Database, limit: usize) -> HashSet<Vec<u8>> {
    let mut seen = HashSet::new();
    let mut cursor = Cursor::START;
    while cursor != Cursor::END {
        let next = database.scan(cursor, limit, |entry| {
            assert!(seen.insert(entry.key().to_vec()), "visited twice without any change");
        });
        assert!(next > cursor);
        cursor = next;
    }
    seen
}

#[derive(Clone, Debug)]
enum Step {
    Set(u16, Vec<u8>, Expiry),
    SetExpiry(u16, Option<i64>),
    Resize(u16, usize),
    Remove(u16),
    Rename(u16, u16),
    Expire(i64, usize),
    RemoveMany(u16),
}

fn step(keys: u16) -> impl Strategy<Value = Step> {
    let key = move || 0..keys;
    let value = || {
        prop_oneof![
            4 => proptest::collection::vec(any::<u8>(), 0..80),
            2 => any::<i64>().prop_map(|number| number.to_string().into_bytes()),
            1 => (0usize..3000).prop_map(|length| vec![b'v'; length]),
        ]
    };
    let expiry = || {
        prop_oneof![
            2 => Just(Expiry::Keep),
            2 => Just(Expiry::Clear),
            3 => (0i64..1000).prop_map(Expiry::At),
        ]
    };
    prop_oneof![
        20 => (key(), value(), expiry()).prop_map(|(key, value, expiry)| Step::Set(key, value, expiry)),
        3 => (key(), proptest::option::of(0i64..1000)).prop_map(|(key, at)| Step::SetExpiry(key, at)),
        2 => (key(), 0usize..3000).prop_map(|(key, bytes)| Step::Resize(key, bytes)),
        4 => key().prop_map(Step::Remove),
        2 => (key(), key()).prop_map(|(from, to)| Step::Rename(from, to)),
        1 => (0i64..1000, 1usize..100).prop_map(|(now, limit)| Step::Expire(now, limit)),
        1 => key().prop_map(Step::RemoveMany),
    ]
}

fn run(steps: &[Step], name: impl Fn(u16) -> Vec<u8>) {
    let mut checked = Checked::new();
    for step in steps {
        match step {
            Step::Set(key, value, expiry) => checked.set(&name(*key), value, *expiry),
            Step::SetExpiry(key, at) => checked.set_expiry(&name(*key), *at),
            Step::Resize(key, bytes) => checked.resize(&name(*key), *bytes),
            Step::Remove(key) => checked.remove(&name(*key)),
            Step::Rename(from, to) if from != to => checked.rename(&name(*from), &name(*to)),
            Step::Rename(..) => {}
            Step::Expire(now, limit) => {
                checked.database.check_invariants();
                checked.expire(*now, *limit);
            }
            Step::RemoveMany(from) => {
                (*from..*from + 50).for_each(|key| checked.remove(&name(key)))
            }
        }
    }
    checked.check();
    let (_, mut detached) = checked.database.clear();
    checked.model.clear();
    checked.check();
    while detached.drop_some(7) {}
    assert_eq!(detached.len(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn database_behaves_like_a_map(steps in proptest::collection::vec(step(300), 1..600)) {
        run(&steps, |key| format!("key:{key}").into_bytes());
    }

    #[test]
    fn stripe_behaves_like_a_map(steps in proptest::collection::vec(step(300), 1..600)) {
        let tags = stripe_keys(8);
        run(&steps, |key| format!("{{{}}}{key}", tags[usize::from(key) % tags.len()]).into_bytes());
    }

    #[test]
    fn slot_behaves_like_a_map(steps in proptest::collection::vec(step(300), 1..600)) {
        run(&steps, |key| format!("{{tag}}{key}").into_bytes());
    }
}

fn tagged(number: usize) -> Vec<u8> {
    format!("{{tag}}:{number}").into_bytes()
}

/// Returns `count` distinct key names whose hash slots are all in stripe 0.
fn stripe_keys(count: usize) -> Vec<String> {
    let keys = (0..).map(|number: u32| number.to_string());
    keys.filter(|key| slot_of(key.as_bytes()).stripe() == 0).take(count).collect()
}

#[test]
fn slots_are_counted_and_scanned_in_every_form_of_a_stripe() {
    let keys = stripe_keys(700);
    let mut checked = Checked::new();
    let check = |checked: &Checked| {
        checked.check();
        for slot in Slot::all_of(0) {
            let expected = checked.model.keys().filter(|key| slot_of(key) == slot).count();
            assert_eq!(checked.database.slot_len(slot), expected);
            let mut next = Some(0);
            let mut seen = 0;
            while let Some(from) = next {
                let mut positions = Vec::new();
                next = checked.database.scan_slot(slot, from, 1, |at, _| positions.push(at));
                assert!(positions.iter().all(|at| *at >= from && next.is_none_or(|end| *at < end)));
                seen += positions.len();
            }
            assert_eq!(seen, expected);
        }
    };
    for (number, key) in keys.iter().enumerate() {
        checked.set(key.as_bytes(), b"v", Expiry::At(number as i64));
        if number % 50 == 0 {
            check(&checked);
        }
    }
    for (number, key) in keys.iter().enumerate() {
        checked.remove(key.as_bytes());
        if number % 25 == 0 {
            check(&checked);
        }
    }
    assert_eq!(checked.database.memory_bytes(), 0);
}

#[test]
fn a_scan_visits_each_key_once_while_its_stripe_changes_form() {
    let keys = stripe_keys(600);
    let (stay, others) = keys.split_at(30);
    let mut checked = Checked::new();
    stay.iter().for_each(|key| checked.set(key.as_bytes(), b"v", Expiry::Clear));
    let mut cursor = Cursor::START;
    let mut seen = HashSet::new();
    for grow in [true, false].into_iter().cycle() {
        cursor = checked.database.scan_cells(0..SLOTS, cursor, 3, |entry| {
            assert!(seen.insert(entry.key().to_vec()), "visited twice");
        });
        if cursor == Cursor::END {
            break;
        }
        cursor = Cursor::from_number(cursor.number());
        for key in others.iter().map(String::as_bytes) {
            if grow { checked.set(key, b"v", Expiry::Clear) } else { checked.remove(key) }
        }
    }
    assert!(stay.iter().all(|key| seen.contains(key.as_bytes())));
}

#[test]
fn snapshot_writes_each_key_once_while_its_stripe_changes_form() {
    let keys = stripe_keys(600);
    let options = CaptureOptions {
        format: Format { version: dump::VERSION, compress: true },
        reference_bytes_min: usize::MAX,
        held_bytes_min: usize::MAX,
        part_bytes: 1 << 20,
        now: 0,
    };
    for (before, after) in [(200, 600), (600, 20)] {
        let mut checked = Checked::new();
        keys[..before].iter().for_each(|key| checked.set(key.as_bytes(), b"v", Expiry::Clear));
        checked.database.begin_capture(0, options, AccessClock::Unused);
        let mut taken = checked.database.capture_some(100, 1).unwrap().entries;
        assert!(taken > 0 && taken < before as u64);
        keys[..after].iter().skip(before).for_each(|key| {
            checked.set(key.as_bytes(), b"v", Expiry::Clear);
        });
        keys[after..].iter().for_each(|key| checked.remove(key.as_bytes()));
        while let Some(part) = checked.database.capture_some(100, 1) {
            taken += part.entries;
        }
        assert_eq!(taken, before as u64);
    }
}

#[test]
fn stripes_of_any_two_forms_can_be_merged() {
    let keys = stripe_keys(1200);
    for (own, others) in [0, 100, 600].into_iter().flat_map(|own| [(own, 100), (own, 600)]) {
        let mut checked = Checked::new();
        let mut other = Checked::new();
        keys[..own].iter().for_each(|key| checked.set(key.as_bytes(), b"a", Expiry::At(900)));
        checked.set(keys[1199].as_bytes(), b"a", Expiry::At(1));
        checked.expire(2, 100);
        for key in keys.iter().skip(50).take(others) {
            other.set(key.as_bytes(), b"other", Expiry::At(500));
        }
        checked.database.absorb(other.database);
        checked.model.extend(other.model);
        checked.check();
        checked.expire(600, 100);
        checked.check();
    }
}

/// Regression: the memory used by tables is proportional to the number of keys, even in a small
/// database.
#[test]
fn tables_of_a_small_database_are_small() {
    let hasher = Hasher::new(SEED);
    let mut database = database();
    for (keys, bytes_max) in [(10, 96), (1_000, 30), (19_000, 12)] {
        for number in database.len()..keys {
            let key = format!("key:{number}").into_bytes();
            database.set_string(&hasher.key(&key), b"v", Expiry::Clear, 0);
        }
        let bytes = database.table_bytes();
        assert!(bytes <= keys * bytes_max, "{bytes} bytes for {keys} keys");
    }
}

#[test]
fn reading_and_deleting_allocate_no_stripes() {
    let mut database = database();
    let key = Hasher::new(SEED).key(b"k");
    assert!(database.get(&key).is_none() && database.remove(&key).is_none());
    assert!(!database.set_expiry(&key, Some(1)));
    database.note_own_expiry(&key, true);
    assert!(database.stripes.used().is_empty());
    database.set_string(&key, b"v", Expiry::Clear, 0);
    assert_eq!(database.stripes.used().len(), 1);
}

#[test]
fn one_slot_grows_to_many_segments_and_back() {
    const KEYS: usize = 40_000;
    let mut checked = Checked::new();
    for number in 0..KEYS {
        let expiry = if number % 3 == 0 { Expiry::At(number as i64) } else { Expiry::Clear };
        checked.set(&tagged(number), &[b'v'; 5], expiry);
    }
    checked.check();
    let slot = checked.hasher.key(&tagged(0)).slot;
    assert_eq!(checked.database.slot_len(slot), KEYS);
    checked.expire(KEYS as i64 / 2, 500);
    checked.check();
    for number in 0..KEYS {
        checked.remove(&tagged(number));
        if number % 5_000 == 0 {
            checked.database.check_invariants();
        }
    }
    checked.check();
    let bytes_left = checked.database.memory_bytes();
    assert!(bytes_left < 4096, "{bytes_left} bytes are left in an empty database");
}

/// Regression: deleting keys in SCAN order does not panic, although it clusters the remaining keys
/// at one end of their segment, so that a merge finds no room for them.
#[test]
fn keys_of_one_slot_can_be_removed_in_the_order_of_scan() {
    const KEYS: usize = 40_000;
    for backward in [false, true] {
        let mut checked = Checked::new();
        (0..KEYS).for_each(|number| checked.set(&tagged(number), b"v", Expiry::Clear));
        let mut keys: Vec<Vec<u8>> = (0..KEYS).map(tagged).collect();
        keys.sort_by_key(|key| checked.hasher.key(key).position());
        if backward {
            keys.reverse();
        }
        for (number, key) in keys.iter().enumerate() {
            checked.remove(key);
            if number % 1_000 == 0 {
                checked.database.check_invariants();
            }
        }
        checked.check();
        let bytes_left = checked.database.memory_bytes();
        assert!(bytes_left < 4096, "{bytes_left} bytes are left in an empty database");
    }
}

#[test]
fn scan_visits_all_stable_keys_during_inserts_and_deletes() {
    for grow in [true, false] {
        let hasher = Hasher::new(SEED);
        let mut database = database();
        let stays: Vec<Vec<u8>> =
            (0..3_000).map(|number| format!("{{tag}}stays{number}").into_bytes()).collect();
        let others: Vec<Vec<u8>> = (0..30_000).map(tagged).collect();
        for key in stays.iter().chain(others.iter().filter(|_| !grow)) {
            database.set_string(&hasher.key(key), b"v", Expiry::Clear, 0);
        }
        let mut seen: HashSet<Vec<u8>> = HashSet::new();
        let mut others = others.iter();
        let mut cursor = Cursor::START;
        while cursor != Cursor::END {
            cursor = database.scan(cursor, 10, |entry| {
                seen.insert(entry.key().to_vec());
            });
            for key in others.by_ref().take(120) {
                if grow {
                    database.set_string(&hasher.key(key), b"v", Expiry::Clear, 0);
                } else {
                    database.remove(&hasher.key(key)).unwrap();
                }
            }
        }
        assert_eq!(others.len(), 0, "the scan ended before the changes");
        assert!(stays.iter().all(|key| seen.contains(key)));
    }
}

/// Regression: client cursors have at most 36 bits. Even with a proxy's node bits they are exact as
/// floating-point numbers, so clients that store them that way miss no keys.
#[test]
fn client_cursors_fit_36_bits_and_return_each_key_once() {
    for (keys, limit) in [(3_000, 1), (40_000, 10), (100_000, 100)] {
        let hasher = Hasher::new(SEED);
        let mut database = database();
        for key in (0..keys).map(tagged) {
            database.set_string(&hasher.key(&key), b"v", Expiry::Clear, 0);
        }
        // Insert other keys during the first half of the scan, and remove them in the second.
        let mut number = 0;
        let mut seen = HashSet::new();
        let mut others = keys..keys;
        loop {
            let mut visited = 0;
            let from = Cursor::from_number(number);
            number = database
                .scan_cells(0..SLOTS, from, limit, |entry| {
                    visited += 1;
                    assert!(seen.insert(entry.key().to_vec()), "visited twice");
                })
                .number();
            if number == 0 {
                break;
            }
            assert!(number < 1 << 36, "{number}");
            assert!((limit..limit + 100).contains(&visited), "visited {visited}, limit {limit}");
            for _ in 0..2 * limit {
                if seen.len() < keys / 2 {
                    let key = tagged(others.end);
                    database.set_string(&hasher.key(&key), b"v", Expiry::Clear, 0);
                    others.end += 1;
                } else if let Some(other) = others.next() {
                    database.remove(&hasher.key(&tagged(other))).unwrap();
                }
            }
        }
        assert!(others.start > keys, "the scan ended before the changes");
        assert!((0..keys).all(|number| seen.contains(&tagged(number))));
    }
}

#[test]
fn scan_of_slots_stays_within_them() {
    let hasher = Hasher::new(SEED);
    let mut database = database();
    for number in 0..20_000 {
        let key = format!("key:{number}").into_bytes();
        database.set_string(&hasher.key(&key), b"v", Expiry::Clear, 0);
    }
    let mut total = 0;
    let mut start = 0;
    while start < SLOTS {
        let slots = start..start + 1000;
        let mut cursor = Cursor::START;
        while cursor < Cursor::at_slot(slots.end) {
            cursor = database.scan_slots(slots.clone(), cursor, 13, |entry| {
                total += 1;
                assert!(slots.contains(&hasher.key(entry.key()).slot.number().into()));
            });
        }
        assert_eq!(cursor, Cursor::at_slot(slots.end));
        start += 1000;
    }
    assert_eq!(total, 20_000);
    let largest = Slot::all().max_by_key(|&slot| database.slot_len(slot)).unwrap();
    let number = usize::from(largest.number());
    let mut keys = 0;
    let cursor = database.scan_slots(number..number + 1, Cursor::START, usize::MAX, |_| keys += 1);
    assert_eq!((keys, cursor), (database.slot_len(largest), Cursor::at_slot(number + 1)));
}

#[test]
fn arbitrary_client_cursors_are_accepted() {
    let mut database = database();
    let hasher = Hasher::new(SEED);
    database.set_string(&hasher.key(b"k"), b"v", Expiry::Clear, 0);
    for number in
        [0, 1, u64::MAX, 1 << 46, (1 << 46) + 1, (1 << 46) - 1, 1 << 32, 12345 << 32 | 0xffff_ffff]
    {
        let cursor = database.scan(Cursor::from_number(number), 100, |_| {});
        assert_eq!(cursor, Cursor::END);
        assert_eq!(cursor.number(), 0);
    }
}

#[test]
fn random_entries_are_drawn_evenly() {
    let hasher = Hasher::new(SEED);
    let mut database = database();
    assert!(database.random(u64::MAX).is_none());
    let keys: Vec<Vec<u8>> = (0..50)
        .map(|number| format!("key:{number}").into_bytes())
        .chain((0..50).map(tagged))
        .collect();
    for key in &keys {
        database.set_string(&hasher.key(key), b"v", Expiry::Clear, 0);
    }
    let mut drawn: HashMap<Vec<u8>, usize> = HashMap::new();
    const DRAWS: u64 = 10_000;
    for draw in 0..DRAWS {
        let entry = database.random(draw * (u64::MAX / DRAWS)).unwrap();
        *drawn.entry(entry.key().to_vec()).or_default() += 1;
    }
    assert!(keys.iter().all(|key| drawn[key].abs_diff(100) <= 1));
}

#[test]
fn sample_returns_the_requested_number_of_distinct_entries() {
    let hasher = Hasher::new(SEED);
    let mut database = database();
    for number in 0..5_000 {
        let expiry = if number % 10 == 0 { Expiry::At(1) } else { Expiry::Clear };
        let key =
            if number % 2 == 0 { tagged(number) } else { format!("key:{number}").into_bytes() };
        database.set_string(&hasher.key(&key), b"v", expiry, 0);
    }
    let mut random = 1u64;
    for _ in 0..1000 {
        random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        let mut keys = HashSet::new();
        assert_eq!(database.sample(random, 5, false, |entry| assert!(keys.insert(entry.key()))), 5);
        let mut keys = HashSet::new();
        let expiring = database.sample(random, 7, true, |entry| {
            assert!(entry.expires() && keys.insert(entry.key()));
        });
        assert_eq!(expiring, 7);
    }
}

#[test]
fn sample_of_a_small_database_returns_every_entry() {
    let hasher = Hasher::new(SEED);
    let mut database = database();
    assert_eq!(database.sample(5, 5, false, |_| {}), 0);
    for number in 0..3 {
        database.set_string(&hasher.key(&[b'k', number]), b"v", Expiry::Clear, 0);
    }
    for random in 0..64u64 {
        assert_eq!(database.sample(random << 58, 5, true, |_| {}), 0);
        let mut keys = HashSet::new();
        assert!(database.sample(random << 58, 5, false, |entry| _ = keys.insert(entry.key())) >= 3);
        assert_eq!(keys.len(), 3);
    }
}

#[test]
fn scratch_database_is_cheap() {
    let mut database = database();
    let hasher = Hasher::new(SEED);
    for key in ["a", "b", "c"] {
        database.set_string(&hasher.key(key.as_bytes()), b"v", Expiry::Clear, 0);
    }
    assert!(database.memory_bytes() < 10_000);
}

#[test]
fn table_of_a_million_small_entries_costs_under_12_bytes_each() {
    // A sixteenth of the slots of a database with a million keys.
    let hasher = Hasher::new(SEED);
    let mut database = database();
    let mut number = 0u64;
    while database.len() < 62_500 {
        let key = format!("key:{number:07}").into_bytes();
        let key = hasher.key(&key);
        if key.slot.stripe() < 16 {
            database.set_string(&key, &[b'v'; 32], Expiry::Clear, 0);
        }
        number += 1;
    }
    assert_eq!(database.entry_bytes(), 48 * database.len());
    let table_bytes = database.table_bytes() as f64 / database.len() as f64;
    assert!(table_bytes < 12.0, "{table_bytes} bytes of table per entry");
}

#[test]
fn a_snapshot_loads_into_tables_of_the_usual_size() {
    let hasher = Hasher::new(SEED);
    let mut original = database();
    let mut loaded = database();
    let names = (0..).map(|number| format!("key:{number}").into_bytes());
    for name in names.filter(|name| slot_of(name).stripe() == 0).take(10_000) {
        original.set_string(&hasher.key(&name), b"v", Expiry::Clear, 0);
    }
    let mut names = Vec::new();
    original.for_each(|entry| names.push(entry.key().to_vec()));
    names.sort_by_key(|name| (slot_of(name).place_in_stripe(), name.clone()));
    for name in &names {
        let entry = OwnedEntry::string(name, b"v", None, 0);
        assert!(loaded.insert_loaded(&hasher.key(name), entry).is_none());
    }
    assert!(names.iter().all(|name| loaded.get(&hasher.key(name)).is_some()));
    let usual = original.table_bytes();
    let bytes = loaded.table_bytes();
    assert!(bytes < usual + usual / 20, "{bytes} bytes instead of {usual}");
}
