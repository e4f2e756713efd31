//! Runs the commands whose handlers have found them long ([`cost`](ringfort_commands::cost)), each
//! as a [`Job`] on a thread of its own.
//!
//! - A **read** waits for a [permit](ringfort_server::compute), then takes copy-on-write copies of
//!   its values under the lock, and is ordered at that moment. Its reply is produced as the client
//!   reads it.
//! - A **write** keeps its keys locked ([`Unit`]), and is ordered and logged when it ends. It ends
//!   even if its client has gone.
//! - In a transaction or script, the enclosing unit waits for the job.
//!
//! Other clients wait for a unit's locks, so its jobs do not queue behind reads.

use std::cell::Cell;
use std::future::ready;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use ringfort_commands::job::{Job, Outcome};
use ringfort_commands::table::{Command, Handler, OwnedCommand};
use ringfort_core::account::Reservation;
use ringfort_core::command::growth::{GrowthLimit, UNRESERVED_BYTES_MAX};
use ringfort_heap::background_thread_bytes;
use ringfort_net::Ticks;
use ringfort_net::spare_threads::SpareThreads;
use ringfort_resp::{Protocol, Reply};
use ringfort_server::compute::{ComputePermit, ReadPermit, Reader, Work, WorkingMemory};
use ringfort_server::tasks::executor;
use ringfort_server::{ConnectionId, Flow, Held, LongReply, Wait, WaitCause, lock};
use ringfort_store::{DatasetCharge, epoch, garbage, thread_dataset_bytes};
use tokio::sync::{mpsc, oneshot};

use crate::admission::{Admitted, Permit};
use crate::cold::{LoadedValues, attempt_when_read};
use crate::conflicts::Progress;
use crate::execute::{Attempted, CommandContext};
use crate::links;
use crate::locks::Locked;
use crate::node::Node;
use crate::scripts::Reports;
use crate::unit::{Locks, Unit};
use crate::worker::{Connection, Worker, WorkerHandle};

/// The working memory of all jobs is limited to this fraction of `maxmemory`.
const WORKING_FRACTION: u64 = 8;

/// A channel capacity that is never reached, and that the channel still accepts.
const UNLIMITED_PARTS: usize = usize::MAX >> 4;

static THREADS: SpareThreads = SpareThreads::new("ringfort-long");

/// A job with the limit on what it adds.
type LimitedJob = (Job, GrowthLimit);

/// A job that has ended.
struct Finished {
    outcome: Outcome,
    growth: Reservation,
    /// The part of the reply that has not been sent.
    reply: Vec<u8>,
    reply_bytes: usize,
    /// The running time, without waits for the client.
    ns: u64,
}

/// A part of a reply, and the memory that its job has allocated so far.
struct Part {
    bytes: Vec<u8>,
    job_bytes: usize,
}

/// The client of a read whose reply is sent in parts.
struct Recipient<'a, N: Node> {
    reply: &'a LongReply<Worker<N>>,
    reader: Reader,
}

/// The permit for which a long read has waited. It is `None` once the read has had to wait for its
/// keys again, because it must not keep a thread from other reads meanwhile.
struct ReadTurn(Option<ReadPermit>);

impl Held for ReadTurn {
    fn outlasts(&mut self, wait: Wait, _commands: u64) -> bool {
        self.0 = None;
        wait == Wait::Stripes
    }
}

/// Starts the task of a connection's long command, whose keys are locked, or makes it wait.
#[cold]
pub fn start<N: Node>(
    mut worker: Locked<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    admitted: &Admitted,
    loaded: LoadedValues,
) -> Flow {
    let Admitted { command, context, .. } = *admitted;
    if !command.spec.may_write() {
        let flow = start_read(&mut worker, index, connection, admitted);
        worker.release_loaded(loaded, &context);
        return flow;
    }
    let linked = worker.linked_keys(&command, context.database, None);
    let keys = worker.key_set(command.keys().chain(links::names(&linked)));
    let stripes = keys.stripes();
    if !worker.admits_unit(&stripes) {
        return worker.wait_as_unit(index, &stripes);
    }
    worker.server_mut().feed_monitors(connection, &command);
    connection.hold_invalidations();
    // Earlier commands of the pipeline may have used the same keys.
    worker.commit();
    let locks = Locks::Keys(worker.lock_keys(keys));
    let command = OwnedCommand::from(command);
    worker.start_unit(index, connection, move |client| async move {
        let mut unit = Unit::new(&client, locks, Progress::Written);
        let reply = run_in_unit(&mut unit, command.get(), context, None).await;
        client.note_write();
        unit.commit();
        client.uncommitted_error().unwrap_or(reply)
    })
}

fn start_read<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    admitted: &Admitted,
) -> Flow {
    let Admitted { command, context, .. } = *admitted;
    let memory = worker.working_memory(&command, context);
    let executor = Arc::clone(&worker.server().shared().executor);
    let wait_for_permit =
        |work| async move { executor.read_permit(work, memory).await }.boxed_local();
    let turn = worker.server_mut().connections_mut().held_mut().take::<ReadTurn>(index);
    let permit = match turn.map(|turn| turn.0) {
        Some(Some(permit)) => ready(permit).boxed_local(),
        // Its keys could be locked again each time that its turn comes. So it copies them now.
        Some(None) => wait_for_permit(Work::Unit),
        None => {
            let mut waiting = wait_for_permit(Work::Command);
            let Some(permit) = waiting.as_mut().now_or_never() else {
                // Until it has a permit it retains no values, so a client that leaves costs nothing.
                let turn = waiting.map(|permit| ReadTurn(Some(permit)));
                return worker.server_mut().suspend(index, Wait::Executor, turn);
            };
            ready(permit).boxed_local()
        }
    };
    worker.server_mut().feed_monitors(connection, &command);
    connection.hold_invalidations();
    connection.hold_pushes();
    let job = worker.begin_job(&command, context);
    let command = OwnedCommand::from(command);
    // A reply that exceeds a hard limit must not be sent even in part.
    let is_streamed = worker.server().settings().reply_bytes_max(connection) == usize::MAX;
    worker.start_task(index, connection, move |client| async move {
        let ReadPermit { compute: compute_permit, reader } =
            client.wait_for(WaitCause::Thread, permit).await;
        let reply = client.long_reply();
        let recipient = is_streamed.then_some(Recipient { reply: &reply, reader });
        let finished = run(&client.worker, job, compute_permit, context.protocol, recipient).await;
        let rest = client.worker.borrow_mut().finish_job(&command.get(), context, finished, None);
        reply.end(rest).await
    })
}

/// Runs a command for which [`Worker::run_if_short`] has returned `false`, as part of `unit`, and
/// returns its reply. A script passes its `reports`.
pub async fn run_in_unit<N: Node>(
    unit: &mut Unit<N>,
    command: Command<'_>,
    context: CommandContext,
    mut reports: Option<&mut Reports>,
) -> Vec<u8> {
    let Handler::Keys(handler) = command.spec.handler else { panic!("not a key command") };
    let admitted = Permit::OF_NODE.admit(command, handler, context);
    unit.narrow();
    let mut loaded = LoadedValues::default();
    let mut read_reservation = None;
    if unit.with(|worker| worker.needs_cold_value(&command, context)) {
        let mut reply = Vec::new();
        let read = attempt_when_read(unit, &admitted, &mut reply, reports.as_deref_mut()).await;
        let (Attempted::Long(values), reservation) = read else { return reply };
        loaded = values;
        read_reservation = reservation;
    }
    let worker = &unit.client.worker;
    let memory = unit.with(|worker| worker.working_memory(&command, context));
    let executor = executor(worker);
    let permit = executor.compute_permit(Work::Unit, memory);
    let compute_permit = unit.wait_for(WaitCause::Thread, permit).await;
    let (job, taken_entries, sizes) = unit.with(|worker| {
        let sizes = worker.sizes_before(&command);
        let before = thread_dataset_bytes();
        let job = worker.begin_job(&command, context);
        // The entries that the job takes out of the databases still count.
        let taken_entries = DatasetCharge::new(before - thread_dataset_bytes());
        worker.release_loaded(loaded, &context);
        (job, taken_entries, sizes)
    });
    drop(read_reservation);
    let finished = run(worker, job, compute_permit, context.protocol, None).await;
    unit.with(|worker| {
        drop(taken_entries);
        let reply = worker.finish_job(&command, context, finished, reports);
        worker.note_growth(&sizes);
        reply
    })
}

impl<N: Node> Worker<N> {
    /// Estimates a job's working memory as the size of its arguments and values, whose keys must be
    /// locked. Returns `None` if it needs no reservation.
    fn working_memory(&self, command: &Command, context: CommandContext) -> Option<WorkingMemory> {
        let limit_bytes = (self.settings().maxmemory / WORKING_FRACTION) as usize;
        if limit_bytes == 0 {
            return None;
        }
        let database = &self.keyspace().databases[context.database];
        let entries = command.keys().filter_map(|name| database.get(&database.hasher().key(name)));
        let value_bytes: usize = entries.map(|entry| entry.memory_bytes()).sum();
        let bytes = value_bytes + command.args.frame_bytes_max();
        (bytes > UNRESERVED_BYTES_MAX).then_some(WorkingMemory { bytes, limit_bytes })
    }

    fn begin_job(&mut self, command: &Command, context: CommandContext) -> LimitedJob {
        self.stats_mut().long_commands += 1;
        self.remember_keys(command, &context, None);
        let limit = self.growth_limit(&context);
        (Job::new(context.keys(self.keyspace_mut(), None), (*command).into()), limit)
    }

    /// Applies and counts a job's command, and returns the rest of its reply. The stripes of a
    /// write must be locked.
    fn finish_job(
        &mut self,
        command: &Command,
        context: CommandContext,
        finished: Finished,
        mut reports: Option<&mut Reports>,
    ) -> Vec<u8> {
        let Finished { outcome, growth: _growth, reply, reply_bytes, ns } = finished;
        outcome.changes.install(&mut context.keys(self.keyspace_mut(), None));
        if let Err(error) = &outcome.result {
            self.count_error(command, &context, error, reports.as_deref_mut());
        }
        if outcome.is_cut {
            self.close_on_output_limit(context);
        }
        self.server_mut().clock_mut().time_since(Ticks::now().minus_ns(ns));
        self.conclude(command, &context, outcome.result.is_err(), reply_bytes, reports);
        if outcome.is_cut && !context.caller.is_script { Vec::new() } else { reply }
    }
}

/// Runs `job` on another thread. Sends the parts of its reply to `client`, if there is one.
async fn run<N: Node>(
    worker: &WorkerHandle<N>,
    job: LimitedJob,
    compute_permit: ComputePermit,
    protocol: Protocol,
    client: Option<Recipient<'_, N>>,
) -> Finished {
    let is_threaded = !is_simulated(worker).await;
    // Without a thread, nothing receives the parts until the job has ended, so all must fit.
    let (sender, mut parts) = mpsc::channel(if is_threaded { 1 } else { UNLIMITED_PARTS });
    let part_bytes = worker.borrow().server().settings().reply_part_bytes();
    let sender = client.is_some().then_some((sender, part_bytes));
    let (done, finished) = oneshot::channel();
    // If no thread can be started, the worker gets the job back and runs it itself.
    let handed = Arc::new(Mutex::new(Some((job, done))));
    let taken = Arc::clone(&handed);
    let on_thread = move || {
        let Some((job, done)) = lock(&taken).take() else { return };
        let _ = done.send(execute(job, protocol, sender));
    };
    if !is_threaded {
        on_thread();
    } else if spawn(on_thread).is_err()
        && let Some((job, done)) = lock(&handed).take()
    {
        let _ = done.send(execute(job, protocol, None));
    }
    // A slow client must not keep other jobs from computing. So a job gives up its permit when it
    // sends its first part, and only a job that sends none keeps it until its end.
    let (Some(first), Some(client)) = (parts.recv().await, client) else {
        return finished.await.expect("the job has not panicked");
    };
    drop(compute_permit);
    let is_wanted = client.send_all(first, parts).await;
    let mut finished = finished.await.expect("the job has not panicked");
    if !is_wanted {
        // The reply is incomplete, but no output limit has cut it.
        finished.outcome.is_cut = false;
        finished.reply.clear();
    }
    finished
}

impl<N: Node> Recipient<'_, N> {
    /// Sends `first` and all further `parts`. Returns `false` if the client does not get them all.
    async fn send_all(self, first: Part, mut parts: mpsc::Receiver<Part>) -> bool {
        // In later parts, `job_bytes` also counts the parts that have been sent, so the first is
        // used.
        let source_bytes = first.job_bytes;
        let mut part = first;
        while self.reply.send_paced(&part.bytes, source_bytes, || self.reader.is_scarce()).await {
            let Some(next) = parts.recv().await else { return true };
            part = next;
        }
        false
    }
}

/// Has another thread run `work`, which then frees the values that it has deleted.
fn spawn(work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    const FREED_PER_STEP: usize = 1 << 20;
    let work = || {
        work();
        while garbage::free_some(FREED_PER_STEP) {}
        epoch::collect();
    };
    THREADS.run(Box::new(work))
}

/// In a simulation, which has no threads, lets the time of a job pass and returns true.
async fn is_simulated<N: Node>(_worker: &WorkerHandle<N>) -> bool {
    #[cfg(feature = "simulation")]
    if let Some(now_us) = ringfort_net::simulation::now_us() {
        ringfort_server::tasks::sleep_ms(_worker, now_us % 4).await;
        return true;
    }
    false
}

/// Runs `job` on the calling thread. `parts` takes the reply in parts of about the given size.
fn execute(
    (job, limit): LimitedJob,
    protocol: Protocol,
    parts: Option<(mpsc::Sender<Part>, usize)>,
) -> Finished {
    let started = Ticks::now();
    let waited_ns = Cell::new(0);
    let sent_bytes = Cell::new(0);
    let bytes_before = background_thread_bytes();
    let mut reply = Vec::new();
    let (outcome, growth) = limit.apply(|| match parts {
        None => job.run(Reply::new(&mut reply, protocol)),
        Some((sender, part_bytes)) => {
            let sink = |buffer: &mut Vec<u8>| {
                let part = std::mem::replace(buffer, Vec::with_capacity(part_bytes));
                sent_bytes.set(sent_bytes.get() + part.len());
                let job_bytes = (background_thread_bytes() - bytes_before).max(0) as usize;
                let since = Ticks::now();
                let is_wanted = sender.blocking_send(Part { bytes: part, job_bytes }).is_ok();
                waited_ns.set(waited_ns.get() + Ticks::now().since_ns(since));
                is_wanted
            };
            reply.reserve_exact(part_bytes);
            job.run(Reply::new(&mut reply, protocol).streamed(&sink))
        }
    });
    let ns = Ticks::now().since_ns(started).saturating_sub(waited_ns.get());
    Finished { outcome, growth, reply_bytes: sent_bytes.get() + reply.len(), reply, ns }
}
