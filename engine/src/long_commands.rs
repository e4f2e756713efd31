//! Runs the commands whose handlers have found them long ([`cost`](ringfort_commands::cost)), each
//! as a [`Job`] on a thread of its own.
//!
//! - A **read** shares its values under the lock, and is ordered at that moment. Its reply is
//!   produced as the client reads it.
//! - A **write** keeps its keys locked ([`Unit`]), and is ordered and logged when it ends. It ends
//!   even if its client has gone.
//! - In a transaction or script, the enclosing unit waits for the job.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use ringfort_commands::job::{Job, Outcome};
use ringfort_commands::table::{Command, OwnedCommand};
use ringfort_net::Ticks;
use ringfort_resp::{Protocol, Reply};
use ringfort_server::{ConnectionId, Flow, LongReply, lock};
use ringfort_store::{epoch, garbage, thread_dataset_bytes};
use tokio::sync::{mpsc, oneshot};

use crate::admission::Admitted;
use crate::client::Client;
use crate::execute::Context;
use crate::locks::{Locked, TaskGuard};
use crate::node::Node;
use crate::scripts::Effects;
use crate::unit::Unit;
use crate::worker::{Connection, Worker, WorkerHandle};

/// A job that has ended.
pub struct Finished {
    outcome: Outcome,
    /// The part of the reply that has not been sent.
    reply: Vec<u8>,
    reply_bytes: usize,
    /// The running time, without waits for the client.
    ns: u64,
    /// The size of the entries that the job has taken out of the database.
    entry_bytes: isize,
}

/// Starts the task of a connection's long command, whose stripes are locked.
#[cold]
pub fn start<N: Node>(
    mut worker: Locked<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    admitted: &Admitted,
) -> Flow {
    if !admitted.command.spec.may_write() {
        return start_read(&mut worker, index, connection, admitted);
    }
    connection.hold_invalidations();
    connection.hold_pushes();
    // Earlier commands of the pipeline may have used the same stripes.
    worker.serve_waiters();
    worker.publish_propagated();
    worker.publish_own_changes();
    let (handle, context) = (worker.server().handle(), admitted.context);
    let (grant, granted) = oneshot::channel();
    let commands: Rc<[_]> = Rc::new([OwnedCommand::from(admitted.command)]);
    let flow = worker.start_task(index, connection, move |client| async move {
        let Ok(guard) = granted.await else { unreachable!("it has been sent") };
        let (mut unit, command) =
            (Unit::new(&handle, guard, Rc::clone(&commands)), commands[0].get());
        let finished = run_in_unit(&handle, &mut unit, command, context).await;
        let guard = unit.into_guard();
        let reply = guard.loan().with(&mut *handle.borrow_mut(), |worker| {
            let reply = worker.finish_job(&command, context, finished, None);
            worker.publish_propagated();
            reply
        });
        guard.release(&handle);
        client.acknowledge(true, reply)
    });
    let stripes = worker.stripes_of(&admitted.command);
    let _ = grant.send(TaskGuard::park(worker, stripes));
    flow
}

/// Like [`start`], for a command that does not write.
pub fn start_read<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    admitted: &Admitted,
) -> Flow {
    let (command, context) = (OwnedCommand::from(admitted.command), admitted.context);
    connection.hold_invalidations();
    connection.hold_pushes();
    let job = worker.begin_job(&admitted.command, context);
    // A reply that exceeds a hard limit must not be sent even in part.
    let is_streamed = worker.server().settings().reply_bytes_max(connection) == usize::MAX;
    worker.start_task(index, connection, move |client: Client<N>| async move {
        let parts = client.long_reply();
        let finished =
            run(&client.worker, job, context.protocol, is_streamed.then_some(&parts)).await;
        let rest = client.worker.borrow_mut().finish_job(&command.get(), context, finished, None);
        parts.end(rest).await
    })
}

/// Runs a long command of `unit`. The caller passes the result to [`Worker::finish_job`].
pub async fn run_in_unit<N: Node>(
    worker: &WorkerHandle<N>,
    unit: &mut Unit<N>,
    command: Command<'_>,
    context: Context,
) -> Finished {
    unit.narrow();
    let before = thread_dataset_bytes();
    let job = unit.with(|worker| worker.begin_job(&command, context));
    let entry_bytes = before - thread_dataset_bytes();
    worker.borrow_mut().memory_use_mut().job_entry_bytes += entry_bytes;
    Finished { entry_bytes, ..run(worker, job, context.protocol, None).await }
}

impl<N: Node> Worker<N> {
    fn begin_job(&mut self, command: &Command, context: Context) -> Job {
        self.stats_mut().long_commands += 1;
        self.remember_keys(command, &context, None);
        Job::new(context.keys(self.keyspace_mut(), None), (*command).into())
    }

    /// Applies and counts a job's command, and returns the rest of its reply. The stripes of a
    /// write must be locked.
    pub(crate) fn finish_job(
        &mut self,
        command: &Command,
        context: Context,
        finished: Finished,
        mut effects: Option<&mut Effects>,
    ) -> Vec<u8> {
        let Finished { outcome, reply, reply_bytes, ns, entry_bytes } = finished;
        outcome.changes.install(&mut context.keys(self.keyspace_mut(), None));
        self.memory_use_mut().job_entry_bytes -= entry_bytes;
        if let Err(error) = &outcome.result {
            self.count_error(command, &context, error, effects.as_deref_mut());
        }
        if outcome.is_cut {
            self.close_on_output_limit(context);
        }
        self.server_mut().clock_mut().time_since(Ticks::now().minus_ns(ns));
        self.conclude(command, &context, outcome.result.is_err(), reply_bytes, effects);
        if outcome.is_cut && !context.caller.is_script { Vec::new() } else { reply }
    }
}

/// Runs `job` on a new thread, once a slot is free. Sends the parts of its reply to `client`, if
/// there is one.
async fn run<N: Node>(
    worker: &WorkerHandle<N>,
    job: Job,
    protocol: Protocol,
    client: Option<&LongReply<Worker<N>>>,
) -> Finished {
    let shared = Arc::clone(worker.borrow().shared());
    let slot = shared.job_slots.acquire().await;
    let retaining = Arc::clone(&worker.borrow().memory_use().jobs);
    worker.borrow().publish_memory_use();
    let is_threaded = !is_simulated(worker).await;
    let (sender, mut parts) = mpsc::channel(if is_threaded { 1 } else { usize::MAX >> 4 });
    let part_bytes = worker.borrow().server().settings().reply_part_bytes();
    let sender = client.map(|_| (sender, part_bytes));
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
    } else if spawn(on_thread, client.is_none().then(|| Arc::clone(&retaining))).is_err()
        && let Some((job, done)) = lock(&handed).take()
    {
        let _ = done.send(execute(job, protocol, None));
    }
    let mut next = parts.recv().await;
    let mut finished = finished;
    // A job that sends no parts computes until its end. Any other is now paced by its client.
    let ended = if next.is_none() { Some((&mut finished).await) } else { None };
    drop((slot, retaining));
    while let Some((part, client)) = next.zip(client)
        && client.send(&part).await
    {
        next = parts.recv().await;
    }
    drop(parts);
    match ended {
        Some(ended) => ended,
        None => finished.await,
    }
    .expect("the job has not panicked")
}

/// Starts a thread that runs `work`, and then frees the values that it has deleted and drops
/// `retaining`.
fn spawn(work: impl FnOnce() + Send + 'static, retaining: Option<Arc<()>>) -> std::io::Result<()> {
    let work = || {
        work();
        while garbage::free_some(1 << 20) {}
        epoch::collect();
        drop(retaining);
    };
    ringfort_net::blocking::spawn("ringfort-long", work).map(drop)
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
    job: Job,
    protocol: Protocol,
    parts: Option<(mpsc::Sender<Vec<u8>>, usize)>,
) -> Finished {
    let (started, waited_ns, sent_bytes) = (Ticks::now(), Cell::new(0), Cell::new(0));
    let mut reply = Vec::new();
    let outcome = match parts {
        None => job.run(Reply::new(&mut reply, protocol)),
        Some((sender, part_bytes)) => {
            let sink = |buffer: &mut Vec<u8>| {
                let part = std::mem::replace(buffer, Vec::with_capacity(part_bytes));
                sent_bytes.set(sent_bytes.get() + part.len());
                let since = Ticks::now();
                let is_wanted = sender.blocking_send(part).is_ok();
                waited_ns.set(waited_ns.get() + Ticks::now().since_ns(since));
                is_wanted
            };
            reply.reserve_exact(part_bytes);
            job.run(Reply::new(&mut reply, protocol).streamed(&sink))
        }
    };
    let ns = Ticks::now().since_ns(started).saturating_sub(waited_ns.get());
    Finished { outcome, reply_bytes: sent_bytes.get() + reply.len(), reply, ns, entry_bytes: 0 }
}
