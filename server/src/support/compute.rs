//! Bounds the threads that compute in the background: long commands, queries and indexing.
//!
//! Work waits for a [`ComputePermit`], and then gets a thread of its own. A pool of fixed size
//! would not do, because a long read keeps its thread while it waits for its client.
//!
//! One kind of [`Work`] could take all permits and starve the others, so each kind has one reserved
//! permit. The rest are shared.
//!
//! A long read whose reply is paced by its client releases its permit, but keeps its thread. It
//! holds a [`Reader`] for that, which bounds the number of such threads.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, select};
use ringfort_core::account::{Account, Reservation};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// How many long reads may send their replies in parts at once. Each takes up to 2 MB.
pub const READERS_MAX: usize = 128;

/// The kinds of work, each with its own queue.
#[derive(Clone, Copy, Debug)]
pub enum Work {
    Command,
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
pub struct Reader {
    _permit: OwnedSemaphorePermit,
    stalled: watch::Sender<usize>,
    is_stalled: bool,
}

/// The permits that a long read needs before it copies its values.
pub struct ReadPermit {
    pub compute: ComputePermit,
    /// `None` if all readers are held for clients that have stopped reading.
    pub reader: Option<Reader>,
}

/// Issues the permits for background computation. All workers use the same one.
#[derive(Debug)]
pub struct Executor {
    own: [Arc<Semaphore>; 3],
    shared: Arc<Semaphore>,
    readers: Arc<Semaphore>,
    /// The number of readers whose clients have stopped reading.
    stalled: watch::Sender<usize>,
    /// The working memory of the long commands that have a permit.
    pub memory: Account,
}

impl Executor {
    /// Creates an executor in which one kind of work can use `workers` threads, but at least two.
    pub fn new(workers: usize) -> Executor {
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        Executor {
            own: [1; 3].map(semaphore),
            shared: semaphore(workers.max(2) - 1),
            readers: semaphore(READERS_MAX),
            stalled: watch::Sender::new(0),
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
    pub async fn compute_permit(&self, memory: Option<WorkingMemory>) -> ComputePermit {
        let mut reserved = None;
        if let Some(WorkingMemory { bytes, limit_bytes }) = memory {
            reserved = Some(self.memory.reserve(bytes, limit_bytes).await);
        }
        ComputePermit { _memory: reserved, ..self.permit(Work::Command).await }
    }

    /// Waits for a [`Reader`], and then for a permit. If the clients of all readers have stopped
    /// reading, none may ever be free, so the read continues without one.
    pub async fn read_permit(&self, memory: Option<WorkingMemory>) -> ReadPermit {
        let mut stalled = self.stalled.subscribe();
        let all_stalled = async move {
            let _ = stalled.wait_for(|count| *count == READERS_MAX).await;
        };
        let reader = match select(pin!(acquire(&self.readers)), pin!(all_stalled)).await {
            Either::Left((permit, _)) => Some(self.reader(permit)),
            Either::Right(_) => None,
        };
        ReadPermit { compute: self.compute_permit(memory).await, reader }
    }

    fn reader(&self, permit: OwnedSemaphorePermit) -> Reader {
        Reader { _permit: permit, stalled: self.stalled.clone(), is_stalled: false }
    }
}

fn try_acquire(semaphore: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    Arc::clone(semaphore).try_acquire_owned().ok()
}

async fn acquire(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    Arc::clone(semaphore).acquire_owned().await.expect("the semaphore is never closed")
}

impl Reader {
    /// Records whether the client has stopped reading.
    pub fn set_stalled(&mut self, is_stalled: bool) {
        if std::mem::replace(&mut self.is_stalled, is_stalled) != is_stalled {
            self.stalled.send_modify(|count| if is_stalled { *count += 1 } else { *count -= 1 });
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.set_stalled(false);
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
    fn a_read_waits_for_a_reader_unless_all_have_stalled() {
        let executor = Executor::new(1);
        let mut readers: Vec<_> =
            std::iter::from_fn(|| executor.read_permit(None).now_or_never()?.reader).collect();
        assert_eq!(readers.len(), READERS_MAX);
        let mut read = pin!(executor.read_permit(None));
        readers[1..].iter_mut().for_each(|reader| reader.set_stalled(true));
        assert!((&mut read).now_or_never().is_none());
        readers[0].set_stalled(true);
        assert!(read.now_or_never().unwrap().reader.is_none());
        readers.pop();
        assert!(executor.read_permit(None).now_or_never().unwrap().reader.is_some());
    }
}
