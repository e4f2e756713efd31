//! The I/O side of FAILOVER: feeds events to its state machine ([`ringfort_replication::failover`])
//! and executes the resulting actions.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_core::error::Error;
use ringfort_core::resp::args::OwnedArgs;
use ringfort_replication::failover::{Command, FailoverAction, FailoverStage, Replica};
use ringfort_server::pause::{self, PauseBy, PauseMode};
use ringfort_server::tasks::{alone, on_all_cores};

use super::{Replication, lock, next_ack};
use crate::data::claims::claim_all;
use crate::data::client::Client;
use crate::data::core::{Core, CoreHandle};

/// Returns the value of INFO's `master_failover_state`.
pub fn failover_word(core: &Core) -> &'static str {
    lock(&core.shared.replication.failover).stage().name()
}

/// Returns the connected replicas in the form that the state machine takes.
fn replicas(replication: &Replication) -> Vec<Replica> {
    let all = replication.replicas();
    all.iter()
        .map(|replica| Replica {
            host: lock(&replica.address).clone(),
            port: replica.port.load(Relaxed),
            online: replica.stage() == super::ReplicaStage::Online,
            acked: replica.ack.load(Relaxed),
        })
        .collect()
}

/// `FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]`.
pub async fn command(client: &Client, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let core = &client.core;
    let command = Command::parse(&args.args())?;
    let replication = Arc::clone(&core.borrow().shared.replication);
    let now_ms = ringfort_net::clock::monotonic_us() / 1000;
    let known = replicas(&replication);
    let follows = replication.is_replica();
    lock(&replication.failover).handle_command(command, follows, &known, now_ms)?;
    run_actions(core).await;
    if lock(&replication.failover).stage() == FailoverStage::WaitingForSync {
        let handle = Arc::clone(&replication);
        let mut borrowed = core.borrow_mut();
        let watched = borrowed.server.handle();
        borrowed.server.spawn(watch(watched, handle));
    }
    Ok(client.reply(|reply| reply.ok()))
}

/// Feeds acknowledgements and timeouts to the state machine until it stops waiting for a replica to
/// catch up.
async fn watch(core: CoreHandle, replication: Arc<Replication>) {
    core.borrow_mut().request_last_acks();
    loop {
        let deadline_ms = lock(&replication.failover).next_timeout_ms();
        let acked = next_ack(&core, deadline_ms);
        let known = replicas(&replication);
        let now_ms = ringfort_net::clock::monotonic_us() / 1000;
        {
            let mut failover = lock(&replication.failover);
            failover.handle_acks(&known, replication.log.end());
            failover.tick(now_ms);
        }
        run_actions(&core).await;
        if lock(&replication.failover).stage() != FailoverStage::WaitingForSync {
            return;
        }
        if let Some(acked) = acked {
            acked.arrives().await;
        }
    }
}

/// Handles the target replica's answer to this node's request to take over.
pub fn answered(core: &mut Core, granted: bool) {
    let replication = Arc::clone(&core.shared.replication);
    {
        let mut failover = lock(&replication.failover);
        if granted {
            failover.handle_granted();
        } else {
            failover.handle_refused();
        }
    }
    let handle = core.server.handle();
    core.server.spawn(async move { run_actions(&handle).await });
}

/// Executes the state machine's pending actions until none is left. They are serialized across
/// workers, so that the end of a pause cannot overtake its start.
async fn run_actions(core: &CoreHandle) {
    let replication = Arc::clone(&core.borrow().shared.replication);
    let _alone =
        alone(core, Arc::clone(&replication), |replication| &replication.failover_steps).await;
    loop {
        let action = lock(&replication.failover).poll_action();
        match action {
            None => return,
            Some(FailoverAction::Log(text)) => crate::notice!("{text}"),
            Some(FailoverAction::PauseWrites) => {
                let pause = |core: &mut Core| {
                    pause::start(core, PauseBy::Failover, u64::MAX, PauseMode::Write)
                };
                on_all_cores(core, pause).await;
                writes_settled(core).await;
                let known = replicas(&replication);
                lock(&replication.failover).handle_writes_paused(&known, replication.log.end());
            }
            Some(FailoverAction::ResumeWrites) => {
                on_all_cores(core, |core| pause::end(core, PauseBy::Failover)).await;
            }
            Some(FailoverAction::BecomeReplica { host, port }) => {
                super::follow(core, host, port, true).await;
            }
            Some(FailoverAction::BecomePrimary) => super::become_primary(core).await,
        }
    }
}

/// Waits for the writes that started before a pause to finish, by briefly locking all stripes.
pub async fn writes_settled(core: &CoreHandle) {
    claim_all(core).await.release(core);
}

impl Core {
    pub fn is_failing_over(&self) -> bool {
        lock(&self.shared.replication.failover).stage() != FailoverStage::NoFailover
    }
}
