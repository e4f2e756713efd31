use ringfort_store::Hasher;
use ringfort_store::number_set::NumberSet;

use super::testing::Cache;
use super::*;

fn key(name: &str) -> Key<'_> {
    Hasher::new([1, 2, 3, 4]).key(name.as_bytes())
}

fn two_workers() -> [Tracking; 2] {
    let shared = Arc::default();
    [0, 1].map(|worker| Tracking::new(Arc::clone(&shared), worker))
}

fn read(tracking: &mut Tracking, cache: &Cache, prefix: &str, count: usize) {
    (0..count).for_each(|number| tracking.remember(&key(&format!("{prefix}{number}")), cache.id));
}

#[test]
fn each_reader_is_invalidated_once() {
    let [mut one, mut other] = two_workers();
    let caches: Vec<Cache> = (0..200).map(|_| Cache::new(&one)).collect();
    caches.iter().rev().step_by(2).for_each(|cache| one.remember(&key("a"), cache.id));
    assert_eq!(other.figures(), TrackingStats { clients: 200, keys: 1, items: 100, prefixes: 0 });
    for name in ["a", "b", "a"] {
        other.invalidate(0, &key(name), None);
    }
    for (number, cache) in caches.iter().enumerate() {
        assert_eq!(cache.told(), vec!["a"; number % 2]);
    }
}

#[test]
fn tracker_id_is_reused_only_after_the_sweep() {
    let [mut tracking, _] = two_workers();
    let (gone, stays) = (Cache::new(&tracking), Cache::new(&tracking));
    read(&mut tracking, &gone, "k", 2000);
    read(&mut tracking, &stays, "k", 10);
    tracking.shared.trackers.end(gone.id);
    let mut successors = (0..PARTS).map(|_| {
        tracking.sweep();
        Cache::new(&tracking)
    });
    let successor = successors.find(|cache| cache.id == gone.id).expect("the id is freed");
    assert_eq!((tracking.figures().keys, tracking.figures().items), (10, 10));
    tracking.invalidate(0, &key("k1"), None);
    assert_eq!([gone.told().len(), successor.told().len(), stays.told().len()], [0, 0, 1]);
}

#[test]
fn workers_evict_exactly_down_to_the_limit() {
    for prefix in ["k", "{one slot}"] {
        let mut workers = two_workers();
        let cache = Cache::new(&workers[0]);
        read(&mut workers[0], &cache, prefix, 5000);
        workers[0].end_iteration();
        assert_eq!(workers[0].figures().keys, 5000);
        std::thread::scope(|scope| {
            for worker in &mut workers {
                scope.spawn(|| {
                    worker.set_limit(7);
                    while worker.has_work() {
                        worker.end_iteration();
                    }
                });
            }
        });
        assert_eq!((workers[0].figures().keys, cache.told().len()), (7, 4993));
    }
}

#[test]
fn departing_slot_invalidates_only_its_keys() {
    let [mut tracking, _] = two_workers();
    let cache = Cache::new(&tracking);
    // The partitions of the last stripe wrap around to the first.
    let mut tags = (0..)
        .map(|number| format!("{{{number}}}"))
        .filter(|tag| key(tag).slot.stripe() == PARTS - 1);
    let (leaves, stays) = (tags.next().unwrap(), tags.next().unwrap());
    read(&mut tracking, &cache, &leaves, 300);
    read(&mut tracking, &cache, &stays, 200);
    for part in parts_of(&NumberSet::of(PARTS - 1)).iter() {
        tracking.invalidate_slots(part, |slot| slot == key(&leaves).slot);
    }
    assert_eq!(cache.told().iter().filter(|name| name.starts_with(&leaves)).count(), 300);
    assert_eq!(tracking.figures().keys, 200);
}

#[test]
fn overflowing_inbox_collapses_into_a_flush() {
    let [mut tracking, _] = two_workers();
    let cache = Cache::new(&tracking);
    tracking.add_prefix(cache.id, b"");
    let long = Key { bytes: &vec![b'x'; BACKLOG_BYTES_MAX / 4], ..key("") };
    (0..4).for_each(|_| tracking.invalidate(0, &long, None));
    tracking.invalidate(0, &key("next"), None);
    assert_eq!(cache.told(), ["*", "next"]);
}
