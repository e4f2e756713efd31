//! Bounds the threads that compute in the background: long commands, queries and indexing.
//!
//! Work waits for a [`ComputePermit`], and then gets a thread of its own. A pool of fixed size
//! would not do, because a long read keeps its thread while it waits for its client.
//!
//! One kind of [`Work`] could take all permits and starve the others, so each kind has one reserved
//! permit. The rest are shared.
//!
//! A long read whose reply is paced by its client releases its permit, but keeps its thread. It
//! holds a [`Reader`] for that, which bounds the number of such threads. Once all are in use, a
//! client that has stopped reading is disconnected, so that it does not keep other reads waiting.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::select;
use ringfort_core::account::{Account, Reservation};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How many long reads may send their replies in parts at once. Each takes up to 2 MB.
pub const READERS_MAX: usize = 128;

/// The kinds of work, each with its own queue.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    /// A long read.
    Command,
    /// A long command whose unit holds locks meanwhile.
    Unit,
    Query,
    Indexing,
}

/// The right to compute on one thread, until it is dropped.
#[must_use]
pub struct ComputePermit {
    _permit: OwnedSemaphorePermit,
    _memory: Option<Reservation>,
}

/// The estimated working memory of a long command, and the limit for that of all together.
#[derive(Clone, Copy)]
pub struct WorkingMemory {
    pub bytes: usize,
    pub limit_bytes: usize,
}

/// The right to keep a thread waiting for a client, until it is dropped.
pub struct Reader(OwnedSemaphorePermit);

/// The permits that a long read needs before it copies its values.
pub struct ReadPermit {
    pub compute: ComputePermit,
    pub reader: Reader,
}

/// Issues the permits for background computation. All workers use the same one.
#[derive(Debug)]
pub struct Executor {
    own: [Arc<Semaphore>; 4],
    shared: Arc<Semaphore>,
    readers: Arc<Semaphore>,
    /// The working memory of the long commands that have a permit.
    pub memory: Account,
}

impl Executor {
    /// Creates an executor in which one kind of work can use `workers` threads, but at least two.
    pub fn new(workers: usize) -> Executor {
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        Executor {
            own: [1; 4].map(semaphore),
            shared: semaphore(workers.max(2) - 1),
            readers: semaphore(READERS_MAX),
            memory: Account::default(),
        }
    }

    /// Returns a permit, if one is free and no other work is waiting for it.
    pub fn try_permit(&self, work: Work) -> Option<ComputePermit> {
        let permit = try_acquire(&self.own[work as usize]).or_else(|| try_acquire(&self.shared))?;
        Some(ComputePermit { _permit: permit, _memory: None })
    }

    /// Waits for a permit, after the earlier work of the same kind.
    pub async fn permit(&self, work: Work) -> ComputePermit {
        let own = pin!(acquire(&self.own[work as usize]));
        let shared = pin!(acquire(&self.shared));
        ComputePermit { _permit: select(own, shared).await.factor_first().0, _memory: None }
    }

    /// Waits for a long command's `memory`, if that is limited, and then for its permit.
    pub async fn compute_permit(&self, work: Work, memory: Option<WorkingMemory>) -> ComputePermit {
        let mut reserved = None;
        if let Some(WorkingMemory { bytes, limit_bytes }) = memory {
            reserved = Some(self.memory.reserve(bytes, limit_bytes).await);
        }
        ComputePermit { _memory: reserved, ..self.permit(work).await }
    }

    /// Waits for a [`Reader`], and then for a permit.
    pub async fn read_permit(&self, work: Work, memory: Option<WorkingMemory>) -> ReadPermit {
        let reader = Reader(acquire(&self.readers).await);
        ReadPermit { compute: self.compute_permit(work, memory).await, reader }
    }
}

fn try_acquire(semaphore: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    Arc::clone(semaphore).try_acquire_owned().ok()
}

async fn acquire(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    Arc::clone(semaphore).acquire_owned().await.expect("the semaphore is never closed")
}

impl Reader {
    /// Whether a further long read would have to wait for a reader.
    pub fn is_scarce(&self) -> bool {
        self.0.semaphore().available_permits() == 0
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn one_kind_of_work_cannot_take_every_permit() {
        let executor = Executor::new(4);
        let mut commands: Vec<_> =
            std::iter::from_fn(|| executor.try_permit(Work::Command)).collect();
        assert_eq!(commands.len(), 4);
        let query = executor.try_permit(Work::Query);
        assert!(query.is_some());
        let mut next_query = pin!(executor.permit(Work::Query));
        assert!((&mut next_query).now_or_never().is_none());
        commands.pop();
        assert!(executor.try_permit(Work::Command).is_none(), "the query was first");
        assert!(next_query.now_or_never().is_some());
    }

    #[test]
    fn a_read_waits_for_a_reader_once_they_are_scarce() {
        let executor = Executor::new(1);
        let try_read = || Some(executor.read_permit(Work::Command, None).now_or_never()?.reader);
        let mut readers: Vec<_> = std::iter::from_fn(try_read).collect();
        assert_eq!(readers.len(), READERS_MAX);
        assert!(readers[0].is_scarce());
        readers.pop();
        assert!(!readers[0].is_scarce());
        assert!(try_read().is_some());
    }
}
