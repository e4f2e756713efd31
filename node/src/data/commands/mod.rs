//! Commands that involve other workers or the node's configuration. Each runs as a task that
//! produces a reply.

mod cluster;
mod debug;
pub mod info;
mod keyspace;
mod memory;
mod migrate;
mod pubsub;
mod replication;
mod scripts;
mod slot_stats;

use ringfort_core::command_table::{Command, Flags, Handler, NodeCommand, OwnedCommand};
use ringfort_core::commands::dry_run::DryRun;
use ringfort_core::error::Error;
use ringfort_core::resp::args::OwnedArgs;
use ringfort_server::commands::run as run_on_clients;
use ringfort_server::{ConnectionId, Flow, Role};

use super::client::Client;
use super::locks::all_stripes;
use super::replication::writes_settled;
use super::shutdown;
use super::worker::{Connection, Worker};
use crate::{acl, reconfigure};

pub use pubsub::leave_channels;

/// Checks, without a running node, whether a stored command would make an AOF load fail; see
/// `replication/link/errors.rs`.
pub fn check_stored(command: &Command, dry_run: &mut DryRun) -> Result<(), Error> {
    match command.spec.handler {
        Handler::Node(NodeCommand::Flushall | NodeCommand::Flushdb) => {
            keyspace::is_async_flush(&command.args).map(drop)
        }
        Handler::Node(NodeCommand::Function) => scripts::check_stored_libraries(&command.args),
        _ => dry_run.check(command),
    }
}

/// Starts a task for a connection's node-wide command, such as INFO or FLUSHALL.
pub fn start(
    worker: &mut Worker,
    index: ConnectionId,
    connection: &mut Connection,
    which: NodeCommand,
    command: &Command,
) -> Flow {
    if matches!(which, NodeCommand::Swapdb | NodeCommand::Replicaof | NodeCommand::Failover)
        && let Err(error) =
            worker.check_slots(std::iter::once(*command), connection.session().caller)
    {
        return worker.reject(connection, command.spec, error);
    }
    let command = OwnedCommand::from(*command);
    if matches!(which, NodeCommand::Publish | NodeCommand::Spublish) {
        connection.hold_pushes();
    }
    // As for every write, invalidations of its changes are sent after its reply.
    if command.spec.flags.contains(Flags::WRITE) {
        connection.hold_invalidations();
    }
    worker.start_task(index, connection, move |client| run(client, which, command))
}

/// Runs a node-wide command such as INFO or FLUSHALL, records it in the statistics, and returns its
/// encoded reply.
pub async fn run(client: Client, which: NodeCommand, command: OwnedCommand) -> Vec<u8> {
    let started = ringfort_net::Ticks::now();
    let id = client.id;
    let worker = client.worker.clone();
    let result = answer(client.clone(), which, &command.args).await;
    let (reply, failed) = match result {
        Ok(reply) => (reply, false),
        Err(error) => {
            if client.caller.is_primary && !client.caller.is_script {
                worker.borrow_mut().note_primary_error(command.spec, error.0.as_bytes());
            }
            (client.error(error), true)
        }
    };
    let mut worker = worker.borrow_mut();
    worker.server.clock_mut().time_since(started);
    worker.count_command(&command.get(), id, failed);
    reply
}

/// Dispatches a node-wide command, such as INFO or FLUSHALL, to its handler.
async fn answer(client: Client, which: NodeCommand, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    use NodeCommand::*;
    if let Some(answer) = run_on_clients(&client, which, args).await {
        // CLIENT PAUSE replies once the running commands have finished. Inside EXEC no other
        // command is running.
        if which == ClientPause && answer.is_ok() && !client.inside {
            writes_settled(&client.worker).await;
        }
        return answer;
    }
    if let Some(answer) = acl::run(&client, which, args).await {
        // Scripts and transactions keep the permissions they started with, so the reply waits for
        // them, except for a script that is already BUSY.
        if acl::changes_users(which)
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
        Migrate => migrate::run(client, args).await,
        Info => info::run(client, args).await,
        MemoryStats | MemoryDoctor | MemoryMallocStats | MemoryPurge => {
            memory::run(client, which).await
        }
        Shutdown => shutdown::shutdown(&client, args).await,
        Replicaof | Failover | Wait | Waitaof | Role | Save | Bgsave | Lastsave | Bgrewriteaof => {
            replication::run(client, which, args).await
        }
        Debug => debug::run(client, args).await,
        Script => scripts::script(client, args).await,
        Function => scripts::function(client, args).await,
        Subscribe | Unsubscribe | Psubscribe | Punsubscribe | Ssubscribe | Sunsubscribe
        | Publish | Spublish | PubsubChannels | PubsubNumsub | PubsubNumpat
        | PubsubShardchannels | PubsubShardnumsub => pubsub::run(client, which, args).await,
        ClientList | ClientKill | ClientPause | ClientUnpause | ClientUnblock | ClientTracking
        | SlowlogGet | SlowlogLen | SlowlogReset | LatencyLatest | LatencyHistory
        | LatencyReset | LatencyGraph | LatencyDoctor | LatencyHistogram | Monitor | AclCat
        | AclDeluser | AclDryrun | AclGenpass | AclGetuser | AclList | AclLoad | AclLog
        | AclSave | AclSetuser | AclUsers | AclWhoami => {
            unreachable!("handled by the code that all roles share")
        }
        Sentinel | SentinelFailover | ProxyKeep | ProxyMove | ProxySlots => {
            unreachable!("not a command of the data role")
        }
    }
}
