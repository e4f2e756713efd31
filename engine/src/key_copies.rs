//! Copies of a unit's keys, on which it continues after it has given up its locks.
//!
//! As for a long read, the copies share their parts with the originals. They are a key space of
//! their own, which takes the place of the worker's while the unit runs.

use ringfort_core::keyspace::view::Keyspace;
use ringfort_store::{DatasetCharge, thread_dataset_bytes};

use crate::execute::CommandContext;
use crate::node::Node;
use crate::worker::Worker;

pub struct KeyCopies {
    keyspace: Keyspace,
    /// Keeps the copies from counting as a second part of the dataset.
    correction: DatasetCharge,
}

impl KeyCopies {
    /// Copies the keys with these `names` in all databases. They must be locked.
    pub(crate) fn new<'k, N: Node>(
        worker: &mut Worker<N>,
        names: impl Iterator<Item = &'k [u8]>,
        context: CommandContext,
    ) -> Box<KeyCopies> {
        let tracker = if context.caller.caches { context.caller.tracker } else { None };
        let mut correction = DatasetCharge::default();
        let keyspace = outside_dataset(&mut correction, || {
            let original = worker.keyspace_mut();
            let seed = original.next_random() | 1;
            let mut copies = Keyspace::new(original.hasher.clone(), original.databases.len(), seed);

            copies.is_private = true;
            for name in names {
                let key = copies.hasher.key(name);
                for (from, to) in original.databases.iter().zip(&mut copies.databases) {
                    if let Some(entry) = from.get(&key) {
                        to.insert(&key, entry.copy_as(name));
                    }
                }
                // The client may cache what it reads later, and must hear of all changes from now on.
                if let Some(tracker) = tracker {
                    original.tracking.remember(&key, tracker);
                }
            }
            copies
        });
        Box::new(KeyCopies { keyspace, correction })
    }

    /// Runs `work`, for which the copies are the worker's only keys.
    pub(crate) fn with<N: Node, T>(
        &mut self,
        worker: &mut Worker<N>,
        work: impl FnOnce(&mut Worker<N>) -> T,
    ) -> T {
        self.keyspace.settings = worker.keyspace().settings.clone();
        self.keyspace.settings.writes_held = true;
        std::mem::swap(worker.keyspace_mut(), &mut self.keyspace);
        let result = outside_dataset(&mut self.correction, || work(worker));
        std::mem::swap(worker.keyspace_mut(), &mut self.keyspace);
        worker.keyspace_mut().stats.add(&std::mem::take(&mut self.keyspace.stats));
        result
    }
}

/// Runs `work`, and adds the opposite of its change in the dataset's size to `correction`.
fn outside_dataset<T>(correction: &mut DatasetCharge, work: impl FnOnce() -> T) -> T {
    let before = thread_dataset_bytes();
    let result = work();
    correction.add(before - thread_dataset_bytes());
    result
}
