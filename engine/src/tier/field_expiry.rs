//! Loads the cold hashes that have expired fields, so that active expiry can remove those.
//!
//! A worker loads one batch at a time, and only when active expiry has finished with the hashes in
//! memory. Otherwise the loaded hashes would be demoted again before expiry reached them.

use ringfort_core::keyspace::guards::ParkedRef;
use ringfort_core::maintenance::active_expiry;
use ringfort_resp::slot::slot_of;
use ringfort_server::Scheduler;
use ringfort_store::number_set::NumberSet;

use super::loading::install;
use super::reads::Read;
use crate::background;
use crate::conflicts::Requester;
use crate::locks::lock_for;
use crate::node::Node;
use crate::worker::{Worker, WorkerHandle};

/// A batch is full with this many hashes, or this many bytes.
const BATCH_HASHES: usize = 64;
const BATCH_BYTES: usize = 1 << 20;

/// Skipping a hash costs a lookup, during which the worker serves no client. With more unreadable
/// hashes than this, the expired fields of other cold hashes stay until a command uses them.
const SKIPPED_HASHES_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct FieldExpiry {
    /// Whether a task loads a batch.
    is_loading: bool,
    /// The hashes that could not be read since the last empty batch. They remain the first that are
    /// due, so they would fill every batch if they were not skipped.
    unreadable_hashes: usize,
}

struct ExpiringHash {
    database: usize,
    stripe: usize,
    read: Read,
}

impl<N: Node> Worker<N> {
    /// Starts to load a batch of hashes with fields that expired before `now`, from the free
    /// stripes and those of `parked_ref`.
    pub(crate) fn load_expiring_hashes(&mut self, parked_ref: Option<&ParkedRef>, now: i64) {
        let Some(tier) = self.tier() else { return };
        if tier.field_expiry.is_loading || tier.backpressure.delays_expiry(tier.shared.tier()) {
            return;
        }
        let batch = background::step(self, parked_ref, |worker| worker.read_expiring_hashes(now));
        let expiry = &mut self.own_tier().field_expiry;
        if batch.is_empty() {
            expiry.unreadable_hashes = 0;
            return;
        }
        expiry.is_loading = true;
        self.spawn(install_batch(self.task_handle(), batch));
    }

    fn read_expiring_hashes(&mut self, now: i64) -> Vec<ExpiringHash> {
        let reads = self.own_tier().reads.clone();
        let skipped = self.own_tier().field_expiry.unreadable_hashes;
        if skipped > SKIPPED_HASHES_MAX {
            return Vec::new();
        }
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (database, entry) in active_expiry::cold_hashes(self.keyspace(), now).skip(skipped) {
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
        match install(self.keyspace_mut(), hash.database, &hash.read) {
            Ok(Some(loaded)) => {
                self.keep_loaded(loaded);
                self.cron_mut().expiry_unfinished = true;
            }
            Ok(None) => {}
            // The read has counted and logged the failure.
            Err(_) => self.own_tier().field_expiry.unreadable_hashes += 1,
        }
    }
}

async fn install_batch<N: Node>(worker: WorkerHandle<N>, batch: Vec<ExpiringHash>) {
    for hash in &batch {
        hash.read.done().await;
    }
    for hash in batch {
        let locked = lock_for(&worker, NumberSet::of(hash.stripe), Requester::Maintenance).await;
        locked.use_once(&worker, |worker| worker.install_expiring_hash(&hash));
    }
    worker.borrow_mut().own_tier().field_expiry.is_loading = false;
}
