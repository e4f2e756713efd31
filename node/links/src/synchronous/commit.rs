//! The commit offset that all workers share, and the inputs that advance it.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use ringfort_net::clock::monotonic_us;
use ringfort_persistence::append_only::progress::await_sync;
use ringfort_replication::log::Log;
use ringfort_replication::synchronous::{
    INDEXED_BYTES_MAX, LogSummary, Machine, PendingWrites, Record, Ticket,
};
use ringfort_resp::error::Error;
use ringfort_server::{Handle, lock};

use crate::Context;
use crate::ack::{next_ack, request_acks};
use crate::publish::log_grew;
use crate::synchronous::driver::request_tick;

/// The machine's commit offset and lease, published so that workers read them without its lock.
#[derive(Default)]
pub struct Commit {
    /// The commit offset. It keeps its last value when the node steps down.
    offset: AtomicU64,
    /// For each worker that is about to sleep, the lowest offset that it waits for.
    awaited: Vec<AtomicU64>,
    pending: Mutex<PendingWrites>,
    /// Changes whenever this node starts or stops leading. It is odd while the node leads.
    period: AtomicU64,
    /// The end of the read lease, in monotonic milliseconds.
    lease_until_ms: AtomicU64,
    /// The end of the last record that has changed the cluster slots.
    slots_end: AtomicU64,
}

impl Commit {
    pub(super) fn new(workers: usize) -> Commit {
        let awaited = (0..workers).map(|_| AtomicU64::new(u64::MAX)).collect();
        Commit { awaited, ..Commit::default() }
    }

    /// Returns the offset up to which the log is committed.
    #[inline]
    pub fn offset(&self) -> u64 {
        self.offset.load(SeqCst)
    }

    pub(super) fn is_leading(&self) -> bool {
        self.period.load(Relaxed) % 2 == 1
    }

    pub(super) fn period(&self) -> u64 {
        self.period.load(SeqCst)
    }

    /// Returns whether the read lease is valid, so that no other primary can have been elected. It
    /// reads the clock, because the process may have been frozen since this iteration began.
    #[inline]
    pub(super) fn has_lease(&self) -> bool {
        monotonic_us() / 1000 < self.lease_until_ms.load(SeqCst)
    }

    /// Returns the offset that any read waits for, because its slot may be migrating.
    pub(super) fn slots_end(&self) -> u64 {
        self.slots_end.load(SeqCst)
    }

    pub(super) fn begin_leading(&self) {
        self.lease_until_ms.store(0, SeqCst);
        self.offset.store(0, SeqCst);
        self.period.fetch_add(1, SeqCst);
    }

    pub(super) fn end_leading(&self) {
        self.period.fetch_add(1, SeqCst);
        self.slots_end.store(0, SeqCst);
        *lock(&self.pending) = PendingWrites::default();
    }

    /// Registers `worker` to be woken when `offset` is committed. Returns whether it already is.
    pub fn await_offset(&self, worker: usize, offset: u64) -> bool {
        self.awaited[worker].store(offset, SeqCst);
        self.offset() >= offset
    }

    /// Passes the index of the uncommitted writes to `inspect`. Returns `None` if another worker is
    /// using it, unless this one `waits`.
    pub(super) fn with_pending<T>(
        &self,
        log: &Log,
        waits: bool,
        inspect: impl FnOnce(&PendingWrites) -> T,
    ) -> Option<T> {
        let mut pending = if waits { lock(&self.pending) } else { self.pending.try_lock().ok()? };
        pending.update(log, self.offset());
        Some(inspect(&pending))
    }
}

fn commit(cx: &impl Context) -> &Commit {
    &cx.replication().shared.synchronous.commit
}

/// Publishes the commit offset and the lease of the locked `machine`.
pub(super) fn publish_all(cx: &impl Context, machine: &Machine) {
    if let Some(until_ms) = machine.lease_until_ms() {
        commit(cx).lease_until_ms.store(until_ms, SeqCst);
    }
    publish(cx, machine);
}

/// Publishes the commit offset of the locked `machine`, and wakes the workers that wait for it.
fn publish(cx: &impl Context, machine: &Machine) {
    let commit = commit(cx);
    let server = cx.server();
    let Some(offset) = machine.commit_offset().filter(|offset| *offset != commit.offset()) else {
        return;
    };
    commit.offset.store(offset, SeqCst);
    for (other, awaited) in commit.awaited.iter().enumerate() {
        if other != server.id() && awaited.load(SeqCst) <= offset {
            awaited.store(u64::MAX, SeqCst);
            server.mailbox().waker_of(other).wake();
        }
    }
}

/// Handles a member's acknowledgement on the connection with client ID `link`.
pub fn acknowledged(cx: &mut impl Context, ticket: &Ticket, link: u64, offset: u64) {
    let synced = cx.persistence().aof().synced();
    let now_ms = cx.now().mono_ms();
    let is_behind = advance(cx, |machine| {
        let is_due =
            machine.handle_synced(synced) | machine.handle_ack(ticket, link, offset, now_ms);
        (is_due, machine.acknowledges_only_synced() && synced < Some(offset))
    });
    if is_behind {
        await_sync(cx);
    }
}

/// Handles an awaited sync of this node's AOF.
pub fn synced(cx: &mut impl Context) {
    if commit(cx).is_leading() {
        let synced = cx.persistence().aof().synced();
        advance(cx, |machine| (machine.handle_synced(synced), ()));
    }
}

/// Passes an input that may advance the commit offset. `input` returns whether a tick is due, and
/// the result for the caller.
fn advance<T>(cx: &mut impl Context, input: impl FnOnce(&mut Machine) -> (bool, T)) -> T {
    let mut machine = cx.replication().shared.synchronous.machine();
    let (is_tick_due, result) = input(&mut machine);
    publish(cx, &machine);
    drop(machine);
    if is_tick_due {
        request_tick(cx);
    }
    result
}

/// Handles the closing of a member's connection with client ID `link`.
pub fn link_closed(cx: &mut impl Context, ticket: &Ticket, link: u64) {
    cx.replication().shared.synchronous.machine().handle_link_closed(ticket, link);
    request_tick(cx);
}

/// Appends a record to the log. The commit offset is published first, so that no write after the
/// record is committed under the old membership.
pub(super) fn append(cx: &mut impl Context, record: &Record) {
    cx.publish_propagated();
    let shared = &cx.replication().shared;
    let mut machine = shared.synchronous.machine();
    let log = &shared.history.log;
    let changes_slots = machine.slots() != record.slots.as_ref();
    machine.handle_appending(record, log.end());
    publish_all(cx, &machine);
    let end = log.append_keyless(&record.command());
    if changes_slots {
        commit(cx).slots_end.store(end, SeqCst);
    }
    machine.handle_appended(end, cx.now().mono_ms());
    publish(cx, &machine);
    drop(machine);
    log_grew(cx);
}

/// Returns the log's end and its summary, for a snapshot.
pub fn log_end(cx: &impl Context) -> (u64, Option<LogSummary>) {
    cx.replication().shared.synchronous.log_end(cx.history())
}

/// Returns the offset from which the backlog must be kept for the index of uncommitted writes.
pub fn retained_offset(cx: &impl Context) -> Option<u64> {
    let commit = commit(cx);
    let end = cx.history().log.end();
    commit.is_leading().then(|| commit.offset().max(end.saturating_sub(INDEXED_BYTES_MAX)))
}

/// Returns a number that changes whenever this node starts or stops leading a term.
pub fn period(cx: &impl Context) -> u64 {
    commit(cx).period()
}

/// Waits until the log so far is committed, which also shows that this node is still the primary.
/// Fails if that takes too long, or if the [`period`] `since` has ended. An asynchronous node does
/// not wait.
pub async fn confirm(cx: &Handle<impl Context>, since: u64) -> Result<(), Error> {
    const UNCONFIRMED: Error = Error::new("UNCOMMITTED The synchronous replicas did not confirm");
    let (end, deadline_ms) = {
        let mut cx = cx.borrow_mut();
        if period(&*cx) == since && !commit(&*cx).is_leading() {
            return if cx.replication().shared.synchronous.is_member() {
                Err(UNCONFIRMED)
            } else {
                Ok(())
            };
        }
        request_acks(&mut *cx);
        let timeout_ms = cx.config().replication.min_sync_replicas_timeout_ms;
        let deadline_ms = cx.now().mono_ms() + u64::from(timeout_ms);
        (cx.history().log.end(), deadline_ms)
    };
    loop {
        let ack = next_ack(cx, Some(deadline_ms));
        // The commit offset of a later term proves nothing about this log. So read the offset
        // first, and then check that the period is the same.
        let is_committed = commit(&*cx.borrow()).offset() >= end;
        let is_same_period = period(&*cx.borrow()) == since;
        match (is_same_period, is_committed, ack) {
            (true, true, _) => return Ok(()),
            (true, false, Some(ack)) => ack.arrives().await,
            _ => return Err(UNCONFIRMED),
        }
    }
}
