use super::notices::NoticeKind;
use super::*;
use crate::acl::{DefaultChannels, User};
use crate::store::Hasher;
use crate::store::number_set::NumberSet;

/// A simulated CLIENT TRACKING client for tests: its tracker ID, and the inbox that collects its
/// invalidations.
pub struct Cache {
    pub id: TrackerId,
    inbox: Arc<Inbox>,
}

impl Cache {
    pub fn new(tracking: &Tracking) -> Cache {
        let inbox = Arc::new(Inbox::new(ConnectionAddress { worker: 0, client: 1 }));
        let (user, redirect) = (user("~* &* +@all"), None);
        let tracker = Tracker {
            user,
            inbox: Arc::clone(&inbox),
            redirect,
            no_loop: false,
            is_broadcast: false,
        };
        Cache { id: tracking.register(None, tracker), inbox }
    }

    /// Returns the names of the keys for which this test client got client-side caching
    /// invalidations since the last call, with `*` for a flush of its whole cache.
    pub fn told(&self) -> Vec<String> {
        let notices = self.inbox.take_all();
        let names =
            notices.iter().map(|it| if it.kind == NoticeKind::Flush { b"*" } else { it.name });
        names.map(|name| name.escape_ascii().to_string()).collect()
    }
}

fn user(rules: &str) -> Arc<User> {
    Arc::new(
        User::new(b"ann", DefaultChannels::None)
            .with(rules.split(' ').map(str::as_bytes), DefaultChannels::None)
            .unwrap(),
    )
}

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

#[test]
fn cache_is_flushed_when_its_user_loses_read_permissions() {
    for (before, after, is_flushed) in [
        ("~* +@all", "~* +@all >password", false),
        ("~* +@all", "%R~* +@read", false),
        ("~a* +get db=1", "~b* %R~a* +get +mget db=1,2", false),
        ("~a* +get", "(~a* +get)", false),
        ("~* +get|a", "~* +get", false),
        ("~* +@all", "~a* +@all", true),
        ("~a* ~b* +@all", "~a* +@all", true),
        ("~a* +@all", "%W~a* +@all", true),
        ("%W~a* +@all", "+@all", true),
        ("~* +@all", "~* +@all -hget", true),
        ("~* +@all", "~* +@all db=0", true),
        ("~* +get|a", "~* +get|b", true),
        ("~a* +get (~b* +get)", "~a* +get", true),
    ] {
        let [mut tracking, _] = two_workers();
        let cache = Cache::new(&tracking);
        tracking.set_user(cache.id, &user(before));
        cache.told();
        tracking.set_user(cache.id, &user(after));
        assert_eq!(cache.told() == ["*"], is_flushed, "{before} → {after}");
    }
}
