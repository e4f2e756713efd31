//! Loads the cold hashes that have expired fields, so that active expiry can remove those.
//!
//! A worker loads one batch at a time, and only when active expiry has finished with the hashes in
//! memory. They would otherwise be demoted again before their turn.

use ringfort_core::keyspace::guards::Loan;
use ringfort_core::maintenance::active_expiry;
use ringfort_resp::slot::slot_of;
use ringfort_server::Scheduler;
use ringfort_store::number_set::NumberSet;

use super::loading::install;
use super::reads::Read;
use crate::background;
use crate::locks::lock;
use crate::node::Node;
use crate::worker::{Worker, WorkerHandle};

/// A batch is full with this many hashes, or this many bytes.
const BATCH_HASHES: usize = 64;
const BATCH_BYTES: usize = 1 << 20;

struct ExpiringHash {
    database: usize,
    stripe: usize,
    read: Read,
}

impl<N: Node> Worker<N> {
    /// Starts to load a batch of hashes with fields that expired before `now`, from the free stripes
    /// and those of `loan`.
    pub(crate) fn load_expiring_hashes(&mut self, loan: Option<&Loan>, now: i64) {
        let Some(tier) = self.tier() else { return };
        if tier.is_loading_hashes || tier.backpressure.delays_expiry(tier.shared.tier()) {
            return;
        }
        let batch = background::step(self, loan, |worker| worker.read_expiring_hashes(now));
        if !batch.is_empty() {
            self.own_tier().is_loading_hashes = true;
            self.spawn(install_batch(self.task_handle(), batch));
        }
    }

    fn read_expiring_hashes(&mut self, now: i64) -> Vec<ExpiringHash> {
        let reads = self.own_tier().reads.clone();
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (database, entry) in active_expiry::cold_hashes(self.keyspace(), now) {
            let extent = entry.extent().expect("the hash is cold");
            let stripe = slot_of(entry.key()).stripe();
            batch.push(ExpiringHash { database, stripe, read: reads.start(&extent) });
            bytes += extent.id().bytes();
            if batch.len() == BATCH_HASHES || bytes >= BATCH_BYTES {
                break;
            }
        }
        batch
    }

    fn install_expiring_hash(&mut self, hash: &ExpiringHash) {
        // A failure is counted and logged, and the next periodic run tries again.
        if let Ok(Some(loaded)) = install(self.keyspace_mut(), hash.database, &hash.read) {
            self.keep_loaded(loaded);
            self.cron_mut().expiry_unfinished = true;
        }
    }
}

async fn install_batch<N: Node>(worker: WorkerHandle<N>, batch: Vec<ExpiringHash>) {
    for hash in &batch {
        hash.read.done().await;
    }
    for hash in batch {
        let locked = lock(&worker, NumberSet::of(hash.stripe)).await;
        locked.use_once(&worker, |worker| worker.install_expiring_hash(&hash));
    }
    worker.borrow_mut().own_tier().is_loading_hashes = false;
}
