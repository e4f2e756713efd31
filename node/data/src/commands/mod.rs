//! Commands that involve other workers or the node's configuration. Each runs as a task that
//! produces a reply.

mod cluster;
mod cluster_scan;
mod debug;
mod hot_keys;
pub mod info;
mod keys;
mod keyspace;
mod memory;
mod migrate;
mod pubsub;
mod save;
mod scripts;
mod slot_stats;

pub use cluster::repeat_slots;
pub use keyspace::answer_at_once;
pub use pubsub::leave_channels;
use ringfort_commands::handlers::dry_run::DryRun;
use ringfort_commands::table::{Command, Handler, NodeCommand};
use ringfort_engine::locks::all_stripes;
use ringfort_links::synchronous;
use ringfort_process::{acl, reconfigure};
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_server::access::changes_users;
use ringfort_server::commands::run as run_on_clients;

use ringfort_server::WorkerId;
use ringfort_store::number_set::NumberSet;

use crate::cluster::Control;
use crate::worker::{Client, Worker, WorkerHandle};
use crate::{search, series, shutdown};

/// Returns the address of the control thread, which only a cluster node has.
fn control_thread(worker: &WorkerHandle) -> Option<WorkerId<Control>> {
    worker.borrow().node().cluster.as_ref().map(|cluster| cluster.control)
}

/// Runs `work` on the client's worker while `stripes` are locked.
async fn with_stripes<T>(
    client: &Client,
    stripes: NumberSet,
    work: impl FnOnce(&mut Worker) -> T,
) -> Result<T, Error> {
    let locked = client.enter(stripes).await?;
    let result = locked.with(&client.worker, work);
    client.leave(locked);
    Ok(result)
}

/// Runs `work` on every worker while all stripes are locked.
async fn with_all_workers<T: Send + 'static>(
    client: &Client,
    work: impl Fn(&mut Worker) -> T + Send + Clone + 'static,
) -> Result<Vec<T>, Error> {
    let locked = client.enter(all_stripes()).await?;
    let parts = locked.on_all_workers(&client.worker, work).await;
    client.leave(locked);
    Ok(parts)
}

/// Checks, without a running node, whether a stored command would make an AOF load fail; see
/// [`ringfort_apply::errors`].
pub fn check_stored(command: &Command, dry_run: &mut DryRun) -> Result<(), Error> {
    match command.spec.handler {
        Handler::Node(NodeCommand::Flushall | NodeCommand::Flushdb) => {
            keyspace::is_async_flush(&command.args).map(drop)
        }
        Handler::Node(NodeCommand::Function) => scripts::check_stored_libraries(&command.args),
        _ => dry_run.check(command),
    }
}

/// Dispatches a node-wide command, such as INFO or FLUSHALL, to its handler.
pub async fn answer(
    client: Client,
    which: NodeCommand,
    args: &OwnedArgs,
) -> Result<Vec<u8>, Error> {
    use NodeCommand::*;
    // A pause begins only once the running commands have finished, or they would use up its time.
    if which == ClientPause {
        let locked = client.enter(all_stripes()).await?;
        let answer = run_on_clients(&client, which, args).await;
        client.leave(locked);
        return answer.expect("all roles can pause");
    }
    if let Some(answer) = run_on_clients(&client, which, args).await {
        return answer;
    }
    if let Some(answer) = acl::run(&client, which, args).await {
        // Scripts and transactions keep the permissions they started with, so the reply waits for
        // them, except for a script that is already BUSY.
        if changes_users(which)
            && let Ok(locked) = client.enter(all_stripes()).await
        {
            client.leave(locked);
        }
        return answer;
    }
    match which {
        Dbsize | Keys | Scan | Randomkey | Flushdb | Flushall | Swapdb => {
            keyspace::run(client, which, args).await
        }
        ConfigGet | ConfigSet | ConfigResetstat | ConfigRewrite => {
            reconfigure::run(&client, which, args).await
        }
        Cluster => cluster::run(client, args).await,
        Clusterscan => cluster_scan::run(&client, &args.args()).await,
        HotkeysStart | HotkeysStop | HotkeysGet | HotkeysReset => {
            hot_keys::run(&client, which, &args.args()).await
        }
        Search(which) => search::run(&client, which, args).await,
        LabelQuery => series::run(&client, args).await,
        LabelShard => series::answer_as_shard(&client, args).await,
        Migrate => migrate::run(client, args).await,
        Info => info::run(client, args).await,
        MemoryStats | MemoryDoctor | MemoryMallocStats | MemoryPurge => {
            memory::run(client, which).await
        }
        Shutdown => shutdown::shutdown(&client, args).await,
        Replicaof | Failover | Wait | Waitaof | Role => {
            ringfort_links::commands::run(&client, which, args).await
        }
        Save | Bgsave | Lastsave | Bgrewriteaof => save::run(&client, which, &args.args()).await,
        QuorumForce | QuorumForget | QuorumLeave => {
            synchronous::commands::run(&client, which, &args.args()).await
        }
        Debug => debug::run(client, args).await,
        Script => scripts::script(client, args).await,
        Function => scripts::function(client, args).await,
        Subscribe | Unsubscribe | Psubscribe | Punsubscribe | Ssubscribe | Sunsubscribe
        | PubsubChannels | PubsubNumsub | PubsubNumpat | PubsubShardchannels
        | PubsubShardnumsub => pubsub::run(client, which, args).await,
        ClientList | ClientKill | ClientPause | ClientUnpause | ClientUnblock | ClientTracking
        | SlowlogGet | SlowlogLen | SlowlogReset | CommandlogGet | CommandlogLen
        | CommandlogReset | Eventlog | LatencyLatest | LatencyHistory | LatencyReset
        | LatencyGraph | LatencyDoctor | LatencyHistogram | Monitor | AclCat | AclDeluser
        | AclDryrun | AclGenpass | AclGetuser | AclList | AclLoad | AclLog | AclSave
        | AclSetuser | AclUsers | AclWhoami => {
            unreachable!("handled by the code that all roles share")
        }
        Publish | Spublish => unreachable!("the engine publishes"),
        Sentinel | SentinelFailover | ProxyKeep | ProxyMove | ProxyRebalance | ProxySlots => {
            unreachable!("not a command of the data role")
        }
    }
}
