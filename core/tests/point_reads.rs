//! Races point reads against a writer on real threads. `make sanitize` runs this test under
//! AddressSanitizer, which then sees every entry, string and table that is freed.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;

use ringfort_core::keyspace::guards::StripeGuard;
use ringfort_core::keyspace::view::Keyspace;
use ringfort_core::keyspace::view::SharedKeyspace;
use ringfort_resp::slot::slot_of;
use ringfort_store::number_set::NumberSet;
use ringfort_store::random::next_random;
use ringfort_store::{
    Database, Expiry, Hasher, OwnedStripes, POINT_READ_BYTES_MAX, PointRead, PointReadLimits,
};

/// Two keys in different stripes, which the writer always gives the same value.
const PAIR: [&[u8]; 2] = [b"{a}left", b"{b}right"];

/// Enough keys in the slot of the first to split its table.
const FILLERS: u64 = 8000;

fn hasher() -> Hasher {
    Hasher::new([1, 2, 3, 4])
}

fn worker(databases: &SharedKeyspace, id: usize) -> Keyspace {
    Keyspace::of_worker(hasher(), databases, OwnedStripes::of_worker(id, 3), 1)
}

/// Gives both keys a value that consists of one repeated byte, by replacing or resizing the old
/// one.
fn write_pair(database: &mut Database, random: &mut u64) {
    let lengths = [1, 40, 40, 200, 1500, 3000, 20_000, 200_000];
    let len = lengths[next_random(random) as usize % lengths.len()];
    let (byte, how) = (b'a' + (next_random(random) % 26) as u8, next_random(random) % 8);
    for key in PAIR.map(|name| hasher().key(name)) {
        match how {
            0..=2 => database.resize_string(&key, len, 0).fill(byte),
            3 => drop(database.set_expiry(&key, Some(i64::MAX))),
            4 => {
                database.remove(&key);
                database.set_string(&key, &vec![byte; len], Expiry::Clear, 0);
            }
            _ => database.set_string(&key, &vec![byte; len], Expiry::Clear, 0),
        }
    }
}

/// Adds the fillers one by one and then removes them, so that the table takes every form.
fn change_filler(database: &mut Database, step: u64) {
    let name = format!("{{a}}{}", step % FILLERS);
    let key = hasher().key(name.as_bytes());
    match (step / FILLERS).is_multiple_of(2) {
        true => database.set_string(&key, b"filler", Expiry::Clear, 0),
        false => drop(database.remove(&key)),
    }
}

/// Reads both keys without locks and checks them. Returns whether the read succeeded.
fn read_pair(database: &mut Database, clock: u32) -> bool {
    let keys = PAIR.map(|name| hasher().key(name));
    let part = if clock.is_multiple_of(8) { PointRead::Key } else { PointRead::Value };
    let limits = PointReadLimits { part, entry_bytes_max: POINT_READ_BYTES_MAX, now: 0 };
    if !database.begin_point_read(keys.into_iter(), limits) {
        return false;
    }
    let [left, right] = keys.map(|key| {
        let entry = database.get(&key).expect("the key always exists");
        entry.set_access(clock);
        (entry.string().unwrap().to_vec(), entry.expire_at())
    });
    database.end_point_read();
    assert!(left == right, "the keys differ");
    assert!(left.0.iter().all(|byte| *byte == left.0[0]), "a value is torn");
    assert_eq!(left.0.is_empty(), part == PointRead::Key);
    true
}

#[test]
fn point_reads_see_whole_writes_and_no_freed_memory() {
    let rounds: u64 = std::env::var("ROUNDS").map_or(2, |it| it.parse().unwrap());
    let (databases, is_done, reads) =
        (SharedKeyspace::new(1), AtomicBool::new(false), AtomicU64::new(0));
    let stripes: NumberSet = PAIR.iter().map(|name| slot_of(name).stripe()).collect();
    let (mut writer, mut random) = (worker(&databases, 0), 1);
    for key in PAIR.map(|name| hasher().key(name)) {
        let mut locked = StripeGuard::try_lock(&mut writer, &stripes).unwrap();
        locked.databases[0].set_string(&key, b"a", Expiry::Clear, 0);
    }
    thread::scope(|scope| {
        let read = |id| {
            let mut reader = worker(&databases, id);
            for clock in (0..).take_while(|_| !is_done.load(Relaxed)) {
                reads.fetch_add(read_pair(&mut reader.databases[0], clock).into(), Relaxed);
            }
        };
        let readers = [1, 2].map(|id| scope.spawn(move || read(id)));
        for step in 0..rounds * 2 * FILLERS {
            let mut locked = StripeGuard::try_lock(&mut writer, &stripes).unwrap();
            change_filler(&mut locked.databases[0], step);
            write_pair(&mut locked.databases[0], &mut random);
            drop(locked);
            // The readers must get their turns, however the threads are scheduled.
            let before = reads.load(Relaxed);
            while step.is_multiple_of(256)
                && reads.load(Relaxed) == before
                && !readers.iter().any(|reader| reader.is_finished())
            {
                thread::yield_now();
            }
        }
        is_done.store(true, Relaxed);
    });
    assert!(reads.load(Relaxed) >= rounds * 2 * FILLERS / 256);
}
