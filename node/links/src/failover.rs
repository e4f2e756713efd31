//! The I/O side of FAILOVER: feeds events to its state machine ([`ringfort_replication::failover`])
//! and executes the resulting actions.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::{LocalBoxFuture, select};
use ringfort_engine::locks::writes_settled;
use ringfort_replication::failover::{Command, FailoverAction, FailoverStage, Replica};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_server::holds::{self, Cause, FOREVER};
use ringfort_server::tasks::on_all_workers;
use ringfort_server::{Client, Handle, lock};

use crate::ack::{request_last_acks, wake_ack_waiters};
use crate::{Context, LinksShared, next_ack};

/// Returns the value of INFO's `master_failover_state`.
pub fn failover_word(cx: &impl Context) -> &'static str {
    lock(&cx.replication().shared.failover).stage().name()
}

/// Returns the connected replicas in the form that the state machine of the FAILOVER command takes.
fn replicas(shared: &LinksShared) -> Vec<Replica> {
    // Promoting a replica that is not a member of a synchronous shard can lose committed writes, so
    // such replicas are left out.
    let is_synchronous = shared.synchronous.is_member();
    let all = shared.replicas();
    all.iter()
        .filter(|replica| !is_synchronous || replica.ticket.is_some())
        .map(|replica| Replica {
            host: lock(&replica.address).clone(),
            port: replica.port.load(Relaxed),
            online: replica.stage() == super::ReplicaStage::Online,
            acked: replica.ack.load(Relaxed),
        })
        .collect()
}

/// Handles `FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]`: starts or aborts a
/// handover to a replica. Replies OK without waiting for the handover.
pub async fn command(client: &Client<impl Context>, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let cx = &client.worker;
    let command = Command::parse(&args.args())?;
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let now_ms = ringfort_net::clock::monotonic_us() / 1000;
    let known = replicas(&shared);
    let follows = shared.history.is_replica();
    lock(&shared.failover).handle_command(command, follows, &known, now_ms)?;
    run_actions(cx).await;
    Ok(client.reply(|reply| reply.ok()))
}

fn spawn_watch(cx: &Handle<impl Context>, number: u64) {
    let watching: LocalBoxFuture<()> = Box::pin(watch(cx.clone(), number));
    cx.borrow_mut().spawn(watching);
}

/// Drives failover `number`, which has paused writes, until it stops waiting for a replica.
async fn watch(cx: Handle<impl Context>, number: u64) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    // A script that has written may outlast the failover's timeout. So the wait for running writes
    // is concurrent with `watch_acks`, which checks the time.
    let settle = async {
        writes_settled(&cx).await;
        let known = replicas(&shared);
        let is_behind = {
            let mut failover = lock(&shared.failover);
            if failover.waiting() == Some(number) {
                failover.handle_writes_paused(&known, shared.history.log.end());
            }
            failover.waiting() == Some(number)
        };
        if is_behind {
            request_last_acks(&mut *cx.borrow_mut());
        }
        wake_ack_waiters(&mut *cx.borrow_mut());
        std::future::pending::<()>().await;
    };
    select(pin!(watch_acks(&cx, &shared, number)), pin!(settle)).await;
}

/// Feeds acknowledgements and the time to the state machine, for as long as failover `number`
/// waits.
async fn watch_acks(cx: &Handle<impl Context>, shared: &LinksShared, number: u64) {
    loop {
        let deadline_ms = lock(&shared.failover).next_timeout_ms();
        let acked = next_ack(cx, deadline_ms);
        let known = replicas(shared);
        let now_ms = ringfort_net::clock::monotonic_us() / 1000;
        {
            let mut failover = lock(&shared.failover);
            failover.handle_acks(&known, shared.history.log.end());
            failover.tick(now_ms);
        }
        run_actions(cx).await;
        if lock(&shared.failover).waiting() != Some(number) {
            return;
        }
        if let Some(acked) = acked {
            acked.arrives().await;
        }
    }
}

/// Handles the target replica's answer to this primary's request to take over during a FAILOVER.
/// `granted` means that it has accepted.
pub fn answered(cx: &mut impl Context, granted: bool) {
    let shared = Arc::clone(&cx.replication().shared);
    {
        let mut failover = lock(&shared.failover);
        if granted {
            failover.handle_granted();
        } else {
            failover.handle_refused();
        }
    }
    let handle = cx.task_handle();
    cx.spawn(async move { run_actions(&handle).await });
}

/// Aborts a FAILOVER that still waits for a replica, because this node has been deposed.
pub fn abort_if_waiting(cx: &mut impl Context) {
    lock(&cx.replication().shared.failover).handle_deposed();
    let handle = cx.task_handle();
    cx.spawn(async move { run_actions(&handle).await });
}

/// Executes the pending actions of the FAILOVER command's state machine until none is left. They
/// are serialized across workers, so that the end of a pause cannot overtake its start.
async fn run_actions<C: Context>(cx: &Handle<C>) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let _steps_lock = shared.failover_steps.lock().await;
    loop {
        let action = lock(&shared.failover).poll_action();
        match action {
            None => return,
            Some(FailoverAction::Log(text)) => ringfort_server::event!(Role, Notice, "{text}"),
            Some(FailoverAction::PauseWrites) => {
                let pause = |cx: &mut C| holds::start(cx, Cause::Failover, FOREVER);
                let number = lock(&shared.failover).waiting();
                on_all_workers(cx, pause).await;
                if let Some(number) = number {
                    spawn_watch(cx, number);
                }
            }
            Some(FailoverAction::ResumeWrites) => {
                on_all_workers(cx, |cx| holds::end(cx, Cause::Failover)).await;
                wake_ack_waiters(&mut *cx.borrow_mut());
            }
            Some(FailoverAction::BecomeReplica { host, port }) => {
                super::follow(cx, host, port, super::Follow::WithTakeover).await;
            }
            Some(FailoverAction::BecomePrimary) => _ = super::become_primary(cx).await,
        }
    }
}

/// Returns whether a FAILOVER command is in progress.
pub fn is_failing_over(cx: &impl Context) -> bool {
    lock(&cx.replication().shared.failover).stage() != FailoverStage::NoFailover
}
