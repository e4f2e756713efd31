//! The source of a slot migration: performs the steps that [`Handover`] orders.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

use futures_util::future::{Either, join, select};
use ringfort_cluster::handover::{Handover, Signals, Step};
use ringfort_cluster::id::NodeId;
use ringfort_cluster::machine::MigrationStage;
use ringfort_cluster::slots::SlotSet;
use ringfort_commands::migration::{ColdBatch, ExportStep, QueuePositions, SlotExporter};
use ringfort_control::Control;
use ringfort_core::keyspace::guards::StripeGuard;
use ringfort_engine::background::{self, BackgroundWork};
use ringfort_engine::cold::ResidentEntries;
use ringfort_engine::locks::lock;
use ringfort_net::clock::monotonic_us;
use ringfort_resp::Value;
use ringfort_resp::error::Error;
use ringfort_resp::slot::Slot;
use ringfort_server::Handle;
use ringfort_server::conditions::{until_or_deadline, wake_all};
use ringfort_server::holds::{Cause, FOREVER};
use ringfort_server::outgoing::OutgoingError;
use ringfort_server::tasks::{call_on, join_all, next_iteration, on_all_workers, task_on_worker};

use super::export::ExportError;
use crate::backlog::is_export_behind;
use crate::notices::{announce_export_cancelled, tell_replicas_of_leave};
use crate::{Context, Export, HELD_BYTES_MIN, tell_control};

/// The number of entries that a slot migration scans per event loop iteration, during which clients
/// wait.
const ENTRIES_PER_ITERATION: usize = 256;

/// The number of batches of a slot migration that one worker pipelines, so that the target never
/// waits for the next one.
const PARTS_IN_FLIGHT: usize = 16;

/// How often an outgoing slot migration reports its progress, is checked against the replicas' soft
/// output buffer limit, and sends a keepalive while it waits.
const PERIOD_MS: u64 = 100;

/// The largest number of workers that a target may report. Each worker of the source keeps a queue
/// for each of them.
const TARGET_WORKERS_MAX: i64 = 1024;

/// The target of an outgoing slot migration, and the queues of the data for it.
#[derive(Clone)]
struct Destination {
    name: NodeId,
    export: Arc<Export>,
    host: String,
    port: u16,
}

/// Starts the slot migration `name`, which sends the keys of `slots` to the node at `host:port` and
/// reports to the cluster's control thread. Runs on worker 0.
pub async fn begin_export<C: Context>(
    cx: &Handle<C>,
    name: NodeId,
    slots: SlotSet,
    host: String,
    port: u16,
) {
    let export = Export::new(cx.borrow().workers());
    let shared = Arc::clone(&export);
    let moved = slots.clone();
    let begin = move |cx: &mut C| {
        cx.migrations_mut().begin_outgoing(name, moved.clone(), Arc::clone(&shared))
    };
    on_all_workers(cx, begin).await;
    let mut cx = cx.borrow_mut();
    let destination = Destination { name, export, host, port };
    let handle = cx.task_handle();
    cx.spawn(async move {
        let send = async {
            if let Err(why) = destination.send_all(&handle, slots).await {
                destination.export.fail(why);
            }
        };
        join(send, destination.watch(&handle)).await;
    });
}

/// Stops the slot migration `name`, and resumes the writes that it paused. Runs on worker 0.
pub async fn end_export(cx: &Handle<impl Context>, name: NodeId) {
    on_all_workers(cx, move |cx| {
        let Some(held_writes) = cx.migrations_mut().end_outgoing(name) else { return };
        cx.retry_throttled();
        // End the pause only if this export started it; other exports continue.
        if held_writes {
            cx.end_hold(Cause::SlotGrant);
            cx.end_hold(Cause::SlotMove);
        }
    })
    .await;
    cx.borrow_mut().migrations_mut().ended_copies += 1;
    announce_export_cancelled(&mut *cx.borrow_mut(), name);
}

impl Destination {
    /// Until an outgoing slot migration ends, enforces the replicas' soft output buffer limit on
    /// its backlog and reports a failure to the cluster's control thread. The senders cannot do
    /// that, because they may be waiting for a stalled target.
    async fn watch<C: Context>(&self, cx: &Handle<C>) {
        let name = self.name;
        let mut over_since_ms = None;
        while cx.borrow_mut().migrations_mut().outgoing(name).is_some() {
            let limit = cx.borrow().output_limit();
            let now_ms = cx.borrow().now().mono_ms();
            if limit.soft_bytes == 0 || self.export.backlog_bytes() <= limit.soft_bytes {
                over_since_ms = None;
            } else if now_ms - *over_since_ms.get_or_insert(now_ms) > limit.soft_ms {
                self.export.fail_at_limit("soft", limit.soft_bytes);
            }
            if let Err(why) = self.export.check() {
                tell_control(&mut *cx.borrow_mut(), move |control| {
                    control.copy_failed(name, &why.to_string())
                });
                return;
            }
            let export = Arc::clone(&self.export);
            let has_ended = move |_: &mut C| export.check().is_err();
            until_or_deadline(cx, (now_ms + PERIOD_MS) * 1000, has_ended).await;
        }
    }

    /// Performs the handover's steps until the slots are granted or the migration fails.
    async fn send_all<C: Context>(
        &self,
        cx: &Handle<C>,
        slots: SlotSet,
    ) -> Result<(), ExportError> {
        let name = self.name;
        let period = cx.borrow().period();
        // The migration may have ended before this task started.
        self.export.check()?;
        let mut handover = Handover::default();
        loop {
            let signals = cx.borrow_mut().migrations_mut().signals();
            match handover.next_step(monotonic_us() / 1000, signals) {
                Step::SendSnapshot => {
                    self.prepare(cx).await?;
                    self.send_keys(cx, slots.clone()).await?;
                }
                Step::CatchUp => self.catch_up(cx).await?,
                Step::RequestPause => {
                    let request =
                        move |control: &mut Control<C::Data>| control.may_hold_writes(name);
                    let control = cx.borrow().control();
                    handover.handle_pause_permission(call_on(cx, control, request).await);
                }
                Step::Wait(stage) => {
                    self.wait(cx, signals).await?;
                    self.report(cx, stage, 0);
                }
                Step::PauseWrites { until_ms } => {
                    on_all_workers(cx, move |cx| hold_writes(cx, name, until_ms)).await;
                    self.settle_writes(cx, &slots, until_ms).await?;
                }
                Step::ConfirmCommit => {
                    C::confirm(cx, period).await.map_err(|_| ExportError::Uncommitted)?;
                }
                Step::SendReady => {
                    self.prepare(cx).await?;
                    self.ask(cx, &[b"READY", name.as_bytes()]).await?;
                }
                Step::Grant { until_ms } => return self.grant(cx, until_ms).await,
            }
        }
    }

    /// Waits for the writes to `slots` that began before the pause, which ends at `until_ms`.
    async fn settle_writes<C: Context>(
        &self,
        cx: &Handle<C>,
        slots: &SlotSet,
        until_ms: u64,
    ) -> Result<(), ExportError> {
        let export = Arc::clone(&self.export);
        let locking = pin!(lock(cx, slots.iter().map(Slot::stripe).collect()));
        let giving_up =
            pin!(until_or_deadline(cx, until_ms * 1000, move |_| export.check().is_err()));
        match select(locking, giving_up).await {
            Either::Left((locked, _)) => {
                locked.release(cx);
                Ok(())
            }
            Either::Right(_) => Err(ExportError::PauseExpired),
        }
    }

    async fn prepare<C: Context>(&self, cx: &Handle<C>) -> Result<(), ExportError> {
        C::prepare_target(cx, &self.host, self.port).await.map_err(ExportError::Refused)
    }

    /// Opens the migration on the target, and sends it every key of `slots` once.
    async fn send_keys<C: Context>(
        &self,
        cx: &Handle<C>,
        slots: SlotSet,
    ) -> Result<(), ExportError> {
        let name = self.name;
        let queues = self.establish(cx, &slots).await?;
        // The migration tracks changes through propagated commands, so the log must be active.
        C::begin_log(cx).await;
        tell_replicas_of_leave(&mut *cx.borrow_mut(), name, slots.clone());
        on_all_workers(cx, move |cx| {
            cx.publish_propagated();
            let id = cx.id();
            let own = cx.keyspace().own;
            let slots = slots.iter().filter(|slot| own.has(slot.stripe())).collect();
            if let Some(outgoing) = cx.migrations_mut().outgoing(name) {
                *outgoing.export.exporter(id) = SlotExporter::new(slots, queues, HELD_BYTES_MIN);
            }
        })
        .await;
        self.catch_up(cx).await?;
        // This only updates the state that the target reports, so errors are ignored.
        let _ = self.ask(cx, &[b"SNAPSHOT-EOF", name.as_bytes()]).await;
        self.report(cx, MigrationStage::Following, self.export.backlog_bytes());
        Ok(())
    }

    /// Extends the pause of writes until the migration ends, and tells the control thread that the
    /// target has everything. If the pause has already ended at `until_ms`, clients may have made
    /// writes that the target lacks, so this fails.
    async fn grant(&self, cx: &Handle<impl Context>, until_ms: u64) -> Result<(), ExportError> {
        let name = self.name;
        let held = on_all_workers(cx, move |cx| hold_writes_for_grant(cx, name, until_ms));
        if held.await.contains(&false) {
            return Err(ExportError::PauseExpired);
        }
        self.export.check()?;
        tell_control(&mut *cx.borrow_mut(), move |control| control.slots_copied(name));
        Ok(())
    }

    /// Waits until the signals differ from `seen`, a batch of changes is queued, or a keepalive is
    /// due. Then sends the changes and a keepalive. The signals change only on this worker, and
    /// another worker wakes it when the queued changes delay a writer.
    async fn wait<C: Context>(&self, cx: &Handle<C>, seen: Signals) -> Result<(), ExportError> {
        let export = Arc::clone(&self.export);
        let has_work =
            move |cx: &mut C| cx.migrations_mut().signals() != seen || export.has_backlog();
        until_or_deadline(cx, monotonic_us() + PERIOD_MS * 1000, has_work).await;
        self.catch_up(cx).await?;
        self.keep_alive(cx).await
    }

    async fn keep_alive(&self, cx: &Handle<impl Context>) -> Result<(), ExportError> {
        self.ask(cx, &[b"RUN", self.name.as_bytes(), b"0", b""]).await.map(drop)
    }

    fn report(&self, cx: &Handle<impl Context>, stage: MigrationStage, waiting_bytes: usize) {
        let name = self.name;
        tell_control(&mut *cx.borrow_mut(), move |control| {
            control.report_copy_progress(name, stage, waiting_bytes as u64);
        });
    }

    /// Opens the slot migration on the target node. Returns the target's number of workers.
    async fn establish(
        &self,
        cx: &Handle<impl Context>,
        slots: &SlotSet,
    ) -> Result<usize, ExportError> {
        let control = cx.borrow().control();
        let myself = call_on(cx, control, |control| control.my_id()).await;
        let ranges = slots.ranges().flat_map(|(first, last)| [first, last]);
        let ranges: Vec<String> = ranges.map(|slot| slot.number().to_string()).collect();
        let mut words: Vec<&[u8]> = vec![b"ESTABLISH", b"SOURCE", myself.as_bytes()];
        words.extend([&b"NAME"[..], self.name.as_bytes(), b"SLOTSRANGE"]);
        words.extend(ranges.iter().map(String::as_bytes));
        match self.ask(cx, &words).await? {
            Value::Integer(queues @ 1..=TARGET_WORKERS_MAX) => Ok(queues as usize),
            _ => Err(ExportError::Unsupported),
        }
    }

    async fn ask<C: Context>(&self, cx: &Handle<C>, words: &[&[u8]]) -> Result<Value, ExportError> {
        let words = [&[&b"CLUSTER"[..], b"SYNCSLOTS"], words].concat();
        match C::ask(cx, &self.host, self.port, &words).await {
            Ok(Value::Error(text)) => {
                Err(ExportError::Refused(String::from_utf8_lossy(&text).into_owned()))
            }
            Ok(value) => {
                self.export.note_answer(cx.borrow().now().mono_ms());
                Ok(value)
            }
            Err(OutgoingError::Unreachable(reason)) => Err(ExportError::Unreachable(reason)),
            Err(OutgoingError::TimedOut) => Err(ExportError::Silent),
            Err(error) => Err(ExportError::Lost(error)),
        }
    }

    /// Returns when the target of a slot migration has applied the initial copy of the keys and all
    /// changes made before the call, and few later changes are queued. While writes are paused for
    /// the migration, none are queued.
    async fn catch_up<C: Context>(&self, cx: &Handle<C>) -> Result<(), ExportError> {
        let workers = cx.borrow().workers();
        let behind = Arc::new(AtomicUsize::new(workers));
        let sent = (0..workers).map(async |id| {
            let destination = self.clone();
            let behind = Arc::clone(&behind);
            let send = async move |cx: Handle<C>| {
                if let Err(why) = destination.send_queues(&cx, &behind).await {
                    destination.export.fail(why);
                    wake_all(&mut *cx.borrow_mut());
                }
            };
            task_on_worker(cx, id, send).await
        });
        join_all(sent).await;
        self.export.check()
    }

    /// Has the target's worker `queue` run `commands`.
    async fn send_part(
        &self,
        cx: &Handle<impl Context>,
        queue: usize,
        commands: Vec<u8>,
    ) -> Result<(), ExportError> {
        let queue = queue.to_string();
        let answer =
            self.ask(cx, &[b"RUN", self.name.as_bytes(), queue.as_bytes(), &commands]).await?;
        if let Value::Integer(read_bytes) = answer {
            let read_bytes = u32::try_from(read_bytes).unwrap_or(0);
            self.export.exporter(cx.borrow().id()).note_target_read(read_bytes as usize);
        }
        Ok(())
    }

    /// Sends one worker's queued slot migration data to the target, in order over its own
    /// connection.
    ///
    /// `behind` counts the workers that have not caught up. Those that have keep sending, or their
    /// queues would grow meanwhile.
    async fn send_queues<C: Context>(
        &self,
        cx: &Handle<C>,
        behind: &Arc<AtomicUsize>,
    ) -> Result<(), ExportError> {
        type Answer<'a> = Pin<Box<dyn Future<Output = Result<(), ExportError>> + 'a>>;
        let mut in_flight: VecDeque<Answer<'_>> = VecDeque::new();
        let name = self.name;
        let mut catch_up_to = None;
        let mut has_caught_up = false;
        let mut reported_ms = 0;
        let mut parts_in_a_row = 0;
        let mut sent_ms = cx.borrow().now().mono_ms();
        loop {
            let (next, is_close) = next_export_part(&mut *cx.borrow_mut(), name, &mut catch_up_to)?;
            if is_close && !has_caught_up {
                has_caught_up = true;
                behind.fetch_sub(1, Relaxed);
                wake_all(&mut *cx.borrow_mut());
            }
            let next = match next {
                ExportStep::Cold(queue, batch) => ExportStep::Part(queue, read(cx, batch).await?),
                next => next,
            };
            let is_idle = matches!(next, ExportStep::Nothing);
            let is_part = matches!(next, ExportStep::Part(..));
            if let ExportStep::Part(queue, commands) = next {
                let mut answer: Answer<'_> = Box::pin(self.send_part(cx, queue, commands));
                // The first poll sends the request.
                let asked = poll_fn(|context| Poll::Ready(answer.as_mut().poll(context))).await;
                match asked {
                    Poll::Ready(answered) => answered?,
                    Poll::Pending => in_flight.push_back(answer),
                }
            }
            let is_done = is_close && behind.load(Relaxed) == 0;
            while in_flight.len() >= PARTS_IN_FLIGHT
                || (is_idle || is_done) && !in_flight.is_empty()
            {
                in_flight.pop_front().expect("a request is in flight").await?;
            }
            if is_done {
                return Ok(());
            }
            let now_ms = cx.borrow().now().mono_ms();
            if now_ms >= reported_ms + PERIOD_MS {
                reported_ms = now_ms;
                self.report(cx, MigrationStage::Copying, self.export.backlog_bytes());
            }
            // A long script can hold up the scan until the target times out. So a worker that has
            // nothing to send meanwhile sends keepalives.
            if is_part || is_idle {
                sent_ms = now_ms;
            } else if now_ms >= sent_ms + PERIOD_MS {
                sent_ms = now_ms;
                self.keep_alive(cx).await?;
            }
            // Clients can write many parts in one event loop iteration. Sending only one part per
            // iteration would never catch up, so send several before yielding.
            parts_in_a_row += 1;
            if is_part && parts_in_a_row < PARTS_IN_FLIGHT {
                continue;
            }
            parts_in_a_row = 0;
            next_iteration().await;
            if is_idle {
                let export = Arc::clone(&self.export);
                let behind = Arc::clone(behind);
                let has_work = move |cx: &mut C| {
                    let has_batch = export.exporter(cx.id()).backlog_cost() > 0;
                    has_batch || behind.load(Relaxed) == 0 || export.check().is_err()
                };
                until_or_deadline(cx, (now_ms + PERIOD_MS) * 1000, has_work).await;
            }
        }
    }
}

/// Returns what to send next for slot migration `name`, and whether this worker has caught up
/// once that is sent. `catch_up_to` is the queue position that it must pass to have caught up; the
/// first call after the initial scan of the keys sets it.
fn next_export_part(
    cx: &mut impl Context,
    name: NodeId,
    catch_up_to: &mut Option<QueuePositions>,
) -> Result<(ExportStep, bool), ExportError> {
    // Report this iteration's changes to the exporter before reading from it.
    cx.publish_propagated();
    let outgoing = cx.migrations_mut().outgoing(name).ok_or(ExportError::Cancelled)?;
    let export = Arc::clone(&outgoing.export);
    let holds_writes = outgoing.holds_writes;
    let mut exporter = export.exporter(cx.id());
    if catch_up_to.is_none() {
        *catch_up_to = exporter.end_positions();
    }
    let was_behind = is_export_behind(cx, &exporter);
    let locked = StripeGuard::new(cx);
    let next = exporter.next(locked.keyspace(), ENTRIES_PER_ITERATION);
    let is_behind = is_export_behind(&*locked, &exporter);
    let is_close = matches!(next, ExportStep::Nothing)
        || !holds_writes
            && catch_up_to.as_ref().is_some_and(|position| exporter.has_passed(position))
            && !is_behind;
    // Dropping the guard reports writes to the exporter, which would deadlock while that is locked.
    drop(exporter);
    drop(locked);
    if was_behind && !is_behind {
        cx.post_all(|cx| cx.retry_throttled());
    }
    background::queue_for_missed_stripes(cx, BackgroundWork::Export, move |cx, parked_ref| {
        let Some(outgoing) = cx.migrations_mut().outgoing(name) else { return };
        let export = Arc::clone(&outgoing.export);
        background::step(cx, Some(parked_ref), |cx| {
            export.exporter(cx.id()).sweep(cx.keyspace(), ENTRIES_PER_ITERATION);
        });
    });
    export.check()?;
    Ok((next, is_close))
}

/// Reads the values of cold entries, and returns the commands that recreate them.
async fn read(cx: &Handle<impl Context>, mut batch: ColdBatch) -> Result<Vec<u8>, ExportError> {
    let mut entries = ResidentEntries::new(&*cx.borrow(), std::mem::take(&mut batch.entries));
    let unreadable = |error: Error| ExportError::Unreadable(error.0.into());
    while let Some(entry) = entries.next().await.map_err(unreadable)? {
        batch.entries.push(entry);
    }
    Ok(batch.commands())
}

fn hold_writes(cx: &mut impl Context, name: NodeId, until_ms: u64) {
    if let Some(outgoing) = cx.migrations_mut().outgoing(name) {
        outgoing.holds_writes = true;
        cx.start_hold(Cause::SlotMove, until_ms);
    }
}

/// Performs one worker's part of [`Step::Grant`]. Returns false if the migration has already ended,
/// or the pause did at `until_ms`.
fn hold_writes_for_grant(cx: &mut impl Context, name: NodeId, until_ms: u64) -> bool {
    if cx.now().mono_ms() >= until_ms {
        return false;
    }
    hold_writes(cx, name, FOREVER);
    let id = cx.id();
    let Some(outgoing) = cx.migrations_mut().outgoing(name) else { return false };
    outgoing.export.exporter(id).end();
    if cx.has_linearizable_reads() {
        cx.start_hold(Cause::SlotGrant, FOREVER);
    }
    true
}
