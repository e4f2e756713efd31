//! Versioned process-wide values, such as the configuration. Each has one owner, and changes to it
//! are serialized.
//!
//! A command that changes such a value replies once the change is in effect on every worker.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex};

use tokio::sync::OwnedMutexGuard;

use crate::role::scheduler::Scheduler;
use crate::role::tasks::{AsyncMutex, Handle, on_all_workers};
use crate::support::mutex::lock;

/// One version of a process-wide value. `number` counts the changes so far.
#[derive(Debug)]
pub struct Version<T> {
    pub number: u64,
    value: T,
}

impl<T> std::ops::Deref for Version<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

/// Holds the current version of a process-wide value, such as the configuration, and serializes
/// changes to it. Workers cache the version in effect, and do not read this to run a command.
#[derive(Debug)]
pub struct Fact<T> {
    current: Mutex<Arc<Version<T>>>,
    /// The number of `current`.
    number: AtomicU64,
    changes: Arc<AsyncMutex>,
}

impl<T> Fact<T> {
    pub fn new(value: T) -> Self {
        Fact {
            current: Mutex::new(Arc::new(Version { number: 0, value })),
            number: AtomicU64::new(0),
            changes: Arc::default(),
        }
    }

    pub fn current(&self) -> Arc<Version<T>> {
        Arc::clone(&lock(&self.current))
    }
}

/// One worker's reference to the current version of a [`Fact`]. Unlike [`Fact::current`], reading an
/// unchanged value writes to nothing that workers share.
pub struct FactReader<T>(RefCell<Option<LocalVersion<T>>>);

/// A version that is cheap to clone. Cloning the `Arc` would write to a reference count that all
/// workers use, so each worker wraps it in an `Rc`.
pub type LocalVersion<T> = Rc<Arc<Version<T>>>;

impl<T> Default for FactReader<T> {
    fn default() -> Self {
        FactReader(RefCell::new(None))
    }
}

impl<T> FactReader<T> {
    #[inline]
    pub fn current(&self, fact: &Fact<T>) -> LocalVersion<T> {
        let mut known = self.0.borrow_mut();
        known.take_if(|version| version.number != fact.number.load(Acquire));
        Rc::clone(known.get_or_insert_with(|| Rc::new(fact.current())))
    }
}

/// A guard for a change in progress to a process-wide value, such as the configuration. Changes are
/// serialized, and each starts from the result of the previous one.
pub struct Change<T> {
    fact: Arc<Fact<T>>,
    _guard: OwnedMutexGuard<()>,
}

/// Starts a change to the process-wide value `fact`, after waiting for any other change to it on
/// any worker. The returned guard excludes other changes.
pub async fn begin<T>(fact: &Arc<Fact<T>>) -> Change<T> {
    let _guard = Arc::clone(&fact.changes).lock_owned().await;
    Change { fact: Arc::clone(fact), _guard }
}

impl<T: Send + Sync + 'static> Change<T> {
    /// Returns the current version of the process-wide value that is being changed.
    pub fn current(&self) -> Arc<Version<T>> {
        self.fact.current()
    }

    /// Stores `value` as the new version of a process-wide value, such as the configuration.
    /// Returns once `put` has applied it on every worker.
    pub async fn put<R: Scheduler>(
        &self,
        worker: &Handle<R>,
        value: T,
        put: impl Fn(&mut R, Arc<Version<T>>) + Send + Clone + 'static,
    ) {
        let version = self.store(value);
        on_all_workers(worker, move |role| put(role, Arc::clone(&version))).await;
    }

    /// Stores `value` as the new version without telling the workers, for a value that they read
    /// through a [`FactReader`] or not at all.
    pub fn store(&self, value: T) -> Arc<Version<T>> {
        let version = Arc::new(Version { number: self.fact.current().number + 1, value });
        *lock(&self.fact.current) = Arc::clone(&version);
        self.fact.number.store(version.number, Release);
        version
    }
}
