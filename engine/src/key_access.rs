//! The part of a worker that code outside the engine needs to use keys.

use ringfort_core::keyspace::guards::{LockHolder, ParkedRef, ParkedStripes};
use ringfort_core::keyspace::view::Keyspace;
use ringfort_resp::error::Error;
use ringfort_server::holds::{self, Cause, Causes};
use ringfort_server::{Handle, Scheduler};
use ringfort_store::number_set::NumberSet;
use ringfort_tier::SegmentList;

use crate::background::QueuedWork;
use crate::conflicts::Requester;
use crate::locks::{TaskGuard, lock_or_refuse};
use crate::node::Node;
use crate::settings::Settings;
use crate::shared::KeyspaceCounters;
use crate::tier::{Reads, WorkerTier};
use crate::worker::Worker;

/// A worker's key space and [`locks`](crate::locks), without its clients or its [`Node`].
pub trait KeyAccess: Scheduler + LockHolder {
    /// The worker's node, as a type parameter that lets the node's crate implement the traits of
    /// other crates for the worker.
    type Node;

    fn keyspace(&self) -> &Keyspace;

    fn settings(&self) -> &Settings;

    /// Returns what each worker has published about its keys.
    fn counters(&self) -> &[KeyspaceCounters];

    /// Returns the causes of this worker's holds.
    fn holds(&self) -> Causes;
    fn start_hold(&mut self, cause: Cause, until_ms: u64);
    fn end_hold(&mut self, cause: Cause);

    /// Returns `None` if no value can be cold.
    fn cold_reads(&self) -> Option<&Reads>;

    /// Lists the segments of cold values that are on the disk now, or returns `None` if no value can be cold.
    fn cold_segments(&self) -> Option<SegmentList>;

    /// Whether whatever adds data must wait, because values are about to become cold to make room.
    fn is_short_of_room(&self) -> bool;

    /// See [`Worker::publish_propagated`].
    fn publish_propagated(&mut self);

    /// See [`Worker::inside`].
    fn inside<T>(&mut self, parked_ref: &ParkedRef, work: impl FnOnce(&mut Self) -> T) -> T;

    /// Waits for `stripes`. A client fails while a long-running script holds any.
    fn lock_or_refuse(
        worker: &Handle<Self>,
        stripes: NumberSet,
        requester: Requester,
    ) -> impl Future<Output = Result<TaskGuard, Error>>;

    /// Returns whether the node's own work, such as the primary's stream, waits for stripes here.
    fn awaits_stripes(&mut self) -> bool;

    /// See [`Worker::count_node_lock`].
    fn count_node_lock(&mut self, command: &'static str);

    fn unlock_parked(&mut self, parked: ParkedStripes);

    fn queued_work(&mut self) -> &mut QueuedWork;
}

impl<N: Node> KeyAccess for Worker<N> {
    type Node = N;

    #[inline]
    fn keyspace(&self) -> &Keyspace {
        Worker::keyspace(self)
    }

    #[inline]
    fn settings(&self) -> &Settings {
        Worker::settings(self)
    }

    fn counters(&self) -> &[KeyspaceCounters] {
        &self.shared().workers
    }

    #[inline]
    fn holds(&self) -> Causes {
        self.server().holds().causes()
    }

    fn start_hold(&mut self, cause: Cause, until_ms: u64) {
        holds::start(self, cause, until_ms);
    }

    fn end_hold(&mut self, cause: Cause) {
        holds::end(self, cause);
    }

    #[inline]
    fn cold_reads(&self) -> Option<&Reads> {
        self.tier().map(WorkerTier::reads)
    }

    fn cold_segments(&self) -> Option<SegmentList> {
        Some(self.tier()?.shared().tier().written_segments())
    }

    #[inline]
    fn is_short_of_room(&self) -> bool {
        self.tier().is_some_and(WorkerTier::is_behind)
    }

    #[inline]
    fn publish_propagated(&mut self) {
        Worker::publish_propagated(self);
    }

    fn inside<T>(&mut self, parked_ref: &ParkedRef, work: impl FnOnce(&mut Self) -> T) -> T {
        Worker::inside(self, parked_ref, work)
    }

    fn lock_or_refuse(
        worker: &Handle<Self>,
        stripes: NumberSet,
        requester: Requester,
    ) -> impl Future<Output = Result<TaskGuard, Error>> {
        lock_or_refuse(worker, stripes, requester)
    }

    fn awaits_stripes(&mut self) -> bool {
        !self.stripes_awaited_by(Requester::Node, 0).is_empty()
    }

    fn count_node_lock(&mut self, command: &'static str) {
        Worker::count_node_lock(self, command);
    }

    fn unlock_parked(&mut self, parked: ParkedStripes) {
        Worker::unlock_parked(self, parked);
    }

    fn queued_work(&mut self) -> &mut QueuedWork {
        self.queued_work_mut()
    }
}
