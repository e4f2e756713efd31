//! One worker's reads from the tier.
//!
//! A [`Read`] keeps its result while anyone holds it, and asking for the same record meanwhile
//! returns the same one. A command that has waited thus finds its values when it runs again, although
//! nothing is pinned in the key space.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};

use ahash::HashMap;
use bytes::Bytes;
use ringfort_net::disk::DiskReader;
use ringfort_resp::error::{Error, ErrorKind};
use ringfort_server::os_error_text;
use ringfort_tier::{Damaged, Extent, ExtentId, Location, RecordContent, Records};

use super::shared::TierCounters;

/// A handle to the worker's reads.
#[derive(Clone)]
pub struct Reads {
    reader: Rc<RefCell<DiskReader<Read>>>,
    registry: Rc<RefCell<Registry>>,
}

#[derive(Default)]
struct Registry {
    by_id: HashMap<ExtentId, Weak<ReadState>>,
    /// The size of the reads that have begun.
    buffer_bytes: usize,
    counters: TierCounters,
    /// The segments in which reads have failed, or a walk has met damage.
    failed_segments: BTreeSet<u64>,
}

/// A read of a record or a segment, which may have ended.
#[derive(Clone)]
pub struct Read(Rc<ReadState>);

struct ReadState {
    id: ExtentId,
    /// Keeps its place in the file from being overwritten, until the read has ended. The holder of a
    /// result may wait for room in the tier, and must not keep the collector from making it.
    extent: RefCell<Option<Extent>>,
    has_begun: Cell<bool>,
    result: OnceCell<Result<Bytes, Error>>,
    waiting_tasks: RefCell<Vec<Waker>>,
    registry: Rc<RefCell<Registry>>,
}

impl Reads {
    pub(super) fn new(reader: DiskReader<Read>) -> Reads {
        Reads { reader: Rc::new(RefCell::new(reader)), registry: Rc::default() }
    }

    /// Returns the read of `extent`, which has been started.
    pub fn start(&self, extent: &Extent) -> Read {
        let read = self.find_or_add(extent);
        self.begin(&read);
        read
    }

    /// Returns the read of `extent`, which may have yet to [begin](Reads::begin).
    pub(super) fn find_or_add(&self, extent: &Extent) -> Read {
        let known = self.registry.borrow().by_id.get(&extent.id()).and_then(Weak::upgrade);
        if let Some(known) = known {
            return Read(known);
        }
        let read = Read(Rc::new(ReadState {
            id: extent.id(),
            extent: RefCell::new(Some(extent.clone())),
            has_begun: Cell::new(false),
            result: OnceCell::new(),
            waiting_tasks: RefCell::default(),
            registry: Rc::clone(&self.registry),
        }));
        self.registry.borrow_mut().by_id.insert(extent.id(), Rc::downgrade(&read.0));
        read
    }

    pub(super) fn begin(&self, read: &Read) {
        if read.0.has_begun.replace(true) {
            return;
        }
        self.registry.borrow_mut().buffer_bytes += read.id().bytes();
        let location = read.0.extent.borrow().as_ref().expect("the read has not ended").locate();
        match location {
            Location::Memory(bytes) => read.finish(Ok(bytes)),
            Location::File(range) => {
                self.count(|counters| {
                    counters.reads += 1;
                    counters.read_bytes += range.end - range.start;
                });
                self.reader.borrow_mut().push(range, read.clone());
            }
        }
    }

    /// Ends up to `count_max` reads that the disk has completed, and passes it the new ones.
    pub(super) fn advance(&self, count_max: u64) {
        let mut reader = self.reader.borrow_mut();
        for _ in 0..count_max {
            let Some((read, result)) = reader.next_completion() else { break };
            read.finish(result.map_err(|error| read.fail(os_error_text(&error))));
        }
        reader.submit();
    }

    /// Whether [`Reads::advance`] would start or end a read.
    pub(crate) fn has_work(&self) -> bool {
        self.reader.borrow_mut().has_work()
    }

    pub fn buffer_bytes(&self) -> usize {
        self.registry.borrow().buffer_bytes
    }

    /// Has the keys named whose values are damaged, after a walk over all `records`.
    pub fn report_damage(&self, records: &Records) {
        self.registry.borrow_mut().failed_segments.extend(records.damaged_segment());
    }

    pub(super) fn take_failed_segments(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.registry.borrow_mut().failed_segments)
    }

    pub fn counters(&self) -> TierCounters {
        self.registry.borrow().counters
    }

    pub(crate) fn count(&self, change: impl FnOnce(&mut TierCounters)) {
        change(&mut self.registry.borrow_mut().counters);
    }
}

impl Read {
    pub fn id(&self) -> ExtentId {
        self.0.id
    }

    pub(super) fn has_begun(&self) -> bool {
        self.0.has_begun.get()
    }

    pub fn is_done(&self) -> bool {
        self.0.result.get().is_some()
    }

    pub async fn done(&self) {
        poll_fn(|context| {
            if self.is_done() {
                return Poll::Ready(());
            }
            let mut waiting_tasks = self.0.waiting_tasks.borrow_mut();
            if !waiting_tasks.iter().any(|task| task.will_wake(context.waker())) {
                waiting_tasks.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Verifies the record that has been read, and calls `f` with it. The read must be done.
    pub fn with_record<T>(
        &self,
        f: impl FnOnce(&RecordContent) -> Result<T, Damaged>,
    ) -> Result<T, Error> {
        let content = RecordContent::parse(self.id(), self.bytes()?);
        content.and_then(|content| f(&content)).map_err(|damaged| self.fail(damaged))
    }

    /// Returns the records of the segment that has been read. The read must be done.
    pub fn records(&self) -> Result<Records, Error> {
        Ok(Records::new(self.id(), self.bytes()?.clone()))
    }

    fn bytes(&self) -> Result<&Bytes, Error> {
        self.0.result.get().expect("the read is done").as_ref().map_err(Error::clone)
    }

    fn finish(&self, result: Result<Bytes, Error>) {
        self.0.result.set(result).expect("a read ends once");
        self.0.extent.take();
        self.0.waiting_tasks.take().into_iter().for_each(Waker::wake);
    }

    /// Counts a failure, and returns its error reply.
    #[cold]
    fn fail(&self, reason: impl Display) -> Error {
        let registry = &mut *self.0.registry.borrow_mut();
        registry.failed_segments.insert(self.id().segment());
        let read_errors = &mut registry.counters.read_errors;
        *read_errors += 1;
        // A broken disk would otherwise log a line for each command.
        if read_errors.is_power_of_two() {
            ringfort_server::warning!("Cannot read a value from the tier: {reason}");
        }
        let text = format!("IOERR Cannot read a value from the tier: {reason}");
        Error::text(text).with_kind(ErrorKind::UnreadableValue)
    }
}

impl Drop for ReadState {
    fn drop(&mut self) {
        let registry = &mut *self.registry.borrow_mut();
        registry.by_id.remove(&self.id);
        if self.has_begun.get() {
            registry.buffer_bytes -= self.id.bytes();
        }
    }
}
