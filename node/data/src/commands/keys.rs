//! KEYS: lists the keys that a database had at one instant, while other commands continue.
//!
//! With all stripes locked, it only starts a [`KeyJournal`] in each. The workers then scan their
//! stripes in short steps, and correct the result from the journals. A small database, or one that
//! a transaction or script has locked anyway, is scanned at once.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_cluster::slots::SlotSet;
use ringfort_commands::cost;
use ringfort_core::keyspace::scan::{self, KeyNames, ScanFilter};
use ringfort_engine::Requester;
use ringfort_engine::locks::{all_stripes, lock_for};
use ringfort_resp::error::Error;
use ringfort_resp::slot::slot_of;
use ringfort_resp::{Protocol, Reply};
use ringfort_server::tasks::{Steps, join_all, task_on_worker};
use ringfort_store::number_set::NumberSet;
use ringfort_store::{Cursor, KeyJournal};

use super::{with_all_workers, with_stripes};
use crate::cluster::{gone_slots, is_gone};
use crate::worker::{Client, Worker, WorkerHandle};

/// How often a listing starts before the database is scanned at once. It has to start again when
/// tables are replaced, as by SWAPDB.
const ATTEMPTS: usize = 3;

/// Returns how many keys a scan examines under one lock.
pub(super) fn keys_per_step() -> usize {
    cost::steps_max(cost::EDIT).min(1 << 20)
}

/// What the workers need to know about a listing.
struct Listing {
    journal_id: u64,
    database: usize,
    /// The time against which expiry is tested.
    now: i64,
    filter: ScanFilter,
    /// The stripes that had keys, and the slots whose keys were hidden.
    stripes: NumberSet,
    gone: Option<SlotSet>,
}

/// Some keys, as elements of the reply.
#[derive(Default)]
pub(super) struct Part {
    count: usize,
    bytes: Vec<u8>,
}

impl Part {
    pub(super) fn add(&mut self, key: &[u8]) {
        self.count += 1;
        Reply::new(&mut self.bytes, Protocol::Resp2).bulk(key);
    }
}

pub(super) async fn run(client: &Client, pattern: &[u8], now: i64) -> Result<Vec<u8>, Error> {
    for _ in 0..ATTEMPTS {
        let len = client.worker.borrow().keyspace().databases[client.database].total_len();
        if client.inside || !cost::exceeds(len, cost::READ) {
            break;
        }
        let begin = |worker: &mut Worker| Listing::begin(worker, client.database, pattern, now);
        let listing = Arc::new(with_stripes(client, all_stripes(), begin).await?);
        let workers = client.worker.borrow().server().workers();
        let tasks = (0..workers).map(|to| {
            let listing = Arc::clone(&listing);
            task_on_worker(&client.worker, to, async move |worker| listing.list_own(&worker).await)
        });
        if let Some(parts) = join_all(tasks).await.into_iter().collect::<Option<Vec<_>>>() {
            return Ok(send(client, Vec::new(), parts.into_iter().flatten().collect()).await);
        }
    }
    let (database, pattern) = (client.database, Box::<[u8]>::from(pattern));
    let find = move |worker: &Worker, stripes: NumberSet| {
        let mut part = Part::default();
        scan::keys_part(worker.keyspace(), database, &stripes, now, &pattern, |key| {
            if !is_gone(worker, key) {
                part.add(key);
            }
        });
        part
    };
    let len = client.worker.borrow().keyspace().databases[database].total_len();
    // Waking the other workers takes longer than a scan of a few keys.
    let parts = if len <= keys_per_step() {
        vec![with_stripes(client, all_stripes(), |worker| find(worker, all_stripes())).await?]
    } else {
        let find_own =
            move |worker: &mut Worker| find(worker, worker.keyspace().own.iter().collect());
        with_all_workers(client, find_own).await?
    };
    Ok(send(client, Vec::new(), parts).await)
}

/// Replies with `front`, followed by an array of the keys in `parts`. Returns the unsent
/// bytes.
pub(super) async fn send(client: &Client, mut front: Vec<u8>, parts: Vec<Part>) -> Vec<u8> {
    let long_reply = client.long_reply();
    let part_bytes = client.worker.borrow().server().settings().reply_part_bytes();
    Reply::new(&mut front, client.protocol).array(parts.iter().map(|part| part.count).sum());
    let mut unsent_bytes: usize = parts.iter().map(|part| part.bytes.len()).sum();
    for part in parts {
        for chunk in part.bytes.chunks(part_bytes) {
            front.extend_from_slice(chunk);
            if front.len() > part_bytes && !client.inside {
                long_reply.send_paced(&front, unsent_bytes, || false).await;
                front.clear();
            }
        }
        unsent_bytes -= part.bytes.len();
    }
    if client.inside { front } else { long_reply.end(front).await }
}

impl Listing {
    /// Starts the journals. All stripes must be locked.
    fn begin(worker: &mut Worker, database: usize, pattern: &[u8], now: i64) -> Listing {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let journal_id = NEXT_ID.fetch_add(1, Relaxed);
        let gone = Some(gone_slots(worker)).filter(|slots| !slots.is_empty());
        let keys = &mut worker.keyspace_mut().databases[database];
        let stripes: NumberSet = keys.stripe_lens(false).map(|(stripe, _)| stripe).collect();
        stripes.iter().for_each(|stripe| keys.begin_journal(stripe, journal_id, now));
        let pattern = (pattern != b"*").then(|| pattern.to_vec());
        let filter = ScanFilter { pattern, type_name: None };
        Listing { journal_id, database, now, filter, stripes, gone }
    }

    fn shows(&self, key: &[u8]) -> bool {
        self.filter.matches(key) && self.gone.as_ref().is_none_or(|it| !it.contains(slot_of(key)))
    }

    /// Lists the stripes that `worker` owns, and ends their journals. Returns `None` if one is lost.
    async fn list_own(&self, worker: &WorkerHandle) -> Option<Vec<Part>> {
        let (own, mut steps) = (worker.borrow().keyspace().own, Steps::begin());
        let (mut parts, mut is_complete) = (Vec::new(), true);
        for stripe in self.stripes.iter().filter(|stripe| own.has(*stripe)) {
            let (scanned, journal) = self.scan(worker, stripe, &mut steps).await;
            let Some(journal) = journal else {
                is_complete = false;
                continue;
            };
            for names in scanned {
                let mut part = Part::default();
                names.iter().filter(|key| !journal.covers(key)).for_each(|key| part.add(key));
                parts.push(part);
                steps.next().await;
            }
            let mut part = Part::default();
            journal.existing().filter(|key| self.shows(key)).for_each(|key| part.add(key));
            parts.push(part);
        }
        is_complete.then_some(parts)
    }

    /// Returns the matching keys that each step has found in `stripe`, and its journal.
    async fn scan(
        &self,
        worker: &WorkerHandle,
        stripe: usize,
        steps: &mut Steps,
    ) -> (Vec<KeyNames>, Option<KeyJournal>) {
        let slots = scan::slots_of_stripe(stripe);
        let (mut cursor, mut scanned) = (Cursor::START, Vec::new());
        loop {
            steps.next().await;
            let mut names = KeyNames::default();
            let locked = lock_for(worker, NumberSet::of(stripe), Requester::Maintenance).await;
            let journal = locked.use_once(worker, |worker| {
                let keys = &mut worker.keyspace_mut().databases[self.database];
                cursor = keys.scan_cells(slots.clone(), cursor, keys_per_step(), |entry| {
                    if self.shows(entry.key()) && entry.expire_at().is_none_or(|at| self.now <= at)
                    {
                        names.push(entry.key());
                    }
                });
                let is_done = cursor >= Cursor::at_slot(slots.end);
                is_done.then(|| keys.take_journal(stripe, self.journal_id))
            });
            scanned.push(names);
            if let Some(journal) = journal {
                return (scanned, journal);
            }
        }
    }
}
